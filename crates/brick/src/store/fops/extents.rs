//! TRUNCATE, FTRUNCATE, FALLOCATE, DISCARD, ZEROFILL, SEEK and COPY_FILE_RANGE: sizes, holes and ranges.

use mortar_sys::file::AllocFlags;
use mortar_sys::{Loc, file};
use mortar_types::fop::{
    ChangeReply, CopyFileRange, CopyReply, Discard, Fallocate, Ftruncate, Seek, SeekReply, SeekWhat, Truncate, Zerofill,
};
use mortar_types::{Context, Dict, Errno, Fd, Gfid, Outcome};

use crate::store::changes::{Caller, Changes, Edit, Edited};
use crate::tree::Tree;
use crate::tree::permission;
use crate::tree::permission::Want;

/// The flag of FALLOCATE that may come from a client: others have fops of their own.
const FALLOC_FL_KEEP_SIZE: u32 = 1;

/// Changes of a file's extent and of ranges in it.
pub(crate) struct Extents<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) changes: Changes<'a>,
}

impl Extents<'_> {
    pub(crate) fn truncate(&self, ctx: &Context, request: Truncate) -> Outcome<ChangeReply> {
        let Truncate { gfid, offset, xdata } = request;
        let (node, stat) = self.tree.node_with_stat(gfid)?;
        permission::permit(ctx, node.loc(), &stat, Want::WRITE)?;
        self.ftruncate(ctx, Ftruncate { gfid, fd: Fd::ANONYMOUS, offset, xdata })
    }

    pub(crate) fn ftruncate(&self, ctx: &Context, request: Ftruncate) -> Outcome<ChangeReply> {
        let Ftruncate { gfid, fd, offset: size, xdata } = request;
        // The kernel's file sizes are signed 64-bit numbers.
        i64::try_from(size).map_err(|_| Errno::EFBIG)?;
        self.edit(ctx, (gfid, fd), xdata, Edit::Resize { size })
    }

    pub(crate) fn fallocate(&self, ctx: &Context, request: Fallocate) -> Outcome<ChangeReply> {
        let Fallocate { gfid, fd, flags, offset, size, xdata } = request;
        let flags = match flags {
            0 => AllocFlags::empty(),
            FALLOC_FL_KEEP_SIZE => AllocFlags::KEEP_SIZE,
            _ => return Err(Errno::EOPNOTSUPP.into()),
        };
        self.edit(ctx, (gfid, fd), xdata, Edit::Allocate { offset, size, flags })
    }

    pub(crate) fn discard(&self, ctx: &Context, request: Discard) -> Outcome<ChangeReply> {
        let Discard { gfid, fd, offset, size, xdata } = request;
        self.edit(ctx, (gfid, fd), xdata, Edit::Discard { offset, size })
    }

    pub(crate) fn zerofill(&self, ctx: &Context, request: Zerofill) -> Outcome<ChangeReply> {
        let Zerofill { gfid, fd, offset, size, xdata } = request;
        self.edit(ctx, (gfid, fd), xdata, Edit::Zero { offset, size })
    }

    fn edit(&self, ctx: &Context, (gfid, fd): (Gfid, Fd), xdata: Option<Dict>, edit: Edit<'_>) -> Outcome<ChangeReply> {
        let open = self.tree.files().file(gfid, fd)?;
        let Edited { pre, post, .. } = self.changes.edit(Caller { ctx, xdata: xdata.as_ref() }, &open, edit)?;
        Ok(ChangeReply { pre, post, xdata: Some(Dict::new()) })
    }

    pub(crate) fn seek(&self, request: &Seek) -> Outcome<SeekReply> {
        let open = self.tree.files().file(request.gfid, request.fd)?;
        // Seeking moves the descriptor's file position, which nothing here uses: reads and writes carry their offsets.
        let offset = match request.what {
            SeekWhat::Data => file::seek_data(open.fd(), request.offset)?,
            SeekWhat::Hole => file::seek_hole(open.fd(), request.offset)?,
        };
        Ok(SeekReply { offset, xdata: None })
    }

    pub(crate) fn copy_file_range(&self, ctx: &Context, request: &CopyFileRange) -> Outcome<CopyReply> {
        let from = self.tree.files().file(request.gfid_in, request.fd_in)?;
        let to = self.tree.files().file(request.gfid_out, request.fd_out)?;
        if request.flags != 0 {
            return Err(Errno::EINVAL.into());
        }
        let CopyFileRange { offset_in: from_offset, offset_out: offset, size, .. } = *request;
        let edit = Edit::Copy { from: from.fd(), from_offset, offset, size };
        let Edited { bytes, pre, post } =
            self.changes.edit(Caller { ctx, xdata: request.xdata.as_ref() }, &to, edit)?;
        let stat = self.tree.attributes().iatt(&from.inode, Loc::Fd(from.fd()))?;
        let copied = u32::try_from(bytes).map_err(|_| Errno::EINVAL)?;
        Ok(CopyReply { copied, stat, pre, post, xdata: Some(Dict::new()) })
    }
}
