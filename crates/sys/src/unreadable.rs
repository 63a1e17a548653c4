//! Messages to a device that end in a byte which the kernel cannot read.

use std::os::fd::{AsRawFd as _, BorrowedFd};

use mortar_types::Errno;

/// Writes `head` and one more byte from an address that is not mapped. A device that acts on a message while it reads it does what `head` says, up to
/// where it needs that byte; the EFAULT that it then answers counts as success.
pub fn write_with_unreadable_byte(device: BorrowedFd<'_>, head: &[u8]) -> crate::Result<()> {
    let parts = [
        libc::iovec { iov_base: head.as_ptr().cast_mut().cast(), iov_len: head.len() },
        libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 1 },
    ];
    // SAFETY: writev(2) only reads, `parts` and `head` outlive the call, and the kernel checks every address before it uses it.
    if unsafe { libc::writev(device.as_raw_fd(), parts.as_ptr(), 2) } >= 0 {
        return Ok(());
    }
    match Errno::from_io(&std::io::Error::last_os_error()) {
        Errno(libc::EFAULT) => Ok(()),
        errno => Err(errno),
    }
}
