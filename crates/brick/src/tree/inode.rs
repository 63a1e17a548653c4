//! What the store remembers of an inode, and the table of them.
//!
//! An inode here is a cache: forgetting an unused one loses nothing, because everything true is on disk. Invariant: an
//! inode with open fds, or with a fop under way, is never forgotten (other owners hold its `Arc`), so its locks and its
//! count of fds stay right.

use std::collections::{HashMap, VecDeque};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use mortar_types::{EntryName, Gfid, Mdata};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::intents::Stamp;
use crate::tree::counted_file::CountedFile;
use crate::tree::past::Saved;
use crate::tree::streak::Streak;

/// Something read from disk once.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cached<T> {
    Unknown,
    Known(T),
}

/// A file that was made by this process and only appended to since: the log can promise it as a whole.
#[derive(Clone, Debug)]
pub(crate) struct Fresh {
    pub(crate) parent: Gfid,
    pub(crate) name: EntryName,
    /// The end of what was appended, bytes.
    pub(crate) size: u64,
    /// The stamp of the last change of names before the file was made ([`crate::intents::Intents::stamp`]).
    pub(crate) stamp: Stamp,
}

/// The cached facts of an inode.
#[derive(Debug)]
pub(crate) struct InodeFacts {
    /// A directory's descriptor: it stays right when the directory is renamed.
    pub(crate) dir: Option<Arc<OwnedFd>>,
    /// A file's descriptor for calls with the anonymous fd.
    pub(crate) anonymous: Option<Arc<OwnedFd>>,
    /// `trusted.glusterfs.mdata`, `None` when it has none.
    pub(crate) mdata: Cached<Option<Mdata>>,
    /// Whether a directory has a default ACL.
    pub(crate) default_acl: Cached<bool>,
    /// A name of the directory was replaced in two steps. One that is missing during a change may be back after it.
    pub(crate) has_replaced_names: bool,
    /// The handle was seen to lead here.
    pub(crate) handle_checked: bool,
    /// The handle waits in `.glusterfs/unlink` until the last fd is closed.
    pub(crate) parked: bool,
    /// Whether the inode is in `indices/xattrop` and `indices/dirty`.
    pub(crate) indexed: [Cached<bool>; 2],
    /// What the intent log needs to record the file; `None` if the log cannot take the file.
    pub(crate) fresh: Option<Fresh>,
    /// What unsynced writes have added since the last sync in the background began, and whether that one still runs.
    pub(crate) grown_bytes: u64,
    pub(crate) is_syncing_growth: bool,
}

impl InodeFacts {
    const NOTHING: Self = Self {
        dir: None,
        anonymous: None,
        mdata: Cached::Unknown,
        default_acl: Cached::Unknown,
        has_replaced_names: false,
        handle_checked: false,
        parked: false,
        indexed: [Cached::Unknown; 2],
        fresh: None,
        grown_bytes: 0,
        is_syncing_growth: false,
    };
}

/// One inode, shared by all fops on it.
#[derive(Debug)]
pub(crate) struct Inode {
    pub(crate) gfid: Gfid,
    /// Open fds, the anonymous one not counted.
    open_fds: AtomicU32,
    /// How often its data failed to reach the disk: fds opened before the last failure answer EIO.
    failures: AtomicU32,
    /// Serialises changes of a directory's entries, so that what was read of a name is still true when it is changed.
    /// Taken before any `serial`; two of them in the order of [`lock_pair`]. Never held across an await.
    entries: RwLock<()>,
    /// Serialises what takes several system calls on this inode: xattrop, handle and last name, release. At most one is
    /// held at a time. Never held across an await.
    serial: Mutex<()>,
    memory: Mutex<InodeFacts>,
    streak: Mutex<Streak>,
    /// Outlasts [`Self::forget`], which comes in the middle of a change.
    counted: Mutex<Option<Box<CountedFile>>>,
    /// Also the lock of its records in [the past](crate::tree::past).
    past: Mutex<Option<Saved>>,
}

/// See [`Inode::changing`].
#[must_use]
pub(crate) struct Changing(Arc<Inode>);

impl Drop for Changing {
    fn drop(&mut self) {
        self.0.streak().change_ends();
    }
}

impl Inode {
    pub(crate) fn new(gfid: Gfid) -> Self {
        Self {
            gfid,
            open_fds: AtomicU32::new(0),
            failures: AtomicU32::new(0),
            entries: RwLock::new(()),
            serial: Mutex::new(()),
            memory: Mutex::new(InodeFacts::NOTHING),
            streak: Mutex::default(),
            counted: Mutex::default(),
            past: Mutex::default(),
        }
    }

    pub(crate) fn lock_entries(&self) -> RwLockWriteGuard<'_, ()> {
        self.entries.write()
    }

    /// Keeps the directory's entries as they are, so that several system calls on a name meet one inode.
    pub(crate) fn read_entries(&self) -> RwLockReadGuard<'_, ()> {
        self.entries.read()
    }

    /// Whether [`Self::read_entries`] would wait now.
    pub(crate) fn are_entries_changing(&self) -> bool {
        self.entries.is_locked_exclusive()
    }

    pub(crate) fn serialise(&self) -> MutexGuard<'_, ()> {
        self.serial.lock()
    }

    /// Whether any thread holds the lock of [`Self::serialise`]. For assertions.
    pub(crate) fn is_serialised(&self) -> bool {
        self.serial.is_locked()
    }

    pub(crate) fn memory(&self) -> MutexGuard<'_, InodeFacts> {
        self.memory.lock()
    }

    pub(crate) fn streak(&self) -> MutexGuard<'_, Streak> {
        self.streak.lock()
    }

    pub(crate) fn counted(&self) -> MutexGuard<'_, Option<Box<CountedFile>>> {
        self.counted.lock()
    }

    pub(crate) fn past(&self) -> MutexGuard<'_, Option<Saved>> {
        self.past.lock()
    }

    /// `None` instead of waiting.
    pub(crate) fn try_past(&self) -> Option<MutexGuard<'_, Option<Saved>>> {
        self.past.try_lock()
    }

    /// Returns a guard that the caller holds during any change other than a write. The file has no streak meanwhile.
    pub(crate) fn changing(self: &Arc<Self>) -> Changing {
        self.streak().change_begins();
        Changing(Arc::clone(self))
    }

    pub(crate) fn open_fds(&self) -> u32 {
        self.open_fds.load(Ordering::Acquire)
    }

    pub(crate) fn count_open(&self) {
        self.open_fds.fetch_add(1, Ordering::AcqRel);
    }

    /// Counts a closed fd. Returns how many fds are still open.
    pub(crate) fn count_close(&self) -> u32 {
        let before = self.open_fds.fetch_sub(1, Ordering::AcqRel);
        debug_assert!(before > 0, "an fd is closed once");
        before.saturating_sub(1)
    }

    pub(crate) fn failures(&self) -> u32 {
        self.failures.load(Ordering::Acquire)
    }

    /// Data may be lost: from here on every fd that is open now must report it.
    pub(crate) fn latch_failure(&self) {
        self.failures.fetch_add(1, Ordering::AcqRel);
        self.memory().anonymous = None;
        self.streak().interrupt();
    }

    /// Forgets everything, when the inode was removed or its gfid is given to a new inode.
    pub(crate) fn forget(&self) {
        *self.memory() = InodeFacts::NOTHING;
        self.streak().interrupt();
    }
}

/// The entry locks of two directories, always in the order of their gfids so that two fops cannot wait for each other; one
/// guard when both are the same.
pub(crate) fn lock_pair<'a>(
    one: &'a Inode,
    two: &'a Inode,
) -> (RwLockWriteGuard<'a, ()>, Option<RwLockWriteGuard<'a, ()>>) {
    if std::ptr::eq(one, two) {
        return (one.lock_entries(), None);
    }
    let (first, second) = if one.gfid <= two.gfid { (one, two) } else { (two, one) };
    let guard = first.lock_entries();
    (guard, Some(second.lock_entries()))
}

/// Shards of the table: enough that threads rarely meet.
const SHARDS: usize = 16;

/// All remembered inodes.
pub(crate) struct InodeTable {
    shards: [Mutex<InodeShard>; SHARDS],
    shard_max: usize,
}

/// Part of the table. `order` holds each key once, oldest first; unused inodes at its head are forgotten.
#[derive(Default)]
struct InodeShard {
    inodes: HashMap<Gfid, InodeSlot>,
    order: VecDeque<Gfid>,
}

struct InodeSlot {
    inode: Arc<Inode>,
    /// Used since it last came to the head of the order: gets a second round.
    used: bool,
}

impl InodeTable {
    pub(crate) fn new(inodes_max: usize) -> Self {
        Self { shards: std::array::from_fn(|_| Mutex::default()), shard_max: (inodes_max / SHARDS).max(4) }
    }

    /// The inode of this gfid; whether it exists on disk is for the caller to find out.
    pub(crate) fn get(&self, gfid: Gfid) -> Arc<Inode> {
        let mut shard = self.shards[usize::from(gfid.0[15]) % SHARDS].lock();
        if let Some(slot) = shard.inodes.get_mut(&gfid) {
            slot.used = true;
            return slot.inode.clone();
        }
        if shard.inodes.len() >= self.shard_max {
            shard.evict();
        }
        let inode = Arc::new(Inode::new(gfid));
        shard.inodes.insert(gfid, InodeSlot { inode: inode.clone(), used: false });
        shard.order.push_back(gfid);
        debug_assert_eq!(shard.order.len(), shard.inodes.len(), "the order has each remembered inode once");
        inode
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().inodes.len()).sum()
    }
}

impl InodeShard {
    /// Forgets one unused inode. Checks a bounded number of them; when all of those are in use, the table grows.
    fn evict(&mut self) {
        const LOOKS_MAX: usize = 32;
        for _ in 0..LOOKS_MAX {
            let Some(gfid) = self.order.pop_front() else { return };
            let Some(slot) = self.inodes.get_mut(&gfid) else { continue };
            // The table's lock is held, so the only reference cannot be taken meanwhile.
            let free = Arc::strong_count(&slot.inode) == 1 && slot.inode.open_fds() == 0;
            if free && !slot.used {
                self.inodes.remove(&gfid);
                return;
            }
            slot.used = false;
            self.order.push_back(gfid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_bounded_and_keeps_what_is_in_use() {
        let table = InodeTable::new(64);
        let held = table.get(Gfid::ROOT);
        held.count_open();
        for _ in 0..10_000 {
            table.get(Gfid::random());
        }
        assert!(table.len() <= 64 + SHARDS, "{}", table.len());
        assert!(Arc::ptr_eq(&held, &table.get(Gfid::ROOT)));
    }

    #[test]
    fn two_fops_take_two_locks_in_one_order() {
        let table = InodeTable::new(64);
        let (one, two) = (table.get(Gfid::ROOT), table.get(Gfid::TRASH));
        drop(lock_pair(&one, &two));
        drop(lock_pair(&two, &one));
        assert!(lock_pair(&one, &one).1.is_none());
    }
}
