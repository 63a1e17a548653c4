//! Changes that are still on their way to the disk when the brick gives their client up.
//!
//! The client's locks pass on at once, but a system call cannot be taken back. So other requests on the same inodes wait
//! for it. Otherwise it could land on top of the next owner's changes, or after a heal has found the copies equal.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use mortar_types::{ClientId, Gfid, Request};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The inodes that a request names; a missing one is [`Gfid::NULL`].
type Inodes = [Gfid; 2];

#[derive(Default)]
pub(super) struct Orphans {
    /// All changes that run, by a number that is unique among them.
    running: Mutex<BTreeMap<u64, RunningChange>>,
    /// How many of them are orphans.
    count: AtomicUsize,
    ended: Notify,
}

struct RunningChange {
    client: ClientId,
    inodes: Inodes,
    is_orphan: bool,
}

/// A change runs until this is dropped.
pub(super) struct ChangeGuard<'a>(&'a Orphans, u64);

impl Orphans {
    pub(super) fn begin(&self, client: ClientId, request: &mut Request) -> ChangeGuard<'_> {
        let (inodes, mut running) = (inodes_of(request), self.running.lock());
        let number = running.last_key_value().map_or(0, |(last, _)| last + 1);
        running.insert(number, RunningChange { client, inodes, is_orphan: false });
        ChangeGuard(self, number)
    }

    /// Makes orphans of a client's changes. Call it when no further one can begin, and before its locks pass on.
    pub(super) fn give_up(&self, client: ClientId) {
        for change in self.running.lock().values_mut().filter(|change| change.client == client && !change.is_orphan) {
            change.is_orphan = true;
            self.count.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Waits until no orphan changes an inode of the request.
    pub(super) async fn wait(&self, request: &mut Request) {
        while self.count.load(Ordering::SeqCst) > 0 {
            let (ended, inodes) = (self.ended.notified(), inodes_of(request));
            let is_in_way = |change: &RunningChange| {
                change.is_orphan && inodes.iter().any(|gfid| !gfid.is_null() && change.inodes.contains(gfid))
            };
            if !self.running.lock().values().any(is_in_way) {
                return;
            }
            cov_mark::hit!(request_waits_for_an_orphan);
            ended.await;
        }
    }
}

impl Drop for ChangeGuard<'_> {
    fn drop(&mut self) {
        let Self(orphans, number) = self;
        let change = orphans.running.lock().remove(number);
        if change.is_some_and(|change| change.is_orphan) {
            orphans.count.fetch_sub(1, Ordering::SeqCst);
            orphans.ended.notify_waiters();
        }
    }
}

fn inodes_of(request: &mut Request) -> Inodes {
    let mut inodes = [Gfid::NULL; 2];
    request.for_each_gfid(|gfid| inodes = [inodes[1], *gfid]);
    inodes
}
