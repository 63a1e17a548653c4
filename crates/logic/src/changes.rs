//! Tracks what changed while a request was in flight, so that a stale reply is not cached.
//!
//! A reply holds names and attributes as they were at some time between request and reply. A cache starts a [`Watch`]
//! before it sends the request. Every change is noted after it was made and before any client hears that it is done.
//! Data for which the watch recorded no change is therefore at least as recent as the request.
//!
//! Nothing is noted while there is no watch, so a change without concurrent lookups costs one atomic load.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use mortar_types::{Gfid, Iatt, Request};
use parking_lot::{Mutex, MutexGuard};

/// Limits the inodes and names whose changes are remembered, to about 20 MB. At the limit the older half is dropped, and
/// for watches that began before it everything counts as changed, which costs one lookup per entry. The newer half is
/// more than the 100,000 files that `rm -r` or `chown -R` changes after one listing.
const NOTES_MAX: usize = 220_000;
/// The room for notes that is kept while nobody watches.
const KEPT_ROOM: usize = 1024;

/// What a request changes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Change {
    /// Inodes whose attributes it changes.
    pub inodes: [Option<Gfid>; 3],
    /// The names, with their directories, that the request makes, replaces or removes.
    pub names: [Option<(Gfid, Bytes)>; 2],
    /// The link count of an inode may change, and the request identifies that inode by name only.
    pub links: bool,
}

impl Change {
    /// What a request changes; `None` if nothing. A file that loses a name, or that CREATE truncates, may have other
    /// hard links.
    pub fn of(request: &Request) -> Option<Self> {
        if !request.effect().is_change() {
            return None;
        }
        let name = |(parent, name): (Gfid, &Bytes)| (parent, name.clone());
        let (made, removed) = request.made_and_removed();
        let links = removed.is_some() || made.is_some() && request.gfid().is_none();
        let inodes = [request.gfid(), made.map(|(parent, _)| parent), removed.map(|(parent, _)| parent)];
        Some(Self { inodes, names: [made.map(name), removed.map(name)], links })
    }
}

#[derive(Debug, Default)]
struct Notes {
    /// Counts changes; the time of this module.
    clock: u64,
    inodes: HashMap<Gfid, u64>,
    /// When each name last changed, by the hash of directory and name. Names with one hash count as changed together.
    names: HashMap<u64, u64>,
    hasher: RandomState,
    /// When a link count last changed.
    links: u64,
    /// Changes up to this time may have been forgotten.
    forgotten: u64,
}

/// The changes of a mount, or of a brick.
#[derive(Debug, Default)]
pub struct Changes {
    watches: AtomicUsize,
    notes: Mutex<Notes>,
}

impl Changes {
    /// Starts a watch. Call this before sending the request.
    pub fn watch(self: &Arc<Self>) -> Watch {
        let notes = self.notes.lock();
        // Under the lock, so that dropping the last other watch cannot clear notes that the new watch needs.
        self.watches.fetch_add(1, Ordering::SeqCst);
        Watch { changes: Arc::clone(self), since: notes.clock }
    }

    /// Notes a change that the volume has done, or may have.
    pub fn note(&self, change: Change) {
        if self.watches.load(Ordering::SeqCst) > 0 {
            self.notes.lock().note(change);
        }
    }

    /// Notes that anything may have changed.
    pub fn note_all(&self) {
        if self.watches.load(Ordering::SeqCst) > 0 {
            let mut notes = self.notes.lock();
            notes.clock += 1;
            notes.forget();
        }
    }
}

impl Notes {
    fn note(&mut self, change: Change) {
        self.clock += 1;
        if self.inodes.len() + self.names.len() + change.inodes.len() + change.names.len() > NOTES_MAX {
            self.forget_older_half();
        }
        for gfid in change.inodes.into_iter().flatten() {
            self.inodes.insert(gfid, self.clock);
        }
        for (parent, name) in change.names.into_iter().flatten() {
            self.names.insert(self.key(parent, &name), self.clock);
        }
        if change.links {
            self.links = self.clock;
        }
    }

    fn key(&self, dir: Gfid, name: &[u8]) -> u64 {
        self.hasher.hash_one((dir, name))
    }

    fn forget_older_half(&mut self) {
        let mut times: Vec<u64> = self.inodes.values().chain(self.names.values()).copied().collect();
        let half = times.len() / 2;
        let middle = *times.select_nth_unstable(half).1;
        debug_assert!(middle > self.forgotten, "every note is newer than what was forgotten");
        self.inodes.retain(|_, at| *at > middle);
        self.names.retain(|_, at| *at > middle);
        self.forgotten = middle;
    }

    /// Drops all notes. Everything then counts as changed for every existing watch.
    fn forget(&mut self) {
        self.inodes.clear();
        self.names.clear();
        self.inodes.shrink_to(KEPT_ROOM);
        self.names.shrink_to(KEPT_ROOM);
        self.forgotten = self.clock;
    }
}

/// A point in time from which on changes are noted.
#[derive(Debug)]
pub struct Watch {
    changes: Arc<Changes>,
    since: u64,
}

impl Watch {
    /// The changes up to now. The result holds a lock: drop it before waiting for anything.
    pub fn look(&self) -> ChangesSince<'_> {
        ChangesSince { notes: self.changes.notes.lock(), since: self.since }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut notes = self.changes.notes.lock();
        if self.changes.watches.fetch_sub(1, Ordering::SeqCst) == 1 {
            notes.forget();
        }
    }
}

/// What changed since a watch began.
#[derive(Debug)]
pub struct ChangesSince<'a> {
    notes: MutexGuard<'a, Notes>,
    since: u64,
}

impl ChangesSince<'_> {
    /// Whether nothing at all changed, so that the caller need not check each entry.
    pub fn is_quiet(&self) -> bool {
        self.notes.clock == self.since
    }

    /// Whether this directory entry may have changed since the watch began.
    pub fn is_stale(&self, dir: Gfid, name: &[u8], stat: &Iatt) -> bool {
        if self.is_quiet() {
            return false;
        }
        let notes = &self.notes;
        let noted = |at: Option<&u64>| at.is_some_and(|at| *at > self.since);
        notes.forgotten > self.since
            || noted(notes.inodes.get(&stat.gfid))
            || noted(notes.names.get(&notes.key(dir, name)))
            || notes.links > self.since && stat.nlink > 1 && !stat.is_dir()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: Gfid = Gfid([1; 16]);
    const FILE: Gfid = Gfid([2; 16]);

    fn stat(gfid: Gfid, nlink: u32) -> Iatt {
        Iatt { gfid, nlink, mode: 0o100_644, ..Iatt::default() }
    }

    fn inode(gfid: Gfid) -> Change {
        Change { inodes: [Some(gfid), None, None], ..Change::default() }
    }

    fn name(name: &'static str) -> Change {
        Change { names: [Some((DIR, Bytes::from(name))), None], links: true, ..Change::default() }
    }

    #[test]
    fn a_change_counts_for_who_watched_before_and_not_for_who_watches_after() {
        let changes = Arc::new(Changes::default());
        let before = changes.watch();
        changes.note(inode(FILE));
        let after = changes.watch();
        assert!(before.look().is_stale(DIR, b"f", &stat(FILE, 1)));
        assert!(!before.look().is_stale(DIR, b"g", &stat(Gfid([3; 16]), 1)));
        assert!(!after.look().is_stale(DIR, b"f", &stat(FILE, 1)));
        assert!(after.look().is_quiet() && !before.look().is_quiet());
    }

    #[test]
    fn a_removed_name_is_stale_in_its_directory_only() {
        let changes = Arc::new(Changes::default());
        let watch = changes.watch();
        changes.note(name("f"));
        assert!(watch.look().is_stale(DIR, b"f", &stat(FILE, 1)));
        assert!(!watch.look().is_stale(Gfid([9; 16]), b"f", &stat(FILE, 1)));
    }

    #[test]
    fn a_removed_name_makes_files_with_several_names_stale() {
        let changes = Arc::new(Changes::default());
        let watch = changes.watch();
        changes.note(name("f"));
        assert!(watch.look().is_stale(DIR, b"other-name", &stat(FILE, 2)));
    }

    #[test]
    fn nothing_is_kept_when_nobody_watches() {
        let changes = Arc::new(Changes::default());
        changes.note(inode(FILE));
        assert!(changes.notes.lock().inodes.is_empty());
        let watch = changes.watch();
        changes.note(inode(FILE));
        drop(watch);
        assert!(changes.notes.lock().inodes.is_empty());
        assert!(!changes.watch().look().is_stale(DIR, b"f", &stat(FILE, 1)));
    }

    /// `rm -r` and `chown -R` work through 100,000 names at a time, whose attributes were fetched in advance.
    #[test]
    fn a_hundred_thousand_changes_leave_other_entries_fresh_whatever_came_before() {
        let changes = Arc::new(Changes::default());
        let _earlier = changes.watch();
        let file = |number: u128| Gfid((number + 100).to_be_bytes());
        for first in [0, 100_000, 200_000] {
            let watch = changes.watch();
            for number in (first..first + 100_000).step_by(2) {
                let names = [Some((DIR, Bytes::from(number.to_string()))), None];
                changes.note(Change { inodes: [Some(DIR), None, None], names, links: true });
                changes.note(inode(file(number + 1)));
            }
            let look = watch.look();
            assert!(!look.is_stale(DIR, b"other", &stat(FILE, 1)));
            let is_stale = |number: u128| look.is_stale(DIR, number.to_string().as_bytes(), &stat(file(number), 1));
            assert!((first..first + 100_000).all(is_stale));
        }
    }

    #[test]
    fn more_changes_than_are_remembered_make_everything_stale() {
        let changes = Arc::new(Changes::default());
        let watch = changes.watch();
        for number in 0..2 * NOTES_MAX as u128 {
            changes.note(inode(Gfid(number.to_be_bytes())));
        }
        let notes = changes.notes.lock();
        assert!(notes.inodes.len() <= NOTES_MAX);
        drop(notes);
        assert!(watch.look().is_stale(DIR, b"x", &stat(Gfid([7; 16]), 1)));
        assert!(!changes.watch().look().is_stale(DIR, b"x", &stat(Gfid([7; 16]), 1)));
    }
}
