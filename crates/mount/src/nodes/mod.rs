//! The node table: which gfid the kernel means by a node id, and how often it has looked it up.
//!
//! A node's id comes from its gfid, so an inode has the same one whenever the kernel asks: NFS servers give it to their clients
//! as a part of file handles, which outlive the kernel's cache and the mount (see `bridge::exported`). A node lives while the kernel
//! holds lookups of it; the root always does.

mod contents;
mod names;
pub(crate) mod size;

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mortar_types::{Errno, FileType, Gfid, Pid};
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Notify;

use self::names::{Names, Repeating};
use crate::kernel::abi::ROOT_ID;
use crate::nodes::size::Size;

/// Nodes for which the table always has room.
const KEPT_ROOM: usize = 4096;
/// With too many nodes, the kernel is told to forget this part more than it must.
const SPARE_PART: usize = 16;
/// For so long after another client has changed names in a directory, the kernel is to believe none of its names: there will be more such
/// changes, and each would wait until the kernel has forgotten the name.
const SHARED_FOR: Duration = Duration::from_secs(3);

/// The kernel's number of a node. The root is 1.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct NodeId(pub u64);

impl NodeId {
    pub const ROOT: Self = Self(ROOT_ID);

    /// 0 means no node, and 1 is the root.
    const fn of(gfid: Gfid) -> Self {
        let number = gfid.number();
        if number > ROOT_ID { Self(number) } else { Self(u64::MAX - number) }
    }
}

/// A name in a directory: what to invalidate when the volume says that it changed.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Place {
    pub parent: NodeId,
    pub name: Bytes,
}

#[derive(Debug)]
struct Node {
    gfid: Gfid,
    /// Lookups that the kernel has not forgotten.
    lookups: u64,
    /// Where the kernel has found it, the last one last.
    places: SmallVec<[Place; 1]>,
    /// Permission bits as last reported: whether a write must clear set-user-id bits is decided by them.
    mode: u32,
    /// Of a regular file.
    size: Option<Size>,
    /// Of a directory: when a listing was begun that the kernel keeps.
    listed: Option<Instant>,
    /// Of a directory: the user and group for whom the volume opened it last.
    opened_for: Option<(u32, u32)>,
    /// How often the volume said that the directory had changed.
    recalls: u32,
    /// Of a directory: when another client changed names in it for the last time.
    shared: Option<Instant>,
    /// Handles of open files on this node, for operations that come without one after the last name is gone.
    open: Vec<u64>,
    /// The kernel has been told that the volume does not know it any more.
    told_stale: bool,
    /// The kernel has read pages since it was last ordered to drop them.
    cached: bool,
    /// It has ever read any.
    was_read: bool,
}

impl Node {
    fn new(gfid: Gfid, mode: u32) -> Self {
        Self {
            gfid,
            lookups: 1,
            places: SmallVec::new(),
            mode,
            size: None,
            listed: None,
            opened_for: None,
            recalls: 0,
            shared: None,
            open: Vec::new(),
            told_stale: false,
            cached: false,
            was_read: false,
        }
    }
}

#[derive(Debug, Default)]
struct Table {
    nodes: HashMap<NodeId, Node>,
    /// The root, and inodes whose own id another one has.
    odd: HashMap<Gfid, NodeId>,
    names: Names,
    /// Threads that look all names of a path up again.
    repeating: HashMap<Pid, Repeating>,
    /// All that are no directories, the longest known first. Some may be gone, or be in it twice.
    files: VecDeque<NodeId>,
}

/// All nodes that the kernel knows.
#[derive(Debug)]
pub struct NodeTable {
    table: Mutex<Table>,
    /// With more, the kernel is to forget some. 0: no limit.
    limit: usize,
    /// It knows more.
    surplus: Notify,
}

impl NodeTable {
    /// A table with nothing but the root, which is the inode `root` (another directory's gfid for a sub-directory mount
    /// that the client resolves itself).
    pub fn new(root: Gfid, limit: usize) -> Self {
        let nodes = HashMap::from([(NodeId::ROOT, Node::new(root, 0))]);
        let odd = HashMap::from([(root, NodeId::ROOT)]);
        let table = Table { nodes, odd, names: Names::default(), repeating: HashMap::new(), files: VecDeque::new() };
        Self { table: Mutex::new(table), limit, surplus: Notify::new() }
    }

    /// The node of a gfid that the kernel is about to be told, with one lookup more. `until`: when it stops believing that the node is in this
    /// place.
    pub fn looked_up(&self, gfid: Gfid, mode: u32, place: Option<Place>, until: Instant) -> NodeId {
        let mut table = self.table.lock();
        let id = table.looked_up(gfid, mode);
        if let Some(place) = place {
            // A copy: what came with a listing would keep all of it.
            let place = Place { name: Bytes::copy_from_slice(&place.name), ..place };
            table.tell_name(id, place, until);
        }
        if self.limit > 0 && table.nodes.len() > self.limit {
            self.surplus.notify_one();
        }
        id
    }

    /// Waits until the kernel knows more nodes than it should, and tells where files are that it should forget: those that it has known longest.
    /// Not open ones, whose names processes may want to see, nor directories, which may be somebody's working directory.
    pub async fn surplus(&self) -> Vec<Place> {
        self.surplus.notified().await;
        self.table.lock().longest_known(self.limit - self.limit / SPARE_PART)
    }

    /// Takes `lookups` back; the last one frees the node.
    pub fn forget(&self, id: NodeId, lookups: u64) {
        self.table.lock().forget(id, lookups);
    }

    pub fn gfid(&self, id: NodeId) -> Option<Gfid> {
        self.table.lock().node(id).map(|node| node.gfid)
    }

    /// The directory in which the node was last seen.
    pub fn parent(&self, id: NodeId) -> Option<Gfid> {
        let mut table = self.table.lock();
        let parent = table.node(id)?.places.last()?.parent;
        Some(table.node(parent)?.gfid)
    }

    /// The node's mode as last reported; 0 for a node that the kernel does not know.
    pub fn mode(&self, id: NodeId) -> u32 {
        self.table.lock().node(id).map_or(0, |node| node.mode)
    }

    /// Notes that the kernel is told of a node that the volume does not know any more; whether it was told before, and has not
    /// looked the node up since.
    pub fn tell_stale(&self, id: NodeId) -> bool {
        self.table.lock().node(id).is_some_and(|node| std::mem::replace(&mut node.told_stale, true))
    }

    /// The node of a gfid, when the kernel knows it.
    pub fn find(&self, gfid: Gfid) -> Option<NodeId> {
        self.table.lock().find(gfid)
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

    /// Remembers that `handle` is an open file of the node.
    pub fn opened(&self, id: NodeId, handle: u64) {
        if let Some(node) = self.table.lock().node(id) {
            node.open.push(handle);
        }
    }

    /// Takes back [`Self::opened`].
    pub fn released(&self, id: NodeId, handle: u64) {
        if let Some(node) = self.table.lock().node(id) {
            node.open.retain(|known| *known != handle);
            if let Some(size) = node.size.as_mut().filter(|_| node.open.is_empty()) {
                size.closed();
            }
        }
    }

    /// Some open file of the node.
    pub fn any_open(&self, id: NodeId) -> Option<u64> {
        self.table.lock().node(id).and_then(|node| node.open.last().copied())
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
                node.told_stale = false;
                return id;
            }
            while id.0 <= ROOT_ID || self.nodes.contains_key(&id) {
                id.0 = id.0.wrapping_add(1);
            }
            self.odd.insert(gfid, id);
        }
        self.nodes.insert(id, Node::new(gfid, mode));
        if FileType::from_mode(mode) != Some(FileType::Directory) {
            self.files.push_back(id);
            if self.files.len() > 2 * self.nodes.len() + KEPT_ROOM {
                let mut seen = HashSet::new();
                self.files.retain(|id| self.nodes.contains_key(id) && seen.insert(*id));
            }
        }
        id
    }

    /// Files beyond `wanted` nodes. They stay in the table until the kernel has forgotten them.
    fn longest_known(&mut self, wanted: usize) -> Vec<Place> {
        let (count, mut places) = (self.nodes.len().saturating_sub(wanted), Vec::new());
        for _ in 0..self.files.len() {
            if places.len() == count {
                break;
            }
            let Some(id) = self.files.pop_front() else { break };
            let Some(node) = self.nodes.get(&id) else { continue };
            places.extend(node.places.last().cloned().filter(|_| node.open.is_empty()));
            self.files.push_back(id);
        }
        places
    }

    fn forget(&mut self, id: NodeId, lookups: u64) {
        if id == NodeId::ROOT {
            return;
        }
        let Some(node) = self.node(id) else { return };
        node.lookups = node.lookups.saturating_sub(lookups);
        if node.lookups > 0 {
            return;
        }
        let (gfid, places) = (node.gfid, std::mem::take(&mut node.places));
        self.forget_names_of(id, &places);
        self.nodes.remove(&id);
        self.odd.remove(&gfid);
        // A mount that has seen a large tree gives the room back.
        if self.nodes.capacity() > 4 * self.nodes.len() + KEPT_ROOM {
            self.nodes.shrink_to(2 * self.nodes.len());
            self.names.shrink_to(2 * self.nodes.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use proptest::prelude::*;

    use super::*;

    fn gfid(number: u8) -> Gfid {
        Gfid([number; 16])
    }

    fn look(nodes: &NodeTable, gfid: Gfid) -> NodeId {
        nodes.looked_up(gfid, 0, None, Instant::now())
    }

    #[test]
    fn the_root_is_node_one_and_is_never_forgotten() {
        let nodes = NodeTable::new(Gfid::ROOT, 0);
        assert_eq!(look(&nodes, Gfid::ROOT), NodeId::ROOT);
        nodes.forget(NodeId::ROOT, 100);
        assert_eq!(nodes.gfid(NodeId::ROOT), Some(Gfid::ROOT));
    }

    #[test]
    fn a_node_lives_until_its_last_lookup_is_forgotten() {
        let nodes = NodeTable::new(Gfid::ROOT, 0);
        let id = look(&nodes, gfid(7));
        assert_eq!(look(&nodes, gfid(7)), id);
        nodes.forget(id, 1);
        assert_eq!(nodes.gfid(id), Some(gfid(7)));
        nodes.forget(id, 1);
        assert_eq!(nodes.gfid(id), None);
    }

    #[test]
    fn a_node_is_stale_until_it_is_looked_up_again() {
        let nodes = NodeTable::new(Gfid::ROOT, 0);
        let id = look(&nodes, gfid(7));
        assert_eq!([nodes.tell_stale(id), nodes.tell_stale(id)], [false, true]);
        look(&nodes, gfid(7));
        assert!(!nodes.tell_stale(id));
    }

    #[test]
    fn an_inode_keeps_its_id_and_shares_it_with_none() {
        let (nodes, later) = (NodeTable::new(Gfid::ROOT, 0), NodeTable::new(Gfid::ROOT, 0));
        let first = look(&nodes, gfid(1));
        assert_eq!(look(&later, gfid(1)), first);
        let mut twin = gfid(1);
        twin.0[5] = 9;
        assert_eq!((twin.number(), twin.generation() == gfid(1).generation()), (gfid(1).number(), false));
        let second = look(&nodes, twin);
        assert_ne!(first, second);
        assert_eq!((nodes.gfid(first), nodes.gfid(second)), (Some(gfid(1)), Some(twin)));
        assert_eq!(nodes.find(twin), Some(second));
        nodes.forget(first, 1);
        assert_eq!((nodes.find(gfid(1)), look(&nodes, twin)), (None, second));
    }

    #[test]
    fn no_inode_but_the_root_is_node_one() {
        let nodes = NodeTable::new(gfid(3), 0);
        for gfid in [Gfid::ROOT, Gfid::TRASH, Gfid([0; 16])] {
            assert!(look(&nodes, gfid).0 > 1);
        }
    }

    #[tokio::test]
    async fn with_too_many_nodes_the_kernel_is_to_forget_the_files_that_it_has_known_longest() {
        let nodes = NodeTable::new(Gfid::ROOT, 4);
        let look_up = |number, name, mode| nodes.looked_up(gfid(number), mode, Some(place(name)), Instant::now());
        look_up(1, "directory", 0o040_755);
        let open = look_up(2, "open", 0o100_644);
        nodes.opened(open, 7);
        let old = look_up(3, "old", 0o100_644);
        assert!(nodes.surplus().now_or_never().is_none());
        look_up(4, "new", 0o100_644);
        assert_eq!(nodes.surplus().await, [place("old")]);
        nodes.forget(old, 1);
        nodes.released(open, 7);
        look_up(5, "newest", 0o100_644);
        assert_eq!(nodes.surplus().await, [place("new")], "the open one has had its turn");
    }

    const LONG: Duration = Duration::from_secs(100);

    fn place(name: &'static str) -> Place {
        Place { parent: NodeId::ROOT, name: Bytes::from(name) }
    }

    #[test]
    fn a_name_is_believed_for_its_time_and_leads_to_one_node() {
        let (nodes, now) = (NodeTable::new(Gfid::ROOT, 0), Instant::now());
        let one = nodes.looked_up(gfid(1), 0, Some(place("a")), now + LONG);
        nodes.looked_up(gfid(1), 0, Some(place("b")), now);
        assert_eq!((nodes.believes(&place("a"), now), nodes.believes(&place("b"), now)), (true, false));
        assert_eq!(nodes.believed_names(one, now), [place("a")]);
        let other = nodes.looked_up(gfid(2), 0, Some(place("a")), now + LONG);
        assert_eq!((nodes.believed_names(one, now), nodes.believed_names(other, now)), (vec![], vec![place("a")]));
        nodes.renamed(NodeId::ROOT, &place("a").name, place("c"));
        assert_eq!(nodes.believed_names(other, now), [place("c")]);
        nodes.removed(NodeId::ROOT, &place("c").name);
        assert!(!nodes.believes(&place("c"), now));
        nodes.looked_up(gfid(2), 0, Some(place("d")), now + LONG);
        nodes.forget(other, 3);
        assert!(!nodes.believes(&place("d"), now));
    }

    #[test]
    fn a_call_that_had_its_estale_gets_no_second_one() {
        let nodes = NodeTable::new(Gfid::ROOT, 0);
        let (find, file) = (|name| find(&nodes, name, 1, Pid(7)), NodeId::of(gfid(1)));
        // From a lookup, and then the file is opened.
        assert_eq!([find("new"), find("cur"), find("cur")], [Ok(()), Err(Errno::ESTALE), Ok(())]);
        nodes.asks_attributes(file, Pid(7));
        assert_eq!([nodes.ends_path(Pid(7)), nodes.ends_path(Pid(7))], [Some(gfid(1)), None]);
        // From an OPEN, and then the name leads to a file that the kernel knows by another one.
        let replaced = nodes.looked_up(gfid(2), 0, Some(place("counter")), Instant::now());
        nodes.looked_up(gfid(1), 0, Some(place("next")), Instant::now() + Duration::from_secs(10));
        nodes.repeats_path(replaced, Pid(7));
        assert_eq!(find("counter"), Ok(()));
    }

    #[test]
    fn a_rename_does_not_find_a_moved_file_under_both_names() {
        let nodes = NodeTable::new(Gfid::ROOT, 0);
        let find = |name| find(&nodes, name, 1, Pid(7));
        assert_eq!([find("new"), find("cur")], [Ok(()), Err(Errno::ESTALE)]);
        // The kernel looks both names up once more.
        nodes.asks_attributes(NodeId::ROOT, Pid(7));
        assert_eq!([find("new"), find("cur")], [Ok(()), Err(Errno::ENOENT)], "it was moved back, and again");
        nodes.ends_path(Pid(7));
        assert_eq!([find("new"), find("cur")], [Ok(()), Err(Errno::ESTALE)]);
        assert_eq!([find("cur"), find("new")], [Ok(()), Err(Errno::ENOENT)], "the old name was doubted");
    }

    #[test]
    fn a_thread_that_cannot_have_found_the_old_name_gets_the_new_one() {
        let nodes = NodeTable::new(Gfid::ROOT, 0);
        assert_eq!([find(&nodes, "tmp", 1, Pid(7)), find(&nodes, "lock", 1, Pid(8))], [Ok(()), Ok(())]);
        assert_eq!(find(&nodes, "lock", 1, Pid(7)), Err(Errno::ESTALE));
        assert_eq!(find(&nodes, "link", 2, Pid(8)), Ok(()), "it has both names");
        nodes.looked_up(gfid(1), 0, Some(place("believed")), Instant::now() + LONG);
        assert_eq!(find(&nodes, "lock", 1, Pid(9)), Err(Errno::ESTALE));
        nodes.invalidated(NodeId::ROOT, b"believed");
        assert_eq!(find(&nodes, "lock", 1, Pid(10)), Ok(()));
    }

    /// A lookup in a shared directory finds an inode that has so many names.
    fn find(nodes: &NodeTable, name: &'static str, names: u32, thread: Pid) -> Result<(), Errno> {
        nodes.check_names(gfid(1), &place(name), names, thread)?;
        nodes.looked_up(gfid(1), 0, Some(place(name)), Instant::now());
        Ok(())
    }

    #[test]
    fn a_directory_is_shared_for_a_while() {
        let (nodes, now) = (NodeTable::new(Gfid::ROOT, 0), Instant::now());
        assert!(!nodes.is_shared(NodeId::ROOT, now));
        nodes.share(NodeId::ROOT, now);
        assert!(nodes.is_shared(NodeId::ROOT, now) && !nodes.is_shared(NodeId::ROOT, now + SHARED_FOR));
    }

    #[test]
    fn a_listing_is_kept_until_the_directory_is_recalled() {
        let (nodes, now, long) = (NodeTable::new(Gfid::ROOT, 0), Instant::now(), Duration::from_secs(5));
        let id = look(&nodes, gfid(1));
        let before = nodes.recalls(id);
        let is_kept = || nodes.was_listed(id, now, long);
        assert_eq!([is_kept(), is_kept()], [false, true]);
        nodes.recall_listing(id);
        assert_eq!([is_kept(), is_kept()], [false, true]);
        nodes.listed_since(id, nodes.recalls(id));
        assert!(is_kept());
        nodes.listed_since(id, before);
        assert!(!is_kept());
    }

    #[test]
    fn open_files_are_found_by_their_node() {
        let nodes = NodeTable::new(Gfid::ROOT, 0);
        let id = look(&nodes, gfid(1));
        nodes.opened(id, 10);
        nodes.opened(id, 11);
        nodes.released(id, 11);
        assert_eq!(nodes.any_open(id), Some(10));
    }

    proptest! {
        /// Against the obvious: a map from gfid to its count of lookups.
        #[test]
        fn counts_agree_with_a_plain_map(steps in proptest::collection::vec((0_u8..6, any::<bool>()), 0..200)) {
            let nodes = NodeTable::new(Gfid::ROOT, 0);
            let mut model: HashMap<u8, (NodeId, u64)> = HashMap::new();
            for (number, looks) in steps {
                let number = number + 2;
                if looks {
                    let id = look(&nodes, gfid(number));
                    let known = model.entry(number).or_insert((id, 0));
                    prop_assert_eq!(known.0, id);
                    known.1 += 1;
                } else if let Some((id, count)) = model.get_mut(&number) {
                    nodes.forget(*id, 1);
                    *count -= 1;
                    if *count == 0 {
                        let (id, _) = model.remove(&number).unwrap();
                        prop_assert_eq!(nodes.gfid(id), None);
                    }
                }
            }
            prop_assert_eq!(nodes.count(), model.len() + 1);
            for (number, (id, _)) in model {
                prop_assert_eq!(nodes.gfid(id), Some(gfid(number)));
            }
        }
    }
}
