//! Which nodes the kernel is to forget when it knows too many.

use super::{NameInDirectory, NodeTable, Table};

/// When there are too many nodes, their number is reduced to `limit - limit / SPARE_PART`.
const SPARE_PART: usize = 16;

impl NodeTable {
    /// Waits until the kernel knows more nodes than the limit, and returns the names of the oldest files for it to
    /// drop. Skips open files, whose names processes may want to see, and directories, which may be working
    /// directories.
    pub async fn surplus(&self) -> Vec<NameInDirectory> {
        self.surplus.notified().await;
        self.table.lock().longest_known(self.limit - self.limit / SPARE_PART)
    }
}

impl Table {
    /// The names of the oldest files to drop so that `wanted` nodes remain. The nodes stay in the table until the
    /// kernel has forgotten them.
    fn longest_known(&mut self, wanted: usize) -> Vec<NameInDirectory> {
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
