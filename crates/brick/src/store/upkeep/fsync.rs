//! FSYNC of files, by the intent log where it takes them ([`crate::intents`]).

use std::os::fd::{AsFd as _, BorrowedFd};

use bytes::Bytes;
use mortar_sys::file::WriteBack;
use mortar_sys::{Loc, Result, at, file, xattr};
use mortar_types::{Context, Errno, Fd, Gfid};
use parking_lot::MutexGuard;
use rustix::fs::Stat;

use crate::index::Index;
use crate::index::change_list::ChangeList;
use crate::intents::{CONTENTS_BYTES_MAX, Haste, Intents, Synced};
use crate::store::upkeep::shared_sync::SharedSync;
use crate::tree::Tree;
use crate::tree::attributes::timespec;
use crate::tree::fds::OpenFile;
use crate::tree::inode::{Fresh, Inode};

/// Up to this many files are synced one by one. Only heals and moves sync more, when no application is at work.
const SYNCED_EACH_MAX: usize = 16;

/// Brings changes to the disk.
#[derive(Clone, Copy)]
pub(crate) struct Syncing<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) index: &'a Index,
    pub(crate) change_list: &'a ChangeList,
    pub(crate) intents: &'a Intents,
    pub(crate) shared_sync: &'a SharedSync,
}

impl Syncing<'_> {
    /// Notes that the file system has synced the file, and with it all changes of names before the file was made.
    pub(crate) fn note_synced(&self, open: &OpenFile) {
        let stamp = open.inode.memory().fresh.as_ref().map(|fresh| fresh.stamp);
        if let Some(stamp) = stamp {
            self.intents.has_synced(stamp);
        }
    }

    /// Writes the file into the intent log. Returns false if the log does not take it: the file system must sync it
    /// then.
    pub(crate) fn promise(&self, ctx: &Context, open: &OpenFile, _serial: &MutexGuard<'_, ()>) -> bool {
        let fresh = open.inode.memory().fresh.clone();
        let Some(fresh) = fresh.filter(|fresh| fresh.size <= CONTENTS_BYTES_MAX) else { return false };
        // An accusation must be on disk before the change that the accused copy missed is acknowledged. The file system's
        // journal ensures that, the intent log does not.
        if self.index.is_pending(&open.inode) || self.index.is_pending(&self.tree.inodes.get(fresh.parent)) {
            return false;
        }
        let Some(log) = self.intents.ready(fresh.parent, &fresh.name) else { return false };
        let loc = Loc::Fd(open.fd());
        let Ok(Some(synced)) = describe(open, fresh) else { return false };
        // Moves and heals have many files under way, and no application behind them.
        let haste = if ctx.pid.is_internal() { Haste::WithOthers } else { Haste::Now };
        self.intents.promise(log, synced, haste, || loc.stat().is_ok_and(|stat| has_one_name(&stat)))
    }

    /// Whether a write at this offset must first sync the file and retract its record ([`Self::before_rewrite`]).
    pub(crate) fn must_sync_before(&self, gfid: Gfid, offset: u64) -> bool {
        self.intents.holds(gfid)
            && self.tree.inodes.get(gfid).memory().fresh.as_ref().is_none_or(|fresh| fresh.size != offset)
    }

    /// To be called before contents change otherwise than by a logged write or an append to a new file: what the log has
    /// promised of the file must not be replayed over the change. The caller holds the inode's lock.
    pub(crate) fn before_rewrite(&self, open: &OpenFile, _serial: &MutexGuard<'_, ()>) -> Result<()> {
        open.inode.memory().fresh = None;
        if !self.intents.holds(open.inode.gfid) {
            return Ok(());
        }
        self.sync_file(open, false)?;
        self.intents.retract(open.inode.gfid)
    }

    /// Brings a file's data to the disk. After a failure the kernel may have dropped dirty pages and would report
    /// success the next time; so the inode remembers the failure.
    pub(crate) fn sync_file(&self, open: &OpenFile, data_only: bool) -> Result<()> {
        self.sync_indices()?;
        let result = if data_only { file::fdatasync(open.fd()) } else { file::fsync(open.fd()) };
        match result {
            Ok(()) => self.note_synced(open),
            Err(errno) => latch_failure(&open.inode, errno),
        }
        result
    }

    pub(crate) fn sync_directory(&self, dir: BorrowedFd<'_>) -> Result<()> {
        self.sync_indices().and_then(|()| file::fsync(dir))
    }

    /// A change that survived a power cut would never be healed without its entry, or without the handle that leads
    /// from the entry to its directory.
    fn sync_indices(&self) -> Result<()> {
        if self.tree.file_system.reorders_names {
            self.tree.dir_handles.sync_by(|| self.sync_all())?;
        }
        self.index.sync().and_then(|()| self.change_list.sync())
    }

    /// Brings several files to the disk. Many are brought by one sync of the file system, although that may have much
    /// else to write; afterwards each file is checked for a failure of its own.
    pub(crate) fn sync_together(&self, first: &OpenFile, others: &[Gfid]) -> Result<()> {
        let others =
            others.iter().map(|gfid| self.tree.files().file(*gfid, Fd::ANONYMOUS)).collect::<Result<Vec<_>>>()?;
        let files: Vec<&OpenFile> = others.iter().map(|open| &**open).chain([first]).collect();
        if files.len() <= SYNCED_EACH_MAX {
            return self.sync_each(&files);
        }
        let synced = self.sync_all();
        let written = with_data_of(&files, file::check_written);
        synced.and(written)
    }

    /// Syncs the files one by one. Their contents are written first, so that the first fsync commits the metadata of
    /// all.
    fn sync_each(&self, files: &[&OpenFile]) -> Result<()> {
        let begun = with_data_of(files, |file| file::write_back(file, WriteBack::Begin));
        let written = with_data_of(files, |file| file::write_back(file, WriteBack::Finish));
        files.iter().map(|open| self.sync_file(open, false)).fold(begun.and(written), Result::and)
    }

    /// Brings all earlier changes to the disk, sharing one sync with other callers.
    pub(crate) fn sync_all(&self) -> Result<()> {
        self.shared_sync.run(|| self.sync_file_system())
    }

    /// As [`Self::sync_all`], when no client waits. A failure is kept for the next one that does, because the kernel will not
    /// report it again.
    pub(crate) fn sync_all_unasked(&self) -> Result<()> {
        self.sync_file_system().inspect_err(|errno| self.shared_sync.fail_next(*errno))
    }

    fn sync_file_system(&self) -> Result<()> {
        // The kernel reports a failure once per descriptor. A new one is opened here, so that the descriptor of the
        // intent log's checkpoints misses none.
        let root = at::open_dir(self.tree.root.as_fd(), b".")?;
        file::sync_file_system(root.as_fd())
    }
}

/// Whether the file has exactly two links: one name and its handle.
fn has_one_name(stat: &Stat) -> bool {
    stat.st_nlink == 2
}

/// The file as a record of the intent log. `None` if it does not have exactly one name, or is shorter than expected:
/// then the file system syncs it.
fn describe(open: &OpenFile, fresh: Fresh) -> Result<Option<Synced>> {
    let loc = Loc::Fd(open.fd());
    let stat = loc.stat()?;
    let contents = file::read_at(open.fd(), 0, fresh.size as usize)?;
    if !has_one_name(&stat) || contents.len() as u64 != fresh.size {
        return Ok(None);
    }
    let mut xattrs = Vec::new();
    for name in xattr::list(loc)?.iter() {
        if let Some(value) = xattr::get(loc, name)? {
            xattrs.push((Bytes::copy_from_slice(name), Bytes::from(value)));
        }
    }
    Ok(Some(Synced {
        gfid: open.inode.gfid,
        parent: fresh.parent,
        name: fresh.name,
        mode: stat.st_mode & 0o7777,
        uid: stat.st_uid,
        gid: stat.st_gid,
        atime: timespec(stat.st_atime, stat.st_atime_nsec),
        mtime: timespec(stat.st_mtime, stat.st_mtime_nsec),
        ctime: timespec(stat.st_ctime, stat.st_ctime_nsec),
        xattrs,
        contents: Bytes::from(contents),
    }))
}

/// Calls `work` for all files, even after a failure: the kernel reports a failure once per descriptor, so a later fsync
/// would not show it.
fn with_data_of(files: &[&OpenFile], work: impl Fn(BorrowedFd<'_>) -> Result<()>) -> Result<()> {
    let mut result = Ok(());
    for open in files {
        if let Err(errno) = work(open.fd()) {
            latch_failure(&open.inode, errno);
            result = Err(errno);
        }
    }
    result
}

pub(super) fn latch_failure(inode: &Inode, errno: Errno) {
    tracing::error!(gfid = %inode.gfid, %errno, "a sync failed: data may be lost; fds open now answer EIO");
    inode.latch_failure();
}
