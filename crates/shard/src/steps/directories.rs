//! `/.shard` and `/.shard/.remove_me`: they are made when they are first needed, with fixed gfids.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};

use bytes::Bytes;
use mortar_types::fop::{Fsyncdir, Lookup, LookupReply, Mkdir, Opendir, Readdir, Releasedir};
use mortar_types::{Context, Dict, Errno, Fd, Fops, Gfid, Outcome, TimeFlags, Value, keys};

use crate::format::{MARKERS, MARKERS_NAME, PIECES, PIECES_NAME};
use crate::layer::is_gone;

/// The size of one reply of a listing.
const PAGE_BYTES: u32 = 128 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Directory {
    Pieces,
    Markers,
}

impl Directory {
    pub(crate) const fn gfid(self) -> Gfid {
        match self {
            Self::Pieces => PIECES,
            Self::Markers => MARKERS,
        }
    }

    const fn entry(self) -> (Gfid, Bytes) {
        match self {
            Self::Pieces => (Gfid::ROOT, Bytes::from_static(PIECES_NAME.as_bytes())),
            Self::Markers => (PIECES, Bytes::from_static(MARKERS_NAME.as_bytes())),
        }
    }
}

/// All methods take the context of root.
pub(crate) struct Directories {
    child: Arc<dyn Fops>,
    is_subdir: bool,
    /// Whether each directory has been seen. No client removes them.
    seen: [AtomicBool; 2],
    /// Logs that this client cannot make `/.shard`.
    advised: Once,
}

impl Directories {
    pub(crate) fn new(child: Arc<dyn Fops>, is_subdir: bool) -> Self {
        Self { child, is_subdir, seen: Default::default(), advised: Once::new() }
    }

    /// Looks a name up. `None` only if the bricks say that the name or its directory is missing: a failure that passed
    /// for a missing piece would be read as zeros.
    pub(crate) async fn find(
        &self,
        root: &Context,
        directory: Directory,
        name: Bytes,
        xdata: Option<Dict>,
    ) -> Outcome<Option<LookupReply>> {
        let lookup = Lookup { gfid: Gfid::NULL, parent: directory.gfid(), flags: 0, name, xdata };
        let mut is_repeated = false;
        loop {
            if !self.exists(root, directory).await? {
                return Ok(None);
            }
            match self.child.fop(root, lookup.clone()).await {
                Ok(reply) => return Ok(Some(reply)),
                Err(failure) if failure.errno == Errno::ENOENT => return Ok(None),
                // A new subvolume lacks the directory until that is looked up again.
                Err(failure) if is_gone(&failure) && !is_repeated => self.doubt(directory),
                Err(failure) => return Err(failure),
            }
            is_repeated = true;
        }
    }

    /// Makes the directory unless it exists.
    pub(crate) async fn ensure(&self, root: &Context, directory: Directory) -> Outcome<()> {
        if directory == Directory::Markers {
            self.ensure_one(root, Directory::Pieces).await?;
        }
        self.ensure_one(root, directory).await
    }

    /// Calls `each` with the names in the directory. Returns false if it has given up after `names_max` or more.
    pub(crate) async fn list(
        &self,
        root: &Context,
        directory: Directory,
        names_max: u64,
        each: impl FnMut(&[u8]) + Send,
    ) -> Outcome<bool> {
        if !self.exists(root, directory).await? {
            return Ok(true);
        }
        let gfid = directory.gfid();
        let fd = self.child.fop(root, Opendir { gfid, xdata: None }).await?.fd;
        let listed = self.read_all(root, gfid, fd, names_max, each).await;
        self.close(root, gfid, fd).await;
        listed
    }

    /// Brings the names in the directory to the disks.
    pub(crate) async fn sync(&self, root: &Context, directory: Directory) -> Outcome<()> {
        if !self.exists(root, directory).await? {
            return Ok(());
        }
        let gfid = directory.gfid();
        let fd = self.child.fop(root, Opendir { gfid, xdata: None }).await?.fd;
        let synced = self.child.fop(root, Fsyncdir { gfid, fd, datasync: 0, xdata: None }).await;
        self.close(root, gfid, fd).await;
        synced.map(drop)
    }

    async fn close(&self, root: &Context, gfid: Gfid, fd: Fd) {
        // If this fails, the bricks close the directory with the connection.
        let _ = self.child.fop(root, Releasedir { gfid, fd, xdata: None }).await;
    }

    async fn read_all(
        &self,
        root: &Context,
        gfid: Gfid,
        fd: Fd,
        names_max: u64,
        mut each: impl FnMut(&[u8]) + Send,
    ) -> Outcome<bool> {
        let (mut offset, mut names) = (0, 0);
        while names < names_max {
            let page = self.child.fop(root, Readdir { gfid, fd, offset, size: PAGE_BYTES, xdata: None }).await?;
            page.entries.iter().for_each(|entry| each(&entry.name));
            match page.entries.last() {
                Some(last) if !page.eof => offset = last.offset,
                _ => return Ok(true),
            }
            names += page.entries.len() as u64;
        }
        Ok(false)
    }

    async fn ensure_one(&self, root: &Context, directory: Directory) -> Outcome<()> {
        if self.is_found(root, directory).await? {
            return Ok(());
        }
        if self.is_subdir && directory == Directory::Pieces {
            self.advised.call_once(|| tracing::warn!(
                "a mount of a subdirectory cannot make /.shard: write one large file through a mount of the whole volume"
            ));
            return Err(Errno::EOPNOTSUPP.into());
        }
        let (parent, name) = directory.entry();
        let mkdir = Mkdir { parent, mode: 0o755, umask: 0, name, xdata: Some(own_xdata(directory.gfid())) };
        match self.child.fop(&creating(root), mkdir).await {
            Err(failure) if failure.errno != Errno::EEXIST => Err(failure),
            _ if self.is_found(root, directory).await? => Ok(()),
            _ => Err(Errno::EIO.into()),
        }
    }

    async fn exists(&self, root: &Context, directory: Directory) -> Outcome<bool> {
        Ok(self.is_found(root, Directory::Pieces).await? && self.is_found(root, directory).await?)
    }

    /// Whether the directory is in its parent, which must exist.
    async fn is_found(&self, root: &Context, directory: Directory) -> Outcome<bool> {
        if self.seen[directory as usize].load(Ordering::Relaxed) {
            return Ok(true);
        }
        let (parent, name) = directory.entry();
        let is_by_gfid = self.is_subdir && directory == Directory::Pieces;
        let lookup = if is_by_gfid {
            Lookup { gfid: PIECES, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None }
        } else {
            Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None }
        };
        match self.child.fop(root, lookup).await {
            Ok(reply) if reply.stat.gfid == directory.gfid() && reply.stat.is_dir() => {
                self.seen[directory as usize].store(true, Ordering::Relaxed);
                Ok(true)
            }
            Ok(_) => {
                tracing::error!("/.shard is a user's file or directory: rename it while features.shard is off");
                Err(Errno::EIO.into())
            }
            Err(failure) if failure.errno == Errno::ENOENT || is_by_gfid && is_gone(&failure) => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    fn doubt(&self, directory: Directory) {
        self.seen[directory as usize].store(false, Ordering::Relaxed);
    }
}

/// The xdata of a directory or marker. A full brick makes them from its reserve, so that files can still be removed.
pub(crate) fn own_xdata(gfid: Gfid) -> Dict {
    Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)).with(keys::INTERNAL_FOP, Value::Int(1))
}

/// The context for making an inode, whichever times the caller's own request moves.
pub(crate) fn creating(root: &Context) -> Context {
    let own = TimeFlags::CTIME.or(TimeFlags::MTIME).or(TimeFlags::ATIME);
    with_times(root, own.or(TimeFlags::PARENT_CTIME).or(TimeFlags::PARENT_MTIME))
}

/// The context for removing a name.
pub(crate) fn removing(root: &Context) -> Context {
    with_times(root, TimeFlags::CTIME.or(TimeFlags::PARENT_CTIME).or(TimeFlags::PARENT_MTIME))
}

fn with_times(root: &Context, time_flags: TimeFlags) -> Context {
    Context { time_flags: if root.time.is_some() { time_flags } else { TimeFlags::default() }, ..root.clone() }
}
