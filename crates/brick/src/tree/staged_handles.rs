//! Keeps the handle of a directory in step with its name.
//!
//! A directory whose handle leads nowhere seems absent. A heal then makes a second one with the same gfid, and the
//! changes of later clients are spread over both. So the new handle is *staged* as `.glusterfs/mortar/GFID` before the
//! directory is moved or gets its gfid, and is put in place afterwards. Only the first step needs an inode, and the
//! next start of the brick takes the second if a crash has come between.

use std::os::fd::AsFd;

use mortar_sys::{Result, at, dirents};
use mortar_types::{EntryName, Errno, Gfid};

use crate::tree::Tree;
use crate::tree::handle_path::{DirHandle, HandlePath, gfid_text, hidden_path, parse_gfid};
use crate::tree::inode::Inode;
use crate::tree::resolve::DEPTH_MAX;

const FOLDER: &str = "mortar";

/// A directory's next handle.
#[must_use]
pub(crate) struct StagedHandle<'a> {
    tree: &'a Tree,
    gfid: Gfid,
}

impl Tree {
    /// The caller has the directory's lock until it commits or discards the handle.
    pub(crate) fn stage_handle(&self, dir: &Inode, parent: Gfid, name: &EntryName) -> Result<StagedHandle<'_>> {
        debug_assert!(dir.is_serialised(), "a directory has one staged handle at a time");
        let staged = StagedHandle { tree: self, gfid: dir.gfid };
        let (text, path) = (DirHandle { parent, name: name.clone() }.to_text(), staged.path());
        match at::symlink(&text, self.root_fd(), &path) {
            Err(Errno::EEXIST) => {
                at::unlink(self.root_fd(), &path)?;
                at::symlink(&text, self.root_fd(), &path)?;
            }
            result => result?,
        }
        Ok(staged)
    }

    /// Whether the directory, or one above it, has a staged handle.
    pub(crate) fn is_moving(&self, gfid: Gfid) -> bool {
        let upwards = std::iter::successors(Some(gfid), |dir| Some(self.dir_handle(*dir).ok()?.parent));
        let mut dirs = upwards.take_while(|dir| !dir.is_root()).take(DEPTH_MAX);
        dirs.any(|gfid| at::stat(self.root_fd(), &StagedHandle { tree: self, gfid }.path()).is_ok())
    }

    /// Commits the handles that a crash has left staged if they lead to their directories, and discards the others.
    pub(crate) fn settle_staged_handles(&self) -> Result<()> {
        let names = dirents::names(at::open_dir(self.root_fd(), &hidden_path(FOLDER, b""))?.as_fd())?;
        let gfids = names.iter().filter_map(|name| parse_gfid(name));
        let mut left: Vec<_> = gfids.map(|gfid| StagedHandle { tree: self, gfid }).collect();
        // One may lead to its directory only through another.
        while let Some(index) = left.iter().position(StagedHandle::leads_to_its_directory) {
            match left.swap_remove(index).commit() {
                Ok(()) | Err(Errno::EROFS) => {}
                Err(error) => return Err(error),
            }
        }
        left.into_iter().for_each(StagedHandle::discard);
        Ok(())
    }
}

impl StagedHandle<'_> {
    /// Replaces the old handle in one step, if there is one.
    pub(crate) fn commit(self) -> Result<()> {
        let (root, staged) = (self.tree.root_fd(), self.path());
        let put = |handle: &HandlePath| at::rename(root, &staged, root, handle.as_bytes());
        self.tree.handles().make(&HandlePath::new(self.gfid), put)?;
        self.tree.dir_handles.count_write();
        Ok(())
    }

    /// A handle that cannot be removed does no harm: the next start or the next staging meets it.
    pub(crate) fn discard(self) {
        let _removed = at::unlink(self.tree.root_fd(), &self.path());
    }

    fn leads_to_its_directory(&self) -> bool {
        let handle = at::readlink(self.tree.root_fd(), &self.path()).ok().and_then(|text| DirHandle::parse(&text));
        handle.is_some_and(|DirHandle { parent, name }| {
            self.tree.open_dir(parent).and_then(|parent| self.tree.open_child_dir(&parent, &name, self.gfid)).is_ok()
        })
    }

    fn path(&self) -> Vec<u8> {
        hidden_path(FOLDER, &gfid_text(self.gfid))
    }
}
