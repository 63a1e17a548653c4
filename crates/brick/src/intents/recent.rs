//! Which changes of names are on disk for sure: a new record may depend only on those.
//!
//! Every change gets a stamp. A checkpoint settles all that were made before it began, and the fsync of a new file all that
//! were made before the file, because the file system brings changes to disk in their order.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use mortar_types::{EntryName, Gfid};

/// The most changes that are remembered one by one. Beyond that, everything counts as changed.
const REMEMBERED_MAX: usize = 65_536;

/// The place of a change of names in the order of all such changes. It is never stored on disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Stamp(u64);

/// The changes of names since the log was created. Its creation counts as a change of everything.
pub(super) struct Recent {
    /// The stamp of the latest change.
    stamp: Stamp,
    /// All changes up to this one are on disk.
    settled: Stamp,
    /// The last change that may concern any file.
    everything: Stamp,
    /// Directories that are being moved: nothing below one can be relied on.
    moving: usize,
    /// Directories made.
    directories: HashMap<Gfid, Stamp>,
    /// Hashes of names that were taken away.
    freed: HashMap<u64, Stamp>,
    hasher: RandomState,
}

impl Default for Recent {
    fn default() -> Self {
        Self {
            stamp: Stamp(1),
            settled: Stamp(0),
            everything: Stamp(1),
            moving: 0,
            directories: HashMap::new(),
            freed: HashMap::new(),
            hasher: RandomState::new(),
        }
    }
}

impl Recent {
    /// The stamp of the latest change.
    pub(super) const fn stamp(&self) -> Stamp {
        self.stamp
    }

    pub(super) fn note_directory(&mut self, gfid: Gfid) {
        self.stamp.0 += 1;
        self.directories.insert(gfid, self.stamp);
        self.bound();
    }

    pub(super) fn note_freed(&mut self, parent: Gfid, name: &EntryName) {
        self.stamp.0 += 1;
        let name = self.hash(parent, name);
        self.freed.insert(name, self.stamp);
        self.bound();
    }

    pub(super) fn note_everything(&mut self) {
        self.stamp.0 += 1;
        self.everything = self.stamp;
        self.directories.clear();
        self.freed.clear();
    }

    pub(super) const fn begin_move(&mut self) {
        self.moving += 1;
    }

    pub(super) fn end_move(&mut self) {
        debug_assert!(self.moving > 0, "a move of a directory is counted until it ends");
        self.moving -= 1;
        self.note_everything();
    }

    /// Changes up to this stamp are on disk.
    pub(super) fn settle(&mut self, stamp: Stamp) {
        debug_assert!(stamp <= self.stamp, "only changes that were made can be on disk");
        self.settled = self.settled.max(stamp);
    }

    /// Whether a new file of this name depends on nothing that may be lost.
    pub(super) fn is_settled(&self, parent: Gfid, name: &EntryName) -> bool {
        let is_old = |stamp: Option<&Stamp>| stamp.is_none_or(|stamp| *stamp <= self.settled);
        self.moving == 0
            && self.everything <= self.settled
            && is_old(self.directories.get(&parent))
            && is_old(self.freed.get(&self.hash(parent, name)))
    }

    fn hash(&self, parent: Gfid, name: &EntryName) -> u64 {
        self.hasher.hash_one((parent, name.as_bytes()))
    }

    fn bound(&mut self) {
        if self.directories.len() + self.freed.len() <= REMEMBERED_MAX {
            return;
        }
        self.directories.retain(|_, stamp| *stamp > self.settled);
        self.freed.retain(|_, stamp| *stamp > self.settled);
        if self.directories.len() + self.freed.len() > REMEMBERED_MAX / 2 {
            self.note_everything();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> EntryName {
        EntryName::new(text.to_owned()).expect("a name")
    }

    fn settled() -> Recent {
        let mut recent = Recent::default();
        assert!(!recent.is_settled(Gfid::ROOT, &name("f")), "nothing is known at first");
        recent.settle(recent.stamp());
        recent
    }

    #[test]
    fn a_name_that_was_free_all_the_time_in_an_old_directory_is_settled() {
        let mut recent = settled();
        recent.note_freed(Gfid::ROOT, &name("f"));
        recent.note_directory(Gfid::TRASH);
        assert!(recent.is_settled(Gfid::ROOT, &name("g")));
        assert!(!recent.is_settled(Gfid::ROOT, &name("f")));
        assert!(!recent.is_settled(Gfid::TRASH, &name("g")));
    }

    #[test]
    fn a_change_counts_until_something_later_is_on_disk() {
        let mut recent = settled();
        recent.note_freed(Gfid::ROOT, &name("before"));
        let between = recent.stamp();
        recent.note_freed(Gfid::ROOT, &name("after"));
        recent.settle(between);
        assert!(recent.is_settled(Gfid::ROOT, &name("before")));
        assert!(!recent.is_settled(Gfid::ROOT, &name("after")));
        recent.note_everything();
        assert!(!recent.is_settled(Gfid::ROOT, &name("before")));
        recent.settle(recent.stamp());
        assert!(recent.is_settled(Gfid::ROOT, &name("after")));
    }

    #[test]
    fn a_directory_that_moves_concerns_everything_until_long_after() {
        let mut recent = settled();
        recent.begin_move();
        recent.settle(recent.stamp());
        assert!(!recent.is_settled(Gfid::ROOT, &name("f")));
        recent.end_move();
        assert!(!recent.is_settled(Gfid::ROOT, &name("f")));
        recent.settle(recent.stamp());
        assert!(recent.is_settled(Gfid::ROOT, &name("f")));
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let mut recent = settled();
        for number in 0..3 * REMEMBERED_MAX {
            recent.note_freed(Gfid::ROOT, &name(&number.to_string()));
            assert!(recent.freed.len() <= REMEMBERED_MAX);
        }
        assert!(!recent.is_settled(Gfid::ROOT, &name("g")), "everything may have changed");
    }
}
