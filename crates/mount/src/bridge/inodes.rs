//! The inodes that the kernel knows or has open, and the entries and attributes that are sent to it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mortar_types::open_flags::{O_ACCMODE, O_APPEND, O_TRUNC, O_WRONLY};
use mortar_types::{Dict, Errno, Fd, Fops, Gfid, Iatt, Value, keys};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::config::Config;
use super::gfids::Gfids;
use super::handles::{DirHandle, HandleTable};
use super::kernel_attr::{InodeNumbers, attr};
use super::response::{Response, Result};
use super::timeouts::{Timeouts, Trust};
use crate::kernel::reply::{Body, Entry};
use crate::kernel::request::HandleId;
use crate::nodes::{FileHandle, NameInDirectory, NodeId, NodeTable};

/// The inodes of a mount.
pub(super) struct Inodes {
    pub(super) nodes: NodeTable,
    pub(super) handles: HandleTable,
    /// How long the kernel may cache names and attributes.
    pub(super) trust: Trust,
    pub(super) numbers: InodeNumbers,
    /// The kernel has a write-back cache, and appends at offsets of its own.
    pub(super) writes_back: bool,
    /// Whether the kernel can mmap files that bypass its page cache (Linux 6.6).
    maps_all: AtomicBool,
    /// Generates the gfids of new inodes.
    gfids: Gfids,
}

impl Inodes {
    pub(super) fn new(root: Gfid, volume: Arc<dyn Fops>, config: &Config) -> Self {
        Self {
            nodes: NodeTable::new(root, config.nodes_max),
            handles: HandleTable::default(),
            trust: Trust::new(volume, config),
            numbers: config.inode_numbers,
            writes_back: config.writeback_cache,
            maps_all: AtomicBool::new(false),
            gfids: Gfids::default(),
        }
    }

    /// The dict that gives a new inode its identity: all bricks must make the same gfid.
    pub(super) fn fresh_gfid(&self) -> Option<Dict> {
        Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(self.gfids.fresh())))
    }

    /// The entry of an inode that the volume reported under a name; counts a lookup.
    pub(super) fn entry(&self, parent: NodeId, name: &Bytes, stat: &Iatt) -> Result<Entry> {
        self.entry_at(Some(NameInDirectory { parent, name: name.clone() }), stat, Instant::now())
    }

    /// Builds an entry with the current timeouts; counts a lookup. `asked`: when `stat` was requested.
    pub(super) fn entry_at(&self, place: Option<NameInDirectory>, stat: &Iatt, asked: Instant) -> Result<Entry> {
        self.told(place, stat, asked, &self.trust.now())
    }

    /// Builds an entry from cached or prefetched attributes; counts a lookup. `left`: what remains of their timeouts.
    pub(super) fn entry_ahead(&self, parent: NodeId, name: &Bytes, stat: &Iatt, left: &Timeouts) -> Result<Entry> {
        self.told(Some(NameInDirectory { parent, name: name.clone() }), stat, Instant::now(), left)
    }

    /// Builds an entry and counts a lookup. If the size in `stat` cannot be given to the kernel
    /// ([`NodeTable::tell_along`]), the attributes get a timeout of zero.
    fn told(&self, place: Option<NameInDirectory>, stat: &Iatt, asked: Instant, valid: &Timeouts) -> Result<Entry> {
        if stat.gfid.is_null() || stat.file_type().is_none() {
            return Err(Errno::EIO);
        }
        let now = Instant::now();
        let is_shared = place.as_ref().is_some_and(|place| self.nodes.is_shared(place.parent, now));
        let entries = if is_shared { Duration::ZERO } else { valid.entries };
        let node = self.nodes.looked_up(stat.gfid, stat.mode, place, now + entries);
        let mut stat = *stat;
        let is_true = self.nodes.tell_along(node, &mut stat, asked);
        let generation = if stat.is_dir() { self.nodes.generation(node) } else { stat.gfid.generation() }.into();
        let attributes = if is_true { valid.attributes } else { Duration::ZERO };
        Ok(Entry {
            node: node.0,
            generation,
            entry_valid: entries.into(),
            attr_valid: attributes.into(),
            attr: attr(&stat, self.numbers),
        })
    }

    pub(super) fn file(&self, handle: HandleId) -> Result<Arc<FileHandle>> {
        self.handles.file(handle).ok_or(Errno::EBADF)
    }

    pub(super) fn dir(&self, handle: HandleId) -> Result<Arc<DirHandle>> {
        self.handles.dir(handle).ok_or(Errno::EBADF)
    }

    /// Registers a file that the volume has opened, and returns its handle. `flags`: those of open(2).
    pub(super) fn open(&self, node: NodeId, gfid: Gfid, fd: Fd, flags: u32) -> HandleId {
        let (writes, appends) = (flags & O_ACCMODE != 0, self.appends_directly(flags));
        let is_at_end = flags & O_APPEND != 0 && !self.writes_back;
        let handle = self.handles.insert_file(FileHandle {
            node,
            gfid,
            fd,
            writes,
            is_at_end,
            appends,
            appending_fd: OnceCell::new(),
            created: Mutex::default(),
        });
        if let Some(first) = self.nodes.any_open(node).and_then(|first| self.handles.file(first)) {
            // The GETATTR that these attributes were kept for may now go to the new handle.
            *first.created.lock() = None;
        }
        if flags & O_TRUNC != 0 {
            self.nodes.with_size(node, |size| size.truncated(0, Instant::now()));
        }
        self.nodes.opened(node, handle);
        handle
    }

    /// Whether writes to a file opened with these flags must bypass the page cache. The cache splits one write(2) into
    /// several requests, between which other clients could append.
    pub(super) fn appends_directly(&self, flags: u32) -> bool {
        let is_mappable = flags & O_ACCMODE == O_WRONLY || self.maps_all.load(Ordering::Relaxed);
        flags & O_APPEND != 0 && flags & O_ACCMODE != 0 && is_mappable && !self.writes_back
    }

    pub(super) fn map_all(&self, maps_all: bool) {
        self.maps_all.store(maps_all, Ordering::Relaxed);
    }

    /// Undoes [`Self::open`]. Returns the file, which is still open on the volume; `None` for an unknown handle.
    pub(super) fn close(&self, handle: HandleId) -> Option<Arc<FileHandle>> {
        let file = self.handles.remove_file(handle)?;
        self.nodes.released(file.node, handle);
        Some(file)
    }
}

/// The inode that a request is about.
#[derive(Clone, Copy)]
pub(super) struct Inode<'a> {
    pub(super) node: NodeId,
    pub(super) gfid: Gfid,
    pub(super) known: &'a Inodes,
}

impl Inode<'_> {
    pub(super) fn any_open(&self) -> Option<Arc<FileHandle>> {
        self.known.nodes.any_open(self.node).and_then(|handle| self.known.handles.file(handle))
    }

    /// An open file to retry an operation with, if the inode has lost its last name. `gone` is the error of the attempt
    /// by gfid. It is returned if it means something else, or if there is no open file.
    pub(super) fn open_file(&self, gone: Errno) -> Result<Arc<FileHandle>> {
        if !matches!(gone, Errno::ENOENT | Errno::ESTALE) {
            return Err(gone);
        }
        self.any_open().ok_or(gone)
    }

    /// An answer with the inode's attributes. Fills in the gfid if the volume's reply left it out.
    pub(super) fn attributes(&self, stat: &Iatt, valid: Duration) -> Response {
        let stat = Iatt { gfid: if stat.gfid.is_null() { self.gfid } else { stat.gfid }, ..*stat };
        Response::body(Body::attributes(valid.into(), &attr(&stat, self.known.numbers)))
    }
}
