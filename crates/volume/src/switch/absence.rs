//! A mount that was cut off or stood still may have missed a new volfile, and a rebalance may have followed. With the old
//! graph it would not find the files that have moved, and create them anew. So its requests wait for the newest volfile.
//! While no server gives one, the bricks say whether the volume has new bricks, and requests fail if it has.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::join_all;
use mortar_client::BrickClient;
use mortar_client::getspec::Contact;
use mortar_distribute::OTHERS_FOLLOW_WITHIN;
use mortar_logic::distribute::linkto;
use mortar_logic::pool::brick_number;
use mortar_types::fop::{Ipc, LockType};
use mortar_types::{Context, Errno, Fops, Outcome, Reply, Request, keys};
use mortar_wire::volfile::Volfile;
use tokio::time::Instant;

use super::Switch;

/// If no volfile has come in this time, the mount asks the bricks whether its own still serves.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(8);

/// How long the bricks' answer holds. Like the lease of a volfile, it ends before other hosts use new bricks.
const BRICKS_ANSWER_HOLDS: Duration = Duration::from_secs(1);

/// What the bricks have said while no volfile came.
#[derive(Clone, Copy)]
pub(super) struct BricksAnswer {
    asked: Instant,
    newest_brick: Option<u32>,
    /// Those of a set differ on which bricks it has. One may run on although it has been replaced.
    disagree: bool,
}

#[derive(Default)]
pub(super) struct Absences {
    /// Set once the switch follows a volfile server.
    pub(super) contact: OnceLock<Arc<Contact>>,
    /// Counts the absences that the bricks have shown.
    seen: AtomicU64,
    /// The number of the latest absence after which the volfile was asked for.
    caught_up: AtomicU64,
    /// No volfile came then.
    has_failed: AtomicBool,
    /// Dropped with the graph that it was about.
    pub(super) bricks_answer: parking_lot::Mutex<Option<BricksAnswer>>,
    /// When this mount has last taken up new subvolumes.
    pub(super) grown_at: parking_lot::Mutex<Option<Instant>>,
    /// The bricks that later volfiles have added, each with the time of its volfile.
    added_bricks: parking_lot::Mutex<Vec<(Instant, Weak<BrickClient>)>>,
    /// Held by the request that fetches the volfile for all.
    catching_up: tokio::sync::Mutex<()>,
}

impl Absences {
    /// Until when a request waits for other mounts to know all subvolumes. They would miss the names that a new
    /// directory places on new ones.
    pub(super) fn delays(&self, request: &Request) -> Option<Instant> {
        let Request::Mkdir(_) = request else { return None };
        self.grown_at.lock().map(|at| at + OTHERS_FOLLOW_WITHIN).filter(|until| *until > Instant::now())
    }

    pub(super) fn expect(&self, bricks: &[Arc<BrickClient>]) {
        let mut added_bricks = self.added_bricks.lock();
        added_bricks.retain(|(_, brick)| brick.strong_count() > 0);
        added_bricks.extend(bricks.iter().map(|brick| (Instant::now(), Arc::downgrade(brick))));
    }

    pub(super) fn note(&self) {
        self.seen.fetch_add(1, Ordering::AcqRel);
    }

    /// The number of the latest absence, unless the mount has caught up since.
    fn latest(&self) -> Option<u64> {
        let number = self.seen.load(Ordering::Acquire) + self.contact.get().map_or(0, |contact| contact.lapses());
        (number > self.caught_up.load(Ordering::Acquire)).then_some(number)
    }
}

/// The longest wait for the bricks of new subvolumes. The old graph serves meanwhile.
pub(super) const NEW_SUBVOLUMES_WITHIN: Duration = Duration::from_millis(750);

/// The same for added copies. Healers begin to fill a brick this long after its start, and the old graph would not accuse
/// it of later changes.
pub(super) const NEW_COPIES_WITHIN: Duration = Duration::from_secs(2);

pub(super) fn has_grown(before: &Volfile, after: &Volfile) -> bool {
    let subvolumes = |volfile: &Volfile| {
        volfile.volumes.iter().find(|section| section.kind == "cluster/distribute").map(|it| it.subvolumes.len())
    };
    subvolumes(after) > subvolumes(before)
}

impl Switch {
    /// Waits until the graph may serve the request.
    ///
    /// # Errors
    /// ENOTCONN: see [`Self::is_outdated`].
    pub(super) async fn be_current(&self, request: &Request) -> Outcome<()> {
        let absences = &self.core.absences;
        if absences.latest().is_some() && !is_urgent(request) && self.is_up() {
            Box::pin(self.catch_up()).await;
        }
        let is_alone = || absences.contact.get().is_some_and(|contact| contact.has_lapsed()) || self.is_outdated();
        if absences.has_failed.load(Ordering::Acquire) && !is_urgent(request) && is_alone() {
            return Box::pin(self.ask_bricks()).await;
        }
        Ok(())
    }

    /// Whether a call that has `waited` goes on waiting for an added brick, which may be starting. The brick need not
    /// be in the graph yet.
    pub fn awaits_new_brick(&self, waited: Duration) -> bool {
        self.core.absences.added_bricks.lock().iter().any(|(added, brick)| {
            brick.upgrade().is_some_and(|brick| brick.is_new() && added.elapsed().max(waited) < brick.patience())
        })
    }

    /// Whether the volume has bricks that this mount does not know, and no server gives it the volfile with them.
    pub fn is_outdated(&self) -> bool {
        let Some(answer) = *self.core.absences.bricks_answer.lock() else { return false };
        let graph = self.graph();
        let known = graph.volfile().volumes.iter().filter_map(|section| brick_number(&section.name)).max();
        answer.disagree || known.is_some() && answer.newest_brick > known
    }

    /// Has the bricks stand in for a volfile server that is away.
    async fn ask_bricks(&self) -> Outcome<()> {
        let absences = &self.core.absences;
        let _one = absences.catching_up.lock().await;
        let was_outdated = self.is_outdated();
        if absences.bricks_answer.lock().is_none_or(|answer| answer.asked.elapsed() >= BRICKS_ANSWER_HOLDS) {
            let asked = Instant::now();
            let graph = self.graph();
            let digests = join_all(graph.sets().iter().map(|set| ask_each(&*set.layer, keys::IPC_BRICKS_DIGEST)));
            let (newest, digests) = tokio::join!(ask_each(&*graph.top, keys::IPC_NEWEST_BRICK), digests);
            // A server that is back knows better than a brick whose daemon is still away.
            let has_lapsed = absences.contact.get().is_none_or(|contact| contact.has_lapsed());
            let disagree = has_lapsed && digests.iter().flatten().any(|of_set| of_set.len() > 1);
            *absences.bricks_answer.lock() = Some(BricksAnswer { asked, newest_brick: newest?.pop_last(), disagree });
        }
        if !self.is_outdated() {
            return Ok(());
        }
        if !was_outdated {
            tracing::error!("the volume has new bricks, and no daemon gives its volfile; calls wait until one does");
        }
        Err(Errno::ENOTCONN.into())
    }

    async fn catch_up(&self) {
        let absences = &self.core.absences;
        let _one = absences.catching_up.lock().await;
        let Some(number) = absences.latest() else { return };
        let refreshed = tokio::time::timeout(CAUGHT_UP_WITHIN, self.core.refresh()).await;
        absences.has_failed.store(!matches!(refreshed, Ok(Ok(_))), Ordering::Release);
        if refreshed.is_err() {
            // The volfile may be here, and its new bricks slow to connect.
            drop(self.taking.lock().await);
        }
        absences.caught_up.store(number, Ordering::Release);
    }

    /// Changes a file's contents. The request may have been under way during an absence. If it has then met what a move
    /// left behind, it is made again in the graph that knows the file's new place.
    pub(super) async fn change_contents(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let (graph, reply) = {
            let _pass = self.core.gate.enter().await;
            (self.graph(), self.core.perform(ctx, request.clone()).await?)
        };
        let is_left_behind = match &reply {
            Reply::WriteReply(reply) => reply.post.nlink == 0 && linkto::may_be_link(&reply.post),
            Reply::ChangeReply(reply) => reply.post.nlink == 0 && linkto::may_be_link(&reply.post),
            _ => false,
        };
        if !is_left_behind {
            return Ok(reply);
        }
        self.core.absences.note();
        Box::pin(self.catch_up()).await;
        if has_grown(graph.volfile(), self.graph().volfile()) {
            return Box::pin(self.core.pass(ctx, request)).await;
        }
        // Only the newest graph can tell that the file was removed after its move, so that the change is not lost.
        if self.core.absences.has_failed.load(Ordering::Acquire) { Err(Errno::ESTALE.into()) } else { Ok(reply) }
    }
}

/// The numbers with which the bricks below `layer` answer an IPC.
async fn ask_each(layer: &dyn Fops, op: i32) -> Outcome<BTreeSet<u32>> {
    match layer.fop(&Context::default(), Ipc { op, xdata: None }).await {
        Ok(reply) => Ok(reply.answers().as_chunks().0.iter().map(|number| u32::from_be_bytes(*number)).collect()),
        // The caller's request must not go to a brick that returns before it was asked.
        Err(failure) if failure.errno == Errno::ENOTCONN => Err(failure),
        // GlusterFS's bricks and older ones of Mortar do not know the question.
        Err(_) => Ok(BTreeSet::new()),
    }
}

/// Whether other hosts may be waiting for the request, or about to take its lock.
fn is_urgent(request: &Request) -> bool {
    match request {
        Request::Lk(lk) => {
            lk.kind == LockType::Unlock || lk.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::LOCK_RECLAIM))
        }
        _ => matches!(request, Request::Flush(_) | Request::Release(_) | Request::Releasedir(_)),
    }
}

#[cfg(test)]
mod tests {
    use mortar_fakes::Brick;
    use mortar_replicate::Witness;
    use mortar_types::Along;

    use mortar_types::fop::{Create, Stat, Unlink, Write};
    use mortar_types::{Dict, Fops, Gfid, Value};

    use super::*;
    use crate::graph::{Graph, GraphOptions, Wiring};
    use crate::switch::Limits;

    const OLD: &str =
        "volume c\n type protocol/client\n option remote-host h\n option remote-subvolume /b\nend-volume\n";
    const ADDED: &str = "volume d\n type cluster/distribute\n subvolumes c\nend-volume\n";

    struct OneBrick(Arc<dyn Fops>);

    impl Wiring for OneBrick {
        fn brick(&self, _: &str) -> Option<Arc<dyn Fops>> {
            Some(Arc::clone(&self.0))
        }

        fn witness(&self, _: &[String]) -> Arc<dyn Witness> {
            unreachable!("there is no replica set")
        }

        fn adjust_shard(&self, _: &mut mortar_shard::Options) {}
    }

    fn switch_over(brick: &Arc<Brick>) -> Arc<Switch> {
        let (options, wiring) = (GraphOptions::new("fuse", "/v"), Arc::new(OneBrick(brick.connect())));
        let graph = Graph::build_with(&Volfile::parse(OLD).unwrap(), options, wiring).unwrap();
        Switch::new(graph, Limits::default(), |_| {})
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_to_what_a_move_has_left_fails_if_no_volfile_comes() {
        for (mode, refusal) in [(linkto::MODE, Some(Errno::ESTALE)), (0o644, None)] {
            let (brick, ctx, gfid, parent) = (Brick::new("c"), Context::default(), Gfid([7; 16]), Gfid::ROOT);
            let mount: Arc<dyn Fops> = switch_over(&brick);
            let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)));
            let create = Create { parent, flags: 2, mode, umask: 0, name: "f".into(), along: Along::NOTHING, xdata };
            let fd = mount.fop(&ctx, create).await.unwrap().fd;
            mount.fop(&ctx, Unlink { parent, name: "f".into(), flags: 0, xdata: None }).await.unwrap();
            let write = Write::new(gfid, fd, 0, "x");
            assert_eq!(mount.fop(&ctx, write).await.err().map(|failure| failure.errno), refusal);
        }
    }

    /// Whether the first request after `event` uses a volfile that was never announced, and takes `fetching` to come.
    async fn has_newest_after(fetching: Duration, event: impl AsyncFnOnce(&Brick)) -> bool {
        let brick = Brick::new("c");
        let switch = switch_over(&brick);
        switch.core.absences.contact.set(Arc::default()).unwrap();
        let (following, (send, texts)) = (Arc::clone(&switch), tokio::sync::watch::channel(OLD.into()));
        tokio::spawn(async move {
            let fetch = || async {
                tokio::time::sleep(fetching).await;
                send.send([OLD, ADDED].concat().into()).is_ok()
            };
            following.follow_texts(texts, fetch).await;
        });
        tokio::time::sleep(Duration::from_millis(1)).await;
        event(&brick).await;
        switch.call(&Context::default(), Stat { gfid: Gfid::ROOT, xdata: None }.into()).await.unwrap();
        switch.graph().distribute().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_the_volfile_after_an_absence_only_and_not_for_ever() {
        let second = Duration::from_secs(1);
        let cut = async |brick: &Brick| [false, true].into_iter().for_each(|is_up| brick.set_up(is_up));
        assert!(has_newest_after(second, async |_: &Brick| tokio::time::sleep(second * 2).await).await);
        assert!(has_newest_after(second, cut).await);
        assert!(!has_newest_after(second, async |_: &Brick| {}).await);
        assert!(!has_newest_after(CAUGHT_UP_WITHIN * 2, cut).await);
    }
}
