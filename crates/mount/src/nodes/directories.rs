//! What is remembered of a directory: whether other clients change it, and whether the kernel may keep its listing.

use std::time::{Duration, Instant};

use super::{NodeId, NodeTable};

/// For so long after another client has changed names in a directory, the kernel is to believe none of its names: there will be more such
/// changes, and each would wait until the kernel has forgotten the name.
pub(super) const SHARED_FOR: Duration = Duration::from_secs(3);

impl NodeTable {
    /// Another client has changed names in the directory. Whether it was not shared until now.
    pub fn share(&self, id: NodeId, now: Instant) -> bool {
        let before = self.table.lock().node(id).and_then(|node| node.shared.replace(now));
        before.is_none_or(|shared| now.saturating_duration_since(shared) >= SHARED_FOR)
    }

    /// Whether other clients change names in the directory.
    pub fn is_shared(&self, id: NodeId, now: Instant) -> bool {
        let shared = self.table.lock().node(id).and_then(|node| node.shared);
        shared.is_some_and(|shared| now.saturating_duration_since(shared) < SHARED_FOR)
    }

    /// Whether the kernel has a listing of the directory that is younger than `age_max`. Otherwise one begins now.
    pub fn was_listed(&self, id: NodeId, now: Instant, age_max: Duration) -> bool {
        let mut table = self.table.lock();
        let Some(node) = table.node(id) else { return false };
        let is_young = node.listed.is_some_and(|at| now.saturating_duration_since(at) < age_max);
        if !is_young {
            node.listed = Some(now);
        }
        is_young
    }

    /// The volume has opened the directory for this user and group.
    pub fn opened_for(&self, id: NodeId, caller: (u32, u32)) {
        if let Some(node) = self.table.lock().node(id) {
            node.opened_for = Some(caller);
        }
    }

    /// Whether the volume would open the directory for this user and group, as far as it did so last time.
    pub fn would_open_for(&self, id: NodeId, caller: (u32, u32)) -> bool {
        self.table.lock().node(id).is_some_and(|node| node.opened_for == Some(caller))
    }

    /// The volume said that the directory has changed: the kernel's listing is not to be used again.
    pub fn recall_listing(&self, id: NodeId) {
        if let Some(node) = self.table.lock().node(id) {
            (node.listed, node.opened_for, node.recalls) = (None, None, node.recalls.wrapping_add(1));
        }
    }

    /// How often that was said; to be remembered before a listing begins.
    pub fn recalls(&self, id: NodeId) -> u32 {
        self.table.lock().node(id).map_or(0, |node| node.recalls)
    }

    /// A part of a listing is about to reach the kernel, which may keep it. If the directory was recalled since the listing began, it
    /// may be the old one, and comes too late to be forgotten with the recall.
    pub fn listed_since(&self, id: NodeId, recalls: u32) {
        if let Some(node) = self.table.lock().node(id).filter(|node| node.recalls != recalls) {
            node.listed = None;
        }
    }
}
