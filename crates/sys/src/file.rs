//! Data of an open file.

use std::os::fd::{AsRawFd as _, BorrowedFd};

use mortar_types::{Errno, Statvfs};
use rustix::fs::{FallocateFlags, SeekFrom};

use crate::{Result, errno};

pub use rustix::fs::FallocateFlags as AllocFlags;

/// Reads up to `size` bytes at `offset` by one call: fewer at the end of the file, and before a place that cannot be read.
pub fn read_once(file: BorrowedFd<'_>, offset: u64, size: usize) -> Result<Vec<u8>> {
    if size == 0 {
        return Ok(Vec::new());
    }
    let mut data = Vec::with_capacity(size);
    loop {
        match rustix::io::pread(file, rustix::buffer::spare_capacity(&mut data), offset) {
            Ok(_) => break,
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(errno(error)),
        }
    }
    data.truncate(size);
    Ok(data)
}

/// Like [`read_once`], but answers `None` where the data may have to come from the disk: `RWF_NOWAIT` of preadv2(2). ZFS
/// cannot tell, so there it always does.
pub fn read_cached(file: BorrowedFd<'_>, offset: u64, size: usize) -> Result<Option<Vec<u8>>> {
    let Ok(at) = libc::off_t::try_from(offset) else {
        return Err(Errno::EINVAL);
    };
    let mut data: Vec<u8> = Vec::with_capacity(size);
    loop {
        let place = libc::iovec { iov_base: data.as_mut_ptr().cast(), iov_len: size };
        // SAFETY: `place` is the vector's own memory of at least `size` bytes, which the kernel only writes to.
        let count = unsafe { libc::preadv2(file.as_raw_fd(), &raw const place, 1, at, libc::RWF_NOWAIT) };
        if let Ok(count) = usize::try_from(count) {
            // SAFETY: the kernel has filled `count` bytes, at most `size`.
            unsafe { data.set_len(count) };
            return Ok(Some(data));
        }
        match std::io::Error::last_os_error().raw_os_error() {
            Some(libc::EINTR) => {}
            Some(libc::EAGAIN | libc::EOPNOTSUPP) => return Ok(None),
            other => return Err(Errno(other.unwrap_or(libc::EIO))),
        }
    }
}

/// Reads up to `size` bytes at `offset`; fewer only at the end of the file.
pub fn read_at(file: BorrowedFd<'_>, offset: u64, size: usize) -> Result<Vec<u8>> {
    let mut data = Vec::with_capacity(size);
    while data.len() < size {
        let at = offset + data.len() as u64;
        // Reads into the spare capacity, which need not be zeroed first.
        match rustix::io::pread(file, rustix::buffer::spare_capacity(&mut data), at) {
            Ok(0) => break,
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(errno(error)),
        }
    }
    // An allocator may hand out more than was asked for.
    data.truncate(size);
    Ok(data)
}

/// Writes at `offset`. Returns the bytes written: fewer than given only when an error followed a part.
pub fn write_at(file: BorrowedFd<'_>, offset: u64, data: &[u8]) -> Result<usize> {
    let mut done = 0;
    while done < data.len() {
        match rustix::io::pwrite(file, &data[done..], offset + done as u64) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(rustix::io::Errno::INTR) => {}
            Err(error) if done == 0 => return Err(errno(error)),
            Err(_) => break,
        }
    }
    Ok(done)
}

pub fn truncate(file: BorrowedFd<'_>, size: u64) -> Result<()> {
    rustix::fs::ftruncate(file, size).map_err(errno)
}

pub fn fsync(file: BorrowedFd<'_>) -> Result<()> {
    rustix::fs::fsync(file).map_err(errno)
}

pub fn fdatasync(file: BorrowedFd<'_>) -> Result<()> {
    rustix::fs::fdatasync(file).map_err(errno)
}

/// Writes all earlier changes of the file system of `file` to the disk: syncfs(2).
pub fn sync_file_system(file: BorrowedFd<'_>) -> Result<()> {
    rustix::fs::syncfs(file).map_err(errno)
}

/// Returns the error of a failed writeback of the file, if it has not been reported through this descriptor yet. Waits
/// for writeback in progress, but starts none: sync_file_range(2).
pub fn check_written(file: BorrowedFd<'_>) -> Result<()> {
    sync_range(file, libc::SYNC_FILE_RANGE_WAIT_BEFORE)
}

/// How far [`write_back`] goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteBack {
    /// Start the writeback.
    Begin,
    /// Start the writeback and wait for it.
    Finish,
}

/// Writes the file's data to the disk, but not the metadata needed to find it there: sync_file_range(2).
pub fn write_back(file: BorrowedFd<'_>, step: WriteBack) -> Result<()> {
    let (wait, write) =
        (libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WAIT_AFTER, libc::SYNC_FILE_RANGE_WRITE);
    sync_range(file, if step == WriteBack::Begin { write } else { wait | write })
}

/// Calls sync_file_range(2) for the whole file.
fn sync_range(file: BorrowedFd<'_>, flags: libc::c_uint) -> Result<()> {
    // SAFETY: the call takes no memory.
    match unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } {
        0 => Ok(()),
        _ => Err(Errno(std::io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO))),
    }
}

pub fn fallocate(file: BorrowedFd<'_>, flags: FallocateFlags, offset: u64, size: u64) -> Result<()> {
    rustix::fs::fallocate(file, flags, offset, size).map_err(errno)
}

/// The next data or hole at or after `offset`; ENXIO past the end.
pub fn seek_data(file: BorrowedFd<'_>, offset: u64) -> Result<u64> {
    rustix::fs::seek(file, SeekFrom::Data(offset)).map_err(errno)
}

/// See [`seek_data`].
pub fn seek_hole(file: BorrowedFd<'_>, offset: u64) -> Result<u64> {
    rustix::fs::seek(file, SeekFrom::Hole(offset)).map_err(errno)
}

/// Copies inside the kernel; 0 at the end of the source.
pub fn copy_range(
    from: BorrowedFd<'_>,
    mut from_offset: u64,
    to: BorrowedFd<'_>,
    mut to_offset: u64,
    size: usize,
) -> Result<usize> {
    rustix::fs::copy_file_range(from, Some(&mut from_offset), to, Some(&mut to_offset), size).map_err(errno)
}

/// The file system's figures.
pub fn statvfs(file: BorrowedFd<'_>) -> Result<Statvfs> {
    let figures = rustix::fs::fstatvfs(file).map_err(errno)?;
    Ok(Statvfs {
        bsize: figures.f_bsize,
        frsize: figures.f_frsize,
        blocks: figures.f_blocks,
        bfree: figures.f_bfree,
        bavail: figures.f_bavail,
        files: figures.f_files,
        ffree: figures.f_ffree,
        favail: figures.f_favail,
        fsid: figures.f_fsid,
        flag: figures.f_flag.bits(),
        namemax: figures.f_namemax,
    })
}

/// Raises this process's limit of open files to the hard limit, and returns it.
pub fn raise_open_files_limit() -> Result<u64> {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        limit.current = limit.maximum;
        setrlimit(Resource::Nofile, limit).map_err(errno)?;
    }
    limit.current.ok_or(Errno::EOVERFLOW).or(Ok(u64::MAX))
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn what_was_written_is_read_and_the_end_cuts_short() {
        let path = std::env::temp_dir().join(format!("mortar-sys-file-{}", std::process::id()));
        let file = std::fs::File::options().read(true).write(true).create(true).truncate(true).open(&path);
        let file = file.expect("/tmp is writable");
        assert_eq!(write_at(file.as_fd(), 3, b"abcdef"), Ok(6));
        assert_eq!(read_at(file.as_fd(), 5, 100), Ok(b"cdef".to_vec()));
        assert_eq!(read_at(file.as_fd(), 100, 10), Ok(Vec::new()));
        assert_eq!(read_at(file.as_fd(), 0, 4), Ok(b"\0\0\0a".to_vec()));
        assert!(read_cached(file.as_fd(), 5, 100).is_ok_and(|cached| cached.is_none_or(|data| data == b"cdef")));
        assert_eq!(read_cached(file.as_fd(), u64::MAX, 1), Err(Errno::EINVAL));
        truncate(file.as_fd(), 4).expect("a regular file");
        assert_eq!(seek_hole(file.as_fd(), 0), Ok(4));
        assert_eq!(seek_data(file.as_fd(), 9), Err(Errno::ENXIO));
        let _ = std::fs::remove_file(path);
    }
}
