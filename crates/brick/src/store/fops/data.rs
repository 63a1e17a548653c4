//! OPEN, READ, WRITE, FLUSH, FSYNC and RELEASE.

use std::os::fd::AsFd;

use bytes::Bytes;
use mortar_sys::{Loc, Result, at, file};
use mortar_types::fop::{
    AckReply, ChangeReply, Flush, Fsync, Open as OpenRequest, OpenReply, Read, ReadReply, Write, WriteReply,
};
use mortar_types::keys::{OPEN_ACTIVE_FD_COUNT, OPEN_FD_COUNT, SYNC_ALSO, WRITE_IS_APPEND, WRITTEN_AT};
use mortar_types::{Context, Dict, Errno, Fd, Gfid, Iatt, Outcome, ThenSync, TimeFlags, Value};
use mortar_wire::fop::decode_time;
use mortar_wire::record::RECORD_BYTES_MAX;

use crate::store::changes::{Caller, Changes, Edited};
use crate::store::upkeep::fsync::Syncing;
use crate::store::upkeep::streams;
use crate::store::upkeep::synced_writes::{DoneWrite, IntendedWrite};
use crate::tree::Tree;
use crate::tree::fds::{Open, OpenFile};
use crate::tree::open_files::open_place;
use crate::tree::open_flags::{O_APPEND, O_DSYNC, O_TRUNC};
use crate::tree::permission::Want;
use crate::tree::resolve::{InodePath, is_regular};
use crate::tree::{open_flags, permission};

/// Rebalance's write: EBUSY when a client has written there meanwhile.
const AVOID_OVERWRITE: &str = "glusterfs.avoid.overwrite";
const PROTECT_WRITES: &str = "trusted.glusterfs.protect.writes";

/// The most one READ answers: what a record carries beside the attributes.
pub(crate) const READ_BYTES_MAX: usize = RECORD_BYTES_MAX - 4096;

/// Mounts and heal read less than this at a time. Larger reads are first cut to the file's size.
const USUAL_READ_BYTES_MAX: usize = 4 << 20;

/// Files that one FSYNC brings to the disk at most: each is opened for it.
const SYNCED_TOGETHER_MAX: usize = 512;

/// Opens, reads and writes files.
pub(crate) struct Data<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) syncing: Syncing<'a>,
    pub(crate) changes: Changes<'a>,
}

impl Data<'_> {
    pub(crate) fn open(&self, ctx: &Context, request: &OpenRequest) -> Outcome<OpenReply> {
        let (node, stat) = self.tree.node_with_stat(request.gfid)?;
        let loc = node.loc();
        permission::permit(ctx, loc, &stat, Want::of_open(request.flags))?;
        let file = match &node.place {
            // Seen on real bricks: a directory opens as a file, for calls that only need an fd of it.
            InodePath::Dir(dir) => at::open_dir(dir.as_fd(), b".")?,
            // Opening a device or a fifo would act on it, or wait.
            _ if !is_regular(&stat) => return Err(Errno::EINVAL.into()),
            InodePath::File(_) | InodePath::Unlinked(_) => open_place(&node, open_flags::of_client(request.flags))?,
        };
        let open = OpenFile::new(node.inode, file, request.flags);
        if request.flags & O_TRUNC != 0 && is_regular(&stat) {
            self.changes.empty(ctx, &open)?;
        }
        Ok(OpenReply { fd: self.tree.files().add(open), xdata: None })
    }

    pub(crate) fn read(&self, request: &Read) -> Outcome<ReadReply> {
        let open = self.tree.files().file(request.gfid, request.fd)?;
        let size = read_size(&open, request)?;
        let checked = |read: &dyn Fn() -> Result<Vec<u8>>| self.tree.sums.checked(open.summed(), request.offset, read);
        let reply = self.read_reply(&open, request, checked(&|| file::read_once(open.fd(), request.offset, size))?)?;
        if is_whole(&reply, size) {
            return Ok(reply);
        }
        // The read was short, but not at the end of the file, and a client would take the rest for zeroes. Read again, so
        // that an error shows. The end is the one seen first: a file that keeps growing would never be read to its end.
        let data = Bytes::from(checked(&|| file::read_at(open.fd(), request.offset, size))?);
        let eof = reaches_end(request, &data, reply.stat.size);
        Ok(ReadReply { data, eof, ..reply })
    }

    /// Like [`Self::read`], but answers `None` instead of waiting for the disk or reporting damage.
    pub(crate) fn read_cached(&self, request: &Read) -> Outcome<Option<ReadReply>> {
        let open = self.tree.files().file(request.gfid, request.fd)?;
        let size = request.size as usize;
        let data = file::read_cached(open.fd(), request.offset, size)?;
        let Some(data) = data.filter(|data| self.tree.sums.fit(open.summed(), request.offset, data)) else {
            return Ok(None);
        };
        let reply = self.read_reply(&open, request, data)?;
        Ok(is_whole(&reply, size).then_some(reply))
    }

    /// Moves the access time where the client asks for it, by the rule of Linux's `relatime`: when the file has changed since it
    /// was read the last time, and else once a day.
    pub(crate) fn touch_read(&self, ctx: &Context, request: &Read, stat: &Iatt) {
        const DAY: i64 = 86_400;
        let Some(time) = ctx.time.filter(|_| ctx.time_flags == TimeFlags::ATIME) else { return };
        let is_due = stat.atime <= stat.mtime || stat.atime <= stat.ctime || time.sec - stat.atime.sec >= DAY;
        if is_due && let Ok(open) = self.tree.files().file(request.gfid, request.fd) {
            self.tree.attributes().touch(ctx, &open.inode, Loc::Fd(open.fd()), TimeFlags::ATIME);
        }
    }

    fn read_reply(&self, open: &OpenFile, request: &Read, data: Vec<u8>) -> Outcome<ReadReply> {
        let loc = Loc::Fd(open.fd());
        let stat = loc.stat()?;
        let eof = reaches_end(request, &data, u64::try_from(stat.st_size).unwrap_or(0));
        let stat = self.tree.attributes().iatt_from(&open.inode, loc, &stat);
        Ok(ReadReply { stat, data: Bytes::from(data), eof, xdata: None })
    }

    pub(crate) fn write(&self, ctx: &Context, request: &Write) -> Outcome<WriteReply> {
        let earlier = written_at(ctx, request.xdata.as_ref(), TimeFlags::MTIME.or(TimeFlags::CTIME));
        let ctx = earlier.as_ref().unwrap_or(ctx);
        let open = self.tree.files().file(request.gfid, request.fd)?;
        open.check()?;
        let loc = Loc::Fd(open.fd());
        let xdata = request.xdata.as_ref();
        let asked = |key: &str| xdata.is_some_and(|xdata| xdata.contains(key));
        // The lock costs little: the file system serialises writes to one file anyway. With it, the attributes in the
        // reply belong to exactly this write (`glusterfs.write-update-atomic`), and so does the answer whether it
        // appended.
        let serial = open.inode.serialise();
        let pre = self.tree.attributes().iatt_from(&open.inode, loc, &loc.stat()?);
        let flags = if request.fd.is_anonymous() { request.flags } else { open.flags };
        let offset = if flags & O_APPEND != 0 { pre.size } else { request.offset };
        if asked(AVOID_OVERWRITE) && mortar_sys::xattr::get(loc, PROTECT_WRITES.as_bytes())?.is_some() {
            return Err(Errno::EBUSY.into());
        }
        let is_append = offset == pre.size;
        // O_SYNC contains O_DSYNC.
        let is_synchronous = (request.flags | open.flags) & O_DSYNC != 0;
        let data_only = if is_synchronous { Some(false) } else { sync_after(request) };
        let intended = IntendedWrite { offset, data: &request.data, is_append, is_synced: data_only.is_some() };
        // This stores the times before the sync, because O_SYNC promises them too.
        let (Edited { bytes: written, post, .. }, begun) =
            self.changes.write(Caller { ctx, xdata }, (&open, &serial), pre, intended)?;
        let (xdata, mut is_synced) = (write_answers(xdata, &open, is_append), false);
        if let Some(data_only) = data_only {
            // An fdatasync also stores a new size and new blocks.
            let data_only = data_only && (pre.size, pre.blocks) == (post.size, post.blocks);
            let done = DoneWrite { begun, offset, data: request.data.slice(..written), data_only };
            match self.syncing.sync_write(ctx, &open, serial, done) {
                Ok(()) => is_synced = sync_after(request).is_some() && written == request.data.len(),
                // A synchronous write that did not reach the disk has failed, whatever the cache holds.
                Err(errno) if is_synchronous => return Err(errno.into()),
                // Another write stands even if the sync fails. The client then sends an FSYNC, which reports that.
                Err(_) => {}
            }
        } else if !ctx.pid.is_internal() {
            streams::note_growth(self.tree, &open.inode, post.blocks.saturating_sub(pre.blocks));
        }
        let written = u32::try_from(written).map_err(|_| Errno::EINVAL)?;
        Ok(WriteReply { written, pre, post, is_synced, xdata: Some(xdata) })
    }

    /// Nothing is kept here between a write and its reply; posix locks are the lock layer's.
    pub(crate) fn flush(&self, request: &Flush) -> Outcome<AckReply> {
        if !request.fd.is_anonymous() {
            self.tree.fds.get(request.fd)?;
        }
        Ok(AckReply { xdata: None })
    }

    pub(crate) fn fsync(&self, ctx: &Context, request: &Fsync) -> Outcome<ChangeReply> {
        let open = self.tree.files().file(request.gfid, request.fd)?;
        open.check()?;
        let loc = Loc::Fd(open.fd());
        let pre = self.tree.attributes().iatt(&open.inode, loc)?;
        if let Some(others) = request.xdata.as_ref().and_then(|xdata| xdata.get(SYNC_ALSO)) {
            self.syncing.sync_together(&open, &gfids_of(others)?)?;
        } else if !self.syncing.promise(ctx, &open, &open.inode.serialise()) {
            self.syncing.sync_file(&open, request.datasync != 0)?;
        }
        let post = self.tree.attributes().iatt(&open.inode, loc)?;
        Ok(ChangeReply { pre, post, xdata: Some(Dict::new()) })
    }

    /// RELEASE and RELEASEDIR; a number that stands for nothing is fine (observed on 10.3).
    pub(crate) fn release(&self, fd: Fd) -> Outcome<AckReply> {
        let inode = match self.tree.fds.remove(fd) {
            Some(Open::File(open)) => open.inode.clone(),
            Some(Open::Dir(open)) => open.inode.clone(),
            Some(Open::Index(_)) | None => return Ok(AckReply { xdata: None }),
        };
        if inode.count_close() == 0 {
            inode.memory().anonymous = None;
            self.tree.handles().drop_unlinked(&inode);
        }
        Ok(AckReply { xdata: None })
    }
}

/// The sync that follows a write: whether it is of the data only. `None` for the anonymous fd too, which
/// cannot keep the failure of a sync.
pub(crate) fn sync_after(request: &Write) -> Option<bool> {
    request.then_sync.filter(|_| !request.fd.is_anonymous()).map(|sync| sync == ThenSync::Data)
}

/// The value of [`SYNC_ALSO`].
fn gfids_of(value: &Value) -> Result<Vec<Gfid>> {
    let (gfids, rest) = value.as_bytes().ok_or(Errno::EINVAL)?.as_chunks();
    let is_right = rest.is_empty() && gfids.len() <= SYNCED_TOGETHER_MAX;
    if is_right { Ok(gfids.iter().copied().map(Gfid).collect()) } else { Err(Errno::EINVAL) }
}

/// The number of bytes to read. For a large read, no memory is allocated for the part beyond the end of the file.
fn read_size(open: &OpenFile, request: &Read) -> Result<usize> {
    let size = (request.size as usize).min(READ_BYTES_MAX);
    if size <= USUAL_READ_BYTES_MAX {
        return Ok(size);
    }
    let file_size = u64::try_from(Loc::Fd(open.fd()).stat()?.st_size).unwrap_or(0);
    Ok(size.min(usize::try_from(file_size.saturating_sub(request.offset)).unwrap_or(size)))
}

fn reaches_end(request: &Read, data: &[u8], file_size: u64) -> bool {
    request.offset.saturating_add(data.len() as u64) >= file_size
}

fn is_whole(reply: &ReadReply, size: usize) -> bool {
    reply.eof || reply.data.len() >= size
}

/// The caller's context with the time that a change carries in [`WRITTEN_AT`], and the times that it moves; `None` if it
/// carries none.
pub(super) fn written_at(ctx: &Context, xdata: Option<&Dict>, time_flags: TimeFlags) -> Option<Context> {
    let time = decode_time(xdata?.get(WRITTEN_AT)?)?;
    Some(Context { time: Some(time), time_flags, ..ctx.clone() })
}

fn write_answers(request: Option<&Dict>, open: &OpenFile, is_append: bool) -> Dict {
    let mut reply = Dict::new();
    let Some(request) = request else { return reply };
    for (key, _) in request.iter() {
        match key {
            WRITE_IS_APPEND => reply.set(WRITE_IS_APPEND, Value::Uint(is_append.into())),
            OPEN_FD_COUNT => reply.set(OPEN_FD_COUNT, Value::Uint(open.inode.open_fds().into())),
            OPEN_ACTIVE_FD_COUNT => reply.set(OPEN_ACTIVE_FD_COUNT, Value::Uint(open.inode.open_fds().into())),
            _ => {}
        }
    }
    reply
}
