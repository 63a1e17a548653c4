//! A small brick of this process that forgets its fds when the connection ends, and clients of it.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use mortar_rpc::server::{self, IncomingCall, Listener, Program, Response, Service, Session};
use mortar_rpc::tls::{Acceptor, HostKey};
use mortar_types::fop::{
    AckReply, ChangeReply, CreateReply, Dirent, DirentPlus, Fd, Flock, Flush, Lk, LkReply, LockCmd, LockType,
    LookupReply, Open, OpenReply, ReadReply, ReaddirpReply, Release, Releasedir, StatReply, Write, WriteReply,
};
use mortar_types::{
    Context, Dict, DoneAlong, Errno, FopKind, Fops, Gfid, Iatt, Outcome, Reply, Request, Upcall, UpcallSink, Value,
    keys,
};
use mortar_wire::callback::Callback;
use mortar_wire::fop::{decode_request, encode_reply};
use mortar_wire::handshake::{SetvolumeReply, SetvolumeRequest};
use mortar_wire::message::Message as _;
use mortar_wire::portmap::{PortByBrickReply, PortByBrickRequest};
use mortar_wire::programs;
use mortar_wire::xdr::Writer;
use parking_lot::Mutex;
use uuid::Uuid;

use crate::{BrickClient, ConnectError, ConnectionState, Options};

pub(super) const FILE: Gfid = Gfid([7; 16]);

/// What the brick keeps between connections.
#[derive(Default)]
pub(super) struct Brick {
    pub(super) data: Mutex<Vec<u8>>,
    pub(super) seen: Mutex<Vec<(Context, Request)>>,
    pub(super) introductions: Mutex<Vec<Dict>>,
    pub(super) connections: Mutex<Vec<Arc<server::Connection>>>,
    pub(super) refuse_with: Mutex<Option<(Errno, &'static str)>>,
    pub(super) key: Mutex<Option<HostKey>>,
    pub(super) child_down: AtomicBool,
    pub(super) refuse_opens: AtomicBool,
    pub(super) slow_opens: AtomicBool,
    /// While set, OPEN hangs. OPENDIR does not.
    pub(super) hold_opens: AtomicBool,
    /// A POSIX lock is held.
    pub(super) is_locked: AtomicBool,
    pub(super) open_fds: AtomicUsize,
    /// What the portmap answers; 0: not running.
    pub(super) port: Mutex<u16>,
}

pub(super) struct Glusterd(Arc<Brick>);
pub(super) struct GlusterdSession(Arc<Brick>);
pub(super) struct BrickService(Arc<Brick>);
pub(super) struct BrickSession {
    pub(super) brick: Arc<Brick>,
    pub(super) connection: Arc<server::Connection>,
    pub(super) fds: Mutex<HashMap<Fd, Gfid>>,
}

impl Service for Glusterd {
    fn connected(&self, _connection: Arc<server::Connection>) -> Arc<dyn Session> {
        Arc::new(GlusterdSession(Arc::clone(&self.0)))
    }
}

#[async_trait]
impl Session for GlusterdSession {
    fn programs(&self) -> &[Program] {
        &[programs::PORTMAP]
    }

    async fn handle(&self, call: IncomingCall) -> Response {
        assert_eq!(PortByBrickRequest::decode(call.body).unwrap().brick, "/srv/brick");
        let port = i32::from(*self.0.port.lock());
        let op_ret = if port == 0 { -1 } else { 0 };
        success(&PortByBrickReply { op_ret, port, ..PortByBrickReply::default() })
    }

    fn disconnected(&self) {}
}

impl Service for BrickService {
    fn connected(&self, connection: Arc<server::Connection>) -> Arc<dyn Session> {
        self.0.connections.lock().push(Arc::clone(&connection));
        Arc::new(BrickSession { brick: Arc::clone(&self.0), connection, fds: Mutex::default() })
    }

    fn acceptor(&self) -> Option<Acceptor> {
        self.0.key.lock().clone().map(Acceptor::Key)
    }
}

pub(super) fn success(message: &impl mortar_wire::message::Message) -> Response {
    let mut out = Writer::new();
    message.encode(&mut out);
    Response::success(out.into_inner())
}

#[async_trait]
impl Session for BrickSession {
    fn programs(&self) -> &[Program] {
        &[programs::FOP, programs::HANDSHAKE]
    }

    async fn handle(&self, call: IncomingCall) -> Response {
        if call.procedure.program == programs::HANDSHAKE.number {
            let request = SetvolumeRequest::decode(call.body).unwrap();
            return success(&self.set_volume(request.dict.into_dict()));
        }
        let kind = FopKind::from_number(call.procedure.number).unwrap();
        let request = decode_request(kind, call.body).unwrap();
        self.brick.seen.lock().push((call.context, request.clone()));
        if kind == FopKind::Open && self.brick.slow_opens.load(Ordering::SeqCst) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        while kind == FopKind::Open && self.brick.hold_opens.load(Ordering::SeqCst) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let outcome = self.perform(request);
        let mut out = Writer::new();
        let payload = encode_reply(kind, &outcome, &mut out);
        Response::Success { head: out.into_inner(), payload }
    }

    fn disconnected(&self) {
        self.brick.is_locked.store(false, Ordering::SeqCst);
        let fds = self.fds.lock().drain().count();
        self.brick.open_fds.fetch_sub(fds, Ordering::SeqCst);
    }
}

impl BrickSession {
    pub(super) fn set_volume(&self, introduction: Dict) -> SetvolumeReply {
        self.brick.introductions.lock().push(introduction);
        if let Some((errno, text)) = *self.brick.refuse_with.lock() {
            let dict = Dict::new().with("ERROR", Value::str(text));
            return SetvolumeReply { op_ret: -1, op_errno: errno.0, dict: dict.into() };
        }
        let child_up = !self.brick.child_down.load(Ordering::SeqCst);
        let dict = Dict::new()
            .with("ERROR", Value::str("Success"))
            .with("volume-id", Value::str(Uuid::from_u128(5).to_string()))
            .with("child_up", Value::Int(child_up.into()));
        // Real bricks leave EINVAL in a success.
        SetvolumeReply { op_ret: 0, op_errno: 22, dict: dict.into() }
    }

    pub(super) fn perform(&self, request: Request) -> Outcome<Reply> {
        let stat = Iatt { gfid: FILE, mode: 0o100_644, ..Iatt::default() };
        let (pre, post, preparent, postparent) = (stat, stat, stat, stat);
        let known =
            |fd: Fd| if fd.is_anonymous() || self.fds.lock().contains_key(&fd) { Ok(()) } else { Err(Errno::EBADF) };
        let xdata = None;
        match request {
            Request::Open(open) => Ok(OpenReply { fd: self.open(open.gfid)?, xdata }.into()),
            Request::Opendir(open) => Ok(OpenReply { fd: self.open(open.gfid)?, xdata }.into()),
            Request::Create(create) => {
                let fd = if create.along.closes { Fd::ANONYMOUS } else { self.open(FILE)? };
                Ok(CreateReply { fd, stat, preparent, postparent, done: DoneAlong::NOTHING, xdata }.into())
            }
            Request::Write(write) => {
                known(write.fd)?;
                let (mut data, end) = (self.brick.data.lock(), write.offset as usize + write.data.len());
                if data.len() < end {
                    data.resize(end, 0);
                }
                data[write.offset as usize..end].copy_from_slice(&write.data);
                Ok(WriteReply { written: write.data.len() as u32, pre, post, is_synced: false, xdata }.into())
            }
            Request::Read(read) => {
                known(read.fd)?;
                let data = Bytes::copy_from_slice(&self.brick.data.lock()[read.offset as usize..]);
                Ok(ReadReply { stat, data, eof: true, xdata }.into())
            }
            Request::Stat(_) => Ok(StatReply { stat, xdata }.into()),
            Request::Lookup(_) => Ok(LookupReply { stat, postparent, xdata }.into()),
            // The second entry names its old inode, as a GlusterFS brick's may.
            Request::Readdirp(_) => {
                let gfids = [(&b"still"[..], FILE), (b"replaced", Gfid([6; 16]))];
                let entries = gfids.map(|(name, gfid)| DirentPlus {
                    entry: Dirent { ino: 1, offset: 1, kind: 8, name: Bytes::from_static(name) },
                    stat: Iatt { gfid, ..stat },
                    xdata: Some(Dict::new().with(keys::XATTR_GFID, Value::ptr(FILE.0.to_vec()))),
                });
                Ok(ReaddirpReply { entries: entries.into(), eof: true, xdata }.into())
            }
            Request::Flush(flush) => {
                known(flush.fd)?;
                self.brick.is_locked.store(false, Ordering::SeqCst);
                Ok(AckReply { xdata }.into())
            }
            Request::Lk(lk) => {
                known(lk.fd)?;
                let flock = Flock { kind: lk.kind, ..lk.flock };
                self.brick.is_locked.store(lk.kind != LockType::Unlock, Ordering::SeqCst);
                Ok(LkReply { flock, xdata }.into())
            }
            Request::Fsync(fsync) => {
                known(fsync.fd).map(|()| ChangeReply { pre, post, xdata }.into()).map_err(Into::into)
            }
            Request::Release(Release { fd, .. }) | Request::Releasedir(Releasedir { fd, .. }) => {
                if self.fds.lock().remove(&fd).is_some() {
                    self.brick.open_fds.fetch_sub(1, Ordering::SeqCst);
                }
                Ok(AckReply { xdata }.into())
            }
            // Tells the client of contention first, as a brick would meanwhile.
            Request::Statfs(_) => {
                let flock = Flock {
                    kind: LockType::Write,
                    whence: 0,
                    start: 0,
                    len: 0,
                    pid: 0,
                    owner: mortar_types::LkOwner::default(),
                };
                let domain = Bytes::from_static(b"v-replicate-0");
                self.call_back(&Upcall::InodelkContention { gfid: FILE, flock, domain }.into());
                Err(Errno::ENOSYS.into())
            }
            _ => Err(Errno::EOPNOTSUPP.into()),
        }
    }

    pub(super) fn open(&self, gfid: Gfid) -> Result<Fd, Errno> {
        if self.brick.refuse_opens.load(Ordering::SeqCst) {
            return Err(Errno::ENOENT);
        }
        let mut fds = self.fds.lock();
        // Numbers differ from connection to connection.
        let fd = Fd((0..).find(|fd| !fds.contains_key(&Fd(*fd))).unwrap());
        fds.insert(fd, gfid);
        self.brick.open_fds.fetch_add(1, Ordering::SeqCst);
        Ok(fd)
    }

    pub(super) fn call_back(&self, callback: &Callback) {
        call_back(&self.connection, callback);
    }
}

pub(super) fn call_back(connection: &server::Connection, callback: &Callback) {
    let mut out = Writer::new();
    callback.encode(&mut out);
    let (number, version) = (programs::CALLBACK.number, programs::CALLBACK.version);
    let body: BytesMut = out.into_inner();
    connection.callback(mortar_rpc::Procedure::new(number, version, callback.procedure()), body);
}

#[derive(Default)]
pub(super) struct Sink(pub(super) Mutex<Vec<Upcall>>);

impl UpcallSink for Sink {
    fn upcall(&self, upcall: Upcall) {
        self.0.lock().push(upcall);
    }
}

impl Sink {
    pub(super) fn ups_and_downs(&self) -> String {
        let letter = |upcall: &Upcall| match upcall {
            Upcall::Up => 'U',
            Upcall::Down => 'D',
            _ => '.',
        };
        self.0.lock().iter().map(letter).collect()
    }
}

pub(super) struct Lab {
    pub(super) brick: Arc<Brick>,
    pub(super) address: SocketAddr,
    pub(super) server: Option<server::Server>,
    pub(super) _glusterd: server::Server,
    pub(super) options: Options,
}

pub(super) fn listen(address: SocketAddr) -> Listener {
    Listener::bind_tcp(address).unwrap()
}

impl Lab {
    pub(super) fn new() -> Self {
        let brick = Arc::new(Brick::default());
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let listener = listen(any);
        let address = listener.local_address().unwrap();
        *brick.port.lock() = address.port();
        let server = Some(listener.serve(Arc::new(BrickService(Arc::clone(&brick))), server::Options::default()));
        let listener = listen(any);
        let glusterd_port = listener.local_address().unwrap().port();
        let glusterd = listener.serve(Arc::new(Glusterd(Arc::clone(&brick))), server::Options::default());
        let mut options = Options::new("v-client-0", "127.0.0.1", "/srv/brick");
        options.glusterd_port = glusterd_port;
        options.process_name = "fuse".to_owned();
        Self { brick, address, server, _glusterd: glusterd, options }
    }

    pub(super) fn client(&self) -> (Arc<BrickClient>, Arc<Sink>) {
        let client = BrickClient::new(self.options.clone());
        let sink = Arc::new(Sink::default());
        client.subscribe(Arc::clone(&sink) as Arc<dyn UpcallSink>);
        (client, sink)
    }

    pub(super) async fn connected(&self) -> (Arc<BrickClient>, Arc<Sink>) {
        let (client, sink) = self.client();
        wait_for(&client, ConnectionState::Up).await;
        (client, sink)
    }

    pub(super) async fn stop(&mut self) {
        self.server.take().unwrap().shutdown().await;
    }

    pub(super) fn restart(&mut self) {
        let service = Arc::new(BrickService(Arc::clone(&self.brick)));
        self.server = Some(listen(self.address).serve(service, server::Options::default()));
    }
}

pub(super) async fn wait_for(client: &BrickClient, state: ConnectionState) {
    let mut states = client.state();
    tokio::time::timeout(Duration::from_secs(10), states.wait_for(|now| *now == state))
        .await
        .expect("in time")
        .unwrap();
}

pub(super) async fn wait_down(client: &BrickClient) -> ConnectError {
    let mut states = client.state();
    let down = states.wait_for(|now| matches!(now, ConnectionState::Down(_)));
    tokio::time::timeout(Duration::from_secs(10), down).await.expect("in time").unwrap();
    client.last_error().unwrap()
}

pub(super) async fn call(client: &Arc<BrickClient>, request: impl Into<Request>) -> Outcome<Reply> {
    client.call(&Context::default(), request.into()).await
}

pub(super) async fn open(client: &Arc<BrickClient>) -> Fd {
    let layer: Arc<dyn Fops> = Arc::clone(client) as Arc<dyn Fops>;
    layer.fop(&Context::default(), Open { gfid: FILE, flags: 0o1002, xdata: None }).await.unwrap().fd
}

pub(super) fn write(fd: Fd, data: &'static [u8]) -> Write {
    Write::new(FILE, fd, 0, Bytes::from_static(data))
}

pub(super) fn flush(fd: Fd) -> Flush {
    Flush { gfid: FILE, fd, xdata: None }
}

pub(super) fn lock(fd: Fd, kind: LockType) -> Lk {
    let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 1, owner: mortar_types::LkOwner::default() };
    Lk { gfid: FILE, fd, cmd: LockCmd::Set, kind, flock, xdata: None }
}

pub(super) async fn eventually(mut holds: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(10);
    while !holds() {
        assert!(Instant::now() < end, "it did not become true within 10 s");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
