//! Opening files and directories, and syncing directories.

use std::sync::Arc;

use mortar_logic::replicate::burst::BurstChange;
use mortar_set::all_children::Replies;
use mortar_set::children::Children;
use mortar_set::locks::gate::Range;
use mortar_types::fop::{Fsyncdir, Open, OpenReply, Truncate};
use mortar_types::open_flags::{O_ACCMODE, O_TRUNC, O_WRONLY};
use mortar_types::{ChildSet, Context, Errno, Fd, Gfid, Outcome, Reply, Request};

use super::data::{Change, DataChanges};
use super::unsynced::Unsynced;
use crate::filling::Filling;
use crate::inode::{Inode, Inodes};
use crate::read::copies::Copies;
use crate::scheme::{Fds, KeptLocks};

pub(crate) struct Opens {
    pub(crate) children: Arc<Children>,
    pub(crate) fds: Arc<Fds>,
    pub(crate) inodes: Arc<Inodes>,
    pub(crate) copies: Arc<Copies>,
    pub(crate) locks: Arc<KeptLocks>,
    pub(crate) data: Arc<DataChanges>,
    pub(crate) unsynced: Arc<Unsynced>,
}

impl Opens {
    /// OPEN goes to all children that are up; truncation is a change of its own (`afr/afr-open.c`).
    pub(crate) async fn open(&self, ctx: &Context, mut request: Open) -> Outcome<Reply> {
        let up = self.children.up_quorum()?;
        let (gfid, flags) = (request.gfid, request.flags);
        let inode = self.inodes.get(gfid);
        let mut good = ChildSet::NONE;
        if flags & (O_ACCMODE | O_TRUNC) == O_WRONLY && self.locks.may_keep() && !inode.data.is_contended() {
            // The reply to the lock tells which copies are good, so a split-brain is reported by the write instead.
            self.locks.lock_ahead(&inode, None);
        } else {
            match self.copies.known_or_settled(ctx, &inode).await {
                // In a split-brain the user may have chosen a copy to read.
                Ok(known) if known.readable.data.is_empty() && self.copies.chosen(gfid).is_empty() => {
                    return Err(Errno::EIO.into());
                }
                // ENOENT and ESTALE pass: an unlinked file may still be open, and is opened again when the graph
                // changes.
                Err(failure) if !matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => return Err(failure),
                Ok(known) => good = known.readable.data,
                Err(_) => {}
            }
        }
        let is_shared = !ctx.pid.is_internal() && self.data.leads.may_lead(ctx, [&inode.data].into_iter());
        if is_shared && let Some(fd) = self.fds.open_spare(ctx, gfid, flags) {
            return Ok(OpenReply { fd, xdata: None }.into());
        }
        request.flags &= !O_TRUNC;
        let request = request.into();
        let mut replies = self.children.broadcast(ctx, up, &request).await;
        if !mortar_set::locks::gone(&replies).is_empty() && !ctx.pid.is_internal() {
            Box::pin(self.open_on_quorum(ctx, gfid, &request, good, &mut replies)).await;
        }
        let gone = mortar_set::locks::gone(&replies);
        let reply = self.fds.opened(ctx, Arc::clone(&inode), flags, false, replies)?;
        if !gone.is_empty() && !ctx.pid.is_internal() {
            let removed = Box::pin(self.check_not_removed(ctx, &inode, reply.fd, good, gone)).await;
            removed.inspect_err(|_| self.fds.release(reply.fd))?;
        }
        if is_shared {
            self.fds.keep_spare(reply.fd);
        }
        if flags & O_TRUNC != 0 {
            let truncate = Truncate { gfid, offset: 0, xdata: None };
            let change = Change {
                request: truncate.into(),
                inode,
                fd: self.fds.get(reply.fd)?,
                range: Range::ALL,
                kind: BurstChange::Alone { flush: false },
                caller: None,
            };
            if let Err(failure) = self.data.change(ctx, change).await {
                self.fds.release(reply.fd);
                return Err(failure);
            }
        }
        Ok(reply.into())
    }

    /// Has the heal make the file on the copies that have missed it, if the quorum needs them, and opens it there. `good`:
    /// the copies with the contents, if they are known.
    async fn open_on_quorum(
        &self,
        ctx: &Context,
        gfid: Gfid,
        request: &Request,
        good: ChildSet,
        replies: &mut Replies,
    ) {
        let (opened, gone) =
            (replies.select(|_, reply| matches!(reply, Some(Ok(_)))), mortar_set::locks::gone(replies));
        let Some(model) = opened.filter(|id| good.is_empty() || good[id]).first() else { return };
        if self.children.is_quorum(opened) || self.children.is_quorum(gone) {
            return;
        }
        Filling::new(&self.copies).spread(model, gfid, false).await;
        for (id, reply) in self.children.broadcast(ctx, gone, request).await.iter_mut().filter(|(id, _)| gone[*id]) {
            replies[id] = reply.take();
        }
    }

    /// Fails with ESTALE if a removed file was opened on stale copies only. The kernel then looks the name up again, which
    /// it would not do for a read. `good`: the copies that had the contents. `gone`: those that no longer have the file.
    async fn check_not_removed(
        &self,
        ctx: &Context,
        inode: &Arc<Inode>,
        fd: Fd,
        good: ChildSet,
        gone: ChildSet,
    ) -> Outcome<()> {
        // Their accusations went with the file, so the other copies would now look good.
        if !good.is_empty() && good.minus(gone).is_empty() {
            cov_mark::hit!(good_copies_have_removed_an_opened_file);
            return Err(Errno::ESTALE.into());
        }
        match self.copies.refresh(ctx, inode, self.fds.get(fd)?.as_ref()).await {
            Err(failure) if failure.errno == Errno::ESTALE => {
                cov_mark::hit!(stale_copy_alone_opens_no_removed_file);
                Err(failure)
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn opendir(&self, ctx: &Context, gfid: Gfid, request: &Request) -> Outcome<Reply> {
        let up = self.children.up_quorum()?;
        let replies = self.children.broadcast(ctx, up, request).await;
        Ok(self.fds.opened(ctx, self.inodes.get(gfid), 0, true, replies)?.into())
    }

    /// FSYNCDIR must reach every child that is up and has the directory. A child without the directory is accused of that, and its
    /// heal brings the names.
    pub(crate) async fn fsyncdir(&self, ctx: &Context, request: Fsyncdir) -> Outcome<Reply> {
        let up = self.children.up_quorum()?;
        let gfid = request.gfid;
        let fd = self.fds.get(request.fd)?;
        self.unsynced.sync_names(ctx, gfid, &request.into(), fd.as_ref(), up).await
    }
}
