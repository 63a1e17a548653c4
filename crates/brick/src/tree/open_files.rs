//! Requests' open files, and the anonymous one that each inode has.

use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use mortar_sys::at::OpenFlags;
use mortar_sys::{Loc, Result, at};
use mortar_types::{Errno, Fd, Gfid, Outcome};

use crate::tree::Tree;
use crate::tree::fds::{Open, OpenFile};
use crate::tree::inode::Inode;
use crate::tree::open_flags;
use crate::tree::resolve::{InodePath, Node, is_regular};

/// The open files of the store.
pub(crate) struct OpenFiles<'a> {
    tree: &'a Tree,
}

impl Tree {
    pub(crate) const fn files(&self) -> OpenFiles<'_> {
        OpenFiles { tree: self }
    }
}

impl OpenFiles<'_> {
    pub(crate) fn add(&self, open: OpenFile) -> Fd {
        open.inode.count_open();
        self.tree.fds.insert(Open::File(Arc::new(open)))
    }

    /// Like [`Self::add`], for a file that was just made and opened for reading and writing. Its first contents may
    /// come with the anonymous fd.
    pub(crate) fn add_new(&self, inode: Arc<Inode>, file: OwnedFd, flags: u32) -> Fd {
        let file = Arc::new(file);
        // An O_APPEND descriptor cannot serve as the anonymous fd: the kernel would ignore the offset of a write.
        if flags & open_flags::O_APPEND == 0 {
            inode.memory().anonymous = Some(Arc::clone(&file));
        }
        self.add(OpenFile::new(inode, file, flags))
    }

    /// The open file of a request. The anonymous fd is the inode's own, opened when it is first needed.
    pub(crate) fn file(&self, gfid: Gfid, fd: Fd) -> Result<Arc<OpenFile>> {
        if !fd.is_anonymous() {
            return match self.tree.fds.get(fd)? {
                Open::File(open) => Ok(open),
                Open::Dir(_) | Open::Index(_) => Err(Errno::EISDIR),
            };
        }
        let inode = self.tree.inodes.get(gfid);
        let known = inode.memory().anonymous.clone();
        let file = match known {
            Some(file) => file,
            None => self.open_anonymous(gfid)?,
        };
        Ok(Arc::new(OpenFile::new(inode, file, open_flags::O_RDWR)))
    }

    fn open_anonymous(&self, gfid: Gfid) -> Result<Arc<std::os::fd::OwnedFd>> {
        let (node, found) = self.tree.find_with_stat(gfid)?;
        if node.is_dir() {
            return Err(Errno::EISDIR);
        }
        if !found.as_ref().is_some_and(is_regular) {
            return Err(Errno::EINVAL);
        }
        let file = Arc::new(open_place(&node, OpenFlags::RDWR)?);
        // Not kept for a file without names: keeping it open would keep it on disk.
        if matches!(node.place, InodePath::File(_)) {
            node.inode.memory().anonymous = Some(file.clone());
        }
        Ok(file)
    }

    /// The open file or directory of a request that works on either kind.
    pub(crate) fn opened(&self, gfid: Gfid, fd: Fd) -> Result<Opened> {
        if fd.is_anonymous() {
            return self.tree.find(gfid).map(Opened::Node);
        }
        self.tree.fds.get(fd).map(Opened::Fd)
    }
}

/// What an fd fop that is not about data works on.
pub(crate) enum Opened {
    Node(Node),
    Fd(Open),
}

impl Opened {
    /// Calls `work` with the inode and its place; EBADF for a directory of the index.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&Arc<Inode>, Loc<'_>) -> Outcome<T>) -> Outcome<T> {
        match self {
            Self::Node(node) => work(&node.inode, node.loc()),
            Self::Fd(Open::File(open)) => work(&open.inode, Loc::Fd(open.fd())),
            Self::Fd(Open::Dir(open)) => work(&open.inode, Loc::Fd(open.dir.as_fd())),
            Self::Fd(Open::Index(_)) => Err(Errno::EBADF.into()),
        }
    }
}

/// Opens the file that a node stands for. EISDIR for a directory.
pub(crate) fn open_place(node: &Node, flags: OpenFlags) -> Result<OwnedFd> {
    match node.loc() {
        Loc::At(root, path) => at::open(root, path, flags, 0),
        Loc::Fd(_) => Err(Errno::EISDIR),
    }
}
