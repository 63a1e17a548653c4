//! The node table: which gfid the kernel means by a node id, and how often it has looked it up.
//!
//! A node's id comes from its gfid, so an inode has the same one whenever the kernel asks: NFS servers give it to their clients
//! as a part of file handles, which outlive the kernel's cache and the mount (see `bridge::exported`). A node lives while the kernel
//! holds lookups of it; the root always does.

mod contents;
mod directories;
mod names;
mod open_files;
mod paths;
pub(crate) mod size;
mod surplus;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, VecDeque};
use std::sync::Weak;
use std::time::Instant;

use bytes::Bytes;
use mortar_types::{FileType, Gfid, Pid};
use parking_lot::Mutex;

pub use self::directories::{CacheUse, SharedListed};
use smallvec::SmallVec;
use tokio::sync::Notify;

use self::contents::ToldTimes;
use self::directories::KernelListing;
use self::names::{NameTable, Repeating};
use self::surplus::AgeQueue;
pub use self::surplus::Surplus;
use crate::kernel::abi::ROOT_ID;
use crate::kernel::request::HandleId;
use crate::nodes::size::Size;
pub use open_files::{Created, FileHandle};

/// The spare capacity, in nodes, that the table tolerates before it compacts itself.
const KEPT_ROOM: usize = 4096;

/// The kernel's number of a node. The root is 1.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct NodeId(pub u64);

impl NodeId {
    pub const ROOT: Self = Self(ROOT_ID);

    /// The node id for a gfid. Avoids 0, which means no node, and 1, which is the root.
    const fn of(gfid: Gfid) -> Self {
        let number = gfid.number();
        if number > ROOT_ID { Self(number) } else { Self(u64::MAX - number) }
    }
}

/// A name in a directory: what to invalidate when the volume says that it changed.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct NameInDirectory {
    pub parent: NodeId,
    pub name: Bytes,
}

#[derive(Debug)]
struct Node {
    gfid: Gfid,
    /// Lookups that the kernel has not forgotten.
    lookups: u64,
    /// The names under which the kernel has found the node, oldest first.
    places: SmallVec<[NameInDirectory; 1]>,
    /// Permission bits as last reported: whether a write must clear set-user-id bits is decided by them.
    mode: u32,
    /// For a regular file: its size as the kernel knows it.
    size: Option<Size>,
    /// For a directory: the listing that the kernel caches.
    listing: KernelListing,
    /// For a directory: the user and group for which the volume last opened it.
    opened_for: Option<(u32, u32)>,
    /// How often the volume said that the directory had changed.
    recalls: u32,
    /// For a directory: how often this mount has answered its removal.
    removals: u32,
    /// For a directory: when another client last changed names in it.
    shared: Option<Instant>,
    /// Handles of open files on this node, for operations that come without one after the last name is gone.
    open: Vec<HandleId>,
    /// When the kernel first read or wrote pages, since they were last invalidated.
    cached: Option<Instant>,
    /// Whether the kernel has ever read pages of the node.
    was_read: bool,
    /// Lives while the kernel's pages wait to be dropped.
    dropping: Weak<()>,
    /// For a regular file: the times that the kernel got last.
    times: ToldTimes,
}

impl Node {
    fn is_dropping(&self) -> bool {
        self.dropping.strong_count() > 0
    }

    fn new(gfid: Gfid, mode: u32) -> Self {
        Self {
            gfid,
            lookups: 1,
            places: SmallVec::new(),
            mode,
            size: None,
            listing: KernelListing::default(),
            opened_for: None,
            recalls: 0,
            removals: 0,
            shared: None,
            open: Vec::new(),
            cached: None,
            was_read: false,
            dropping: Weak::new(),
            times: ToldTimes::default(),
        }
    }
}

#[derive(Debug, Default)]
struct Table {
    nodes: HashMap<NodeId, Node>,
    /// The ids that do not follow from the gfid: the root's, and those of inodes whose id was already taken.
    odd: HashMap<Gfid, NodeId>,
    names: NameTable,
    /// The threads that are resolving a path again after an ESTALE.
    repeating: HashMap<Pid, Repeating>,
    /// The latest threads that got ESTALE for a directory which the kernel has not looked up since.
    told_stale: VecDeque<(NodeId, Pid)>,
    /// The nodes that are not directories.
    files: AgeQueue,
    /// The directories, without the root.
    directories: AgeQueue,
}

/// All nodes that the kernel knows.
#[derive(Debug)]
pub struct NodeTable {
    table: Mutex<Table>,
    /// Above this many nodes, the mount makes the kernel forget some. 0: no limit.
    limit: usize,
    /// Notified when the kernel knows more nodes than `limit`.
    surplus: Notify,
}

impl NodeTable {
    /// A table with nothing but the root, which is the inode `root` (another directory's gfid for a sub-directory mount
    /// that the client resolves itself).
    pub fn new(root: Gfid, limit: usize) -> Self {
        let nodes = HashMap::from([(NodeId::ROOT, Node::new(root, 0))]);
        let odd = HashMap::from([(root, NodeId::ROOT)]);
        let table = Table { nodes, odd, ..Table::default() };
        Self { table: Mutex::new(table), limit, surplus: Notify::new() }
    }

    /// Counts a lookup of a gfid that is about to be sent to the kernel, and returns its node. `until`: when the
    /// kernel's cached name `place` expires.
    pub fn looked_up(&self, gfid: Gfid, mode: u32, place: Option<NameInDirectory>, until: Instant) -> NodeId {
        let mut table = self.table.lock();
        let id = table.looked_up(gfid, mode);
        if let Some(place) = place {
            // Copy the name: a slice of a listing would keep the listing's whole buffer alive.
            let place = NameInDirectory { name: Bytes::copy_from_slice(&place.name), ..place };
            table.tell_name(id, place, until);
        }
        if self.limit > 0 && table.nodes.len() > self.limit {
            self.surplus.notify_one();
        }
        id
    }

    /// Takes `lookups` back; the last one frees the node.
    pub fn forget(&self, id: NodeId, lookups: u64) {
        self.table.lock().forget(id, lookups);
    }

    pub fn gfid(&self, id: NodeId) -> Option<Gfid> {
        self.table.lock().node(id).map(|node| node.gfid)
    }

    /// The node's mode as last reported; 0 for a node that the kernel does not know.
    pub fn mode(&self, id: NodeId) -> u32 {
        self.table.lock().node(id).map_or(0, |node| node.mode)
    }

    pub fn is_directory(&self, id: NodeId) -> bool {
        is_directory(self.mode(id))
    }

    /// Records that the kernel takes a directory for removed, for as long as it keeps the inode.
    pub fn directory_removed(&self, gfid: Gfid) {
        let mut table = self.table.lock();
        if let Some(node) = table.find(gfid).and_then(|id| table.node(id)) {
            node.removals = node.removals.wrapping_add(1);
        }
    }

    /// The node's generation. If a removal that was answered early fails, a new one makes the kernel drop its dead inode.
    pub fn generation(&self, id: NodeId) -> u32 {
        // The kernel creates the root inode itself, with generation 0.
        let mut table = self.table.lock();
        let node = table.node(id).filter(|_| id != NodeId::ROOT);
        node.map_or(0, |node| node.gfid.generation().wrapping_add(node.removals))
    }

    /// Records that a thread gets ESTALE for a directory that the volume no longer knows. Returns true if it already got
    /// one, and the kernel has not looked the node up since.
    pub fn tell_stale(&self, id: NodeId, thread: Pid) -> bool {
        /// A thread comes back at once, so this limits only the threads that meet removed directories at one moment.
        const TOLD_MAX: usize = 64;
        let told = &mut self.table.lock().told_stale;
        if told.contains(&(id, thread)) {
            return true;
        }
        told.truncate(TOLD_MAX - 1);
        told.push_front((id, thread));
        false
    }

    /// The node of a gfid, when the kernel knows it.
    pub fn find(&self, gfid: Gfid) -> Option<NodeId> {
        self.table.lock().find(gfid)
    }

    /// Every gfid that the kernel knows.
    pub fn gfids(&self) -> Vec<Gfid> {
        self.table.lock().nodes.values().map(|node| node.gfid).collect()
    }

    /// How many nodes the kernel knows, the root included.
    pub fn count(&self) -> usize {
        self.table.lock().nodes.len()
    }
}

impl Table {
    fn node(&mut self, id: NodeId) -> Option<&mut Node> {
        self.nodes.get_mut(&id)
    }

    fn id_of(&self, gfid: Gfid) -> NodeId {
        self.odd.get(&gfid).copied().unwrap_or_else(|| NodeId::of(gfid))
    }

    fn find(&mut self, gfid: Gfid) -> Option<NodeId> {
        let id = self.id_of(gfid);
        self.node(id).filter(|node| node.gfid == gfid).map(|_| id)
    }

    fn looked_up(&mut self, gfid: Gfid, mode: u32) -> NodeId {
        let mut id = self.id_of(gfid);
        if let Some(node) = self.node(id) {
            if node.gfid == gfid {
                node.lookups += 1;
                node.mode = mode;
                self.told_stale.retain(|(stale, _)| *stale != id);
                return id;
            }
            while id.0 <= ROOT_ID || self.nodes.contains_key(&id) {
                id.0 = id.0.wrapping_add(1);
            }
            self.odd.insert(gfid, id);
        }
        let replaced = self.nodes.insert(id, Node::new(gfid, mode));
        debug_assert!(replaced.is_none(), "no two inodes share a node id");
        debug_assert_eq!(self.id_of(gfid), id, "a new node is found by its gfid");
        let queue = if is_directory(mode) { &mut self.directories } else { &mut self.files };
        queue.add(id, &self.nodes);
        id
    }

    fn forget(&mut self, id: NodeId, lookups: u64) {
        if id == NodeId::ROOT {
            return;
        }
        let Some(node) = self.node(id) else { return };
        debug_assert!(node.lookups > 0, "a node lives only while the kernel holds lookups of it");
        node.lookups = node.lookups.saturating_sub(lookups);
        if node.lookups > 0 {
            return;
        }
        let (gfid, places) = (node.gfid, std::mem::take(&mut node.places));
        let queue = if is_directory(node.mode) { &mut self.directories } else { &mut self.files };
        queue.note_forgotten();
        debug_assert_eq!(self.id_of(gfid), id, "an inode keeps its node id until it is forgotten");
        self.forget_names_of(id, &places);
        self.nodes.remove(&id);
        self.odd.remove(&gfid);
        // Free memory after the kernel has forgotten a large tree.
        if self.nodes.capacity() > 4 * self.nodes.len() + KEPT_ROOM {
            self.nodes.shrink_to(2 * self.nodes.len());
            self.names.shrink_to(2 * self.nodes.len());
        }
    }
}

fn is_directory(mode: u32) -> bool {
    FileType::from_mode(mode) == Some(FileType::Directory)
}
