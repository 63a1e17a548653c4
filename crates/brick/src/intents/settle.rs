//! Brings to the disk what a checkpoint covers. A sync of the file system would do, too, but it waits for everything that
//! any process has written, and writes the journal's contents to their places at once, which slows applications down.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use mortar_sys::at::{self, OpenFlags};
use mortar_sys::brick_file::HandlePath;
use mortar_sys::file::{self, WriteBack};
use mortar_sys::{Loc, Result};
use mortar_types::{Errno, Gfid};
use rustix::fs::{Timespec, Timestamps, UTIME_NOW};

/// The most files that a checkpoint has open at the same time.
const OPEN_MAX: usize = 128;

/// Brings the files' contents to the disk. [`changes_so_far`] then syncs the metadata that points to the contents.
/// Files that are gone need nothing.
pub(super) fn contents(root: BorrowedFd<'_>, files: &[Gfid]) -> Result<()> {
    for some in files.chunks(OPEN_MAX) {
        let open = some.iter().filter_map(|gfid| open(root, *gfid).transpose()).collect::<Result<Vec<OwnedFd>>>()?;
        for step in [WriteBack::Begin, WriteBack::Finish] {
            open.iter().try_for_each(|file| file::write_back(file.as_fd(), step))?;
        }
    }
    Ok(())
}

fn open(root: BorrowedFd<'_>, gfid: Gfid) -> Result<Option<OwnedFd>> {
    match at::open(root, HandlePath::new(gfid).as_bytes(), OpenFlags::RDONLY, 0) {
        Ok(file) => Ok(Some(file)),
        Err(Errno::ENOENT) => Ok(None),
        Err(errno) => Err(errno),
    }
}

/// Brings all changes of names, attributes and xattrs to the disk, on a file system that does so in their order
/// ([`mortar_sys::file_system`]): this function makes one more change and syncs it, which implies all earlier ones.
pub(super) fn changes_so_far(folder: BorrowedFd<'_>) -> Result<()> {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    at::set_times(Loc::Fd(folder), &Timestamps { last_access: now, last_modification: now })?;
    file::fsync(folder)
}
