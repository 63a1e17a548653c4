//! Asks the bricks whether locks are still their owners', which also gives them to bricks that lack them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use mortar_logic::locks::BookedLock;
use mortar_types::fop::{Lk, LkReply, LockCmd, Statfs};
use mortar_types::{Context, Dict, Errno, Gfid, Moment, Outcome, Remarks, Value, keys};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::ledger::delegation::Stage;
use super::{HeldLocks, unlock_of};

/// How often a mount with locks makes sure of its connections, and offers locks to bricks that lack them.
const RENEWED_EVERY: Duration = Duration::from_secs(1);
const FILES_AT_A_TIME: usize = 32;

/// Reclaims locks without waiting for an application to use them, for as long as the layer lives.
pub(super) async fn keep(layer: Weak<HeldLocks>, doubted: Arc<Notify>) {
    loop {
        let is_quiet = tokio::time::timeout(RENEWED_EVERY, doubted.notified()).await.is_err();
        let Some(layer) = layer.upgrade() else { return };
        layer.ledger.lock().forget_old_demands(Instant::now());
        let due = layer.ledger.lock().due();
        // A failure leaves the file due.
        let reclaim = |gfid| layer.reclaim(gfid, true);
        futures::stream::iter(due).map(reclaim).buffer_unordered(FILES_AT_A_TIME).count().await;
        if is_quiet && !layer.ledger.lock().is_empty() {
            // An idle mount would not notice that a brick has given it up. What they reply does not matter.
            let (ctx, statfs) = (Context::default(), Statfs { gfid: Gfid::ROOT, xdata: None });
            let sent = Instant::now();
            tokio::select! {
                biased;
                _ = layer.child.fop(&ctx, statfs) => layer.ledger.lock().heard(sent),
                () = doubted.notified() => doubted.notify_one(),
            }
        }
    }
}

/// Whether every brick that is up has the lock.
pub(super) fn is_everywhere(reply: &LkReply) -> bool {
    !Remarks::of(reply.xdata.as_ref()).lacks_lock
}

impl HeldLocks {
    /// Returns when each lock on the file is known to be held or lost.
    pub(super) async fn settle(&self, gfid: Gfid) -> Outcome<()> {
        while self.ledger.lock().is_doubted(gfid) {
            self.reclaim(gfid, false).await?;
        }
        Ok(())
    }

    /// Reclaims the locks on a file if they are in doubt or, with `completes`, if a brick lacks them. That also
    /// returns the file's delegation, and is done for one that is not in use.
    pub(super) async fn reclaim(&self, gfid: Gfid, completes: bool) -> Outcome<()> {
        let order = self.ledger.lock().order(gfid);
        let _in_order = order.write().await;
        let began = (Moment::now(), Instant::now());
        let (held, locked_at, safe_until, delegation) = {
            let mut ledger = self.ledger.lock();
            // The last lock may have ended during the wait, and a new one has another order.
            let Some(file) = ledger.file(gfid).filter(|_| Arc::ptr_eq(&order, &ledger.order(gfid))) else {
                return Ok(());
            };
            let must_return = file.delegation.as_ref().is_some_and(|delegation| delegation.stage != Stage::InUse);
            if !(must_return || ledger.is_doubted(gfid) || completes && file.is_incomplete) {
                return Ok(());
            }
            let (held, held_at) = (file.held.all(), file.held_at);
            ledger.in_use(gfid).into_iter().for_each(|delegation| delegation.stage = Stage::Ending);
            (held, held_at, ledger.pin_safe_until(gfid), ledger.delegation(gfid).cloned())
        };
        let locks_safe_until = safe_until.map(Instant::into_std);
        let used = delegation.as_ref().filter(|delegation| delegation.stage == Stage::Ending);
        if let Some(delegation) = used {
            self.withdraw_changed(delegation, &held).await;
        }
        let (mut kept, mut is_complete) = (Vec::new(), true);
        for lock in held {
            let ctx = Context { locked_at, locks_safe_until, lk_owner: lock.flock.owner.clone(), ..Context::default() };
            let mut request = request(&lock);
            if let Some(delegation) = used {
                request.xdata.get_or_insert_default().set(keys::LOCK_DELEGATED, Value::Uint(delegation.number));
            }
            match self.child.fop(&ctx, request).await {
                Ok(reply) => {
                    is_complete &= is_everywhere(&reply);
                    kept.push(lock);
                }
                Err(failure) if failure.errno == Errno::ENOTCONN => {
                    self.ledger.lock().change(gfid, |file| file.held_at = None);
                    return Err(failure);
                }
                Err(failure) => {
                    tracing::warn!(%gfid, pid = lock.flock.pid, errno = %failure.errno, "an application has lost a lock");
                    self.ledger.lock().change(gfid, |file| file.lose(&lock));
                    self.withdraw(&lock).await;
                }
            }
        }
        self.ledger.lock().change(gfid, |file| {
            // A lock that was granted meanwhile needs another round.
            if file.held.all() == kept {
                file.reclaimed(began, is_complete);
            }
        });
        if let Some(delegation) = &delegation {
            self.end_delegation(delegation).await;
        }
        Ok(())
    }

    /// Takes a lock from the bricks that may have it. One that cannot be reached has not.
    pub(super) async fn withdraw(&self, lock: &BookedLock) {
        let ctx = Context { lk_owner: lock.flock.owner.clone(), ..Context::default() };
        drop(self.child.fop(&ctx, unlock_of(request(lock))).await);
    }
}

/// The request that reclaims a lock.
pub(crate) fn request(lock: &BookedLock) -> Lk {
    let (BookedLock { gfid, fd, flock }, xdata) = (lock.clone(), Dict::new().with(keys::LOCK_RECLAIM, Value::Int(1)));
    Lk { gfid, fd, cmd: LockCmd::Set, kind: flock.kind, flock, xdata: Some(xdata) }
}
