//! Which nodes the kernel is to forget when it knows too many.

use super::{NodeTable, Place, Table};

/// With too many nodes, the kernel is told to forget this part more than it must.
const SPARE_PART: usize = 16;

impl NodeTable {
    /// Waits until the kernel knows more nodes than it should, and tells where files are that it should forget: those that it has known longest.
    /// Not open ones, whose names processes may want to see, nor directories, which may be somebody's working directory.
    pub async fn surplus(&self) -> Vec<Place> {
        self.surplus.notified().await;
        self.table.lock().longest_known(self.limit - self.limit / SPARE_PART)
    }
}

impl Table {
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
}
