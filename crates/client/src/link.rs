//! One connection to the brick, after its handshake.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use mortar_observe::trace;
use mortar_rpc::client::ClientConnection;
use mortar_rpc::{AuthKind, Procedure};
use mortar_types::fop::{Ipc, Read, ReadReply, Stat};
use mortar_types::{
    Abilities, Belief, Context, Dict, Errno, Exclusivity, Fop, FopKind, Moment, Outcome, Reply, Request, Value, keys,
};
use mortar_wire::fop::{decode_reply, encode_request};
use mortar_wire::programs;
use mortar_wire::xdr::Writer;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore};

use crate::connect::Ready;
use crate::evictions::{Eviction, Losses};
use crate::fds::Generation;
use crate::options::Options;
use crate::own_brick::OwnBrick;
use crate::sole::{self, SoleStatus};

/// The initial size of the buffer for a request. A request without data fits in it.
const HEAD_BYTES: usize = 512;

/// The most calls in flight, not counting those that may wait for other clients. A brick stops reading from a
/// connection at 64 (`rpc.outstanding-rpc-limit`), and an unread ping would make it look dead.
const CALLS_MAX: usize = 56;

/// How often a request is sent at most if evictions refuse it. Each eviction needs another second of silence.
const SENT_MAX: u32 = 8;

/// The evictions and losses that a connection reports with its requests.
pub(super) struct EvictionState {
    pub(super) eviction: Arc<Eviction>,
    pub(super) losses: Arc<Losses>,
    /// Whether this layer resends a request that an eviction refused. Not if a layer above takes locks for its changes,
    /// because that layer must lock again first.
    pub(super) resends: bool,
    /// See [`keys::LOCK_SAW_RESTART`].
    pub(super) saw_restart: bool,
}

/// A connection whose SETVOLUME succeeded.
pub(super) struct Link {
    pub(super) connection: Arc<ClientConnection>,
    pub(super) generation: Generation,
    pub(super) endpoint: String,
    pub(super) abilities: Abilities,
    /// The brick takes credentials with any number of groups.
    many_groups: bool,
    /// The brick reports how long it worked on a traced call.
    traces: bool,
    /// `HOST:PATH`, for traces.
    brick: String,
    /// [`Options::reconnects`] when the connection was begun.
    reconnects: u64,
    /// Notified when another connection is to take the place of this one.
    pub(super) renewal: Notify,
    slots: Semaphore,
    pub(super) standing: SoleStatus,
    pub(super) touch: EvictionState,
    pub(super) began: Moment,
    /// The brick's directory, once it is known to be on this machine.
    own_brick: OnceLock<Arc<OwnBrick>>,
}

/// Whether the error may mean that only the inode's owner may make the request.
const fn is_for_owner(request: &Request, errno: Errno) -> bool {
    let sets_attributes = matches!(request, Request::Setattr(_) | Request::Fsetattr(_)) || changes_xattrs(request);
    matches!((errno, sets_attributes), (Errno::EACCES, _) | (Errno::EPERM, true))
}

const fn changes_xattrs(request: &Request) -> bool {
    matches!(request, Request::Setxattr(_) | Request::Fsetxattr(_) | Request::Removexattr(_) | Request::Fremovexattr(_))
}

impl Link {
    pub(super) fn new(ready: Ready, generation: Generation, brick: String, touch: EvictionState) -> Self {
        let Ready { connection, endpoint, abilities, many_groups, traces, reconnects, .. } = ready;
        let slots = Semaphore::new(CALLS_MAX);
        Self {
            connection,
            generation,
            endpoint,
            abilities,
            many_groups,
            traces,
            brick,
            reconnects,
            renewal: Notify::new(),
            slots,
            standing: SoleStatus::default(),
            touch,
            began: Moment::now(),
            own_brick: OnceLock::new(),
        }
    }

    /// Whether the brick has proved a key that `options` do not expect.
    pub(super) fn is_distrusted(&self, options: &Options) -> bool {
        let Some(expected) = options.keys().and_then(|tls| tls.servers.as_ref()) else { return false };
        let proved = self.connection.server_keys();
        !proved.is_empty()
            && !proved.iter().any(|key| expected.contains(key) || options.former_server_keys.contains(key))
    }

    /// Whether the connection lacks the keys that `options` have, or was made with keys that are about to end.
    pub(super) fn awaits_keys(&self, options: &Options) -> bool {
        let Some(tls) = options.keys() else { return false };
        match self.connection.server_key() {
            Some(_) => self.reconnects != options.reconnects,
            None => !(tls.unless_local && self.connection.is_local()),
        }
    }

    /// Sends a request as it is (fds are the connection's) and decodes its reply.
    pub(super) async fn call(&self, ctx: &Context, request: &Request) -> Outcome<Reply> {
        match self.call_as(ctx, request).await {
            Err(failure) if ctx.uid == 0 && !ctx.is_root_user && is_for_owner(request, failure.errno) => {
                Box::pin(self.call_as_owner(ctx, request)).await.unwrap_or(Err(failure))
            }
            outcome => outcome,
        }
    }

    /// Repeats a step of the client's own as the owner of its file or directory, because the brick squashes root. Such steps
    /// open files again, look names up, clear set-id bits and repeat changes at the target of a move, for
    /// users whose rights have been checked. `None` if there is no other owner.
    async fn call_as_owner(&self, ctx: &Context, request: &Request) -> Option<Outcome<Reply>> {
        let gfid = match (request, request.made_and_removed()) {
            (Request::Lookup(lookup), _) if !lookup.name.is_empty() => lookup.parent,
            (_, (Some((parent, _)), _) | (_, Some((parent, _)))) => parent,
            _ => request.gfid()?,
        };
        let stat = match self.call_as(ctx, &Stat { gfid, xdata: None }.into()).await {
            Ok(Reply::StatReply(reply)) if (reply.stat.uid, reply.stat.gid) != (0, 0) => reply.stat,
            Err(failure) if failure.errno == Errno::ENOTCONN => return Some(Err(failure)),
            _ => return None,
        };
        let mut request = request.clone();
        if matches!(request, Request::Open(_) | Request::Opendir(_) | Request::Lookup(_) | Request::Truncate(_))
            || changes_xattrs(&request)
        {
            request.xdata_mut().get_or_insert_default().set(keys::OVERRIDES_MODE, Value::Uint(1));
        }
        Some(self.call_as(&Context { uid: stat.uid, gid: stat.gid, ..ctx.clone() }, &request).await)
    }

    async fn call_as(&self, ctx: &Context, request: &Request) -> Outcome<Reply> {
        let own_brick = self.own_brick.get();
        let asked = own_brick.and_then(|own| own.ask(request));
        let mut outcome = self.send_or_trace(ctx, request).await;
        let is_evicted =
            |outcome: &Outcome<Reply>| outcome.as_ref().is_err_and(|failure| failure.errno == Belief::EVICTED);
        for _ in 1..SENT_MAX {
            if !self.touch.resends || !is_evicted(&outcome) {
                break;
            }
            // The eviction's recall arrived before the refusal, so this attempt carries the new eviction.
            outcome = self.send_or_trace(ctx, request).await;
        }
        if let (Some(own), Some(asked), Ok(_)) = (own_brick, asked, &outcome) {
            own.answered(asked);
        }
        if let Ok(reply) = &outcome
            && reply.xdata().is_some_and(|xdata| xdata.contains(keys::USED_SPARE_ROOM))
        {
            // The brick has no space for more early answers. Stop them until it is asked again.
            self.standing.recalled();
        }
        outcome
    }

    async fn send_or_trace(&self, ctx: &Context, request: &Request) -> Outcome<Reply> {
        if ctx.trace.is_traced() { self.traced(ctx, request.clone()).await } else { self.send(ctx, request).await }
    }

    /// Where this client is the sole client, as the brick last reported. Asks again in the background when that is due.
    pub(super) fn sole(self: &Arc<Self>) -> Exclusivity {
        if !self.abilities.promises {
            return Exclusivity::Nowhere;
        }
        let asked = tokio::time::Instant::now();
        let (sole, ask) = self.standing.look(asked);
        if let (Some(recalls), Ok(runtime)) = (ask, Handle::try_current()) {
            let link = Arc::clone(self);
            runtime.spawn(async move {
                let outcome = link.call(&Context::default(), &sole::question()).await;
                link.standing.learn(sole::answer(&outcome), asked, recalls);
            });
        }
        sole
    }

    /// Enables direct reads. Call it only once this connection delivers recalls.
    pub(super) fn set_own_brick(&self, own: OwnBrick) {
        self.own_brick.get_or_init(|| Arc::new(own));
    }

    pub(super) fn own_brick(&self) -> Option<&Arc<OwnBrick>> {
        self.own_brick.get()
    }

    /// Reads directly from the brick's file; `None` if the brick must be asked.
    pub(super) async fn read_here(&self, ctx: &Context, request: &Read, keeps_times: bool) -> Option<ReadReply> {
        // A read with a timestamp updates the access time, which only the brick can do.
        let own = self.own_brick.get().filter(|_| ctx.time.is_none())?;
        let began = ctx.trace.is_traced().then(Instant::now);
        let reply = own.read(request, keeps_times).await?;
        if let Some(began) = began {
            trace::called(ctx.trace, &self.brick, FopKind::Read.label(), began, None);
        }
        Some(reply)
    }

    /// Sends a request and records where its time went, for `mortar trace`.
    async fn traced(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        if self.traces {
            request.xdata_mut().get_or_insert_default().set(keys::TRACE, Value::Int(1));
        }
        let began = Instant::now();
        let mut outcome = self.send(ctx, &request).await;
        let xdata = match &mut outcome {
            Ok(reply) => reply.xdata_mut().as_mut(),
            Err(failure) => failure.xdata.as_mut(),
        };
        let times = xdata.and_then(|xdata| xdata.remove(keys::TRACE)).and_then(|times| times.as_u64());
        let times = times.map(|times| (times & u64::from(u32::MAX), times >> 32));
        trace::called(ctx.trace, &self.brick, request.kind().label(), began, times);
        outcome
    }

    async fn send(&self, ctx: &Context, request: &Request) -> Outcome<Reply> {
        let kind = request.kind();
        // The semaphore is never closed.
        let _slot = if may_wait(kind) { None } else { self.slots.acquire().await.ok() };
        let (procedure, head, payload) = self.encode(ctx, request);
        // Checked after the encoding. If an eviction is heard later, the request does not carry it, and the brick refuses.
        if kind.is_change() && self.touch.losses.has_revoked(ctx) {
            return Err(Belief::EVICTED.into());
        }
        if kind.is_change() && self.touch.resends && self.touch.losses.has_ended_internal_locks(ctx) {
            return Err(Errno::ENOTCONN.into());
        }
        let auth = AuthKind::of_fop(ctx, self.many_groups);
        let answered = self.connection.call(procedure, auth, ctx, head, payload).await;
        let body = answered.map_err(|error| {
            tracing::debug!(fop = kind.label(), server = %self.endpoint, %error, "the call failed");
            error.errno()
        })?;
        decode_reply(kind, body).unwrap_or_else(|error| {
            tracing::warn!(fop = kind.label(), server = %self.endpoint, %error, "the reply cannot be read");
            Err(Errno::EPROTO.into())
        })
    }

    /// Tells the brick that everything in the recall is invalidated. Without this answer, the brick goes on after a
    /// second. It takes no slot among the calls in flight, because those may be waiting for the client that caused the
    /// recall.
    pub(super) fn answer_recall(&self, id: u64) {
        let ctx = Context::default();
        let xdata = Dict::new().with(keys::RECALLED, Value::Uint(id)).with(keys::NO_REPLY, Value::Int(1));
        let (procedure, head, _) = self.encode(&ctx, &Ipc { op: keys::IPC_RECALLED, xdata: Some(xdata) }.into());
        if let Err(error) = self.connection.notify(procedure, AuthKind::of_fop(&ctx, self.many_groups), &ctx, head) {
            tracing::debug!(server = %self.endpoint, %error, "a recall was not answered");
        }
    }

    /// The call for a request: its procedure, its XDR body, and the data behind that.
    fn encode(&self, ctx: &Context, request: &Request) -> (Procedure, BytesMut, Option<Bytes>) {
        let belief = self.touch.eviction.belief(&self.touch.losses, ctx).encode();
        let believing = belief.map(|belief| with_belief(request, belief));
        let mut head = Writer::with_capacity(HEAD_BYTES);
        let payload = encode_request(believing.as_ref().unwrap_or(request), &mut head);
        (
            Procedure::new(programs::FOP.number, programs::FOP.version, request.kind().number()),
            head.into_inner(),
            payload,
        )
    }

    /// [`Self::call`] with types: the reply has the shape that belongs to the request.
    pub(super) async fn fop<F: Fop>(&self, ctx: &Context, request: F) -> Outcome<F::Reply> {
        Ok(F::Reply::try_from(self.call(ctx, &request.into()).await?)?)
    }
}

fn with_belief(request: &Request, belief: Value) -> Request {
    let mut request = request.clone();
    request.xdata_mut().get_or_insert_default().set(keys::BELIEF, belief);
    request
}

const fn may_wait(kind: FopKind) -> bool {
    use FopKind as K;
    // RELEASE takes no slot, because other calls may wait for what it frees. IPC waits for other clients' answers.
    matches!(kind, K::Lk | K::Inodelk | K::Finodelk | K::Entrylk | K::Fentrylk | K::Release | K::Releasedir | K::Ipc)
}
