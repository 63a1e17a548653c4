//! A connection to a server, shared by all callers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures::task::AtomicWaker;
use mortar_api::access::PublicKey;
use mortar_types::Context;
use mortar_wire::auth;
use mortar_wire::header::{self, Procedure};
use mortar_wire::record::RECORD_BYTES_DEFAULT;
use parking_lot::Mutex;
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tokio::sync::Notify;

use crate::client::calls::{CallError, Calls};
use crate::client::driver::{self, Events};
use crate::dump;
use crate::outbox::{Flush, Outbox};
use crate::socket::{Endpoint, Keepalive, Stream, WriteHalf, is_within_machine, set_options};
use crate::tls::{self, Encryption, Proof};

/// With more than this many unsent bytes, new calls wait.
const OUTBOX_BYTES_MAX: usize = 32 << 20;

/// How a connection behaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectOptions {
    /// The timeout for connecting to each address of the endpoint.
    pub connect_timeout: Duration,
    /// A server that sends nothing for this long while a ping waits for its answer is given up. Zero: no pings.
    pub ping_timeout: Duration,
    /// A call without a reply for this long fails. The connection stays (`frame-timeout`).
    pub frame_timeout: Duration,
    pub record_bytes_max: usize,
    pub keepalive: Keepalive,
    /// Data that stays unacknowledged for this long ends the connection. Zero: the kernel's rule.
    pub user_timeout: Duration,
    /// The connection's task sends calls in batches. That is cheaper for a caller that makes hundreds at a time, but
    /// delays a single call. Without this option, only unhurried calls are batched.
    pub gather: bool,
    /// For this long after a reply, the server is watched for silence even with no call in flight, because caches rely
    /// on its promises.
    pub watched_for: Duration,
    /// For this long after a reply or a callback, a ping now and then keeps [`Connection::alive_at`] recent. No timeout
    /// applies to these pings.
    pub proven_for: Duration,
    /// Connect from a port that only root can have, if one is free. Some servers admit no other clients.
    pub low_port: bool,
}

/// Calls that were gathered for longer than this are sent without waiting for the connection's task, so that the server
/// can begin while the caller goes on.
const GATHER_MAX: Duration = Duration::from_micros(200);

impl Default for ConnectOptions {
    /// GlusterFS's values for brick connections.
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(10),
            ping_timeout: Duration::from_secs(42),
            frame_timeout: Duration::from_secs(1800),
            record_bytes_max: RECORD_BYTES_DEFAULT,
            keepalive: Keepalive::default(),
            user_timeout: Duration::ZERO,
            gather: false,
            watched_for: Duration::ZERO,
            proven_for: Duration::ZERO,
            low_port: false,
        }
    }
}

/// The privileged ports to connect from. Many services listen on lower ones (bindresvport(3)).
const LOW_PORTS: std::ops::Range<u16> = 600..1024;

/// An open connection. Dropping the last handle closes it.
pub struct ClientConnection {
    shared: Arc<Shared>,
    proof: Proof,
    is_local: bool,
}

impl std::fmt::Debug for ClientConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientConnection").field("server", &self.shared.server).finish_non_exhaustive()
    }
}

impl ClientConnection {
    /// Connects to the first address of the endpoint that answers, without encryption.
    pub async fn connect(
        endpoint: &Endpoint,
        options: ConnectOptions,
        events: Arc<dyn Events>,
    ) -> io::Result<Arc<Self>> {
        Self::connect_with(endpoint, options, None, events).await
    }

    /// As [`Self::connect`]. With `tls`, a connection over TCP is encrypted.
    pub async fn connect_with(
        endpoint: &Endpoint,
        options: ConnectOptions,
        tls: Option<&Encryption>,
        events: Arc<dyn Events>,
    ) -> io::Result<Arc<Self>> {
        let (stream, proof) = match endpoint {
            Endpoint::Unix(path) => (Stream::Unix(UnixStream::connect(path).await?), Proof::Nothing),
            Endpoint::Address(address) => connect_address(*address, &options, tls).await?,
            Endpoint::Host { host, port } => connect_host(host, *port, &options, tls).await?,
        };
        let is_local = match &stream {
            Stream::Tcp(stream) | Stream::Tls(stream, _) => is_within_machine(stream)?,
            Stream::Unix(_) => true,
        };
        let (read, write) = stream.into_split();
        let shared = Arc::new(Shared {
            server: endpoint.to_string(),
            socket: write,
            outbox: Mutex::new(Outbox::default()),
            calls: Mutex::new(Calls::new()),
            driver: AtomicWaker::new(),
            drained: Notify::new(),
            ping_timeout: Mutex::new(options.ping_timeout),
            gather: options.gather,
        });
        tokio::spawn(driver::run(Arc::clone(&shared), read, options, events));
        Ok(Arc::new(Self { shared, proof, is_local }))
    }

    /// The key that the server has proved, if the connection has TLS with keys.
    pub fn server_key(&self) -> Option<PublicKey> {
        self.server_keys().first().copied()
    }

    /// [`Self::server_key`], and then the keys that it has replaced.
    pub fn server_keys(&self) -> &[PublicKey] {
        self.proof.keys()
    }

    /// Whether the server is on this machine.
    pub const fn is_local(&self) -> bool {
        self.is_local
    }

    /// Calls a procedure and waits for its reply's body. `head` is the XDR body, `payload` follows it unpadded.
    /// Dropping the future gives the reply up; the server still performs the call.
    pub async fn call(
        &self,
        procedure: Procedure,
        kind: auth::Kind,
        context: &Context,
        head: BytesMut,
        payload: Option<Bytes>,
    ) -> Result<Bytes, CallError> {
        let shared = &*self.shared;
        shared.wait_for_room().await?;
        let (xid, reply) = shared.calls.lock().add_caller(Instant::now())?;
        let mut forget = Forget { shared, xid: Some(xid) };
        shared.send(xid, procedure, kind, context, head, payload)?;
        let outcome = reply.await.unwrap_or(Err(CallError::Disconnected));
        // The reply has removed the call from the table.
        forget.xid = None;
        outcome
    }

    /// Calls a procedure without waiting for a reply. The server need not send one, and one that comes is dropped. It
    /// ignores the outbox limit, so use it only for small calls that the server has asked for.
    pub fn notify(
        &self,
        procedure: Procedure,
        kind: auth::Kind,
        context: &Context,
        head: BytesMut,
    ) -> Result<(), CallError> {
        let xid = self.shared.calls.lock().next_xid()?;
        self.shared.send(xid, procedure, kind, context, head, None)
    }

    /// Changes [`ConnectOptions::ping_timeout`] for the running connection.
    pub fn set_ping_timeout(&self, timeout: Duration) {
        *self.shared.ping_timeout.lock() = timeout;
        self.shared.driver.wake();
    }

    /// Ends the connection; everything outstanding fails.
    pub fn close(&self) {
        self.shared.close();
    }

    /// The last moment at which the server certainly ran: when the newest request was sent that it has answered. A reply
    /// may have waited in the socket while this process stood still.
    pub fn alive_at(&self) -> Option<Instant> {
        self.shared.calls.lock().alive_at
    }

    pub fn is_closed(&self) -> bool {
        self.shared.calls.lock().is_closed()
    }
}

impl Drop for ClientConnection {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// Takes a call off the table when its caller goes away.
struct Forget<'a> {
    shared: &'a Shared,
    xid: Option<u32>,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        if let Some(xid) = self.xid {
            self.shared.calls.lock().take(xid);
        }
    }
}

async fn connect_host(
    host: &str,
    port: u16,
    options: &ConnectOptions,
    tls: Option<&Encryption>,
) -> io::Result<(Stream, Proof)> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the name resolves to no address");
    for address in tokio::net::lookup_host((host, port)).await? {
        match connect_address(address, options, tls).await {
            Ok(connected) => return Ok(connected),
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn connect_address(
    address: std::net::SocketAddr,
    options: &ConnectOptions,
    tls: Option<&Encryption>,
) -> io::Result<(Stream, Proof)> {
    let stream = connect_tcp(address, options).await?;
    let Some(tls) = tls else { return Ok((Stream::Tcp(stream), Proof::Nothing)) };
    // The server's process answers the handshake, so it may take as long as for a ping.
    let limit =
        if options.ping_timeout.is_zero() { ConnectOptions::default().ping_timeout } else { options.ping_timeout };
    tokio::time::timeout(limit.max(options.connect_timeout), tls::connect(stream, tls)).await?
}

async fn connect_tcp(address: std::net::SocketAddr, options: &ConnectOptions) -> io::Result<TcpStream> {
    let connected = async {
        if options.low_port
            && let Some(stream) = connect_from_low_port(address).await?
        {
            return Ok(stream);
        }
        TcpStream::connect(address).await
    };
    let stream = tokio::time::timeout(options.connect_timeout, connected)
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    set_options(&stream, options.keepalive, options.user_timeout)?;
    Ok(stream)
}

/// Connects from a privileged port; `None` if this process may not bind one, or none is free.
async fn connect_from_low_port(address: std::net::SocketAddr) -> io::Result<Option<TcpStream>> {
    let here = if address.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    for port in LOW_PORTS.rev() {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        let connected = match socket.bind((here, port).into()) {
            Ok(()) => socket.connect(address).await,
            Err(error) => Err(error),
        };
        match connected {
            Ok(stream) => return Ok(Some(stream)),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(None),
            // The port is in use, or its last connection to this server has only just ended.
            Err(error) if matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::AddrNotAvailable) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// What callers and the connection's task share.
pub(super) struct Shared {
    pub(super) server: String,
    pub(super) socket: WriteHalf,
    pub(super) outbox: Mutex<Outbox>,
    pub(super) calls: Mutex<Calls>,
    /// The connection's task, woken to send what the socket did not take.
    pub(super) driver: AtomicWaker,
    /// Notified when the outbox has room again.
    pub(super) drained: Notify,
    pub(super) ping_timeout: Mutex<Duration>,
    gather: bool,
}

impl Shared {
    pub(super) fn close(&self) {
        let waiting = self.calls.lock().close();
        let Some(waiting) = waiting else { return };
        self.socket.close();
        self.outbox.lock().clear();
        for waiter in waiting {
            waiter.answer(Err(CallError::Disconnected));
        }
        self.drained.notify_waiters();
        self.driver.wake();
    }

    async fn wait_for_room(&self) -> Result<(), CallError> {
        while self.outbox.lock().bytes() > OUTBOX_BYTES_MAX {
            let drained = self.drained.notified();
            // Check again after registering: the outbox may have drained in between.
            if self.outbox.lock().bytes() > OUTBOX_BYTES_MAX {
                drained.await;
            }
        }
        Ok(())
    }

    pub(super) fn ping(&self, now: Instant) -> Result<(), CallError> {
        let xid = self.calls.lock().add_ping(now)?;
        self.send(xid, dump::PING, auth::Kind::V2, &Context::default(), BytesMut::new(), None)
    }

    fn send(
        &self,
        xid: u32,
        procedure: Procedure,
        kind: auth::Kind,
        context: &Context,
        head: BytesMut,
        payload: Option<Bytes>,
    ) -> Result<(), CallError> {
        let start = |out: &mut BytesMut| {
            header::encode_call_start(out, xid, header::RPC_VERSION, procedure);
            auth::encode(kind, context, out)?;
            header::encode_no_verifier(out);
            Ok::<(), CallError>(())
        };
        let mut outbox = self.outbox.lock();
        let idle = outbox.bytes() == 0;
        outbox.push(start, head, payload)?;
        // If earlier data waits in the outbox, the connection's task sends this call after it.
        let gather = self.gather || context.is_unhurried;
        let is_due = gather && outbox.waits() > GATHER_MAX;
        if !idle && !is_due {
            return Ok(());
        }
        if gather && idle {
            drop(outbox);
            self.driver.wake();
            return Ok(());
        }
        match outbox.flush(&self.socket) {
            Ok(Flush::Done) => {
                drop(outbox);
                if !idle {
                    // The connection's task finds the outbox empty, and would not wake the callers that wait for room.
                    self.drained.notify_waiters();
                }
                Ok(())
            }
            Ok(Flush::Blocked) => {
                drop(outbox);
                self.driver.wake();
                Ok(())
            }
            Err(_) => {
                drop(outbox);
                self.close();
                Err(CallError::Disconnected)
            }
        }
    }
}
