//! What the pool's leader does unasked for each mirror, as [`mortar_logic::mirror`] decides.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mortar_api::mirror::{MirrorRole, MirrorWork, TransferReport};
use mortar_api::{Error, ErrorKind};
use mortar_logic::health::mirrors::must_give_way;
use mortar_logic::mirror::MirrorDuty;
use mortar_logic::pool::mirror::{HostPort, MirrorStep};
use mortar_logic::pool::snapshot::Snapshot;
use mortar_sys::clock::now_ms;
use parking_lot::Mutex;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::MirrorEnd;
use super::link::Greeted;
use super::send::SendFailure;
use crate::mortard::Mortard;
use crate::{audit, observe, snapshots};

const LOOK_EVERY: Duration = Duration::from_millis(500);
const GREET_EVERY: Duration = Duration::from_secs(1);
/// The pause after a failure doubles up to this, if each attempt takes a new snapshot.
const PAUSE_LONGEST: Duration = Duration::from_secs(30);
const DISKS_EVERY: Duration = Duration::from_secs(3);

/// Runs until dropped.
pub(crate) async fn keep(mortard: Arc<Mortard>) {
    let (mut tasks, mut kept) = (JoinSet::new(), HashMap::<String, AbortHandle>::new());
    loop {
        sleep(LOOK_EVERY).await;
        while tasks.try_join_next().is_some() {}
        kept.retain(|_, task| !task.is_finished());
        let (node, view) = (&mortard.node, mortard.node.view());
        for volume in view.state.volumes.values() {
            for mirror in volume.mirrors.all.iter().filter(|_| node.leads()) {
                let end =
                    MirrorEnd { node: Arc::clone(node), volume: volume.name.clone(), other: mirror.other.volume_id };
                kept.entry(mirror.key(volume)).or_insert_with_key(|key| {
                    let keeper = MirrorKeeper::new(Arc::clone(&mortard), end, key.clone());
                    tasks.spawn(audit::on_behalf_of("mirror".to_owned(), keeper.run()))
                });
            }
        }
    }
}

struct MirrorKeeper {
    mortard: Arc<Mortard>,
    end: MirrorEnd,
    key: String,
    /// The member that may be waiting for the rest of a snapshot.
    receiver: Option<HostPort>,
    /// The newest snapshot is not to be offered again.
    needs_new: bool,
    /// The snapshot that was offered last, when that began, and what it has taken.
    offered: Option<(Uuid, Instant, Arc<Mutex<TransferReport>>)>,
}

impl Drop for MirrorKeeper {
    fn drop(&mut self) {
        self.mortard.observer.leader.lock().mirrors.remove(&self.key);
    }
}

impl MirrorKeeper {
    const fn new(mortard: Arc<Mortard>, end: MirrorEnd, key: String) -> Self {
        Self { mortard, end, key, receiver: None, needs_new: false, offered: None }
    }

    fn publish(&self, change: impl FnOnce(&mut MirrorWork)) {
        change(self.mortard.observer.leader.lock().mirrors.entry(self.key.clone()).or_default());
    }

    /// Whether this node is to call the other site now.
    fn calls(&self) -> bool {
        self.end.node.leads() && self.end.read().is_ok_and(|(_, mirror)| mirror.calls())
    }

    async fn run(mut self) {
        let (mut pause, mut disks_seen) = (GREET_EVERY, Instant::now());
        while self.end.node.leads() && self.end.read().is_ok() {
            let round = if self.calls() { Some(self.round().await) } else { None };
            let failure = round.as_ref().and_then(|round| round.as_ref().err()).map(|error| error.message.clone());
            self.publish(|work| {
                if failure.is_some() && failure != work.failure {
                    tracing::warn!(volume = self.end.volume, why = failure, "the mirror fails");
                }
                (work.failure, work.running) = (failure.clone(), None);
            });
            // A handover that fails must not leave both sites read-only. If this fails too, so does the next round.
            if failure.is_some() && self.end.read().is_ok_and(|(_, mirror)| mirror.role == MirrorRole::Yielding) {
                let _ = self.end.steer(MirrorStep::EndPromotion).await;
            }
            if !matches!(round, Some(Ok(_))) && disks_seen.elapsed() > DISKS_EVERY {
                disks_seen = Instant::now();
                // It is tried again, and the disk has a finding of its own.
                let _ = self.give_way().await;
            }
            pause = if failure.is_some() && self.needs_new { (2 * pause).min(PAUSE_LONGEST) } else { GREET_EVERY };
            if !matches!(round, Some(Ok(true))) {
                sleep(pause).await;
            }
        }
    }

    /// Returns whether it has done something, so that more may be due at once.
    async fn round(&mut self) -> Result<bool, Error> {
        let greeted = self.end.greet(self.receiver.clone()).await?;
        self.receiver = Some(greeted.link.address.clone());
        self.publish(|work| work.receiver = Some(greeted.link.address.0.clone()));
        let (end, (volume, mirror)) = (self.end.clone(), self.end.read()?);
        match mirror.duty(&greeted.greeting.standing, now_ms()) {
            _ if !mirror.calls() => return Ok(false),
            MirrorDuty::Rest => return Ok(false),
            MirrorDuty::Hindered(why) => return Err(Error::new(ErrorKind::Conflict, why.text(&volume.name, &mirror))),
            MirrorDuty::GiveUp => {
                end.steer(MirrorStep::Demote { wants_handover: false, term: greeted.greeting.standing.term }).await?;
            }
            MirrorDuty::BecomePrimary => end.promote().await?,
            MirrorDuty::Yield => {
                let held = snapshots::holdings(&end.node, &volume).await;
                match held.iter().position(Result::is_err).map(|at| &volume.bricks[at]) {
                    Some(away) => return Err(cannot_yield(&format!("{}:{}", away.host, away.path))),
                    None => end.steer(MirrorStep::Yield).await?,
                }
            }
            MirrorDuty::Send { is_last } => {
                let sent = self.send(greeted, is_last).await;
                self.needs_new = sent.as_ref().is_err_and(|failure| !failure.can_resume);
                sent.map_err(|failure| failure.error)?;
            }
        }
        Ok(true)
    }

    async fn send(&mut self, greeted: Greeted, is_last: bool) -> Result<(), SendFailure> {
        let snapshot =
            self.next_snapshot(greeted.greeting.standing.synced, is_last).await.map_err(SendFailure::lasting)?;
        self.offered.take_if(|(id, ..)| *id != snapshot.id);
        let (_, began, report) =
            self.offered.get_or_insert_with(|| (snapshot.id, Instant::now(), Arc::default())).clone();
        let so_far = || TransferReport { took_ms: began.elapsed().as_millis() as u64, ..*report.lock() };
        let watching = async {
            while self.calls() {
                // A transfer that fails at once each time is not to look well in between.
                let is_moving = report.lock().done != Default::default();
                self.publish(|work| {
                    work.running = Some(so_far());
                    work.failure.take_if(|_| is_moving && !self.needs_new);
                });
                sleep(LOOK_EVERY).await;
            }
        };
        let synced = tokio::select! {
            sent = self.end.send(greeted, &snapshot, Arc::clone(&report)) => sent?,
            () = watching => return Ok(()),
        };
        self.publish(|work| work.last = Some(so_far()));
        self.end.steer(MirrorStep::Confirm { synced, at_ms: now_ms(), is_last }).await.map_err(SendFailure::passing)?;
        match self.end.read() {
            // The mounts of any other are still reading the snapshot before.
            Ok((_, mirror)) if mirror.role == MirrorRole::Primary => {
                self.end.expire(|id| id != synced.id).await.map_err(SendFailure::passing)
            }
            _ => Ok(()),
        }
    }

    /// The snapshot whose transfer can go on, or a new one. `base`: the secondary's last whole one.
    async fn next_snapshot(&self, base: Option<Uuid>, is_last: bool) -> Result<Snapshot, Error> {
        let (end, (volume, mirror)) = (&self.end, self.end.read()?);
        if is_last && let Some(away) = end.until_closed().await? {
            return Err(cannot_yield(&away));
        }
        let synced = mirror.synced.map(|it| it.id);
        let newest = volume.snapshots.kept.iter().rfind(|it| it.origin == mirror.origin() || Some(it.id) == synced);
        if let Some(pending) = newest.filter(|it| Some(it.id) != synced && !is_last && !self.needs_new) {
            return Ok(pending.clone());
        }
        // The newest may be arriving just now.
        end.expire(|id| ![base, synced, newest.map(|it| it.id)].contains(&Some(id))).await?;
        end.take_snapshot(Uuid::new_v4(), None).await
    }

    /// Deletes the mirror's snapshots before they fill a disk.
    async fn give_way(&self) -> Result<(), Error> {
        let (node, view, (volume, mirror)) = (&self.end.node, self.end.node.view(), self.end.read()?);
        if volume.snapshots.kept.iter().any(|it| it.origin == mirror.origin())
            && must_give_way(&observe::observation(node, &self.mortard.observer, &view.state).await, &volume, &mirror)
        {
            self.end.expire(|_| true).await?;
            node.audit.record(format!(
                "delete the snapshots of {} for {}, because a disk is full",
                volume.name,
                mirror.remote()
            ));
        }
        Ok(())
    }
}

fn cannot_yield(brick: &str) -> Error {
    Error::new(ErrorKind::Unreachable, format!("The roles are not exchanged while brick {brick} does not answer."))
}
