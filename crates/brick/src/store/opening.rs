//! Opening a brick: checks that the directory is the one meant, and prepares `.glusterfs`.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use mortar_sys::file_system::FileSystem;
use mortar_sys::xattr::{self, SetMode};
use mortar_sys::{Loc, Result, at, dirents, file};
use mortar_types::fop::{Xattrop, XattropOp};
use mortar_types::keys::{XATTR_AFR_DIRTY, XATTR_GFID, XATTR_VOLUME_ID};
use mortar_types::{Dict, Errno, Gfid, Value};
use rustix::fs::{Mode, OFlags};

use crate::index::Index;
use crate::index::change_list::{self, ChangeList};
use crate::intents;
use crate::intents::{Intents, Unreadable};
use crate::store::brick::{OpenedBrick, StoreParts};
use crate::store::fops::former_contents;
use crate::store::fops::former_contents::Aside;
use crate::store::upkeep::health;
use crate::store::upkeep::replay::Replayer;
use crate::tree::Tree;
use crate::tree::handle_path::{HIDDEN_DIR, HandlePath, ROOT_HANDLE_TEXT, parse_gfid};
use crate::tree::identities::IdentityTable;
use crate::tree::inode::InodeTable;
use crate::tree::options::{OpenError, StoreOptions};
use crate::tree::past::Past;
use crate::tree::resolve::is_dir;
use crate::tree::sums::Sums;

/// The inode cache gets the process's descriptors divided by this number. The rest is for connections and other files.
const DESCRIPTORS_FOR_CACHE_SHARE: u64 = 2;

impl StoreParts {
    pub(crate) fn open_brick(options: StoreOptions) -> std::result::Result<Self, OpenError> {
        // New inodes get the modes that clients ask for; a parent's default ACL is the kernel's to apply.
        rustix::process::umask(Mode::empty());
        let root = open_root(&options)?;
        prepare_hidden(root.as_fd(), &options)?;
        let brick = Self::new(open_parts(Arc::new(root), options)?);
        // On a full disk the replay may need the room of a deleted snapshot.
        brick.follow_snapshots();
        if health::unsigned_check(&brick.tree.root).is_some() {
            // Another program has served the brick.
            brick.tree.sums.turn_off();
        }
        brick.follow_sums();
        brick.replay_intents()?;
        health::sign(&brick.tree.root);
        brick.mark_listed_changes();
        brick.own_root();
        brick.quota.follow(brick.tree.settings.get().quota.clone());
        Ok(brick)
    }

    fn replay_intents(&self) -> std::result::Result<(), OpenError> {
        let replayer =
            Replayer { tree: &self.tree, index: &self.index, intents: &self.intents, changes: self.changes() };
        replayer.replay().map_err(|error| {
            let options = self.tree.settings.get();
            match error {
                Unreadable::Newer => OpenError::NewerIntents { path: options.root.clone() },
                Unreadable::Failed(source) => failed(&options, "mortar/intents")(source),
            }
        })
    }

    /// Gives a dirty mark to the inodes that changed just before a crash, so that a heal compares their copies.
    fn mark_listed_changes(&self) {
        let is_replica = self.tree.settings.get().lists_changes;
        match self.change_list.drain(|gfid| if is_replica { self.mark_dirty(gfid) } else { Ok(()) }) {
            Ok(count) if count > 0 && is_replica => {
                tracing::info!(count, "the brick did not end in order: its last changes are compared");
            }
            Ok(_) => {}
            Err(errno) => {
                tracing::warn!(%errno, "cannot mark the last changes: run `volume heal VOLUME full`");
            }
        }
    }

    fn mark_dirty(&self, gfid: Gfid) -> Result<()> {
        let is_dir = self.tree.node_with_stat(gfid).is_ok_and(|(_, stat)| is_dir(&stat));
        let mark = Value::ptr(change_list::dirty_mark(is_dir).to_bytes().to_vec());
        let dict = Some(Dict::new().with(XATTR_AFR_DIRTY, mark));
        match self.changelogs().xattrop(&Xattrop { gfid, op: XattropOp::AddArray, dict, xdata: None }) {
            Err(failure) if !matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Err(failure.errno),
            _ => Ok(()),
        }
    }
}

/// Makes the error for a failure with this part of `.glusterfs`.
fn failed(options: &StoreOptions, part: &'static str) -> impl FnOnce(Errno) -> OpenError {
    move |source| OpenError::Prepare { path: options.root.clone(), part: part.to_owned(), source }
}

/// Opens the brick's directory, and checks that it belongs to the volume.
fn open_root(options: &StoreOptions) -> std::result::Result<OwnedFd, OpenError> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(&options.root, flags, Mode::empty())
        .map_err(|error| OpenError::Root { path: options.root.clone(), source: mortar_sys::errno(error) })?;
    check_root(root.as_fd(), options)?;
    Ok(root)
}

/// Makes what is missing in `.glusterfs`, and puts away what earlier starts have left.
fn prepare_hidden(root: BorrowedFd<'_>, options: &StoreOptions) -> std::result::Result<(), OpenError> {
    former_contents::set_aside(root).map_err(failed(options, "mortar/aside"))?;
    make_layout(root).map_err(failed(options, ""))?;
    adopt_old_landfill(root).map_err(failed(options, "landfill"))
}

/// Opens the index, the intent log and the former contents, and makes the tables of inodes.
fn open_parts(root: Arc<OwnedFd>, options: StoreOptions) -> std::result::Result<OpenedBrick, OpenError> {
    let hidden = at::open_dir(root.as_fd(), HIDDEN_DIR).map_err(failed(&options, ""))?;
    let hidden_stat = Loc::Fd(hidden.as_fd()).stat().map_err(failed(&options, ""))?;
    let file_system = FileSystem::of(hidden.as_fd()).map_err(failed(&options, ""))?;
    let (pending, dirty) = (options.pending_watchlist.clone(), options.dirty_watchlist.clone());
    let index =
        Index::open_at(hidden.as_fd(), file_system.order, pending, dirty).map_err(failed(&options, "indices"))?;
    let change_list = ChangeList::open_at(hidden.as_fd(), file_system.order);
    let descriptors = file::raise_open_files_limit().unwrap_or(1024) / DESCRIPTORS_FOR_CACHE_SHARE;
    let inodes_max = options.inode_cache_max.min(usize::try_from(descriptors).unwrap_or(usize::MAX));
    let intents = Intents::open(Arc::clone(&root), file_system.order).map_err(failed(&options, "mortar"))?;
    let aside = Aside::open(root.as_fd()).map_err(failed(&options, "mortar/aside"))?;
    let known = IdentityTable::new(hidden_stat.st_dev, file_system.has_exact_change_times);
    let sums = Arc::new(Sums::new(Arc::clone(&root)));
    let past = Past::open(Arc::clone(&root), options.volume_id, file_system.order, sums)
        .map_err(failed(&options, "mortar/past"))?;
    let tree = Tree::new(root, file_system, options, InodeTable::new(inodes_max), known, past);
    empty_unlinked(&tree).map_err(failed(&tree.settings.get(), "unlink"))?;
    tree.settle_staged_handles().map_err(failed(&tree.settings.get(), "mortar"))?;
    Ok(OpenedBrick { tree, hidden: (hidden_stat.st_dev, hidden_stat.st_ino), index, change_list, intents, aside })
}

fn check_root(root: BorrowedFd<'_>, options: &StoreOptions) -> std::result::Result<(), OpenError> {
    let path = || options.root.clone();
    let read = |key: &str| {
        xattr::get(Loc::Fd(root), key.as_bytes()).map_err(|source| OpenError::Xattrs { path: path(), source })
    };
    let volume = read(XATTR_VOLUME_ID)?.ok_or_else(|| OpenError::NoVolumeId { path: path() })?;
    let found = Gfid::from_slice(&volume).unwrap_or(Gfid::NULL);
    if found != options.volume_id {
        return Err(OpenError::OtherVolume { path: path(), expected: options.volume_id, found });
    }
    match read(XATTR_GFID)? {
        Some(gfid) if gfid == Gfid::ROOT.0 => Ok(()),
        Some(gfid) => Err(OpenError::NotARoot { path: path(), found: Gfid::from_slice(&gfid).unwrap_or(Gfid::NULL) }),
        None => xattr::set(Loc::Fd(root), XATTR_GFID.as_bytes(), &Gfid::ROOT.0, SetMode::Create)
            .map_err(|source| OpenError::Xattrs { path: path(), source }),
    }
}

/// Creates the entries of `.glusterfs` that are missing. Existing ones are left as they are.
fn make_layout(root: BorrowedFd<'_>) -> Result<()> {
    make_dir(root, HIDDEN_DIR, 0o600)?;
    let hidden = at::open_dir(root, HIDDEN_DIR)?;
    for first in 0..=255_u8 {
        make_dir(hidden.as_fd(), format!("{first:02x}").as_bytes(), 0o700)?;
    }
    make_dir(hidden.as_fd(), b"unlink", 0o600)?;
    make_dir(hidden.as_fd(), b"landfill", 0o755)?;
    // Mortar's own, which GlusterFS ignores.
    make_dir(hidden.as_fd(), b"mortar", 0o700)?;
    make_dir(hidden.as_fd(), b"00/00", 0o700)?;
    let handle = HandlePath::new(Gfid::ROOT);
    match at::symlink(ROOT_HANDLE_TEXT, root, handle.as_bytes()) {
        Ok(()) | Err(Errno::EEXIST) => Ok(()),
        Err(error) => Err(error),
    }
}

fn make_dir(dir: BorrowedFd<'_>, name: &[u8], mode: u32) -> Result<()> {
    match at::mkdir(dir, name, mode) {
        Ok(()) | Err(Errno::EEXIST) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes files that were open when their last name was removed, because no client has them open after a restart, and
/// the scratch files in `.glusterfs/mortar`. They stay on a disk that can only be read, or has no room for their records.
fn empty_unlinked(tree: &Tree) -> Result<()> {
    for (folder, has_files) in [(&b".glusterfs/unlink"[..], true), (b".glusterfs/mortar", false)] {
        let dir = at::open_dir(tree.root_fd(), folder)?;
        for name in dirents::names(dir.as_fd())?.into_iter().filter(|name| name != intents::NAME) {
            let removed = match parse_gfid(&name) {
                Some(gfid) if has_files => tree.saver().free(&tree.inodes.get(gfid), dir.as_fd(), &name),
                // A staged handle.
                Some(_) => continue,
                None => at::unlink(dir.as_fd(), &name),
            };
            match removed {
                Ok(()) | Err(Errno::EISDIR | Errno::EROFS | Errno::ENOSPC) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Old releases had the landfill in the root; a client's directory of that name has a gfid and stays.
fn adopt_old_landfill(root: BorrowedFd<'_>) -> Result<()> {
    let old = Loc::At(root, b".landfill");
    match old.stat() {
        Ok(_) => {}
        Err(Errno::ENOENT) => return Ok(()),
        Err(error) => return Err(error),
    }
    if xattr::get(old, XATTR_GFID.as_bytes())?.is_some() {
        return Ok(());
    }
    let new = format!(".glusterfs/landfill/{}", Gfid::random());
    at::rename(root, b".landfill", root, new.as_bytes())
}

/// Makes a directory into an empty brick of a volume, as `volume create` does: for tests and for the pool.
pub fn initialise(root: &std::path::Path, volume_id: Gfid) -> Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let fd: OwnedFd = rustix::fs::open(root, flags, Mode::empty()).map_err(mortar_sys::errno)?;
    xattr::set(Loc::Fd(fd.as_fd()), XATTR_VOLUME_ID.as_bytes(), &volume_id.0, SetMode::Create)?;
    make_dir(fd.as_fd(), HIDDEN_DIR, 0o600)
}

/// Whether a brick that does not run may have synced data in its intent log alone.
pub fn needs_replay(root: &std::path::Path) -> bool {
    std::fs::File::open(root).is_ok_and(|root| intents::has_records(root.as_fd()))
}
