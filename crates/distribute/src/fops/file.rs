//! Fops on files go to the subvolume that has the data, also while it moves to another one and afterwards (`dht-helper.c`
//! dht_rebalance_in_progress_check, dht_rebalance_complete_check; `dht-inode-write.c`).
//!
//! While a file is copied, its mode says so in every reply. A change is then made at the target, too, or the copy would
//! lose it. When the file has become a link file or is gone, the request is repeated at the target.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mortar_logic::distribute::linkto::{self, Phase};
use mortar_types::fop::{CopyFileRange, Fsetxattr, Ftruncate, Open, Setxattr, Truncate};
use mortar_types::open_flags::{O_ACCMODE, O_TRUNC};
use mortar_types::{Context, Dict, Effect, Errno, Failure, Fd, Gfid, Iatt, Outcome, Reply, Request, Value, keys};

use crate::fops::migrating::{Moves, mode_set_by, stat_of};
use crate::namespace::directory::Directories;
use crate::namespace::lookup::Lookups;
use crate::single;
use crate::state::fds::{Fds, OpenFd, Opened};
use crate::state::memory::{Location, Memories, keeper};
use crate::state::subvols::Subvol;
use crate::steps::ask::look_at;
use crate::steps::own_requests::internal;

/// The most subvolumes that one request tries while it follows a moving file.
pub(crate) const HOPS_MAX: usize = 4;

/// Sent with a change that is repeated at the target, so that the mover does not overwrite it (`dht-common.h`
/// GF_PROTECT_FROM_EXTERNAL_WRITES).
const PROTECT_WRITES: &str = "trusted.glusterfs.protect.writes";

/// Serves requests on files.
pub(crate) struct Files {
    pub(crate) memories: Arc<Memories>,
    pub(crate) fds: Arc<Fds>,
    pub(crate) lookups: Arc<Lookups>,
    pub(crate) moves: Arc<Moves>,
    pub(crate) directories: Arc<Directories>,
}

impl Files {
    pub(crate) fn new(lookups: &Arc<Lookups>, fds: &Arc<Fds>) -> Self {
        Self {
            memories: Arc::clone(&lookups.memories),
            fds: Arc::clone(fds),
            lookups: Arc::clone(lookups),
            moves: Arc::new(Moves::new(lookups)),
            directories: Arc::clone(&lookups.directories),
        }
    }

    /// A fop that names one file.
    pub(crate) async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let gfid = request.gfid().ok_or(Errno::ENOSYS)?;
        let open = match request.fd() {
            Some(fd) => self.fds.get(ctx, gfid, fd, false)?,
            None => None,
        };
        match self.place(ctx, gfid, open.as_deref()).await? {
            Some(at) => self.follow(ctx, gfid, open, at, request).await,
            None => self.on_directory_as_file(ctx, gfid, request).await,
        }
    }

    /// Truncates by a request of its own, whose reply shows whether the file moves.
    pub(crate) async fn open(&self, ctx: &Context, request: Open) -> Outcome<Reply> {
        let Open { gfid, flags, .. } = request;
        let opened = self.call(ctx, Open { flags: flags & !O_TRUNC, ..request }.into()).await?;
        if let Reply::OpenReply(reply) = &opened
            && flags & O_TRUNC != 0
        {
            let truncate = match flags & O_ACCMODE {
                // An fd for reading cannot truncate.
                0 => Truncate { gfid, offset: 0, xdata: None }.into(),
                _ => Ftruncate { gfid, fd: reply.fd, offset: 0, xdata: None }.into(),
            };
            if let Err(failure) = self.call(ctx, truncate).await {
                self.fds.release(reply.fd);
                return Err(failure);
            }
        }
        Ok(opened)
    }

    /// The subvolume on which the file was seen last; `None` for a directory.
    pub(super) async fn place(&self, ctx: &Context, gfid: Gfid, open: Option<&OpenFd>) -> Outcome<Option<Arc<Subvol>>> {
        if let Some(Location::File(at)) = self.memories.inodes.get(&gfid) {
            return Ok(Some(at));
        }
        if let Some(home) = open.and_then(OpenFd::home) {
            return Ok(Some(home));
        }
        match self.lookups.whereabouts(ctx, gfid).await? {
            Location::File(at) => Ok(Some(at)),
            Location::Dir(_) => Ok(None),
        }
    }

    pub(crate) async fn follow(
        &self,
        ctx: &Context,
        gfid: Gfid,
        open: Option<Arc<OpenFd>>,
        mut at: Arc<Subvol>,
        request: Request,
    ) -> Outcome<Reply> {
        let mut last = Failure::from(Errno::EIO);
        for hop in 0..HOPS_MAX {
            let outcome = self.send(ctx, &at, open.as_deref(), request.clone()).await;
            let moved = match (&outcome, stat_of(&outcome)) {
                (_, Some(stat)) if self.moves.is_left_behind(stat, open.as_deref()) => {
                    let now = self.moves.lives_at(ctx, gfid).await;
                    if matches!(&now, Ok(Some(now)) if Arc::ptr_eq(now, &at)) {
                        let is_other = match &open {
                            Some(open) => open.renew(&at).await,
                            None => hop == 0,
                        };
                        if is_other {
                            continue;
                        }
                        // The lookup found the file only because a brick of this subvolume has missed its removal.
                        return self.finish(ctx, gfid, &at, &request, outcome);
                    }
                    self.moves.keep_link(ctx, gfid, &at, stat, &request).await;
                    leave_nameless_inode(&at, open.as_deref(), stat, now)?
                }
                (_, Some(stat)) if linkto::may_be_link(stat) => self.pass_link(ctx, gfid, &at, stat, &request).await?,
                (Ok(reply), Some(stat)) if linkto::phase(stat) == Phase::Copying => {
                    self.heed_copy(ctx, &at, open.as_deref(), &request, (reply, stat)).await?;
                    None
                }
                (Err(failure), _) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE | Errno::EBADF) => {
                    self.moves.moved_away(ctx, gfid, &at).await?
                }
                // A link file gives no rights.
                (Err(Failure { errno: Errno::EACCES, .. }), _) => self.moves.new_home(ctx, gfid, &at).await?,
                _ => None,
            };
            match moved {
                Some(target) if !Arc::ptr_eq(&target, &at) => {
                    self.memories.inodes.insert(gfid, Location::File(Arc::clone(&target)));
                    if let Some(open) = &open {
                        open.leave(&at);
                    }
                    at = target;
                    last = outcome.err().unwrap_or(last);
                }
                _ => {
                    open.inspect(|open| open.note_home(&at));
                    return self.finish(ctx, gfid, &at, &request, outcome);
                }
            }
        }
        Err(last)
    }

    /// Does what a running move requires after a request has succeeded at its source `at`.
    async fn heed_copy(
        &self,
        ctx: &Context,
        at: &Arc<Subvol>,
        open: Option<&OpenFd>,
        request: &Request,
        (reply, stat): (&Reply, &Iatt),
    ) -> Outcome<()> {
        let gfid = request.gfid().ok_or(Errno::ENOSYS)?;
        if !is_repeated(request) {
            self.moves.keep_marks(ctx, gfid, at, reply, request).await;
            return self.moves.set_owner_at_copy(ctx, at, stat, request).await;
        }
        self.repeat_at_target(ctx, gfid, at, for_target(request, open, reply)).await
    }

    /// Returns the subvolume where a request must be repeated, if `at` has answered it from a link file.
    async fn pass_link(
        &self,
        ctx: &Context,
        gfid: Gfid,
        at: &Arc<Subvol>,
        stat: &Iatt,
        request: &Request,
    ) -> Outcome<Option<Arc<Subvol>>> {
        let target = match self.moves.link_target(ctx, gfid, at).await? {
            // The copy that has answered may have missed the xattr.
            None => self.moves.moved_away(ctx, gfid, at).await?,
            named => named,
        };
        if target.is_some() {
            self.moves.keep_link(ctx, gfid, at, stat, request).await;
        }
        Ok(target)
    }

    pub(super) async fn send(
        &self,
        ctx: &Context,
        at: &Arc<Subvol>,
        open: Option<&OpenFd>,
        mut request: Request,
    ) -> Outcome<Reply> {
        if let Some(open) = open {
            let fd = open.at(at).await?;
            if let Some(place) = request.fd_mut() {
                *place = fd;
            }
        }
        if asks_for_stat(&request) {
            request.xdata_mut().get_or_insert_with(Dict::new).set(keys::IATT_IN_XATTR, Value::Int(1));
        }
        if matches!(request.effect(), Effect::Marks) {
            request.xdata_mut().get_or_insert_with(Dict::new).set(keys::MODE_IN_XATTR, Value::Int(1));
            return at.call(ctx, request).await.map(with_stat_of_mode);
        }
        at.call(ctx, request).await
    }

    /// Prepares a reply for the caller: hides the marks of a move and this layer's xattrs, and registers a new fd.
    pub(crate) fn finish(
        &self,
        ctx: &Context,
        gfid: Gfid,
        at: &Arc<Subvol>,
        request: &Request,
        outcome: Outcome<Reply>,
    ) -> Outcome<Reply> {
        let mut reply = outcome?;
        // The reply is the source's, and says nothing of a sync at the target of a move.
        if let Reply::WriteReply(reply) = &mut reply {
            reply.is_synced &= linkto::phase(&reply.post) == Phase::Resting;
        }
        // A change of owner may have left one of the two marks.
        if let Reply::ChangeReply(change) = &mut reply
            && linkto::phase(&change.pre) == Phase::Copying
            && mode_set_by(request).is_none()
        {
            change.post.mode &= !linkto::COPYING_MARKS;
        }
        for stat in stats_of(&mut reply) {
            linkto::strip(stat);
        }
        match (&mut reply, request) {
            (Reply::OpenReply(reply), Request::Open(open)) => {
                let opened =
                    Opened { ctx, gfid, flags: open.flags, is_dir: false, at: vec![(Arc::clone(at), reply.fd)] };
                reply.fd = self.fds.register(opened);
            }
            (_, Request::Fgetxattr(_) | Request::Getxattr(_)) => single::hide_own_keys(ctx, &mut reply),
            _ => {}
        }
        if let Some(xdata) = reply.xdata_mut() {
            xdata.remove(keys::IATT_IN_XATTR);
        }
        Ok(reply)
    }

    /// Repeats a change at the target of a running move. A missing target is no error: the move was abandoned.
    async fn repeat_at_target(&self, ctx: &Context, gfid: Gfid, at: &Arc<Subvol>, mut request: Request) -> Outcome<()> {
        let Some(target) = self.moves.link_target(ctx, gfid, at).await? else { return Ok(()) };
        if Arc::ptr_eq(&target, at) {
            return Ok(());
        }
        if is_content(&request) {
            request.xdata_mut().get_or_insert_with(Dict::new).set(PROTECT_WRITES, Value::Int(1));
        }
        // The copy gets the file's xattrs at some moment of the move, so it may have this one or lack it.
        if let Request::Setxattr(Setxattr { flags, .. }) | Request::Fsetxattr(Fsetxattr { flags, .. }) = &mut request {
            *flags = 0;
        }
        // As root: the copy has the mode of a link file, which the caller could not change. The change of the file itself
        // was permitted.
        match self.send(&internal(ctx), &target, None, request).await {
            Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE | Errno::ENODATA) => Ok(()),
            Err(failure) => Err(failure),
            Ok(_) => Ok(()),
        }
    }

    /// Copies between two files of one subvolume. Otherwise fails with EXDEV, and the application reads and writes
    /// instead.
    pub(crate) async fn copy_file_range(&self, ctx: &Context, request: CopyFileRange) -> Outcome<Reply> {
        let (Location::File(source), Location::File(target)) = (
            self.lookups.whereabouts(ctx, request.gfid_in).await?,
            self.lookups.whereabouts(ctx, request.gfid_out).await?,
        ) else {
            return Err(Errno::EISDIR.into());
        };
        let from = self.fds.get(ctx, request.gfid_in, request.fd_in, false)?;
        let into = self.fds.get(ctx, request.gfid_out, request.fd_out, false)?;
        if !Arc::ptr_eq(&source, &target) {
            return Err(Errno::EXDEV.into());
        }
        for gfid in [request.gfid_in, request.gfid_out] {
            let stat = match look_at(&internal(ctx), &source, gfid).await {
                // Only its fd finds a removed file. After EXDEV the caller reads and writes.
                Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => {
                    return Err(Errno::EXDEV.into());
                }
                found => found?.stat,
            };
            // This fop does not follow a moving file.
            if linkto::phase(&stat) != Phase::Resting {
                return Err(Errno::EXDEV.into());
            }
        }
        let mut request = request;
        if let Some(from) = from {
            request.fd_in = from.at(&source).await?;
        }
        if let Some(into) = into {
            request.fd_out = into.at(&target).await?;
        }
        let reply = match target.fop(ctx, request).await {
            Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => return Err(Errno::EXDEV.into()),
            copied => copied?,
        };
        // A move may have begun since, or an fd may lead to what an earlier one has left.
        if [&reply.stat, &reply.post].into_iter().any(|stat| linkto::phase(stat) != Phase::Resting) {
            return Err(Errno::EXDEV.into());
        }
        Ok(reply.into())
    }

    /// Sends a fop to a file's subvolume, or to a directory's keeper.
    pub(crate) async fn on_any(&self, ctx: &Context, gfid: Gfid, request: Request) -> Outcome<Reply> {
        match self.lookups.whereabouts(ctx, gfid).await? {
            Location::File(_) => self.call(ctx, request).await,
            Location::Dir(_) => self.on_directory_as_file(ctx, gfid, request).await,
        }
    }

    /// Sends a file fop that names a directory to the directory's keeper. Fops that do not touch contents work there.
    pub(crate) async fn on_directory_as_file(&self, ctx: &Context, gfid: Gfid, mut request: Request) -> Outcome<Reply> {
        let dir = self.directories.get(ctx, gfid).await?;
        let at = dir.set.get(keeper(&dir)?);
        if let Some(fd) = request.fd()
            && let Some(open) = self.fds.get(ctx, gfid, fd, true)?
        {
            let fd = open.at(at).await?;
            if let Some(place) = request.fd_mut() {
                *place = fd;
            }
        }
        let mut reply = at.call(ctx, request).await?;
        single::hide_own_keys(ctx, &mut reply);
        Ok(reply)
    }
}

/// The inode of `stat` has no name at `at` any more, and `now` says where the file has one. Notes that in the open file, and
/// returns the subvolume where the request must be repeated.
fn leave_nameless_inode(
    at: &Arc<Subvol>,
    open: Option<&OpenFd>,
    stat: &Iatt,
    now: Outcome<Option<Arc<Subvol>>>,
) -> Outcome<Option<Arc<Subvol>>> {
    match (open, &now) {
        (Some(open), Ok(None)) => open.is_nameless.store(true, Ordering::Relaxed),
        (Some(open), Ok(Some(_))) => {
            cov_mark::hit!(open_file_has_left_its_brick);
            open.leave(at);
        }
        _ => {}
    }
    match now {
        Ok(now) => Ok(now),
        // The file is on a subvolume that does not answer.
        Err(failure) if linkto::may_be_link(stat) => {
            cov_mark::hit!(file_has_left_for_a_silent_brick);
            Err(failure)
        }
        Err(_) => Ok(None),
    }
}

/// Whether a change must be made at both ends of a copy.
const fn is_repeated(request: &Request) -> bool {
    is_content(request)
        || matches!(request.effect(), Effect::Xattrs | Effect::Marks)
        || matches!(request, Request::Fsync(_))
}

/// Whether the request changes the contents of one file. COPY_FILE_RANGE uses two files and is handled separately.
const fn is_content(request: &Request) -> bool {
    matches!(request.kind().effect(), Effect::Contents) && !matches!(request, Request::CopyFileRange(_))
}

/// The request that repeats a change at the target of a move. It has the anonymous fd: one that was opened there would
/// still lead to the removed copy of a move that has been given up and begun again, and a squashed root can open none.
fn for_target(request: &Request, open: Option<&OpenFd>, reply: &Reply) -> Request {
    let mut request = request.clone();
    request.fd_mut().into_iter().for_each(|fd| *fd = Fd::ANONYMOUS);
    if let (Request::Write(write), Reply::WriteReply(done), Some(open)) = (&mut request, reply, open) {
        write.flags |= open.sync_flags();
        // The mover may have copied the data already, so a second append would duplicate it.
        if open.appends() {
            write.offset = done.post.size.saturating_sub(done.written.into());
        }
    }
    request
}

/// Whether the request must ask in its xdata for the attributes that show the phase of a move: its reply has none.
const fn asks_for_stat(request: &Request) -> bool {
    matches!(request.effect(), Effect::Xattrs)
        || matches!(request, Request::Getxattr(_) | Request::Fgetxattr(_) | Request::Seek(_))
}

/// Gives the reply to an XATTROP attributes that show the phase of a move. Bricks return the mode alone there.
fn with_stat_of_mode(mut reply: Reply) -> Reply {
    if let Some(xdata) = reply.xdata_mut()
        && let Some(mode) = xdata.remove(keys::MODE_IN_XATTR).and_then(|mode| u32::try_from(mode.as_i64()?).ok())
    {
        xdata.set(keys::IATT_IN_XATTR, Value::Iatt(Box::new(Iatt { mode, nlink: 1, ..Iatt::default() })));
    }
    reply
}

fn stats_of(reply: &mut Reply) -> Vec<&mut Iatt> {
    match reply {
        Reply::StatReply(r) => vec![&mut r.stat],
        Reply::ReadReply(r) => vec![&mut r.stat],
        Reply::WriteReply(r) => vec![&mut r.pre, &mut r.post],
        Reply::ChangeReply(r) => vec![&mut r.pre, &mut r.post],
        Reply::ReadlinkReply(r) => vec![&mut r.stat],
        _ => Vec::new(),
    }
}
