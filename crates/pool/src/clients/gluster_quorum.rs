//! GlusterFS's clients without a thin arbiter, on volumes of two replicas whose witness is the pool.
//!
//! These clients cannot ask the witness before they work without a brick, so the pool decides for them in advance.
//! While they are connected, this daemon watches the bricks and fences one that is down. The quorum in their volfile
//! then lets them continue with the other brick only. Before the fence, and after it is lifted, they need both bricks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mortar_api::Error;
use mortar_logic::pool::sighting::Sighting;
use mortar_logic::pool::{Command, PoolConfig, Volume, VolumeState, fence};
use mortar_rpc::server::Connection;
use mortar_types::fop::Getxattr;
use mortar_types::{Context, Fops, Gfid, Pid, keys};
use mortar_volume::graph::Graph;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::clients::callbacks::FETCHSPEC;
use crate::members::node::Node;
use crate::{connect, volgen};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How long this node trusts the fences that it knows after it has lost the pool's quorum. Lifting a fence takes
/// longer.
const BELIEVED_FOR: Duration = Duration::from_secs(2);
/// How long a mount waits for the first look at the bricks. Without it a mount would fail while one of them is away.
const FIRST_LOOK: Duration = Duration::from_secs(3);

/// The quorum of one pair of bricks, as AFR's options can express it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Quorum {
    Both,
    /// Half of the bricks, when the first one is among them.
    First,
    /// Either brick. AFR cannot express "the second brick", so this stands for it, but only while clients reach the
    /// second brick.
    Any,
}

impl Quorum {
    const fn options(self) -> &'static str {
        match self {
            Self::Both => "option quorum-type fixed\n    option quorum-count 2",
            Self::First => "option quorum-type auto",
            Self::Any => "option quorum-type fixed\n    option quorum-count 1",
        }
    }
}

struct Mounted {
    volume: String,
    client: Weak<Connection>,
    /// The quorum of each pair as the client last got it. `None`: the client waits for its first volfile.
    told: Option<Vec<Quorum>>,
}

impl Mounted {
    fn is(&self, volume: &str, client: &Weak<Connection>) -> bool {
        self.volume == volume && self.client.ptr_eq(client)
    }
}

/// The clients of this daemon that do not know the witness.
pub(crate) struct GlusterClients {
    node: Arc<Node>,
    mounted: Mutex<Vec<Mounted>>,
    /// The ids of the bricks that clients have found, for each watched volume.
    there: watch::Sender<BTreeMap<String, BTreeSet<String>>>,
    /// When this node last saw that the pool has a quorum.
    agreed: Mutex<Option<Instant>>,
    came: Notify,
}

impl std::fmt::Debug for GlusterClients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GlusterClients").field("mounted", &self.mounted.lock().len()).finish_non_exhaustive()
    }
}

impl GlusterClients {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            mounted: Mutex::default(),
            there: watch::Sender::default(),
            agreed: Mutex::default(),
            came: Notify::new(),
        }
    }

    /// The volfile `spec` of a volume that the client mounts, with a quorum that it understands.
    pub(crate) async fn volfile(&self, spec: &str, volume: &Volume, client: &Weak<Connection>) -> String {
        let name = &volume.name;
        if !self.mounted.lock().iter().any(|known| known.is(name, client)) {
            self.remember(Mounted { volume: name.clone(), client: Weak::clone(client), told: None });
            self.came.notify_one();
        }
        let mut there = self.there.subscribe();
        if volume.state == VolumeState::Started {
            // After a timeout, `tell` notifies the client as soon as the bricks' state is known.
            let _ = tokio::time::timeout(FIRST_LOOK, there.wait_for(|there| there.contains_key(name))).await;
        }
        let quorums = self.quorums(&self.node.view().state, name);
        self.remember(Mounted { volume: name.clone(), client: Weak::clone(client), told: Some(quorums.clone()) });
        with_quorums(spec, name, &quorums)
    }

    /// The client has a thin arbiter now, and asks the pool itself.
    pub(crate) fn forget(&self, volume: &str, client: &Weak<Connection>) {
        self.mounted.lock().retain(|known| !known.is(volume, client));
    }

    fn remember(&self, new: Mounted) {
        let mut mounted = self.mounted.lock();
        mounted.retain(|known| !known.is(&new.volume, &new.client));
        mounted.push(new);
    }

    fn quorums(&self, state: &PoolConfig, name: &str) -> Vec<Quorum> {
        let Some(volume) = state.volumes.get(name) else { return Vec::new() };
        let there = self.there.borrow();
        let is_there = |brick: usize| {
            let id = volume.bricks.get(brick).map(|brick| &brick.brick_id);
            id.zip(there.get(name)).is_some_and(|(id, there)| there.contains(id))
        };
        // Without the pool's quorum, this node's list of fences may be stale.
        let may_be_old = self.agreed.lock().is_none_or(|agreed| agreed.elapsed() > BELIEVED_FOR);
        let quorum = |(pair, needed)| match needed {
            fence::Needed::First if !may_be_old => Quorum::First,
            fence::Needed::Second if !may_be_old && is_there(pair * 2 + 1) => Quorum::Any,
            _ => Quorum::Both,
        };
        fence::needed(state, volume).into_iter().enumerate().map(quorum).collect()
    }

    /// Watches the bricks of the mounted volumes, until dropped.
    pub(crate) async fn keep(self: Arc<Self>) {
        let mut view = self.node.watch_view();
        let mut watched = BTreeMap::new();
        loop {
            tokio::select! {
                changed = view.changed() => if changed.is_err() { return },
                () = self.came.notified() => {}
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
            if self.node.freshness().quorum {
                *self.agreed.lock() = Some(Instant::now());
            }
            let seen = Arc::clone(&view.borrow_and_update());
            let volumes = self.volumes(&seen.state);
            watched.retain(|name, _| volumes.iter().any(|volume| volume.name == *name));
            self.there.send_if_modified(|there| {
                let before = there.len();
                there.retain(|name, _| watched.contains_key(name));
                there.len() != before
            });
            for volume in volumes {
                self.look(volume, &mut watched).await;
            }
            self.tell();
        }
    }

    /// The started volumes with a witness that GlusterFS's clients have mounted.
    fn volumes<'a>(&self, state: &'a PoolConfig) -> Vec<&'a Volume> {
        let mut mounted = self.mounted.lock();
        mounted.retain(|mounted| mounted.client.strong_count() > 0);
        let is_mounted = |volume: &&Volume| mounted.iter().any(|mounted| mounted.volume == volume.name);
        let needs_care = |volume: &&Volume| volume.state == VolumeState::Started && fence::is_used(volume);
        state.volumes.values().filter(needs_care).filter(is_mounted).collect()
    }

    async fn look(&self, volume: &Volume, watched: &mut BTreeMap<String, Watched>) {
        let Some(text) = volgen::self_heal_daemon(volume) else { return };
        if watched.get(&volume.name).is_none_or(|known| known.volfile != text) {
            match Watched::new(&self.node, &volume.name, text) {
                Ok(new) => watched.insert(volume.name.clone(), new),
                Err(error) => return tracing::warn!(volume = %volume.name, %error, "its bricks cannot be watched"),
            };
        }
        let Some(watch) = watched.get_mut(&volume.name) else { return };
        let Some(sightings) = watch.look() else { return };
        let bricks: Vec<_> = volume.bricks.iter().zip(sightings).collect();
        let found = bricks.iter().filter(|(_, sighting)| sighting.is_found());
        let there: BTreeSet<String> = found.map(|(brick, _)| brick.brick_id.clone()).collect();
        // Clients hear of a lost brick first, because the pool may take seconds to answer.
        self.there.send_modify(|known| {
            if let Some(known) = known.get_mut(&volume.name) {
                known.retain(|id| there.contains(id));
            }
        });
        self.tell();
        for pair in bricks.chunks(2) {
            let ([(away, Sighting::Away), (_, other)] | [(_, other), (away, Sighting::Away)]) = pair else { continue };
            let is_fenced = fence::fenced_for_good(&self.node.view().state, volume).any(|brick| brick == away.brick_id);
            if is_fenced || !other.is_up() {
                continue;
            }
            let command = Command::Fence { volume: volume.name.clone(), brick: away.brick_id.clone() };
            match self.node.agree(command).await {
                Ok(_) => {
                    tracing::info!(brick = %away.brick_id, "fenced for GlusterFS's clients, which go on without it");
                }
                Err(error) => tracing::debug!(brick = %away.brick_id, %error, "not fenced for GlusterFS's clients"),
            }
        }
        self.there.send_if_modified(|known| known.insert(volume.name.clone(), there.clone()) != Some(there));
    }

    /// Tells each client whose quorum has changed to fetch its volfile again.
    fn tell(&self) {
        let view = self.node.view();
        for mounted in self.mounted.lock().iter_mut() {
            let now = self.quorums(&view.state, &mounted.volume);
            if mounted.told.as_ref().is_some_and(|told| *told != now)
                && let Some(client) = mounted.client.upgrade()
            {
                client.callback(FETCHSPEC, BytesMut::new());
                mounted.told = Some(now);
            }
        }
    }
}

/// Connections to a volume's bricks.
struct Watched {
    volfile: String,
    graph: Graph,
    began: Instant,
    sightings: Vec<Sighting>,
}

impl Watched {
    fn new(node: &Node, volume: &str, volfile: String) -> Result<Self, Error> {
        let graph = connect::as_watcher(node.options.port, volume, &volfile)?;
        let sightings = vec![Sighting::default(); graph.bricks().len()];
        Ok(Self { volfile, graph, began: Instant::now(), sightings })
    }

    /// The state of each brick; `None` while the first connection to one may yet succeed.
    fn look(&mut self) -> Option<Vec<Sighting>> {
        for (sighting, brick) in self.sightings.iter_mut().zip(self.graph.bricks()) {
            *sighting = sighting.after(brick.is_up().then(|| brick.connection()), self.began.elapsed());
            if sighting.is_up() {
                tokio::spawn(ask(Arc::clone(brick) as Arc<dyn Fops>));
            }
        }
        (!self.sightings.contains(&Sighting::Sought)).then(|| self.sightings.clone())
    }
}

/// Asks something that needs no disk. A connection notices a silent brick only while that owes an answer.
async fn ask(brick: Arc<dyn Fops>) {
    let name = Some(Bytes::from_static(keys::APPLICATION_IDLE.as_bytes()));
    drop(brick.fop(&Context::internal(Pid::HEAL_INFO), Getxattr { gfid: Gfid::ROOT, name, xdata: None }).await);
}

/// Replaces `quorum-type witness` in each replica set of the volfile by that set's entry of `quorums`.
fn with_quorums(spec: &str, volume: &str, quorums: &[Quorum]) -> String {
    let mut quorum = Quorum::Both;
    let mut text = String::with_capacity(spec.len());
    for line in spec.split_inclusive('\n') {
        if let Some(name) = line.trim().strip_prefix("volume ") {
            let pair = name.strip_prefix(volume).and_then(|rest| rest.strip_prefix("-replicate-"));
            let known = pair.and_then(|pair| quorums.get(pair.parse::<usize>().ok()?));
            quorum = known.copied().unwrap_or(Quorum::Both);
        }
        text += &line.replace("option quorum-type witness", quorum.options());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{Quorum, with_quorums};

    #[test]
    fn each_replica_set_has_its_own_quorum() {
        let set = |number| format!("volume v-replicate-{number}\n    option quorum-type witness\nend-volume\n");
        let spec = set(0) + &set(1) + &set(2);
        let text = with_quorums(&spec, "v", &[Quorum::First, Quorum::Any]);
        let options: Vec<&str> = text.lines().filter_map(|line| line.trim().strip_prefix("option quorum-")).collect();
        assert_eq!(options, ["type auto", "type fixed", "count 1", "type fixed", "count 2"]);
    }
}
