//! Files that the kernel still finds by a name that another host has removed.
//!
//! The kernel cannot drop a name while it has locked the directory, and the other host's change does not wait for that
//! ([`crate::invalidate`]). An OPEN of such a file is answered with ESTALE, so that the kernel looks the path up again.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use mortar_types::Pid;
use parking_lot::Mutex;

use crate::nodes::NodeId;

/// Lives until the kernel has dropped the names of one recall. Holds the threads that already got ESTALE for a node.
/// They must not get a second one: the kernel retries only once, and the file may have another name.
#[derive(Debug, Default)]
pub(crate) struct Forgetting(Mutex<HashSet<(NodeId, Pid)>>);

#[derive(Debug, Default)]
pub(crate) struct LateNames(Mutex<HashMap<NodeId, Vec<Weak<Forgetting>>>>);

impl LateNames {
    pub(crate) fn note(&self, node: NodeId, forgetting: &Arc<Forgetting>) {
        let mut nodes = self.0.lock();
        if nodes.len() == nodes.capacity() {
            nodes.retain(|_, noted| noted.iter().any(|forgetting| forgetting.strong_count() > 0));
        }
        let noted = nodes.entry(node).or_default();
        noted.retain(|forgetting| forgetting.strong_count() > 0);
        noted.push(Arc::downgrade(forgetting));
    }

    /// Returns true if the thread may have found the node by a removed name and has not got ESTALE for it yet. Records
    /// that the thread gets it now.
    pub(crate) fn is_late(&self, node: NodeId, thread: Pid) -> bool {
        let nodes = self.0.lock();
        let waiting = nodes.get(&node).into_iter().flatten().filter_map(Weak::upgrade);
        waiting.map(|forgetting| forgetting.0.lock().insert((node, thread))).min() == Some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_thread_tries_again_once_until_the_name_is_forgotten() {
        let (late, forgetting) = (LateNames::default(), Arc::default());
        late.note(NodeId(2), &forgetting);
        let is_late = |node, thread| late.is_late(NodeId(node), Pid(thread));
        assert_eq!([is_late(2, 7), is_late(2, 7), is_late(2, 8), is_late(3, 9)], [true, false, true, false]);
        drop(forgetting);
        assert!(!is_late(2, 9));
    }
}
