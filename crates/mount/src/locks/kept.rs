//! File locks that applications have released but the bricks still hold: a process that repeatedly locks, works and
//! unlocks sends no messages for that.
//!
//! Only an unlock of exactly the inode's last granted lock is deferred, and it is sent before any other lock request on
//! the inode. So the bricks always hold the locks of the applications, and at most one more. They permit this when they
//! grant the lock ([`mortar_types::keys::LOCK_MAY_STAY`]) and recall it when another client asks. A waiting request of
//! this same mount causes no recall, so no unlock is deferred while a request is in flight.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mortar_types::fop::LockType;
use mortar_types::{Gfid, PROMISED_FOR};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::kernel::request::{Lock, OwnerId};
use crate::nodes::FileHandle;

/// How long no unlock is deferred after a recall: clients that take turns would only wait for each other's answers.
const REST: Duration = Duration::from_secs(1);
/// A kept lock that is unused for this long is released on the bricks: if this mount's process were stopped, other
/// clients would wait for it.
const UNUSED_FOR: Duration = Duration::from_millis(100);

/// The last lock that was granted on an inode.
#[derive(Clone, Debug)]
pub struct LastLock {
    pub lock: Lock,
    pub file: Arc<FileHandle>,
    /// When the bricks' permission ends.
    until: Instant,
    given_back: Option<Instant>,
}

#[derive(Debug, Default)]
struct InodeKeptLock {
    last: Option<LastLock>,
    /// The number of lock requests in flight to the bricks.
    asking: usize,
    recalled: Option<Instant>,
    /// Whether the deferred unlock is in flight. A new lock request must not overtake it.
    is_settling: bool,
}

impl InodeKeptLock {
    /// Forgets the last lock. If its unlock was deferred, returns that unlock for the caller to send. Until then other lock
    /// requests wait: one of the same owner that overtook the unlock would be released by it.
    fn settle<'a>(&mut self, locks: &'a KeptLocks) -> Option<PendingUnlock<'a>> {
        let last = self.last.take().filter(|last| last.given_back.is_some())?;
        debug_assert!(!self.is_settling, "the bricks have at most one lock more than the processes");
        self.is_settling = true;
        Some(PendingUnlock { locks, last })
    }

    fn is_idle(&self, now: Instant) -> bool {
        let rests = self.recalled.is_some_and(|at| now < at + PROMISED_FOR);
        self.last.is_none() && self.asking == 0 && !rests && !self.is_settling
    }
}

/// How a request for a lock is answered.
#[derive(Debug)]
pub enum LockRoute<'a> {
    /// Locally, without a message.
    Alone,
    /// By the bricks, after the deferred unlock of this lock, if any, has been sent.
    Bricks(Option<PendingUnlock<'a>>, Asking<'a>),
    /// Not yet: ask again when the unlock in flight is done ([`KeptLocks::wait_settled`]).
    Later,
}

/// A deferred unlock that is being sent. Until this is dropped, other lock requests on the inode wait.
#[derive(Debug)]
pub struct PendingUnlock<'a> {
    locks: &'a KeptLocks,
    pub last: LastLock,
}

impl Drop for PendingUnlock<'_> {
    fn drop(&mut self) {
        if let Some(inode) = self.locks.inodes.lock().get_mut(&self.last.file.gfid) {
            debug_assert!(inode.is_settling, "requests for locks wait until the bricks know of the unlock");
            inode.is_settling = false;
        }
        self.locks.settled.notify_waiters();
    }
}

/// Counts a lock request as in flight to the bricks, until this is dropped.
#[derive(Debug)]
pub struct Asking<'a> {
    locks: &'a KeptLocks,
    gfid: Gfid,
    since: Instant,
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        if let Some(inode) = self.locks.inodes.lock().get_mut(&self.gfid) {
            debug_assert!(inode.asking > 0, "a request to the bricks is counted until it ends");
            inode.asking -= 1;
        }
    }
}

#[derive(Debug, Default)]
pub struct KeptLocks {
    inodes: Mutex<HashMap<Gfid, InodeKeptLock>>,
    is_swept: AtomicBool,
    /// Notified each time that a [`PendingUnlock`] ends.
    settled: Notify,
}

fn is_same(a: &Lock, b: &Lock) -> bool {
    a.fh == b.fh && a.owner == b.owner && a.start == b.start && a.end == b.end && a.flock == b.flock
}

impl KeptLocks {
    /// Decides how a request to lock or unlock is answered.
    pub fn ask(&self, gfid: Gfid, lock: &Lock, now: Instant) -> LockRoute<'_> {
        let mut inodes = self.inodes.lock();
        let inode = inodes.entry(gfid).or_default();
        if inode.is_settling {
            return LockRoute::Later;
        }
        let gives_back = lock.kind == LockType::Unlock.raw();
        if let Some(last) = inode.last.as_mut().filter(|last| is_same(&last.lock, lock) && now < last.until) {
            if gives_back && last.given_back.is_none() && inode.asking == 0 {
                last.given_back = Some(now);
                return LockRoute::Alone;
            }
            if last.given_back.is_some() && last.lock.kind == lock.kind {
                last.given_back = None;
                return LockRoute::Alone;
            }
        }
        inode.asking += 1;
        LockRoute::Bricks(inode.settle(self), Asking { locks: self, gfid, since: now })
    }

    /// Records a lock that the bricks have granted with permission to keep it.
    pub fn granted(&self, asking: &Asking<'_>, lock: &Lock, file: &Arc<FileHandle>) {
        debug_assert_eq!(file.gfid, asking.gfid, "a lock is kept under the inode of its file");
        let mut inodes = self.inodes.lock();
        let Some(inode) = inodes.get_mut(&asking.gfid) else { return };
        // A recall that was sent after the permission may have overtaken it.
        if inode.recalled.is_none_or(|at| at + REST < asking.since) {
            let until = asking.since + PROMISED_FOR;
            inode.last = Some(LastLock { lock: *lock, file: Arc::clone(file), until, given_back: None });
        }
    }

    /// For F_GETLK: returns the lock that another owner has released only locally, if any. The caller must unlock it on
    /// the bricks first, or they would report it as held.
    pub fn settle_others(&self, gfid: Gfid, owner: OwnerId) -> Option<PendingUnlock<'_>> {
        let mut inodes = self.inodes.lock();
        let inode = inodes.get_mut(&gfid)?;
        let is_others = inode.last.as_ref().is_some_and(|last| last.lock.owner != owner);
        if is_others { inode.settle(self) } else { None }
    }

    /// Records that another client asks for a lock on the inode. Returns the lock that must now be unlocked, if any.
    pub fn recall(&self, gfid: Gfid, now: Instant) -> Option<PendingUnlock<'_>> {
        let mut inodes = self.inodes.lock();
        let inode = inodes.entry(gfid).or_default();
        inode.recalled = Some(now);
        inode.settle(self)
    }

    /// Forgets the owner's last lock when its process closes the file, which releases all its locks on the inode.
    pub fn forget_owner(&self, gfid: Gfid, owner: OwnerId) {
        if let Some(inode) = self.inodes.lock().get_mut(&gfid)
            && inode.last.as_ref().is_some_and(|last| last.lock.owner == owner)
        {
            inode.last = None;
        }
    }

    /// Waits until no deferred unlock of the inode is in flight.
    pub async fn wait_settled(&self, gfid: Gfid) {
        loop {
            let settled = self.settled.notified();
            tokio::pin!(settled);
            settled.as_mut().enable();
            if !self.inodes.lock().get(&gfid).is_some_and(|inode| inode.is_settling) {
                return;
            }
            settled.await;
        }
    }

    /// Returns true if the caller must start a task that calls [`Self::sweep`] periodically until nothing is left.
    pub fn needs_sweeper(&self) -> bool {
        !self.is_swept.swap(true, Ordering::Relaxed)
    }

    /// Returns the deferred unlocks that are due, and whether more sweeps are needed. With `all` (a connection has
    /// ended), every deferred unlock is due.
    pub fn sweep(&self, now: Instant, all: bool) -> (Vec<PendingUnlock<'_>>, bool) {
        let mut inodes = self.inodes.lock();
        let mut due = Vec::new();
        inodes.retain(|_, inode| {
            let is_unused = |last: &LastLock| last.given_back.is_some_and(|at| now >= at + UNUSED_FOR);
            if all || inode.last.as_ref().is_some_and(|last| last.until <= now || is_unused(last)) {
                due.extend(inode.settle(self));
            }
            !inode.is_idle(now)
        });
        let more = !inodes.is_empty();
        self.is_swept.fetch_and(more, Ordering::Relaxed);
        (due, more)
    }
}

#[cfg(test)]
mod tests {
    use mortar_types::Fd;

    use super::*;
    use crate::kernel::request::HandleId;
    use crate::nodes::NodeId;

    const GFID: Gfid = Gfid([7; 16]);

    fn file() -> Arc<FileHandle> {
        Arc::new(FileHandle {
            node: NodeId::ROOT,
            gfid: GFID,
            fd: Fd(1),
            writes: true,
            is_at_end: false,
            appends: false,
            created: parking_lot::Mutex::default(),
        })
    }

    fn lock(kind: LockType, owner: u64) -> Lock {
        Lock { fh: HandleId(1), owner: OwnerId(owner), start: 0, end: 9, kind: kind.raw(), pid: 0, flock: false }
    }

    /// Takes a lock that the bricks permit to keep.
    fn locked_once(locks: &KeptLocks, now: Instant) {
        let wanted = lock(LockType::Write, 5);
        let LockRoute::Bricks(None, asking) = locks.ask(GFID, &wanted, now) else { panic!("the bricks must be asked") };
        locks.granted(&asking, &wanted, &file());
    }

    fn is_alone(locks: &KeptLocks, lock: &Lock, now: Instant) -> bool {
        matches!(locks.ask(GFID, lock, now), LockRoute::Alone)
    }

    #[test]
    fn one_process_that_locks_again_and_again_asks_once() {
        let (locks, now) = (KeptLocks::default(), Instant::now());
        locked_once(&locks, now);
        for _ in 0..3 {
            assert!(is_alone(&locks, &lock(LockType::Unlock, 5), now));
            assert!(is_alone(&locks, &lock(LockType::Write, 5), now));
        }
    }

    #[test]
    fn another_lock_comes_after_the_one_given_back() {
        let (locks, now) = (KeptLocks::default(), Instant::now());
        for other in [lock(LockType::Write, 6), lock(LockType::Read, 5), Lock { end: 8, ..lock(LockType::Write, 5) }] {
            locked_once(&locks, now);
            assert!(is_alone(&locks, &lock(LockType::Unlock, 5), now));
            let LockRoute::Bricks(given_back, _) = locks.ask(GFID, &other, now) else { panic!("{other:?}") };
            assert_eq!(given_back.map(|unlock| unlock.last.lock), Some(lock(LockType::Write, 5)));
        }
    }

    #[test]
    fn nothing_is_put_off_while_this_mount_waits_for_a_lock() {
        let (locks, now) = (KeptLocks::default(), Instant::now());
        locked_once(&locks, now);
        let waiting = locks.ask(GFID, &lock(LockType::Write, 6), now);
        assert!(matches!(&waiting, LockRoute::Bricks(None, _)));
        assert!(!is_alone(&locks, &lock(LockType::Unlock, 5), now));
    }

    #[test]
    fn a_recall_takes_what_was_given_back_and_stops_the_next() {
        let (locks, now) = (KeptLocks::default(), Instant::now());
        locked_once(&locks, now);
        assert!(locks.recall(GFID, now).is_none(), "it is held");
        assert!(!is_alone(&locks, &lock(LockType::Unlock, 5), now));
        locked_once(&locks, now);
        assert!(!is_alone(&locks, &lock(LockType::Unlock, 5), now), "others take turns");
        let later = now + 2 * REST;
        locked_once(&locks, later);
        assert!(is_alone(&locks, &lock(LockType::Unlock, 5), later));
        assert!(locks.recall(GFID, later).is_some());
    }

    #[test]
    fn a_lock_that_no_process_takes_again_soon_goes_back_and_the_next_one_comes_after_it() {
        let (locks, now) = (KeptLocks::default(), Instant::now());
        locked_once(&locks, now);
        assert!(is_alone(&locks, &lock(LockType::Unlock, 5), now));
        assert_eq!(locks.sweep(now + UNUSED_FOR / 2, false).0.len(), 0);
        let due = locks.sweep(now + UNUSED_FOR, false).0;
        assert_eq!(due.len(), 1);
        assert!(matches!(locks.ask(GFID, &lock(LockType::Write, 5), now), LockRoute::Later));
        drop(due);
        assert!(matches!(locks.ask(GFID, &lock(LockType::Write, 5), now), LockRoute::Bricks(None, _)));
    }

    #[test]
    fn no_lock_overtakes_the_unlock_that_a_recall_or_another_request_sends() {
        let (locks, now) = (KeptLocks::default(), Instant::now());
        let must_wait = || matches!(locks.ask(GFID, &lock(LockType::Write, 5), now), LockRoute::Later);
        locked_once(&locks, now);
        assert!(is_alone(&locks, &lock(LockType::Unlock, 5), now));
        let other = locks.ask(GFID, &lock(LockType::Write, 6), now);
        assert!(must_wait());
        drop(other);
        locked_once(&locks, now);
        assert!(is_alone(&locks, &lock(LockType::Unlock, 5), now));
        let unlock = locks.recall(GFID, now);
        assert!(must_wait());
        drop(unlock);
        assert!(!must_wait());
    }

    #[test]
    fn the_permission_ends() {
        let (locks, now) = (KeptLocks::default(), Instant::now());
        locked_once(&locks, now);
        assert!(is_alone(&locks, &lock(LockType::Unlock, 5), now));
        assert_eq!(locks.sweep(now, false).0.len(), 0);
        assert_eq!(locks.sweep(now + PROMISED_FOR, false).0.len(), 1);
        assert!(!locks.sweep(now + 2 * PROMISED_FOR, false).1);
        locked_once(&locks, now);
        assert!(is_alone(&locks, &lock(LockType::Unlock, 5), now));
        assert_eq!(locks.sweep(now, true).0.len(), 1, "a connection has ended");
    }

    #[test]
    fn a_closed_file_leaves_nothing() {
        let (locks, now) = (KeptLocks::default(), Instant::now());
        locked_once(&locks, now);
        assert!(is_alone(&locks, &lock(LockType::Unlock, 5), now));
        locks.forget_owner(GFID, OwnerId(5));
        assert!(locks.recall(GFID, now).is_none());
    }
}
