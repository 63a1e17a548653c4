//! Bind mounts that have their attributes from the first moment.
//!
//! mount(2) needs a second call to make a bind mount read-only. That call does not reach the copies which the first has
//! propagated to other mount namespaces, so they stay writable.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

use mortar_types::Errno;
use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, UnmountFlags, move_mount, open_tree, unmount};

use crate::{Result, errno};

/// `linux/mount.h`.
const MOUNT_ATTR_RDONLY: u64 = 1;

/// Shows the mount at `source` at `target` too. Needs Linux 5.12 and `CAP_SYS_ADMIN`.
pub fn bind(source: &Path, target: &Path, read_only: bool) -> Result<()> {
    attach(&copy_of(source, read_only)?, target, MoveMountFlags::empty())
}

/// As [`bind`], in place of the mount at `target`. From Linux 6.5 on, the bare directory never shows in between.
pub fn replace(source: &Path, target: &Path, read_only: bool) -> Result<()> {
    let new = copy_of(source, read_only)?;
    let detach_old = || unmount(target, UnmountFlags::NOFOLLOW | UnmountFlags::DETACH).map_err(errno);
    // A mount on top of the old one would propagate to all other bind mounts of that.
    match attach(&new, target, MoveMountFlags::MOVE_MOUNT_BENEATH) {
        Err(Errno::EINVAL) => detach_old().and_then(|()| attach(&new, target, MoveMountFlags::empty())),
        beneath => beneath.and_then(|()| detach_old()),
    }
}

fn copy_of(source: &Path, read_only: bool) -> Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_SYMLINK_NOFOLLOW;
    let detached = open_tree(CWD, source, flags).map_err(errno)?;
    if read_only {
        make_read_only(&detached)?;
    }
    Ok(detached)
}

fn attach(mount: &OwnedFd, target: &Path, flags: MoveMountFlags) -> Result<()> {
    move_mount(mount, c"", CWD, target, flags | MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH).map_err(errno)
}

fn make_read_only(mount: &OwnedFd) -> Result<()> {
    // `struct mount_attr`: what to set, what to clear, propagation, user namespace.
    let attributes: [u64; 4] = [MOUNT_ATTR_RDONLY, 0, 0, 0];
    let (fd, size) = (mount.as_raw_fd(), size_of_val(&attributes));
    // SAFETY: the descriptor is open, the path ends with NUL, and the kernel only reads `size` bytes of `attributes`.
    // JUSTIFICATION: rustix does not have mount_setattr(2).
    let result = unsafe {
        libc::syscall(libc::SYS_mount_setattr, fd, c"".as_ptr(), libc::AT_EMPTY_PATH, attributes.as_ptr(), size)
    };
    if result == 0 { Ok(()) } else { Err(Errno::from_io(&std::io::Error::last_os_error())) }
}
