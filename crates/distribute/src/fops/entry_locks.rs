//! ENTRYLK for layers above.
//!
//! Locks do not move with a file, so a lock on a file counts only if the file is still there after the grant. An unlock
//! goes to the subvolume that granted the lock, although the file may have moved since, or the directory may have another
//! keeper.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use mortar_types::fop::{Entrylk, EntrylkCmd};
use mortar_types::{Context, Errno, Gfid, LkOwner, Outcome, Reply};
use parking_lot::Mutex;

use crate::fops::file::HOPS_MAX;
use crate::fops::migrating::Moves;
use crate::namespace::lookup::Lookups;
use crate::state::memory::{Location, keeper};
use crate::state::subvols::Subvol;

/// The inode, domain, name and owner of a lock.
type LockKey = (Gfid, Bytes, Option<Bytes>, LkOwner);

pub(crate) struct EntryLocks {
    lookups: Arc<Lookups>,
    moves: Moves,
    granted: Mutex<HashMap<LockKey, Arc<Subvol>>>,
}

impl EntryLocks {
    pub(crate) fn new(lookups: &Arc<Lookups>) -> Self {
        Self { lookups: Arc::clone(lookups), moves: Moves::new(lookups), granted: Mutex::default() }
    }

    pub(crate) async fn call(&self, ctx: &Context, request: Entrylk) -> Outcome<Reply> {
        let key = (request.gfid, request.domain.clone(), request.name.clone(), ctx.lk_owner.clone());
        let unlocks = request.cmd == EntrylkCmd::Unlock;
        let granted = if unlocks { self.granted.lock().remove(&key) } else { None };
        if let Some(at) = granted {
            return at.call(ctx, request.into()).await;
        }
        let (at, reply) = match self.lookups.whereabouts(ctx, request.gfid).await? {
            Location::File(at) if unlocks => return at.call(ctx, request.into()).await,
            Location::File(at) => self.lock_file(ctx, at, request).await?,
            Location::Dir(dir) => {
                let at = Arc::clone(dir.set.get(keeper(&dir)?));
                let reply = at.call(ctx, request.into()).await?;
                (at, reply)
            }
        };
        if !unlocks {
            self.granted.lock().insert(key, at);
        }
        Ok(reply)
    }

    /// Locks a file where it is now, beginning at `at`. Also returns the subvolume that granted the lock.
    async fn lock_file(&self, ctx: &Context, mut at: Arc<Subvol>, request: Entrylk) -> Outcome<(Arc<Subvol>, Reply)> {
        for _ in 0..HOPS_MAX {
            let outcome = match at.call(ctx, request.clone().into()).await {
                Err(failure) if !matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => return Err(failure),
                outcome => outcome,
            };
            let Some(moved) = self.moves.new_home(ctx, request.gfid, &at).await.transpose() else {
                return Ok((at, outcome?));
            };
            if outcome.is_ok() {
                // A brick that cannot be reached has dropped the lock with the connection.
                let _ = at.fop(ctx, Entrylk { cmd: EntrylkCmd::Unlock, ..request.clone() }).await;
            }
            at = moved?;
        }
        Err(Errno::EIO.into())
    }
}
