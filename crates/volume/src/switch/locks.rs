//! Carries POSIX locks over a change of the graph. Held locks are bound to the files of the new graph before those
//! of the old one are closed, and waiting lock requests keep waiting.

use std::sync::Arc;

use mortar_types::fop::{Flock, Lk, LockCmd, LockType};
use mortar_types::{Context, Errno, Fd, Fops, Outcome, Reply};

use super::SwitchCore;

impl SwitchCore {
    /// Any lock request that does not wait. To be called inside the gate.
    pub(super) async fn lock(self: &Arc<Self>, top: &Arc<dyn Fops>, ctx: &Context, mut lk: Lk) -> Outcome<Reply> {
        let (own, asked) = (lk.fd, lk.clone());
        if !own.is_anonymous() {
            lk.fd = self.binding(top, own).await?.fd;
        }
        let outcome = top.call(ctx, lk.into()).await;
        if outcome.is_ok() || asked.kind == LockType::Unlock {
            self.note(&asked);
        }
        outcome
    }

    /// Waits for a lock in the graph that was current at the start. If the graph changes meanwhile, the lock is also
    /// taken in the new one before the caller gets the reply. Bricks that both graphs share have granted it to the same
    /// owner already. But the wait may have skipped a brick whose connection was being renewed, where another client
    /// holds the lock. So every brick must grant it now, or the wait begins again.
    pub(super) async fn wait_for_lock(self: &Arc<Self>, ctx: &Context, lk: Lk) -> Outcome<Reply> {
        loop {
            let (graph, binding) = {
                let _pass = self.gate.enter().await;
                let graph = self.graph.load_full();
                let binding = match lk.fd.is_anonymous() {
                    true => None,
                    false => Some(self.binding(&graph.top, lk.fd).await?),
                };
                (graph, binding)
            };
            // The binding is held meanwhile: closing the file would end the wait.
            let fd = binding.as_ref().map_or(Fd::ANONYMOUS, |binding| binding.fd);
            let outcome = graph.top.call(ctx, Lk { fd, ..lk.clone() }.into()).await;
            let _pass = self.gate.enter().await;
            let now = self.graph.load_full();
            if Arc::ptr_eq(&now, &graph) {
                if outcome.is_ok() {
                    self.note(&lk);
                }
                return outcome;
            }
            match outcome {
                Ok(_) => match self.lock(&now.top, ctx, Lk { cmd: LockCmd::Set, ..lk.clone() }).await {
                    Ok(reply) => return Ok(reply),
                    Err(failure) => {
                        tracing::debug!(gfid = %lk.gfid, errno = %failure.errno, "waiting again for a granted lock");
                        // Two clients that each kept their bricks' grants would wait for each other.
                        let flock = Flock { kind: LockType::Unlock, ..lk.flock.clone() };
                        let unlock = Lk { cmd: LockCmd::Set, kind: LockType::Unlock, flock, ..lk.clone() };
                        let _ = self.lock(&now.top, ctx, unlock).await;
                    }
                },
                Err(failure) if is_lost(failure.errno) => {}
                Err(failure) => return Err(failure),
            }
        }
    }

    fn note(&self, lk: &Lk) {
        debug_assert!(
            self.gate.is_entered(),
            "locks are recorded inside the gate, so that a change of the graph misses none"
        );
        if matches!(lk.cmd, LockCmd::Set | LockCmd::SetWait) {
            let flock = Flock { kind: lk.kind, ..lk.flock.clone() };
            self.locks.lock().set(lk.gfid, lk.fd, &flock);
        }
    }
}

/// Whether the error means that the old graph is gone, rather than that the lock was refused.
const fn is_lost(errno: Errno) -> bool {
    matches!(errno, Errno::ENOTCONN | Errno::EBADF | Errno::EBADFD | Errno::ESTALE)
}
