//! `/dev/fuse`: one file per mount, from which requests are read and to which replies and notifications are written.
//!
//! Reads do not block (the caller waits for readiness); replies never block in the kernel. A reply may be refused with
//! ENOENT, which is not an error: the request was aborted or its caller killed.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use bytes::Bytes;
use mortar_sys::unreadable::write_with_unreadable_byte;
use mortar_types::Errno;
use rustix::buffer::spare_capacity;
use rustix::fs::{Mode, OFlags};

use crate::kernel::abi;
use crate::kernel::reply::{self, Answer};

/// The result of reading the device.
#[derive(Debug)]
pub enum Received {
    Message(Bytes),
    /// Nothing to read now.
    Empty,
    /// The mount is gone.
    Unmounted,
}

/// The opened device.
#[derive(Debug)]
pub struct Device {
    file: OwnedFd,
}

impl Device {
    /// Opens `/dev/fuse` for a mount to come.
    pub fn open() -> io::Result<Self> {
        let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let file = rustix::fs::open("/dev/fuse", flags, Mode::empty())?;
        Ok(Self { file })
    }

    /// Reads one request into `buffer`, which must hold the longest message (see [`ReadBuffer::new`]).
    pub fn receive(&self, buffer: &mut ReadBuffer) -> io::Result<Received> {
        loop {
            return match rustix::io::read(&self.file, spare_capacity(buffer.emptied())) {
                Ok(0) => Ok(Received::Unmounted),
                Ok(_) => Ok(Received::Message(buffer.take())),
                // ENOENT: the request was withdrawn while it was being read.
                Err(rustix::io::Errno::INTR | rustix::io::Errno::NOENT) => continue,
                Err(rustix::io::Errno::AGAIN) => Ok(Received::Empty),
                Err(rustix::io::Errno::NODEV | rustix::io::Errno::CONNABORTED) => Ok(Received::Unmounted),
                Err(error) => Err(error.into()),
            };
        }
    }

    /// Sends the answer to the request `unique`. Returns false if the kernel did not take it, so that what it grants (a
    /// lookup, an open file) must be revoked.
    pub fn reply(&self, unique: u64, answer: &Answer) -> bool {
        let sent = match answer {
            Answer::None => return true,
            Answer::Error(errno) => self.send(-errno.0.abs(), unique, &[]),
            Answer::Body(body) => self.send(0, unique, &body.0),
            Answer::Data(data) => self.send(0, unique, data),
        };
        match sent {
            Ok(()) => true,
            Err(Errno::ENOENT | Errno::ENODEV) => false,
            Err(errno) => {
                tracing::warn!(unique, %errno, "the kernel refused a reply");
                // A request without an answer hangs its caller for ever, so send an error, which the kernel accepts.
                let _ = self.send(-Errno::EIO.0, unique, &[]);
                false
            }
        }
    }

    /// Tells the kernel to forget what it caches of a node: attributes always, data from `offset` (negative: none) for
    /// `length` bytes (0: to the end). May wait for requests of the same node, so never call it from the thread that
    /// answers them.
    pub fn invalidate_inode(&self, node: u64, offset: i64, length: i64) -> Result<(), Errno> {
        let mut body = reply::Body::with_capacity(24);
        body.u64(node).u64(offset.cast_unsigned()).u64(length.cast_unsigned());
        self.send(abi::notify::INVAL_INODE, 0, &body.0)
    }

    /// Makes the kernel drop a name. That removes all mounts on it and below it, and getcwd(3) fails for processes that
    /// work there until the name is looked up again. May block like [`Self::invalidate_inode`].
    pub fn invalidate_entry(&self, parent: u64, name: &[u8]) -> Result<(), Errno> {
        self.notify_entry(parent, name, 0)
    }

    /// Makes the kernel look a name up again before it uses it, and keep it if it leads to the same inode. Only for
    /// kernels that offer `HAS_EXPIRE_ONLY`. May block like [`Self::invalidate_inode`].
    pub fn expire_entry(&self, parent: u64, name: &[u8]) -> Result<(), Errno> {
        self.notify_entry(parent, name, abi::EXPIRE_ONLY)
    }

    /// Tells the kernel that `child` was removed with this name, its last one. The kernel drops the name and informs
    /// those who watch the file with inotify. May block like [`Self::invalidate_inode`].
    pub fn delete_entry(&self, parent: u64, child: u64, name: &[u8]) -> Result<(), Errno> {
        let mut body = reply::Body::with_capacity(24 + name.len() + 1);
        body.u64(parent).u64(child).u32(u32::try_from(name.len()).unwrap_or(u32::MAX)).u32(0);
        body.0.extend_from_slice(name);
        body.0.push(0);
        self.send(abi::notify::DELETE, 0, &body.0)
    }

    /// Makes the kernel forget those of the nodes that nothing uses, as it does when memory is short. Fails with EINVAL
    /// before Linux 6.18.
    pub fn prune(&self, nodes: &[u64]) -> Result<(), Errno> {
        let mut body = reply::Body::with_capacity(16 + 8 * nodes.len());
        body.u32(u32::try_from(nodes.len()).map_err(|_| Errno::E2BIG)?).u32(0).u64(0);
        for node in nodes {
            body.u64(*node);
        }
        self.send(abi::notify::PRUNE, 0, &body.0)
    }

    fn notify_entry(&self, parent: u64, name: &[u8], flags: u32) -> Result<(), Errno> {
        let mut body = reply::Body::with_capacity(16 + name.len() + 1);
        body.u64(parent).u32(u32::try_from(name.len()).unwrap_or(u32::MAX)).u32(flags);
        body.0.extend_from_slice(name);
        body.0.push(0);
        self.send(abi::notify::INVAL_ENTRY, 0, &body.0)
    }

    /// Raises the kernel's cached size of a file to at least `size`, regardless of requests in progress. May block like
    /// [`Self::invalidate_inode`].
    ///
    /// Only a STORE of the last byte does that. `fuse_notify_store` raises the size before it copies the data, so the
    /// byte itself is withheld: it would have to be read from a brick, and could be stale when it reaches the kernel's
    /// page.
    pub fn lengthen(&self, node: u64, size: u64) -> Result<(), Errno> {
        let Some(last) = size.checked_sub(1) else { return Ok(()) };
        let mut body = reply::Body::with_capacity(24);
        body.u64(node).u64(last).u32(1).u32(0);
        let header = reply::header(body.0.len() + 1, abi::notify::STORE, 0);
        write_with_unreadable_byte(self.file.as_fd(), &[&header[..], &body.0[..]].concat())
    }

    fn send(&self, error: i32, unique: u64, body: &[u8]) -> Result<(), Errno> {
        let header = reply::header(body.len(), error, unique);
        let parts = [IoSlice::new(&header), IoSlice::new(body)];
        let parts = if body.is_empty() { &parts[..1] } else { &parts[..] };
        match rustix::io::writev(&self.file, parts) {
            Ok(_) => Ok(()),
            Err(errno) => Err(Errno(errno.raw_os_error())),
        }
    }
}

impl AsFd for Device {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl AsRawFd for Device {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

/// The buffer that messages are read into. Short messages are copied out of it; a long write takes the whole buffer, so
/// that its payload is never copied.
#[derive(Debug)]
pub struct ReadBuffer {
    bytes: Vec<u8>,
    capacity: usize,
}

impl ReadBuffer {
    /// From this size on a message takes the buffer with it: below it, copying costs less than a new buffer.
    const COPY_BYTES_MAX: usize = 32 * 1024;

    /// For messages with at most `payload_bytes_max` of payload.
    pub fn new(payload_bytes_max: usize) -> Self {
        // The kernel demands room for header and write structure beside the payload, and 8 KiB at the least.
        let capacity = payload_bytes_max + 4096 + abi::IN_HEADER_BYTES + abi::WRITE_IN_BYTES;
        Self { bytes: Vec::with_capacity(capacity), capacity }
    }

    fn emptied(&mut self) -> &mut Vec<u8> {
        self.bytes.clear();
        self.bytes.reserve_exact(self.capacity);
        &mut self.bytes
    }

    fn take(&mut self) -> Bytes {
        if self.bytes.len() < Self::COPY_BYTES_MAX {
            return Bytes::copy_from_slice(&self.bytes);
        }
        Bytes::from(std::mem::take(&mut self.bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_message_leaves_with_its_buffer_and_a_short_one_does_not() {
        let mut buffer = ReadBuffer::new(1 << 20);
        buffer.emptied().extend_from_slice(&[7; 100]);
        let place = buffer.bytes.as_ptr();
        assert_ne!(buffer.take().as_ptr(), place);
        buffer.emptied().extend_from_slice(&[7; 100_000]);
        assert_eq!(buffer.bytes.as_ptr(), place);
        assert_eq!(buffer.take().as_ptr(), place);
        assert!(buffer.emptied().capacity() >= 1 << 20);
    }
}
