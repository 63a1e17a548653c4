//! Tracks what the kernel caches of a file's contents: a size, and pages.
//!
//! The last page of a file is filled with zeros after the end. So the kernel must drop its pages before it gets another
//! size.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mortar_types::{Iatt, PROMISED_FOR, Pid, Timespec};

use super::{NodeId, NodeTable};
use crate::nodes::size::Size;

/// Detects a change that no brick has recalled, and whose maker has set the modification time back, as `cp -p` may.
/// The kernel compares only that time and the size.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ToldTimes {
    /// Both in nanoseconds, wrapped.
    mtime: u32,
    ctime: u32,
    has_stale_pages: bool,
}

impl ToldTimes {
    /// `cached`: since when the kernel may have pages.
    fn tell(&mut self, stat: &Iatt, cached: Option<Instant>) {
        let (mtime, ctime) = (wrapped(stat.mtime), wrapped(stat.ctime));
        let is_hidden = mtime == self.mtime && ctime != self.ctime;
        self.has_stale_pages |= is_hidden && cached.is_some_and(|since| since.elapsed() >= PROMISED_FOR / 2);
        (self.mtime, self.ctime) = (mtime, ctime);
    }
}

const fn wrapped(time: Timespec) -> u32 {
    (time.sec as u32).wrapping_mul(1_000_000_000).wrapping_add(time.nsec)
}

/// A thread's truncation of a file, until it is answered. See [`Size::may_pad_read`].
pub(crate) struct Truncation<'a>(&'a NodeTable, NodeId, Pid);

impl Drop for Truncation<'_> {
    fn drop(&mut self) {
        self.0.with_size(self.1, |size| size.note_truncation(self.2, Some(Instant::now())));
    }
}

impl NodeTable {
    pub(crate) fn begin_truncation(&self, id: NodeId, thread: Pid) -> Truncation<'_> {
        self.with_size(id, |size| size.note_truncation(thread, None));
        Truncation(self, id, thread)
    }

    /// Whether the kernel's pages belong to these times.
    pub(crate) fn has_told_times(&self, id: NodeId, stat: &Iatt) -> bool {
        let current = ToldTimes { mtime: wrapped(stat.mtime), ctime: wrapped(stat.ctime), has_stale_pages: false };
        self.table.lock().node(id).is_some_and(|node| node.times == current)
    }

    /// How old the oldest page may be; `None` if the kernel has none.
    pub(crate) fn age_of_pages(&self, id: NodeId) -> Option<Duration> {
        Some(self.table.lock().node(id)?.cached?.elapsed())
    }

    /// Whether the kernel must drop its pages before it gets these attributes, although the size may be the same.
    pub(crate) fn has_stale_pages(&self, id: NodeId, stat: &Iatt) -> bool {
        let mut table = self.table.lock();
        let Some(node) = table.node(id).filter(|_| stat.is_regular()) else { return false };
        node.times.tell(stat, node.cached);
        node.times.has_stale_pages
    }

    pub(crate) fn dropped_stale_pages(&self, id: NodeId) {
        if let Some(node) = self.table.lock().node(id) {
            node.times.has_stale_pages = false;
        }
    }

    /// Records attributes, requested at `asked`, that are about to be sent to the kernel. Returns whether the kernel
    /// may cache their size; see [`Size::tell`].
    pub(crate) fn tell(&self, id: NodeId, stat: &Iatt, asked: Instant) -> bool {
        let mut table = self.table.lock();
        let Some(node) = table.node(id) else { return true };
        node.mode = stat.mode;
        !stat.is_regular() || node.size.get_or_insert_default().tell(stat.size, asked, Instant::now())
    }

    /// Like [`Self::tell`], for attributes in another answer than that to GETATTR, before which no pages are dropped.
    /// If pages would have to be dropped, `stat` gets the size that the kernel already has. Returns whether the kernel
    /// may cache `stat`.
    pub(crate) fn tell_along(&self, id: NodeId, stat: &mut Iatt, asked: Instant) -> bool {
        let mut table = self.table.lock();
        let Some(node) = table.node(id) else { return true };
        node.mode = stat.mode;
        if !stat.is_regular() {
            return true;
        }
        node.times.tell(stat, node.cached);
        let is_stale = node.times.has_stale_pages || node.is_dropping();
        let size = node.size.get_or_insert_with(|| Size::new(stat.size));
        if node.open.is_empty() && !node.was_read {
            size.tell(stat.size, asked, Instant::now());
        }
        std::mem::replace(&mut stat.size, size.bytes()) == size.bytes() && !is_stale
    }

    /// The node of a file that may be shorter than the kernel believes. No notification lowers the kernel's size, and it
    /// ignores the answer to a GETATTR if an entry overtakes that. So no entry may repeat the old size, or lseek(2) would
    /// return it.
    pub(crate) fn shortened(&self, stat: &Iatt) -> Option<NodeId> {
        self.find(stat.gfid)
            .filter(|id| self.with_size(*id, |size| size.may_exceed(stat.size, Instant::now())) == Some(true))
    }

    /// Runs `work` on the tracked size of a file. `None` if the node is unknown or has no tracked size.
    pub(crate) fn with_size<T>(&self, id: NodeId, work: impl FnOnce(&mut Size) -> T) -> Option<T> {
        self.table.lock().node(id)?.size.as_mut().map(work)
    }

    /// Records that the kernel is caching pages of the node, or its listing.
    pub(crate) fn cached(&self, id: NodeId) {
        if let Some(node) = self.table.lock().node(id) {
            node.cached.get_or_insert_with(Instant::now);
            node.was_read = true;
        }
    }

    /// Records that the kernel keeps the pages of a write.
    pub(crate) fn keeps_written(&self, id: NodeId) {
        if let Some(node) = self.table.lock().node(id) {
            node.cached.get_or_insert_with(Instant::now);
        }
    }

    /// Whether the kernel has ever read pages of the node. It may still have those that it is about to drop.
    pub(crate) fn was_read(&self, id: NodeId) -> bool {
        self.table.lock().node(id).is_some_and(|node| node.was_read)
    }

    /// Records that the node's pages are about to be dropped; `None` if the kernel has none. They count as stale while
    /// the newest result lives. Dropping them waits for pages that are being read.
    pub(crate) fn drops_pages(&self, id: NodeId) -> Option<Arc<()>> {
        let mut table = self.table.lock();
        let node = table.node(id)?;
        let dropping = (node.cached.take().is_some() || node.is_dropping()).then(|| Arc::new(()))?;
        node.dropping = Arc::downgrade(&dropping);
        Some(dropping)
    }

    /// Whether the kernel may still have pages that are being dropped.
    pub(crate) fn is_dropping_pages(&self, id: NodeId) -> bool {
        self.table.lock().node(id).is_some_and(|node| node.is_dropping())
    }
}
