//! File locks that applications have released but the bricks still hold: a process that locks the same ranges again and
//! again, as databases do, sends no messages for that.
//!
//! The bricks always hold at least what each owner has. What they hold beyond it is *surplus*. They permit it when they
//! grant a lock ([`mortar_types::keys::LOCK_MAY_STAY`]) and recall it when another client asks. A request of this same
//! mount causes no recall. So the surplus in its range is released before it, and none arises while it is in flight.

mod ranges;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mortar_types::{Gfid, PROMISED_FOR};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::kernel::request::{Lock, OwnerId};
use crate::nodes::FileHandle;
use ranges::{KeptRange, KeptRanges};

/// How long nothing is kept after a recall: clients that take turns would only wait for each other's answers.
const REST: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct KeptOnInode {
    ranges: KeptRanges,
    /// The number of lock requests in flight to the bricks.
    asking: usize,
    /// Something has happened beside the request in flight, so its reply may not tell what the bricks hold.
    is_crossed: bool,
    recalled: Option<Instant>,
    /// The number of [`SurplusLocks`] in flight.
    settling: usize,
}

impl KeptOnInode {
    /// The surplus among ranges that are no longer kept.
    fn surplus<'a>(&mut self, locks: &'a KeptLocks, mut ranges: Vec<KeptRange>) -> Option<SurplusLocks<'a>> {
        ranges.retain(KeptRange::has_surplus);
        let gfid = ranges.first()?.file.gfid;
        self.settling += 1;
        Some(SurplusLocks { locks, gfid, ranges })
    }

    fn is_idle(&self, now: Instant) -> bool {
        let rests = self.recalled.is_some_and(|at| now < at + PROMISED_FOR);
        self.ranges.is_empty() && self.asking == 0 && !rests && self.settling == 0
    }
}

/// Surplus that the caller must release on the bricks. Until this is dropped, no lock request on the inode is sent: one
/// of the same owner that overtook the release would be undone by it.
#[derive(Debug)]
pub struct SurplusLocks<'a> {
    locks: &'a KeptLocks,
    gfid: Gfid,
    ranges: Vec<KeptRange>,
}

impl SurplusLocks<'_> {
    /// The unlocks and read locks to send.
    pub fn requests(&self) -> impl Iterator<Item = (&FileHandle, &Lock)> {
        self.ranges.iter().map(|range| (&*range.file, &range.lock))
    }
}

impl Drop for SurplusLocks<'_> {
    fn drop(&mut self) {
        if let Some(inode) = self.locks.inodes.lock().get_mut(&self.gfid) {
            inode.settling -= 1;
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
            inode.asking -= 1;
        }
    }
}

#[derive(Debug, Default)]
pub struct KeptLocks {
    inodes: Mutex<HashMap<Gfid, KeptOnInode>>,
    is_swept: AtomicBool,
    /// Notified each time that a [`SurplusLocks`] ends.
    settled: Notify,
}

impl KeptLocks {
    /// Locks or unlocks without a message, if that is possible. `held`: what the owner has in the range now.
    pub fn set_alone(&self, gfid: Gfid, lock: &Lock, held: &[Lock], now: Instant) -> bool {
        let mut inodes = self.inodes.lock();
        inodes.get_mut(&gfid).is_some_and(|inode| inode.asking == 0 && inode.ranges.set(lock, held, now))
    }

    /// Begins a request to the bricks. Returns the surplus to release before it, or `None` if the caller must
    /// [wait](Self::wait_settled) first.
    pub fn begin(&self, gfid: Gfid, lock: &Lock, now: Instant) -> Option<(Option<SurplusLocks<'_>>, Asking<'_>)> {
        let mut inodes = self.inodes.lock();
        let inode = inodes.entry(gfid).or_default();
        if inode.settling > 0 {
            return None;
        }
        inode.is_crossed = inode.asking > 0;
        inode.asking += 1;
        let in_way = inode.ranges.make_way(lock);
        Some((inode.surplus(self, in_way), Asking { locks: self, gfid, since: now }))
    }

    /// Records a lock that the bricks have granted with permission to keep it.
    pub fn granted(&self, asking: &Asking<'_>, lock: &Lock, file: &Arc<FileHandle>) {
        debug_assert_eq!(file.gfid, asking.gfid, "a lock is kept under the inode of its file");
        let mut inodes = self.inodes.lock();
        let Some(inode) = inodes.get_mut(&asking.gfid) else { return };
        // A recall that was sent after the permission may have overtaken it.
        if !inode.is_crossed && inode.recalled.is_none_or(|at| at + REST < asking.since) {
            inode.ranges.keep(lock, file, asking.since);
        }
    }

    /// For F_GETLK: returns the surplus of other owners, which the bricks would report as held.
    pub fn surplus_of_others(&self, gfid: Gfid, owner: OwnerId) -> Option<SurplusLocks<'_>> {
        let mut inodes = self.inodes.lock();
        let inode = inodes.get_mut(&gfid)?;
        let ranges = inode.ranges.take(|range| range.lock.owner != owner && range.has_surplus());
        inode.surplus(self, ranges)
    }

    /// Records that another client asks for a lock on the inode.
    pub fn recall(&self, gfid: Gfid, now: Instant) -> Option<SurplusLocks<'_>> {
        let mut inodes = self.inodes.lock();
        let inode = inodes.entry(gfid).or_default();
        inode.recalled = Some(now);
        let ranges = inode.ranges.take(|_| true);
        inode.surplus(self, ranges)
    }

    /// Waits until no surplus of the inode is in flight.
    pub async fn wait_settled(&self, gfid: Gfid) {
        loop {
            let settled = self.settled.notified();
            tokio::pin!(settled);
            settled.as_mut().enable();
            if self.inodes.lock().get(&gfid).is_none_or(|inode| inode.settling == 0) {
                return;
            }
            settled.await;
        }
    }

    /// Returns true if the caller must start a task that calls [`Self::sweep`] periodically until nothing is left.
    pub fn needs_sweeper(&self) -> bool {
        !self.is_swept.swap(true, Ordering::Relaxed)
    }

    /// Returns the surplus that is due, and whether more sweeps are needed. With `all` (a connection has ended), all of
    /// it is due.
    pub fn sweep(&self, now: Instant, all: bool) -> (Vec<SurplusLocks<'_>>, bool) {
        let mut inodes = self.inodes.lock();
        let mut due = Vec::new();
        inodes.retain(|_, inode| {
            inode.is_crossed |= all;
            let ranges = inode.ranges.take(|range| all || range.is_due(now));
            due.extend(inode.surplus(self, ranges));
            !inode.is_idle(now)
        });
        let more = !inodes.is_empty();
        self.is_swept.fetch_and(more, Ordering::Relaxed);
        (due, more)
    }
}
