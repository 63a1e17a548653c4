//! The files that are open on a node.

use std::time::Instant;

use mortar_types::{Fd, Gfid, Iatt, Pid};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::{NodeId, NodeTable};
use crate::kernel::request::HandleId;

/// An open file.
#[derive(Debug)]
pub struct FileHandle {
    pub node: NodeId,
    pub gfid: Gfid,
    /// The volume's fd.
    pub fd: Fd,
    /// Opened for writing.
    pub writes: bool,
    /// The bricks write at the end of the file, whatever the offset.
    pub is_at_end: bool,
    /// Opened for appending, bypassing the kernel's page cache.
    pub appends: bool,
    /// A second fd, for appends after fcntl(2) has set `O_APPEND`. `None` if the file could not be opened again.
    pub appending_fd: OnceCell<Option<Fd>>,
    /// For a file that a lead has created: its attributes, until the kernel's next GETATTR.
    pub created: Mutex<Option<Box<Created>>>,
}

/// The attributes of a new file that no brick will recall, so that the kernel must not cache them. The kernel asks for
/// them again before open(2) returns (`may_open`), and within that call they are still correct.
#[derive(Debug)]
pub struct Created {
    pub thread: Pid,
    pub stat: Iatt,
    pub at: Instant,
}

impl NodeTable {
    /// Remembers that `handle` is an open file of the node.
    pub fn opened(&self, id: NodeId, handle: HandleId) {
        if let Some(node) = self.table.lock().node(id) {
            debug_assert!(!node.open.contains(&handle), "a handle is listed once");
            node.open.push(handle);
        }
    }

    /// Undoes [`Self::opened`].
    pub fn released(&self, id: NodeId, handle: HandleId) {
        if let Some(node) = self.table.lock().node(id) {
            node.open.retain(|known| *known != handle);
            if let Some(size) = node.size.as_mut().filter(|_| node.open.is_empty()) {
                size.closed();
            }
        }
    }

    /// Some open file of the node.
    pub fn any_open(&self, id: NodeId) -> Option<HandleId> {
        self.table.lock().node(id).and_then(|node| node.open.last().copied())
    }
}
