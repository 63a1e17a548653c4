//! Which names a directory may have, known while its entry lock is kept.
//!
//! Under the kept lock no other client makes a name. So after one listing all names that can exist are known, and a lookup of any
//! other one, as before each create, mkdir and rename, is answered without asking the bricks. The set is never too small: own
//! new names are added before the bricks are asked to make them, and names are removed only when they are gone from all copies.
//!
//! The set belongs to one grant of the lock and is dropped with it. An unreachable brick may revoke the lock unnoticed;
//! the maximum age of a grant limits that risk ([`crate::Options::keep_age_max`]).

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mortar_types::fop::{Opendir, Readdir, Releasedir};
use mortar_types::{Context, Errno, FileType, Outcome};
use parking_lot::Mutex;

use super::Reader;
use crate::inode::Inode;
use crate::scheme::{Grant, KeptLocks};

/// Limits the names cached for one directory, 8 bytes each.
const NAMES_MAX: usize = 65_536;

/// The size of one READDIR's reply, in bytes on the wire.
const PAGE_BYTES: u32 = 64 * 1024;

/// How many lookups of absent names under one grant are needed before a directory is listed.
const MISSES_MIN: u32 = 2;

/// A large directory is listed only after one lookup of an absent name per this many names: listing them costs the
/// bricks about as much as one lookup.
const NAMES_PER_MISS: usize = 64;

/// The hashes of the names that a directory may have, valid under one grant of its entry lock.
pub(crate) struct Names {
    hasher: RandomState,
    state: Mutex<NameCache>,
}

enum NameCache {
    /// Not listed yet. `misses`: how many absent names were looked up. `own`: names that this client may have created;
    /// a change that is under way may reach the brick after the listing.
    Unknown {
        misses: u32,
        own: HashSet<u64>,
    },
    /// The directory is being listed. The set already includes this client's new names.
    Coming(HashSet<u64>),
    Known(HashSet<u64>),
    /// The names cannot be learnt under this grant.
    Never,
}

impl Default for Names {
    fn default() -> Self {
        Self { hasher: RandomState::new(), state: Mutex::new(NameCache::Unknown { misses: 0, own: HashSet::new() }) }
    }
}

impl Names {
    /// Whether the directory surely has no such name. When the hashes of two names collide, both count as present.
    pub(crate) fn is_absent(&self, name: &[u8]) -> bool {
        match &*self.state.lock() {
            NameCache::Known(names) => !names.contains(&self.hasher.hash_one(name)),
            _ => false,
        }
    }

    /// Adds a name that may be made. To be called before the bricks are asked to make it.
    pub(crate) fn may_come(&self, name: &[u8]) {
        let mut state = self.state.lock();
        let (NameCache::Known(names) | NameCache::Coming(names) | NameCache::Unknown { own: names, .. }) = &mut *state
        else {
            return;
        };
        names.insert(self.hasher.hash_one(name));
        if names.len() > NAMES_MAX {
            *state = NameCache::Never;
        }
    }

    /// Removes a name that is gone from every copy. To be called before any client may make it again.
    pub(crate) fn is_gone(&self, name: &[u8]) {
        // While a listing is under way the name stays: the listing may still return it.
        if let NameCache::Known(names) = &mut *self.state.lock() {
            names.remove(&self.hasher.hash_one(name));
        }
    }

    /// Counts a lookup of an absent name. Returns whether to list the directory now. `expected`: the number of names at
    /// its last listing.
    fn missed(&self, expected: usize) -> bool {
        let mut state = self.state.lock();
        let NameCache::Unknown { misses, own } = &mut *state else { return false };
        *misses += 1;
        let enough = *misses >= MISSES_MIN && *misses as usize * NAMES_PER_MISS >= expected;
        if !enough || expected > NAMES_MAX {
            return false;
        }
        *state = NameCache::Coming(std::mem::take(own));
        true
    }

    /// Adds listed names. Returns whether there is room for more.
    fn listed<'a>(&self, listed: impl Iterator<Item = &'a [u8]>) -> bool {
        let mut state = self.state.lock();
        let NameCache::Coming(names) = &mut *state else { return false };
        names.extend(listed.map(|name| self.hasher.hash_one(name)));
        names.len() <= NAMES_MAX
    }

    /// Ends the listing. Returns how many names there are, or how many were found if there are too many. `None` if the
    /// listing failed.
    fn settle(&self, complete: bool) -> Option<usize> {
        let mut state = self.state.lock();
        let NameCache::Coming(names) = &mut *state else { return None };
        let names = std::mem::take(names);
        let count = names.len();
        *state = if complete { NameCache::Known(names) } else { NameCache::Never };
        (complete || count > NAMES_MAX).then_some(count)
    }
}

pub(crate) struct KnownNames {
    pub(crate) reader: Arc<Reader>,
    pub(crate) locks: Arc<KeptLocks>,
}

impl KnownNames {
    /// Whether the directory has no such name, as far as this client's kept lock tells.
    pub(crate) fn is_absent(&self, parent: &Inode, name: &[u8]) -> bool {
        self.locks.held(&parent.entry).is_some_and(|grant| grant.work.names.is_absent(name))
    }

    /// Counts a lookup of a name that the bricks did not have. After a few, lists the directory in the background.
    pub(crate) fn missed(&self, parent: &Arc<Inode>) {
        let Some(grant) = self.locks.held(&parent.entry) else { return };
        if grant.work.names.missed(parent.names_count.load(Ordering::Relaxed)) {
            let (reader, parent) = (Arc::clone(&self.reader), Arc::clone(parent));
            self.locks.runtime.spawn(async move {
                let complete = list(&reader, &parent, &grant).await.unwrap_or(false);
                if let Some(count) = grant.work.names.settle(complete) {
                    parent.names_count.store(count, Ordering::Relaxed);
                }
            });
        }
    }
}

/// Lists a directory of which all copies are good. Returns `false` if they are not, or if it has too many names.
async fn list(reader: &Reader, parent: &Arc<Inode>, grant: &Grant) -> Outcome<bool> {
    let ctx = Context::internal(Context::default().pid);
    let known = reader.copies.refresh(&ctx, parent, None).await?;
    let children = &reader.children;
    if !children.with_contents(children.everybody()).minus(known.readable.data).is_empty() {
        return Ok(false);
    }
    let gfid = parent.gfid;
    let child = reader.choose(known.readable.data, gfid, &ctx, FileType::Directory).ok_or(Errno::ENOTCONN)?;
    let brick = children.get(child);
    let fd = brick.fop(&ctx, Opendir { gfid, xdata: None }).await?.fd;
    let mut offset = 0;
    let complete = loop {
        let page = brick.fop(&ctx, Readdir { gfid, fd, offset, size: PAGE_BYTES, xdata: None }).await;
        let Ok(page) = page else { break false };
        if !grant.work.names.listed(page.entries.iter().map(|entry| &entry.name[..])) {
            break false;
        }
        match page.entries.last().filter(|_| !page.eof) {
            Some(last) => offset = last.offset,
            None => break true,
        }
    };
    reader.fds.close_on(child, ctx, Releasedir { gfid, fd, xdata: None }.into());
    Ok(complete)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(names: &Names, list: &[&str]) {
        assert!(!names.missed(0));
        assert!(names.missed(0));
        assert!(names.listed(list.iter().map(|name| name.as_bytes())));
    }

    #[test]
    fn nothing_is_absent_before_all_is_listed() {
        let names = Names::default();
        assert!(!names.is_absent(b"x"));
        listed(&names, &["a", "b"]);
        assert!(!names.is_absent(b"x"));
        assert_eq!(names.settle(true), Some(2));
        assert!(names.is_absent(b"x") && !names.is_absent(b"a"));
    }

    #[test]
    fn own_names_count_from_before_they_are_made_also_while_the_listing_is_under_way() {
        let names = Names::default();
        listed(&names, &["a"]);
        names.may_come(b"mine");
        // The listing may already have read the removed name, so it still counts as present.
        names.is_gone(b"a");
        names.settle(true);
        assert!(!names.is_absent(b"mine") && !names.is_absent(b"a"));
        names.may_come(b"later");
        assert!(!names.is_absent(b"later"));
        names.is_gone(b"later");
        assert!(names.is_absent(b"later"));
    }

    #[test]
    fn a_name_on_its_way_when_the_listing_begins_counts() {
        let names = Names::default();
        names.may_come(b"mine");
        listed(&names, &["a"]);
        names.settle(true);
        assert!(!names.is_absent(b"mine") && names.is_absent(b"x"));
    }

    #[test]
    fn a_directory_that_had_too_many_names_is_not_listed_again() {
        let names = Names::default();
        assert!((0..10 * NAMES_MAX).all(|_| !names.missed(NAMES_MAX + 1)));
        let full = Names::default();
        full.missed(0);
        assert!(full.missed(0));
        let many: Vec<_> = (0..=NAMES_MAX as u64).map(u64::to_be_bytes).collect();
        assert!(!full.listed(many.iter().map(|name| &name[..])));
        assert_eq!(full.settle(false), Some(NAMES_MAX + 1));
    }

    #[test]
    fn a_listing_that_fails_says_nothing_and_is_not_tried_again_under_the_grant() {
        let names = Names::default();
        listed(&names, &["a"]);
        assert_eq!(names.settle(false), None, "not all were counted");
        assert!(!names.is_absent(b"x") && !names.missed(0) && !names.missed(0));
    }

    #[test]
    fn a_large_directory_is_listed_only_for_many_questions() {
        let names = Names::default();
        let asked = (1..).find(|_| names.missed(6400)).unwrap();
        assert_eq!(asked, 100);
    }
}
