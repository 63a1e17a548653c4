//! OPEN and CREATE, and how the kernel may cache the opened file.

use std::time::Instant;

use bytes::Bytes;
use mortar_types::fop::{Create, Ftruncate, Open, Release, Truncate};
use mortar_types::open_flags::{
    O_ACCMODE, O_APPEND, O_CREAT, O_DIRECT, O_EXCL, O_EXEC, O_RDWR, O_SYNC, O_TRUNC, O_WRONLY,
};
use mortar_types::{Along, Errno, Fd, Gfid, Iatt, keys};

use super::config::{Config, DirectIo};
use super::entries::{NameOperations, checked, is_led};
use super::inodes::Inode;
use super::locking::Locks;
use super::pages::Pages;
use super::response::{Grant, Response, Result};
use super::set_id;
use super::volume::Call;
use super::walk::Walker;
use crate::kernel::abi::{self, fopen};
use crate::kernel::reply::{Answer, Body};
use crate::nodes::{Created, NodeId};

/// The parts of the bridge that an OPEN uses.
pub(super) struct Opening<'a> {
    pub(super) config: &'a Config,
    pub(super) pages: &'a Pages,
    pub(super) locks: &'a Locks,
    pub(super) walker: &'a Walker,
}

impl Opening<'_> {
    /// Answers an OPEN. `flags`: those of open(2). `open_flags`: the kernel's `FUSE_OPEN_*`.
    pub(super) async fn open(&self, call: Call<'_>, inode: Inode<'_>, flags: u32, open_flags: u32) -> Result<Response> {
        let Inode { node, gfid, known } = inode;
        let request = Open { gfid, flags: volume_flags(flags, self.config.writeback_cache), xdata: None };
        let fd = call.ask(request).await.map_err(stale)?.fd;
        let may_clear = flags & O_TRUNC != 0 && open_flags & abi::OPEN_KILL_SUIDGID != 0;
        if may_clear && set_id::may_change(known.nodes.mode(node)) {
            let cleared = match call.fstat(gfid, fd).await {
                Ok(stat) => set_id::clear(call, gfid, Some(fd), &stat).await,
                Err(errno) => Err(errno),
            };
            or_close(call, (gfid, fd), cleared).await?;
        }
        let handle = known.open(node, gfid, fd, flags);
        self.pages.check(call.volume, &known.nodes, node).await;
        let mut cache_flags = cache_flags(self.config, known.appends_directly(flags));
        if flags & (O_ACCMODE | O_TRUNC) == 0 {
            self.walker.note_opened(|| known.nodes.parent(node));
            // Closing a read-only file has no errors to report, so only locks on the file need a FLUSH.
            if !self.locks.has(gfid) {
                cache_flags |= fopen::NO_FLUSH;
            }
        }
        Ok(Response { answer: Answer::Body(Body::opened(handle, cache_flags)), grant: Grant::File(handle) })
    }
}

/// Answers a CREATE. `flags`: those of open(2). `open_flags`: the kernel's `FUSE_OPEN_*`.
pub(super) async fn create(
    names @ NameOperations { call, parent, .. }: NameOperations<'_>,
    config: &Config,
    name: Bytes,
    (flags, open_flags): (u32, u32),
    (mode, umask): (u32, u32),
) -> Result<Response> {
    let (name, known, xdata) = (checked(name)?, parent.known, parent.known.fresh_gfid());
    let fresh = xdata.as_ref().and_then(|xdata| xdata.get_gfid(keys::GFID_REQ));
    let request = Create {
        parent: parent.gfid,
        // With `O_TRUNC`, each brick would empty what has this name there: without the file's lock, and even if a good
        // copy has renamed it.
        flags: volume_flags(flags & !O_TRUNC, config.writeback_cache) | flags & O_EXCL | O_CREAT,
        mode: mode & 0o7777,
        umask,
        name: name.clone(),
        along: Along::NOTHING,
        xdata,
    };
    let mut reply = call.ask(request).await?;
    if flags & O_TRUNC != 0 && fresh != Some(reply.stat.gfid) {
        let file = (reply.stat.gfid, reply.fd);
        reply.stat = or_close(call, file, empty(call, file, (flags, open_flags)).await).await.map_err(stale)?;
    }
    names.learn(parent.gfid, &reply.postparent, reply.xdata.as_ref());
    let entry = names.entry(&name, &reply.stat, reply.xdata.as_ref())?;
    let node = NodeId(entry.node);
    let handle = known.open(node, reply.stat.gfid, reply.fd, flags);
    if is_led(reply.xdata.as_ref()) && fresh == Some(reply.stat.gfid) {
        let created = Created { thread: call.ctx.pid, stat: reply.stat, at: Instant::now() };
        *known.file(handle)?.created.lock() = Some(Box::new(created));
    }
    let body = Body::created(&entry, handle, cache_flags(config, known.appends_directly(flags)));
    Ok(Response { answer: Answer::Body(body), grant: Grant::Created(node, handle) })
}

/// Truncates a file that another client has created first, and returns its attributes.
async fn empty(call: Call<'_>, (gfid, fd): (Gfid, Fd), (flags, open_flags): (u32, u32)) -> Result<Iatt> {
    if flags & O_ACCMODE == 0 {
        // An fd for reading cannot truncate. Without an fd, the caller's right to write is checked.
        call.ask(Truncate { gfid, offset: 0, xdata: None }).await?;
    } else {
        call.ask(Ftruncate { gfid, fd, offset: 0, xdata: None }).await?;
    }
    let stat = call.fstat(gfid, fd).await?;
    if open_flags & abi::OPEN_KILL_SUIDGID == 0 {
        return Ok(stat);
    }
    Ok(set_id::clear(call, gfid, Some(fd), &stat).await?.unwrap_or(stat))
}

/// Closes the file if `outcome`, a later step of opening it, has failed: the kernel will never get its handle.
async fn or_close<T>(call: Call<'_>, (gfid, fd): (Gfid, Fd), outcome: Result<T>) -> Result<T> {
    if outcome.is_err() {
        // If this fails as well, the bricks close the file with the connection.
        let _ = call.ask(Release { gfid, fd, xdata: None }).await;
    }
    outcome
}

/// The flags that the volume opens with. O_DIRECT bypasses this client's caches; brick connections remove it, since the
/// bricks' disks would impose their alignment rules on the application. With its write-back cache, the kernel reads
/// pages that it writes to, and chooses the offsets of appends itself.
const fn volume_flags(flags: u32, writeback_cache: bool) -> u32 {
    let kept = flags & (O_ACCMODE | O_EXEC | O_APPEND | O_TRUNC | O_SYNC | O_DIRECT);
    if !writeback_cache {
        return kept;
    }
    let kept = kept & !O_APPEND;
    if kept & O_ACCMODE == O_WRONLY { kept & !O_ACCMODE | O_RDWR } else { kept }
}

/// What the kernel may keep of the file's contents.
const fn cache_flags(config: &Config, appends_directly: bool) -> u32 {
    match config.direct_io {
        DirectIo::Asked if appends_directly => fopen::DIRECT_IO,
        DirectIo::Always => fopen::DIRECT_IO,
        DirectIo::Asked if config.keep_cache => fopen::KEEP_CACHE,
        DirectIo::Asked => 0,
    }
}

/// Turns ENOENT into ESTALE, so that the kernel looks the name up once more before the call fails.
const fn stale(errno: Errno) -> Errno {
    if errno.0 == Errno::ENOENT.0 { Errno::ESTALE } else { errno }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_that_writes_back_reads_what_it_writes_and_knows_the_end() {
        let asked = O_WRONLY | O_APPEND | O_CREAT | O_TRUNC;
        assert_eq!(volume_flags(asked, false), O_WRONLY | O_APPEND | O_TRUNC);
        assert_eq!(volume_flags(asked, true), O_RDWR | O_TRUNC);
        assert_eq!(volume_flags(O_APPEND, true), 0);
    }

    #[test]
    fn by_passing_the_cache_comes_before_keeping_it() {
        let flags = |direct_io, keep_cache| cache_flags(&Config { direct_io, keep_cache, ..Config::default() }, false);
        assert_eq!(flags(DirectIo::Always, true), fopen::DIRECT_IO);
        assert_eq!(flags(DirectIo::Asked, true), fopen::KEEP_CACHE);
        assert_eq!(flags(DirectIo::Asked, false), 0);
        assert_eq!(cache_flags(&Config::default(), true), fopen::DIRECT_IO);
    }

    #[test]
    fn a_file_that_is_gone_is_looked_up_again() {
        assert_eq!((stale(Errno::ENOENT), stale(Errno::EACCES)), (Errno::ESTALE, Errno::EACCES));
    }
}
