//! What a brick held before it joined its replica set, or before its disk was set back to an older state.
//!
//! Such contents are older than what clients have read, so no client may see them. When the brick starts, all of it is
//! set aside below `.glusterfs/mortar/aside/N`, a tree like the brick's own, and the brick is served as an empty one. By
//! then the other bricks accuse it of missing everything. A heal that makes a file anew gets the old one back and copies
//! only what differs. The rest is removed when the brick has been healed as a whole.
//!
//! ```text
//! mortar-joins is there        everything is moved to aside/new; a crash in between: the next start moves the rest
//! aside/new becomes aside/N    a crash here: the next start finds nothing more to move
//! the file system is synced
//! mortar-joins is removed      from here on the brick is served
//! ```
//!
//! Files that clients changed while no other brick was there are the exception: the old index names them, and no other
//! brick has those changes. The tree with such files is kept for the admin ([`KEPT`]).

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mortar_sys::at::OpenFlags;
use mortar_sys::brick_state::{ASIDE, DISCARDED, DOUBTS, JOINS, Joining, is_of_the_tree};
use mortar_sys::{Loc, Result, at, dirents, file, xattr};
use mortar_types::keys::XATTR_AFR_PREFIX;
use mortar_types::{EntryName, Errno, Gfid, Iatt};
use parking_lot::RwLock;

use crate::intents;
use crate::store::fops::new_entry::{Creation, Creations};
use crate::tree::Tree;
use crate::tree::handle_path::{DirHandle, HIDDEN_DIR, HandlePath, gfid_text, hidden_path};
use crate::tree::resolve::is_regular;
use crate::tree::{gfid2path, past, sums};

const FOLDER: &[u8] = b".glusterfs/mortar";
const NOTE_BYTES_MAX: usize = 64;
const DOUBTS_BYTES_MAX: usize = 64 << 10;

/// The name of the tree while it is being set aside, before it gets its number.
const NEW: &[u8] = b"new";

/// Trees with changes that no other brick has.
const KEPT: &str = ".glusterfs/mortar/kept";

/// The most levels of directories that are followed through their handles.
const DEPTH_MAX: usize = 4096;

/// Empties a brick that is about to join its replica set. Must be called before any other use of the brick.
pub(crate) fn set_aside(root: BorrowedFd<'_>) -> Result<()> {
    let why = match at::open(root, JOINS, OpenFlags::RDONLY, 0) {
        Ok(note) => Joining::parse(&file::read_at(note.as_fd(), 0, NOTE_BYTES_MAX)?),
        Err(Errno::ENOENT) => return Ok(()),
        Err(error) => return Err(error),
    };
    let hidden = at::open_dir(root, HIDDEN_DIR)?;
    make_dir(root, FOLDER)?;
    make_dir(root, ASIDE)?;
    let aside = at::open_dir(root, ASIDE)?;
    make_dir(aside.as_fd(), NEW)?;
    let new = at::open_dir(aside.as_fd(), NEW)?;
    make_dir(new.as_fd(), HIDDEN_DIR)?;
    let new_hidden = at::open_dir(new.as_fd(), HIDDEN_DIR)?;
    past::discard(root)?;
    sums::discard(root)?;
    for name in dirents::names(root)?.into_iter().filter(|name| name != HIDDEN_DIR) {
        at::rename(root, &name, new.as_fd(), &name)?;
    }
    for name in dirents::names(hidden.as_fd())?.into_iter().filter(|name| is_of_the_tree(name)) {
        at::rename(hidden.as_fd(), &name, new_hidden.as_fd(), &name)?;
    }
    if why == Joining::Added {
        make_dir(root, DISCARDED)?;
        let to = [DISCARDED, b"/", Gfid::random().to_string().as_bytes()].concat();
        match at::rename(new_hidden.as_fd(), b"indices", root, &to) {
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(error) => return Err(error),
        }
    }
    // The intent log's records belong to the old tree.
    remove(root, &hidden_path("mortar", intents::NAME))?;
    for name in xattr::list(Loc::Fd(root))?.iter().filter(|name| name.starts_with(XATTR_AFR_PREFIX.as_bytes())) {
        xattr::remove(Loc::Fd(root), name)?;
    }
    let number = numbers(aside.as_fd())?.first().map_or(1, |last| last + 1);
    at::rename(aside.as_fd(), NEW, aside.as_fd(), number.to_string().as_bytes())?;
    file::sync_file_system(root)?;
    remove(root, JOINS)?;
    tracing::warn!(
        number,
        "the brick comes into its replica set: what it held is set aside, and it is healed as a whole"
    );
    file::fsync(hidden.as_fd())
}

/// The trees that were set aside, the latest first.
fn numbers(aside: BorrowedFd<'_>) -> Result<Vec<u64>> {
    let names = dirents::names(aside)?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| std::str::from_utf8(name).ok()?.parse().ok()).collect();
    numbers.sort_unstable_by(|one, other| other.cmp(one));
    Ok(numbers)
}

fn make_dir(dir: BorrowedFd<'_>, name: &[u8]) -> Result<()> {
    match at::mkdir(dir, name, 0o700) {
        Ok(()) | Err(Errno::EEXIST) => Ok(()),
        Err(error) => Err(error),
    }
}

fn remove(dir: BorrowedFd<'_>, name: &[u8]) -> Result<()> {
    match at::unlink(dir, name) {
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        Err(error) => Err(error),
    }
}

/// What a running brick has set aside.
#[derive(Default)]
pub(crate) struct Aside {
    /// The brick has not been healed as a whole yet.
    is_filling: AtomicBool,
    /// The value of [`mortar_types::keys::FILLING`] until then.
    pub(crate) told: String,
    trees: RwLock<Vec<Arc<OwnedFd>>>,
}

/// An old file, by its handle in the tree where it was set aside.
pub(crate) struct OldFile {
    tree: Arc<OwnedFd>,
    handle: HandlePath,
}

impl Aside {
    pub(crate) fn open(root: BorrowedFd<'_>) -> Result<Self> {
        let aside = match at::open_dir(root, ASIDE) {
            Ok(aside) => aside,
            Err(Errno::ENOENT) => return Ok(Self::default()),
            Err(error) => return Err(error),
        };
        let open = |number: u64| at::open_dir(aside.as_fd(), number.to_string().as_bytes()).map(Arc::new);
        let trees = numbers(aside.as_fd())?.into_iter().map(open).collect::<Result<_>>()?;
        let doubts = match at::open(root, DOUBTS.as_bytes(), OpenFlags::RDONLY, 0) {
            Ok(note) => file::read_at(note.as_fd(), 0, DOUBTS_BYTES_MAX)?.to_vec(),
            Err(Errno::ENOENT) => Vec::new(),
            Err(error) => return Err(error),
        };
        let told = format!("1 {}", String::from_utf8_lossy(&doubts)).trim_end().to_owned();
        Ok(Self { is_filling: AtomicBool::new(true), told, trees: RwLock::new(trees) })
    }

    pub(crate) fn is_filling(&self) -> bool {
        self.is_filling.load(Ordering::Relaxed)
    }

    /// Finds a regular file of this gfid, except one with changes that no other brick has.
    pub(crate) fn find(&self, gfid: Gfid) -> Result<Option<OldFile>> {
        if !self.is_filling() {
            return Ok(None);
        }
        let handle = HandlePath::new(gfid);
        for tree in self.trees.read().iter() {
            match at::stat(tree.as_fd(), handle.as_bytes()) {
                Ok(stat) if is_regular(&stat) && !is_indexed(tree.as_fd(), gfid)? => {
                    return Ok(Some(OldFile { tree: Arc::clone(tree), handle }));
                }
                Ok(_) | Err(Errno::ENOENT) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

fn is_indexed(tree: BorrowedFd<'_>, gfid: Gfid) -> Result<bool> {
    match at::stat(tree, &[b".glusterfs/indices/xattrop/", &gfid_text(gfid)[..]].concat()) {
        Ok(_) => Ok(true),
        Err(Errno::ENOENT) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether the tree's index names anything.
fn has_changes_of_its_own(tree: BorrowedFd<'_>) -> Result<bool> {
    let folder = match at::open_dir(tree, b".glusterfs/indices/xattrop") {
        Ok(folder) => folder,
        Err(Errno::ENOENT) => return Ok(false),
        Err(error) => return Err(error),
    };
    let names = dirents::names(folder.as_fd())?;
    Ok(names.iter().any(|name| crate::tree::handle_path::parse_gfid(name).is_some()))
}

impl OldFile {
    pub(crate) fn loc(&self) -> Loc<'_> {
        Loc::At(self.tree.as_fd(), self.handle.as_bytes())
    }

    /// Removes the file's names. Returns whether only its handle is left. Names are found by the notes with the inode,
    /// which files of old releases of GlusterFS lack.
    fn lose_names(&self) -> Result<bool> {
        let inode = self.loc().stat()?.st_ino;
        for (parent, name) in gfid2path::list(self.loc())? {
            let Some(dir) = self.open_dir(parent)? else { continue };
            match at::stat(dir.as_fd(), name.as_bytes()) {
                Ok(stat) if stat.st_ino == inode => at::unlink(dir.as_fd(), name.as_bytes())?,
                Ok(_) | Err(Errno::ENOENT) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(self.loc().stat()?.st_nlink == 1)
    }

    /// A directory of the same tree, without following any link; `None`: its handle leads nowhere.
    pub(crate) fn open_dir(&self, gfid: Gfid) -> Result<Option<OwnedFd>> {
        let (mut names, mut at_gfid) = (Vec::<EntryName>::new(), gfid);
        while !at_gfid.is_root() {
            let text = match at::readlink(self.tree.as_fd(), HandlePath::new(at_gfid).as_bytes()) {
                Ok(text) => text,
                Err(Errno::ENOENT | Errno::EINVAL) => return Ok(None),
                Err(error) => return Err(error),
            };
            let Some(handle) = DirHandle::parse(&text).filter(|_| names.len() < DEPTH_MAX) else { return Ok(None) };
            names.push(handle.name);
            at_gfid = handle.parent;
        }
        let mut dir = at::open_dir(self.tree.as_fd(), b".")?;
        for name in names.iter().rev() {
            dir = match at::open_dir(dir.as_fd(), name.as_bytes()) {
                Ok(dir) => dir,
                Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => return Ok(None),
                Err(error) => return Err(error),
            };
        }
        Ok(Some(dir))
    }
}

/// Files that the brick held before it joined its replica set again.
pub(crate) struct OldFiles<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) aside: &'a Aside,
    pub(crate) creations: Creations<'a>,
}

impl OldFiles<'_> {
    /// Gives a file that a heal makes the contents that it had here. `None`: there are none.
    ///
    /// The healer has accused this copy before, so no client reads the old contents, and it compares them with the good
    /// copy's. A crash before the file has its name leaves only a handle, which is removed when the file is made the next
    /// time.
    pub(crate) fn reuse(&self, creation: &Creation<'_>, mode: u32) -> Result<Option<Iatt>> {
        let Some(old) = self.aside.find(creation.gfid())? else { return Ok(None) };
        if !old.lose_names()? {
            return Ok(None);
        }
        let opened = at::open(old.tree.as_fd(), old.handle.as_bytes(), OpenFlags::RDWR, 0)?;
        let loc = Loc::Fd(opened.as_fd());
        // The file starts without xattrs: names, accusations and everything else come from the good copy.
        for name in xattr::list(loc)?.iter().filter(|name| *name != b"security.selinux") {
            xattr::remove(loc, name)?;
        }
        at::chown(loc, Some(0), Some(0))?;
        at::chmod(loc, mode)?;
        self.creations.dress(creation, loc, mode, false)?;
        let (tree, root) = (old.tree.as_fd(), self.tree.root_fd());
        self.tree
            .handles()
            .make_new(&creation.inode, |path| at::rename(tree, old.handle.as_bytes(), root, path.as_bytes()))?;
        let (parent, name) = (&creation.parent, &creation.name);
        if let Err(error) = at::link(root, old.handle.as_bytes(), parent.fd.as_fd(), name.as_bytes()) {
            self.tree.handles().retire(&creation.inode)?;
            return Err(error);
        }
        self.tree.attributes().iatt(&creation.inode, parent.at(name)).map(Some)
    }

    /// Removes the old copy of a file that was created again with all its contents. The old copy only takes up space.
    pub(crate) fn discard(&self, gfid: Gfid) {
        let discarded = self.aside.find(gfid).and_then(|old| match old {
            Some(old) if old.lose_names()? => at::unlink(old.tree.as_fd(), old.handle.as_bytes()),
            _ => Ok(()),
        });
        if let Err(errno) = discarded {
            // Everything that was set aside is removed when the heal is complete.
            tracing::debug!(%gfid, %errno, "an old file stays aside");
        }
    }

    /// To be called when the brick has been healed as a whole. Discards the trees that were set aside, except those
    /// with changes that no other brick has.
    pub(crate) fn end_filling(&self) -> Result<()> {
        let mut trees = self.aside.trees.write();
        if !self.aside.is_filling() {
            return Ok(());
        }
        trees.clear();
        let root = self.tree.root_fd();
        let aside = at::open_dir(root, ASIDE)?;
        for number in numbers(aside.as_fd())? {
            let name = number.to_string();
            let tree = at::open_dir(aside.as_fd(), name.as_bytes())?;
            let is_kept = has_changes_of_its_own(tree.as_fd())?;
            let to = if is_kept { KEPT.as_bytes() } else { DISCARDED };
            make_dir(root, to)?;
            let new_name = Gfid::random().to_string();
            at::rename(aside.as_fd(), name.as_bytes(), root, &[to, b"/", new_name.as_bytes()].concat())?;
            if is_kept {
                let place = self.tree.settings.get().root.join(KEPT).join(new_name);
                tracing::warn!(
                    place = %place.display(),
                    "files were changed on this brick alone after its disk had been set back: they are kept there, remove them \
                     when nobody misses anything"
                );
            }
        }
        at::rmdir(root, ASIDE)?;
        self.aside.is_filling.store(false, Ordering::Relaxed);
        tracing::info!("the brick has been healed as a whole");
        file::fsync(at::open_dir(root, FOLDER)?.as_fd())?;
        remove(root, DOUBTS.as_bytes())
    }
}
