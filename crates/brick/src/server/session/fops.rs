//! A connection's fops: decodes calls, keeps fd numbers, passes requests down, encodes answers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use mortar_logic::protection::Protection;
use mortar_logic::replicate::roster::UnknownCopies;
use mortar_observe::metrics::Operations;
use mortar_rpc::server::{IncomingCall, Response, Room};
use mortar_types::fop::{AckReply, DictReply, Fgetxattr, Fsetxattr, Getxattr, Ipc};
use mortar_types::{
    Belief, Context, Dict, Effect, Errno, Fd, FopKind, Fops, Gfid, Outcome, Reply, Request, Value, keys,
};
use mortar_wire::fop;
use mortar_wire::xdr::Writer;

use super::{ClientSession, release};
use crate::server::fds::StoreFd;
use crate::server::file_usage::Use;
use crate::server::handshake::AdmittedClient;
use crate::server::moves::MoveStep;
use crate::server::sequence::perform_all;
use crate::server::{Root, connection_name, outdated};

/// A number that real clients sent in the past; a real brick answers that it does not understand the call.
const COMPOUND: u32 = 49;

impl ClientSession {
    pub(super) async fn fop(&self, call: IncomingCall) -> Response {
        let number = call.procedure.number;
        let kind = match (FopKind::from_number(number), number) {
            (Some(kind), _) => kind,
            (None, 0) => return Response::success(bytes::BytesMut::new()),
            (None, COMPOUND) => return Response::GarbageArgs,
            (None, _) => return Response::ProcUnavail,
        };
        let Some(bound) = self.bound() else {
            // As a real brick: RELEASE gets no answer, everything else is garbage.
            return match kind {
                FopKind::Release | FopKind::Releasedir => Response::NoReply,
                _ => Response::GarbageArgs,
            };
        };
        let mut ctx = call.context;
        if ctx.pid.is_application() {
            self.application_asked.store(self.brick.age_ms() + 1, Ordering::Relaxed);
        }
        let Ok(mut request) = fop::decode_request(kind, call.body) else {
            return Response::GarbageArgs;
        };
        let is_traced = request.xdata_mut().as_mut().is_some_and(|xdata| xdata.remove(keys::TRACE).is_some());
        let traced_from = is_traced.then(Instant::now);
        if let Some(belief) = request.xdata_mut().as_mut().and_then(|xdata| xdata.remove(keys::BELIEF)) {
            let Some(belief) = Belief::decode(&belief) else { return Response::GarbageArgs };
            ctx.belief = belief;
        }
        ctx.is_stranger = !bound.trusted;
        ctx.overrides_mode =
            request.xdata_mut().as_mut().is_some_and(|xdata| xdata.remove(keys::OVERRIDES_MODE).is_some());
        // A host with limited rights gets no exception: the brick of a piece cannot check them at the base.
        let may_keep_pieces = ctx.uid == 0 && bound.limits.is_none();
        self.brick.identify(&mut ctx, bound.limits.as_deref()).await;
        let is_one_way = kind == FopKind::Ipc && request.xdata().is_some_and(|xdata| xdata.contains(keys::NO_REPLY));
        let on_disk_us = AtomicU64::new(0);
        let root = (may_keep_pieces && ctx.uid != 0).then(|| Context { uid: 0, gid: 0, ..ctx.clone() });
        let count = |request| self.count(&bound, &ctx, root.as_ref(), request, &on_disk_us);
        let mut outcome = perform_all(request, count).await;
        if is_one_way {
            return Response::NoReply;
        }
        if let Some(began) = traced_from {
            tell_times(&mut outcome, began, on_disk_us.into_inner());
        }
        let mut out = Writer::with_capacity(512);
        let payload = fop::encode_reply(kind, &outcome, &mut out);
        Response::Success { head: out.into_inner(), payload }
    }

    /// Performs a request and counts it. Adds the time that it took to `on_disk_us`, except for lock requests, which
    /// wait for other clients.
    async fn count(
        &self,
        bound: &AdmittedClient,
        ctx: &Context,
        root: Option<&Context>,
        request: Request,
        on_disk_us: &AtomicU64,
    ) -> Outcome<Reply> {
        let (kind, use_of_file) = (request.kind(), Use::of(&request));
        let is_led = request.xdata().is_some_and(|xdata| xdata.contains(keys::LEAD));
        let began = Operations::begin();
        let outcome = self.perform(bound, ctx, root, request).await;
        // A lead may report another brick's error, and the view of a deleted snapshot answers EIO.
        let took = self.brick.counters.count(kind, !is_led && bound.view.is_none(), began, &outcome);
        if !is_lock(kind) {
            on_disk_us.fetch_add(u64::try_from(took.as_micros()).unwrap_or(0), Ordering::Relaxed);
        }
        if let (Some(use_of_file), Ok(reply), true) = (use_of_file, &outcome, began.is_some()) {
            if let Use::Write(_, bytes) = use_of_file {
                self.brick.counters.written(bytes);
            }
            self.brick.files.count(use_of_file, reply, took);
        }
        outcome
    }

    /// `root`: the caller for the upkeep of pieces, if `ctx` is a squashed root.
    async fn perform(
        &self,
        bound: &AdmittedClient,
        ctx: &Context,
        root: Option<&Context>,
        mut request: Request,
    ) -> Outcome<Reply> {
        if let Some(view) = &bound.view {
            return Box::pin(read_view(&**view, bound.root, ctx, request)).await;
        }
        if let Some(reply) = self.answer_here(&request) {
            return Ok(reply);
        }
        if let (true, Request::Read(read)) = (bound.trusted, &request)
            && read.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::UNCHECKED))
        {
            // The layers above the store would recall what clients have answered early, and one of those may be waiting.
            return Ok(Box::pin(self.brick.stack.store.read_unchecked(read.clone())).await?.into());
        }
        if request.effect().is_change() && request.effect() != Effect::Marks {
            self.changes.fetch_add(1, Ordering::SeqCst);
        }
        let protection = match self.brick.stack.store.is_closed() {
            true if bound.enters_closed => Protection::None,
            true => Protection::ReadOnly,
            false if ctx.is_internal() => Protection::None,
            false => self.brick.options().protection,
        };
        if protection.refuses(&request) {
            return Err(Errno::EROFS.into());
        }
        let must_be_new = protection.must_be_new(&mut request);
        if !bound.root.is_whole() {
            if bound.root.is_left_by(&request) {
                return Err(Errno::ENODATA.into());
            }
            bound.root.enter(&mut request);
        }
        let anonymous = match self.enter_fds(&mut request) {
            Ok(anonymous) => anonymous,
            Err(UnknownFd::Closed) => return Ok(AckReply { xdata: None }.into()),
            Err(UnknownFd::Unknown(errno)) => return Err(errno.into()),
        };
        check_gfids(&mut request)?;
        if let (Some(_), Some(xdata)) = (root, request.xdata_mut()) {
            // Neither the store nor root's own kernel checks the permission for contents that come with attributes.
            xdata.remove(keys::CONTENT);
        }
        let ctx = match root {
            Some(root) if crate::squash::is_upkeep_of_pieces(&self.brick.stack.store, &request) => root,
            _ => ctx,
        };
        if let Some(limits) = &bound.limits {
            limits.check(&self.brick.stack.store, ctx, &mut request).await?;
        }
        if request.xdata_mut().as_mut().is_some_and(|xdata| xdata.remove(keys::LEAD).is_some()) {
            return self.lead_change(bound, ctx, request).await;
        }
        let opened = opened_gfid(&request);
        let open_flags = if let Request::Open(open) = &request { Some(open.flags) } else { None };
        let is_dir = matches!(request, Request::Opendir(_));
        let listed = listed_gfid(&request);
        let taken = match &request {
            Request::Read(read) if Room::is_large(read.size as usize) => {
                Some(self.brick.room.clone().take(read.size as usize).await)
            }
            _ => None,
        };
        let mut outcome = self.pass_down(bound, ctx, request).await;
        match &mut outcome {
            Ok(reply) => {
                if let (Some(taken), Reply::ReadReply(read)) = (taken, &mut *reply) {
                    read.data = taken.hold(std::mem::take(&mut read.data));
                }
                self.leave_fds(ctx, opened, is_dir, reply).await?;
                if let Some(limits) = &bound.limits {
                    limits.learn(opened.zip(open_flags), reply);
                }
                if !bound.root.is_whole() {
                    bound.root.leave(listed, reply);
                }
            }
            // An anonymous fd is found by a nameless lookup, which says ENOENT.
            Err(failure) if anonymous && failure.errno == Errno::ESTALE => failure.errno = Errno::ENOENT,
            Err(failure) if must_be_new && failure.errno == Errno::EEXIST => failure.errno = Errno::EROFS,
            Err(_) => {}
        }
        outcome
    }

    /// Passes a request to the layers, and makes up for what its client does not know.
    async fn pass_down(&self, bound: &AdmittedClient, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        if bound.is_glusterfs && request.kind() == FopKind::Lookup {
            self.supersede_earlier_graphs();
        }
        if let (true, Request::Statfs(statfs)) = (bound.is_glusterfs, &mut request)
            && !statfs.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::IGNORE_DEEM_STATFS))
        {
            statfs.xdata.get_or_insert_default().set(keys::DEEM_STATFS, mortar_types::Value::Int(1));
        }
        // What mounts have answered early in a directory is part of its size, and a limit could not refuse it later.
        let _no_early_answers = match &request {
            Request::Rename(rename) if self.brick.stack.store.enters_limit(rename) => {
                Some(Box::pin(self.brick.stack.upcall.change_rules()).await)
            }
            _ => None,
        };
        let top = &*self.brick.stack.top;
        let step = MoveStep::of(ctx, &request);
        let outcome = match (request, self.unknown_copies()) {
            (Request::Lk(lk), _) if bound.is_glusterfs => Box::pin(self.lock_for_glusterfs(ctx, lk)).await,
            (request, Some(unknown)) => Box::pin(outdated::perform(top, &unknown, ctx, request)).await,
            (request, None) => top.call(ctx, request).await,
        };
        if let Some(step) = step.and_then(|step| step.after(&outcome)) {
            self.brick.moves.note(step, |gfid| self.brick.stack.locks.is_in_handover(gfid));
        }
        outcome
    }

    /// Answers the requests that no layer below sees.
    fn answer_here(&self, request: &Request) -> Option<Reply> {
        let number = match request {
            Request::Getxattr(Getxattr { name: Some(name), .. }) if name == keys::APPLICATION_IDLE => {
                return Some(self.application_idle());
            }
            Request::Fgetxattr(Fgetxattr { fd, name: Some(name), .. }) if name == keys::LOCKINFO => {
                return Some(self.lockinfo(*fd));
            }
            Request::Fsetxattr(Fsetxattr { fd, dict: Some(xattrs), .. }) if xattrs.keys().eq([keys::LOCKINFO]) => {
                return Some(self.take_locks(*fd, xattrs));
            }
            Request::Ipc(Ipc { op: keys::IPC_ROSTER, xdata }) => {
                *self.roster.write() = xdata.as_ref().and_then(outdated::told_roster);
                None
            }
            Request::Ipc(Ipc { op: keys::IPC_NEWEST_BRICK, .. }) => self.brick.options().newest_brick,
            Request::Ipc(Ipc { op: keys::IPC_BRICKS_DIGEST, .. }) => self.brick.options().bricks_digest,
            _ => return None,
        };
        Some(AckReply::with_answers(number.into_iter().flat_map(u32::to_be_bytes)).into())
    }

    fn unknown_copies(&self) -> Option<UnknownCopies> {
        self.brick.options().roster.as_ref()?.unknown_to(self.roster.read().as_ref()?)
    }

    /// Answers [`keys::APPLICATION_IDLE`].
    fn application_idle(&self) -> Reply {
        let value = Value::str(self.brick.application_idle_ms().to_string());
        let dict = Some(Dict::new().with(keys::APPLICATION_IDLE, value));
        DictReply { len: 1, dict, xdata: None }.into()
    }

    /// Makes the client's change on all copies of the brick's replica set ([`keys::LEAD`]).
    async fn lead_change(&self, bound: &AdmittedClient, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let xdata = request.xdata_mut().get_or_insert_default();
        xdata.set(
            keys::AUTHOR,
            Value::str(connection_name::context(&bound.process_uuid).unwrap_or_default().to_owned()),
        );
        let mut reply = self.brick.lead_role.get().ok_or(Errno::EOPNOTSUPP)?.lead(ctx, request).await?;
        if let Some(limits) = &bound.limits {
            limits.learn(None, &reply);
        }
        if !bound.root.is_whole() {
            bound.root.leave(None, &mut reply);
        }
        Ok(reply)
    }

    /// Replaces the client's fd numbers by the store's. Returns whether the request uses the anonymous fd.
    fn enter_fds(&self, request: &mut Request) -> Result<bool, UnknownFd> {
        let is_release = matches!(request, Request::Release(_) | Request::Releasedir(_));
        let mut anonymous = false;
        for (fd, gfid) in request.fds_mut().into_iter().flatten() {
            if fd.is_anonymous() {
                anonymous = true;
                continue;
            }
            let open = if is_release { self.fds.lock().remove(*fd) } else { self.fds.lock().get(*fd) };
            match open {
                Some(open) => {
                    *fd = open.fd;
                    *gfid = open.gfid;
                }
                None if is_release => return Err(UnknownFd::Closed),
                // GlusterFS's brick fails with errno 0 for fd -1.
                None if *fd == Fd(-1) => return Err(UnknownFd::Unknown(Errno(0))),
                None => return Err(UnknownFd::Unknown(Errno::EBADF)),
            }
        }
        Ok(anonymous)
    }

    /// Gives a newly opened file its number.
    async fn leave_fds(&self, ctx: &Context, opened: Option<Gfid>, is_dir: bool, reply: &mut Reply) -> Outcome<()> {
        let (fd, gfid) = match (reply, opened) {
            (Reply::OpenReply(reply), Some(gfid)) => (&mut reply.fd, gfid),
            (Reply::CreateReply(reply), _) => {
                let gfid = reply.stat.gfid;
                (&mut reply.fd, gfid)
            }
            _ => return Ok(()),
        };
        let open = StoreFd { fd: *fd, gfid, is_dir };
        let inserted = self.fds.lock().insert(open);
        match inserted {
            Ok(number) => *fd = number,
            Err(errno) => {
                release(&self.brick, ctx, open).await;
                return Err(errno.into());
            }
        }
        Ok(())
    }
}

/// An fd number that the client was not given.
enum UnknownFd {
    /// The request releases the fd: GlusterFS's brick answers with success.
    Closed,
    Unknown(Errno),
}

/// Whether the fop is a lock request, whose duration is the time that other clients hold the lock.
const fn is_lock(kind: FopKind) -> bool {
    use FopKind as K;
    matches!(kind, K::Lk | K::Inodelk | K::Finodelk | K::Entrylk | K::Fentrylk)
}

/// Answers [`keys::TRACE`].
fn tell_times(outcome: &mut Outcome<Reply>, began: Instant, on_disk_us: u64) {
    let half = |us: u64| us.min(u64::from(u32::MAX));
    let took_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
    let xdata = match outcome {
        Ok(reply) => reply.xdata_mut(),
        Err(failure) => &mut failure.xdata,
    };
    xdata.get_or_insert_default().set(keys::TRACE, Value::Uint(half(on_disk_us) << 32 | half(took_us)));
}

/// The zero gfid names nothing; only LOOKUP may leave out one of its two gfids.
fn check_gfids(request: &mut Request) -> Result<(), Errno> {
    if let Request::Lookup(lookup) = request {
        let missing = if lookup.name.is_empty() { lookup.gfid.is_null() } else { lookup.parent.is_null() };
        return if missing { Err(Errno::EINVAL) } else { Ok(()) };
    }
    let mut is_missing = false;
    request.for_each_gfid(|gfid| is_missing |= gfid.is_null());
    if is_missing { Err(Errno::EINVAL) } else { Ok(()) }
}

async fn read_view(view: &dyn Fops, root: Root, ctx: &Context, mut request: Request) -> Outcome<Reply> {
    check_gfids(&mut request)?;
    if root.is_whole() {
        return view.call(ctx, request).await;
    }
    if root.is_left_by(&request) {
        return Err(Errno::ENODATA.into());
    }
    root.enter(&mut request);
    let listed = listed_gfid(&request);
    let mut reply = view.call(ctx, request).await?;
    root.leave(listed, &mut reply);
    Ok(reply)
}

fn listed_gfid(request: &Request) -> Option<Gfid> {
    request.gfid().filter(|_| matches!(request, Request::Readdir(_) | Request::Readdirp(_)))
}

fn opened_gfid(request: &Request) -> Option<Gfid> {
    match request {
        Request::Open(r) => Some(r.gfid),
        Request::Opendir(r) => Some(r.gfid),
        _ => None,
    }
}
