//! What is remembered of a directory: whether other clients change it, and whether the kernel may keep its listing.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mortar_logic::listed::Listed;
use parking_lot::Mutex;

use super::{NodeId, NodeTable};
use crate::kernel::request::HandleId;

/// How long a directory counts as shared after another client has changed names in it. The kernel caches none of its
/// names in that time: more such changes are likely, and each would wait for the kernel to drop a name.
pub(super) const SHARED_FOR: Duration = Duration::from_secs(3);

/// Held by each open directory that uses the kernel's cached listing in one way.
#[derive(Debug)]
pub struct CacheUse;

/// The entries that one open directory has given the kernel, which may pass them on to the readers of others.
pub type SharedListed = Arc<Mutex<Listed>>;

/// The listing that the kernel caches for a directory.
///
/// The kernel joins listings wherever their offsets agree: it adds the entries of any reader to its listing, and once
/// that is complete, every reader goes on in it. A file that has moved between two listings would be missed or repeated.
/// So a listing may stay only if one open directory has given all of it, and no other one can go on in it.
#[derive(Debug, Default)]
pub(super) struct KernelListing {
    begun: Option<Instant>,
    /// Alive while an open directory may read the listing.
    readers: Weak<CacheUse>,
    /// Alive while an open directory that has added entries stays open.
    fillers: Weak<CacheUse>,
    origin: ListingOrigin,
    entries: Option<SharedListed>,
}

/// Who has given entries to the kernel since a listing last ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ListingOrigin {
    #[default]
    Nobody,
    /// One open directory, in one pass from the first entry on.
    One(HandleId),
    Mixed,
}

fn join(users: &mut Weak<CacheUse>) -> Arc<CacheUse> {
    let user = users.upgrade().unwrap_or_else(|| Arc::new(CacheUse));
    *users = Arc::downgrade(&user);
    user
}

impl NodeTable {
    /// Marks the directory as shared, because another client has changed names in it. Returns true if it was not
    /// shared.
    pub fn share(&self, id: NodeId, now: Instant) -> bool {
        let before = self.table.lock().node(id).and_then(|node| node.shared.replace(now));
        before.is_none_or(|shared| now.saturating_duration_since(shared) >= SHARED_FOR)
    }

    /// Whether other clients change names in the directory.
    pub fn is_shared(&self, id: NodeId, now: Instant) -> bool {
        let shared = self.table.lock().node(id).and_then(|node| node.shared);
        shared.is_some_and(|shared| now.saturating_duration_since(shared) < SHARED_FOR)
    }

    /// Whether the kernel has a listing of the directory that is younger than `age_max`. If not, records that a new
    /// listing begins now.
    pub fn was_listed(&self, id: NodeId, now: Instant, age_max: Duration) -> bool {
        let mut table = self.table.lock();
        let Some(node) = table.node(id) else { return false };
        let is_young = node.listing.begun.is_some_and(|at| now.saturating_duration_since(at) < age_max);
        if !is_young {
            node.listing.begun = Some(now);
        }
        is_young
    }

    /// Records that an open directory may read the kernel's listing, until the result is dropped.
    pub fn read_listing(&self, id: NodeId) -> Option<Arc<CacheUse>> {
        Some(join(&mut self.table.lock().node(id)?.listing.readers))
    }

    /// Records that the open directory `handle` adds entries to the kernel's listing, until the result is dropped.
    /// `from_start`: its entries, if it begins with the first one.
    pub fn fill_listing(&self, id: NodeId, handle: HandleId, from_start: Option<&SharedListed>) -> Arc<CacheUse> {
        let mut table = self.table.lock();
        let Some(listing) = table.node(id).map(|node| &mut node.listing) else { return Arc::new(CacheUse) };
        let undisturbed = if from_start.is_some() { ListingOrigin::Nobody } else { ListingOrigin::One(handle) };
        listing.origin = if listing.origin == undisturbed { ListingOrigin::One(handle) } else { ListingOrigin::Mixed };
        listing.entries = from_start.cloned().or_else(|| listing.entries.take());
        join(&mut listing.fillers)
    }

    /// Records that the open directory `handle` has given its last entry. Returns whether the kernel may keep its
    /// listing.
    pub fn end_listing(&self, id: NodeId, handle: HandleId) -> bool {
        let mut table = self.table.lock();
        let Some(listing) = table.node(id).map(|node| &mut node.listing) else { return false };
        let may_stay =
            std::mem::take(&mut listing.origin) == ListingOrigin::One(handle) && listing.readers.strong_count() == 1;
        listing.begun = listing.begun.filter(|_| may_stay);
        may_stay
    }

    /// The entries of the kernel's cached listing.
    pub fn cached_listing(&self, id: NodeId) -> Option<SharedListed> {
        self.table.lock().node(id)?.listing.entries.clone()
    }

    pub fn is_listing_being_filled(&self, id: NodeId) -> bool {
        self.table.lock().node(id).is_some_and(|node| node.listing.fillers.strong_count() > 0)
    }

    /// Records that the volume has opened the directory for this user and group.
    pub fn opened_for(&self, id: NodeId, caller: (u32, u32)) {
        if let Some(node) = self.table.lock().node(id) {
            node.opened_for = Some(caller);
        }
    }

    /// Whether the volume last opened the directory for this user and group, and so would again.
    pub fn would_open_for(&self, id: NodeId, caller: (u32, u32)) -> bool {
        self.table.lock().node(id).is_some_and(|node| node.opened_for == Some(caller))
    }

    /// Records that the directory has changed, so that the kernel's cached listing is not used again.
    pub fn recall_listing(&self, id: NodeId) {
        if let Some(node) = self.table.lock().node(id) {
            (node.listing.begun, node.opened_for, node.recalls) = (None, None, node.recalls.wrapping_add(1));
        }
    }

    /// How often [`Self::recall_listing`] was called. Read it before a listing begins, for [`Self::listed_since`].
    pub fn recalls(&self, id: NodeId) -> u32 {
        self.table.lock().node(id).map_or(0, |node| node.recalls)
    }

    /// Called before a part of a listing goes to the kernel. If the directory was recalled since the listing began,
    /// marks the kernel's listing as not reusable: the part may be stale, and arrives too late for the recall to drop
    /// it.
    pub fn listed_since(&self, id: NodeId, recalls: u32) {
        if let Some(node) = self.table.lock().node(id).filter(|node| node.recalls != recalls) {
            node.listing.begun = None;
        }
    }
}
