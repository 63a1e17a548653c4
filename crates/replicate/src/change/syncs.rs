//! Syncs, which must not vouch for changes that a power cut has taken from every copy ([`super::lost`]).

use bytes::Bytes;
use mortar_types::fop::{Fsync, Fsyncdir, Lookup};
use mortar_types::{Context, Errno, Failure, Fd, Gfid, Outcome, Remarks, Reply, Request, keys};

use super::confirm::confirm;
use super::data::DataChanges;
use super::led::Caller;
use super::lost::{Loss, Losses};
use super::names::NameChanges;
use super::open::Opens;
use crate::read::lookup::Lookups;

pub(crate) struct Syncs<'a> {
    pub(crate) data: &'a DataChanges,
    pub(crate) opens: &'a Opens,
    pub(crate) names: &'a NameChanges,
    pub(crate) lookups: &'a Lookups,
    pub(crate) losses: &'a Losses,
}

impl Syncs<'_> {
    pub(crate) async fn fsync(&self, ctx: &Context, request: Fsync) -> Outcome<Reply> {
        let (gfid, fd, began) = (request.gfid, request.fd, tokio::time::Instant::now());
        let children = &self.data.children;
        let is_internal = request.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::INTERNAL_FOP));
        let before = children.attendance();
        let reply = self.data.fsync(ctx, request).await.map_err(|failure| children.explain(failure, before))?;
        let mut unsure = children.everybody().minus(children.connected());
        // A link file has its file's gfid. Its sync must leave the file's loss to the application.
        if !is_internal {
            self.losses.follow_move(gfid);
        }
        if let Some((dir, name)) = self.losses.place(gfid) {
            if Box::pin(self.is_right(ctx, dir, &name, Some(gfid))).await? {
                // The lookup may have healed the name, or accused a copy.
                unsure = children.everybody();
            } else if is_internal {
                return Err(Errno::EIO.into());
            } else {
                self.losses.note(
                    gfid,
                    Loss { names: None, is_everywhere: true, is_of_inode: false, next_fd: self.data.fds.next_fd() },
                );
            }
        }
        if !unsure.is_empty() {
            Box::pin(self.data.unsynced.sync_place(ctx, gfid, unsure)).await?;
        }
        self.losses.forget_place(gfid, began);
        // A rename syncs only for the sake of the name.
        if is_internal { Ok(reply) } else { self.report(gfid, fd).map(|()| reply) }
    }

    pub(crate) async fn fsyncdir(&self, ctx: &Context, request: Fsyncdir) -> Outcome<Reply> {
        let (dir, fd) = (request.gfid, request.fd);
        // The sync of a file's path leaves the directory's loss to the application.
        if request.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::INTERNAL_FOP)) {
            return self.opens.fsyncdir(ctx, request).await;
        }
        let mut removed = Vec::new();
        // The lookups come first: one may heal its name, and the sync must cover that.
        for (name, wanted) in self.losses.names(dir, fd) {
            // A sync without an fd is for a set that seems to lack the directory, and its caller heeds only EIO.
            let unknown = |failure| if fd.is_anonymous() { Failure::without_good_copy() } else { failure };
            if self.is_right(ctx, dir, &name, wanted).await.map_err(unknown)? {
                self.losses.forget_name(dir, &name);
                removed.extend(wanted.is_none().then_some(name));
            }
        }
        let mut outcome = self.opens.fsyncdir(ctx, request).await;
        if let (Ok(reply), false) = (&mut outcome, removed.is_empty()) {
            Remarks::of_mut(reply.xdata_mut()).still_removed = removed;
        }
        match outcome {
            // No sync follows one that is sent because the directory cannot be opened.
            Err(failure) if !fd.is_anonymous() => Err(failure),
            outcome => self.report(dir, fd).and(outcome),
        }
    }

    /// Whether a name leads to the `wanted` inode, or to none if none is wanted.
    async fn is_right(&self, ctx: &Context, dir: Gfid, name: &Bytes, wanted: Option<Gfid>) -> Outcome<bool> {
        let lookup = Lookup { gfid: Gfid::NULL, parent: dir, flags: 0, name: name.clone(), xdata: None };
        match Box::pin(confirm(self.lookups, self.names, &Context { pid: ctx.pid, ..Context::default() }, lookup)).await
        {
            Ok(reply) => Ok(matches!(reply, Reply::LookupReply(reply) if Some(reply.stat.gfid) == wanted)),
            Err(failure) if failure.errno == Errno::ENOTCONN => Err(failure),
            Err(failure) => Ok(failure.errno == Errno::ENOENT && wanted.is_none()),
        }
    }

    /// A WRITE that may carry an fsync. If there is a loss to report, the caller is made to send the fsync by itself.
    pub(crate) async fn write(
        &self,
        ctx: &Context,
        (gfid, fd): (Gfid, Fd),
        request: Request,
        caller: &Caller,
    ) -> Outcome<Reply> {
        let mut reply = self.data.call(ctx, request, caller).await?;
        if let Reply::WriteReply(reply) = &mut reply
            && reply.is_synced
        {
            self.losses.follow_move(gfid);
            reply.is_synced = !self.losses.concerns(gfid, fd);
        }
        Ok(reply)
    }

    fn report(&self, gfid: Gfid, fd: Fd) -> Outcome<()> {
        if !self.losses.tell(gfid, fd) {
            return Ok(());
        }
        tracing::warn!(%gfid, "a sync fails: the servers lost power before earlier changes were on their disks");
        Err(Errno::EIO.into())
    }
}
