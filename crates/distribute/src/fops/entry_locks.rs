//! ENTRYLK for layers above. An unlock goes to the subvolume that granted the lock, although the file may have moved
//! since, or the directory may have another keeper.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use mortar_types::fop::{Entrylk, EntrylkCmd};
use mortar_types::{Context, Gfid, LkOwner, Outcome, Reply};
use parking_lot::Mutex;

use crate::namespace::lookup::Lookups;
use crate::state::memory::{Location, keeper};
use crate::state::subvols::Subvol;

/// The inode, domain, name and owner of a lock.
type LockKey = (Gfid, Bytes, Option<Bytes>, LkOwner);

pub(crate) struct EntryLocks {
    lookups: Arc<Lookups>,
    granted: Mutex<HashMap<LockKey, Arc<Subvol>>>,
}

impl EntryLocks {
    pub(crate) fn new(lookups: &Arc<Lookups>) -> Self {
        Self { lookups: Arc::clone(lookups), granted: Mutex::default() }
    }

    pub(crate) async fn call(&self, ctx: &Context, request: Entrylk) -> Outcome<Reply> {
        let key = (request.gfid, request.domain.clone(), request.name.clone(), ctx.lk_owner.clone());
        let unlocks = request.cmd == EntrylkCmd::Unlock;
        let granted = if unlocks { self.granted.lock().remove(&key) } else { None };
        let at = match granted {
            Some(at) => at,
            None => match self.lookups.whereabouts(ctx, request.gfid).await? {
                Location::File(at) => at,
                Location::Dir(dir) => Arc::clone(dir.set.get(keeper(&dir)?)),
            },
        };
        let reply = at.call(ctx, request.into()).await?;
        if !unlocks {
            self.granted.lock().insert(key, at);
        }
        Ok(reply)
    }
}
