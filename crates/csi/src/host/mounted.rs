//! System calls on a mount of a volume.

use std::path::Path;

use rustix::io::Errno;
use rustix::mount::UnmountFlags;

use crate::error::{Error, Result, cannot};
use crate::rules::capacity::Space;

/// A mount answers this only when it has sent all changes to the bricks.
pub(crate) fn space(path: &Path) -> Result<Space> {
    let numbers = rustix::fs::statvfs(path).map_err(cannot("learn the size of", path))?;
    Ok(Space {
        bytes: numbers.f_blocks.saturating_mul(numbers.f_frsize),
        bytes_free: numbers.f_bavail.saturating_mul(numbers.f_frsize),
        inodes: numbers.f_files,
        inodes_free: numbers.f_ffree,
    })
}

pub(crate) fn unmount(path: &Path) -> Result<()> {
    match rustix::mount::unmount(path, UnmountFlags::NOFOLLOW) {
        Err(Errno::BUSY) => Err(Error::InUse(path.to_owned())),
        outcome => outcome.map_err(cannot("unmount", path)),
    }
}

/// Frees the path at once. Who has files open keeps them.
pub(crate) fn detach(path: &Path) -> Result<()> {
    rustix::mount::unmount(path, UnmountFlags::NOFOLLOW | UnmountFlags::DETACH).map_err(cannot("detach", path))
}
