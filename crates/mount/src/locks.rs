//! Records the file locks that this mount has requested: which owners' locks a close must release, and what to
//! restore after an interrupted wait.
//!
//! The bricks hold the locks. The book only has to be complete: an owner is recorded before its lock is requested, so a
//! close in the meantime still releases it.

use std::collections::HashMap;

use mortar_types::Gfid;
use mortar_types::fop::LockType;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::kernel::request::{HandleId, Lock, OwnerId};

/// A range with an inclusive end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range {
    pub start: u64,
    pub end: u64,
}

/// What an owner may have locked on an inode.
#[derive(Debug, Default)]
struct Owned {
    /// The handles that locks were asked through.
    handles: Vec<HandleId>,
    /// What the bricks granted, each range with its `Lock::kind`, without order or overlap.
    held: Vec<(Range, u32)>,
}

/// A request that a process waits for, until this is dropped.
#[derive(Debug)]
pub struct Awaited<'a> {
    book: &'a LockBook,
    request: (Gfid, Lock),
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        let mut awaited = self.book.awaited.lock();
        if let Some(at) = awaited.iter().position(|request| *request == self.request) {
            awaited.swap_remove(at);
        }
    }
}

/// Locks by inode and owner.
#[derive(Debug, Default)]
pub struct LockBook {
    owners: Mutex<HashMap<(Gfid, OwnerId), Owned>>,
    awaited: Mutex<Vec<(Gfid, Lock)>>,
    /// For each inode, the number of closed files and interrupted waits whose locks are still being released.
    closing: Mutex<HashMap<Gfid, usize>>,
    closed: Notify,
}

/// The end of a lock "to the end of the file" (Linux `OFFSET_MAX`).
pub const END: u64 = i64::MAX as u64;

/// A lock request for the whole file.
pub const fn whole_file(kind: LockType, owner: OwnerId) -> Lock {
    Lock { fh: HandleId(0), owner, start: 0, end: END, kind: kind.raw(), pid: 0, flock: false }
}

impl LockBook {
    /// Notes that a lock is about to be asked for.
    pub fn asked(&self, gfid: Gfid, lock: &Lock) {
        let mut owners = self.owners.lock();
        let owned = owners.entry((gfid, lock.owner)).or_default();
        if !owned.handles.contains(&lock.fh) {
            owned.handles.push(lock.fh);
        }
    }

    /// Notes that a process waits for a lock.
    pub fn awaits(&self, gfid: Gfid, lock: &Lock) -> Awaited<'_> {
        self.awaited.lock().push((gfid, *lock));
        Awaited { book: self, request: (gfid, *lock) }
    }

    /// Whether a process waits for this very lock.
    pub fn is_awaited(&self, gfid: Gfid, lock: &Lock) -> bool {
        self.awaited.lock().contains(&(gfid, *lock))
    }

    /// Whether a process may have locks on the inode.
    pub fn has(&self, gfid: Gfid) -> bool {
        self.owners.lock().keys().any(|(locked, _)| *locked == gfid)
    }

    /// Notes that the bricks locked or unlocked a range.
    pub fn granted(&self, gfid: Gfid, lock: &Lock) {
        let mut owners = self.owners.lock();
        let Some(owned) = owners.get_mut(&(gfid, lock.owner)) else { return };
        let range = Range { start: lock.start, end: lock.end };
        let rest = |(held, kind): &(Range, u32)| subtract(&[*held], range).into_iter().zip(std::iter::repeat(*kind));
        owned.held = owned.held.iter().flat_map(rest).collect();
        if lock.kind != LockType::Unlock.raw() {
            owned.held.push((range, lock.kind));
        }
    }

    /// Forgets an owner. Returns whether it may have had locks.
    pub fn take(&self, gfid: Gfid, owner: OwnerId) -> bool {
        let mut owners = self.owners.lock();
        !owners.is_empty() && owners.remove(&(gfid, owner)).is_some()
    }

    /// Removes and returns the owners that locked through a handle, at its last close.
    pub fn owners_through(&self, handle: HandleId) -> Vec<OwnerId> {
        let mut owners = self.owners.lock();
        let mut found = Vec::new();
        owners.retain(|(_, owner), owned| {
            let through = owned.handles.contains(&handle);
            if through {
                found.push(*owner);
            }
            !through
        });
        found
    }

    /// Records that the locks of a closed file or an interrupted wait are about to be released.
    pub fn begin_close(&self, gfid: Gfid) {
        *self.closing.lock().entry(gfid).or_default() += 1;
    }

    pub fn end_close(&self, gfid: Gfid) {
        let mut closing = self.closing.lock();
        if let Some(count) = closing.get_mut(&gfid) {
            *count -= 1;
            if *count == 0 {
                closing.remove(&gfid);
                self.closed.notify_waiters();
            }
        }
    }

    /// Waits until the locks of files that were closed before are free: close(2) does not wait for that itself.
    pub async fn closes_ended(&self, gfid: Gfid) {
        loop {
            let closed = self.closed.notified();
            tokio::pin!(closed);
            closed.as_mut().enable();
            if !self.closing.lock().contains_key(&gfid) {
                return;
            }
            closed.await;
        }
    }

    /// The requests that give the range of `lock` the state that its owner knows: a lock for each part that it holds,
    /// and an unlock for each other part. The bricks merge the locks of an owner, so a lock that is granted after its
    /// wait was interrupted replaces whatever the owner has there.
    pub fn as_held(&self, gfid: Gfid, lock: &Lock) -> Vec<Lock> {
        let (mut parts, mut rest) = (Vec::new(), vec![Range { start: lock.start, end: lock.end }]);
        if let Some(owned) = self.owners.lock().get(&(gfid, lock.owner)) {
            for (held, kind) in &owned.held {
                let (start, end) = (held.start.max(lock.start), held.end.min(lock.end));
                if start <= end {
                    parts.push(Lock { start, end, kind: *kind, ..*lock });
                    rest = subtract(&rest, *held);
                }
            }
        }
        let kind = LockType::Unlock.raw();
        parts.extend(rest.into_iter().map(|Range { start, end }| Lock { start, end, kind, ..*lock }));
        parts
    }
}

/// `ranges` without `hole`.
fn subtract(ranges: &[Range], hole: Range) -> Vec<Range> {
    let mut rest = Vec::with_capacity(ranges.len() + 1);
    for range in ranges {
        if range.end < hole.start || hole.end < range.start {
            rest.push(*range);
            continue;
        }
        if range.start < hole.start {
            rest.push(Range { start: range.start, end: hole.start - 1 });
        }
        if range.end > hole.end {
            rest.push(Range { start: hole.end + 1, end: range.end });
        }
    }
    rest
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lock(kind: LockType, start: u64, end: u64) -> Lock {
        Lock { fh: HandleId(1), owner: OwnerId(9), start, end, kind: kind.raw(), pid: 0, flock: false }
    }

    #[test]
    fn a_close_finds_an_owner_whose_lock_was_only_asked_for() {
        let book = LockBook::default();
        assert!(!book.take(Gfid::ROOT, OwnerId(9)));
        book.asked(Gfid::ROOT, &lock(LockType::Write, 0, 9));
        assert!(book.take(Gfid::ROOT, OwnerId(9)));
        assert!(!book.take(Gfid::ROOT, OwnerId(9)));
    }

    #[test]
    fn the_last_close_finds_the_owners_that_locked_through_the_handle() {
        let book = LockBook::default();
        book.asked(Gfid::ROOT, &lock(LockType::Write, 0, 9));
        assert!(book.owners_through(HandleId(2)).is_empty());
        assert_eq!(book.owners_through(HandleId(1)), [OwnerId(9)]);
    }

    #[test]
    fn a_late_grant_leaves_alone_what_was_locked_again() {
        let book = LockBook::default();
        let late = lock(LockType::Write, 0, 99);
        book.asked(Gfid::ROOT, &late);
        book.granted(Gfid::ROOT, &lock(LockType::Write, 10, 19));
        book.granted(Gfid::ROOT, &lock(LockType::Unlock, 15, 16));
        let held = [(10, 14), (17, 19)].map(|(start, end)| lock(LockType::Write, start, end));
        let unheld = [(0, 9), (15, 16), (20, 99)].map(|(start, end)| lock(LockType::Unlock, start, end));
        assert_eq!(book.as_held(Gfid::ROOT, &late), [&held[..], &unheld].concat());
    }

    proptest! {
        #[test]
        fn subtraction_agrees_with_sets(a in 0_u64..20, b in 0_u64..20, c in 0_u64..20, d in 0_u64..20) {
            let (range, hole) = (Range { start: a.min(b), end: a.max(b) }, Range { start: c.min(d), end: c.max(d) });
            let rest = subtract(&[range], hole);
            for at in 0..21 {
                let inside = |range: &Range| (range.start..=range.end).contains(&at);
                prop_assert_eq!(rest.iter().any(inside), inside(&range) && !inside(&hole));
            }
        }
    }

    #[tokio::test]
    async fn a_lock_is_asked_for_when_closed_files_have_given_theirs_back() {
        let (book, gfid) = (LockBook::default(), Gfid([7; 16]));
        book.begin_close(gfid);
        book.begin_close(gfid);
        book.closes_ended(Gfid([8; 16])).await;
        let mut waits = Box::pin(book.closes_ended(gfid));
        assert!(futures::poll!(waits.as_mut()).is_pending());
        book.end_close(gfid);
        assert!(futures::poll!(waits.as_mut()).is_pending());
        book.end_close(gfid);
        waits.await;
    }
}
