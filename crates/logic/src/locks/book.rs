//! A client's record of the POSIX locks that it holds, so that it can take them again on a new connection or on a brick
//! that has joined. Ranges are merged and split by the bricks' rules, so that both sides agree.

use std::collections::HashMap;

use mortar_types::fop::{Flock, LockType};
use mortar_types::{ClientId, Fd, Gfid, LkOwner, Pid};

use super::posix::{PosixLock, PosixLocks};
use super::{Caller, Holder, Mode, Range};

/// One lock that is held.
#[derive(Clone, PartialEq, Debug)]
pub struct BookedLock {
    pub gfid: Gfid,
    /// The open file through which it was asked for last.
    pub fd: Fd,
    /// The lock, including its owner.
    pub flock: Flock,
}

#[derive(Default)]
pub struct Book {
    inodes: HashMap<Gfid, PosixLocks>,
}

impl Book {
    /// Records a lock or an unlock that the bricks granted. A request that they would have refused is ignored.
    pub fn set(&mut self, gfid: Gfid, fd: Fd, flock: &Flock) {
        let Ok(range) = Range::of_posix(flock.start, flock.len) else { return };
        let holder = holder(&flock.owner);
        let mode = match flock.kind {
            LockType::Read => Mode::Shared,
            LockType::Write => Mode::Exclusive,
            LockType::Unlock => {
                self.change(gfid, |locks| locks.clear(&holder, &range));
                return;
            }
            LockType::Eol => return,
        };
        let caller = Caller { holder, pid: Pid::default() };
        let lock = PosixLock { caller, mount: None, fd, range, mode, flock_pid: flock.pid, is_new: false };
        self.inodes.entry(gfid).or_default().set(lock);
    }

    /// Whether the owner holds anything that an unlock of this range would give back.
    pub fn has(&self, gfid: Gfid, flock: &Flock) -> bool {
        let Ok(range) = Range::of_posix(flock.start, flock.len) else { return false };
        let holder = holder(&flock.owner);
        let locks = self.inodes.get(&gfid).into_iter().flat_map(|locks| &locks.granted);
        locks.into_iter().any(|lock| lock.caller.holder == holder && lock.range.overlaps(&range))
    }

    /// The first lock of another owner that conflicts with `flock`.
    pub fn conflict(&self, gfid: Gfid, flock: &Flock) -> Option<Flock> {
        let range = Range::of_posix(flock.start, flock.len).ok()?;
        let conflicts = |lock: &&PosixLock| {
            let excludes = lock.mode == Mode::Exclusive || flock.kind == LockType::Write;
            excludes && lock.caller.holder.owner != flock.owner && lock.range.overlaps(&range)
        };
        self.inodes.get(&gfid)?.granted.iter().find(conflicts).map(PosixLock::to_flock)
    }

    /// A FLUSH: all locks of the owner on the inode are gone.
    pub fn flush(&mut self, gfid: Gfid, owner: &LkOwner) {
        self.change(gfid, |locks| locks.release_owner(&holder(owner)));
    }

    /// The open file was closed: locks that came by it are gone.
    pub fn release(&mut self, gfid: Gfid, fd: Fd) {
        self.change(gfid, |locks| locks.release_fd(ClientId::default(), fd));
    }

    /// What is held through an open file.
    pub fn through(&self, gfid: Gfid, fd: Fd) -> Vec<BookedLock> {
        let locks = self.inodes.get(&gfid).into_iter().flat_map(|locks| &locks.granted);
        locks.filter(|lock| lock.fd == fd).map(|lock| held(gfid, lock)).collect()
    }

    /// Everything that is held.
    pub fn all(&self) -> Vec<BookedLock> {
        self.inodes.iter().flat_map(|(gfid, locks)| locks.granted.iter().map(|lock| held(*gfid, lock))).collect()
    }

    pub fn len(&self) -> usize {
        self.inodes.values().map(PosixLocks::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.inodes.is_empty()
    }

    fn change(&mut self, gfid: Gfid, change: impl FnOnce(&mut PosixLocks)) {
        let Some(locks) = self.inodes.get_mut(&gfid) else { return };
        change(locks);
        if locks.granted.is_empty() {
            self.inodes.remove(&gfid);
        }
    }
}

fn held(gfid: Gfid, lock: &PosixLock) -> BookedLock {
    BookedLock { gfid, fd: lock.fd, flock: lock.to_flock() }
}

fn holder(owner: &LkOwner) -> Holder {
    Holder { client: ClientId::default(), owner: owner.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GFID: Gfid = Gfid([7; 16]);

    fn flock(kind: LockType, owner: u64, start: u64, len: u64) -> Flock {
        Flock { kind, whence: 0, start, len, pid: 9, owner: LkOwner::from_u64(owner) }
    }

    fn ranges(book: &Book, fd: i64) -> Vec<(LockType, u64, u64)> {
        let mut found: Vec<_> =
            book.through(GFID, Fd(fd)).iter().map(|held| (held.flock.kind, held.flock.start, held.flock.len)).collect();
        found.sort_by_key(|(_, start, _)| *start);
        found
    }

    #[test]
    fn an_unlock_in_the_middle_leaves_both_sides() {
        let mut book = Book::default();
        book.set(GFID, Fd(1), &flock(LockType::Write, 1, 0, 0));
        book.set(GFID, Fd(1), &flock(LockType::Unlock, 1, 10, 10));
        assert_eq!(ranges(&book, 1), [(LockType::Write, 0, 10), (LockType::Write, 20, 0)]);
        book.set(GFID, Fd(1), &flock(LockType::Unlock, 1, 0, 0));
        assert!(book.is_empty());
    }

    #[test]
    fn a_lock_taken_again_belongs_to_the_file_it_was_taken_through_last() {
        let mut book = Book::default();
        book.set(GFID, Fd(1), &flock(LockType::Read, 1, 0, 10));
        book.set(GFID, Fd(2), &flock(LockType::Read, 1, 0, 10));
        assert_eq!((ranges(&book, 1).len(), ranges(&book, 2)), (0, vec![(LockType::Read, 0, 10)]));
        book.release(GFID, Fd(1));
        assert_eq!(ranges(&book, 2).len(), 1);
        book.release(GFID, Fd(2));
        assert!(book.is_empty());
    }

    #[test]
    fn a_flush_ends_the_locks_of_its_owner_only() {
        let mut book = Book::default();
        book.set(GFID, Fd(1), &flock(LockType::Read, 1, 0, 10));
        book.set(GFID, Fd(1), &flock(LockType::Read, 2, 0, 10));
        book.flush(GFID, &LkOwner::from_u64(1));
        let left = book.through(GFID, Fd(1));
        assert_eq!(left.len(), 1);
        assert_eq!(left[0].flock, flock(LockType::Read, 2, 0, 10));
        book.set(GFID, Fd(1), &flock(LockType::Write, 2, u64::MAX >> 1 | 1 << 63, 1));
        assert_eq!(book.through(GFID, Fd(1)).len(), 1);
    }
}
