//! What the layer remembers of inodes: which copies are readable, kept locks, order among own operations.
//!
//! The table is bounded. Idle inodes are forgotten by second chance; one with a kept lock, an open fd or an operation under way
//! is in use and stays.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use mortar_logic::replicate::readable::Readable;
use mortar_set::locks::gate::{Gate, Name, Range};
use mortar_set::locks::kept::LockKind;
use mortar_types::{ChildSet, FileType, Gfid, Iatt, SubvolId};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::missed::LastMiss;
use crate::read::gaps::SeenContents;
use crate::read::link_count::LinkCount;
use crate::read::told_size::ToldSize;
use crate::scheme::KeptLock;

/// Inodes remembered at most while idle; about 1 KiB each.
const INODES_MAX: usize = 32_768;

/// Inodes that each insertion tries to evict: two, so that the table shrinks again after many were in use at a time.
const EVICTION_STEPS: usize = 2;

pub(crate) struct Inode {
    pub(crate) gfid: Gfid,
    known: Mutex<Option<LastLookup>>,
    /// When a brick has last said that `known` is stale. Lock this before `known`.
    recalled: Mutex<Option<Instant>>,
    pub(crate) told_size: ToldSize,
    pub(crate) last_miss: LastMiss,
    pub(crate) data: KeptLock,
    pub(crate) metadata: KeptLock,
    pub(crate) entry: KeptLock,
    /// Orders changes of contents.
    pub(crate) ranges: Arc<Gate<Range>>,
    /// Orders changes of attributes. Each claims [`Range::ALL`], so they run one at a time.
    pub(crate) attributes: Arc<Gate<Range>>,
    /// Orders changes of names.
    pub(crate) names: Arc<Gate<Name>>,
    /// How many names the directory had at its last complete listing.
    pub(crate) names_count: AtomicUsize,
    /// When a page of the directory was last listed.
    pub(crate) listed: Mutex<Option<Instant>>,
    /// Since when lookups find different attributes on copies that no mark accuses.
    pub(crate) unequal: Mutex<Option<Instant>>,
    /// When the lead last created a name in this directory for this client.
    pub(crate) led: Mutex<Option<Instant>>,
    /// Whether POSIX locks were taken through this layer, so that the bricks must be told when the file is closed.
    pub(crate) posix_locked: AtomicBool,
    /// The copy that the user has chosen to read in a split-brain, and until when.
    pub(crate) choice: Mutex<Option<(SubvolId, Option<Instant>)>>,
    used: AtomicBool,
    /// Set when this client removes a name of the inode. It will probably not be used again, so it is evicted early.
    removed: AtomicBool,
}

/// What the last lookup said, valid for one generation of children.
#[derive(Clone, Debug)]
pub(crate) struct LastLookup {
    pub(crate) generation: u64,
    /// When the bricks were asked.
    pub(crate) learnt: Instant,
    pub(crate) kind: FileType,
    pub(crate) readable: Readable,
    pub(crate) contents: SeenContents,
    /// `None` for a directory, and for a file that this client has just made.
    pub(crate) links: Option<LinkCount>,
}

impl Inode {
    fn new(gfid: Gfid) -> Self {
        Self {
            gfid,
            known: Mutex::new(None),
            recalled: Mutex::new(None),
            told_size: ToldSize::default(),
            last_miss: LastMiss::default(),
            data: KeptLock::default(),
            metadata: KeptLock::default(),
            entry: KeptLock::default(),
            ranges: Gate::new(),
            attributes: Gate::new(),
            names: Gate::new(),
            names_count: AtomicUsize::new(0),
            listed: Mutex::new(None),
            unequal: Mutex::new(None),
            led: Mutex::new(None),
            posix_locked: AtomicBool::new(false),
            choice: Mutex::new(None),
            used: AtomicBool::new(true),
            removed: AtomicBool::new(false),
        }
    }

    pub(crate) fn kept(&self, kind: LockKind) -> &KeptLock {
        match kind {
            LockKind::Data => &self.data,
            LockKind::Metadata => &self.metadata,
            LockKind::Entry => &self.entry,
        }
    }

    /// The result of the last lookup, if it was made under `generation`.
    pub(crate) fn known(&self, generation: u64) -> Option<LastLookup> {
        self.known.lock().as_ref().filter(|known| known.generation == generation).cloned()
    }

    pub(crate) fn learn(&self, known: LastLookup) {
        let recalled = self.recalled.lock();
        if recalled.is_none_or(|at| at <= known.learnt) {
            *self.known.lock() = Some(known);
        } else {
            cov_mark::hit!(recall_has_overtaken_a_lookup);
        }
    }

    /// Like [`Self::forget`], and lookups that are under way are not cached either.
    pub(crate) fn recall(&self) {
        self.overtake_lookups();
        self.forget();
    }

    /// Keeps the lookups that are under way from being cached.
    pub(crate) fn overtake_lookups(&self) {
        *self.recalled.lock() = Some(Instant::now());
    }

    /// Makes the next reader ask the bricks again.
    pub(crate) fn forget(&self) {
        *self.known.lock() = None;
    }

    /// See [`SeenContents::note_own_change`].
    pub(crate) fn note_own_change(&self, pre: &Iatt, post: &Iatt) {
        if let Some(known) = self.known.lock().as_mut() {
            known.contents.note_own_change(pre, post);
        }
    }

    /// Ends reads from copies that missed a change of contents, or of names for a directory.
    pub(crate) fn distrust_data(&self, missed: ChildSet) {
        if let Some(known) = self.known.lock().as_mut() {
            known.readable.data = known.readable.data.minus(missed);
            known.readable.informed = known.readable.informed.minus(missed);
        }
    }

    pub(crate) fn distrust_metadata(&self, missed: ChildSet) {
        if let Some(known) = self.known.lock().as_mut() {
            known.readable.metadata = known.readable.metadata.minus(missed);
        }
    }

    /// The copy that the user has chosen in a split-brain.
    pub(crate) fn chosen_copy(&self) -> Option<SubvolId> {
        let choice = *self.choice.lock();
        choice.filter(|(_, until)| until.is_none_or(|until| Instant::now() < until)).map(|(child, _)| child)
    }

    fn is_idle(&self) -> bool {
        self.data.is_free() && self.metadata.is_free() && self.entry.is_free()
    }
}

#[derive(Default)]
pub(crate) struct Inodes {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    by_gfid: HashMap<Gfid, Arc<Inode>>,
    /// The eviction order for second chance; the front is checked next. Holds exactly the keys of `by_gfid`.
    order: VecDeque<Gfid>,
}

impl Inodes {
    pub(crate) fn get(&self, gfid: Gfid) -> Arc<Inode> {
        let mut table = self.table.lock();
        if let Some(inode) = table.by_gfid.get(&gfid) {
            inode.used.store(true, Ordering::Relaxed);
            return Arc::clone(inode);
        }
        let inode = Arc::new(Inode::new(gfid));
        table.by_gfid.insert(gfid, Arc::clone(&inode));
        table.order.push_back(gfid);
        table.evict();
        inode
    }

    pub(crate) fn peek(&self, gfid: Gfid) -> Option<Arc<Inode>> {
        self.table.lock().by_gfid.get(&gfid).cloned()
    }

    pub(crate) fn removed(&self, gfid: Gfid) {
        if let Some(inode) = self.table.lock().by_gfid.get(&gfid) {
            inode.removed.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn all(&self) -> Vec<Arc<Inode>> {
        let table = self.table.lock();
        table.order.iter().filter_map(|gfid| table.by_gfid.get(gfid).cloned()).collect()
    }
}

impl Table {
    fn evict(&mut self) {
        for _ in 0..EVICTION_STEPS {
            let is_full = self.by_gfid.len() > INODES_MAX;
            let Some(gfid) = self.order.pop_front() else { return };
            let Some(inode) = self.by_gfid.get(&gfid) else { continue };
            let busy = Arc::strong_count(inode) > 1 || !inode.is_idle();
            let is_wanted =
                !inode.removed.load(Ordering::Relaxed) && (!is_full || inode.used.swap(false, Ordering::Relaxed));
            if busy || is_wanted {
                self.order.push_back(gfid);
            } else {
                self.by_gfid.remove(&gfid);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_inodes_are_forgotten_and_held_ones_stay() {
        let inodes = Inodes::default();
        let gfid = |n: u64| Gfid(u128::from(n).to_be_bytes());
        let held = inodes.get(gfid(7));
        for n in 0..3 * INODES_MAX as u64 {
            inodes.get(gfid(n + 100));
        }
        assert!(inodes.all().len() <= 2 * INODES_MAX, "{}", inodes.all().len());
        assert!(Arc::ptr_eq(&held, &inodes.peek(gfid(7)).unwrap()));
    }

    #[test]
    fn removed_inodes_make_room_before_the_table_is_full() {
        let inodes = Inodes::default();
        let gfid = |n: u64| Gfid(u128::from(n).to_be_bytes());
        for n in 0..10_000 {
            inodes.get(gfid(n + 100));
            inodes.removed(gfid(n + 100));
        }
        assert!(inodes.all().len() < 10, "{}", inodes.all().len());
    }
}
