//! The one place where a file's contents change, and where a change of names begins.
//!
//! Each change passes the same steps: the reserve of free space, the intent log, the list of changes, the count
//! for quota, the records of [the past](crate::tree::past), and the [sums](crate::tree::sums). The crate's `clippy.toml` keeps the system calls that change contents here.

use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use mortar_sys::file::AllocFlags;
use mortar_sys::{Loc, Result, at, dirents, file};
use mortar_types::fop::{Fxattrop, Xattrop};
use mortar_types::open_flags::{O_ACCMODE, O_RDWR, O_WRONLY};
use mortar_types::{Context, Dict, Effect, EntryName, Errno, Fd, Gfid, Iatt, Request};
use parking_lot::MutexGuard;

use crate::index::change_list;
use crate::store::quota::{Altered, NamesCounted, Quota, SizeCounted};
use crate::store::upkeep::fsync::Syncing;
use crate::store::upkeep::space::Room;
use crate::store::upkeep::spare_room::is_answered;
use crate::store::upkeep::synced_writes::{BegunWrite, IntendedWrite};
use crate::tree::Tree;
use crate::tree::fds::OpenFile;
use crate::tree::inode::{Changing, Inode};
use crate::tree::past::is_saved_xattr;
use crate::tree::resolve::{Parent, is_dir};
use crate::tree::sums::{NewContents, SummedChange, SummedFile};

/// Zeroes written at a time where the file system cannot zero a range itself.
static ZEROES: [u8; 128 * 1024] = [0; 128 * 1024];

/// Who asks for a change, and the keys that came with it.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) ctx: &'a Context,
    pub(crate) xdata: Option<&'a Dict>,
}

/// A change of contents other than a write.
#[derive(Clone, Copy)]
pub(crate) enum Edit<'a> {
    Resize { size: u64 },
    Allocate { offset: u64, size: u64, flags: AllocFlags },
    Discard { offset: u64, size: u64 },
    Zero { offset: u64, size: u64 },
    Copy { from: BorrowedFd<'a>, from_offset: u64, offset: u64, size: u32 },
}

/// What a change of contents has done.
pub(crate) struct Edited {
    /// The bytes that were written or copied.
    pub(crate) bytes: usize,
    pub(crate) pre: Iatt,
    pub(crate) post: Iatt,
}

/// Makes changes.
#[derive(Clone, Copy)]
pub(crate) struct Changes<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) room: &'a Room,
    pub(crate) syncing: Syncing<'a>,
    pub(crate) quota: &'a Quota,
}

/// A name in a directory.
pub(crate) type Name<'a> = (&'a Parent, &'a EntryName);

/// A change of names under way. The caller holds the entry locks, and keeps this until the change has ended.
#[must_use]
pub(crate) struct NameChange<'a> {
    tree: &'a Tree,
    /// The name that may be free afterwards.
    freed: Name<'a>,
    _counted: Option<NamesCounted<'a>>,
}

impl Drop for NameChange<'_> {
    fn drop(&mut self) {
        self.tree.saver().after_name(self.freed.0, self.freed.1);
    }
}

impl<'a> Changes<'a> {
    /// The step before a name is removed, or is given to `coming`.
    pub(crate) fn name(&self, ctx: &Context, name: Name<'a>, coming: Option<&Arc<Inode>>) -> Result<NameChange<'a>> {
        self.before_name(name)?;
        coming.iter().try_for_each(|inode| self.tree.saver().inode(inode))?;
        Ok(NameChange { tree: self.tree, freed: name, _counted: self.quota.names(ctx, name, None, coming) })
    }

    /// As [`Self::name`], for a name that is made, and so takes up space.
    pub(crate) fn new_name(&self, caller: Caller<'_>, name: Name<'a>, coming: &Arc<Inode>) -> Result<NameChange<'a>> {
        self.room.check(caller.ctx, caller.xdata)?;
        self.name(caller.ctx, name, Some(coming))
    }

    /// The step before a rename.
    pub(crate) fn moved_name(&self, ctx: &Context, old: Name<'a>, new: Name<'a>) -> Result<NameChange<'a>> {
        [old, new].into_iter().try_for_each(|name| self.before_name(name))?;
        Ok(NameChange { tree: self.tree, freed: old, _counted: self.quota.names(ctx, new, Some(old), None) })
    }

    fn before_name(&self, (parent, name): Name<'a>) -> Result<()> {
        debug_assert!(parent.inode.are_entries_changing(), "a name changes only under the lock of its directory");
        if self.tree.settings.get().lists_changes {
            self.syncing.change_list.note(parent.gfid());
        }
        self.tree.saver().name(parent, name)
    }

    /// The step before a directory is removed or replaced, which must be empty unless it goes `with_all` below it.
    pub(crate) fn directory(&self, dir: BorrowedFd<'_>, with_all: bool) -> Result<()> {
        if !self.tree.past.is_saving() {
            return Ok(());
        }
        let is_dots = |entry: dirents::Entry| matches!(&entry.name[..], b"." | b"..");
        if !with_all && !dirents::list(at::open_dir(dir, b".")?.as_fd(), 0, is_dots)? {
            return Err(Errno::ENOTEMPTY);
        }
        self.tree.saver().tree(dir)
    }

    /// The step before a new directory takes the handle, which an older one elsewhere may have.
    pub(crate) fn displaced_directory(&self, gfid: Gfid) -> Result<()> {
        match self.tree.past.is_saving().then(|| self.tree.find(gfid)) {
            Some(Ok(older)) if is_dir(&older.loc().stat()?) => self.directory(older.dir()?.as_fd(), true),
            _ => Ok(()),
        }
    }

    /// The step before a file gets another name. The intent log can no longer promise it under its first one.
    pub(crate) fn other_name(&self, inode: &Arc<Inode>) -> Changing {
        let changing = inode.changing();
        inode.memory().fresh = None;
        changing
    }

    /// The step after a file has lost its last name. One that is still in use needs a directory entry to be parked under.
    pub(crate) fn retire(&self, inode: &Inode) -> Result<()> {
        self.room.with_spare(|| self.tree.handles().retire(inode))
    }

    /// The step before an inode's attributes, xattrs or marks change.
    pub(crate) fn attributes(
        &self,
        ctx: &Context,
        request: &Request,
        gfid: Gfid,
    ) -> Result<(Changing, Option<SizeCounted<'a>>)> {
        if change_list::lists_attributes(ctx, request) && self.tree.settings.get().lists_changes {
            self.syncing.change_list.note(gfid);
        }
        // A file counts for its owner, and not at all if its mode and an xattr make it a link file.
        let may_count = request.effect() != Effect::Marks || super::quota::sharded_size(request).is_some();
        let altered = if request.effect() == Effect::Attributes { Altered::Attributes } else { Altered::Xattrs };
        let inode = self.tree.inodes.get(gfid);
        if self.tree.past.is_saving() && !is_of_marks(request) {
            self.tree.saver().inode(&inode)?;
        }
        let counted = may_count.then(|| self.quota.size(ctx, &inode, altered)).flatten();
        Ok((inode.changing(), counted))
    }

    /// Writes to a file whose attributes are `pre`. The caller holds the inode's lock, and syncs the write if it
    /// intends to.
    pub(crate) fn write(
        &self,
        caller: Caller<'_>,
        (open, serial): (&OpenFile, &MutexGuard<'_, ()>),
        pre: Iatt,
        write: IntendedWrite<'_>,
    ) -> Result<(Edited, BegunWrite)> {
        let IntendedWrite { offset, data, .. } = write;
        let end = offset.checked_add(data.len() as u64).ok_or(Errno::EFBIG)?;
        if end > pre.size {
            self.room.check(caller.ctx, caller.xdata)?;
        }
        let begun = self.syncing.before_write(open, serial, write)?;
        let edited = self.contents(caller.ctx, open, pre, (offset..end, Some(NewContents::Bytes(data))), || {
            let mut written = write_at(open.fd(), offset, data)?;
            while written < data.len() {
                match write_at(open.fd(), offset + written as u64, &data[written..]) {
                    Ok(more @ 1..) => written += more,
                    Err(Errno::ENOSPC) if is_answered(caller.xdata) && self.room.give() => {}
                    // The client may report an error because of the other copies, and a heal would spread this part.
                    Err(errno @ (Errno::ENOSPC | Errno::EDQUOT)) if write.is_append => {
                        return Edit::Resize { size: offset }.apply(open.fd()).and(Err(errno));
                    }
                    // The error shows as a short write, and the client's next write reports it.
                    _ => break,
                }
            }
            if let Some(fresh) = open.inode.memory().fresh.as_mut() {
                fresh.size += written as u64;
            }
            Ok(written)
        })?;
        Ok((edited, begun))
    }

    /// Changes a file's size or a range of it.
    pub(crate) fn edit(&self, caller: Caller<'_>, open: &OpenFile, edit: Edit<'_>) -> Result<Edited> {
        open.check()?;
        if edit.takes_space() {
            self.room.check(caller.ctx, caller.xdata)?;
        }
        let (_changing, serial) = (open.inode.changing(), open.inode.serialise());
        let pre = self.tree.attributes().iatt(&open.inode, Loc::Fd(open.fd()))?;
        self.syncing.before_rewrite(open, &serial)?;
        self.contents(caller.ctx, open, pre, (edit.range(), edit.new_contents()), || edit.apply(open.fd()))
    }

    /// Empties a file that was opened with O_TRUNC, which also works for a reader.
    pub(crate) fn empty(&self, ctx: &Context, open: &OpenFile) -> Result<()> {
        let is_writable = matches!(open.flags & O_ACCMODE, O_WRONLY | O_RDWR);
        let other = (!is_writable).then(|| self.tree.files().file(open.inode.gfid, Fd::ANONYMOUS)).transpose()?;
        self.edit(Caller { ctx, xdata: None }, other.as_deref().unwrap_or(open), Edit::Resize { size: 0 }).map(drop)
    }

    /// Writes bytes of the intent log again. The replay sets the file's times itself, and is never short of room.
    pub(crate) fn restore(&self, gfid: Gfid, file: BorrowedFd<'_>, offset: u64, data: &[u8]) -> Result<usize> {
        let range = offset..offset.saturating_add(data.len() as u64);
        // A file that is made anew has no name yet.
        if Loc::Fd(file).stat()?.st_nlink > 0 {
            self.tree.saver().contents(&self.tree.inodes.get(gfid), file, &range)?;
        }
        self.summed(SummedFile { gfid, fd: file }, (range, Some(NewContents::Bytes(data))), || {
            write_at(file, offset, data)
        })
    }

    fn summed(
        &self,
        file: SummedFile<'_>,
        (range, new): (Range<u64>, Option<NewContents<'_>>),
        change: impl FnOnce() -> Result<usize>,
    ) -> Result<usize> {
        let read = &|part: &Range<u64>| {
            let read = |fd: BorrowedFd<'_>| file::read_at(fd, part.start, (part.end - part.start) as usize);
            match read(file.fd) {
                Err(Errno::EBADF) => read(self.tree.files().file(file.gfid, Fd::ANONYMOUS)?.fd()),
                bytes => bytes,
            }
        };
        let (range, new) = new.map_or((u64::MAX..u64::MAX, NewContents::Zeros), |new| (range, new));
        self.tree.sums.change(&SummedChange { file, range, new, read }, change)
    }

    fn contents(
        &self,
        ctx: &Context,
        open: &OpenFile,
        pre: Iatt,
        (range, new): (Range<u64>, Option<NewContents<'_>>),
        change: impl FnOnce() -> Result<usize>,
    ) -> Result<Edited> {
        let loc = Loc::Fd(open.fd());
        let _counted = (range.end > pre.size).then(|| self.quota.size(ctx, &open.inode, Altered::Contents(open.fd())));
        self.tree.saver().contents(&open.inode, open.fd(), &range)?;
        let bytes = self.summed(open.summed(), (range, new), change)?;
        self.tree.attributes().touch_contents(ctx, &open.inode, loc);
        Ok(Edited { bytes, pre, post: self.tree.attributes().iatt(&open.inode, loc)? })
    }
}

/// Whether the request changes only xattrs that no snapshot shows.
fn is_of_marks(request: &Request) -> bool {
    let (Request::Xattrop(Xattrop { dict, .. }) | Request::Fxattrop(Fxattrop { dict, .. })) = request else {
        return false;
    };
    !dict.iter().flat_map(Dict::keys).any(|key| is_saved_xattr(key.as_bytes()))
}

#[expect(clippy::disallowed_methods, reason = "contents change here")]
impl Edit<'_> {
    const fn takes_space(self) -> bool {
        match self {
            Self::Allocate { .. } | Self::Zero { .. } | Self::Copy { .. } => true,
            Self::Resize { .. } | Self::Discard { .. } => false,
        }
    }

    /// `None`: the range keeps its bytes.
    const fn new_contents(self) -> Option<NewContents<'static>> {
        match self {
            Self::Resize { .. } | Self::Discard { .. } | Self::Zero { .. } => Some(NewContents::Zeros),
            Self::Copy { .. } => Some(NewContents::Unknown),
            Self::Allocate { .. } => None,
        }
    }

    fn range(self) -> Range<u64> {
        let (offset, size) = match self {
            Self::Resize { size } => (size, u64::MAX),
            Self::Allocate { offset, size, .. } | Self::Discard { offset, size } | Self::Zero { offset, size } => {
                (offset, size)
            }
            Self::Copy { offset, size, .. } => (offset, size.into()),
        };
        offset..offset.saturating_add(size)
    }

    /// Returns the bytes that were copied.
    fn apply(self, to: BorrowedFd<'_>) -> Result<usize> {
        match self {
            Self::Resize { size } => file::truncate(to, size)?,
            Self::Allocate { offset, size, flags } => file::fallocate(to, flags, offset, size)?,
            Self::Discard { offset, size } => {
                file::fallocate(to, AllocFlags::KEEP_SIZE | AllocFlags::PUNCH_HOLE, offset, size)?;
            }
            Self::Zero { offset, size } => match file::fallocate(to, AllocFlags::ZERO_RANGE, offset, size) {
                Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => write_zeroes(to, offset, size)?,
                zeroed => zeroed?,
            },
            Self::Copy { from, from_offset, offset, size } => {
                let step = |done, left| file::copy_range(from, from_offset + done, to, offset + done, left);
                return copy(size as usize, step);
            }
        }
        Ok(0)
    }
}

#[expect(clippy::disallowed_methods, reason = "contents change here")]
fn write_at(to: BorrowedFd<'_>, offset: u64, data: &[u8]) -> Result<usize> {
    file::write_at(to, offset, data)
}

/// Copies until all is copied or the source ends. An error after a part reports the part.
fn copy(size: usize, step: impl Fn(u64, usize) -> Result<usize>) -> Result<usize> {
    let mut done = 0;
    while done < size {
        match step(done as u64, size - done) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(Errno::EINTR) => {}
            Err(error) if done == 0 => return Err(error),
            Err(_) => break,
        }
    }
    Ok(done)
}

fn write_zeroes(to: BorrowedFd<'_>, offset: u64, size: u64) -> Result<()> {
    let end = offset.checked_add(size).ok_or(Errno::EFBIG)?;
    let mut at = offset;
    while at < end {
        let count = (end - at).min(ZEROES.len() as u64) as usize;
        match write_at(to, at, &ZEROES[..count])? {
            0 => return Err(Errno::ENOSPC),
            written => at += written as u64,
        }
    }
    Ok(())
}
