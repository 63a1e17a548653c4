//! POSIX locks of applications.
//!
//! Locks do not move with a file. Instead a locked file stays ([`keys::HANDOVER_DOMAIN`]), and a lock counts only if the
//! file is still there after the grant.

use std::sync::Arc;

use mortar_types::fop::{Flock, Lk, LockCmd, LockType};
use mortar_types::{Context, Errno, Outcome, Reply, Value, keys};

use crate::fops::file::{Files, HOPS_MAX};

impl Files {
    pub(crate) async fn lock(&self, ctx: &Context, mut request: Lk) -> Outcome<Reply> {
        let gfid = request.gfid;
        let open = self.fds.get(ctx, gfid, request.fd, false)?;
        let Some(mut at) = self.place(ctx, gfid, open.as_deref()).await? else {
            return self.on_directory_as_file(ctx, gfid, request.into()).await;
        };
        if request.kind == LockType::Unlock {
            // Until a move has ended, a lookup may find either end of it.
            if let Some(home) = open.as_ref().and_then(|open| open.home()).filter(|home| !Arc::ptr_eq(home, &at)) {
                drop(self.send(ctx, &home, open.as_deref(), request.clone().into()).await);
            }
            return self.follow(ctx, gfid, open, at, request.into()).await;
        }
        let xdata = request.xdata.get_or_insert_default();
        xdata.set(keys::LOCK_AT_REST, Value::Int(1));
        let is_reclaim = xdata.contains(keys::LOCK_RECLAIM);
        let had_locks = is_reclaim || ctx.held.is_some();
        for _ in 0..HOPS_MAX {
            let outcome = match self.send(ctx, &at, open.as_deref(), request.clone().into()).await {
                Ok(reply) if reply.xdata().is_some_and(|xdata| xdata.contains(keys::LOCK_AT_REST)) => return Ok(reply),
                Err(failure) if !matches!(failure.errno, Errno::ENOENT | Errno::ESTALE | Errno::EBADF) => {
                    return Err(failure);
                }
                outcome => outcome,
            };
            if !had_locks
                && let Some(open) = &open
                && open.is_left_behind(&at).await
                && open.renew(&at).await
            {
                // The file has moved away and back. The lock ends with the old inode's fd, and is taken through the new one.
                continue;
            }
            let moved = match self.moves.new_home(ctx, gfid, &at).await {
                Ok(None) => return outcome,
                Ok(Some(home)) => Ok(home),
                Err(failure) if is_reclaim => return Err(failure),
                // The owner's other locks have kept the file here.
                Err(_) if had_locks => return outcome,
                Err(failure) => Err(failure),
            };
            if outcome.is_ok() && request.cmd != LockCmd::Get {
                let (kind, cmd) = (LockType::Unlock, LockCmd::Set);
                let unlock = Lk { cmd, kind, flock: Flock { kind, ..request.flock.clone() }, xdata: None, ..request };
                // A brick that cannot be reached has dropped the lock with the connection.
                drop(self.send(ctx, &at, open.as_deref(), unlock.into()).await);
            }
            let left = std::mem::replace(&mut at, moved?);
            if let Some(open) = &open {
                open.leave(&left);
            }
        }
        Err(Errno::ENOLCK.into())
    }
}
