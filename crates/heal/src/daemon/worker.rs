//! The healer of one set: when it sweeps, and what it does after a sweep.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mortar_api::heal::NodeProgress;
use mortar_api::heal::SubvolumeCrawls;
use mortar_api::status::HealReport;
use mortar_logic::pace::throttle::{Level, PaceLimits, Throttle};
use mortar_logic::pool::sighting::FOUND_WITHIN;
use mortar_replicate::fence::BELIEVED_FOR;
use mortar_replicate::witness;
use mortar_types::fop::{Getxattr, Ipc, Removexattr};
use mortar_types::{ChildSet, Errno, Gfid, SubvolId, Upcall, UpcallSink, keys};
use mortar_volume::pace::Probe;
use tokio::sync::Notify;
use tokio::time::Instant;
use uuid::Uuid;

use crate::Error;
use crate::daemon::history::History;
use crate::daemon::outcome::Outcome;
use crate::daemon::report::report;
use crate::index::{self, Index};
use crate::sweep::{Progress, Summary, any_left, full_sweep, index_sweep_sparing};
use crate::under_way::UnderWay;
use crate::volfile::Section;
use crate::{Calls, Healable};

/// A sweep that left entries which may heal automatically is repeated after this time, then after twice that, and so on.
const RETRY_FIRST: Duration = Duration::from_secs(1);
/// The same if other healers were at work on all of them. One that fails must be relieved before the next copy does.
const RETRY_BUSY: Duration = Duration::from_millis(400);
/// The longest time until it is repeated (or the volume's heal timeout, if that is shorter).
const RETRY_MAX: Duration = Duration::from_secs(60);

/// How often one full heal walks the tree at most. A lasting error must not keep the bricks busy for ever.
const WALKS_MAX: u8 = 5;

/// How often the indexes of this node's bricks are checked. A client may have lost a brick that stayed connected to this
/// process, and then no event reports what the brick missed.
const INDEX_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// While a brick is down, the worker rests this many times as long as the sweep took. A brick that comes or goes ends
/// the rest.
const RESTS_PER_SWEEP: u32 = 20;

/// Extra wait between the two steps of lifting a fence, for requests that began while a client still trusted the fence.
const LIFT_MARGIN: Duration = Duration::from_secs(1);
// A healer whose lift was voided by the other one must not void that one's in turn.
const _: () = assert!(FOUND_WITHIN.as_millis() > BELIEVED_FOR.as_millis() + LIFT_MARGIN.as_millis());

/// One set that is kept healed. Dropping the handle's task ends it. The next sweep of any healer finishes what it
/// was doing.
pub(super) struct Worker {
    set: Box<dyn Healable>,
    node: Uuid,
    heal_timeout: Duration,
    witness: Option<witness::Pool>,
    level: Level,
    progress: Progress,
    history: History,
    outcome: Outcome,
    under_way: UnderWay,
    wake: Arc<Wake>,
    full: AtomicBool,
    /// How often the tree may still be walked for the last full heal. 0: none is due.
    walks_left: AtomicU8,
}

/// Wakes the worker when a brick comes or goes. A server that goes takes its healer along, perhaps in the middle of a file.
struct Wake(Notify);

impl UpcallSink for Wake {
    fn upcall(&self, upcall: Upcall) {
        if matches!(upcall, Upcall::Up | Upcall::Down) {
            self.0.notify_one();
        }
    }
}

impl Worker {
    pub(super) fn new(section: Section, node: Uuid) -> Arc<Self> {
        let wake = Arc::new(Wake(Notify::new()));
        for (_, child) in section.set.children().iter() {
            child.subscribe(Arc::clone(&wake) as Arc<dyn UpcallSink>);
        }
        Arc::new(Self {
            set: section.set,
            node,
            heal_timeout: section.heal_timeout,
            witness: section.witness,
            level: section.level,
            progress: Progress::default(),
            history: History::default(),
            outcome: Outcome::default(),
            under_way: UnderWay::default(),
            wake,
            full: AtomicBool::new(false),
            walks_left: AtomicU8::new(0),
        })
    }

    /// Sweeps now, or again at once when a sweep is running.
    pub(super) fn request(&self, full: bool) {
        if full {
            self.full.store(true, Ordering::Relaxed);
        }
        self.wake.0.notify_one();
    }

    /// Whether a full heal was asked for and has not ended.
    pub(super) fn owes_walk(&self) -> bool {
        self.full.load(Ordering::Relaxed) || self.walks_left.load(Ordering::Relaxed) > 0
    }

    /// Walks the tree in the place of a replaced worker, even if another node would be chosen now.
    pub(super) fn inherit_walk(&self) {
        self.walks_left.store(WALKS_MAX, Ordering::Relaxed);
    }

    pub(super) async fn report(&self) -> NodeProgress {
        report(&*self.set, &self.progress).await
    }

    /// The recent sweeps of this node's bricks. Bricks of other nodes are left out.
    pub(super) fn crawls(&self) -> Vec<SubvolumeCrawls> {
        let of = |(child, brick): (SubvolId, &Arc<dyn mortar_types::Fops>)| SubvolumeCrawls {
            subvolume: brick.name().to_owned(),
            crawls: self.history.of(child),
        };
        self.set.children().iter().map(of).filter(|of_brick| !of_brick.crawls.is_empty()).collect()
    }

    pub(super) fn outcome(&self) -> HealReport {
        self.outcome.report(&self.progress)
    }

    pub(super) fn can_heal(&self) -> bool {
        self.set.healable().is_some()
    }

    /// Runs for ever.
    pub(super) async fn run(self: Arc<Self>) {
        let mut retry = RETRY_FIRST;
        let bricks = self.set.children().iter().map(|(_, brick)| Arc::clone(brick)).collect();
        let throttle = Throttle::new(self.level, PaceLimits::HEAL);
        let mut probe = Probe::new(Calls::new(&*self.set).ctx, bricks, throttle, Arc::clone(self.set.slots()));
        loop {
            let begun = Instant::now();
            let swept = tokio::select! {
                biased;
                swept = self.sweep() => swept,
                never = probe.watch(|_| {}) => match never {},
            };
            let is_busy = |(_, error): &(Gfid, Error)| *error == Error::Busy;
            let may_relieve = swept.as_ref().is_ok_and(|summary| summary.left.iter().any(is_busy));
            let wait = match swept {
                Ok(summary) if summary.left.is_empty() => {
                    retry = RETRY_FIRST;
                    if let Some(pool) = &self.witness {
                        self.lift_fences(pool).await;
                    }
                    probe.listen().await;
                    INDEX_INTERVAL_MAX.min(self.heal_timeout)
                }
                Ok(summary) if summary.left.iter().all(is_busy) => RETRY_BUSY,
                Ok(_) => {
                    let wait = retry.min(self.heal_timeout);
                    retry = (retry * 2).min(RETRY_MAX);
                    wait
                }
                // A brick that comes up wakes us.
                Err(Error::NotAllUp) if !self.can_heal() => self.heal_timeout,
                // The accusations after a power cut have failed.
                Err(Error::NotAllUp) => INDEX_INTERVAL_MAX.min(self.heal_timeout),
                Err(error) => {
                    tracing::warn!(volume = %self.set.name(), %error, "the sweep failed");
                    RETRY_MAX.min(self.heal_timeout)
                }
            };
            // While a brick is down, the indexes list all that it misses, and each sweep checks those inodes in vain.
            let rest = match self.set.are_all_up() {
                true => Duration::ZERO,
                // The other healer may be on the host that has gone.
                false if may_relieve => begun.elapsed(),
                false => begun.elapsed() * RESTS_PER_SWEEP,
            };
            let wait = wait.max(rest.min(self.heal_timeout));
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = self.wake.0.notified() => retry = RETRY_FIRST,
            }
        }
    }

    /// Lifts the fence of bricks that miss nothing any more, so that clients may work with them alone again. It takes two
    /// steps: in between, clients that were told of a fence ask again, and what they have changed without the brick is in
    /// the indexes of the others.
    async fn lift_fences(&self, pool: &witness::Pool) {
        // The first step of one healer voids that of another, so more than the pair's two could take turns for ever.
        let has_brick = self.homes().await.is_ok_and(|homes| homes.iter().any(|(_, node)| *node == self.node));
        // A brick that is down keeps its fence: GlusterFS's clients work without the brick only while it is fenced.
        if !has_brick || !self.is_healed().await {
            return;
        }
        let fenced = match pool.fenced().await {
            Ok(fenced) => fenced,
            Err(errno) => return tracing::debug!(volume = %self.set.name(), %errno, "the witness does not answer"),
        };
        let fenced: Vec<&str> = pool.bricks().filter(|brick| fenced.iter().any(|other| other == brick)).collect();
        if !fenced.is_empty() {
            // GlusterFS's clients must use the brick from the first step on.
            tokio::time::sleep(FOUND_WITHIN).await;
        }
        for brick in fenced {
            let number = rand::random::<u32>().into();
            if pool.lift(brick, number, false).await.is_err() {
                return;
            }
            tokio::time::sleep(BELIEVED_FOR + LIFT_MARGIN).await;
            if self.is_healed().await && pool.lift(brick, number, true).await.is_ok() {
                tracing::info!(volume = %self.set.name(), brick, "healed, and fenced no longer");
            }
        }
    }

    /// Whether no copy accuses another one. Files that clients are working on are dirty for a moment, and accuse none.
    /// So files that are being written do not delay the lifting of a fence.
    async fn is_healed(&self) -> bool {
        self.set.are_all_up() && matches!(any_left(&*self.set, self.set.all(), &[Index::Xattrop]).await, Ok(false))
    }

    async fn sweep(&self) -> Result<Summary, Error> {
        // Their answers decide whether the bricks that are up can heal.
        self.set.doubted().await;
        if !self.can_heal() {
            return Err(Error::NotAllUp);
        }
        let homes = self.homes().await?;
        let local: ChildSet = homes.iter().filter(|(_, node)| *node == self.node).map(|(child, _)| *child).collect();
        if local.is_empty() {
            if self.set.are_all_up() {
                // This node has no brick in the set, so the walk is another's.
                self.full.store(false, Ordering::Relaxed);
                self.walks_left.store(0, Ordering::Relaxed);
            }
            return Ok(Summary::default());
        }
        while self.is_left_behind(local).await {
            tracing::warn!(volume = %self.set.name(), "the bricks differ on who is in the set; is a daemon down or cut off?");
            tokio::time::sleep(RETRY_FIRST).await;
        }
        // One node walks the tree, the one with the greatest uuid, as among GlusterFS's daemons.
        let is_walker = homes.iter().map(|(_, node)| *node).max() == Some(self.node);
        if self.full.swap(false, Ordering::Relaxed) && is_walker {
            self.walks_left.store(WALKS_MAX, Ordering::Relaxed);
        }
        // A walk that fails must not keep the index from being healed.
        let walked = self.walk_if_due(local).await;
        self.history.begin(local, false);
        let swept = index_sweep_sparing(&*self.set, local, Some(&self.under_way), &self.progress).await;
        self.history.end(local, swept.as_ref().ok());
        let mut summary = swept?;
        self.outcome.note(&*self.set, &summary, &self.progress).await;
        self.log("index", Some(&summary));
        if summary.left.is_empty() {
            self.set.tidy().await?;
        }
        if summary.left.iter().all(|(_, error)| needs_a_person(error)) {
            self.end_fillings(local, &summary).await;
        }
        // Only entries that may heal automatically are worth another sweep soon. Split-brain is not.
        summary.left.extend(walked?.left);
        summary.left.retain(|(_, error)| !needs_a_person(error));
        Ok(summary)
    }

    /// Whether all other nodes' bricks know another set than this node's. Ours may have been replaced or removed while
    /// the daemon was away, and a heal would spread its contents or take back the marks against its successor.
    async fn is_left_behind(&self, local: ChildSet) -> bool {
        let session = Calls::new(&*self.set);
        // GlusterFS's bricks would log the question as an error.
        let asked = session.there.filter(|child| self.set.children()[child].abilities().compounds);
        let replies = session.each(asked, |_| Ipc { op: keys::IPC_BRICKS_DIGEST, xdata: None }).await;
        let [own, others] = [local, asked.minus(local)].map(|children| {
            let digests = children.iter().filter_map(|child| Some(replies[child].as_ref()?.as_ref().ok()?.answers()));
            digests.filter(|digest| !digest.is_empty()).collect::<HashSet<_>>()
        });
        !own.is_empty() && !others.is_empty() && own.is_disjoint(&others)
    }

    /// Walks the tree if a full heal is unfinished. A walk that is cut short stays due: no index lists what it missed.
    async fn walk_if_due(&self, local: ChildSet) -> Result<Summary, Error> {
        let Some(left) = self.walks_left.load(Ordering::Relaxed).checked_sub(1) else { return Ok(Summary::default()) };
        self.history.begin(local, true);
        let walked = full_sweep(&*self.set, &self.progress).await;
        self.history.end(local, walked.as_ref().ok());
        self.log("full", walked.as_ref().ok());
        let lost_a_brick = |(_, error): &(Gfid, Error)| matches!(error, Error::Fop { errno: Errno::ENOTCONN, .. });
        let is_finished =
            self.can_heal() && walked.as_ref().is_ok_and(|summary| !summary.left.iter().any(lost_a_brick));
        self.walks_left.store(if is_finished { 0 } else { left }, Ordering::Relaxed);
        if !is_finished && left == 0 {
            tracing::error!(volume = %self.set.name(), "the full heal is given up; start it again when all bricks stay up");
        }
        walked
    }

    /// Clears the "filling" mark of new bricks that no copy accuses of anything but what `swept` has left.
    async fn end_fillings(&self, local: ChildSet, swept: &Summary) {
        let session = Calls::new(&*self.set);
        let name = || Bytes::from_static(keys::FILLING.as_bytes());
        let mut filling = ChildSet::NONE;
        for child in session.there.iter() {
            let asked = session.call(child, Getxattr { gfid: Gfid::ROOT, name: Some(name()), xdata: None }).await;
            if asked.is_ok_and(|reply| reply.dict.is_some_and(|dict| dict.contains(keys::FILLING))) {
                filling.insert(child);
            }
        }
        // A brick that was behind may not know what the new one lacks.
        let uninformed = filling.or(self.set.doubted().await);
        let witnesses = local.and(session.there).minus(uninformed);
        let is_filled = if !filling.is_empty() && uninformed == self.set.all() {
            // No brick knows everything, as when the last whole copy was given up.
            self.is_healed().await
        } else {
            // A clean sweep does not prove it: that may have ended before the new brick was accused.
            !filling.is_empty() && !witnesses.is_empty() && self.set.misses_nothing(witnesses, filling).await
                // A brick that was away has no marks on what the heal has made meanwhile.
                && lists_no_more(&session, session.there.minus(local).minus(filling), swept).await
        };
        if !is_filled {
            return;
        }
        for child in filling.iter() {
            match session.call(child, Removexattr { gfid: Gfid::ROOT, name: name(), xdata: None }).await {
                Ok(_) => tracing::info!(volume = %self.set.name(), child = child.0, "the new brick has everything"),
                Err(failure) => {
                    tracing::warn!(volume = %self.set.name(), errno = %failure.errno, "cannot tell a brick that it is whole");
                }
            }
        }
    }

    fn log(&self, kind: &str, summary: Option<&Summary>) {
        let Some(summary) = summary else { return };
        if summary.healed > 0 || summary.left.iter().any(|(_, error)| *error != Error::Busy) {
            let (healed, left) = (summary.healed, summary.left.len());
            tracing::info!(volume = %self.set.name(), kind, healed, left, "sweep");
        }
        for (gfid, error) in summary.left.iter().filter(|(_, error)| !error.is_passing()) {
            tracing::warn!(volume = %self.set.name(), %gfid, %error, "not healed");
        }
    }

    /// The node of each brick, as the brick reports it.
    async fn homes(&self) -> Result<Vec<(SubvolId, Uuid)>, Error> {
        let session = Calls::new(&*self.set);
        let mut homes = Vec::new();
        for child in session.there.iter() {
            let name = Some(Bytes::from_static(keys::NODE_UUID.as_bytes()));
            let reply = session.must(child, Getxattr { gfid: Gfid::ROOT, name, xdata: None }).await?;
            let text = reply.dict.as_ref().and_then(|dict| dict.get_str(keys::NODE_UUID));
            if let Some(node) = text.and_then(|text| text.parse().ok()) {
                homes.push((child, node));
            }
        }
        Ok(homes)
    }
}

/// Whether `children` accuse others only of what the sweep has left, too.
async fn lists_no_more(session: &Calls<'_>, children: ChildSet, swept: &Summary) -> bool {
    let left: HashSet<Gfid> = swept.left.iter().map(|(gfid, _)| *gfid).collect();
    for child in children.iter() {
        let listed = index::entries(session, child, Index::Xattrop).await;
        if !listed.is_ok_and(|listed| listed.iter().all(|gfid| left.contains(gfid))) {
            return false;
        }
    }
    true
}

/// Whether an inode stays as it is until an admin decides.
const fn needs_a_person(error: &Error) -> bool {
    matches!(error, Error::SplitBrain(_) | Error::OnlyArbiterIsGood)
}

#[cfg(test)]
mod tests {
    use mortar_fakes::local::{DirectConnection, DirectoryBrick, VOLUME_ID};
    use mortar_logic::heal::Resolve;
    use mortar_logic::heal::blocks::Algorithm;
    use mortar_logic::replicate::changelog::{Changelog, Keys};
    use mortar_sys::brick_state::{Joining, is_whole, mark_joining};
    use mortar_types::fop::{Mkdir, Xattrop, XattropOp};
    use mortar_types::{Dict, Fops, Value};
    use mortar_volume::pace::Slots;

    use super::*;
    use crate::ReplicaSet;

    /// The worker of the second brick's node, which of two has the greater uuid and so walks the tree.
    fn walker(connections: &[Arc<DirectConnection>]) -> Arc<Worker> {
        let children: Vec<_> = connections.iter().map(|brick| Arc::clone(brick) as Arc<dyn Fops>).collect();
        let set = ReplicaSet {
            name: "v-replicate-0".to_owned(),
            children: children.into(),
            keys: Keys::new((0..connections.len()).map(|at| format!("v-client-{at}")).collect::<Vec<_>>()),
            volume_id: VOLUME_ID.0,
            arbiter: None,
            quorum: None,
            is_witnessed: false,
            granular: true,
            algorithm: Algorithm::Auto,
            policy: Resolve::Leave,
            returned: Arc::default(),
            newcomers: Arc::default(),
            slots: Slots::unthrottled(),
        };
        let section = Section {
            set: Box::new(set),
            enabled: true,
            heal_timeout: RETRY_MAX,
            witness: None,
            level: Level::Aggressive,
        };
        Worker::new(section, Uuid::from_bytes([2; 16]))
    }

    fn walks(worker: &Worker) -> usize {
        worker.history.of(SubvolId(1)).iter().filter(|crawl| crawl.full).count()
    }

    /// Sweeps, and loses the brick right after it has named its node.
    async fn sweep_losing(worker: &Worker, brick: &Arc<DirectConnection>) {
        brick.cut_after(1);
        drop(worker.sweep().await);
        brick.mend();
    }

    #[tokio::test]
    async fn a_full_heal_that_loses_a_brick_is_repeated_but_not_for_ever() {
        let bricks = [0, 1].map(DirectoryBrick::new);
        let connections = bricks.each_ref().map(DirectoryBrick::connect);
        let worker = walker(&connections);
        worker.request(true);
        sweep_losing(&worker, &connections[0]).await;
        assert_eq!(walks(&worker), 1);
        for _ in 0..2 {
            worker.sweep().await.expect("all bricks are up");
            assert_eq!(walks(&worker), 2);
        }

        worker.request(true);
        for _ in 0..10 {
            sweep_losing(&worker, &connections[0]).await;
        }
        assert_eq!(walks(&worker), 2 + 5);
    }

    #[tokio::test]
    async fn a_new_brick_is_not_whole_while_another_nodes_brick_accuses_it() {
        let bricks = [0, 1, 2].map(DirectoryBrick::new);
        mark_joining(&bricks[2].root, Joining::Added).expect("a brick");
        let new = DirectoryBrick::open(&bricks[2].root, 2, VOLUME_ID);
        let worker = walker(&[&bricks[0], &bricks[1], &new].map(DirectoryBrick::connect));
        let (calls, gfid) = (Calls::new(&*worker.set), Gfid::random());
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)));
        let mkdir = Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0, name: "d".into(), xdata };
        assert!(calls.failures(calls.there, |_| mkdir.clone()).await.is_empty());
        for count in [1, -1_i32] {
            let mark = Value::ptr(Changelog([count.cast_unsigned(); 3]).to_bytes().to_vec());
            let dict = Some(Dict::new().with("trusted.afr.v-client-2", mark));
            let request = Xattrop { gfid, op: XattropOp::AddArray, dict, xdata: None };
            calls.must(SubvolId(0), request).await.expect("takes the mark");
            worker.sweep().await.expect("all bricks are up");
            assert_eq!(is_whole(&new.root), count < 0);
        }
    }
}
