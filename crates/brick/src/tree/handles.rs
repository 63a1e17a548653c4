//! Making, checking, repairing and removing handles.
//!
//! Crash windows and what closes them (a crash is a power cut or a `kill -9` between two system calls):
//! * new file: it gets all its xattrs while it has no name, then its handle, then its name. After a crash it is absent, or it is a handle without
//!   a name, which no client can reach: [`Handles::drop_orphan`] removes it when its gfid is asked for.
//! * new directory: its name comes first. If it lacks its gfid, a lookup that carries `gfid-req` gives it one.
//! * new or renamed directory: its handle is [staged](crate::tree::staged_handles) first. After a crash of GlusterFS, the next lookup by name
//!   repairs it ([`Handles::check`]).
//! * removed file: the name is removed first, then the handle. Between them it is a handle without a name, as above.
//!   (GlusterFS removes the handle first, and leaves a name that nothing repairs.)
//! * removed directory: the handle leads nowhere; it is answered ENOENT and replaced when its gfid is made again.
//! * renamed or linked file: the note of its name (gfid2path) is the old one, or is missing. A healer's lookup by the
//!   new name corrects it ([`crate::tree::link_names::Notes::settle`]). The healer makes that lookup because the other
//!   bricks have noted in their indices that this brick died during the change.
//! * file that loses one of its names: the note goes first, so that only a name that the healer can find lacks its note.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mortar_sys::xattr::{self, SetMode};
use mortar_sys::{Loc, Result, at};
use mortar_types::keys::XATTR_GFID;
use mortar_types::{EntryName, Errno, Gfid};
use rustix::fs::Stat;

use crate::tree::Tree;
use crate::tree::handle_path::{HandlePath, unlinked_path};
use crate::tree::inode::Inode;
use crate::tree::resolve::{Parent, gfid_of, has_link_mode, is_dir};

/// An inode without a gfid that changed within this time may be one that is being made: it is left alone
/// (`posix-helpers.c: posix_is_file_fresh`, 1 s).
const FRESH_SECONDS: i64 = 1;

/// Counts the writes of directories' handles, and how many of them are known to be on the disk.
pub(crate) struct DirHandleWrites {
    written: AtomicU64,
    synced: AtomicU64,
}

impl DirHandleWrites {
    /// The first write stands for those of the brick's previous process.
    pub(super) const fn new() -> Self {
        Self { written: AtomicU64::new(1), synced: AtomicU64::new(0) }
    }

    pub(super) fn count_write(&self) {
        self.written.fetch_add(1, Ordering::AcqRel);
    }

    /// Calls `sync_all`, unless all handles are on the disk.
    pub(crate) fn sync_by(&self, sync_all: impl FnOnce() -> Result<()>) -> Result<()> {
        let written = self.written.load(Ordering::Acquire);
        if self.synced.load(Ordering::Acquire) < written {
            sync_all()?;
            self.synced.fetch_max(written, Ordering::AcqRel);
        }
        Ok(())
    }
}

/// Handles of files and directories.
pub(crate) struct Handles<'a> {
    tree: &'a Tree,
}

impl Tree {
    pub(crate) const fn handles(&self) -> Handles<'_> {
        Handles { tree: self }
    }
}

impl Handles<'_> {
    /// Makes a handle by `make`, which gets its path below the root, and the folders above it when they are missing.
    pub(crate) fn make(&self, path: &HandlePath, make: impl Fn(&HandlePath) -> Result<()>) -> Result<()> {
        match make(path) {
            Err(Errno::ENOENT) => {
                self.make_level(path.second_level(), path.first_level())?;
                make(path)
            }
            result => result,
        }
    }

    /// The folders of the first byte exist since the brick's start, unless an admin removed one.
    fn make_level(&self, second: &[u8], first: &[u8]) -> Result<()> {
        let make = |folder| match at::mkdir(self.tree.root.as_fd(), folder, 0o700) {
            Err(Errno::EEXIST) => Ok(()),
            result => result,
        };
        match make(second) {
            Err(Errno::ENOENT) => make(first).and_then(|()| make(second)),
            result => result,
        }
    }

    /// Makes the handle of a new file. Replaces what a crash left under the same gfid; fails with EEXIST if a file uses
    /// it.
    pub(crate) fn make_new(&self, inode: &Inode, make: impl Fn(&HandlePath) -> Result<()>) -> Result<()> {
        let path = HandlePath::new(inode.gfid);
        let attempt = || self.tree.saver().inode(inode).and_then(|()| self.make(&path, &make));
        match attempt() {
            Err(Errno::EEXIST) if self.remove_if_orphan(inode, &path)? => attempt(),
            result => result,
        }
    }

    /// Removes a handle that is its inode's only name, unless the file is open. Takes the inode's lock, because a file
    /// that is being made or removed looks the same for a moment. Returns whether it removed one.
    pub(crate) fn drop_orphan(&self, inode: &Inode) -> Result<bool> {
        let _serial = inode.serialise();
        let path = HandlePath::new(inode.gfid);
        let orphan = self.remove_if_orphan(inode, &path)?;
        if orphan {
            tracing::info!(gfid = %inode.gfid, "removed a file that had lost its last name before a crash");
            inode.forget();
        }
        Ok(orphan)
    }

    fn remove_if_orphan(&self, inode: &Inode, path: &HandlePath) -> Result<bool> {
        match at::stat(self.tree.root.as_fd(), path.as_bytes()) {
            Ok(stat) if stat.st_nlink == 1 && !is_dir(&stat) && inode.open_fds() == 0 => {
                // A directory's handle has one name too; it is an orphan only when it leads nowhere.
                if self.tree.open_dir(inode.gfid).is_ok() {
                    return Ok(false);
                }
                self.free(inode, path.as_bytes())?;
                Ok(true)
            }
            Ok(_) | Err(Errno::ENOENT) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Makes sure that the inode found under this name is found by its gfid, too. Done once per remembered inode. The
    /// caller holds the entry lock of `parent`: a missing handle is made from the name, and must not become a link of
    /// another file.
    pub(crate) fn check(&self, inode: &Inode, parent: &Parent, name: &EntryName, stat: &Stat) -> Result<()> {
        if inode.memory().handle_checked {
            return Ok(());
        }
        let _serial = inode.serialise();
        if is_dir(stat) {
            self.check_dir_handle(inode, parent, name)?;
        } else {
            self.check_file_handle(inode, parent, name, stat)?;
        }
        inode.memory().handle_checked = true;
        Ok(())
    }

    fn check_dir_handle(&self, inode: &Inode, parent: &Parent, name: &EntryName) -> Result<()> {
        match self.tree.dir_handle(inode.gfid) {
            Ok(handle) if handle.parent == parent.gfid() && handle.name == *name => return Ok(()),
            // The handle names another place. Keep it if a directory with this gfid is there: two directories with one
            // gfid are damage, and changing the handle would not repair it.
            Ok(_) if self.tree.open_dir(inode.gfid).is_ok() => return Ok(()),
            Ok(_) | Err(Errno::ENOENT | Errno::ESTALE) => {}
            Err(error) => return Err(error),
        }
        tracing::info!(gfid = %inode.gfid, %name, "repaired the handle of a directory");
        self.tree.stage_handle(inode, parent.gfid(), name)?.commit()
    }

    fn check_file_handle(&self, inode: &Inode, parent: &Parent, name: &EntryName, stat: &Stat) -> Result<()> {
        let path = HandlePath::new(inode.gfid);
        match at::stat(self.tree.root.as_fd(), path.as_bytes()) {
            Ok(handle) if handle.st_ino == stat.st_ino => return Ok(()),
            Ok(_) if self.remove_if_orphan(inode, &path)? => {}
            Ok(_) => {
                tracing::warn!(gfid = %inode.gfid, %name, "two files have one gfid; served by name only");
                return Ok(());
            }
            Err(Errno::ENOENT) => {}
            Err(error) => return Err(error),
        }
        tracing::info!(gfid = %inode.gfid, %name, "repaired the handle of a file");
        // Not `make_new`, which would save that the file did not exist.
        self.make(&path, |path| at::link(parent.fd.as_fd(), name.as_bytes(), self.tree.root.as_fd(), path.as_bytes()))
    }

    /// Takes the handle from a link file, so that the symlink, fifo or device that it stood for can have it. The link
    /// file's names go on leading clients to the old place until they are replaced. The caller has the inode's lock.
    pub(crate) fn displace_link_file(&self, inode: &Inode) -> Result<()> {
        let (root, path) = (self.tree.root.as_fd(), HandlePath::new(inode.gfid));
        if at::stat(root, path.as_bytes()).is_ok_and(|stat| has_link_mode(&stat)) {
            self.free(inode, path.as_bytes())?;
            inode.forget();
        }
        Ok(())
    }

    /// Whether the handle of `gfid` must go with the name that has these attributes.
    pub(crate) fn is_last_name(&self, gfid: Gfid, stat: &Stat) -> bool {
        let handle = || at::stat(self.tree.root.as_fd(), HandlePath::new(gfid).as_bytes());
        let is_displaced = || has_link_mode(stat) && handle().is_ok_and(|handle| handle.st_ino != stat.st_ino);
        stat.st_nlink <= 2 && !is_displaced()
    }

    /// Removes the handle of a file whose last name is gone, or parks it while the file is open or held. The caller has the
    /// inode's lock.
    pub(crate) fn retire(&self, inode: &Inode) -> Result<()> {
        debug_assert!(inode.is_serialised(), "a handle is retired only under the lock of its inode");
        let path = HandlePath::new(inode.gfid);
        let root = self.tree.root.as_fd();
        inode.forget();
        let result = if inode.open_fds() > 0 || self.tree.held.contains(inode.gfid) {
            inode.memory().parked = true;
            at::rename(root, path.as_bytes(), root, &unlinked_path(inode.gfid))
        } else {
            self.free(inode, path.as_bytes())
        };
        match result {
            Err(Errno::ENOENT) => Ok(()),
            result => result,
        }
    }

    /// Removes the handle of a file, or the file where it is parked.
    pub(crate) fn free(&self, inode: &Inode, path: &[u8]) -> Result<()> {
        self.tree.saver().free(inode, self.tree.root.as_fd(), path)
    }

    /// Removes a directory's handle if it names this place.
    pub(crate) fn remove_of_dir(&self, inode: &Inode, parent: Gfid, name: &EntryName) -> Result<()> {
        inode.forget();
        match self.tree.dir_handle(inode.gfid) {
            Ok(handle) if handle.parent == parent && handle.name == *name => {
                at::unlink(self.tree.root.as_fd(), HandlePath::new(inode.gfid).as_bytes())
            }
            Ok(_) | Err(Errno::ENOENT | Errno::ESTALE | Errno::ENOTDIR) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Removes a parked file, unless it is still open or held.
    pub(crate) fn drop_unlinked(&self, inode: &Inode) {
        // Under the lock, either an unlink sees that the fd is closed, or this function sees that the unlink has parked
        // the file.
        let _serial = inode.serialise();
        if inode.open_fds() > 0 || self.tree.held.contains(inode.gfid) || !std::mem::take(&mut inode.memory().parked) {
            return;
        }
        match self.free(inode, &unlinked_path(inode.gfid)) {
            Ok(()) | Err(Errno::ENOENT) => {}
            // The next start of the brick empties the folder.
            Err(errno) => tracing::warn!(gfid = %inode.gfid, %errno, "cannot remove an unlinked file"),
        }
    }

    /// Finds the inode under a name and checks its handle. An inode without a gfid gets `gfid_req`. ENODATA when there is
    /// none, ENOENT when the inode is so new that another fop may still be making it.
    pub(crate) fn identify(
        &self,
        parent: &Parent,
        name: &EntryName,
        stat: &Stat,
        gfid_req: Option<Gfid>,
    ) -> Result<Arc<Inode>> {
        let loc = parent.at(name);
        if let Some(known) = self.tree.known.get(stat) {
            let inode = self.tree.inodes.get(known.gfid);
            inode.memory().handle_checked = true;
            return Ok(inode);
        }
        let stored = gfid_of(loc)?.filter(|gfid| !gfid.is_null());
        if stored.is_none() && gfid_req.is_some() {
            self.tree.saver().name(parent, name)?;
        }
        let inode = self.tree.inodes.get(stored.map_or_else(|| give_gfid(loc, stat, gfid_req), Ok)?);
        if stored.is_none() || !is_dir(stat) && stat.st_nlink == 1 {
            // The handle that was checked earlier has been removed by hand, or leads to another inode.
            inode.memory().handle_checked = false;
        }
        self.check(&inode, parent, name, stat)?;
        Ok(inode)
    }
}

/// Gives `gfid_req` to an inode that has no gfid. Returns the gfid that the inode has afterwards.
fn give_gfid(loc: Loc<'_>, stat: &Stat, gfid_req: Option<Gfid>) -> Result<Gfid> {
    let gfid = gfid_req.ok_or(Errno::ENODATA)?;
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Realtime).tv_sec;
    if now.saturating_sub(stat.st_ctime) < FRESH_SECONDS {
        return Err(Errno::ENOENT);
    }
    match xattr::set(loc, XATTR_GFID.as_bytes(), gfid.as_bytes(), SetMode::Create) {
        Ok(()) => {
            tracing::info!(%gfid, "gave a gfid to an inode that had none");
            Ok(gfid)
        }
        // Another lookup was faster.
        Err(Errno::EEXIST) => gfid_of(loc)?.ok_or(Errno::ENODATA),
        Err(error) => Err(error),
    }
}
