//! One client connection: its handshake, what the brick tells about it, and its end.

mod fops;
mod glusterfs_locks;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use mortar_api::access::ServedHost;
use mortar_api::status::Client;
use mortar_api::volume::BrickClient;
use mortar_logic::guard::Guard;
use mortar_logic::locks::MountId;
use mortar_logic::replicate::roster::Roster;
use mortar_rpc::Procedure;
use mortar_rpc::server::{Connection, IncomingCall, Peer, Program, Response, Session};
use mortar_types::fop::{Release, Releasedir};
use mortar_types::{ClientId, Context, Dict, Errno, FopKind, Gfid, Pid, Request, Upcall, UpcallSink, Value, keys};
use mortar_wire::dict_v3;
use mortar_wire::handshake::{
    CommonReply, GetspecReply, GetspecRequest, SetLkVerReply, SetLkVerRequest, SetvolumeRequest,
};
use mortar_wire::message::Message;
use mortar_wire::programs::{self, FOP, HANDSHAKE, handshake as procedure};
use mortar_wire::xdr::Writer;
use parking_lot::{Mutex, RwLock};

use super::Brick;
use super::connection_name;
use super::fds::{ClientFds, StoreFd};
use super::handshake::{AdmittedClient, setvolume};
use super::outdated;
use super::sink::ClientSink;
use crate::auth::{Resolved, Rules};
use crate::options::ServerOptions;
use crate::upcall::Newcomer;

/// Processes that work in the background, by the names that they give themselves (`process-name` of SETVOLUME).
const BACKGROUND: [&str; 4] = [MOVER, HEALER, "glfsheal", "mortard"];
const MOVER: &str = "rebalance";
/// The process name of heal daemons. They must not slow down requests of clients.
const HEALER: &str = "glustershd";
/// How long other clients wait for the locks of a client whose host acknowledges nothing, or which reads no data. A
/// Mortar client that was only cut off reclaims the locks that nobody has taken.
const SILENT_AT_MOST: Duration = Duration::from_secs(5);
/// The process name of another brick that makes changes for clients, as their lead.
const LEAD: &str = "lead";
/// What GETSPEC on a brick is answered.
const GETSPEC_TEXT: &str = "<this method is not in use, use glusterd for getspec>";

const PROGRAMS: [Program; 2] = [program(FOP), program(HANDSHAKE)];

const fn program(known: programs::Program) -> Program {
    Program { name: known.name, number: known.number, version: known.version }
}

pub(super) struct ClientSession {
    brick: Arc<Brick>,
    connection: Arc<Connection>,
    /// Set by SETVOLUME.
    bound: RwLock<Option<Arc<AdmittedClient>>>,
    /// The connection that has replaced this one, if it takes the POSIX locks over.
    heir: OnceLock<ClientId>,
    graph: glusterfs_locks::GraphState,
    /// `None` if the client has not told it, as older ones do not.
    roster: RwLock<Option<Roster>>,
    fds: Mutex<ClientFds>,
    bytes_received: AtomicU64,
    /// The time of the last request of an application: milliseconds since the brick's start, plus one; 0: never.
    application_asked: AtomicU64,
    bytes_sent: AtomicU64,
    calls: AtomicU64,
    /// Counts requests that change more than marks.
    changes: AtomicU64,
    began: Instant,
}

impl ClientSession {
    pub(super) fn new(brick: Arc<Brick>, connection: Arc<Connection>) -> Self {
        Self {
            brick,
            connection,
            bound: RwLock::new(None),
            roster: RwLock::new(None),
            fds: Mutex::new(ClientFds::default()),
            bytes_received: AtomicU64::new(0),
            heir: OnceLock::new(),
            graph: glusterfs_locks::GraphState::default(),
            application_asked: AtomicU64::new(0),
            bytes_sent: AtomicU64::new(0),
            calls: AtomicU64::new(0),
            changes: AtomicU64::new(0),
            began: Instant::now(),
        }
    }

    pub(super) fn id(&self) -> ClientId {
        self.connection.id()
    }

    /// For `volume status clients`; `None` before SETVOLUME.
    pub(super) fn describe(&self) -> Option<BrickClient> {
        let bound = self.bound()?;
        Some(BrickClient {
            hostname: self.connection.peer().to_string(),
            bytes_read: self.bytes_received.load(Ordering::Relaxed),
            bytes_written: self.bytes_sent.load(Ordering::Relaxed),
            op_version: bound.op_version,
            name: bound.process_name.clone(),
        })
    }

    /// Describes the client for the pool's status. `None` before SETVOLUME, for background processes, leads and views.
    pub(super) fn client(&self) -> Option<Client> {
        let bound =
            self.bound().filter(|bound| !is_background(bound) && bound.process_name != LEAD && bound.view.is_none())?;
        let address = match self.connection.peer() {
            Peer::Tcp { remote, .. } => remote.ip().to_canonical().to_string(),
            Peer::Unix { .. } => "localhost".to_owned(),
        };
        let connected_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        let (process, kind) = (connection_name::process(&bound.process_uuid), bound.process_name.clone());
        Some(Client {
            address,
            process,
            kind,
            key: bound.visitor.key(),
            connected_ms,
            calls: self.calls.load(Ordering::Relaxed),
            received: self.bytes_sent.load(Ordering::Relaxed),
            sent: self.bytes_received.load(Ordering::Relaxed),
        })
    }

    /// How long the file system has kept a call of this client waiting.
    pub(super) fn held_up(&self) -> Duration {
        self.connection.held_up()
    }

    pub(super) fn open_files(&self) -> usize {
        self.fds.lock().len()
    }

    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    pub(super) fn is_lead(&self) -> bool {
        self.bound().is_some_and(|bound| bound.trusted && bound.process_name == LEAD)
    }

    /// The id of the client's process, if it is a mount that pauses for snapshots.
    pub(super) fn pausing_process(&self) -> Option<String> {
        let bound = self.bound().filter(|bound| bound.pauses && bound.view.is_none() && bound.process_name != LEAD)?;
        connection_name::context(&bound.process_uuid).map(str::to_owned)
    }

    /// Whether an application waits for the answers.
    pub(super) fn is_application(&self) -> bool {
        self.bound().is_some_and(|bound| !is_background(&bound))
    }

    /// The time of an application's last request, in milliseconds since the brick's start; `None` if there was none.
    /// Requests that the client makes of its own accord do not count.
    pub(super) fn application_asked(&self) -> Option<u64> {
        self.application_asked.load(Ordering::Relaxed).checked_sub(1)
    }

    /// Disconnects the client when the rules no longer admit it.
    pub(super) fn judge_again(&self, rules: &Rules, resolved: &Resolved) {
        if let Some(bound) = self.bound()
            && !bound.is_admitted(rules, resolved)
        {
            tracing::info!(peer = %self.connection.peer(), "disconnecting a client that auth.allow or auth.reject refuses now");
            self.connection.close();
        }
    }

    /// Disconnects the client when the guard no longer lets it in with the rights that it has.
    pub(super) async fn guard_again(&self, options: &ServerOptions, members: &mut Option<Resolved>) {
        if let Some(bound) = self.bound()
            && !bound.is_let_in(options, members).await
        {
            tracing::info!(peer = %self.connection.peer(), "disconnecting a client whose rights have changed");
            self.connection.close();
        }
    }

    /// Disconnects a client that a closed brick would not admit.
    pub(super) fn shut_out(&self) {
        if self.bound().is_some_and(|bound| bound.view.is_none() && !bound.enters_closed) {
            tracing::info!(peer = %self.connection.peer(), "disconnecting a client, because the volume is closed");
            self.connection.close();
        }
    }

    /// The client's host; `None` before SETVOLUME.
    pub(super) fn host(&self, guard: Option<&Guard>) -> Option<ServedHost> {
        let bound = self.bound()?;
        let (process, visitor) = (connection_name::process(&bound.process_uuid), bound.visitor_for(guard));
        Some(ServedHost {
            address: bound.visitor.address,
            name: process.rsplit_once(':').map_or(&*process, |(host, _pid)| host).to_owned(),
            key: guard.map_or_else(|| visitor.key(), |guard| guard.key_of(&visitor)),
            has_key: bound.has_key,
            is_member: bound.trusted || guard.is_some_and(|guard| guard.is_member(&visitor)),
        })
    }

    /// Ends the connection when the client has a new one: it does not use this one any more, but its locks would stay until the
    /// network has given up.
    pub(super) fn end_before(&self, new: &AdmittedClient, heir: Option<ClientId>) {
        if let Some(bound) = self.bound()
            && connection_name::replaces(&new.process_uuid, &bound.process_uuid)
            && new.may_succeed(&bound)
        {
            tracing::info!(peer = %self.connection.peer(), "the client has connected anew");
            if let Some(heir) = heir {
                self.heir.get_or_init(|| heir);
            }
            self.connection.close();
            // Clean up now instead of leaving it to the connection's task: the client is about to take its locks again.
            self.disconnected();
        }
    }

    pub(super) fn announce_down(&self) {
        if let Some(bound) = self.bound() {
            ClientSink { connection: Arc::clone(&self.connection), root: bound.root }.upcall(Upcall::Down);
        }
    }

    pub(super) fn announce_backlog(&self, age: Duration) {
        if let Some(bound) = self.bound().filter(|bound| !bound.is_glusterfs) {
            ClientSink { connection: Arc::clone(&self.connection), root: bound.root }.upcall(Upcall::Backlog { age });
        }
    }

    fn bound(&self) -> Option<Arc<AdmittedClient>> {
        self.bound.read().clone()
    }

    async fn handshake(&self, call: IncomingCall) -> Response {
        match call.procedure.number {
            procedure::SETVOLUME => match SetvolumeRequest::decode(call.body) {
                Ok(request) => self.setvolume(request).await,
                Err(_) => Response::GarbageArgs,
            },
            procedure::GETSPEC => match GetspecRequest::decode(call.body) {
                Ok(_) => answer(&GetspecReply {
                    op_ret: -1,
                    op_errno: Errno::ENOSYS.0,
                    spec: GETSPEC_TEXT.to_owned(),
                    xdata: dict_v3::DictV3::default(),
                }),
                Err(_) => Response::GarbageArgs,
            },
            procedure::PING => answer(&CommonReply::default()),
            procedure::SET_LK_VER => match SetLkVerRequest::decode(call.body) {
                Ok(request) => answer(&SetLkVerReply { op_ret: 0, op_errno: 0, lk_ver: request.lk_ver }),
                Err(_) => Response::GarbageArgs,
            },
            _ => Response::ProcUnavail,
        }
    }

    async fn setvolume(&self, request: SetvolumeRequest) -> Response {
        let (params, options) = (request.dict.into_dict(), self.brick.options());
        let (mut reply, bound) = setvolume(&self.brick, &self.connection, &params).await;
        if let Some(bound) = bound {
            if params.get_i64(keys::PULSE) == Some(1) {
                self.connection.want_pulse();
                self.connection.end_when_silent_for(SILENT_AT_MOST);
            }
            tracing::info!(peer = %self.connection.peer(), client = bound.process_uuid, "client connected");
            if bound.view.is_none() {
                let since = self.join_layers(&bound, &params);
                reply.dict = reply.dict.into_dict().with(keys::EVICTIONS, Value::Uint(since)).into();
            }
            *self.bound.write() = Some(Arc::new(bound));
            // A change of the options during the handshake has not found this client among the admitted.
            let newest = self.brick.options();
            if !Arc::ptr_eq(&options, &newest) {
                self.guard_again(&newest, &mut None).await;
            }
        }
        answer(&reply)
    }

    /// Introduces the client to the layers. Returns the value of [`keys::EVICTIONS`].
    fn join_layers(&self, bound: &AdmittedClient, params: &Dict) -> u64 {
        self.brick.end_connections_before(bound, params.contains(keys::TAKES_LOCKS_OVER).then(|| self.id()));
        let sink: Arc<dyn UpcallSink> =
            Arc::new(ClientSink { connection: Arc::clone(&self.connection), root: bound.root });
        self.brick.stack.locks.connect(self.id(), bound.op_version, Arc::clone(&sink));
        self.brick.stack.locks.set_name(self.id(), format!("{} ({})", bound.process_uuid, self.connection.peer()));
        self.brick.stack.locks.identify(self.id(), MountId::of(connection_name::client(&bound.process_uuid)));
        let answers_greetings = params.contains(keys::ANSWERS_GREETINGS);
        let newcomer = Newcomer {
            believes: params.get_u64(keys::PROMISES).map(Duration::from_millis),
            process: connection_name::context(&bound.process_uuid).map(Arc::from),
            drops_missing: params.contains(keys::DROPS_MISSING),
            is_background: is_background(bound),
            is_mover: answers_greetings && bound.trusted && bound.process_name == MOVER,
            answers_greetings,
            mount: params.contains(keys::EVICTIONS).then(|| connection_name::client(&bound.process_uuid).to_owned()),
        };
        *self.roster.write() = outdated::told_roster(params);
        self.brick.stack.upcall.connect(self.id(), sink, &newcomer)
    }
}

#[async_trait]
impl Session for ClientSession {
    fn programs(&self) -> &[Program] {
        &PROGRAMS
    }

    fn is_admitted(&self) -> bool {
        self.bound().is_some()
    }

    fn may_wait(&self, called: Procedure) -> bool {
        use FopKind as K;
        called.program == FOP.number
            && FopKind::from_number(called.number).is_some_and(|kind| {
                matches!(
                    kind,
                    K::Lk | K::Inodelk | K::Finodelk | K::Entrylk | K::Fentrylk | K::Unlink | K::Rmdir | K::Rename
                )
            })
    }

    fn waits_for_pause(&self, called: Procedure) -> bool {
        // A healer's lock requests are not delayed, because a client may wait for those locks. Nor is GETXATTR: by its
        // latency the healer judges the brick's load.
        called.program == FOP.number
            && !self.may_wait(called)
            && FopKind::from_number(called.number) != Some(FopKind::Getxattr)
            && self.bound().is_some_and(|bound| bound.trusted && bound.process_name == HEALER)
    }

    fn is_background(&self) -> bool {
        self.bound().is_some_and(|bound| is_background(&bound))
    }

    async fn handle(&self, call: IncomingCall) -> Response {
        self.bytes_received.fetch_add(call.body.len() as u64, Ordering::Relaxed);
        self.calls.fetch_add(1, Ordering::Relaxed);
        let response =
            if call.procedure.program == FOP.number { self.fop(call).await } else { self.handshake(call).await };
        if let Response::Success { head, payload } = &response {
            let sent = head.len() + payload.as_ref().map_or(0, bytes::Bytes::len);
            self.bytes_sent.fetch_add(sent as u64, Ordering::Relaxed);
        }
        response
    }

    fn disconnected(&self) {
        self.brick.cuts.client_left(self.changes());
        self.brick.sessions.lock().remove(&self.id());
        if self.heir.get().is_none() && !self.connection.was_left() {
            self.brick.stack.upcall.lose(self.id());
        }
        self.brick.stack.upcall.disconnect(self.id());
        if let Some(heir) = self.heir.get() {
            self.brick.stack.locks.hand_over(self.id(), *heir);
        } else {
            // A mount that gives a connection up closes it as one that ends does.
            self.brick.stack.locks.hold_for_return(self.id());
        }
        // Locks first: other clients wait for them, and closing files may take time.
        self.brick.stack.locks.disconnect(self.id());
        let open = self.fds.lock().drain();
        if let Some(bound) = self.bound.write().take() {
            tracing::info!(peer = %self.connection.peer(), client = bound.process_uuid, "client disconnected");
            if !is_background(&bound) && bound.process_name != LEAD {
                self.brick.stack.store.commit_soon();
            }
        }
        if open.is_empty() {
            return;
        }
        let brick = Arc::clone(&self.brick);
        let ctx = Context { client: self.id(), ..Context::internal(Pid(0)) };
        tokio::spawn(async move {
            // A client that is only cut off will open these files again.
            let files: Vec<Gfid> = open.iter().filter(|open| !open.is_dir).map(|open| open.gfid).collect();
            brick.stack.upcall.hold_for_return(&files).await;
            for open in open {
                release(&brick, &ctx, open).await;
            }
        });
    }
}

/// Whether the client is a background process. Any client can give such a name, and these processes are served without
/// a recall to a sole client, so the name counts only with the volume's password.
fn is_background(bound: &AdmittedClient) -> bool {
    bound.trusted && BACKGROUND.contains(&&bound.process_name[..])
}

/// Whether a trusted process of this name works for the pool, and not for an application.
pub(super) fn is_of_pool(process_name: &str) -> bool {
    BACKGROUND.contains(&process_name) || process_name == LEAD
}

fn answer(reply: &impl Message) -> Response {
    let mut out = Writer::new();
    reply.encode(&mut out);
    Response::success(out.into_inner())
}

/// Closes a file of the layer below.
async fn release(brick: &Brick, ctx: &Context, open: StoreFd) {
    let StoreFd { fd, gfid, is_dir } = open;
    let request: Request =
        if is_dir { Releasedir { gfid, fd, xdata: None }.into() } else { Release { gfid, fd, xdata: None }.into() };
    if let Err(failure) = brick.stack.top.call(ctx, request).await {
        tracing::warn!(%gfid, errno = %failure.errno, "closing a file failed");
    }
}
