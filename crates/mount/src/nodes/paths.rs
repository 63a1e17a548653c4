//! The names and paths by which the kernel finds nodes. The rules are in [`super::names`]; these methods take the lock for them.

use std::time::Instant;

use bytes::Bytes;
use mortar_types::{Errno, Gfid, Pid};

use super::{NodeId, NodeTable, Place};

impl NodeTable {
    /// The directory in which the node was last seen.
    pub fn parent(&self, id: NodeId) -> Option<Gfid> {
        let mut table = self.table.lock();
        let parent = table.node(id)?.places.last()?.parent;
        Some(table.node(parent)?.gfid)
    }

    /// The node's path from the mount's root, by the places where it and its directories were last seen.
    pub fn path(&self, id: NodeId) -> String {
        /// Deeper ones are shown from here on.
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

    /// The names of a node that the kernel may still believe.
    pub fn believed_names(&self, id: NodeId, now: Instant) -> Vec<Place> {
        let table = self.table.lock();
        let places = table.nodes.get(&id).into_iter().flat_map(|node| &node.places);
        places.filter(|place| table.believes(place, now)).cloned().collect()
    }

    /// Whether the kernel may still believe that a name leads somewhere.
    pub fn believes(&self, place: &Place, now: Instant) -> bool {
        self.table.lock().believes(place, now)
    }

    /// When the kernel was last told where a name leads.
    pub(crate) fn told_at(&self, place: &Place) -> Option<Instant> {
        self.table.lock().told_at(place)
    }

    /// The kernel has removed a name itself.
    pub fn removed(&self, parent: NodeId, name: &Bytes) {
        self.table.lock().forget_name(parent, name);
    }

    /// The kernel has moved a name itself.
    pub fn renamed(&self, parent: NodeId, name: &Bytes, new: Place) {
        let mut table = self.table.lock();
        if let Some((id, until)) = table.forget_name(parent, name) {
            table.tell_name(id, new, until);
        }
    }

    /// What to tell the kernel instead, if it would know an inode by more names than it has (`names`) when it heard of this one: one that it
    /// knows has gone. Two names of one inode are the same file to rename(2), which then succeeds without asking.
    pub fn check_names(&self, gfid: Gfid, place: &Place, names: u32, thread: Pid) -> Result<(), Errno> {
        self.table.lock().check_names(gfid, place, names, thread, Instant::now())
    }

    /// The thread is told ESTALE for this node, and looks its path up again. The kernel does so once, so no lookup on the way may be told the same.
    pub(crate) fn repeats_path(&self, id: NodeId, thread: Pid) {
        self.table.lock().repeats_path(id, thread);
    }

    /// The thread has not found a name, or asks for something else: it looks no path up any more. Returns the inode that it has just found by
    /// looking its path up again: an ESTALE would now reach the application.
    pub(crate) fn ends_path(&self, thread: Pid) -> Option<Gfid> {
        self.table.lock().ends_path(thread, Instant::now())
    }

    /// The thread asks for attributes, as it does for each directory of a path, but never between the two names of a rename(2).
    pub(crate) fn asks_attributes(&self, id: NodeId, thread: Pid) {
        self.table.lock().asks_attributes(id, thread);
    }

    /// The kernel has forgotten a name. It locked the directory for that, so no rename(2) that had found the name is under way.
    pub(crate) fn invalidated(&self, parent: NodeId, name: &[u8]) {
        self.table.lock().invalidated(parent, name);
    }
}
