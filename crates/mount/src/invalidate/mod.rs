//! Handles the volume's upcalls: invalidates what other clients have changed in the kernel's caches.
//!
//! The other client's change is answered once the kernel has invalidated ([`RecallGuard`]). To invalidate names and
//! pages the kernel takes locks, which it also holds while a request of this mount in the same directory or file is in
//! progress. That request may itself wait for the other client. So the mount invalidates only pages and names that the
//! kernel may have cached; it caches no names of shared directories
//! ([`NodeTable::is_shared`](crate::nodes::NodeTable::is_shared)). The notifications run on separate threads, and if a
//! request of this mount blocks one, the recall is answered without waiting for it. Attributes need no lock, and are
//! invalidated first. A request for them, an open and a lock then wait until the pages are dropped.

mod lock_files;
mod names;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mortar_types::{Errno, Gfid, RecallGuard, Recalled, Upcall, UpcallSink};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::lock_files::LockFiles;
use self::names::{Doubt, NameInvalidation, TAKEN_WITHIN};
use crate::bridge::Bridge;
use crate::caches::late_names::Forgetting;
use crate::kernel::device::Device;
use crate::nodes::{NameInDirectory, NodeId};

/// `UP_*` of GlusterFS's `upcall-utils.h`.
mod up {
    pub(super) const NLINK: u32 = 0x1;
    pub(super) const OWN: u32 = 0x4;
    pub(super) const SIZE: u32 = 0x8;
    pub(super) const TIMES: u32 = 0x10;
    pub(super) const RENAME: u32 = 0x80;
    pub(super) const EXPLICIT_LOOKUP: u32 = 0x1000;
}

/// The most orders in progress at a time. In a larger burst it is cheaper to invalidate everything.
const ORDERS_MAX: usize = 4096;
/// Threads that may wait for the kernel's locks at a time. The mount needs others for its own work.
const THREADS_MAX: usize = 64;
/// How often an order checks whether a request of this mount blocks it.
const LOOK: Duration = Duration::from_millis(1);
/// A request that changes nothing in a directory may leave it unlocked, so it counts as blocking a step only when the
/// step takes this long.
const HELD_AFTER: Duration = Duration::from_millis(5);
/// After this long, a request in any directory counts as blocking a name. A process that holds the step's directory may
/// wait for that request: to remove a directory, the kernel locks both it and its parent. The mount cannot see which
/// process waits for which, but such a deadlock would last for ever, and invalidating a name hardly ever takes this
/// long.
const HELD_BEHIND_AFTER: Duration = Duration::from_millis(50);

/// Receives the volume's upcalls.
pub struct Invalidator {
    device: Arc<Device>,
    /// Weak, because the bridge owns the volume, and the volume owns this sink.
    bridge: Weak<Bridge>,
    load: Arc<Mutex<Load>>,
    threads: Arc<Semaphore>,
    lock_files: LockFiles,
    /// The mount's runtime. Upcalls may arrive on any thread.
    runtime: Handle,
    /// Whether the kernel can expire a name without dropping it.
    expires: bool,
}

/// Orders that are not done yet.
#[derive(Default)]
struct Load {
    under_way: usize,
    /// The recalls that arrived while [`ORDERS_MAX`] orders were in progress.
    overflow: Vec<RecallGuard>,
}

impl Load {
    /// Returns true if the order may begin. Otherwise its recall is answered after everything has been invalidated.
    fn begin(&mut self, release: &RecallGuard) -> bool {
        if self.under_way >= ORDERS_MAX {
            self.overflow.push(release.clone());
            return false;
        }
        self.under_way += 1;
        true
    }

    /// Ends an order. If recalls have overflowed, returns their guards: the caller must then invalidate everything, as
    /// its next order.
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
        let (bridge, lock_files) = (Arc::downgrade(bridge), LockFiles::new(Arc::clone(&device), runtime.clone()));
        Arc::new(Self { device, bridge, load: Arc::default(), threads, lock_files, runtime, expires })
    }

    /// While bricks are away, the root's attributes are answered from memory, and no brick recalls those.
    fn forget_root(&self) {
        self.forget([Recalled { gfid: Gfid::ROOT, flags: up::TIMES, name: None }].into(), RecallGuard::default());
    }

    fn forget(&self, what: Arc<[Recalled]>, release: RecallGuard) {
        let Some(bridge) = self.bridge.upgrade() else { return };
        what.iter().for_each(|recalled| bridge.memory().recall(recalled));
        for recalled in what.iter().filter(|recalled| recalled.flags & up::NLINK != 0) {
            self.lock_files.follow(&bridge, recalled.gfid);
        }
        if !self.load.lock().begin(&release) {
            return;
        }
        let (device, load, threads) = (Arc::clone(&self.device), Arc::clone(&self.load), Arc::clone(&self.threads));
        let expires = self.expires;
        self.runtime.spawn(async move {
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
            Upcall::Up => {
                tracing::info!("the volume is available");
                self.forget_root();
            }
            Upcall::BricksChanged => self.forget_root(),
            // The layers below handle these.
            Upcall::InodelkContention { .. }
            | Upcall::EntrylkContention { .. }
            | Upcall::RecallLease { .. }
            | Upcall::Silent { .. }
            | Upcall::Backlog { .. } => {}
        }
    }
}

/// An invalidation that may have to wait for the kernel, mostly for its lock of an inode.
struct Step {
    inode: Gfid,
    node: NodeId,
    target: Target,
}

enum Target {
    /// Those of an inode that the kernel has dropped, or is about to create from an answer that it has just received.
    /// The step waits for the inode or its FORGET, but not beyond `until`.
    Attributes {
        until: Instant,
    },
    /// They count as stale until the step takes the result of [`crate::nodes::NodeTable::drops_pages`] out.
    Pages(Mutex<Option<Arc<()>>>),
    Name(Bytes, NameInvalidation),
}

impl Step {
    fn drop_name(inode: Gfid, node: NodeId, name: Bytes) -> Self {
        Self { inode, node, target: Target::Name(name, NameInvalidation::Drop) }
    }

    /// Blocks. The kernel answers ENOENT for what it has already dropped.
    fn take(&self, device: &Device, bridge: &Bridge) {
        let (nodes, node) = (bridge.nodes(), self.node);
        match &self.target {
            Target::Attributes { until } => {
                while device.invalidate_inode(node.0, -1, 0) == Err(Errno::ENOENT)
                    && nodes.gfid(node) == Some(self.inode)
                    && Instant::now() < *until
                {
                    std::thread::sleep(LOOK);
                }
            }
            Target::Pages(dropping) => {
                let _dropping = dropping.lock().take();
                // An open or a lock may have done it. Another drop would make the kernel ignore a size on its way.
                if nodes.is_dropping_pages(node) {
                    let _ = device.invalidate_inode(node.0, 0, 0);
                }
            }
            Target::Name(name, way) => {
                let _ = match way {
                    NameInvalidation::DropUnlessMounted if bridge.memory().submounts.names().contains(&name[..]) => {
                        return;
                    }
                    NameInvalidation::Drop | NameInvalidation::DropUnlessMounted => {
                        device.invalidate_entry(node.0, name)
                    }
                    NameInvalidation::Expire | NameInvalidation::ExpireTwice => device.expire_entry(node.0, name),
                };
                nodes.invalidated(node, name);
            }
        }
    }
}

/// The steps of a recall that remain after the attributes are invalidated. Several threads may perform them.
struct Order {
    bridge: Weak<Bridge>,
    steps: Vec<Step>,
    taken: AtomicUsize,
    forgetting: Arc<Forgetting>,
}

impl Order {
    /// Invalidates the recalled attributes, and collects the remaining steps.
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

    /// Expires the names of [`NameInvalidation::ExpireTwice`] again after [`TAKEN_WITHIN`], in the background.
    fn repeat_later(&self, device: &Arc<Device>, threads: &Arc<Semaphore>) {
        let again = |step: &Step| match &step.target {
            Target::Name(name, NameInvalidation::ExpireTwice) => {
                Some(Step { target: Target::Name(name.clone(), NameInvalidation::Expire), ..*step })
            }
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
        nodes.with_size(node, |size| size.recall(now));
        // A negative offset means the attributes alone.
        if device.invalidate_inode(node.0, -1, 0) == Err(Errno::ENOENT) {
            steps.push(Step { inode: recalled.gfid, node, target: Target::Attributes { until: now + TAKEN_WITHIN } });
        }
        if recalled.flags & (up::SIZE | up::TIMES | Recalled::FORGET) != 0
            && let Some(dropping) = nodes.drops_pages(node)
        {
            steps.push(Step { inode: recalled.gfid, node, target: Target::Pages(Mutex::new(Some(dropping))) });
        }
        // Mark the directory before reading the missing names: a concurrent lookup either has its name among them, or
        // finds the directory shared.
        let becomes_shared = recalled.name.is_some() && nodes.share(node, now);
        if let Some(name) = &recalled.name {
            let place = NameInDirectory { parent: node, name: name.clone() };
            if let Some(told) = nodes.directory_told_at(&place).filter(|_| !missing.contains(&place)) {
                // A heal or a growth makes the directory on one more brick. One that goes is recalled by itself too.
                let way = NameInvalidation::of(Doubt::Unwatched, now.saturating_duration_since(told), expires);
                steps.push(Step { inode: recalled.gfid, node, target: Target::Name(place.name, way) });
            } else if nodes.believes(&place, now) || missing.contains(&place) {
                steps.push(Step::drop_name(recalled.gfid, node, place.name));
            }
        }
        if becomes_shared || recalled.is_forgotten() {
            let missing = missing.names_in(node).into_iter();
            steps.extend(missing.map(|name| Step::drop_name(recalled.gfid, node, name)));
        }
        let doubt = match recalled.flags {
            flags if flags & up::RENAME != 0 => Doubt::Gone,
            flags if flags & up::NLINK != 0 => Doubt::Links,
            flags if flags & (Recalled::FORGET | up::EXPLICIT_LOOKUP) != 0 => Doubt::Unwatched,
            // The kernel judges chmod(2) by the owner that it has cached. Only a lookup refreshes that before.
            flags if flags & up::OWN != 0 && expires => Doubt::Unwatched,
            _ => return,
        };
        for place in nodes.believed_names(node, now) {
            let (Some(parent), Some(told)) = (nodes.gfid(place.parent), nodes.told_at(&place)) else { continue };
            let way = NameInvalidation::of(doubt, now.saturating_duration_since(told), expires);
            steps.push(Step { inode: parent, node: place.parent, target: Target::Name(place.name, way) });
        }
    }

    /// Returns when every step is done or is blocked only by requests of this mount.
    async fn perform(self: &Arc<Self>, device: &Arc<Device>, bridge: &Bridge, threads: &Arc<Semaphore>) {
        self.repeat_later(device, threads);
        let directories = &bridge.memory().directories;
        while let Some(left) = self.steps.get(self.taken.load(Ordering::Relaxed)..).filter(|left| !left.is_empty()) {
            let thread = Arc::clone(threads).try_acquire_owned().ok();
            if thread.is_none() || left.iter().all(|step| directories.is_changing(step.inode)) {
                tokio::spawn(Arc::clone(self).perform_apart(Arc::clone(device), Arc::clone(threads), thread));
                return;
            }
            // `usize::MAX` until the thread has taken a step: another thread may be blocked at the first one.
            let at = Arc::new(AtomicUsize::new(usize::MAX));
            let (order, device) = (Arc::clone(self), Arc::clone(device));
            let own = Arc::clone(&at);
            let steps = tokio::task::spawn_blocking(move || {
                order.take_steps(&device, &own);
                drop(thread);
            });
            tokio::select! {
                // The thread has performed all remaining steps.
                _ = steps => return,
                // The thread stays blocked, and a new thread takes the remaining steps.
                () = self.is_held_up(&at, bridge) => {}
            }
        }
    }

    /// Called just before the recall is answered. If threads still wait for the kernel, records the files whose names
    /// are not dropped yet as late names. The record lasts until those threads end.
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

    /// Performs steps until none is left. Stores the index of the current one in `at`, for [`Self::is_held_up`].
    fn take_steps(&self, device: &Device, at: &AtomicUsize) {
        loop {
            let next = self.taken.fetch_add(1, Ordering::Relaxed);
            let Some(step) = self.steps.get(next) else { return };
            at.store(next, Ordering::Relaxed);
            let Some(bridge) = self.bridge.upgrade() else { return };
            step.take(device, &bridge);
        }
    }

    /// Returns when the step with the index `at` is blocked by a request of this mount.
    async fn is_held_up(&self, at: &AtomicUsize, bridge: &Bridge) {
        let (mut step, mut since) = (at.load(Ordering::Relaxed), Instant::now());
        loop {
            tokio::time::sleep(LOOK).await;
            let now = at.load(Ordering::Relaxed);
            if now != step {
                (step, since) = (now, Instant::now());
            }
            let Some(Step { inode, target, .. }) = self.steps.get(step) else { continue };
            let directories = &bridge.memory().directories;
            let is_held = since.elapsed() >= HELD_AFTER && directories.may_be_held(*inode);
            let is_name = matches!(target, Target::Name(..));
            let is_held_behind = is_name && since.elapsed() >= HELD_BEHIND_AFTER && directories.are_used();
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
