//! What the kernel has of a file's contents: a size, and pages.
//!
//! A page at the end of a file has zeros behind that end. So before the kernel hears of another size than it has pages for, it must drop them.

use std::time::Instant;

use mortar_types::Iatt;

use super::{NodeId, NodeTable};
use crate::nodes::size::Size;

impl NodeTable {
    /// The kernel is about to be told these attributes, asked for at `asked`. Whether it may take their size; see [`Size::tell`].
    pub(crate) fn tell(&self, id: NodeId, stat: &Iatt, asked: Instant) -> bool {
        let mut table = self.table.lock();
        let Some(node) = table.node(id) else { return true };
        node.mode = stat.mode;
        !stat.is_regular() || node.size.get_or_insert_default().tell(stat.size, asked, Instant::now())
    }

    /// The same for attributes that come along with another answer, before which no pages are dropped. Where that would be needed, `stat` gets the
    /// size that the kernel knows. Whether it is left as it was; otherwise the kernel has to ask.
    pub(crate) fn tell_along(&self, id: NodeId, stat: &mut Iatt, asked: Instant) -> bool {
        let mut table = self.table.lock();
        let Some(node) = table.node(id) else { return true };
        node.mode = stat.mode;
        if !stat.is_regular() {
            return true;
        }
        let size = node.size.get_or_insert_with(|| Size::new(stat.size));
        if node.open.is_empty() && !node.was_read {
            size.tell(stat.size, asked, Instant::now());
        }
        std::mem::replace(&mut stat.size, size.bytes()) == size.bytes()
    }

    /// Looks at what is known of a file's size, or changes it.
    pub(crate) fn with_size<T>(&self, id: NodeId, work: impl FnOnce(&mut Size) -> T) -> Option<T> {
        self.table.lock().node(id)?.size.as_mut().map(work)
    }

    /// The kernel reads pages of the node, or keeps its listing.
    pub(crate) fn cached(&self, id: NodeId) {
        if let Some(node) = self.table.lock().node(id) {
            (node.cached, node.was_read) = (true, true);
        }
    }

    /// Whether the kernel has ever read pages of the node. It may still have those that it is about to drop.
    pub(crate) fn was_read(&self, id: NodeId) -> bool {
        self.table.lock().node(id).is_some_and(|node| node.was_read)
    }

    /// The kernel is about to drop the pages of the node; whether it may have any. It waits for those that are being read now.
    pub(crate) fn drops_pages(&self, id: NodeId) -> bool {
        self.table.lock().node(id).is_some_and(|node| std::mem::take(&mut node.cached))
    }
}
