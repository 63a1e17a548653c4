//! Contents and attributes that the kernel keeps itself, where no brick tells when they change.

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mortar_types::{Errno, Iatt, Pid};
use tokio::sync::Semaphore;

use super::inodes::Inode;
use super::volume::Volume;
use crate::kernel::device::Device;
use crate::nodes::{NodeId, NodeTable};

/// The kernel has pages wait for a write that it could not do directly as a whole: perhaps the one that waits for them.
const DIRECT_TIMEOUT: Duration = Duration::from_millis(200);
/// Pages that are being read or written are free again by then, unless a brick has stalled.
const PAGES_TIMEOUT: Duration = Duration::from_secs(5);
/// Threads that may wait for pages at a time. The reads that hold those pages need threads, too.
const THREADS_MAX: usize = 64;

/// The kernel behind the mount, once there is one.
pub(super) struct Pages {
    kernel: OnceLock<Arc<Device>>,
    threads: Arc<Semaphore>,
}

impl Default for Pages {
    fn default() -> Self {
        Self { kernel: OnceLock::new(), threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }
}

impl Pages {
    pub(super) fn attach(&self, kernel: Arc<Device>) {
        // One bridge serves one mount.
        let _ = self.kernel.set(kernel);
    }

    /// A file was opened or locked: bricks that promise nothing are asked for its attributes before the kernel believes what
    /// it has. With another size or time it drops the contents, too.
    pub(super) fn check(&self, volume: &Volume, node: NodeId) {
        if !volume.fops.promises() {
            self.forget_attributes(node);
        }
    }

    /// Prepares the kernel for the answer to a GETATTR of `thread`, so that all bytes which `stat` speaks of can be read ([`crate::nodes::size`]). Whether the
    /// kernel may believe the answer. `is_written`: this mount is changing the file.
    pub(super) async fn prepare(
        &self,
        inode: Inode<'_>,
        stat: &Iatt,
        asked: Instant,
        thread: Pid,
        is_written: bool,
    ) -> bool {
        let (node, nodes, bytes) = (inode.node, &inode.known.nodes, stat.size);
        let is_in_use = inode.any_open().is_some() || nodes.was_read(node);
        // A kernel with a write-back cache takes no sizes but its own.
        let before = nodes.with_size(node, |size| size.bytes()).filter(|_| is_in_use && !inode.known.writes_back);
        if let Some(before) = before.filter(|before| *before < bytes) {
            // Others may have written anywhere.
            let from = if is_written { before } else { 0 };
            self.drop_pages(node, from..u64::MAX, PAGES_TIMEOUT).await;
        }
        let is_newest = nodes.tell(node, stat, asked);
        let begun = Instant::now();
        if before.is_some() && nodes.with_size(node, |size| size.must_lengthen(bytes, thread)) == Some(true) {
            self.wait_for(PAGES_TIMEOUT, move |kernel| kernel.lengthen(node.0, bytes)).await;
            nodes.with_size(node, |size| size.lengthened(bytes, begun));
        }
        if !is_newest {
            self.forget_attributes(node);
        }
        is_newest
    }

    /// After a write that by-passed the kernel's cache, and before its answer: what others have read meanwhile may be from before the
    /// write, and of asynchronous ones (io_submit(2)) the kernel does not think itself.
    pub(super) async fn drop_written(&self, nodes: &NodeTable, node: NodeId, range: Range<u64>) {
        if nodes.was_read(node) {
            self.drop_pages(node, range, DIRECT_TIMEOUT).await;
        }
    }

    /// The same after an append, which comes to lie at `offset` or, where others append as well, behind it.
    pub(super) async fn drop_appended(&self, nodes: &NodeTable, node: NodeId, offset: u64) {
        if nodes.was_read(node) {
            self.drop_pages(node, offset..u64::MAX, PAGES_TIMEOUT).await;
        }
    }

    /// The kernel also ignores the answers to all questions for attributes that are under way. Waits for nothing.
    fn forget_attributes(&self, node: NodeId) {
        if let Some(kernel) = self.kernel.get() {
            // ENOENT: nothing is cached.
            let _ = kernel.invalidate_inode(node.0, -1, 0);
        }
    }

    async fn drop_pages(&self, node: NodeId, range: Range<u64>, limit: Duration) {
        // 0: to the end.
        let length = i64::try_from(range.end - range.start).unwrap_or(0);
        self.wait_for(limit, move |kernel| kernel.invalidate_inode(node.0, range.start.cast_signed(), length)).await;
    }

    /// Gives the kernel an order for which it locks pages.
    async fn wait_for(&self, limit: Duration, order: impl FnOnce(&Device) -> Result<(), Errno> + Send + 'static) {
        let Some(kernel) = self.kernel.get().map(Arc::clone) else { return };
        let ordered = async {
            let thread = Arc::clone(&self.threads).acquire_owned().await;
            tokio::task::spawn_blocking(move || (order(&kernel), thread)).await
        };
        // The kernel refuses only for an inode that it has dropped.
        let _ = tokio::time::timeout(limit, ordered).await;
    }
}
