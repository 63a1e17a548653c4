//! The names of a file, as noted with its inode (gfid2path), and the paths that they make.

use std::os::fd::AsFd;

use mortar_sys::{Loc, Result};
use mortar_types::{EntryName, Errno, Gfid};

use crate::tree::Tree;
use crate::tree::gfid2path;
use crate::tree::handle_path::DirHandle;
use crate::tree::inode::Inode;
use crate::tree::resolve::{Parent, gfid_of};

/// The most components of a path, more than a client could use. It also stops loops of damaged handles.
const DEPTH_MAX: usize = 4096;

/// The notes of names. Best effort: readers check each name.
pub(crate) struct Notes<'a> {
    tree: &'a Tree,
}

impl Tree {
    pub(crate) const fn notes(&self) -> Notes<'_> {
        Notes { tree: self }
    }
}

impl Notes<'_> {
    /// Notes a link with its inode. Best effort: the link is made, and on ext4 the notes of some fifty links fill an
    /// inode's room for xattrs.
    pub(crate) fn add(&self, inode: &Inode, loc: Loc<'_>, parent: Gfid, name: &EntryName) {
        if self.tree.settings.get().gfid2path
            && let Err(errno) = gfid2path::add(loc, parent, name)
        {
            tracing::debug!(gfid = %inode.gfid, %errno, "cannot note a link");
        }
    }

    /// Drops the note of a link that is gone. Best effort: readers check the name, so a note left behind does no harm.
    pub(crate) fn remove(&self, inode: &Inode, loc: Loc<'_>, parent: Gfid, name: &EntryName) {
        if self.tree.settings.get().gfid2path
            && let Err(errno) = gfid2path::remove(loc, parent, name)
        {
            tracing::debug!(gfid = %inode.gfid, %errno, "cannot drop the note of a link");
        }
    }

    /// Runs `unlink`, which takes one of several names from a file. The note goes first: a heal finds a name without its
    /// note, but not a note without its name.
    pub(crate) fn remove_before(
        &self,
        inode: &Inode,
        parent: &Parent,
        name: &EntryName,
        unlink: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        self.remove(inode, parent.at(name), parent.gfid(), name);
        unlink().inspect_err(|_| self.add(inode, parent.at(name), parent.gfid(), name))
    }

    /// Makes a file's notes agree with its names: notes `name`, and drops notes of names that lead elsewhere. Best
    /// effort, as notes are.
    pub(crate) fn settle(&self, inode: &Inode, parent: &Parent, name: &EntryName) {
        if !self.tree.settings.get().gfid2path {
            return;
        }
        // Under the lock no rename is between the name and its note.
        let _entries = parent.inode.lock_entries();
        let loc = parent.at(name);
        if gfid_of(loc).ok().flatten() != Some(inode.gfid) {
            return;
        }
        self.add(inode, loc, parent.gfid(), name);
        for (noted, other) in gfid2path::list(loc).unwrap_or_default() {
            if !self.leads_to(noted, &other, inode.gfid) {
                self.remove(inode, loc, noted, &other);
            }
        }
    }

    /// Whether a name in a directory leads to the inode. Counts as true if that cannot be found out.
    pub(crate) fn leads_to(&self, parent: Gfid, name: &EntryName, gfid: Gfid) -> bool {
        let found = self.tree.open_dir(parent).and_then(|fd| gfid_of(Loc::At(fd.as_fd(), name.as_bytes())));
        match found {
            Ok(found) => found == Some(gfid),
            Err(errno) => !matches!(errno, Errno::ENOENT | Errno::ESTALE | Errno::ENOTDIR),
        }
    }

    pub(crate) fn joined_paths(&self, gfid: Gfid, loc: Loc<'_>) -> Result<Vec<u8>> {
        let paths = self.paths_of(gfid, loc)?;
        if paths.is_empty() {
            return Err(Errno::ENODATA);
        }
        Ok(paths.join(&b':'))
    }

    /// All paths of an inode in the brick, from `/`. Notes of links that are gone are left out.
    pub(crate) fn paths_of(&self, gfid: Gfid, loc: Loc<'_>) -> Result<Vec<Vec<u8>>> {
        if gfid.is_root() {
            return Ok(vec![b"/".to_vec()]);
        }
        if let Ok(DirHandle { parent, name }) = self.tree.dir_handle(gfid) {
            // A client's own symbolic link may have such a text too; check that the inode is a directory.
            if self.tree.open_dir(gfid).is_ok() {
                return Ok(vec![self.path_below(parent, &name)?]);
            }
        }
        let mut paths = Vec::new();
        for (parent, name) in gfid2path::list(loc)? {
            if self.leads_to(parent, &name, gfid) {
                paths.push(self.path_below(parent, &name)?);
            }
        }
        paths.sort();
        Ok(paths)
    }

    fn path_below(&self, parent: Gfid, name: &EntryName) -> Result<Vec<u8>> {
        let mut names = vec![name.clone()];
        let mut at = parent;
        while !at.is_root() {
            if names.len() > DEPTH_MAX {
                return Err(Errno::ELOOP);
            }
            let handle = self.tree.dir_handle(at)?;
            names.push(handle.name);
            at = handle.parent;
        }
        let mut path = Vec::new();
        for name in names.iter().rev() {
            path.push(b'/');
            path.extend_from_slice(name.as_bytes());
        }
        Ok(path)
    }
}
