//! Invalidates the kernel's cached pages and attributes in the cases that no brick recalls.

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mortar_types::{Errno, Iatt, Pid};
use tokio::sync::Semaphore;

use super::inodes::{Inode, Inodes};
use super::volume::{Call, Volume};
use crate::caches::late_names::Forgetting;
use crate::kernel::device::Device;
use crate::nodes::{FileHandle, NameInDirectory, NodeId, NodeTable};

/// The longest wait for dropping pages after a direct write. The kernel makes pages wait for a write that it could not
/// do entirely as direct I/O, and that may be the very write that is waiting here.
const DIRECT_TIMEOUT: Duration = Duration::from_millis(200);
/// The longest wait for pages that are being read or written. It is reached only if a brick has stalled.
const PAGES_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for the last page of a write that has failed. The kernel may keep it locked until it has the answer.
const LAST_PAGE_TIMEOUT: Duration = Duration::from_millis(20);
/// Threads that may wait for pages at a time. The reads that hold those pages need threads, too.
const THREADS_MAX: usize = 64;

/// The FUSE device, once it is attached, and the permits for threads that wait in it.
pub(super) struct Pages {
    kernel: OnceLock<Arc<Device>>,
    threads: Arc<Semaphore>,
    /// As `threads`, for those that wait for a directory. They have no time limit, so pages must not wait for them.
    name_threads: Arc<Semaphore>,
    /// The same for the pages of idle files.
    idle_threads: Arc<Semaphore>,
}

impl Default for Pages {
    fn default() -> Self {
        let [threads, name_threads, idle_threads] = [THREADS_MAX; 3].map(Semaphore::new).map(Arc::new);
        Self { kernel: OnceLock::new(), threads, name_threads, idle_threads }
    }
}

impl Pages {
    pub(super) fn attach(&self, kernel: Arc<Device>) {
        // One bridge serves one mount.
        let _ = self.kernel.set(kernel);
    }

    /// Called when a file is opened or locked. Unless the bricks promise recalls, invalidates the cached attributes, so
    /// that the kernel fetches them again. If size or mtime has changed, it drops the contents too. Waits for
    /// pages that a recall has left behind, because the kernel asks nothing before it uses a mapped one.
    pub(super) async fn check(&self, volume: &Volume, nodes: &NodeTable, node: NodeId) {
        self.finish_dropping(nodes, node).await;
        if !volume.fops.abilities().promises {
            self.forget_attributes(node);
        }
    }

    /// Prepares the kernel for the answer to a GETATTR of `thread`, so that all bytes up to the size in `stat` can be
    /// read ([`crate::nodes::size`]). Returns whether the kernel may cache the answer. `is_written`: this mount is
    /// changing the file.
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
        let is_shortened = nodes.shortened(stat).is_some();
        // A kernel with a write-back cache ignores the sizes in answers.
        let may_grow = is_in_use && !inode.known.writes_back;
        let before = nodes.with_size(node, |size| size.bytes()).filter(|_| may_grow);
        if let Some(before) = before.filter(|before| *before < bytes) {
            if !is_shortened {
                // Other clients may have written anywhere in the file.
                let from = if is_written { before } else { 0 };
                self.drop_pages(node, from..u64::MAX, PAGES_TIMEOUT).await;
            } else if let Some(_dropping) = nodes.drops_pages(node) {
                self.drop_pages(node, 0..u64::MAX, PAGES_TIMEOUT).await;
            }
        }
        if nodes.has_stale_pages(node, stat) {
            let _dropping = nodes.drops_pages(node);
            self.drop_pages(node, 0..u64::MAX, PAGES_TIMEOUT).await;
            nodes.dropped_stale_pages(node);
        } else if stat.is_regular() && !is_shortened {
            // The kernel would not notice the new time if another recall overtakes this answer. A drop would make it ignore a
            // smaller size.
            self.finish_dropping(nodes, node).await;
        }
        let is_newest = nodes.tell(node, stat, asked);
        if before.is_some() && nodes.with_size(node, |size| size.must_lengthen(bytes, thread)) == Some(true) {
            self.lengthen(nodes, node, bytes).await;
        }
        if is_newest {
            nodes.with_size(node, |size| size.answered(asked, Instant::now()));
        } else {
            self.forget_attributes(node);
        }
        is_newest
    }

    /// Raises the kernel's size for a lock's new owner. The kernel asks for no attributes before it uses a mapping or
    /// appends, so the owner would get SIGBUS or a wrong position.
    pub(super) async fn catch_up(&self, call: Call<'_>, known: &Inodes, file: &FileHandle) {
        let node = file.node;
        let (nodes, asked, promised) = (&known.nodes, Instant::now(), known.trust.now().promised / 2);
        if known.writes_back || nodes.with_size(node, |size| size.is_current(promised, asked)) != Some(false) {
            return;
        }
        // The lock is granted, so the caller must not get an error.
        let Ok(stat) = call.fstat(file.gfid, file.fd).await else { return };
        if nodes.with_size(node, |size| size.bytes() < stat.size) == Some(true) {
            self.drop_pages(node, 0..u64::MAX, PAGES_TIMEOUT).await;
        }
        if nodes.tell(node, &stat, asked) {
            // Even to a size that the kernel has had: a short read may have lowered it since.
            self.lengthen(nodes, node, stat.size).await;
            nodes.with_size(node, |size| size.confirm(asked));
        }
    }

    async fn lengthen(&self, nodes: &NodeTable, node: NodeId, bytes: u64) {
        let begun = Instant::now();
        self.wait_for(PAGES_TIMEOUT, move |kernel| kernel.lengthen(node.0, bytes)).await;
        nodes.with_size(node, |size| size.lengthened(bytes, begun));
    }

    /// Drops the cached pages of a direct write, before it is answered. Pages that other processes read meanwhile may
    /// hold the old data, and after an asynchronous write (io_submit(2)) the kernel does not drop them itself.
    pub(super) async fn drop_written(&self, nodes: &NodeTable, node: NodeId, range: Range<u64>) {
        if nodes.was_read(node) {
            self.drop_pages(node, range, DIRECT_TIMEOUT).await;
        }
    }

    /// Drops the pages of what a write has not stored, before it is answered. The kernel has copied the data into them, and
    /// some kernels keep it there.
    pub(super) async fn drop_refused(&self, node: NodeId, range: Range<u64>) {
        let last = (range.end - range.end % rustix::param::page_size() as u64).max(range.start);
        for (part, limit) in [(range.start..last, DIRECT_TIMEOUT), (last..range.end, LAST_PAGE_TIMEOUT)] {
            if !part.is_empty() {
                self.drop_pages(node, part, limit).await;
            }
        }
    }

    /// Drops the pages that may have missed a change, because the bricks' promise to recall them has ended. The kernel would
    /// notice that by the file's time, but takes the time in the answer to a SETATTR without comparing it.
    pub(super) async fn drop_unpromised(&self, Inode { node, known, .. }: Inode<'_>) {
        if known.nodes.age_of_pages(node).is_some_and(|age| age >= known.trust.now().promised / 2) {
            let _dropping = known.nodes.drops_pages(node);
            self.drop_pages(node, 0..u64::MAX, DIRECT_TIMEOUT).await;
        }
    }

    /// Drops the cached pages from `offset` on after an append. Its data is at `offset` or, if other writers append as
    /// well, later in the file.
    pub(super) async fn drop_appended(&self, nodes: &NodeTable, node: NodeId, offset: u64) {
        if nodes.was_read(node) {
            self.drop_pages(node, offset..u64::MAX, PAGES_TIMEOUT).await;
        }
    }

    /// Drops the pages that another task is about to drop, in its place.
    async fn finish_dropping(&self, nodes: &NodeTable, node: NodeId) {
        if nodes.is_dropping_pages(node) {
            let _dropping = nodes.drops_pages(node);
            self.drop_pages(node, 0..u64::MAX, PAGES_TIMEOUT).await;
        }
    }

    /// Drops a directory's cached listing.
    pub(super) async fn drop_listing(&self, node: NodeId) {
        self.drop_pages(node, 0..u64::MAX, PAGES_TIMEOUT).await;
    }

    /// Drops a name when the kernel has unlocked its directory, without waiting. `forgetting` lives until then.
    pub(super) fn drop_name_later(&self, place: NameInDirectory, forgetting: Arc<Forgetting>) {
        self.order_later(&self.name_threads, move |kernel| {
            let _forgetting = forgetting;
            kernel.invalidate_entry(place.parent.0, &place.name)
        });
    }

    /// Drops all pages of a file, without waiting.
    pub(super) fn drop_all_later(&self, nodes: &NodeTable, node: NodeId) {
        if !nodes.is_dropping_pages(node)
            && let Some(dropping) = nodes.drops_pages(node)
        {
            self.order_later(&self.idle_threads, move |kernel| {
                let _dropping = dropping;
                kernel.invalidate_inode(node.0, 0, 0)
            });
        }
    }

    fn order_later(&self, threads: &Arc<Semaphore>, order: impl FnOnce(&Device) -> Result<(), Errno> + Send + 'static) {
        let Some(kernel) = self.kernel.get().map(Arc::clone) else { return };
        let threads = Arc::clone(threads);
        tokio::spawn(async move {
            let thread = threads.acquire_owned().await;
            // The kernel refuses only what it has not cached.
            tokio::task::spawn_blocking(move || (order(&kernel), thread));
        });
    }

    /// Invalidates the cached attributes. The kernel then also ignores the answers to GETATTRs in flight. Does not
    /// block.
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

    /// Runs a notification for which the kernel takes locks on a blocking thread, and waits at most `limit` for it.
    pub(super) async fn wait_for(
        &self,
        limit: Duration,
        order: impl FnOnce(&Device) -> Result<(), Errno> + Send + 'static,
    ) {
        let Some(kernel) = self.kernel.get().map(Arc::clone) else { return };
        let ordered = async {
            let thread = Arc::clone(&self.threads).acquire_owned().await;
            tokio::task::spawn_blocking(move || (order(&kernel), thread)).await
        };
        // The kernel refuses only for an inode that it has dropped.
        let _ = tokio::time::timeout(limit, ordered).await;
    }
}
