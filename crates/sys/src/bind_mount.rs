//! Bind mounts that have their attributes from the first moment.
//!
//! mount(2) needs a second call to make a bind mount read-only. That call does not reach the copies which the first has
//! propagated to other mount namespaces, so they stay writable.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

use mortar_types::Errno;
use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use crate::{Result, errno};

/// `linux/mount.h`.
const MOUNT_ATTR_RDONLY: u64 = 1;

/// Shows the mount at `source` at `target` too. Needs Linux 5.12 and `CAP_SYS_ADMIN`.
pub fn bind(source: &Path, target: &Path, read_only: bool) -> Result<()> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_SYMLINK_NOFOLLOW;
    let detached = open_tree(CWD, source, flags).map_err(errno)?;
    if read_only {
        make_read_only(&detached)?;
    }
    move_mount(&detached, c"", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH).map_err(errno)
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
