//! The names and paths by which the kernel finds nodes. The rules are in [`super::names`]; these methods take the lock for them.

use std::time::Instant;

use bytes::Bytes;
use mortar_types::{Errno, Gfid, Pid};

use super::{NameInDirectory, NodeId, NodeTable};

impl NodeTable {
    /// The directory in which the node was last seen.
    pub fn parent(&self, id: NodeId) -> Option<Gfid> {
        let mut table = self.table.lock();
        let parent = table.node(id)?.places.last()?.parent;
        Some(table.node(parent)?.gfid)
    }

    /// The node's path from the mount's root, by the places where it and its directories were last seen.
    pub fn path(&self, id: NodeId) -> String {
        /// Of a deeper path only this many last components are shown.
        const DEPTH_MAX: usize = 64;
        let (mut table, mut names, mut at) = (self.table.lock(), Vec::new(), id);
        while at != NodeId::ROOT && names.len() < DEPTH_MAX {
            let Some(place) = table.node(at).and_then(|node| node.places.last().cloned()) else {
                names.push("…".to_owned());
                break;
            };
            names.push(String::from_utf8_lossy(&place.name).into_owned());
            at = place.parent;
        }
        names.reverse();
        format!("/{}", names.join("/"))
    }

    /// The names of a node that the kernel may still have cached.
    pub fn believed_names(&self, id: NodeId, now: Instant) -> Vec<NameInDirectory> {
        let table = self.table.lock();
        let places = table.nodes.get(&id).into_iter().flat_map(|node| &node.places);
        places.filter(|place| table.believes(place, now)).cloned().collect()
    }

    /// The names under other parents by which the kernel has found a directory that is now at `place`.
    pub(crate) fn former_places(&self, gfid: Gfid, place: &NameInDirectory) -> Vec<NameInDirectory> {
        let mut table = self.table.lock();
        let places = table.find(gfid).and_then(|id| table.nodes.get(&id)).into_iter().flat_map(|node| &node.places);
        places.filter(|former| former.parent != place.parent).cloned().collect()
    }

    /// The node of an inode and all names under which the kernel has seen it, if one of them has this suffix.
    pub(crate) fn names_if_one_ends_in(&self, gfid: Gfid, suffix: &[u8]) -> Option<(NodeId, Vec<NameInDirectory>)> {
        let mut table = self.table.lock();
        let id = table.find(gfid)?;
        let places = &table.nodes.get(&id)?.places;
        places.iter().any(|place| place.name.ends_with(suffix)).then(|| (id, places.to_vec()))
    }

    /// Whether the kernel may still have the name cached as existing.
    pub fn believes(&self, place: &NameInDirectory, now: Instant) -> bool {
        self.table.lock().believes(place, now)
    }

    /// The inode that the kernel has found under the name; `None` if the name is not tracked.
    pub(crate) fn leads_to(&self, place: &NameInDirectory) -> Option<Gfid> {
        let node = self.table.lock().leads_to(place)?;
        self.gfid(node)
    }

    /// When the name was last sent to the kernel; `None` if it is not tracked.
    pub(crate) fn told_at(&self, place: &NameInDirectory) -> Option<Instant> {
        self.table.lock().told_at(place)
    }

    /// As [`Self::told_at`], if the name leads to a directory.
    pub(crate) fn directory_told_at(&self, place: &NameInDirectory) -> Option<Instant> {
        let node = self.table.lock().leads_to(place)?;
        self.told_at(place).filter(|_| super::is_directory(self.mode(node)))
    }

    /// Records that this mount has removed a name.
    pub fn removed(&self, parent: NodeId, name: &Bytes) {
        self.table.lock().forget_name(parent, name);
    }

    /// Records that this mount has moved a name.
    pub fn renamed(&self, parent: NodeId, name: &Bytes, new: NameInDirectory) {
        let mut table = self.table.lock();
        if let Some((id, until)) = table.forget_name(parent, name) {
            table.tell_name(id, new, until);
        }
    }

    /// Checks a lookup result before the kernel gets it. Returns the error to answer instead if the kernel would know
    /// the inode by more names than it has (`names`), so that one of them must be stale. That would break rename(2):
    /// for two names of one inode, the kernel reports success without sending a request.
    pub fn check_names(&self, gfid: Gfid, place: &NameInDirectory, names: u32, thread: Pid) -> Result<(), Errno> {
        self.table.lock().check_names(gfid, place, names, thread, Instant::now())
    }

    /// Records that the thread gets ESTALE for this node and will resolve its path again. The kernel retries only once,
    /// so no lookup of the retry may get ESTALE.
    pub(crate) fn repeats_path(&self, id: NodeId, thread: Pid) {
        self.table.lock().repeats_path(id, thread);
    }

    /// Records that the thread's lookup has found nothing. That ends its path, unless it asks for the same name again.
    pub(crate) fn misses_name(&self, place: &NameInDirectory, thread: Pid) {
        self.table.lock().misses_name(place, thread, Instant::now());
    }

    /// Records that the thread's path resolution has ended, because it sends another kind of request.
    /// Returns the inode that it has just found in a retry, if any: an ESTALE for it would reach the application.
    pub(crate) fn ends_path(&self, thread: Pid) -> Option<Gfid> {
        self.table.lock().ends_path(thread, Instant::now())
    }

    /// Records that the thread asks for attributes. It does so for each directory of a path, but never between the two
    /// names of a rename(2).
    pub(crate) fn asks_attributes(&self, id: NodeId, thread: Pid) {
        self.table.lock().asks_attributes(id, thread);
    }

    /// Records that the kernel has invalidated a name. It locked the directory for that, so no rename(2) that had found
    /// the name is still in progress.
    pub(crate) fn invalidated(&self, parent: NodeId, name: &[u8]) {
        self.table.lock().invalidated(parent, name);
    }
}
