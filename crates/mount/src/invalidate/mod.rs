//! News from the volume for the kernel's caches: what other clients changed is forgotten here at once.
//!
//! The other client's change is answered when the kernel has forgotten ([`RecallGuard`]). For names and pages the kernel takes
//! locks, which it also holds while a request of this mount in the same directory or file is under way. That request may itself
//! wait for the other client. So the kernel is asked only for names that it may believe, of which there are none where several clients
//! change names ([`NodeTable::is_shared`](crate::nodes::NodeTable::is_shared)), and only for pages that it may have. It is told on threads
//! of their own, and where a request is in the way, the answer does not wait for its end. Attributes need no lock, and are forgotten first.

mod names;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mortar_types::{Errno, Gfid, RecallGuard, Recalled, Upcall, UpcallSink};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::names::{Doubt, TAKEN_WITHIN, Way};
use crate::bridge::Bridge;
use crate::caches::late_names::Forgetting;
use crate::kernel::device::Device;
use crate::nodes::{NodeId, Place};

/// `UP_*` of GlusterFS's `upcall-utils.h`.
mod up {
    pub(super) const NLINK: u32 = 0x1;
    pub(super) const SIZE: u32 = 0x8;
    pub(super) const TIMES: u32 = 0x10;
    pub(super) const RENAME: u32 = 0x80;
    pub(super) const EXPLICIT_LOOKUP: u32 = 0x1000;
}

/// Orders under way at once; a burst of more is cheaper answered by forgetting everything.
const ORDERS_MAX: usize = 4096;
/// Threads that may wait for the kernel's locks at a time. The mount needs others for its own work.
const THREADS_MAX: usize = 64;
/// How often it is looked whether a request of this mount is in the way.
const LOOK: Duration = Duration::from_millis(1);
/// A request that changes nothing in a directory may leave it unlocked: it is in the way only when forgetting takes so long.
const HELD_AFTER: Duration = Duration::from_millis(5);
/// A request in another directory is in the way when a process waits for it that holds this one: to remove a directory, the kernel locks
/// that and the one that it is in. Which processes wait for which cannot be seen from here, but such a circle would last for ever, and
/// forgetting a name hardly ever takes as long as this.
const HELD_BEHIND_AFTER: Duration = Duration::from_millis(50);

/// Hears the volume.
pub struct Invalidator {
    device: Arc<Device>,
    /// Its session keeps it, and the bridge keeps the volume that keeps this.
    bridge: Weak<Bridge>,
    load: Arc<Mutex<Load>>,
    threads: Arc<Semaphore>,
    /// The mount's: a volume may tell of changes from any thread.
    runtime: Handle,
    /// The kernel can doubt a name without dropping it.
    expires: bool,
}

/// Orders that are not done yet.
#[derive(Default)]
struct Load {
    under_way: usize,
    /// Those that found no room.
    overflow: Vec<RecallGuard>,
}

impl Load {
    /// Whether the order may begin; otherwise its answer waits until everything is forgotten.
    fn begin(&mut self, release: &RecallGuard) -> bool {
        if self.under_way >= ORDERS_MAX {
            self.overflow.push(release.clone());
            return false;
        }
        self.under_way += 1;
        true
    }

    /// An order has ended. The answers that wait for everything to be forgotten, which is then the caller's next order.
    fn end(&mut self) -> Option<Vec<RecallGuard>> {
        if self.overflow.is_empty() {
            self.under_way -= 1;
            return None;
        }
        Some(std::mem::take(&mut self.overflow))
    }
}

impl Invalidator {
    pub fn new(device: Arc<Device>, bridge: &Arc<Bridge>, expires: bool) -> Arc<Self> {
        let (threads, runtime) = (Arc::new(Semaphore::new(THREADS_MAX)), Handle::current());
        Arc::new(Self { device, bridge: Arc::downgrade(bridge), load: Arc::default(), threads, runtime, expires })
    }

    fn forget(&self, what: Arc<[Recalled]>, release: RecallGuard) {
        let Some(bridge) = self.bridge.upgrade() else { return };
        what.iter().for_each(|recalled| bridge.memory().recall(recalled));
        let wants_lock = |recalled: &&Recalled| recalled.flags & Recalled::LOCKS != 0;
        if let Some(recalled) = what.iter().find(wants_lock) {
            let gfid = recalled.gfid;
            self.runtime.spawn(async move {
                bridge.recall_lock(gfid).await;
                drop(release);
            });
            return;
        }
        if !self.load.lock().begin(&release) {
            return;
        }
        let (device, load, threads) = (Arc::clone(&self.device), Arc::clone(&self.load), Arc::clone(&self.threads));
        let expires = self.expires;
        self.runtime.spawn(async move {
            if what.iter().any(Recalled::is_everything) {
                bridge.recall_locks().await;
            }
            let order = Order::new(&device, &bridge, &what, expires);
            order.perform(&device, &bridge, &threads).await;
            order.leave_behind(&bridge, &what);
            drop(release);
            loop {
                let Some(releases) = ({ load.lock().end() }) else { return };
                let everything = Order::new(&device, &bridge, &[Recalled::everything()], expires);
                everything.perform(&device, &bridge, &threads).await;
                drop(releases);
            }
        });
    }
}

impl UpcallSink for Invalidator {
    fn upcall(&self, upcall: Upcall) {
        match upcall {
            Upcall::Recall { what, release, .. } => self.forget(what, release),
            Upcall::CacheInvalidation { gfid, flags, parent, old_parent, .. } => {
                let parents = [parent.gfid, old_parent.gfid].into_iter().filter(|gfid| !gfid.is_null());
                let parents = parents.map(|gfid| Recalled { gfid, flags: up::TIMES, name: None });
                let what = std::iter::once(Recalled { gfid, flags, name: None }).chain(parents).collect();
                self.forget(what, RecallGuard::default());
            }
            Upcall::Down => tracing::warn!("the volume is not available"),
            Upcall::Up => tracing::info!("the volume is available"),
            // Locks and leases are matters between layers below.
            Upcall::InodelkContention { .. } | Upcall::EntrylkContention { .. } | Upcall::RecallLease { .. } => {}
        }
    }
}

/// What the kernel forgets only when it has locked an inode: its pages, or a name in it.
struct Step {
    inode: Gfid,
    node: NodeId,
    name: Option<(Bytes, Way)>,
}

impl Step {
    fn drop_name(inode: Gfid, node: NodeId, name: Bytes) -> Self {
        Self { inode, node, name: Some((name, Way::Drop)) }
    }
}

/// What is left of a recall when the attributes are forgotten. Several threads may take steps of it.
struct Order {
    bridge: Weak<Bridge>,
    steps: Vec<Step>,
    taken: AtomicUsize,
    forgetting: Arc<Forgetting>,
}

impl Order {
    /// Has the kernel forget the attributes.
    fn new(device: &Device, bridge: &Arc<Bridge>, what: &[Recalled], expires: bool) -> Arc<Self> {
        let mut steps = Vec::new();
        for recalled in what {
            if recalled.is_everything() {
                for (node, name) in bridge.memory().missing.take() {
                    let inode = bridge.nodes().gfid(node);
                    steps.extend(inode.map(|inode| Step::drop_name(inode, node, name)));
                }
                for gfid in bridge.nodes().gfids() {
                    let recalled = Recalled { gfid, flags: up::SIZE | Recalled::FORGET, name: None };
                    Self::forget(device, bridge, &recalled, expires, &mut steps);
                }
            } else {
                Self::forget(device, bridge, recalled, expires, &mut steps);
            }
        }
        Self::of(Arc::downgrade(bridge), steps)
    }

    fn of(bridge: Weak<Bridge>, steps: Vec<Step>) -> Arc<Self> {
        Arc::new(Self { bridge, steps, taken: AtomicUsize::new(0), forgetting: Arc::default() })
    }

    /// Lets the names of [`Way::ExpireTwice`] expire again in a while. Nobody waits for that.
    fn repeat_later(&self, device: &Arc<Device>, threads: &Arc<Semaphore>) {
        let again = |step: &Step| match &step.name {
            Some((name, Way::ExpireTwice)) => Some(Step { name: Some((name.clone(), Way::Expire)), ..*step }),
            _ => None,
        };
        let steps: Vec<Step> = self.steps.iter().filter_map(again).collect();
        if steps.is_empty() {
            return;
        }
        let (order, device, threads) = (Self::of(self.bridge.clone(), steps), Arc::clone(device), Arc::clone(threads));
        tokio::spawn(async move {
            tokio::time::sleep(TAKEN_WITHIN).await;
            order.perform_apart(device, threads, None).await;
        });
    }

    /// Takes all steps that are left, on `thread` or on the next one that is free.
    async fn perform_apart(
        self: Arc<Self>,
        device: Arc<Device>,
        threads: Arc<Semaphore>,
        thread: Option<OwnedSemaphorePermit>,
    ) {
        // The semaphore is never closed.
        let _thread = if thread.is_some() { thread } else { threads.acquire_owned().await.ok() };
        let _ = tokio::task::spawn_blocking(move || self.take_steps(&device, &AtomicUsize::new(0))).await;
    }

    fn forget(device: &Device, bridge: &Bridge, recalled: &Recalled, expires: bool, steps: &mut Vec<Step>) {
        let (nodes, missing, now) = (bridge.nodes(), &bridge.memory().missing, Instant::now());
        let Some(node) = nodes.find(recalled.gfid) else { return };
        nodes.recall_listing(node);
        // A negative offset means the attributes alone.
        let is_unknown = device.invalidate_inode(node.0, -1, 0) == Err(Errno::ENOENT);
        if recalled.flags & (up::SIZE | up::TIMES | Recalled::FORGET) != 0 && nodes.drops_pages(node) {
            steps.push(Step { inode: recalled.gfid, node, name: None });
        }
        // Before the missing names are looked at: a lookup either has its name among them, or finds the directory shared.
        let becomes_shared = recalled.name.is_some() && nodes.share(node, now);
        if let Some(name) = &recalled.name {
            let place = Place { parent: node, name: name.clone() };
            if nodes.believes(&place, now) || missing.contains(&place) {
                steps.push(Step::drop_name(recalled.gfid, node, place.name));
            }
        }
        if becomes_shared || recalled.is_forgotten() {
            let missing = missing.names_in(node).into_iter();
            steps.extend(missing.map(|name| Step::drop_name(recalled.gfid, node, name)));
        }
        // The kernel does not know the node: it has dropped it, or is about to take it from an answer that it has just
        // received. Then it holds the directory, and forgetting the name waits for that.
        let doubt = match recalled.flags {
            flags if is_unknown || flags & up::RENAME != 0 => Doubt::Gone,
            flags if flags & up::NLINK != 0 => Doubt::Links,
            flags if flags & (Recalled::FORGET | up::EXPLICIT_LOOKUP) != 0 => Doubt::Unwatched,
            _ => return,
        };
        for place in nodes.believed_names(node, now) {
            let (Some(parent), Some(told)) = (nodes.gfid(place.parent), nodes.told_at(&place)) else { continue };
            let way = Way::of(doubt, now.saturating_duration_since(told), expires);
            steps.push(Step { inode: parent, node: place.parent, name: Some((place.name, way)) });
        }
    }

    /// Ends when every step is done, or waits for nothing but requests of this mount.
    async fn perform(self: &Arc<Self>, device: &Arc<Device>, bridge: &Bridge, threads: &Arc<Semaphore>) {
        self.repeat_later(device, threads);
        let directories = &bridge.memory().directories;
        while let Some(left) = self.steps.get(self.taken.load(Ordering::Relaxed)..).filter(|left| !left.is_empty()) {
            let thread = Arc::clone(threads).try_acquire_owned().ok();
            if thread.is_none() || left.iter().all(|step| directories.is_changing(step.inode)) {
                tokio::spawn(Arc::clone(self).perform_apart(Arc::clone(device), Arc::clone(threads), thread));
                return;
            }
            // Beyond all steps until the thread has taken one: another thread may be held up at the first.
            let at = Arc::new(AtomicUsize::new(usize::MAX));
            let (order, device) = (Arc::clone(self), Arc::clone(device));
            let own = Arc::clone(&at);
            let steps = tokio::task::spawn_blocking(move || {
                order.take_steps(&device, &own);
                drop(thread);
            });
            tokio::select! {
                // It has taken all that were left.
                _ = steps => return,
                // Its thread stays behind, and another one takes the other steps.
                () = self.is_held_up(&at, bridge) => {}
            }
        }
    }

    /// The recall is about to be answered. Threads that still wait for the kernel keep the order until they end.
    fn leave_behind(self: Arc<Self>, bridge: &Bridge, what: &[Recalled]) {
        if Arc::strong_count(&self) == 1 {
            return;
        }
        let (nodes, now) = (bridge.nodes(), Instant::now());
        let renamed = what.iter().filter(|recalled| recalled.flags & (up::NLINK | up::RENAME) != 0);
        for node in renamed.filter_map(|recalled| nodes.find(recalled.gfid)) {
            if !nodes.believed_names(node, now).is_empty() {
                bridge.memory().late_names.note(node, &self.forgetting);
            }
        }
    }

    /// `at`: where the thread is, for [`Self::is_held_up`].
    fn take_steps(&self, device: &Device, at: &AtomicUsize) {
        loop {
            let next = self.taken.fetch_add(1, Ordering::Relaxed);
            let Some(Step { node, name, .. }) = self.steps.get(next) else { return };
            at.store(next, Ordering::Relaxed);
            // The kernel answers ENOENT for what it has already dropped.
            let Some((name, way)) = name else {
                let _ = device.invalidate_inode(node.0, 0, 0);
                continue;
            };
            let Some(bridge) = self.bridge.upgrade() else { return };
            let _ = match way {
                Way::DropUnlessMounted if bridge.memory().submounts.names().contains(&name[..]) => continue,
                Way::Drop | Way::DropUnlessMounted => device.invalidate_entry(node.0, name),
                Way::Expire | Way::ExpireTwice => device.expire_entry(node.0, name),
            };
            bridge.nodes().invalidated(*node, name);
        }
    }

    /// Returns when the step that a thread is at waits for a request of this mount.
    async fn is_held_up(&self, at: &AtomicUsize, bridge: &Bridge) {
        let (mut step, mut since) = (at.load(Ordering::Relaxed), Instant::now());
        loop {
            tokio::time::sleep(LOOK).await;
            let now = at.load(Ordering::Relaxed);
            if now != step {
                (step, since) = (now, Instant::now());
            }
            let Some(Step { inode, .. }) = self.steps.get(step) else { continue };
            let directories = &bridge.memory().directories;
            let is_held = since.elapsed() >= HELD_AFTER && directories.may_be_held(*inode);
            let is_held_behind = since.elapsed() >= HELD_BEHIND_AFTER && directories.are_used();
            if directories.is_changing(*inode) || is_held || is_held_behind {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_without_room_are_answered_by_forgetting_everything_once() {
        let (mut load, release) = (Load::default(), RecallGuard::default());
        assert!((0..ORDERS_MAX).all(|_| load.begin(&release)));
        assert!(!load.begin(&release) && !load.begin(&release));
        assert_eq!(load.end().map(|releases| releases.len()), Some(2));
        assert!(load.end().is_none());
        assert!(load.begin(&release));
    }
}
