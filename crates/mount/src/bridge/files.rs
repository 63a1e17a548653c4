//! Contents of open files: read, write, fsync, space and holes, copies.

use std::time::{Duration, Instant};

use bytes::Bytes;
use mortar_types::fop::{CopyFileRange, Discard, Fallocate, Fsync, Open, Read, Seek, SeekWhat, Write, Zerofill};
use mortar_types::open_flags::{O_APPEND, O_DIRECT, O_SYNC, O_WRONLY};
use mortar_types::{Context, Errno, Fd, Pid};

use super::config::{Config, DirectIo};
use super::pages::Pages;
use super::response::{Response, Result};
use super::set_id;
use super::volume::Call;
use crate::kernel::abi;
use crate::kernel::reply::{Answer, Body};
use crate::nodes::{FileHandle, NodeTable};

const FALLOC_FL_KEEP_SIZE: u32 = 0x01;
const FALLOC_FL_PUNCH_HOLE: u32 = 0x02;
const FALLOC_FL_ZERO_RANGE: u32 = 0x10;

const SEEK_DATA: u32 = 3;
const SEEK_HOLE: u32 = 4;

/// The most bytes copied by one fop, so that a brick finishes it quickly.
const COPY_BYTES_MAX: u64 = 64 << 20;
/// The longest that a short read waits for a truncation, which may itself wait for the read's pages.
const SHORT_READ_HELD_MAX: Duration = Duration::from_millis(250);

pub(super) async fn read(
    call: Call<'_>,
    nodes: &NodeTable,
    thread: Pid,
    file: &FileHandle,
    offset: u64,
    size: u32,
) -> Result<Response> {
    let request = Read { gfid: file.gfid, fd: file.fd, offset, size, flags: 0, xdata: None };
    let asked = Instant::now();
    let mut data = call.ask(request).await?.data;
    if data.len() < size as usize {
        // The kernel takes the end of a short read as the end of the file, if it had cached a larger size.
        let end = offset + data.len() as u64;
        nodes.with_size(file.node, |size| size.tell(end.min(size.bytes()), asked, Instant::now()));
        let until = Instant::now() + SHORT_READ_HELD_MAX;
        while Instant::now() < until
            && nodes.with_size(file.node, |size| size.may_pad_read(thread, Instant::now())) == Some(true)
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    // The kernel would refuse the whole answer if it were longer than requested.
    data.truncate(size as usize);
    Ok(Response::answer(Answer::Data(data)))
}

/// The sync flags for the volume's WRITE: nonzero if the write itself must reach the disks. `flags`: the file's open
/// flags, plus O_DSYNC or O_SYNC for a single synchronous write (`RWF_DSYNC`).
///
/// After a synchronous write through its page cache, the kernel sends an FSYNC. It sends none for an asynchronous
/// direct write (libaio, io_uring), nor for files that always bypass the cache.
const fn sync_flags(direct_io: DirectIo, file: &FileHandle, flags: u32) -> u32 {
    match direct_io {
        DirectIo::Asked if flags & O_DIRECT == 0 && !file.appends => 0,
        DirectIo::Asked | DirectIo::Always => flags & O_SYNC,
    }
}

/// The fd and the offset for an append to a file that got `O_APPEND` after it was opened, as by fdopen(3). The kernel's
/// offset is the size that this host has last seen, and only an fd that was opened with the flag finds the real end.
async fn at_the_end(call: Call<'_>, file: &FileHandle, offset: u64, flags: u32) -> Result<(Fd, u64)> {
    let open = || async {
        // As root: the caller has the file open for writing, whatever its mode is now.
        let ctx = Context { uid: 0, gid: 0, ..call.ctx.clone() };
        let request = Open { gfid: file.gfid, flags: O_WRONLY | flags & (O_APPEND | O_DIRECT), xdata: None };
        let opened = match call.volume.asked_by(&ctx).ask(request.clone()).await {
            // The bricks squash root.
            Err(Errno::EACCES) => call.ask(request).await,
            opened => opened,
        };
        match opened {
            Err(Errno::EACCES | Errno::EPERM | Errno::ENOENT | Errno::ESTALE) => Ok(None),
            opened => opened.map(|reply| Some(reply.fd)),
        }
    };
    Ok(match *file.appending_fd.get_or_try_init(open).await? {
        Some(fd) => (fd, offset),
        None => (file.fd, call.fstat(file.gfid, file.fd).await?.size),
    })
}

/// Answers a WRITE. `flags`: those of open(2). `write_flags`: the kernel's `FUSE_WRITE_*`.
pub(super) async fn write(
    call: Call<'_>,
    nodes: &NodeTable,
    pages: &Pages,
    config: &Config,
    file: &FileHandle,
    (offset, data): (u64, Bytes),
    (flags, write_flags): (u32, u32),
) -> Result<Response> {
    let end = offset.saturating_add(data.len() as u64);
    let (fd, at) = match (file.is_at_end, flags & O_APPEND != 0 && !config.writeback_cache) {
        // Pages of a mapping belong at their offsets, and so do writes after fcntl(2) has taken O_APPEND away.
        (true, false) => (Fd::ANONYMOUS, offset),
        (false, true) => Box::pin(at_the_end(call, file, offset, flags)).await?,
        _ => (file.fd, offset),
    };
    let request = Write {
        gfid: file.gfid,
        fd,
        offset: at,
        flags: sync_flags(config.direct_io, file, flags),
        data,
        then_sync: None,
        xdata: None,
    };
    if flags & O_DIRECT == 0 && !file.appends {
        nodes.keeps_written(file.node);
    }
    let written = call.ask(request).await;
    // Drop cached pages before the new size is recorded, and also after a failure: a part may have been written.
    if flags & O_DIRECT != 0 {
        pages.drop_written(nodes, file.node, offset..end).await;
    } else if file.appends && write_flags & abi::WRITE_CACHE == 0 {
        pages.drop_appended(nodes, file.node, offset).await;
    } else if write_flags & abi::WRITE_CACHE == 0 {
        let stored = written.as_ref().map_or(0, |reply| reply.written);
        pages.drop_refused(file.node, offset.saturating_add(stored.into())..end).await;
    }
    let (written, mut stat) = written.map(|reply| (reply.written, reply.post))?;
    if flags & O_APPEND != 0 && !file.appends && !config.writeback_cache && !stat.is_empty() && stat.size != end {
        // The kernel has cached the data in the wrong place, and keeps those pages locked until it has the answer.
        pages.drop_all_later(nodes, file.node);
    }
    // An append went to the real end of the file, so the size in the reply counts.
    let (end, bytes) =
        (offset.saturating_add(written.into()), if file.appends && fd == file.fd { stat.size } else { 0 });
    nodes.with_size(file.node, |size| size.written(call.ctx.pid, end, bytes, Instant::now()));
    if write_flags & abi::WRITE_KILL_SUIDGID != 0 {
        if stat.is_empty() && set_id::may_change(nodes.mode(file.node)) {
            stat = call.fstat(file.gfid, file.fd).await?;
        }
        set_id::clear(call, file.gfid, Some(file.fd), &stat).await?;
    }
    Ok(Response::body(Body::size(written)))
}

pub(super) async fn fsync(call: Call<'_>, file: &FileHandle, datasync: bool) -> Result<Response> {
    call.ask(Fsync { gfid: file.gfid, fd: file.fd, datasync: u32::from(datasync), xdata: None }).await?;
    Ok(Response::empty())
}

pub(super) async fn fallocate(
    call: Call<'_>,
    nodes: &NodeTable,
    file: &FileHandle,
    offset: u64,
    size: u64,
    mode: u32,
) -> Result<Response> {
    let (gfid, fd, keep_size) = (file.gfid, file.fd, mode & FALLOC_FL_KEEP_SIZE != 0);
    let post = match mode & !FALLOC_FL_KEEP_SIZE {
        0 => call.ask(Fallocate { gfid, fd, flags: mode, offset, size, xdata: None }).await?.post,
        FALLOC_FL_PUNCH_HOLE if keep_size => call.ask(Discard { gfid, fd, offset, size, xdata: None }).await?.post,
        FALLOC_FL_ZERO_RANGE => {
            // The wire's ZEROFILL grows the file, so with KEEP_SIZE it zeroes only up to the current end.
            let size = if keep_size {
                let end = call.fstat(gfid, fd).await?.size;
                size.min(end.saturating_sub(offset))
            } else {
                size
            };
            if size == 0 {
                return Ok(Response::empty());
            }
            call.ask(Zerofill { gfid, fd, offset, size, xdata: None }).await?.post
        }
        _ => return Err(Errno::EOPNOTSUPP),
    };
    if !keep_size {
        let end = offset.saturating_add(size);
        nodes.with_size(file.node, |size| size.written(call.ctx.pid, end, end, Instant::now()));
    }
    set_id::clear_for_others(call, file, &post).await?;
    Ok(Response::empty())
}

pub(super) async fn lseek(call: Call<'_>, file: &FileHandle, offset: u64, whence: u32) -> Result<Response> {
    let what = match whence {
        SEEK_DATA => SeekWhat::Data,
        SEEK_HOLE => SeekWhat::Hole,
        _ => return Err(Errno::EINVAL),
    };
    let reply = call.ask(Seek { gfid: file.gfid, fd: file.fd, offset, what, xdata: None }).await?;
    Ok(Response::body(Body::offset(reply.offset)))
}

pub(super) async fn copy_file_range(
    call: Call<'_>,
    nodes: &NodeTable,
    (source, offset_in): (&FileHandle, u64),
    (target, offset_out): (&FileHandle, u64),
    length: u64,
    flags: u64,
) -> Result<Response> {
    let request = CopyFileRange {
        gfid_in: source.gfid,
        gfid_out: target.gfid,
        fd_in: source.fd,
        fd_out: target.fd,
        offset_in,
        offset_out,
        size: u32::try_from(length.min(COPY_BYTES_MAX)).unwrap_or(0),
        flags: u32::try_from(flags).map_err(|_| Errno::EINVAL)?,
        xdata: None,
    };
    let reply = call.ask(request).await?;
    if reply.copied > 0 {
        let end = offset_out.saturating_add(reply.copied.into());
        nodes.with_size(target.node, |size| size.written(call.ctx.pid, end, end, Instant::now()));
    }
    set_id::clear_for_others(call, target, &reply.post).await?;
    Ok(Response::body(Body::size(reply.copied)))
}
