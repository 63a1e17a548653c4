//! POSIX record locks of one inode (fcntl(2), flock(2) as a whole-file lock): merge, split, wait.
//!
//! As in GlusterFS (`xlators/features/locks/src/common.c`), waiters are tried oldest first and may overtake one another.

use std::collections::VecDeque;

use mortar_types::fop::{Flock, LockType};
use mortar_types::{ClientId, Fd, LkOwner, Pid};

use super::waiters::{Waiter, take_waiters};
use super::{Caller, Holder, Mode, MountId, Range, Ticket};

#[derive(Clone)]
pub(super) struct PosixLock {
    pub(super) caller: Caller,
    pub(super) mount: Option<MountId>,
    pub(super) fd: Fd,
    pub(super) range: Range,
    pub(super) mode: Mode,
    /// The process id in the flock, what F_GETLK tells others.
    pub(super) flock_pid: u32,
    /// The table has yet to note the grant for the owners of lapsed locks.
    pub(super) is_new: bool,
}

impl PosixLock {
    pub(super) fn to_flock(&self) -> Flock {
        Flock {
            kind: match self.mode {
                Mode::Shared => LockType::Read,
                Mode::Exclusive => LockType::Write,
            },
            whence: 0,
            start: self.range.start,
            len: self.range.flock_len(),
            pid: self.flock_pid,
            owner: self.caller.holder.owner.clone(),
        }
    }

    /// Whether `locks` cover the whole range, in this mode or a stronger one.
    pub(super) fn is_covered_by(&self, locks: impl Iterator<Item = (Range, Mode)>) -> bool {
        let strong = locks.filter(|(_, mode)| *mode == Mode::Exclusive || *mode == self.mode);
        self.range.without_all(strong.map(|(range, _)| range)).is_empty()
    }

    pub(super) fn conflicts(&self, other: &Self) -> bool {
        self.caller.holder != other.caller.holder
            && self.mode.conflicts(other.mode)
            && self.range.overlaps(&other.range)
            && !(self.is_of_same_mount(other) && (self.is_delegation() || other.is_delegation()))
    }

    pub(super) fn is_of_same_mount(&self, other: &Self) -> bool {
        self.caller.holder.client == other.caller.holder.client || self.mount.is_some() && self.mount == other.mount
    }

    pub(super) fn is_delegation(&self) -> bool {
        self.caller.holder.owner.is_delegation()
    }
}

pub(super) struct PosixWaiter {
    pub(super) lock: PosixLock,
    pub(super) ticket: Ticket,
}

impl Waiter for PosixWaiter {
    fn ticket(&self) -> Ticket {
        self.ticket
    }
}

#[derive(Default)]
pub(super) struct PosixLocks {
    pub(super) granted: Vec<PosixLock>,
    pub(super) waiting: VecDeque<PosixWaiter>,
}

impl PosixLocks {
    /// The first granted lock that the asked one conflicts with.
    pub(super) fn conflict(&self, asked: &PosixLock) -> Option<&PosixLock> {
        self.granted.iter().find(|lock| lock.conflicts(asked))
    }

    /// Whether the lock's holder has all of it.
    pub(super) fn holds(&self, lock: &PosixLock) -> bool {
        let own = self.granted.iter().filter(|held| held.caller.holder == lock.caller.holder);
        lock.is_covered_by(own.map(|held| (held.range, held.mode)))
    }

    /// Returns whether the holder has the lock already. If so, it belongs to the lock's fd from now on.
    pub(super) fn rebind(&mut self, lock: &PosixLock) -> bool {
        let is_part = |held: &PosixLock| held.caller.holder == lock.caller.holder && held.range.overlaps(&lock.range);
        let is_held = self.holds(lock);
        self.granted.iter_mut().filter(|held| is_held && is_part(held)).for_each(|held| held.fd = lock.fd);
        is_held
    }

    /// Whether `owner`, on any connection of the lock's mount, holds all of `lock`.
    pub(super) fn is_held_by(&self, owner: &LkOwner, lock: &PosixLock) -> bool {
        let parts =
            self.granted.iter().filter(|held| held.caller.holder.owner == *owner && held.is_of_same_mount(lock));
        lock.is_covered_by(parts.map(|part| (part.range, part.mode)))
    }

    /// Sets the lock: replaces what its holder has in the range, joined with overlapping ranges of the same mode.
    pub(super) fn set(&mut self, mut lock: PosixLock) {
        let holder = lock.caller.holder.clone();
        let mut joined = lock.range;
        self.granted.retain(|old| {
            let joins = old.caller.holder == holder && old.mode == lock.mode && old.range.overlaps(&lock.range);
            if joins {
                joined = joined.hull(&old.range);
            }
            !joins
        });
        self.clear(&holder, &lock.range);
        lock.range = joined;
        self.granted.push(lock);
    }

    /// Gives back the range; what lies outside stays.
    pub(super) fn clear(&mut self, holder: &Holder, hole: &Range) {
        let mut at = 0;
        while at < self.granted.len() {
            let lock = &self.granted[at];
            if lock.caller.holder != *holder || !lock.range.overlaps(hole) {
                at += 1;
                continue;
            }
            let lock = self.granted.remove(at);
            for range in lock.range.without(hole) {
                self.granted.insert(at, PosixLock { range, ..lock.clone() });
                at += 1;
            }
        }
    }

    /// Grants every waiter that nothing stands in the way of, oldest first. A grant can turn its holder's own exclusive
    /// lock into a shared one, so after one the older waiters are looked at again.
    pub(super) fn regrant(&mut self) -> Vec<Ticket> {
        let mut granted = Vec::new();
        loop {
            let before = granted.len();
            for waiter in std::mem::take(&mut self.waiting) {
                if self.conflict(&waiter.lock).is_some() {
                    self.waiting.push_back(waiter);
                } else {
                    granted.push(waiter.ticket);
                    self.set(waiter.lock);
                }
            }
            if granted.len() == before {
                return granted;
            }
        }
    }

    pub(super) fn release_owner(&mut self, holder: &Holder) {
        self.granted.retain(|lock| lock.caller.holder != *holder);
    }

    pub(super) fn release_fd(&mut self, client: ClientId, fd: Fd) {
        self.granted.retain(|lock| lock.caller.holder.client != client || lock.fd != fd);
    }

    pub(super) fn hand_over(&mut self, is_meant: impl Fn(ClientId, Fd) -> bool, (to, fd): (ClientId, Fd)) {
        for lock in self.granted.extract_if(.., |lock| is_meant(lock.caller.holder.client, lock.fd)).collect::<Vec<_>>()
        {
            let caller = Caller { holder: Holder { client: to, ..lock.caller.holder }, ..lock.caller };
            self.set(PosixLock { caller, fd, ..lock });
        }
    }

    pub(super) fn forget_client(&mut self, client: ClientId) -> Vec<Ticket> {
        self.granted.retain(|lock| lock.caller.holder.client != client);
        take_waiters(&mut self.waiting, |waiter| waiter.lock.caller.holder.client == client)
    }

    /// Asserts what holds after every event of a lock table. Compares all pairs.
    pub(super) fn assert_invariants(&self) {
        for (at, lock) in self.granted.iter().enumerate() {
            debug_assert!(self.conflict(lock).is_none(), "no two granted POSIX locks conflict");
            let mut own = self.granted[..at].iter().filter(|other| other.caller.holder == lock.caller.holder);
            debug_assert!(
                own.all(|other| !other.range.overlaps(&lock.range)),
                "a holder has one POSIX lock on a byte at most"
            );
        }
        for waiter in &self.waiting {
            debug_assert!(
                self.conflict(&waiter.lock).is_some(),
                "a POSIX lock waits only while a granted one conflicts"
            );
        }
    }

    pub(super) fn mentions(&self, client: ClientId) -> bool {
        self.granted.iter().any(|lock| lock.caller.holder.client == client)
            || self.waiting.iter().any(|waiter| waiter.lock.caller.holder.client == client)
    }

    pub(super) fn len(&self) -> usize {
        self.granted.len() + self.waiting.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Whether an interrupt of `pid` at `client` is meant for the waiter (GlusterFS `clrlk_clear_posixlk`).
pub(super) fn is_interrupted(lock: &PosixLock, client: ClientId, pid: Pid) -> bool {
    lock.caller.holder.client == client && lock.caller.pid == pid
}
