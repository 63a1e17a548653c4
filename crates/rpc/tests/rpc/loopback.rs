//! Server and client of one process talk over loopback and a Unix socket.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures::future::join_all;
use mortar_rpc::client::{self, CallError, CloseReason, Events};
use mortar_rpc::server::{self, IncomingCall, Listener, Program, Response, Service, Session};
use mortar_rpc::tls::{Acceptor, ClientTls, Encryption, HostKey};
use mortar_rpc::{AuthKind, Endpoint, Procedure, dump};
use mortar_types::{Context, LkOwner, Pid};
use mortar_wire::header::ReplyStatus;
use parking_lot::{Condvar, Mutex};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;

const PROGRAM: u32 = 400_400;
const ECHO: Procedure = Procedure::new(PROGRAM, 3, 1);
/// Answers after as many milliseconds as its body says.
const SLEEP: Procedure = Procedure::new(PROGRAM, 3, 2);
const CALL_BACK: Procedure = Procedure::new(PROGRAM, 3, 3);
const NO_REPLY: Procedure = Procedure::new(PROGRAM, 3, 4);
const WHO: Procedure = Procedure::new(PROGRAM, 3, 5);
const HANG_UP: Procedure = Procedure::new(PROGRAM, 3, 6);
/// Waits forever, as a lock may.
const WAIT: Procedure = Procedure::new(PROGRAM, 3, 7);
/// Blocks the connection's task for as many milliseconds as its body says, as a disk may.
const BLOCK: Procedure = Procedure::new(PROGRAM, 3, 8);
/// Makes the client a background client.
const STEP_BACK: Procedure = Procedure::new(PROGRAM, 3, 9);
/// Waits for a pause of the other clients.
const PATIENT: Procedure = Procedure::new(PROGRAM, 3, 10);
/// Admits the client, where the service asks for that.
const HANDSHAKE: Procedure = Procedure::new(PROGRAM, 3, 11);
/// Blocks like [`BLOCK`] until a second such call has come. Its reply is empty if none has.
const MEET: Procedure = Procedure::new(PROGRAM, 3, 12);
const MET: &[u8] = b"both";

/// How many calls of [`MEET`] have come.
#[derive(Default)]
struct Meeting(Mutex<usize>, Condvar);

impl Meeting {
    fn join(&self) -> bool {
        let mut calls = self.0.lock();
        *calls += 1;
        self.1.notify_all();
        !self.1.wait_while_for(&mut calls, |calls| *calls < 2, Duration::from_secs(30)).timed_out()
    }
}

#[derive(Default)]
struct TestService {
    ended: Arc<AtomicUsize>,
    meeting: Arc<Meeting>,
    needs_handshake: bool,
    key: Option<HostKey>,
}

struct TestSession {
    connection: Arc<server::Connection>,
    ended: Arc<AtomicUsize>,
    meeting: Arc<Meeting>,
    programs: [Program; 2],
    is_background: AtomicBool,
    is_admitted: AtomicBool,
    blocked: AtomicUsize,
}

impl Service for TestService {
    fn connected(&self, connection: Arc<server::Connection>) -> Arc<dyn Session> {
        connection.want_pulse();
        let program = |version| Program { name: "test", number: PROGRAM, version };
        let (ended, programs) = (Arc::clone(&self.ended), [program(1), program(3)]);
        Arc::new(TestSession {
            connection,
            ended,
            meeting: Arc::clone(&self.meeting),
            programs,
            is_background: AtomicBool::new(false),
            is_admitted: AtomicBool::new(!self.needs_handshake),
            blocked: AtomicUsize::new(0),
        })
    }

    fn acceptor(&self) -> Option<Acceptor> {
        self.key.clone().map(Acceptor::Key)
    }
}

#[async_trait]
impl Session for TestSession {
    fn programs(&self) -> &[Program] {
        &self.programs
    }

    fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Relaxed)
    }

    fn may_wait(&self, procedure: Procedure) -> bool {
        procedure == WAIT
    }

    fn waits_for_pause(&self, procedure: Procedure) -> bool {
        procedure == PATIENT
    }

    fn is_background(&self) -> bool {
        self.is_background.load(Ordering::Relaxed)
    }

    async fn handle(&self, call: IncomingCall) -> Response {
        match call.procedure {
            ECHO => Response::Success { head: BytesMut::from(&call.body[..4]), payload: Some(call.body.slice(4..)) },
            SLEEP => {
                let millis = u32::from_be_bytes(call.body[..].try_into().unwrap());
                tokio::time::sleep(Duration::from_millis(millis.into())).await;
                Response::success(BytesMut::from(&call.body[..]))
            }
            CALL_BACK => {
                self.connection.callback(Procedure::new(1, 2, 3), BytesMut::from(&call.body[..]));
                Response::success(BytesMut::new())
            }
            NO_REPLY => Response::NoReply,
            STEP_BACK => {
                self.is_background.store(true, Ordering::Relaxed);
                Response::success(BytesMut::new())
            }
            HANDSHAKE => {
                self.is_admitted.store(true, Ordering::Relaxed);
                Response::success(BytesMut::new())
            }
            PATIENT => Response::success(BytesMut::new()),
            WHO => {
                assert_eq!(call.context.client, self.connection.id());
                let mut head = BytesMut::new();
                head.put_u32(call.context.uid);
                head.put_u32(call.context.groups.len() as u32);
                head.extend_from_slice(&call.context.lk_owner.0);
                Response::success(head)
            }
            HANG_UP => {
                self.connection.close();
                Response::NoReply
            }
            WAIT => std::future::pending().await,
            BLOCK => {
                let millis = u32::from_be_bytes(call.body[..4].try_into().unwrap());
                self.blocked.fetch_add(1, Ordering::SeqCst);
                std::thread::sleep(Duration::from_millis(millis.into()));
                self.blocked.fetch_sub(1, Ordering::SeqCst);
                Response::success(BytesMut::new())
            }
            MEET => Response::success(if self.meeting.join() { MET.into() } else { BytesMut::new() }),
            _ => Response::ProcUnavail,
        }
    }

    fn disconnected(&self) {
        assert_eq!(self.blocked.load(Ordering::SeqCst), 0, "no handler runs any more");
        self.ended.fetch_add(1, Ordering::SeqCst);
    }
}

struct Recorder {
    callbacks: mpsc::UnboundedSender<(Procedure, Bytes)>,
    closed: mpsc::UnboundedSender<String>,
}

impl Events for Recorder {
    fn callback(&self, procedure: Procedure, body: Bytes) {
        self.callbacks.send((procedure, body)).unwrap();
    }

    fn closed(&self, reason: &CloseReason) {
        let _ = self.closed.send(reason.to_string());
    }
}

struct Client {
    connection: Arc<client::ClientConnection>,
    callbacks: mpsc::UnboundedReceiver<(Procedure, Bytes)>,
    closed: mpsc::UnboundedReceiver<String>,
}

async fn client_with(endpoint: &Endpoint, options: client::ConnectOptions) -> Client {
    client_over(endpoint, options, None).await
}

async fn client_over(endpoint: &Endpoint, options: client::ConnectOptions, tls: Option<&Encryption>) -> Client {
    let (callbacks_sender, callbacks) = mpsc::unbounded_channel();
    let (closed_sender, closed) = mpsc::unbounded_channel();
    let events = Arc::new(Recorder { callbacks: callbacks_sender, closed: closed_sender });
    let connection = client::ClientConnection::connect_with(endpoint, options, tls, events).await.unwrap();
    Client { connection, callbacks, closed }
}

async fn client(endpoint: &Endpoint) -> Client {
    client_with(endpoint, client::ConnectOptions::default()).await
}

impl Client {
    async fn call(&self, procedure: Procedure, body: &[u8]) -> Result<Bytes, CallError> {
        self.connection.call(procedure, AuthKind::V3, &Context::default(), BytesMut::from(body), None).await
    }

    async fn sleep(&self, time: u32) -> Result<Bytes, CallError> {
        self.call(SLEEP, &millis(time)).await
    }
}

struct Running {
    endpoint: Endpoint,
    ended: Arc<AtomicUsize>,
    server: server::Server,
}

fn start(options: server::Options) -> Running {
    start_with(TestService::default(), options)
}

fn start_with(service: TestService, options: server::Options) -> Running {
    let ended = Arc::clone(&service.ended);
    let listener = Listener::bind_tcp("127.0.0.1:0".parse().unwrap()).unwrap();
    let endpoint = Endpoint::Address(listener.local_address().unwrap());
    let server = listener.serve(Arc::new(service), options);
    Running { endpoint, ended, server }
}

/// The body of a [`SLEEP`] call.
fn millis(millis: u32) -> Vec<u8> {
    millis.to_be_bytes().to_vec()
}

async fn eventually(mut holds: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(10);
    while !holds() {
        assert!(Instant::now() < end, "it did not become true within 10 s");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test]
async fn a_payload_comes_back_whole_over_tcp_and_unix() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("rpc.sock");
    let unix = Listener::bind_unix(&path).unwrap().serve(Arc::new(TestService::default()), server::Options::default());
    let tcp = start(server::Options::default());
    for endpoint in [tcp.endpoint.clone(), Endpoint::Unix(path.clone())] {
        let client = client(&endpoint).await;
        for size in [1usize, 100, 9000, 131_072, 3 << 20] {
            let payload: Bytes = (0..size).map(|at| (at % 251) as u8).collect();
            let head = BytesMut::from(&b"head"[..]);
            let context = Context::default();
            let reply =
                client.connection.call(ECHO, AuthKind::V3, &context, head, Some(payload.clone())).await.unwrap();
            assert_eq!((&reply[..4], reply.slice(4..)), (&b"head"[..], payload));
        }
    }
    unix.shutdown().await;
    assert!(!path.exists(), "the socket's file is removed");
}

#[tokio::test]
async fn replies_come_out_of_order() {
    let running = start(server::Options::default());
    let client = client(&running.endpoint).await;
    let slow = client.sleep(200);
    let fast = client.sleep(0);
    tokio::pin!(slow, fast);
    tokio::select! {
        biased;
        _ = &mut slow => panic!("the slow call ended first"),
        reply = &mut fast => assert_eq!(reply.unwrap(), millis(0)),
    }
    assert_eq!(slow.await.unwrap(), millis(200));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_callers_share_a_connection() {
    let running = start(server::Options::default());
    let client = Arc::new(client(&running.endpoint).await);
    let tasks: Vec<_> = (0..300u32)
        .map(|number| {
            let client = Arc::clone(&client);
            tokio::spawn(async move {
                let body = [number.to_be_bytes(), (number ^ 1).to_be_bytes()].concat();
                let procedure = if number % 3 == 0 { SLEEP } else { ECHO };
                let body = if procedure == SLEEP { &body[2..4] } else { &body[..] };
                let body = if procedure == SLEEP { [0, 0, body[0], body[1]].to_vec() } else { body.to_vec() };
                assert_eq!(client.call(procedure, &body).await.unwrap(), &body[..]);
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
}

#[tokio::test]
async fn the_credential_arrives() {
    let running = start(server::Options::default());
    let client = client(&running.endpoint).await;
    let context = Context {
        pid: Pid(77),
        uid: 12,
        groups: Arc::from([1, 2, 3]),
        lk_owner: LkOwner::from_slice(b"own"),
        ..Context::default()
    };
    let reply = client.connection.call(WHO, AuthKind::V3, &context, BytesMut::new(), None).await.unwrap();
    assert_eq!(&reply[..], b"\0\0\0\x0c\0\0\0\x03own");
    let too_long = context.with_owner(LkOwner::from_slice(&[1; 100]));
    let error = client.connection.call(WHO, AuthKind::V3, &too_long, BytesMut::new(), None).await.unwrap_err();
    assert_eq!(error.errno(), mortar_types::Errno::E2BIG);
    client.call(WHO, b"").await.expect("the connection goes on after a call that was not sent");
}

#[tokio::test]
async fn callbacks_reach_the_client() {
    let running = start(server::Options::default());
    let mut client = client(&running.endpoint).await;
    client.call(CALL_BACK, b"news").await.unwrap();
    assert_eq!(client.callbacks.recv().await.unwrap(), (Procedure::new(1, 2, 3), Bytes::from_static(b"news")));
}

#[tokio::test]
async fn what_is_not_served_is_refused_with_its_reason() {
    let running = start(server::Options::default());
    let client = client(&running.endpoint).await;
    let refused = |status| Err(CallError::Refused(status));
    assert_eq!(client.call(Procedure::new(9, 1, 1), b"").await, refused(ReplyStatus::ProgUnavail));
    let mismatch = ReplyStatus::ProgMismatch { low: 1, high: 3 };
    assert_eq!(client.call(Procedure::new(PROGRAM, 2, 1), b"").await, refused(mismatch));
    assert_eq!(client.call(Procedure::new(PROGRAM, 3, 99), b"").await, refused(ReplyStatus::ProcUnavail));
    let mismatch = ReplyStatus::ProgMismatch { low: 1, high: 1 };
    assert_eq!(client.call(Procedure::new(dump::PROGRAM, 2, 1), b"").await, refused(mismatch));
}

#[tokio::test]
async fn dump_lists_the_programs_and_ping_is_answered() {
    let running = start(server::Options::default());
    let client = client(&running.endpoint).await;
    assert_eq!(client.call(dump::PING, b"").await.unwrap(), &[0; 12][..]);
    let answer = client.call(dump::DUMP, &0xcaed_u64.to_be_bytes()).await.unwrap();
    let mut reader = mortar_wire::xdr::Reader::new(answer.slice(16..));
    let mut programs = Vec::new();
    while reader.u32().unwrap() == 1 {
        programs.push((reader.opaque().unwrap(), reader.u64().unwrap(), reader.u64().unwrap()));
    }
    reader.finish().unwrap();
    let expected = [("GF-DUMP", dump::PROGRAM, 1), ("test", PROGRAM, 1), ("test", PROGRAM, 3)];
    let expected: Vec<_> =
        expected.iter().map(|(name, number, version)| (Bytes::from(*name), u64::from(*number), *version)).collect();
    assert_eq!(programs, expected);
}

#[tokio::test]
async fn outstanding_calls_fail_when_the_server_goes() {
    let running = start(server::Options::default());
    let mut client = client(&running.endpoint).await;
    let pending = client.call(NO_REPLY, b"");
    let hang_up = client.call(HANG_UP, b"");
    assert_eq!(tokio::join!(pending, hang_up), (Err(CallError::Disconnected), Err(CallError::Disconnected)));
    assert_eq!(client.closed.recv().await.unwrap(), "closed by the server");
    assert_eq!(client.call(ECHO, b"late").await, Err(CallError::Disconnected));
    eventually(|| running.ended.load(Ordering::SeqCst) == 1).await;
}

#[tokio::test]
async fn shutdown_ends_every_session() {
    let running = start(server::Options::default());
    let (one, two) = (client(&running.endpoint).await, client(&running.endpoint).await);
    one.call(dump::PING, b"").await.unwrap();
    two.call(dump::PING, b"").await.unwrap();
    running.server.shutdown().await;
    assert_eq!(running.ended.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn dropping_the_client_ends_the_session_and_its_waiting_calls() {
    let running = start(server::Options::default());
    let client = client(&running.endpoint).await;
    let given_up = tokio::time::timeout(Duration::from_millis(20), client.call(WAIT, b"")).await;
    assert!(given_up.is_err());
    drop(client);
    eventually(|| running.ended.load(Ordering::SeqCst) == 1).await;
}

#[tokio::test]
async fn a_silent_server_is_given_up_after_the_ping_timeout() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::Address(listener.local_addr().unwrap());
    let silent = tokio::spawn(async move { listener.accept().await.unwrap() });
    let options =
        client::ConnectOptions { ping_timeout: Duration::from_millis(120), ..client::ConnectOptions::default() };
    let mut client = client_with(&endpoint, options).await;
    let start = Instant::now();
    assert_eq!(client.call(ECHO, b"body").await, Err(CallError::Disconnected));
    assert!(start.elapsed() >= Duration::from_millis(100));
    assert_eq!(client.closed.recv().await.unwrap(), "the server has not responded in the last 120ms");
    drop(silent.await);
}

#[tokio::test]
async fn the_ping_timeout_changes_on_a_connection_in_use() {
    let running = start(server::Options::default());
    let mut client = client_with(&running.endpoint, client::ConnectOptions::default()).await;
    client.connection.set_ping_timeout(Duration::from_millis(100));
    client.sleep(300).await.unwrap();
    assert!(client.closed.try_recv().is_err(), "the server answers pings");

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::Address(listener.local_addr().unwrap());
    let silent = tokio::spawn(async move { listener.accept().await.unwrap() });
    let mut client = client_with(&endpoint, client::ConnectOptions::default()).await;
    client.connection.set_ping_timeout(Duration::from_millis(120));
    assert_eq!(client.call(ECHO, b"body").await, Err(CallError::Disconnected));
    assert_eq!(client.closed.recv().await.unwrap(), "the server has not responded in the last 120ms");
    drop(silent.await);
}

#[tokio::test]
async fn pings_keep_a_connection_with_a_long_call() {
    let running = start(server::Options::default());
    let options = client::ConnectOptions { ping_timeout: Duration::from_secs(2), ..client::ConnectOptions::default() };
    let client = client_with(&running.endpoint, options).await;
    client.sleep(5000).await.unwrap();
}

/// Runs `client` and a server on separate runtimes, so that blocking one does not block the other, as between hosts.
fn beside_a_server<T>(options: server::Options, client: impl AsyncFnOnce(Endpoint) -> T) -> T {
    let (theirs, ours) = (tokio::runtime::Runtime::new().unwrap(), tokio::runtime::Runtime::new().unwrap());
    let running = {
        let _spawned_there = theirs.enter();
        start(options)
    };
    ours.block_on(client(running.endpoint.clone()))
}

/// Makes a call that blocks the server for 2 s, from a client with a ping timeout of 600 ms.
fn a_call_that_blocks(pulse: bool) -> Result<Bytes, CallError> {
    beside_a_server(server::Options { pulse, ..server::Options::default() }, async |endpoint| {
        let options =
            client::ConnectOptions { ping_timeout: Duration::from_millis(600), ..client::ConnectOptions::default() };
        client_with(&endpoint, options).await.call(BLOCK, &2000_u32.to_be_bytes()).await
    })
}

#[test]
fn a_server_that_waits_for_its_disk_is_not_taken_for_dead() {
    assert_eq!(a_call_that_blocks(true), Ok(Bytes::new()));
    assert_eq!(a_call_that_blocks(false), Err(CallError::Disconnected));
}

#[test]
fn an_answer_does_not_wait_for_the_calls_that_came_with_it() {
    let blocked = beside_a_server(server::Options { pulse: true, ..server::Options::default() }, async |endpoint| {
        let gathering = client::ConnectOptions { gather: true, ..client::ConnectOptions::default() };
        let (other, client) = (client(&endpoint).await, client_with(&endpoint, gathering).await);
        // The server's runtime knows only after a moment that a new socket can be written to.
        client.call(ECHO, b"body").await.unwrap();
        let first = async {
            client.call(BLOCK, &1_u32.to_be_bytes()).await.unwrap();
            other.call(MEET, b"").await.unwrap();
        };
        tokio::join!(first, client.call(MEET, b"")).1
    });
    assert_eq!(blocked.unwrap(), MET);
}

#[test]
fn calls_that_block_keep_no_other_client_waiting() {
    for calls in [&[BLOCK, MEET][..], &[MEET]] {
        let options = server::Options { pulse: true, ..server::Options::default() };
        let mut answers = beside_a_server(options, async |endpoint| {
            let (blocking, other) = (client(&endpoint).await, client(&endpoint).await);
            other.call(ECHO, b"body").await.unwrap();
            let blocked = join_all(calls.iter().map(async |call| blocking.call(*call, &1_u32.to_be_bytes()).await));
            let later = async {
                tokio::time::sleep(Duration::from_millis(50)).await;
                other.call(MEET, b"").await.unwrap();
            };
            tokio::join!(later, blocked).1
        });
        assert_eq!(answers.pop().unwrap().unwrap(), MET, "of {} calls", calls.len());
    }
}

/// Makes large background calls that each block a thread. `calls` holds their milliseconds.
async fn block_in_the_background(
    client: &Client,
    procedure: Procedure,
    calls: &[u32],
) -> Vec<Result<Bytes, CallError>> {
    client.call(STEP_BACK, b"").await.unwrap();
    // This client was a foreground client until now. Wait until it counts as idle.
    tokio::time::sleep(Duration::from_millis(50)).await;
    let body = |ms: &u32| [&ms.to_be_bytes()[..], &[0; 8 << 10]].concat();
    join_all(calls.iter().map(async |ms| client.call(procedure, &body(ms)).await)).await
}

#[test]
fn large_calls_in_the_background_are_performed_beside_each_other() {
    let answers = beside_a_server(server::Options::default(), async |endpoint| {
        block_in_the_background(&client(&endpoint).await, MEET, &[0, 0]).await
    });
    assert_eq!(answers, [Ok(MET.into()), Ok(MET.into())]);
}

#[test]
fn what_waits_beside_a_connection_keeps_no_turn() {
    let answer = beside_a_server(server::Options::default(), async |endpoint| {
        let client = client(&endpoint).await;
        block_in_the_background(&client, BLOCK, &[0]).await;
        let large = [0; 8 << 10];
        let waiting = join_all((0..100).map(|_| client.call(WAIT, &large)));
        assert!(tokio::time::timeout(Duration::from_millis(100), waiting).await.is_err());
        tokio::time::timeout(Duration::from_secs(10), client.call(BLOCK, &large)).await
    });
    assert_eq!(answer, Ok(Ok(Bytes::new())));
}

#[test]
fn a_session_ends_after_what_is_performed_beside_its_connection() {
    let (theirs, ours) = (tokio::runtime::Runtime::new().unwrap(), tokio::runtime::Runtime::new().unwrap());
    let running = {
        let _spawned_there = theirs.enter();
        start(server::Options::default())
    };
    ours.block_on(async {
        let client = client(&running.endpoint).await;
        let blocked = block_in_the_background(&client, BLOCK, &[500, 500, 500]);
        assert!(tokio::time::timeout(Duration::from_millis(200), blocked).await.is_err());
        drop(client);
        eventually(|| running.ended.load(Ordering::SeqCst) == 1).await;
    });
}

#[tokio::test]
async fn a_call_for_which_nobody_waits_waits_for_a_pause_of_the_others() {
    let running = start(server::Options::default());
    let (patient, other) = (client(&running.endpoint).await, client(&running.endpoint).await);
    patient.call(STEP_BACK, b"").await.unwrap();
    let overtaken = async {
        // The server reads the calls in order, so the other client is at work from here on.
        other.call(ECHO, b"body").await.unwrap();
        loop {
            // The wait is short, so on a busy machine it may be over before the next call is read.
            tokio::select! {
                biased;
                _ = patient.call(PATIENT, b"") => {}
                next = patient.call(ECHO, b"next") => break next,
            }
        }
    };
    let for_ever = u32::MAX.to_be_bytes();
    tokio::select! {
        biased;
        _ = other.call(SLEEP, &for_ever) => panic!("the call never ends"),
        next = tokio::time::timeout(Duration::from_secs(10), overtaken) => assert!(matches!(next, Ok(Ok(_))), "{next:?}"),
    }
}

#[tokio::test]
async fn a_server_counts_as_alive_only_when_it_was_asked_and_an_idle_one_is_asked_again() {
    let running = start(server::Options::default());
    let (ping_timeout, proven_for) = (Duration::from_secs(2), Duration::from_secs(16));
    let client =
        client_with(&running.endpoint, client::ConnectOptions { ping_timeout, proven_for, ..<_>::default() }).await;
    client.call(SLEEP, &50_u32.to_be_bytes()).await.unwrap();
    let answered = Instant::now();
    assert!(client.connection.alive_at().unwrap() <= answered - Duration::from_millis(50));
    while client.connection.alive_at() < Some(answered) {
        assert!(answered.elapsed() < proven_for, "no ping has followed");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn an_old_call_fails_and_the_connection_stays() {
    let running = start(server::Options::default());
    let options = client::ConnectOptions {
        ping_timeout: Duration::from_millis(200),
        frame_timeout: Duration::from_millis(50),
        ..client::ConnectOptions::default()
    };
    let client = client_with(&running.endpoint, options).await;
    assert_eq!(client.call(WAIT, b"").await, Err(CallError::Timeout));
    client.call(ECHO, b"body").await.unwrap();
}

#[tokio::test]
async fn beyond_the_outstanding_limit_nothing_is_read_but_lock_waiters_do_not_count() {
    let running = start(server::Options { outstanding_max: 1, waiting_max: 2, ..server::Options::default() });
    let client = client(&running.endpoint).await;
    let lock_one = client.call(WAIT, b"");
    let lock_two = client.call(WAIT, b"");
    let lock_three = client.call(WAIT, b"");
    let slow = client.sleep(100);
    let fast = client.sleep(0);
    tokio::pin!(lock_one, lock_two, lock_three, slow, fast);
    tokio::select! {
        biased;
        _ = &mut lock_one => panic!("nobody answers"),
        _ = &mut lock_two => panic!("nobody answers"),
        refused = &mut lock_three => assert_eq!(refused, Err(CallError::Refused(ReplyStatus::SystemErr))),
    }
    tokio::select! {
        biased;
        _ = &mut slow => {}
        _ = &mut fast => panic!("it was read while another call was outstanding"),
    }
    fast.await.unwrap();
}

/// Programs that use libgfapi may write any amount in one call.
#[tokio::test]
async fn a_record_of_any_size_is_taken_where_the_server_says_so() {
    let record_bytes_max = 128 << 20;
    let running = start(server::Options { record_bytes_max, ..server::Options::default() });
    let client = client_with(
        &running.endpoint,
        client::ConnectOptions { record_bytes_max, ..client::ConnectOptions::default() },
    )
    .await;
    let body = vec![7; 40 << 20];
    assert!(client.call(ECHO, &body).await.unwrap() == body);
    client.call(ECHO, b"small").await.expect("the connection goes on");
    let usual = start(server::Options::default());
    let refused = client_with(&usual.endpoint, client::ConnectOptions::default()).await.call(ECHO, &body).await;
    assert_eq!(refused, Err(CallError::Disconnected));
}

fn asks_for_a_handshake() -> TestService {
    TestService { needs_handshake: true, ..TestService::default() }
}

#[tokio::test]
async fn large_messages_are_for_clients_that_are_admitted() {
    let running = start_with(asks_for_a_handshake(), server::Options::default());
    let body = vec![7; 65 << 10];
    assert!(client(&running.endpoint).await.call(ECHO, &body).await == Err(CallError::Disconnected));
    let admitted = client(&running.endpoint).await;
    admitted.call(HANDSHAKE, b"").await.unwrap();
    assert!(admitted.call(ECHO, &body).await.unwrap() == body);
}

#[tokio::test]
async fn only_clients_that_are_admitted_may_stay_idle() {
    let options = server::Options { admission_timeout: Duration::from_secs(1), ..server::Options::default() };
    let running = start_with(asks_for_a_handshake(), options);
    let admitted = client(&running.endpoint).await;
    admitted.call(HANDSHAKE, b"").await.unwrap();
    let silent = client(&running.endpoint).await;
    eventually(|| silent.connection.is_closed()).await;
    admitted.call(ECHO, b"body").await.expect("the older connection goes on");
}

#[tokio::test]
async fn a_server_has_its_number_of_connections() {
    let running = start(server::Options { connections_max: 2, ..server::Options::default() });
    let (_first, second) = (client(&running.endpoint).await, client(&running.endpoint).await);
    assert_eq!(client(&running.endpoint).await.call(ECHO, b"body").await, Err(CallError::Disconnected));
    second.call(ECHO, b"body").await.unwrap();
}

#[tokio::test]
async fn one_address_has_a_share_of_the_connections() {
    let running = start(server::Options { connections_per_address_max: 2, ..server::Options::default() });
    let (first, second) = (client(&running.endpoint).await, client(&running.endpoint).await);
    assert_eq!(client(&running.endpoint).await.call(ECHO, b"body").await, Err(CallError::Disconnected));
    second.call(ECHO, b"body").await.unwrap();
    first.connection.close();
    eventually(|| running.ended.load(Ordering::SeqCst) == 1).await;
    client(&running.endpoint).await.call(ECHO, b"body").await.expect("the place is free again");
}

#[tokio::test]
async fn a_large_message_that_is_announced_and_not_sent_keeps_no_room() {
    let (record_bytes_max, large_record_timeout) = (1 << 30, Duration::from_millis(200));
    let running = start(server::Options { record_bytes_max, large_record_timeout, ..server::Options::default() });
    let Endpoint::Address(address) = running.endpoint else { unreachable!() };
    let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
    socket.write_all(&(0x8000_0000_u32 | (64 << 20)).to_be_bytes()).await.unwrap();
    let asked = Instant::now();
    // An end of file or a reset.
    let _ =
        tokio::time::timeout(Duration::from_secs(8), socket.read_to_end(&mut Vec::new())).await.expect("it is closed");
    assert!(asked.elapsed() >= large_record_timeout / 2, "the message was refused, and not waited for");
}

#[tokio::test]
async fn garbage_closes_the_connection_and_nothing_else() {
    let running = start(server::Options::default());
    let Endpoint::Address(address) = running.endpoint else { unreachable!() };
    let garbage: [&[u8]; 5] = [
        b"GET / HTTP/1.0\r\n\r\n",
        &[0xff; 64],
        &[0x80, 0, 0, 4, 0, 0, 0, 0],
        &[0x80, 0, 0, 12, 0, 0, 0, 1, 0, 0, 0, 7, 0, 0, 0, 0],
        &[0; 64 << 10],
    ];
    for bytes in garbage {
        let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
        socket.write_all(bytes).await.unwrap();
        let mut rest = Vec::new();
        // An end of file or a reset.
        let _ =
            tokio::time::timeout(Duration::from_secs(5), socket.read_to_end(&mut rest)).await.expect("it is closed");
        assert!(rest.is_empty());
    }
    client(&running.endpoint).await.call(ECHO, b"body").await.unwrap();
}

#[tokio::test]
async fn a_garbled_reply_closes_the_client() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::Address(listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.write_all(b"HTTP/1.0 400 Bad Request\r\n\r\n").await.unwrap();
        let _ = socket.read_to_end(&mut Vec::new()).await;
    });
    let mut client = client(&endpoint).await;
    assert_eq!(client.call(ECHO, b"body").await, Err(CallError::Disconnected));
    assert!(client.closed.recv().await.unwrap().starts_with("the server does not speak RPC"));
}

#[tokio::test]
async fn a_client_comes_from_a_low_port_on_request() {
    if !mortar_testkit::needs::met("a_client_comes_from_a_low_port_on_request", &[mortar_testkit::needs::Need::Root]) {
        return;
    }
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::Address(listener.local_addr().unwrap());
    let options = client::ConnectOptions { low_port: true, ..client::ConnectOptions::default() };
    let _clients = (client_with(&endpoint, options).await, client_with(&endpoint, options).await);
    let ports = [listener.accept().await.unwrap().1.port(), listener.accept().await.unwrap().1.port()];
    assert!(ports[0] < 1024 && ports[1] < 1024 && ports[0] != ports[1], "{ports:?}");
}

#[tokio::test]
async fn every_address_of_a_name_is_tried() {
    // "localhost" may give ::1 first, where nothing listens.
    let running = start(server::Options::default());
    let Endpoint::Address(address) = running.endpoint else { unreachable!() };
    let endpoint = Endpoint::Host { host: "localhost".into(), port: address.port() };
    client(&endpoint).await.call(ECHO, b"body").await.unwrap();
}

#[tokio::test]
async fn a_socket_left_behind_is_replaced_a_live_one_is_not() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("rpc.sock");
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    let live = Listener::bind_unix(&path).unwrap();
    assert!(Listener::bind_unix(&path).is_err());
    drop(live);
    let file = folder.path().join("file");
    std::fs::write(&file, "data").unwrap();
    assert!(Listener::bind_unix(&file).is_err());
    assert_eq!(std::fs::read(&file).unwrap(), b"data");
}

#[tokio::test]
async fn a_client_that_does_not_read_is_cut_off_by_callbacks() {
    struct Shouting(Mutex<Option<Arc<server::Connection>>>);
    impl Service for Shouting {
        fn connected(&self, connection: Arc<server::Connection>) -> Arc<dyn Session> {
            *self.0.lock() = Some(Arc::clone(&connection));
            TestService::default().connected(connection)
        }
    }
    let listener = Listener::bind_tcp("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = listener.local_address().unwrap();
    let service = Arc::new(Shouting(Mutex::new(None)));
    let _server = listener.serve(Arc::clone(&service) as Arc<dyn Service>, server::Options::default());
    let _deaf = tokio::net::TcpStream::connect(address).await.unwrap();
    eventually(|| service.0.lock().is_some()).await;
    let connection = service.0.lock().clone().unwrap();
    for _ in 0..200 {
        connection.callback(Procedure::new(1, 1, 1), BytesMut::zeroed(1 << 20));
        tokio::task::yield_now().await;
    }
    assert!(connection.is_closed());
}

fn start_with_tls(options: server::Options) -> (Running, Encryption) {
    let key = HostKey::generate();
    let tls = ClientTls { key: HostKey::generate(), servers: Some([key.public()].into()), unless_local: false };
    (start_with(TestService { key: Some(key), ..TestService::default() }, options), Encryption::Keys(tls))
}

#[tokio::test(flavor = "multi_thread")]
async fn one_port_serves_plain_and_encrypted_calls_of_every_size_from_many_threads() {
    let (running, tls) = start_with_tls(server::Options::default());
    for tls in [None, Some(&tls)] {
        let mut client = client_over(&running.endpoint, client::ConnectOptions::default(), tls).await;
        assert_eq!(client.connection.server_key().is_some(), tls.is_some());
        // Around the sizes of a TLS record and of an encrypted part, and more than the sockets hold.
        let sizes = [4, 5, 16_300, 16_384, 16_385, 131_072, 135_168, 135_169, 3_000_001];
        let calls = sizes.into_iter().cycle().take(90).enumerate().map(|(number, size)| {
            let connection = Arc::clone(&client.connection);
            tokio::spawn(async move {
                let body: Bytes = (0..size).map(|at: usize| (at % 251 + number) as u8).collect();
                let (head, context) = (BytesMut::from(&body[..4]), Context::default());
                let echoed = connection.call(ECHO, AuthKind::V3, &context, head, Some(body.slice(4..))).await;
                assert!(echoed.unwrap() == body, "call {number} of {size} bytes");
            })
        });
        join_all(calls.collect::<Vec<_>>()).await.into_iter().for_each(Result::unwrap);
        client.call(CALL_BACK, b"news").await.unwrap();
        assert_eq!(client.callbacks.recv().await.unwrap().1, "news");
        assert!(client.call(HANG_UP, b"").await.is_err());
    }
}

#[tokio::test]
async fn a_handshake_that_is_garbled_or_unfinished_ends_its_connection_only() {
    let options = server::Options { admission_timeout: Duration::from_millis(300), ..server::Options::default() };
    let (running, tls) = start_with_tls(options);
    let Endpoint::Address(address) = running.endpoint else { unreachable!() };
    for first in [&b""[..], b"\x16", b"\x16\x03\x01\x40\x00\x01", b"\x16\x03\x01\x00\x04\xff\xff\xff\xff"] {
        let mut stranger = tokio::net::TcpStream::connect(address).await.unwrap();
        stranger.write_all(first).await.unwrap();
        let ended = tokio::time::timeout(Duration::from_secs(30), stranger.read_to_end(&mut Vec::new())).await;
        assert!(ended.is_ok(), "{first:?}");
    }
    let client = client_over(&running.endpoint, client::ConnectOptions::default(), Some(&tls)).await;
    assert_eq!(client.call(ECHO, b"ping").await.unwrap(), "ping");
}
