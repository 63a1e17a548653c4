//! What a server implements: a service makes a session per connection, a session answers calls.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use mortar_types::Context;
use mortar_wire::header::{Procedure, ReplyStatus};
use mortar_wire::programs::Program;

use crate::server::connection::Connection;
use crate::tls::Acceptor;

/// Makes the session of each new connection.
pub trait Service: Send + Sync + 'static {
    fn connected(&self, connection: Arc<Connection>) -> Arc<dyn Session>;

    /// If the server has one, a client on TCP may begin with TLS ([`Connection::visitor`]).
    fn acceptor(&self) -> Option<Acceptor> {
        None
    }
}

/// A call of one of the session's programs. `context.client` is the connection's number.
#[derive(Clone, PartialEq, Debug)]
pub struct IncomingCall {
    pub procedure: Procedure,
    pub context: Context,
    /// A slice of the receive buffer: copy what is kept for long, it holds on to the whole buffer.
    pub body: Bytes,
}

/// A session's response to a call.
#[derive(Clone, PartialEq, Debug)]
pub enum Response {
    /// `payload` follows `head` unpadded and is sent without a copy.
    Success {
        head: BytesMut,
        payload: Option<Bytes>,
    },
    ProcUnavail,
    GarbageArgs,
    SystemErr,
    /// The caller gets no answer (one-way procedures).
    NoReply,
}

impl Response {
    pub const fn success(head: BytesMut) -> Self {
        Self::Success { head, payload: None }
    }

    /// The reply's status, head and payload; `None` for no reply.
    pub(crate) fn into_parts(self) -> Option<(ReplyStatus, BytesMut, Option<Bytes>)> {
        match self {
            Self::Success { head, payload } => Some((ReplyStatus::Success, head, payload)),
            Self::ProcUnavail => Some((ReplyStatus::ProcUnavail, BytesMut::new(), None)),
            Self::GarbageArgs => Some((ReplyStatus::GarbageArgs, BytesMut::new(), None)),
            Self::SystemErr => Some((ReplyStatus::SystemErr, BytesMut::new(), None)),
            Self::NoReply => None,
        }
    }
}

/// The server's side of one connection.
#[async_trait]
pub trait Session: Send + Sync + 'static {
    /// Programs to list in DUMP answers, in their order; calls of others are refused before [`Self::handle`]. The DUMP
    /// program itself is served and listed by the connection.
    fn programs(&self) -> &[Program];

    /// Whether the client has authenticated itself. Until then it may not send large messages, nor stay for long
    /// ([`Options::admission_timeout`](super::Options::admission_timeout)).
    fn is_admitted(&self) -> bool {
        true
    }

    /// Whether a call of this procedure may wait for other clients (lock requests). Such calls do not count towards
    /// the outstanding limit, so that the calls which end the wait are still read
    /// (`rpcsvc.c: rpcsvc_can_outstanding_req_be_ignored`).
    fn may_wait(&self, _procedure: Procedure) -> bool {
        false
    }

    /// Whether a background client's call of this procedure waits briefly for a pause of the other clients.
    fn waits_for_pause(&self, _procedure: Procedure) -> bool {
        false
    }

    /// Whether the client does background work. Other clients then go first, and its replies are sent in batches.
    fn is_background(&self) -> bool {
        false
    }

    /// Answers a call. Polled first on the connection's reading task: work that blocks for long belongs elsewhere, for
    /// it holds up the connection's other calls and its pings. Dropped unfinished when the connection ends.
    async fn handle(&self, call: IncomingCall) -> Response;

    /// The connection has ended and no handler of it runs any more.
    fn disconnected(&self);
}
