//! The layer's current subvolumes, and the upcalls that it sends when they go up or down.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use mortar_types::{Fd, Gfid, RecallGuard, Recalled, Request, Upcall, UpcallSink};
use parking_lot::Mutex;

use crate::state::subvols::{Subvol, Subvols};

/// Marks the layer's own fds. Numbers without it come from the only subvolume: while there was one, its fds were
/// handed through.
pub(crate) const OWN: i64 = 1 << 61;

/// Whether the layer gave the fd out itself.
pub(crate) const fn is_own(fd: Fd) -> bool {
    fd.0 > 0 && fd.0 & OWN != 0
}

/// The subvolumes of the layer, which a change of the volume replaces while it is mounted.
pub(crate) struct Members {
    /// A request under way keeps the set that it began with.
    set: ArcSwap<Subvols>,
    /// Increases when cached layouts become stale: the set of subvolumes changed, or a subvolume came back.
    generation: AtomicU64,
    /// The layer is gone, and only its background tasks are left.
    pub(crate) is_retired: AtomicBool,
    /// The only subvolume, if there was only one at first: its fds were handed through.
    pub(crate) only: OnceLock<Arc<Subvol>>,
    above: ArcSwapOption<Sink>,
}

impl Members {
    pub(crate) fn new(set: Subvols) -> Self {
        let only = OnceLock::new();
        if set.len() == 1
            && let Some((_, one)) = set.iter().next()
        {
            let _ = only.set(Arc::clone(one));
        }
        Self {
            set: ArcSwap::from_pointee(set),
            generation: AtomicU64::new(1),
            is_retired: AtomicBool::new(false),
            only,
            above: ArcSwapOption::empty(),
        }
    }

    pub(crate) fn replace(&self, set: Subvols) {
        self.set.store(Arc::new(set));
        self.outdate();
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Invalidates all cached directories.
    fn outdate(&self) {
        self.generation.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn set(&self) -> Arc<Subvols> {
        self.set.load_full()
    }

    /// The subvolume to which the request can be passed unchanged. `None` if there are several subvolumes, if the only
    /// one was replaced, if the request has an fd of this layer, or if it is a STATFS, which shows limits.
    pub(crate) fn hands_through<'s>(&self, set: &'s Subvols, request: &Request) -> Option<&'s Arc<Subvol>> {
        if set.len() != 1 || matches!(request, Request::Statfs(_)) {
            return None;
        }
        let (_, first) = set.iter().next()?;
        let same = self.only.get().is_some_and(|only| Arc::ptr_eq(only, first));
        let own = request.fd().is_some_and(is_own);
        (same && !own).then_some(first)
    }

    /// Tells the caches above that a repair has changed what a name leads to. Bricks recall nothing from the client
    /// that makes a change.
    pub(crate) fn recall(&self, parent: Gfid, name: &Bytes) {
        let what = [Recalled { gfid: parent, flags: Recalled::TIMES, name: Some(name.clone()) }].into();
        self.upcall(Upcall::Recall { id: 0, what, release: RecallGuard::default() });
    }

    fn upcall(&self, upcall: Upcall) {
        if let Some(sink) = self.above.load_full() {
            sink.0.upcall(upcall);
        }
    }
}

/// Listens to the subvolumes.
pub(crate) struct Events {
    pub(crate) members: Arc<Members>,
    pub(crate) upwards: Arc<Upwards>,
}

impl Events {
    /// Listens to a subvolume from now on.
    pub(crate) fn follow(self: &Arc<Self>, subvol: &Arc<Subvol>) {
        let sink = ChildSink { events: Arc::downgrade(self), subvol: Arc::downgrade(subvol) };
        subvol.fops.subscribe(Arc::new(sink));
        // The subvolume may have gone up or down before the subscription.
        subvol.set_up(subvol.fops.is_up());
        self.upwards.tell();
    }

    fn child_event(&self, subvol: &Subvol, up: bool) {
        if subvol.set_up(up) && up {
            // Directories may have changed while it was away.
            self.members.outdate();
        }
        self.upwards.tell();
        self.upwards.members.upcall(Upcall::BricksChanged);
    }
}

struct ChildSink {
    events: Weak<Events>,
    subvol: Weak<Subvol>,
}

impl UpcallSink for ChildSink {
    fn upcall(&self, upcall: Upcall) {
        let (Some(events), Some(subvol)) = (self.events.upgrade(), self.subvol.upgrade()) else { return };
        match upcall {
            Upcall::Up => events.child_event(&subvol, true),
            Upcall::Down => events.child_event(&subvol, false),
            other => events.upwards.members.upcall(other),
        }
    }
}

struct Sink(Arc<dyn UpcallSink>);

/// Reports to the layer above.
pub(crate) struct Upwards {
    members: Arc<Members>,
    /// Whether the layer was reported as up. Held while reporting, so that Up and Down arrive in order.
    told_up: Mutex<bool>,
}

impl Upwards {
    pub(crate) fn new(members: Arc<Members>) -> Self {
        let told_up = Mutex::new(members.set().any_up());
        Self { members, told_up }
    }

    pub(crate) fn connect(&self, sink: Arc<dyn UpcallSink>) {
        self.members.above.store(Some(Arc::new(Sink(sink))));
    }

    /// Sends Up when the first subvolume is up, and Down when the last one is down.
    pub(crate) fn tell(&self) {
        let mut told = self.told_up.lock();
        let up = self.members.set().any_up();
        if *told == up {
            return;
        }
        *told = up;
        self.members.upcall(if up { Upcall::Up } else { Upcall::Down });
    }
}
