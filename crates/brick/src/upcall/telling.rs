//! Sends recalls and invalidations, and waits until clients have invalidated their caches.

use std::collections::BTreeMap;
use std::time::Duration;

use mortar_types::{ClientId, Gfid, Iatt, RecallGuard, Recalled, Upcall};

use super::effects::Effect;
use super::memory::Interest;
use super::recalls::{PATIENCE, Recall};
use super::{Client, PromiseLayer, flags};

/// How long other clients wait for a responsive client to send the changes that it has answered early.
const SENDING_MAX: Duration = Duration::from_secs(10);

/// A recall under way.
struct PendingRecall {
    recall: Recall,
    /// The interests that the client gives up by answering, unless they were renewed beyond `before`.
    forgotten: Vec<(Gfid, Interest)>,
    before: Duration,
    /// The recall is empty, and only checks that the client responds.
    is_greeting: bool,
    /// The client answers when the brick has the changes that it has answered itself.
    is_for_changes: bool,
}

/// What came of a recall.
enum RecallOutcome {
    Answer,
    /// The client responds to an empty recall, but has not answered this one.
    Life,
    Nothing,
}

impl PromiseLayer {
    /// Tells each client of an inode, and waits for all.
    pub(super) async fn tell_of(&self, inodes: &[(ClientId, Gfid)], flags: u32) {
        let mut effects: BTreeMap<ClientId, Vec<Effect>> = BTreeMap::new();
        for (client, gfid) in inodes {
            effects.entry(*client).or_default().push(Effect::new(*gfid, flags));
        }
        let tell =
            |(client, effects): (&ClientId, &Vec<Effect>)| self.tell_one(*client, &effects.iter().collect::<Vec<_>>());
        let recalls = effects.iter().filter_map(tell).collect();
        self.wait_for(recalls).await;
    }

    /// Tells the viewers of the changed inodes, except the client that made the changes and the client that it made
    /// them for. Waits for the viewers that are promised recalls.
    pub(super) async fn tell(&self, [by, author]: [ClientId; 2], changes: &[Effect]) {
        let mut told: Vec<(ClientId, Vec<&Effect>)> = Vec::new();
        {
            let (mut memory, now) = (self.memory.lock(), self.started.elapsed());
            for change in changes {
                for client in memory
                    .others(change.gfid, by, change.concerns(), now)
                    .into_iter()
                    .filter(|client| *client != author)
                {
                    match told.iter_mut().find(|(known, _)| *known == client) {
                        Some((_, changes)) => changes.push(change),
                        None => told.push((client, vec![change])),
                    }
                }
            }
        }
        let mut recalls = Vec::new();
        for (client, changes) in told {
            recalls.extend(self.tell_one(client, &changes));
        }
        self.wait_for(recalls).await;
    }

    pub(super) async fn tell_clients(&self, clients: &[ClientId], changes: &[Effect]) {
        let changes: Vec<&Effect> = changes.iter().collect();
        let recalls = clients.iter().filter_map(|client| self.tell_one(*client, &changes)).collect();
        self.wait_for(recalls).await;
    }

    /// Tells one client of changes. Returns the recall to wait for; `None` if the client is gone or is not promised
    /// recalls.
    fn tell_one(&self, client: ClientId, changes: &[&Effect]) -> Option<PendingRecall> {
        let Client { sink, promised, drops_missing, is_expendable, .. } = self.clients.read().get(&client)?.clone();
        if promised.is_some() || is_expendable && changes.is_empty() {
            let what = changes.iter().map(|change| change.recalled()).collect();
            let forgotten =
                changes.iter().filter_map(|change| Some((change.gfid, change.ends(drops_missing)?))).collect();
            let recall = self.recalls.begin(client);
            // A reply that is noted in the same tick of the clock may be sent after the recall, so its interest must
            // stay.
            let before =
                (self.started.elapsed() + promised.unwrap_or_default()).saturating_sub(Duration::from_nanos(1));
            sink.upcall(Upcall::Recall { id: recall.id.0, what, release: RecallGuard::default() });
            let is_for_changes = changes.iter().any(|change| change.flags & Recalled::SOLE != 0);
            return Some(PendingRecall { recall, forgotten, before, is_greeting: changes.is_empty(), is_for_changes });
        }
        for change in
            changes.iter().filter(|change| change.flags & (Recalled::NAME_GOES | Recalled::SOLE | flags::ACCUSED) == 0)
        {
            sink.upcall(Upcall::CacheInvalidation {
                gfid: change.gfid,
                flags: change.flags,
                stat: change.stat,
                parent: Iatt::default(),
                old_parent: Iatt::default(),
                xdata: change.xattrs.clone(),
            });
        }
        None
    }

    async fn wait_for(&self, sent: Vec<PendingRecall>) {
        // All clients were told before: waiting for one after the other takes no longer than the slowest.
        for mut sent in sent {
            let client = sent.recall.client;
            match self.hear(&mut sent).await {
                RecallOutcome::Answer => {
                    let mut memory = self.memory.lock();
                    for (gfid, interest) in &sent.forgotten {
                        memory.released(*gfid, client, *interest, sent.before);
                    }
                }
                RecallOutcome::Nothing => self.evict_and_report(client),
                RecallOutcome::Life => self.promise_nothing(client),
            }
            self.recalls.forget(&sent.recall);
        }
    }

    /// Waits for the answer to a recall. A client that has not dropped everything in time may still be there.
    async fn hear(&self, sent: &mut PendingRecall) -> RecallOutcome {
        let told = sent.recall.told;
        if self.recalls.is_answered(&mut sent.recall, told + PATIENCE / 2).await {
            return RecallOutcome::Answer;
        }
        let mut greeting = if sent.is_greeting { None } else { self.greet(sent.recall.client) };
        if self.recalls.is_answered(&mut sent.recall, told + PATIENCE).await {
            return RecallOutcome::Answer;
        }
        let is_there = match &mut greeting {
            Some(greeting) => self.recalls.is_answered(greeting, told + PATIENCE).await,
            None => false,
        };
        greeting.iter().for_each(|greeting| self.recalls.forget(greeting));
        match is_there {
            // The changes that the client has answered early are on their way, and must arrive before another client is
            // served.
            true if sent.is_for_changes => {
                let is_done = self.recalls.is_answered(&mut sent.recall, told + SENDING_MAX).await;
                if is_done { RecallOutcome::Answer } else { RecallOutcome::Nothing }
            }
            true => RecallOutcome::Life,
            false => RecallOutcome::Nothing,
        }
    }

    /// Sends an empty recall to check that the client responds. `None` if it could not be given up anyway.
    pub(super) fn greet(&self, client: ClientId) -> Option<Recall> {
        let may_be_given_up = self.clients.read().get(&client).is_some_and(Client::may_be_given_up);
        if may_be_given_up { self.tell_one(client, &[]).map(|sent| sent.recall) } else { None }
    }

    /// Ends all promises to a client that responds but does not invalidate its caches in time, and tells it to drop
    /// everything.
    fn promise_nothing(&self, client: ClientId) {
        tracing::warn!(client = client.0, "a client does not answer a recall; it gets no more leases");
        self.lose(client);
        if let Some(client) = self.clients.read().get(&client) {
            let what = [Recalled::everything()].into();
            client.sink.upcall(Upcall::Recall { id: 0, what, release: RecallGuard::default() });
        }
    }
}
