//! Caches a directory's attributes after this mount has changed names in it.
//!
//! The kernel invalidates a directory's attributes with every change of its names, and asks for them before it next
//! resolves a path through it: one round trip for each file created, moved or removed. The reply to the change already
//! has these attributes. They are served for as long as the kernel would have cached them, counted from before the
//! change was sent, so no application sees older data than without this cache.
//!
//! Only a change that overlapped no other change in its directory gives reliable attributes. A reply that
//! `mortar_volume::write_behind` gave before the bricks' has only the new times and the change of the link count; the
//! other attributes stay as they were.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mortar_types::{Gfid, Iatt};
use parking_lot::Mutex;

/// The most directories cached. At this limit, those without a change in progress are dropped.
const KNOWN_MAX: usize = 1024;

#[derive(Debug)]
struct DirectoryAttributes {
    /// Changes that have begun and not ended.
    under_way: usize,
    /// No other change ran since the last one began.
    alone: bool,
    /// When the last change began.
    begun: Instant,
    stat: Option<Iatt>,
    /// The attributes before the change in progress.
    before: Option<Iatt>,
}

/// The directories that a mount is changing or has just changed.
#[derive(Debug, Default)]
pub struct Directories {
    known: Mutex<HashMap<Gfid, DirectoryAttributes>>,
    /// Counts the beginnings and ends of changes, by any client. Attributes requested before the last increment may be
    /// stale.
    changes: AtomicU64,
    /// Directories that the kernel may have locked for a request that changes nothing in them (a lookup, a listing,
    /// their removal), with the number of such requests. The null gfid stands for a directory that is known only by
    /// name.
    held: Mutex<HashMap<Gfid, usize>>,
}

/// Marks a directory as possibly locked by the kernel, until this is dropped.
#[derive(Debug)]
pub struct DirectoryHold<'a> {
    directories: &'a Directories,
    gfid: Gfid,
}

impl Drop for DirectoryHold<'_> {
    fn drop(&mut self) {
        let mut held = self.directories.held.lock();
        if let Some(count) = held.get_mut(&self.gfid) {
            *count -= 1;
            if *count == 0 {
                held.remove(&self.gfid);
            }
        }
    }
}

/// A change under way in up to three directories; it ends when this is dropped.
#[derive(Debug)]
pub struct Changing<'a> {
    directories: &'a Directories,
    gfids: [Option<Gfid>; 3],
}

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        self.gfids.into_iter().flatten().for_each(|gfid| self.directories.end(gfid));
    }
}

impl Directories {
    pub fn hold(&self, gfid: Gfid) -> DirectoryHold<'_> {
        *self.held.lock().entry(gfid).or_default() += 1;
        DirectoryHold { directories: self, gfid }
    }

    /// Whether the kernel may have locked the directory for a request that changes nothing in it.
    pub fn may_be_held(&self, gfid: Gfid) -> bool {
        let held = self.held.lock();
        held.contains_key(&gfid) || held.contains_key(&Gfid::NULL)
    }

    /// Records that a change is about to be sent. Duplicate gfids count once; gfids of other inodes than directories do
    /// no harm.
    pub fn change(&self, mut gfids: [Option<Gfid>; 3], now: Instant) -> Changing<'_> {
        for at in 1..gfids.len() {
            if gfids[..at].contains(&gfids[at]) {
                gfids[at] = None;
            }
        }
        gfids.into_iter().flatten().for_each(|gfid| self.begin(gfid, now));
        Changing { directories: self, gfids }
    }

    fn begin(&self, gfid: Gfid, now: Instant) {
        let mut known = self.known.lock();
        self.changes.fetch_add(1, Ordering::Relaxed);
        if known.len() >= KNOWN_MAX {
            known.retain(|_, directory| directory.under_way > 0);
        }
        let directory = known.entry(gfid).or_insert(DirectoryAttributes {
            under_way: 0,
            alone: true,
            begun: now,
            stat: None,
            before: None,
        });
        directory.alone = directory.under_way == 0;
        directory.under_way += 1;
        directory.begun = now;
        directory.before = directory.stat.take().filter(|_| directory.alone);
    }

    /// Stores the attributes from the reply to the change in progress.
    pub fn learn(&self, gfid: Gfid, stat: &Iatt) {
        if let Some(directory) = self.known.lock().get_mut(&gfid).filter(|directory| directory.alone) {
            directory.stat = match directory.before {
                _ if stat.gfid != gfid => None,
                _ if stat.is_dir() => Some(*stat),
                Some(before) if !gfid.is_null() => {
                    let nlink = before.nlink.wrapping_add(stat.nlink);
                    Some(Iatt { mtime: stat.mtime, ctime: stat.ctime, nlink, ..before })
                }
                // GlusterFS's bricks leave the attributes out of some replies.
                _ => None,
            };
        }
    }

    /// The change counter. Read it before requesting a directory's attributes, and pass it to [`Self::note`].
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Caches a directory's attributes, requested at `asked`. `changes`: [`Self::changes`] at that time. They are not
    /// cached if a change overlapped the request, since they may be from before that change.
    pub fn note(&self, stat: &Iatt, asked: Instant, changes: u64) {
        if !stat.is_dir() {
            return;
        }
        let mut known = self.known.lock();
        let is_changing = known.get(&stat.gfid).is_some_and(|directory| directory.under_way > 0);
        if changes == self.changes() && !is_changing && known.len() < KNOWN_MAX {
            known.insert(
                stat.gfid,
                DirectoryAttributes { under_way: 0, alone: true, begun: asked, stat: Some(*stat), before: None },
            );
        }
    }

    fn end(&self, gfid: Gfid) {
        let mut known = self.known.lock();
        self.changes.fetch_add(1, Ordering::Relaxed);
        let Some(directory) = known.get_mut(&gfid) else { return };
        directory.under_way = directory.under_way.saturating_sub(1);
        if directory.under_way == 0 && directory.stat.is_none() {
            known.remove(&gfid);
        }
    }

    /// Invalidates a directory that another client has changed.
    pub fn forget(&self, gfid: Gfid) {
        let mut known = self.known.lock();
        self.changes.fetch_add(1, Ordering::Relaxed);
        if let Some(directory) = known.get_mut(&gfid) {
            (directory.alone, directory.stat) = (false, None);
            if directory.under_way == 0 {
                known.remove(&gfid);
            }
        }
    }

    /// Invalidates all directories without a change in progress. For a directory that was moved or removed: that
    /// changes its own attributes, and only its name is known.
    pub fn forget_resting(&self) {
        let mut known = self.known.lock();
        self.changes.fetch_add(1, Ordering::Relaxed);
        known.retain(|_, directory| directory.under_way > 0);
    }

    /// Invalidates all directories.
    pub fn forget_all(&self) {
        let mut known = self.known.lock();
        self.changes.fetch_add(1, Ordering::Relaxed);
        known.retain(|_, directory| {
            (directory.alone, directory.stat) = (false, None);
            directory.under_way > 0
        });
    }

    /// Whether a change of this mount is under way in the inode.
    pub fn is_changing(&self, gfid: Gfid) -> bool {
        self.known.lock().get(&gfid).is_some_and(|directory| directory.under_way > 0)
    }

    /// Whether any request of this mount is under way in a directory.
    pub fn are_used(&self) -> bool {
        !self.held.lock().is_empty() || self.known.lock().values().any(|directory| directory.under_way > 0)
    }

    /// The attributes and their age, if they are younger than `age_max`.
    pub fn find(&self, gfid: Gfid, now: Instant, age_max: Duration) -> Option<(Iatt, Duration)> {
        let known = self.known.lock();
        let directory = known.get(&gfid).filter(|directory| directory.under_way == 0)?;
        let age = now.saturating_duration_since(directory.begun);
        (age < age_max).then_some((directory.stat?, age))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: Gfid = Gfid([1; 16]);
    const SECOND: Duration = Duration::from_secs(1);

    fn stat(size: u64) -> Iatt {
        Iatt { gfid: DIR, mode: 0o040_755, size, ..Iatt::default() }
    }

    fn found(directories: &Directories, at: Instant) -> Option<(u64, Duration)> {
        directories.find(DIR, at, SECOND).map(|(stat, age)| (stat.size, age))
    }

    #[test]
    fn a_change_tells_its_directory_for_as_long_as_it_is_young() {
        let (directories, start) = (Directories::default(), Instant::now());
        directories.begin(DIR, start);
        directories.learn(DIR, &stat(7));
        assert_eq!(found(&directories, start), None);
        directories.end(DIR);
        assert_eq!(found(&directories, start + SECOND / 4), Some((7, SECOND / 4)));
        assert_eq!(found(&directories, start + SECOND), None);
    }

    #[test]
    fn directories_are_used_while_a_request_is_under_way_in_one() {
        let directories = Directories::default();
        assert!(!directories.are_used());
        let change = directories.change([Some(DIR), None, None], Instant::now());
        assert!(directories.are_used());
        drop(change);
        let held = directories.hold(DIR);
        assert!(directories.are_used());
        drop(held);
        assert!(!directories.are_used());
    }

    #[test]
    fn a_rename_within_a_directory_is_one_change() {
        let (directories, start) = (Directories::default(), Instant::now());
        let changing = directories.change([Some(DIR), Some(DIR), None], start);
        directories.learn(DIR, &stat(5));
        drop(changing);
        assert_eq!(found(&directories, start), Some((5, Duration::ZERO)));
    }

    #[test]
    fn changes_that_overlap_tell_nothing_and_the_next_one_does() {
        let (directories, start) = (Directories::default(), Instant::now());
        directories.begin(DIR, start);
        directories.begin(DIR, start);
        for size in [2, 1] {
            directories.learn(DIR, &stat(size));
            directories.end(DIR);
        }
        assert_eq!(found(&directories, start), None);
        directories.begin(DIR, start);
        directories.learn(DIR, &stat(3));
        directories.end(DIR);
        assert_eq!(found(&directories, start), Some((3, Duration::ZERO)));
    }

    #[test]
    fn a_directory_is_held_until_the_last_request_ends() {
        let directories = Directories::default();
        let held = [directories.hold(DIR), directories.hold(DIR)];
        assert!(directories.may_be_held(DIR) && !directories.may_be_held(Gfid::ROOT));
        drop(held);
        assert!(!directories.may_be_held(DIR));
        let _unknown = directories.hold(Gfid::NULL);
        assert!(directories.may_be_held(DIR));
    }

    #[test]
    fn what_others_change_is_forgotten_also_while_a_change_runs() {
        let (directories, start) = (Directories::default(), Instant::now());
        directories.begin(DIR, start);
        directories.forget(DIR);
        directories.learn(DIR, &stat(1));
        directories.end(DIR);
        assert_eq!(found(&directories, start), None);
        directories.begin(DIR, start);
        directories.learn(DIR, &stat(1));
        directories.end(DIR);
        directories.forget(DIR);
        assert_eq!(found(&directories, start), None);
        assert!(directories.known.lock().is_empty());
    }

    #[test]
    fn attributes_asked_for_beside_a_change_are_not_kept() {
        let (directories, start) = (Directories::default(), Instant::now());
        let before = directories.changes();
        directories.begin(DIR, start);
        let during = directories.changes();
        directories.note(&stat(1), start, during);
        directories.end(DIR);
        for asked in [before, during] {
            directories.note(&stat(1), start, asked);
            assert_eq!(found(&directories, start), None);
        }
        directories.note(&stat(2), start, directories.changes());
        assert_eq!(found(&directories, start), Some((2, Duration::ZERO)));
    }

    #[test]
    fn a_failed_change_and_a_reply_without_attributes_leave_nothing() {
        let (directories, start) = (Directories::default(), Instant::now());
        directories.begin(DIR, start);
        directories.end(DIR);
        directories.begin(DIR, start);
        directories.learn(DIR, &Iatt::default());
        directories.end(DIR);
        assert_eq!(found(&directories, start), None);
        assert!(directories.known.lock().is_empty());
    }
}
