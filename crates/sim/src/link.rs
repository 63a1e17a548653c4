//! A client's connection to a brick, as `mortar_client` keeps one: it reconnects, opens files again, and fails
//! with ENOTCONN what was under way when it broke.

mod fops;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mortar_client::evictions::{Eviction, Losses};
use mortar_client::sole::SoleStatus;
use mortar_fakes::rng::Rng;
use mortar_types::fop::{Ipc, Open, Opendir, Release};
use mortar_types::{
    Belief, ClientId, Context, Dict, DiskSession, Errno, Fd, FopKind, Gfid, Outcome, RecallGuard, Recalled, Reply,
    Request, Upcall, UpcallSink, Value, keys,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::brick::{Brick, ToLink};
use crate::faults::{Loss, LostReplies};
use crate::net::{Net, Pipe};
use crate::plant::Plant;
use crate::standstill::Standstill;
use crate::trace::Trace;

/// How long a peer may be silent before the connection is given up.
const SUSPECT_MS: u64 = 1_000;
/// How often a silent peer is checked within [`SUSPECT_MS`].
const TICKS: u64 = 8;
/// After this time a brick ends the connection of a host that acknowledges nothing (`mortar_brick`'s `SILENT_AT_MOST`).
const SILENT_MS_MAX: u64 = 5_000;
/// A brick notices within this time that a silent connection was given up.
pub(crate) const NOTICED_WITHIN_MS: u64 = 6_000;

/// What a client is to the bricks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Mount,
    Healer,
    Mover,
}

/// How a link behaves.
#[derive(Clone, Copy, Debug)]
pub struct LinkOptions {
    /// The brick takes lock and mark in one message.
    pub compounds: bool,
    /// The client has caches, and the brick promises to recall what they hold.
    pub promises: bool,
    /// The client sends contended changes to the lead, which is the first brick.
    pub leads: bool,
    pub role: Role,
    /// Requests that were in the socket when the client gave the connection up still reach the brick, if the network
    /// returns before the brick notices the disconnect.
    pub late_delivery: bool,
    /// The client mounts this directory of the volume; empty: all of it.
    pub folder: &'static str,
    pub plant: Option<Plant>,
}

pub struct Link {
    name: String,
    client: usize,
    brick: Arc<Brick>,
    /// The id under which the brick knows this client across connections.
    mount: u64,
    to: Pipe,
    from: Pipe,
    state: Mutex<LinkState>,
    sink: Mutex<Option<Arc<dyn UpcallSink>>>,
    options: LinkOptions,
    trace: Trace,
    net: Net,
    ended: AtomicBool,
    is_dismissed: AtomicBool,
    /// The brick did not find the directory that the client mounts.
    has_missed_folder: AtomicBool,
    /// The volume's gfid of the directory that the client mounts.
    root_gfid: Mutex<Gfid>,
    /// What the brick has said in the last handshake. A client does not learn of a power cut before that.
    disk_session: Mutex<DiskSession>,
    /// When the link was up for the first time, in ms.
    pub(crate) first_up: std::sync::OnceLock<u64>,
    standing: SoleStatus,
    /// Whether the client is paused.
    standstill: Standstill,
    eviction: Mutex<Arc<Eviction>>,
    losses: Losses,
}

struct LinkState {
    up: bool,
    session: Option<ClientId>,
    calls: BTreeMap<u64, oneshot::Sender<Outcome<Reply>>>,
    next_call: u64,
    fds: BTreeMap<i64, OpenFile>,
    next_fd: i64,
    rng: Rng,
    connecting: bool,
    /// The answer to the last attempt to connect was lost.
    answer_lost: bool,
    /// When the brick was last found silent, ms.
    silent: Option<u64>,
    /// When the client began to stand still, ms, until the brick has answered a later request.
    unproven_since: Option<u64>,
}

#[derive(Clone, Copy)]
struct OpenFile {
    gfid: Gfid,
    flags: Option<u32>,
    wire: Option<Fd>,
}

impl Link {
    pub fn new(
        client: usize,
        brick: &Arc<Brick>,
        net: &Net,
        rng: Rng,
        trace: &Trace,
        options: LinkOptions,
    ) -> Arc<Self> {
        let state = LinkState {
            up: false,
            session: None,
            calls: BTreeMap::new(),
            next_call: 0,
            fds: BTreeMap::new(),
            next_fd: 0,
            rng,
            connecting: false,
            answer_lost: false,
            silent: None,
            unproven_since: None,
        };
        let link = Arc::new(Self {
            name: format!("v-client-{}", brick.id),
            client,
            brick: Arc::clone(brick),
            mount: brick.new_mount(),
            to: Pipe::new(net),
            from: Pipe::new(net),
            state: Mutex::new(state),
            sink: Mutex::new(None),
            options,
            trace: trace.clone(),
            net: net.clone(),
            ended: AtomicBool::new(false),
            is_dismissed: AtomicBool::new(false),
            has_missed_folder: AtomicBool::new(false),
            root_gfid: Mutex::new(Gfid::ROOT),
            disk_session: Mutex::new(brick.disk_session()),
            first_up: std::sync::OnceLock::new(),
            standing: SoleStatus::default(),
            standstill: Standstill::default(),
            eviction: Mutex::default(),
            losses: Losses::default(),
        });
        link.connect_later(1);
        link
    }

    /// Stalls one or both directions; the peer is suspected after a while.
    pub fn stall(self: &Arc<Self>, to: bool, from: bool) {
        self.note(1, || format!("stalls to={to} from={from}"));
        if to {
            self.to.stall();
        }
        if from {
            self.from.stall();
        }
        self.suspect();
    }

    /// Whether the network or the brick's server stands still.
    fn is_silent(&self) -> bool {
        self.to.is_stalled() || self.from.is_stalled() || self.brick.standstill.is_set()
    }

    /// Gives the connection up if the brick stays silent.
    fn suspect(self: &Arc<Self>) {
        let link = Arc::clone(self);
        let session = self.state.lock().session;
        tokio::spawn(async move {
            for tick in 1..=TICKS {
                tokio::time::sleep(Duration::from_millis(SUSPECT_MS / TICKS)).await;
                link.standstill.end().await;
                if link.state.lock().session != session || !link.is_silent() {
                    return;
                }
                if tick >= TICKS / 2 && session.is_some() {
                    link.state.lock().silent = Some(link.net.now_ms());
                }
            }
            link.give_up();
        });
    }

    pub fn flow(&self) {
        self.note(2, || "flows".to_owned());
        self.to.flow();
        self.from.flow();
    }

    /// Pauses the client: it sends and receives nothing. `with_host`: its host does not acknowledge packets either.
    pub fn stand_still(self: &Arc<Self>, with_host: bool) {
        self.note(5, || format!("the client stands still, with its host: {with_host}"));
        self.standstill.set(true);
        self.state.lock().unproven_since.get_or_insert_with(|| self.net.now_ms());
        self.to.hold();
        self.from.hold();
        if !with_host {
            return;
        }
        let (link, session) = (Arc::clone(self), self.state.lock().session);
        tokio::spawn(async move {
            let ended = tokio::time::timeout(Duration::from_millis(SILENT_MS_MAX), link.standstill.end()).await;
            if let Some(session) = session.filter(|_| ended.is_err()) {
                link.brick.expel(session);
            }
        });
    }

    pub fn go_on(&self) {
        self.note(6, || "the client goes on".to_owned());
        self.standstill.set(false);
        self.to.release();
        self.from.release();
    }

    pub(crate) fn stands_still(&self) -> bool {
        self.standstill.is_set()
    }

    /// Keeps requests in the socket of a server that stands still, until [`Self::thaw`].
    pub(crate) fn freeze(self: &Arc<Self>) {
        self.to.hold();
        self.from.hold();
        self.suspect();
    }

    pub(crate) fn thaw(&self) {
        self.to.release();
        self.from.release();
    }

    /// The network resets the connection, or the client gives it up.
    pub fn give_up(self: &Arc<Self>) {
        let session = self.state.lock().session;
        let silent = self.to.is_stalled();
        // A server that goes on reads the requests in its socket before it sees the end.
        let is_frozen = self.brick.standstill.is_set();
        if !(is_frozen || silent && self.options.late_delivery) {
            self.to.discard();
        }
        self.from.discard();
        self.went_down();
        let Some(session) = session else { return };
        // The brick notices immediately, or through its own keepalive if the network is silent.
        let wait = match (silent, is_frozen) {
            (true, _) => self.state.lock().rng.between(200, NOTICED_WITHIN_MS),
            (false, true) => self.state.lock().rng.between(1, 50),
            (false, false) => 1,
        };
        let brick = Arc::clone(&self.brick);
        tokio::spawn(async move {
            brick.standstill.end().await;
            tokio::time::sleep(Duration::from_millis(wait)).await;
            brick.disconnect(session);
        });
    }

    /// No more reconnecting: the client is gone.
    pub fn end(self: &Arc<Self>) {
        self.ended.store(true, Ordering::Relaxed);
        self.give_up();
    }

    pub fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }

    /// No more reconnecting: the brick has left the volume.
    pub(crate) fn dismiss(self: &Arc<Self>) {
        self.is_dismissed.store(true, Ordering::Relaxed);
        self.give_up();
    }

    pub(crate) fn is_wanted(&self) -> bool {
        !self.has_ended() && !self.is_dismissed.load(Ordering::Relaxed)
    }

    pub fn has_missed_folder(&self) -> bool {
        self.has_missed_folder.load(Ordering::Relaxed)
    }

    fn went_down(self: &Arc<Self>) {
        let (was_up, calls) = {
            let mut state = self.state.lock();
            state.session = None;
            for file in state.fds.values_mut() {
                file.wire = None;
            }
            (std::mem::replace(&mut state.up, false), std::mem::take(&mut state.calls))
        };
        if was_up {
            self.note(3, || "is down".to_owned());
            self.standing.recalled();
            if self.options.promises {
                let what = [Recalled::everything()].into();
                self.tell(Upcall::Recall { id: 0, what, release: RecallGuard::default() });
            }
            self.tell(Upcall::Down);
        }
        drop(calls);
        let wait = self.state.lock().rng.between(50, 1_500);
        self.connect_later(wait);
    }

    fn connect_later(self: &Arc<Self>, wait_ms: u64) {
        if !self.is_wanted() || std::mem::replace(&mut self.state.lock().connecting, true) {
            return;
        }
        let link = Arc::clone(self);
        tokio::spawn(async move {
            let mut wait = wait_ms;
            loop {
                tokio::time::sleep(Duration::from_millis(wait)).await;
                link.standstill.end().await;
                if !link.is_wanted() {
                    break;
                }
                if !link.is_silent() && link.connect().await {
                    break;
                }
                wait = link.state.lock().rng.between(50, 1_500);
            }
            link.state.lock().connecting = false;
            // The connection may have broken again while `connecting` was still set.
            if !link.state.lock().up && link.is_wanted() {
                link.connect_later(50);
            }
        });
    }

    /// One attempt to connect: begins a session, reopens the files, and only then reports the link up. Returns whether
    /// it succeeded.
    async fn connect(self: &Arc<Self>) -> bool {
        let (session, root) = match self.brick.find(self.options.folder).await {
            Ok(found) => found,
            Err(errno) => {
                self.note(7, || format!("does not find {:?}: {errno}", self.options.folder));
                self.has_missed_folder.fetch_or(errno == Errno::ENOENT, Ordering::Relaxed);
                return false;
            }
        };
        // The search for the folder takes time. No handshake gets through a stall that has begun meanwhile, and nothing
        // would give up a connection that was made in it.
        if self.is_silent() {
            return false;
        }
        *self.root_gfid.lock() = root.gfid();
        let weak = Arc::downgrade(self);
        let sink = ToLink(move |mut upcall: Upcall| {
            root.hide_in(&mut upcall);
            if let Some(link) = weak.upgrade() {
                let target = Arc::clone(&link);
                link.from.send(move || {
                    // Ignore upcalls from an earlier connection.
                    if target.state.lock().session == Some(session) {
                        target.hear(session, upcall);
                    }
                });
            }
        });
        let weak = Arc::downgrade(self);
        let closed = move |session: ClientId| {
            if let Some(link) = weak.upgrade() {
                let target = Arc::clone(&link);
                // What the brick's kernel had accepted but not sent is lost with it, or comes before the reset.
                link.from.send(move || {
                    if target.state.lock().session == Some(session) {
                        target.give_up();
                    }
                });
            }
        };
        let client = (session, root);
        let Some(since) = self.brick.connect(Arc::new(sink), self.options, (self.mount, self.client), client, closed)
        else {
            return false;
        };
        let is_lost = {
            let mut state = self.state.lock();
            // Not twice in a row: a client that waits in vain for a brick goes on without it, which is a fault of its own.
            state.answer_lost = state.rng.chance(10) && !state.answer_lost;
            state.answer_lost
        };
        if is_lost {
            // The attempt is made again, and the brick has two sessions for a time.
            let brick = Arc::clone(&self.brick);
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(700)).await;
                brick.disconnect(session);
            });
            return false;
        }
        *self.disk_session.lock() = self.brick.disk_session();
        let files: Vec<(i64, OpenFile)> = {
            let mut state = self.state.lock();
            state.session = Some(session);
            self.losses.add(since);
            *self.eviction.lock() = Arc::default();
            state.fds.iter().map(|(fd, file)| (*fd, *file)).collect()
        };
        for (fd, file) in files {
            let request: Request = match file.flags {
                Some(flags) => Open { gfid: file.gfid, flags, xdata: None }.into(),
                None => Opendir { gfid: file.gfid, xdata: None }.into(),
            };
            let reply = self.exchange(&Context::default(), request).await;
            let Ok(Reply::OpenReply(reply)) = reply else { continue };
            let closed = match self.state.lock().fds.get_mut(&fd) {
                Some(file) => {
                    file.wire = Some(reply.fd);
                    false
                }
                None => true,
            };
            if closed {
                // The file was closed while it was being reopened.
                let release = Release { gfid: file.gfid, fd: reply.fd, xdata: None };
                drop(self.exchange(&Context::default(), release.into()).await);
            }
        }
        {
            let mut state = self.state.lock();
            if state.session != Some(session) {
                return false;
            }
            (state.up, state.unproven_since) = (true, None);
            self.first_up.get_or_init(|| self.net.now_ms());
        }
        self.note(4, || "is up".to_owned());
        self.tell(Upcall::Up);
        true
    }

    /// Handles an upcall of the brick. A recall is acknowledged when the layers above have dropped what it recalls.
    fn hear(self: &Arc<Self>, session: ClientId, upcall: Upcall) {
        match upcall {
            Upcall::Recall { id, what, .. } if what.iter().any(Recalled::is_evicted) => {
                self.standing.recalled();
                self.tell(Upcall::Recall { id: 0, what, release: RecallGuard::default() });
                self.losses.add(id);
                self.eviction.lock().hear(id);
            }
            Upcall::Recall { id, what, .. } if id != 0 => {
                let release = RecallGuard::new(RecallReply { link: Arc::downgrade(self), session, id });
                if self.options.plant == Some(Plant::UnheardRecall) {
                    return;
                }
                if what.iter().any(|recalled| recalled.gfid.is_null()) {
                    self.standing.recalled();
                }
                self.tell(Upcall::Recall { id, what, release });
            }
            upcall => self.tell(upcall),
        }
    }

    fn tell(&self, upcall: Upcall) {
        let sink = self.sink.lock().clone();
        if let Some(sink) = sink {
            sink.upcall(upcall);
        }
    }

    /// The id of the current connection; `None` while the link is down.
    pub fn session(&self) -> Option<u64> {
        let state = self.state.lock();
        state.session.filter(|_| state.up).map(|session| session.0)
    }

    /// As [`Self::session`], but also `None` if the brick has ended the connection and the client does not know yet.
    pub(crate) fn live_session(&self) -> Option<u64> {
        self.session().filter(|session| self.brick.has_session(ClientId(*session)))
    }

    /// Sends a request on the current session and waits for its answer.
    async fn exchange(self: &Arc<Self>, ctx: &Context, request: Request) -> Outcome<Reply> {
        if request.kind().is_change() && self.losses.has_revoked(ctx) {
            return Err(Belief::EVICTED.into());
        }
        let (answer, receiver) = oneshot::channel();
        let (call, session) = {
            let mut state = self.state.lock();
            let Some(session) = state.session else { return Err(Errno::ENOTCONN.into()) };
            let call = state.next_call;
            state.next_call += 1;
            state.calls.insert(call, answer);
            (call, session)
        };
        let mut belief = self.eviction.lock().belief(&self.losses, ctx);
        if self.options.plant == Some(Plant::UnsaidLoss) {
            belief.since = None;
        }
        let (link, ctx) = (Arc::clone(self), Context { belief, ..ctx.clone() });
        self.to.send(move || link.arrive(session, call, ctx, request));
        let proves = self.state.lock().unproven_since.filter(|_| !self.stands_still());
        let outcome = receiver.await.unwrap_or_else(|_| Err(Errno::ENOTCONN.into()));
        self.state.lock().unproven_since.take_if(|since| proves == Some(*since) && outcome.is_ok());
        outcome
    }

    /// Handles a request that arrives at the brick.
    fn arrive(self: &Arc<Self>, session: ClientId, call: u64, ctx: Context, request: Request) {
        let kind = request.kind();
        let facts = [10, u64::from(kind.number()), self.brick.id as u64, self.client as u64, call];
        self.trace.step(&facts, || self.line(&format!("<- #{call} {request:?}")));
        let is_led = request.xdata().is_some_and(|xdata| xdata.contains(keys::LEAD));
        let Some(running) = self.brick.accept(session, ctx, request).map(Box::pin) else { return };
        let link = Arc::clone(self);
        tokio::spawn(async move {
            let mut outcome = link.brick.standstill.run(running).await;
            if !link.brick.has_session(session) {
                // Close the files that the request opened after its connection had ended.
                link.brick.disk.close_all_of(session, Duration::ZERO);
                return;
            }
            if is_led && outcome.is_ok() && link.session() == Some(session.0) {
                let loss = link.brick.lost_replies.lock().as_mut().and_then(LostReplies::draw);
                if let Some(loss) = loss {
                    link.note(8, || format!("fault: the reply to #{call} is lost"));
                    match loss {
                        Loss::Reset => return link.give_up(),
                        Loss::Undecided => outcome = Err(Errno::ENOTCONN.into()),
                    }
                }
            }
            let target = Arc::clone(&link);
            link.from.send(move || target.answered(session, call, kind, outcome));
        });
    }

    /// Handles a reply that arrives at the client.
    fn answered(&self, session: ClientId, call: u64, kind: FopKind, outcome: Outcome<Reply>) {
        let errno = outcome.as_ref().err().map_or(0, |failure| failure.errno.0);
        let facts = [11, u64::from(kind.number()), self.brick.id as u64, call, u64::from(errno.unsigned_abs())];
        self.trace.step(&facts, || self.line(&format!("-> #{call} {} {outcome:?}", kind.label())));
        let mut state = self.state.lock();
        if state.session != Some(session) {
            return;
        }
        if let Some(waiter) = state.calls.remove(&call) {
            // The caller may have stopped waiting.
            let _gone = waiter.send(outcome);
        }
    }

    fn note(&self, fact: u64, text: impl FnOnce() -> String) {
        self.trace.step(&[20, fact, self.client as u64, self.brick.id as u64], || self.line(&text()));
    }

    fn line(&self, text: &str) -> String {
        format!("{:>7} client {} brick {} {text}", self.net.now_ms(), self.client, self.brick.id)
    }
}

/// Acknowledges a recall to the brick when it is dropped.
struct RecallReply {
    link: Weak<Link>,
    session: ClientId,
    id: u64,
}

impl Drop for RecallReply {
    fn drop(&mut self) {
        let Some(link) = self.link.upgrade().filter(|link| link.state.lock().session == Some(self.session)) else {
            return;
        };
        let xdata = Some(Dict::new().with(keys::RECALLED, Value::Uint(self.id)));
        let answer = Ipc { op: keys::IPC_RECALLED, xdata }.into();
        // If the acknowledgement is lost, the brick goes on after a second.
        tokio::spawn(async move { drop(link.exchange(&Context::default(), answer).await) });
    }
}

/// A link as the layers above see it.
#[derive(Clone)]
pub struct LinkHandle(pub Arc<Link>);
