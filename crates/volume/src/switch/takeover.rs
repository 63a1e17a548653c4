//! Changing over to the graph of another volfile.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use mortar_set::Quiet;
use mortar_types::fop::Lk;
use mortar_types::{Context, Fd, Fops, Moment, Outcome, RecallGuard, Recalled, Upcall};
use mortar_wire::volfile::Volfile;
use tokio::time::Instant;

use super::files::{Binding, File};
use super::{HealOnAccess, Switch, SwitchCore, absence, renewal};
use crate::graph::{BrickSet, Graph, GraphError, Plan, is_same};
use crate::locks::reclaim;

/// Files opened in the new graph at a time.
const OPENS_AT_A_TIME: usize = 64;
/// After a growth, new operations are held back for so many times [`Limits::drain`].
const GROWTH_DRAINS: u32 = 4;

/// How long the steps of a change may take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The time for new bricks to connect. After it, the graph is used without them.
    pub connect: Duration,
    /// The time for running operations to end. After it, the old graph stays, and the change must be retried.
    pub drain: Duration,
    /// The time for releasing kept locks, and again for reopening files. Remaining files are opened when they are used.
    pub migrate: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { connect: Duration::from_secs(10), drain: Duration::from_secs(2), migrate: Duration::from_secs(5) }
    }
}

/// The result of taking a volfile.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Taken {
    /// The volfile is in use already.
    Unchanged,
    Changed,
}

/// Why the volfile is not in full use.
#[derive(Debug, thiserror::Error)]
pub enum TakeError {
    #[error(transparent)]
    Graph(#[from] GraphError),
    /// The caller should retry later.
    #[error("operations under way, or the handshake with a brick, did not end within {0:?}")]
    Busy(Duration),
}

impl Switch {
    /// Changes over to the graph of `volfile`. Applications go on meanwhile and see no error.
    pub async fn take(&self, volfile: &Volfile) -> Result<Taken, TakeError> {
        let _one = self.taking.lock().await;
        let before = self.graph();
        if before.volfile() == volfile && !renewal::is_needed(&before) {
            return Ok(Taken::Unchanged);
        }
        let plan = before.plan(volfile)?;
        self.core.absences.expect(plan.new_bricks());
        // A brick whose daemon is away runs on. A heal with it would take back the marks that are meant for its successor.
        let dismissed = plan.dismissed(&before);
        let retire = || dismissed.iter().for_each(|brick| brick.retire());
        if !plan.new_bricks().is_empty() {
            retire();
        }
        let has_grown = absence::has_grown(before.volfile(), volfile);
        let adds_copies = !has_grown && plan.bricks_count() > before.bricks().len();
        let connect = match (has_grown, adds_copies) {
            (true, _) => absence::NEW_SUBVOLUMES_WITHIN,
            (_, true) => absence::NEW_COPIES_WITHIN.min(self.limits.connect),
            _ => self.limits.connect,
        };
        if !plan.wait_new_up(connect).await {
            tracing::warn!("not all new bricks can be reached; the changed volume is used without them until they can");
        }
        renewal::wait_until_safe(&before).await;
        let core = &self.core;
        let closed = core.gate.close();
        // Other hosts are about to use the new bricks, which the old graph would leave out.
        let drain = if has_grown || adds_copies { GROWTH_DRAINS * self.limits.drain } else { self.limits.drain };
        if !closed.drained(drain).await {
            return Err(TakeError::Busy(drain));
        }
        let is_renewed = renewal::renew(&before, self.limits).await;
        let after = core.change(&before, plan, &self.heal, self.limits.migrate).await?;
        if has_grown {
            *core.absences.grown_at.lock() = Some(Instant::now());
        }
        // Caches know that `.snaps` is there, or missing, in any directory.
        let has_other_snaps = after.snapshot_directory() != before.snapshot_directory();
        let has_other_files = has_other_snaps || after.snapshot() != before.snapshot();
        core.graph.store(Arc::new(after));
        if has_other_files {
            core.tell(Upcall::Recall { id: 0, what: [Recalled::everything()].into(), release: RecallGuard::default() });
        }
        retire();
        *core.absences.bricks_answer.lock() = None;
        core.tell(Upcall::BricksChanged);
        drop(closed);
        match (before.top.is_up(), self.is_up()) {
            (false, true) => core.tell(Upcall::Up),
            (true, false) => core.tell(Upcall::Down),
            _ => {}
        }
        if is_renewed { Ok(Taken::Changed) } else { Err(TakeError::Busy(self.limits.drain)) }
    }
}

impl SwitchCore {
    /// Releases the old graph's kept locks, builds the new graph and moves the open files to it. The gate must be
    /// closed and empty.
    async fn change(
        self: &Arc<Self>,
        before: &Graph,
        plan: Plan,
        heal: &HealOnAccess,
        limit: Duration,
    ) -> Result<Graph, GraphError> {
        debug_assert!(self.gate.is_closed(), "the graph changes only behind the closed gate");
        let quiet = join_all(plan.replaced(before).map(|set| quiesce(set, limit))).await;
        let after = plan.finish(Some(before))?;
        drop(quiet);
        // The open files may need a heal before new bricks can open them.
        let is_new = |set: &&BrickSet| !before.sets().iter().any(|old| Arc::ptr_eq(&old.layer, &set.layer));
        heal(&after.sets().iter().filter(is_new).cloned().collect::<Vec<_>>());
        self.files.all().iter().for_each(|(_, file)| file.listed.lock().outdate());
        if !is_same(&before.top, &after.top) {
            self.listen_to(&after.top);
            self.take_files_over(&after.top, limit).await;
        }
        tracing::debug!(serial = self.serial.load(Ordering::Relaxed), "another graph serves");
        Ok(after)
    }

    /// Takes over as many files as `limit` allows. Those that are under way then are finished in the background.
    async fn take_files_over(self: &Arc<Self>, top: &Arc<dyn Fops>, limit: Duration) {
        let fds: Vec<Fd> = self.files.all().into_iter().map(|(fd, _)| fd).collect();
        let (core, top, until) = (Arc::clone(self), Arc::clone(top), Instant::now() + limit);
        let mut taking = Box::pin(async move {
            let (core, top) = (&core, &top);
            let take = |fd| async move {
                if let Some(file) = core.files.get(fd).filter(|_| Instant::now() < until)
                    && let Err(failure) = core.take_over(top, fd, &file).await
                {
                    tracing::warn!(gfid = %file.gfid, errno = %failure.errno, "not opened in the changed volume yet");
                }
            };
            futures::stream::iter(fds).for_each_concurrent(OPENS_AT_A_TIME, take).await;
        });
        if tokio::time::timeout_at(until, &mut taking).await.is_err() {
            tracing::warn!("bricks are slow to open files again; the rest is opened when it is used");
            tokio::spawn(taking);
        }
    }

    /// Moves an open file to the graph of `top`, with its locks. It is closed in the old graph.
    ///
    /// This must run to its end: the bricks bind the locks to the new fd, and release them if that is closed.
    pub(super) async fn take_over(
        self: &Arc<Self>,
        top: &Arc<dyn Fops>,
        fd: Fd,
        file: &Arc<File>,
    ) -> Outcome<Arc<Binding>> {
        let _alone = file.takeover.lock().await;
        if let Some(binding) = Some(file.binding()).filter(|binding| binding.is_in(top)) {
            return Ok(binding);
        }
        let new = file.open_at(top).await?;
        let held = self.locks.lock().through(file.gfid, fd);
        for held in held {
            let ctx =
                Context { locked_at: Some(Moment::now()), lk_owner: held.flock.owner.clone(), ..Context::default() };
            // The layer above reclaims the lock once more, and decides whether it is lost.
            drop(top.fop(&ctx, Lk { fd: new.fd, ..reclaim::request(&held) }).await);
        }
        file.rebind(Arc::clone(&new));
        Ok(new)
    }
}

/// Releases the kept locks of a set. A brick that does not reply holds them until the connection ends, as it
/// does for a dead client.
pub(super) async fn quiesce(set: &BrickSet, limit: Duration) -> Option<Quiet> {
    let quiet = tokio::time::timeout(limit, set.layer.quiesce()).await.ok();
    if quiet.is_none() {
        tracing::warn!(set = %set.section.name, "a brick does not take kept locks back");
    }
    quiet
}
