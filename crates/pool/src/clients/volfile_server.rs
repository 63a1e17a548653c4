//! The daemon's port 24007 as mounts, bricks and old tools know it: handshake and portmap. Other sites of mirrors call here too.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::BytesMut;
use mortar_api::access::Rights;
use mortar_logic::guard;
use mortar_logic::pool::{PoolConfig, Volume, fence};
use mortar_logic::snapshot::{SNAPD_SUFFIX, catalog, split_view_name};
use mortar_rpc::Procedure;
use mortar_rpc::server::{Connection, IncomingCall, Options, Peer, Program, Response, Service, Session};
use mortar_rpc::tls::{Acceptor, LogPosition};
use mortar_types::{ClientId, Dict, Errno, Value, keys};
use mortar_wire::handshake::{
    CommonReply, EventNotifyReply, EventNotifyRequest, GetVolumeInfoReply, GetVolumeInfoRequest, GetspecReply,
    GetspecRequest,
};
use mortar_wire::message::Message;
use mortar_wire::portmap::{
    BrickByPortReply, BrickByPortRequest, PortByBrickReply, PortByBrickRequest, SignInRequest, SignOutRequest,
    SignReply,
};
use mortar_wire::programs;
use mortar_wire::xdr::Writer;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::clients::callbacks::FETCHSPEC;
use crate::clients::door::{self, TurnedAway, WaitingRoom};
use crate::clients::getspec;
use crate::clients::gluster_quorum::GlusterClients;
use crate::clients::portmap::{FIRST_HEARD, FIRST_START, Portmap, Registration};
use crate::clients::socket_owner;
use crate::clients::thin_arbiter::{self, Answered, ThinArbiter};
use crate::clients::witness;
use crate::clients::{claim_snapshots, claims};
use crate::members::node::Node;
use crate::members::raft::View;
use crate::members::resolve;
use crate::mirror::{Reception, Visit};
use crate::quota::rounds::Rounds;
use crate::volgen::{self, Trust};

/// What DUMP lists, in glusterd's order and by its names, and then Mortar's own.
const PROGRAMS: &[Program] = &[
    Program { name: "Gluster Portmap", number: programs::PORTMAP.number, version: programs::PORTMAP.version },
    Program {
        name: "Gluster Handshake",
        number: programs::GLUSTERD_HANDSHAKE.number,
        version: programs::GLUSTERD_HANDSHAKE.version,
    },
    programs::MIRROR,
];

/// In GETSPEC's xdata: the client takes `quorum-type witness`.
const KNOWS_WITNESS: &str = "mortar.witness";

/// In GETSPEC's flags: the client wants to know the other volfile servers.
const WANTS_SERVERS: u32 = 1;

/// The largest request has a key of 4 KiB.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// A node that has had no leader for this long may be the only one that cannot reach it.
const ELECTED_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(200);

pub(crate) fn options() -> Options {
    Options { record_bytes_max: REQUEST_BYTES_MAX, ..Options::default() }
}

/// Shared by all connections.
#[derive(Debug)]
pub(crate) struct VolfileServer {
    node: Arc<Node>,
    portmap: Arc<Portmap>,
    waiting: Arc<WaitingRoom>,
    view: watch::Receiver<Arc<View>>,
    connections: Mutex<HashMap<ClientId, Weak<Connection>>>,
    unaware: Arc<GlusterClients>,
    arbiter: ThinArbiter,
    rounds: Arc<Rounds>,
    reception: Arc<Reception>,
    /// See [`keys::CUT_OFF`].
    is_cut_off: AtomicBool,
}

impl VolfileServer {
    pub(crate) fn new(
        node: Arc<Node>,
        portmap: Arc<Portmap>,
        waiting: Arc<WaitingRoom>,
        unaware: Arc<GlusterClients>,
        arbiter: ThinArbiter,
        rounds: Arc<Rounds>,
    ) -> Arc<Self> {
        let (view, connections) = (node.watch_view(), Mutex::default());
        let is_cut_off = AtomicBool::new(node.may_be_outvoted());
        let reception = Reception::new(Arc::clone(&node));
        Arc::new(Self { node, portmap, waiting, view, connections, unaware, arbiter, rounds, reception, is_cut_off })
    }

    /// Tells every connection to fetch its volfile again, whenever a volume or the keys in volfiles change, until dropped.
    pub(crate) async fn announce_changes(self: Arc<Self>) {
        let in_volfiles = |view: &View| {
            let secured: Vec<_> = view.state.access.doors.keys().copied().collect();
            let (members, rotation) = (view.state.member_keys(), &view.state.access.rotation);
            let former: Vec<_> = members.values().flat_map(|key| rotation.former_of(*key)).collect();
            (view.state.volumes.clone(), secured, members, former, rotation.began_ms, rotation.reconnects)
        };
        let mut view = self.view.clone();
        let mut known = in_volfiles(&view.borrow_and_update());
        while view.changed().await.is_ok() {
            let now = in_volfiles(&view.borrow_and_update());
            if now != known {
                known = now;
                self.tell_all();
            }
        }
    }

    /// Sends mounts to other members while the pool may go on without this one, until dropped.
    pub(crate) async fn announce_cuts(self: Arc<Self>) {
        let mut led_at = Instant::now();
        loop {
            if !self.node.may_miss_leader() {
                led_at = Instant::now();
            }
            let is_cut_off = self.node.may_be_outvoted() || led_at.elapsed() > ELECTED_WITHIN;
            if !self.is_cut_off.swap(is_cut_off, Ordering::Relaxed) && is_cut_off {
                tracing::warn!("this node is cut off from its pool; mounts turn to other members");
                self.tell_all();
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    fn tell_all(&self) {
        let open: Vec<_> = self.connections.lock().values().filter_map(Weak::upgrade).collect();
        for connection in open {
            connection.callback(FETCHSPEC, BytesMut::new());
        }
    }

    async fn getspec(&self, request: GetspecRequest, client: &Client) -> GetspecReply {
        let (view, asked) = (self.view.borrow().clone(), request.xdata.into_dict());
        if asked.contains(keys::VOUCHERS) {
            let xdata = Dict::new().with(keys::VOUCHERS, Value::str(self.node.vouchers_json())).into();
            return GetspecReply { xdata, ..GetspecReply::default() };
        }
        let (mut reply, mut xdata) = match self.volfile(&view.state, &request.key, &asked, client).await {
            Ok(spec) => {
                let op_ret = i32::try_from(spec.len()).unwrap_or(i32::MAX);
                (GetspecReply { op_ret, spec, ..GetspecReply::default() }, self.servers(&view, request.flags))
            }
            Err(TurnedAway { errno, xdata }) => {
                // A host that waits asks every second, and is in the audit log.
                if xdata.is_empty() {
                    tracing::info!(key = %request.key, %errno, "volfile refused");
                }
                (GetspecReply { op_ret: -1, op_errno: errno.0, ..GetspecReply::default() }, xdata)
            }
        };
        let mounted = getspec::mounted(&view.state, catalog::volume_of_key(&request.key).unwrap_or(&request.key));
        let is_secured = mounted.is_some_and(|it| view.state.access.is_secured(it));
        if is_secured && asked.contains(keys::HAS_KEY) && !xdata.contains(keys::NEEDS_TLS) {
            xdata.set(keys::MEMBER_KEYS, Value::str(guard::list(view.state.member_keys().values())));
            let as_of = LogPosition { pool: self.node.peers.pool_id(), index: view.applied_index };
            xdata.set(keys::MEMBERS_AS_OF, Value::str(as_of.to_string()));
            let shown = client.connection.upgrade().and_then(|connection| connection.visitor().key());
            if let Some(due) = shown.filter(|key| door::is_due(&self.node.view().state, *key)) {
                xdata.set(keys::DUE_KEY, Value::str(due.to_string()));
            }
        }
        if self.is_cut_off.load(Ordering::Relaxed) {
            xdata.set(keys::CUT_OFF, Value::Int(1));
        }
        reply.xdata = xdata.into();
        reply
    }

    /// The volfile of a key, or the witness's answer. `asked` is the request's xdata.
    async fn volfile(
        &self,
        state: &PoolConfig,
        key: &str,
        asked: &Dict,
        client: &Client,
    ) -> Result<String, TurnedAway> {
        let (node, trust, concerned) = (&self.node, client.trust(), getspec::concerned(state, key));
        let visitor = client.connection.upgrade().ok_or(Errno::ENOTCONN)?.visitor();
        let guarded = concerned.filter(|volume| trust == Trust::Untrusted && state.access.is_secured(volume));
        if let Some(volume) = guarded {
            Box::pin(door::let_in(node, &self.waiting, volume, &visitor, asked)).await?;
        }
        let rights = || guarded.and_then(|volume| state.guard(volume)?.judge(&visitor)).map(|pass| pass.rights());
        let only_reads = || rights().is_some_and(|rights| rights.read_only);
        let has_all_rights = rights().is_none_or(|rights| rights == Rights::default());
        let permit_root = async |volume| {
            let is_root =
                trust == Trust::Trusted || has_all_rights && claims::admits_root(node, volume, &client.peer).await;
            if is_root { Ok(volume) } else { Err(Errno::EPERM) }
        };
        if let Some(words) = key.strip_prefix(claims::SERVICE) {
            let volume = permit_root(concerned.filter(|volume| volume.has_quota()).ok_or(Errno::ENOENT)?).await?;
            return Ok(Box::pin(claims::answer(node, &self.rounds, volume, words, &client.peer)).await?);
        }
        if let Some(words) = key.strip_prefix(claim_snapshots::SERVICE) {
            let volume = permit_root(concerned.ok_or(Errno::ENOENT)?).await?;
            return Ok(Box::pin(claim_snapshots::answer(node, volume, words, &client.peer)).await?);
        }
        if let Some(words) = key.strip_prefix(witness::SERVICE) {
            // A client that changes nothing has no reason to fence a brick.
            if words.contains('/') && only_reads() {
                return Err(Errno::EPERM.into());
            }
            return Ok(Box::pin(witness::answer(node, words, trust, &client.peer)).await?);
        }
        let knows_witness = asked.get_i64(KNOWS_WITNESS) == Some(1);
        let shown = getspec::mounted(state, key).and_then(|volume| volgen::shown(volume, trust));
        // A brick serves `.snaps` to GlusterFS's clients beside the volume itself only.
        let may_have_snaps = knows_witness || shown.is_none();
        let mut text = match getspec::mounted(state, key) {
            _ if shown.is_some() => shown.unwrap_or_default(),
            Some(volume) if !knows_witness && fence::is_used(volume) => {
                let can_ask = thin_arbiter::suits(volume, asked) && !only_reads();
                Box::pin(self.for_glusterfs(state, volume, client, can_ask)).await
            }
            Some(volume) if !knows_witness => volgen::client_without_witness(volume, trust),
            _ => getspec::volfile(state, key, trust, &node.paths.data)?,
        };
        if let Some(volume) = getspec::mounted(state, key).filter(|_| may_have_snaps) {
            // A client whose daemon dies gets the next volfile from another, and with it another snapd.
            let own = volume.bricks.iter().find(|brick| brick.node == node.uuid() && !brick.reset);
            let snapd = own.or_else(|| volume.bricks.first()).filter(|_| !knows_witness);
            text = volgen::snaps::add(text, volume, snapd).ok_or(Errno::EIO)?;
        }
        let is_volfile = !key.starts_with(&format!("{}/", catalog::SERVICE));
        let Some(volume) = concerned.filter(|_| is_volfile && asked.contains(keys::HAS_KEY)) else { return Ok(text) };
        let key_file = (trust == Trust::Trusted).then(|| node.paths.host_key());
        Ok(volgen::keys::for_client(&text, state, volume, key_file.as_deref()).ok_or(Errno::EIO)?)
    }

    /// The volfile of a volume with a witness for a client that does not know the witness. `can_ask`: the client may
    /// get a thin arbiter instead.
    async fn for_glusterfs(&self, state: &PoolConfig, volume: &Volume, client: &Client, can_ask: bool) -> String {
        if can_ask {
            if let Some(members) = client.arbiters.choose(state, volume).await {
                self.unaware.forget(&volume.name, &client.connection);
                return volgen::client_with_thin_arbiters(volume, client.trust(), &members);
            }
            let (node, connection) = (Arc::clone(&self.node), Weak::clone(&client.connection));
            Arc::clone(&client.arbiters).await_members(node, volume.name.clone(), connection);
        }
        self.unaware.volfile(&volgen::client(volume, client.trust()), volume, &client.connection).await
    }

    /// The connected peers, for clients to turn to when this node is gone. A node that is cut off names all.
    fn servers(&self, view: &View, flags: u32) -> Dict {
        let may_serve = |uuid| self.node.peers.is_connected(uuid) || self.is_cut_off.load(Ordering::Relaxed);
        let others = view
            .state
            .members
            .values()
            .filter(|member| member.uuid != self.node.peers.local() && may_serve(member.uuid));
        let list: String = others.map(|member| format!("{}:{} ", member.hostname, member.port)).collect();
        let mut dict = Dict::new();
        if flags & WANTS_SERVERS != 0 && !list.is_empty() {
            dict.set("cluster.brick-vol-servers", Value::str(list));
        }
        dict
    }

    async fn port_of(&self, path: &str) -> Option<u16> {
        if let Some(volume) = path.strip_prefix(volgen::THIN_ARBITER_PREFIX) {
            return self.arbiter.port_for(volume);
        }
        let (local, (path, _snapshot)) =
            (self.node.peers.local(), split_view_name(path.trim_end_matches(SNAPD_SUFFIX)));
        let expected = {
            let view = self.view.borrow();
            view.state.volumes.values().flat_map(|volume| &volume.bricks).any(|b| b.node == local && b.path == path)
        };
        self.portmap.port_of(path, if expected { FIRST_START } else { FIRST_HEARD }).await
    }

    fn volume_info(&self, request: GetVolumeInfoRequest) -> GetVolumeInfoReply {
        let dict = request.dict.into_dict();
        let view = self.view.borrow().clone();
        let volume = dict.get_str("volname").and_then(|name| view.state.volumes.get(name));
        match volume {
            Some(volume) => GetVolumeInfoReply {
                dict: Dict::new().with("volume_id", Value::str(volume.id.to_string())).into(),
                ..GetVolumeInfoReply::default()
            },
            None => GetVolumeInfoReply {
                op_ret: -1,
                op_errno: Errno::EINVAL.0,
                error_text: "Volume does not exist".to_owned(),
                dict: Dict::new().into(),
            },
        }
    }
}

/// A service that hands out sessions; the server itself lives on in the daemon.
#[derive(Debug)]
pub(crate) struct Front(pub Arc<VolfileServer>);

impl Service for Front {
    fn connected(&self, connection: Arc<Connection>) -> Arc<dyn Session> {
        self.0.connections.lock().insert(connection.id(), Arc::downgrade(&connection));
        Arc::new(Client {
            server: Arc::clone(&self.0),
            id: connection.id(),
            peer: connection.peer().clone(),
            connection: Arc::downgrade(&connection),
            trust: OnceLock::new(),
            has_asked: AtomicBool::new(false),
            arbiters: Arc::default(),
            visit: Visit::new(Arc::clone(&self.0.reception), Arc::downgrade(&connection)),
        })
    }

    fn acceptor(&self) -> Option<Acceptor> {
        Some(Acceptor::Key(self.0.node.peers.own_key()))
    }
}

/// Whether the caller may get the volume's login: only local processes that run as root or as this daemon's user may.
/// Other local users are treated like remote hosts, which the bricks admit by address.
pub(super) fn trust(peer: &Peer) -> Trust {
    let user = match peer {
        Peer::Unix { uid, .. } => Some(*uid),
        Peer::Tcp { remote, local } if resolve::is_of_this_machine(remote.ip().to_canonical()) => {
            socket_owner::owner(*remote, *local)
        }
        Peer::Tcp { .. } => None,
    };
    let is_trusted = user.is_some_and(|user| user == 0 || user == rustix::process::geteuid().as_raw());
    if is_trusted { Trust::Trusted } else { Trust::Untrusted }
}

#[derive(Debug)]
struct Client {
    server: Arc<VolfileServer>,
    id: ClientId,
    peer: Peer,
    connection: Weak<Connection>,
    /// Determined on first use: most connections only ask for a port.
    trust: OnceLock<Trust>,
    has_asked: AtomicBool,
    arbiters: Arc<Answered>,
    visit: Visit,
}

impl Client {
    fn trust(&self) -> Trust {
        *self.trust.get_or_init(|| trust(&self.peer))
    }

    async fn handshake(&self, number: u32, body: bytes::Bytes) -> Option<Response> {
        match number {
            programs::handshake::GETSPEC => Some(match GetspecRequest::decode(body) {
                Ok(request) => reply(&self.server.getspec(request, self).await),
                Err(_) => Response::GarbageArgs,
            }),
            programs::handshake::PING => Some(reply(&CommonReply::default())),
            programs::handshake::EVENT_NOTIFY => Some(answer(body, |_: EventNotifyRequest| EventNotifyReply {
                dict: Dict::new().into(),
                ..EventNotifyReply::default()
            })),
            programs::handshake::GET_VOLUME_INFO => Some(answer(body, |request| self.server.volume_info(request))),
            _ => None,
        }
    }

    async fn portmap(&self, number: u32, body: bytes::Bytes) -> Option<Response> {
        let map = &self.server.portmap;
        match number {
            programs::portmap::PORT_BY_BRICK => {
                let Ok(request) = PortByBrickRequest::decode(body) else { return Some(Response::GarbageArgs) };
                Some(reply(&match self.server.port_of(&request.brick).await {
                    Some(port) => PortByBrickReply { op_ret: 0, op_errno: 0, status: 1, port: port.into() },
                    None => PortByBrickReply { op_ret: -1, op_errno: Errno::ENOENT.0, status: 0, port: 0 },
                }))
            }
            programs::portmap::BRICK_BY_PORT => {
                Some(answer(body, |request: BrickByPortRequest| {
                    match u16::try_from(request.port).ok().and_then(|port| map.brick_at(port)) {
                        Some(brick) => BrickByPortReply { op_ret: 0, op_errno: 0, status: 1, brick },
                        None => {
                            BrickByPortReply { op_ret: -1, op_errno: Errno::ENOENT.0, status: 0, brick: String::new() }
                        }
                    }
                }))
            }
            programs::portmap::SIGN_IN => Some(answer(body, |request: SignInRequest| self.sign_in(&request))),
            programs::portmap::SIGN_OUT => Some(answer(body, |request: SignOutRequest| {
                // A caller that may sign in may also sign out: both only change which port clients get.
                if let Ok(port) = u16::try_from(request.port)
                    && self.trust() == Trust::Trusted
                {
                    map.forget(&request.brick, port);
                }
                SignReply { op_ret: 0, op_errno: 0 }
            })),
            _ => None,
        }
    }

    fn sign_in(&self, request: &SignInRequest) -> SignReply {
        let port = u16::try_from(request.port).ok().filter(|port| *port != 0);
        match port {
            // A brick runs on this machine; a stranger must not send clients elsewhere.
            Some(port) if self.trust() == Trust::Trusted => {
                let pid = u32::try_from(request.pid).unwrap_or(0);
                self.server.portmap.register(&request.brick, Registration { port, pid, by: Some(self.id) });
                SignReply { op_ret: 0, op_errno: 0 }
            }
            Some(_) => SignReply { op_ret: -1, op_errno: Errno::EPERM.0 },
            None => SignReply { op_ret: -1, op_errno: Errno::EINVAL.0 },
        }
    }
}

fn answer<Q: Message, A: Message>(body: bytes::Bytes, work: impl FnOnce(Q) -> A) -> Response {
    match Q::decode(body) {
        Ok(request) => reply(&work(request)),
        Err(_) => Response::GarbageArgs,
    }
}

pub(super) fn reply(message: &impl Message) -> Response {
    let mut out = Writer::new();
    message.encode(&mut out);
    Response::success(out.into_inner())
}

#[async_trait]
impl Session for Client {
    fn programs(&self) -> &[Program] {
        PROGRAMS
    }

    /// There is no login here. A connection that has sent a request may stay open: mounts wait for changes on an idle
    /// connection.
    fn is_admitted(&self) -> bool {
        self.has_asked.load(Ordering::Relaxed)
    }

    async fn handle(&self, call: IncomingCall) -> Response {
        self.has_asked.store(true, Ordering::Relaxed);
        let Procedure { program, number, .. } = call.procedure;
        let response = if program == programs::PORTMAP.number {
            self.portmap(number, call.body).await
        } else if program == programs::MIRROR.number {
            Box::pin(self.visit.handle(number, call.body)).await
        } else {
            self.handshake(number, call.body).await
        };
        response.unwrap_or(Response::ProcUnavail)
    }

    fn disconnected(&self) {
        self.server.connections.lock().remove(&self.id);
        self.server.portmap.disconnected(self.id);
    }
}

#[cfg(test)]
mod tests {
    use mortar_rpc::server::Listener;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;
    use crate::fixture;

    #[tokio::test]
    async fn connections_that_have_ended_leave_nothing() {
        let (_dir, mortard) = fixture::mortard().await;
        let node = Arc::clone(&mortard.node);
        let volfiles = VolfileServer::new(
            Arc::clone(&node),
            Arc::clone(&mortard.portmap),
            Arc::default(),
            Arc::new(GlusterClients::new(Arc::clone(&node))),
            ThinArbiter::new(node, mortard.supervisor.ports()),
            Arc::default(),
        );
        let listener = Listener::bind_tcp(fixture::ANY_PORT).expect("listens");
        let address = listener.local_address().expect("has one");
        let server = listener.serve(Arc::new(Front(Arc::clone(&volfiles))), options());
        for _ in 0..1000 {
            let mut client = TcpStream::connect(address).await.expect("connects");
            client.shutdown().await.expect("hangs up");
            client.read_to_end(&mut Vec::new()).await.expect("the server has, too");
        }
        server.shutdown().await;
        assert_eq!(volfiles.connections.lock().len(), 0);
    }
}
