//! Finds deadlocks that no single brick can see, because the files lie on several replica sets.

use std::collections::HashSet;
use std::time::Duration;

use mortar_logic::locks::LockWait;
use mortar_types::fop::{Getxattr, Ipc, Lk, LkReply, LockCmd};
use mortar_types::{Context, Errno, Outcome, keys};

use super::HeldLocks;

/// The pause before the first look at the bricks' waits. It doubles up to [`PAUSE_MAX`].
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

impl HeldLocks {
    /// Sends a request for a lock. A wait that closes a circle ends with EDEADLK.
    pub(super) async fn send_watched(&self, ctx: &Context, lk: &Lk) -> Outcome<LkReply> {
        let sent = self.child.fop(ctx, lk.clone());
        // The bricks know a wait by its pid, which must be the thread's own.
        let can_be_ended = lk.cmd == LockCmd::SetWait && ctx.thread == Some(ctx.pid);
        let since = lk.xdata.as_ref().and_then(|xdata| xdata.get_u64(keys::LOCK_KEEPS)).filter(|_| can_be_ended);
        let Some((waiter, since)) = ctx.lk_owner.as_u64().zip(since) else { return sent.await };
        let (mut pause, mut is_deadlock) = (FIRST_PAUSE, false);
        let watch = async {
            loop {
                tokio::time::sleep(pause).await;
                pause = PAUSE_MAX.min(2 * pause);
                if self.ledger.lock().has_locks_of(&ctx.lk_owner) && self.closes_circle(waiter, since).await {
                    is_deadlock = true;
                    let name = Some(keys::interrupt_lock(lk.flock.start, lk.flock.len));
                    // The next round repeats this if it fails.
                    drop(self.child.fop(ctx, Getxattr { gfid: lk.gfid, name, xdata: None }).await);
                }
            }
        };
        let outcome = tokio::select! { biased; outcome = sent => outcome, never = watch => never };
        outcome.map_err(
            |failure| if is_deadlock && failure.errno == Errno::EINTR { Errno::EDEADLK.into() } else { failure },
        )
    }

    /// The bricks answer at different moments. Only waits that are in two rounds of answers have existed together.
    async fn closes_circle(&self, waiter: u64, since: u64) -> bool {
        let first = self.waits().await;
        LockWait::closes_circle(&first, waiter, since)
            && LockWait::closes_circle(&(&first & &self.waits().await), waiter, since)
    }

    async fn waits(&self) -> HashSet<LockWait> {
        let reply = self.child.fop(&Context::default(), Ipc { op: keys::IPC_LOCK_WAITS, xdata: None }).await;
        reply.map(|reply| LockWait::parse_all(reply.answers())).unwrap_or_default()
    }
}
