//! Which nodes the kernel is to forget when it knows too many.

use std::collections::{HashMap, HashSet, VecDeque};

use super::{KEPT_ROOM, NameInDirectory, Node, NodeId, NodeTable, Table};

/// When there are too many nodes, their number is reduced to `limit - limit / SPARE_PART`.
const SPARE_PART: usize = 16;

/// What the kernel is to forget. The nodes stay in the table until it has done so.
#[derive(PartialEq, Eq, Debug)]
pub struct Surplus {
    /// The oldest files with their names, except for open ones, whose names processes may want to see.
    pub files: Vec<(NodeId, NameInDirectory)>,
    /// The oldest directories, if directories are more than half of the nodes. Their names must not be dropped, because
    /// they may be working directories. The newest comes first: a directory is in use while the kernel knows its entries.
    pub directories: Vec<NodeId>,
}

/// Nodes of one kind, oldest first.
#[derive(Debug, Default)]
pub(super) struct AgeQueue {
    /// May hold forgotten nodes and duplicates.
    ids: VecDeque<NodeId>,
    /// How many nodes of this kind there are.
    count: usize,
}

impl NodeTable {
    /// Waits until the kernel knows more nodes than the limit.
    pub async fn surplus(&self) -> Surplus {
        self.surplus.notified().await;
        self.table.lock().longest_known(self.limit - self.limit / SPARE_PART)
    }
}

impl Table {
    /// What to forget so that at most `wanted` nodes remain.
    fn longest_known(&mut self, wanted: usize) -> Surplus {
        let count = self.nodes.len().saturating_sub(wanted);
        let name = |id, node: &Node| node.places.last().filter(|_| node.open.is_empty()).map(|name| (id, name.clone()));
        let files = self.files.oldest(&self.nodes, count, name);
        let count = self.directories.count.saturating_sub(wanted / 2);
        let mut directories = self.directories.oldest(&self.nodes, count, |id, _| Some(id));
        directories.reverse();
        Surplus { files, directories }
    }
}

impl AgeQueue {
    pub(super) fn add(&mut self, id: NodeId, nodes: &HashMap<NodeId, Node>) {
        self.ids.push_back(id);
        self.count += 1;
        if self.ids.len() > 2 * self.count + KEPT_ROOM {
            let mut seen = HashSet::new();
            self.ids.retain(|id| nodes.contains_key(id) && seen.insert(*id));
        }
    }

    pub(super) const fn note_forgotten(&mut self) {
        self.count = self.count.saturating_sub(1);
    }

    /// What `pick` returns for the oldest nodes, up to `count` times. These nodes become the newest.
    fn oldest<T>(
        &mut self,
        nodes: &HashMap<NodeId, Node>,
        count: usize,
        pick: impl Fn(NodeId, &Node) -> Option<T>,
    ) -> Vec<T> {
        let mut picked = Vec::new();
        for _ in 0..self.ids.len() {
            if picked.len() == count {
                break;
            }
            let Some(id) = self.ids.pop_front() else { break };
            let Some(node) = nodes.get(&id) else { continue };
            picked.extend(pick(id, node));
            self.ids.push_back(id);
        }
        picked
    }
}
