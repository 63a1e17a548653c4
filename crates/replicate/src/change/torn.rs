//! Appends that a power cut has torn.
//!
//! A file system may write the new size of a file to disk before the appended bytes, if these share a block with older
//! bytes. After a power cut the file then ends in zeros that were never written. A local application would have died
//! too, and would repair its file on restart. On a client it lives on and appends after the zeros. So a client
//! remembers the offset from which a file has grown since its last sync. When a brick returns from a power cut, the
//! client truncates the file there if only zeros follow: these bytes were never reported as durable.

use std::sync::Arc;
use std::time::Duration;

use mortar_logic::replicate::unsynced::Sessions;
use mortar_set::children::Children;
use mortar_set::locks::{Locked, Locker, Target};
use mortar_types::fop::{Read, Truncate};
use mortar_types::{ChildSet, Context, Fd, Gfid, SubvolId};

use crate::scheme::LockCall;

/// The largest block size of a file system. Only the block that holds older bytes can be torn: for later blocks, the
/// contents reach the disk before the size.
const BLOCK_BYTES_MAX: u32 = 64 << 10;

/// Limits the attempts to get the lock, which a healer may hold for a moment. The client polls instead of waiting on
/// the brick, because the healer may be waiting for a lock of this client.
const LOCK_TRIES: usize = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(50);

/// How a file has grown since its last sync.
#[derive(Clone, Debug)]
pub(crate) struct Grown {
    /// The size of the file before the first unsynced append.
    pub(crate) from: u64,
    /// The copies that may have the appends, each with the session of its disk.
    pub(crate) made: Sessions,
    /// Copies that have lost their power and were mended. A heal may bring them the zeros of one that returns later.
    pub(crate) mended: ChildSet,
}

impl Grown {
    /// Adds a later append.
    pub(crate) fn join(self, later: Self) -> Self {
        let made = self.made.map(|id, made| made.or(later.made[id]));
        Self { from: self.from.min(later.from), made, mended: ChildSet::NONE }
    }
}

pub(crate) struct Mender {
    children: Arc<Children>,
    locker: Locker,
}

impl Mender {
    pub(crate) fn new(children: &Arc<Children>) -> Self {
        Self { children: Arc::clone(children), locker: Locker::new(Arc::clone(children)) }
    }

    /// Mends the copies in `there` that have lost power since the appends. Returns the record for the remaining copies,
    /// or `None` if no copy remains.
    pub(crate) async fn mend(&self, gfid: Gfid, grown: Grown, there: ChildSet) -> Option<Grown> {
        let has_lost_power = |id: SubvolId| grown.made[id].is_some_and(|made| made != self.children.disk_session(id));
        let torn = there.filter(has_lost_power);
        let mended = torn.or(grown.mended);
        // Cut earlier mended copies again, even outside `there`: such a copy may be waiting for the one that returns
        // now.
        let cut = self.children.with_contents(if torn.is_empty() { torn } else { mended });
        self.children.each(cut, |id| self.cut_zeros(id, gfid, grown.from)).await;
        let made = grown.made.map(|id, made| made.filter(|_| !torn[id]));
        let is_any_left = made.iter().any(|(_, made)| made.is_some());
        is_any_left.then_some(Grown { made, mended, ..grown })
    }

    async fn lock(&self, call: &LockCall, id: SubvolId) -> Option<Locked> {
        for _ in 0..LOCK_TRIES {
            if let Some(locked) = self.locker.try_lock(call, ChildSet::only(id)).await {
                return Some(locked).filter(|locked| !locked.granted.is_empty());
            }
            tokio::time::sleep(LOCK_PAUSE).await;
        }
        None
    }

    async fn cut_zeros(&self, id: SubvolId, gfid: Gfid, from: u64) {
        let call = LockCall { gfid, target: Target::Data, owner: self.locker.new_owner(), fd: None };
        // If another client keeps the lock for longer, it is using the file as it is: leave the file alone.
        let Some(locked) = self.lock(&call, id).await else { return };
        let (ctx, child) = (Context::internal(Context::default().pid), self.children.get(id));
        let read = Read { gfid, fd: Fd::ANONYMOUS, offset: from, size: BLOCK_BYTES_MAX, flags: 0, xdata: None };
        if let Ok(tail) = child.fop(&ctx, read).await
            && !tail.data.is_empty()
            && tail.data.iter().all(|byte| *byte == 0)
            && tail.stat.size == from + tail.data.len() as u64
        {
            let cut = child.fop(&ctx, Truncate { gfid, offset: from, xdata: None }).await;
            tracing::info!(%gfid, child = id.0, from, done = cut.is_ok(), "cut off the zeros that a power cut has left");
        }
        self.locker.unlock(&call, locked.granted).await;
    }
}
