//! One accepted connection: the handle that sessions keep. Its task is in [`super::driver`].

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use futures::task::AtomicWaker;
use mortar_logic::guard::Visitor;
use mortar_types::ClientId;
use mortar_wire::header::{self, CallHeader, OpaqueAuth, Procedure};
use parking_lot::Mutex;

use crate::outbox::{Flush, Outbox, TooLong};
use crate::socket::WriteHalf;
use crate::tls::Proof;

/// With more than this many unsent bytes, a callback closes the connection: the peer has stopped reading.
const CALLBACK_BACKLOG_BYTES_MAX: usize = 16 << 20;

/// The other end of the connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Peer {
    Tcp { remote: SocketAddr, local: SocketAddr },
    Unix { uid: u32, pid: Option<i32> },
}

impl std::fmt::Display for Peer {
    /// `address:port`, as GlusterFS shows clients; `unix` for a local socket.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tcp { remote, .. } => write!(f, "{}:{}", remote.ip().to_canonical(), remote.port()),
            Self::Unix { .. } => f.write_str("unix"),
        }
    }
}

/// The server's handle of a connection.
#[derive(Debug)]
pub struct Connection {
    id: ClientId,
    peer: Peer,
    proof: Proof,
    pub(super) socket: WriteHalf,
    pub(super) outbox: Mutex<Outbox>,
    /// The connection's task, to be woken when data is left in the outbox or the connection is closed.
    pub(super) driver: AtomicWaker,
    closed: AtomicBool,
    /// See [`Self::was_left`].
    pub(super) left: AtomicBool,
    callback_xid: AtomicU32,
    /// The upper 63 bits hold when the task last began to work, in microseconds after `created`. The lowest bit is set
    /// while it works.
    work: AtomicU64,
    created: Instant,
    wants_pulse: AtomicBool,
}

impl Connection {
    pub(super) fn new(id: ClientId, peer: Peer, proof: Proof, socket: WriteHalf) -> Self {
        Self {
            id,
            peer,
            proof,
            socket,
            outbox: Mutex::new(Outbox::default()),
            driver: AtomicWaker::new(),
            closed: AtomicBool::new(false),
            left: AtomicBool::new(false),
            // The first callback of a real brick has xid 1.
            callback_xid: AtomicU32::new(1),
            work: AtomicU64::new(0),
            created: Instant::now(),
            wants_pulse: AtomicBool::new(false),
        }
    }

    /// Unique in this process.
    pub const fn id(&self) -> ClientId {
        self.id
    }

    pub const fn peer(&self) -> &Peer {
        &self.peer
    }

    /// The common name of the certificate that the client has proved, if it has spoken GlusterFS's TLS.
    pub fn certificate_name(&self) -> Option<&str> {
        if let Proof::Name(name) = &self.proof { Some(name) } else { None }
    }

    /// The client as a volume's guard sees it now. A Unix socket counts as the loopback address.
    pub fn visitor(&self) -> Visitor {
        let (address, server_address) = match self.peer {
            Peer::Tcp { remote, local } => (remote.ip().to_canonical(), local.ip().to_canonical()),
            Peer::Unix { .. } => (Ipv4Addr::LOCALHOST.into(), Ipv4Addr::LOCALHOST.into()),
        };
        Visitor { keys: self.proof.keys().to_vec(), address, server_address, at_ms: mortar_sys::clock::now_ms() }
    }

    /// Ends the connection at once; the session's `disconnected` follows.
    pub fn close(&self) {
        if !self.closed.swap(true, Ordering::AcqRel) {
            self.socket.close();
            self.outbox.lock().clear();
            self.driver.wake();
        }
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Whether the client closed the connection. False if it ended by a timeout, an error or this server.
    pub fn was_left(&self) -> bool {
        self.left.load(Ordering::Acquire)
    }

    /// Calls the client (`GF_CBK_*`); it never answers. A client that does not read its callbacks is disconnected.
    pub fn callback(&self, procedure: Procedure, body: BytesMut) {
        if self.is_closed() {
            return;
        }
        let xid = self.callback_xid.fetch_add(1, Ordering::Relaxed);
        let call = CallHeader { xid, rpc_version: header::RPC_VERSION, procedure, credential: OpaqueAuth::NONE };
        let sent = {
            let mut outbox = self.outbox.lock();
            let pushed = outbox.push(
                |out| {
                    call.encode(out);
                    Ok::<(), TooLong>(())
                },
                body,
                None,
            );
            if pushed.is_err() || outbox.bytes() > CALLBACK_BACKLOG_BYTES_MAX {
                None
            } else {
                Some(outbox.flush(&self.socket))
            }
        };
        match sent {
            Some(Ok(Flush::Done)) => {}
            Some(Ok(Flush::Blocked)) => self.driver.wake(),
            Some(Err(_)) | None => self.close(),
        }
    }

    /// Asks for NULL callbacks as signs of life while calls keep the server from answering pings. They are sent only if
    /// the server has [`Options::pulse`](super::Options::pulse).
    pub fn want_pulse(&self) {
        self.wants_pulse.store(true, Ordering::Relaxed);
    }

    /// Ends the connection if the client's host acknowledges no data for `limit`. A lower limit that is already set
    /// stays.
    pub fn end_when_silent_for(&self, limit: Duration) {
        self.socket.limit_user_timeout(limit);
    }

    pub(super) fn wants_pulse(&self) -> bool {
        self.wants_pulse.load(Ordering::Relaxed)
    }

    /// How long the task has been working without yielding; zero if it is not working.
    pub fn held_up(&self) -> Duration {
        let (since, goes_on) = self.work(Instant::now());
        if goes_on { since } else { Duration::ZERO }
    }

    /// How long ago the task last began to work, and whether it is still working.
    pub(super) fn work(&self, now: Instant) -> (Duration, bool) {
        let work = self.work.load(Ordering::Relaxed);
        (now.saturating_duration_since(self.created + Duration::from_micros(work >> 1)), work & 1 == 1)
    }

    pub(super) fn work_begins(&self) {
        let since = u64::try_from(self.created.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.work.store(since << 1 | 1, Ordering::Relaxed);
    }

    pub(super) fn work_ends(&self) {
        self.work.fetch_and(!1, Ordering::Relaxed);
    }
}
