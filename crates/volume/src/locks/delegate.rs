//! Takes and returns delegations. `ledger::delegation` decides when.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mortar_logic::locks::BookedLock;
use mortar_types::fop::{Flock, Lk, LkReply, LockCmd, LockType, Release};
use mortar_types::{Context, Dict, Errno, Gfid, Outcome, Value, keys};
use tokio::time::Instant;

use super::ledger::delegation::{Delegation, Stage, Step, UNUSED_FOR};
use super::{HeldLocks, Ledger, reclaim};

/// How long a request waits in the mount for another process. Then it waits at the bricks, which find deadlocks.
const WAITS_HERE_FOR: Duration = Duration::from_millis(50);

/// Keeps the requests in order that wait in the mount, by file, start and length. One that starved would end the delegation.
pub(super) type Queues = HashMap<(Gfid, u64, u64), Arc<tokio::sync::Mutex<()>>>;

/// Who answers a request that takes or tests a lock.
pub(super) enum Decider<'a> {
    Mount(LkReply),
    Bricks(InFlight<'a>),
}

/// Keeps the mount from taking a delegation for the file, until it is dropped.
pub(super) struct InFlight<'a>(&'a HeldLocks, Gfid);

impl<'a> InFlight<'a> {
    pub(super) fn begin(layer: &'a HeldLocks, ledger: &mut Ledger, gfid: Gfid) -> Self {
        ledger.send(gfid);
        Self(layer, gfid)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.ledger.lock().answered(self.1);
        self.0.unlocked.notify_waiters();
    }
}

pub(super) fn is_offered(reply: &LkReply) -> bool {
    reclaim::is_everywhere(reply) && reply.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::DELEGATIONS))
}

impl HeldLocks {
    pub(super) async fn decider(&self, ctx: &Context, lk: &Lk) -> Outcome<Decider<'_>> {
        let (gfid, deadline) = (lk.gfid, Instant::now() + WAITS_HERE_FOR);
        let answer = |flock| Ok(Decider::Mount(LkReply { flock, xdata: None }));
        let mut turn = None;
        loop {
            self.check(ctx, &lk.clone().into()).await?;
            let unlocked = self.unlocked.notified();
            let step = self.ledger.lock().step(ctx, lk, Instant::now());
            match (step, lk.cmd) {
                (Step::Send, _) => return Ok(Decider::Bricks(InFlight(self, gfid))),
                (Step::Free, LockCmd::Get) => return answer(Flock { kind: LockType::Unlock, ..lk.flock.clone() }),
                (Step::Free, _) => return answer(lk.flock.clone()),
                (Step::Conflict(flock), LockCmd::Get) => return answer(flock),
                (Step::Conflict(_), LockCmd::SetWait) | (Step::Drain, _) if Instant::now() < deadline => {
                    match turn.is_none().then(|| self.queue(ctx, lk)).flatten() {
                        Some(queue) => turn = tokio::time::timeout_at(deadline, queue.lock_owned()).await.ok(),
                        None => _ = tokio::time::timeout_at(deadline, unlocked).await,
                    }
                }
                (Step::Conflict(_), LockCmd::SetWait) | (Step::Drain, _) => {
                    self.ledger.lock().recall(gfid, Instant::now());
                }
                (Step::Conflict(_), _) => return Err(Errno::EAGAIN.into()),
                (Step::Delegate(delegation, _in_order), _) => Box::pin(self.delegate(ctx, *delegation)).await,
                (Step::Settle, _) => Box::pin(self.reclaim(gfid, false)).await?,
            }
        }
    }

    /// The queue of those that wait for the same range. `None` for an owner whose locks they may be waiting for.
    fn queue(&self, ctx: &Context, lk: &Lk) -> Option<Arc<tokio::sync::Mutex<()>>> {
        let is_first = self.ledger.lock().held_by(lk.gfid, &ctx.lk_owner).is_none();
        let mut queues = self.queues.lock();
        queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        is_first.then(|| Arc::clone(queues.entry((lk.gfid, lk.flock.start, lk.flock.len)).or_default()))
    }

    async fn delegate(&self, ctx: &Context, delegation: Delegation) {
        let (gfid, ctx) = (delegation.lock.gfid, ctx.with_owner(delegation.lock.flock.owner.clone()));
        let xdata = Some(Dict::new().with(keys::DELEGATIONS, Value::Int(1)));
        let request = Lk { xdata, ..reclaim::request(&delegation.lock) };
        tokio::spawn(return_in_time(Weak::clone(&self.me), delegation));
        let is_granted = self.child.fop(&ctx, request).await.is_ok_and(|reply| is_offered(&reply));
        self.ledger.lock().delegated(gfid, is_granted, Instant::now());
    }

    /// The step before the reclaim that returns a delegation: takes the locks from the bricks that have changed under it.
    pub(super) async fn withdraw_changed(&self, delegation: &Delegation, held: &[BookedLock]) {
        for lock in delegation.on_bricks.iter().filter(|lock| !held.contains(lock)) {
            self.withdraw(&BookedLock { fd: delegation.lock.fd, ..lock.clone() }).await;
        }
        if let Some(delegation) = self.ledger.lock().delegation(delegation.lock.gfid) {
            delegation.on_bricks.clear();
        }
    }

    /// The step after that reclaim.
    pub(super) async fn end_delegation(&self, delegation: &Delegation) {
        let BookedLock { gfid, fd, .. } = delegation.lock;
        self.withdraw(&delegation.lock).await;
        self.ledger.lock().change(gfid, |file| file.delegation = None);
        if delegation.is_closed {
            // Nobody waits for the result of a close.
            drop(self.child.fop(&Context::default(), Release { gfid, fd, xdata: None }).await);
        }
    }
}

/// Returns the delegation when it is unused or recalled.
async fn return_in_time(layer: Weak<HeldLocks>, delegation: Delegation) {
    let gfid = delegation.lock.gfid;
    loop {
        let _ = tokio::time::timeout(UNUSED_FOR / 2, delegation.recalled.notified()).await;
        let Some(layer) = layer.upgrade() else { return };
        let Some(stage) = layer.ledger.lock().expire(gfid, delegation.number, Instant::now()) else { return };
        // A failure leaves the file in doubt, and so to the next reclaim.
        if stage != Stage::InUse && layer.reclaim(gfid, false).await.is_err() {
            return;
        }
    }
}
