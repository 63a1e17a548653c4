//! The task of an accepted connection: reads calls, runs their handlers, and sends the replies.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mortar_sys::background::GivingWay;
use mortar_wire::auth;
use mortar_wire::header::{self, CallHeader, Header, ReplyStatus};
use mortar_wire::record::{Decoder, RecordError};
use mortar_wire::xdr::{DecodeError, Reader};
use tokio::io::AsyncReadExt as _;
use tokio::sync::Semaphore;

use crate::dump;
use crate::outbox::{Flush, reserve_for_read};
use crate::server::connection::Connection;
use crate::server::options::Options;
use crate::server::pauses::{AtWork, ForegroundClients, Patience};
use crate::server::room::{Room, Taken};
use crate::server::session::{IncomingCall, Response, Service, Session};
use crate::server::{beside, handoff, replies};
use crate::socket::ReadHalf;

/// With more than this many unsent bytes, the connection is not read: the peer does not read its replies.
const OUTBOX_BYTES_MAX: usize = 4 << 20;

/// After this much uninterrupted work, the finished replies are sent before the next call is handled, so that the peer
/// can go on. Another thread is also woken to serve the other clients.
const STRETCH_MAX: Duration = Duration::from_micros(200);

/// Replaces `STRETCH_MAX` for sending replies to background clients. They always have many calls in flight and wait for
/// none in particular.
const GATHERED_STRETCH_MAX: Duration = Duration::from_millis(1);

/// A background call of this many bytes contains many requests, so it is performed on another thread.
const BESIDE_BYTES_MIN: usize = 8 << 10;

/// The largest message of a client that is not admitted yet: a handshake has about 1 KiB.
const HANDSHAKE_BYTES_MAX: usize = 64 << 10;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("closed by the peer")]
    Eof,
    #[error("closed here")]
    Closed,
    #[error("no handshake in time")]
    NotAdmitted,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("not RPC: {0}")]
    Record(#[from] RecordError),
    #[error("not RPC: {0}")]
    Header(#[from] DecodeError),
}

/// Runs the session of an accepted connection to its end.
pub(super) async fn run(
    connection: Arc<Connection>,
    read: ReadHalf,
    service: Arc<dyn Service>,
    options: Options,
    (others, room): (Arc<ForegroundClients>, Room),
) {
    let session = service.connected(Arc::clone(&connection));
    // A panic in a handler ends this task. The guard still tells the session.
    let ended = Ended { connection: &connection, session: &*session };
    let patience = Patience::new(&others);
    let turns = beside::turns();
    let mut driver = ServerDriver {
        connection: &connection,
        session: &session,
        read,
        decoder: Decoder::new(HANDSHAKE_BYTES_MAX),
        is_admitted: false,
        buffer: BytesMut::new(),
        pending: FuturesUnordered::new(),
        waiting: 0,
        is_background: false,
        handed_off: false,
        patience: &patience,
        turns: &turns,
        others: &others,
        at_work: None,
        options,
        room: &room,
        taking: None,
        taken: None,
        stalled: None,
    };
    let mut admission = pin!(tokio::time::sleep(options.admission_timeout));
    let end = poll_fn(|cx| match driver.poll(cx) {
        // Check the deadline only after reading the socket and with no call pending, because the delay may be the
        // server's. Compare the time too: tokio's timer does not fire once a busy client has used up the task's budget.
        Poll::Pending if !driver.is_admitted && driver.pending.is_empty() => {
            let is_late = admission.deadline() <= tokio::time::Instant::now() || admission.as_mut().poll(cx).is_ready();
            if is_late { Poll::Ready(End::NotAdmitted) } else { Poll::Pending }
        }
        polled => polled,
    })
    .await;
    connection.left.store(matches!(end, End::Eof), Ordering::Release);
    match end {
        End::Eof | End::Closed => tracing::debug!(peer = %connection.peer(), "connection ended"),
        other => tracing::info!(peer = %connection.peer(), reason = %other, "connection ended"),
    }
    connection.close();
    driver.pending.clear();
    drop(ended);
}

struct Ended<'a> {
    connection: &'a Connection,
    session: &'a dyn Session,
}

impl Drop for Ended<'_> {
    fn drop(&mut self) {
        self.connection.close();
        self.session.disconnected();
    }
}

/// A call whose handler has not answered yet.
struct Pending<'a> {
    xid: u32,
    /// Does not count towards the outstanding limit.
    may_wait: bool,
    handler: Pin<Box<dyn Future<Output = Response> + Send + 'a>>,
}

struct Answered {
    xid: u32,
    may_wait: bool,
    response: Response,
}

impl Future for Pending<'_> {
    type Output = Answered;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Answered> {
        let response = ready!(self.handler.as_mut().poll(cx));
        Poll::Ready(Answered { xid: self.xid, may_wait: self.may_wait, response })
    }
}

struct ServerDriver<'a> {
    connection: &'a Arc<Connection>,
    session: &'a Arc<dyn Session>,
    read: ReadHalf,
    decoder: Decoder,
    /// Caches [`Session::is_admitted`] once that has returned true.
    is_admitted: bool,
    buffer: BytesMut,
    pending: FuturesUnordered<Pending<'a>>,
    /// How many of `pending` may wait for other clients.
    waiting: usize,
    /// [`Session::is_background`], read once per poll.
    is_background: bool,
    /// Whether this poll has already woken another thread to watch the sockets.
    handed_off: bool,
    patience: &'a Patience<'a>,
    /// Limits the calls that run as separate tasks ([`beside`]).
    turns: &'a Arc<Semaphore>,
    others: &'a ForegroundClients,
    /// Marks a foreground client as active while it waits for a reply.
    at_work: Option<AtWork<'a>>,
    options: Options,
    room: &'a Room,
    /// Set while the next record waits for memory from [`Room`].
    taking: Option<Pin<Box<dyn Future<Output = Taken> + Send>>>,
    /// The memory reserved for the record that is being read, if that is a large one.
    taken: Option<Taken>,
    /// Runs while no byte of that large record arrives.
    stalled: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl<'a> ServerDriver<'a> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        self.connection.driver.register(cx.waker());
        self.connection.work_begins();
        let is_background = self.session.is_background();
        self.is_background = is_background;
        let _giving_way = if is_background { GivingWay::begin() } else { None };
        let others = self.others;
        let _at_work = (!is_background).then(|| others.at_work());
        self.handed_off = false;
        let polled = self.poll_inner(cx);
        self.at_work = (!is_background && self.pending.len() > self.waiting).then(|| others.at_work());
        self.connection.work_ends();
        match polled {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(end)) | Poll::Ready(Err(end)) => Poll::Ready(end),
        }
    }

    fn admit(&mut self) {
        if !self.is_admitted && self.session.is_admitted() {
            self.is_admitted = true;
            self.decoder.set_limit(self.options.record_bytes_max);
        }
    }

    fn poll_inner(&mut self, cx: &mut Context<'_>) -> Poll<Result<End, End>> {
        loop {
            if self.connection.is_closed() {
                return Poll::Ready(Ok(End::Closed));
            }
            self.collect_answers(cx);
            self.dispatch_buffered(cx)?;
            self.admit();
            let unsent = self.flush(cx)?;
            if !self.may_take_more() || unsent > OUTBOX_BYTES_MAX {
                return Poll::Pending;
            }
            if ready!(self.poll_read(cx))? == 0 {
                return Poll::Ready(Ok(End::Eof));
            }
        }
    }

    fn collect_answers(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(answered)) = self.pending.poll_next_unpin(cx) {
            debug_assert!(
                !answered.may_wait || self.waiting > 0,
                "a call that may wait is counted until it is answered"
            );
            self.waiting -= usize::from(answered.may_wait);
            self.connection.push_reply(answered.xid, answered.response);
        }
    }

    fn may_take_more(&self) -> bool {
        debug_assert!(self.waiting <= self.pending.len(), "every waiting call is pending");
        self.pending.len() - self.waiting < self.options.outstanding_max
    }

    fn dispatch_buffered(&mut self, cx: &mut Context<'_>) -> Result<(), End> {
        let mut flushed = Instant::now();
        while self.may_take_more() {
            let Some((call, body)) = self.next_call()? else {
                break;
            };
            // Background calls are large, so wake another thread before starting one.
            if self.is_background {
                self.hand_off();
            }
            self.dispatch(&call, body, cx);
            let stretch = flushed.elapsed();
            if stretch <= STRETCH_MAX {
                continue;
            }
            self.hand_off();
            if stretch > GATHERED_STRETCH_MAX || !self.is_background {
                self.flush(cx)?;
                flushed = Instant::now();
            }
        }
        Ok(())
    }

    fn next_call(&mut self) -> Result<Option<(CallHeader, Bytes)>, End> {
        while let Some(record) = self.decoder.decode(&mut self.buffer)? {
            let record = self.with_room(record);
            let mut reader = Reader::new(record);
            // The server expects no replies, and ignores any that come.
            if let Header::Call(call) = Header::decode(&mut reader)? {
                return Ok(Some((call, reader.into_rest())));
            }
        }
        Ok(None)
    }

    /// Attaches the reserved memory to the record, so that both are released together.
    fn with_room(&mut self, record: Bytes) -> Bytes {
        let Some(taken) = self.taken.take() else { return record };
        // The rest of the buffer would keep the record in memory as long as the connection is open.
        self.buffer = BytesMut::from(&self.buffer[..]);
        taken.hold(record)
    }

    /// Waits until the record that comes next may be read.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let bytes = self.decoder.announced(&self.buffer);
        if self.taken.is_none() && Room::is_large(bytes) {
            let room = self.room.clone();
            let taking = self.taking.get_or_insert_with(|| Box::pin(room.take(bytes)));
            self.taken = Some(ready!(taking.as_mut().poll(cx)));
            self.taking = None;
        }
        Poll::Ready(())
    }

    /// Wakes another thread to serve the other clients while this one is busy.
    fn hand_off(&mut self) {
        if !std::mem::replace(&mut self.handed_off, true) {
            handoff::from_a_task();
        }
    }

    /// Sends what the socket takes. Returns how many bytes are left.
    fn flush(&mut self, cx: &mut Context<'_>) -> io::Result<usize> {
        let mut outbox = self.connection.outbox.lock();
        while outbox.flush(&self.connection.socket)? == Flush::Blocked {
            if self.connection.socket.poll_writable(cx)?.is_pending() {
                break;
            }
        }
        Ok(outbox.bytes())
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        ready!(self.poll_room(cx));
        reserve_for_read(&mut self.buffer, &self.decoder);
        // Stateless and cancel safe, so it may be made anew for each poll.
        let read = pin!(self.read.read_buf(&mut self.buffer)).poll(cx);
        if read.is_ready() || self.taken.is_none() {
            self.stalled = None;
            return read;
        }
        // A peer that announces a large record and does not send it would keep the room from all other clients.
        let limit = self.options.large_record_timeout;
        ready!(self.stalled.get_or_insert_with(|| Box::pin(tokio::time::sleep(limit))).as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the rest of a large message did not come")))
    }

    fn dispatch(&mut self, call: &CallHeader, body: Bytes, cx: &mut Context<'_>) {
        match replies::refusal(&**self.session, call) {
            Some(status) => self.connection.refuse(call.xid, status),
            None if call.procedure.program == dump::PROGRAM => {
                let response = replies::builtin(&**self.session, call.procedure);
                self.connection.push_reply(call.xid, response);
            }
            None => self.handle(call, body, cx),
        }
    }

    fn handle(&mut self, call: &CallHeader, body: Bytes, cx: &mut Context<'_>) {
        let Ok(mut context) = auth::decode(&call.credential) else {
            return self.connection.refuse(call.xid, ReplyStatus::AuthError(header::AUTH_BADCRED));
        };
        context.client = self.connection.id();
        let may_wait = self.session.may_wait(call.procedure);
        if may_wait && self.waiting >= self.options.waiting_max {
            return self.connection.refuse(call.xid, ReplyStatus::SystemErr);
        }
        let mut handler = self.handler(IncomingCall { procedure: call.procedure, context, body });
        match handler.as_mut().poll(cx) {
            Poll::Ready(response) => self.connection.push_reply(call.xid, response),
            Poll::Pending => {
                self.waiting += usize::from(may_wait);
                self.pending.push(Pending { xid: call.xid, may_wait, handler });
            }
        }
    }

    fn handler(&self, call: IncomingCall) -> Pin<Box<dyn Future<Output = Response> + Send + 'a>> {
        let (session, patience) = (self.session, self.patience);
        // Only while the foreground clients are idle: otherwise the call would take a thread from them.
        if self.is_background && call.body.len() >= BESIDE_BYTES_MIN && self.others.are_away() {
            let (connection, turns) = (Arc::clone(self.connection), Arc::clone(self.turns));
            return Box::pin(async move {
                // The semaphore is never closed.
                let turn = turns.acquire_owned().await.ok();
                // A foreground client may have become active while this call waited for its turn.
                if session.waits_for_pause(call.procedure) {
                    patience.wait().await;
                }
                beside::handle(connection, Arc::clone(session), call, turn).await
            });
        }
        if !self.is_background || patience.is_free() || !session.waits_for_pause(call.procedure) {
            return session.handle(call);
        }
        Box::pin(async move {
            patience.wait().await;
            handoff::from_a_task();
            session.handle(call).await
        })
    }
}
