//! One brick as a layer, and the task that keeps it connected.

mod locks;
mod own_reads;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context as TaskContext, Poll};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use async_trait::async_trait;
use futures::StreamExt as _;
use mortar_types::fop::{AckReply, Create, Fd, Open, Opendir, Release, Releasedir};
use mortar_types::open_flags::O_DIRECT;
use mortar_types::{
    Context, Dict, Errno, Fops, Gfid, Outcome, RecallGuard, Recalled, Reply, Request, Sole, Upcall, UpcallSink,
};
use mortar_wire::callback::Callback;
use mortar_wire::fop::{send_first_contents, tell_first_contents};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use uuid::Uuid;

use self::locks::{Locks, gfid_of};
use crate::State;
use crate::backoff::Backoff;
use crate::connect::{self, ConnectError, Ready};
use crate::fds::{Fds, Generation, OpenFile, may_be_anonymous};
use crate::fences::{Fence, Losses};
use crate::link::{Link, LinkEvents, Touch};
use crate::listing;
use crate::options::Options;
use crate::recall_answers::Answers;
use crate::sole;

/// A connection that lasted so long counts as a success: the next attempt after it is immediate.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// Files opened again at a time; below a brick's limit of outstanding calls.
const REOPENS_AT_A_TIME: usize = 32;

/// One brick. Connects by itself from the moment it is made; dropping it ends the connection.
pub struct BrickClient {
    shared: Arc<Shared>,
    task: tokio::task::JoinHandle<()>,
}

impl std::fmt::Debug for BrickClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BrickClient").field("name", &self.shared.name).finish_non_exhaustive()
    }
}

impl BrickClient {
    /// Must be called within a tokio runtime.
    pub fn new(options: Options) -> Arc<Self> {
        let shared = Arc::new(Shared {
            name: options.name.clone(),
            options: ArcSwap::from_pointee(options),
            link: ArcSwapOption::empty(),
            fds: Mutex::new(Fds::default()),
            locks: Mutex::default(),
            sink: Mutex::new(None),
            state: watch::Sender::new(State::Connecting),
            volume_id: Mutex::new(None),
            disk_session: Mutex::default(),
            silent: Mutex::default(),
            generations: AtomicU64::new(0),
            hurry: Notify::new(),
            losses: Arc::default(),
        });
        let task = tokio::spawn(keep_connected(Arc::clone(&shared)));
        Arc::new(Self { shared, task })
    }

    /// `HOST:PATH`.
    pub fn place(&self) -> String {
        self.shared.place()
    }

    /// How far the connection is, and every change of it.
    pub fn state(&self) -> watch::Receiver<State> {
        self.shared.state.subscribe()
    }

    /// Why it is not up; `None` when it is, or before the first attempt has ended.
    pub fn last_error(&self) -> Option<ConnectError> {
        match &*self.shared.state.borrow() {
            State::Down(error) => Some(error.clone()),
            State::Connecting | State::Up => None,
        }
    }

    /// The volume that the brick belongs to, once it has told.
    pub fn volume_id(&self) -> Option<Uuid> {
        *self.shared.volume_id.lock()
    }

    /// Whether `options` describe the brick that this is the connection to, as the same client.
    pub fn leads_to(&self, options: &Options) -> bool {
        let own = self.shared.options.load();
        (&own.host, &own.subvolume, &own.subdir) == (&options.host, &options.subvolume, &options.subdir)
    }

    /// Takes new options. They count from the next connection on, how silence is judged at once; when they lead to another
    /// brick, the connection is made anew.
    pub fn reconfigure(&self, options: Options) {
        let old = self.shared.options.swap(Arc::new(options));
        let new = self.shared.options.load();
        let way = |options: &Options| {
            let Options { host, subvolume, port, glusterd_port, .. } = options;
            (host.clone(), subvolume.clone(), *port, *glusterd_port)
        };
        if way(&old) != way(&new) {
            self.reconnect();
        } else if old.ping_timeout != new.ping_timeout
            && let Some(link) = self.shared.link.load_full()
        {
            link.connection.set_ping_timeout(new.ping_timeout);
        }
        self.shared.hurry.notify_one();
    }

    /// Ends the connection, if there is one, and makes it anew. It is down when this returns.
    pub fn reconnect(&self) {
        if let Some(link) = self.shared.link.load_full() {
            link.connection.close();
            self.shared.link_closed(link.generation, "closed here");
        }
    }

    /// Tries to connect now instead of waiting for the next attempt's time.
    pub fn hurry(&self) {
        self.shared.hurry.notify_one();
    }
}

impl Drop for BrickClient {
    fn drop(&mut self) {
        self.task.abort();
        if let Some(link) = self.shared.link.load_full() {
            link.connection.close();
        }
    }
}

#[async_trait]
impl Fops for BrickClient {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        self.shared.call(ctx, request).await
    }

    /// Tells the new sink at once what is known.
    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        let mut slot = self.shared.sink.lock();
        let state = self.shared.state.borrow().clone();
        match state {
            State::Up => sink.upcall(Upcall::Up),
            State::Down(_) => sink.upcall(Upcall::Down),
            State::Connecting => {}
        }
        *slot = Some(sink);
    }

    fn is_up(&self) -> bool {
        *self.shared.state.borrow() == State::Up
    }

    fn compounds(&self) -> bool {
        self.shared.link.load().as_ref().is_some_and(|link| link.compounds)
    }

    fn leads(&self) -> bool {
        self.shared.link.load().as_ref().is_some_and(|link| link.leads)
    }

    fn promises(&self) -> bool {
        self.shared.link.load().as_ref().is_some_and(|link| link.promises)
    }

    fn sole(&self) -> Sole {
        self.shared.link.load_full().map_or(Sole::Nowhere, |link| sole::sole(&link))
    }

    async fn claim(&self, inodes: Arc<[Gfid]>) -> Vec<bool> {
        let Some(link) = self.shared.link.load_full() else { return vec![false; inodes.len()] };
        sole::given(inodes.len(), &link.call(&Context::default(), &sole::claim(&inodes)).await)
    }

    fn disk_session(&self) -> Option<Arc<str>> {
        self.shared.disk_session.lock().clone()
    }

    fn silent_ago(&self) -> Option<Duration> {
        self.shared.silent.lock().map(|at| at.elapsed())
    }

    fn name(&self) -> &str {
        &self.shared.name
    }
}

pub(super) struct Shared {
    pub(super) name: String,
    options: ArcSwap<Options>,
    /// Set from SETVOLUME and the files' reopening to the end of the connection.
    pub(super) link: ArcSwapOption<Link>,
    pub(super) fds: Mutex<Fds>,
    locks: Mutex<Locks>,
    /// Held while an up or down is told, so that they are told in order.
    sink: Mutex<Option<Arc<dyn UpcallSink>>>,
    state: watch::Sender<State>,
    volume_id: Mutex<Option<Uuid>>,
    /// As the last connection's brick told.
    disk_session: Mutex<Option<Arc<str>>>,
    /// When the brick was last silent, on whichever connection.
    pub(super) silent: Mutex<Option<Instant>>,
    generations: AtomicU64,
    /// Ends the wait before the next attempt.
    hurry: Notify,
    losses: Arc<Losses>,
}

impl Shared {
    fn place(&self) -> String {
        let options = self.options.load();
        format!("{}:{}", options.host, options.subvolume)
    }

    async fn call(self: &Arc<Self>, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let link = self.link.load_full();
        if let Request::Release(Release { fd, .. }) | Request::Releasedir(Releasedir { fd, .. }) = &request {
            self.locks.lock().book.release(gfid_of(&request), *fd);
            return Ok(self.release(*fd).await);
        }
        let link = match link {
            Some(link) => link,
            None => match self.give_back_offline(ctx, &request) {
                Some(reply) => return Ok(reply),
                None => self.link.load_full().ok_or(Errno::ENOTCONN)?,
            },
        };
        match &request {
            Request::Open(_) | Request::Opendir(_) | Request::Create(_) => {
                if let Request::Open(Open { flags, .. }) | Request::Create(Create { flags, .. }) = &mut request {
                    // It is for caches on the way; to a brick it would mean its own disk's alignment rules (GlusterFS's
                    // `filter-O_DIRECT`, here always).
                    *flags &= !O_DIRECT;
                }
                self.open(link, ctx, request).await
            }
            Request::Lk(_) | Request::Flush(_) => self.lock(&link, ctx, request).await,
            _ => {
                if let Request::Write(write) = &request {
                    self.open_for_appending(&link, write.fd).await?;
                }
                let is_for_reading = self.is_for_reading(&request);
                self.translate(&mut request, link.generation)?;
                match request {
                    Request::Read(read) if is_for_reading => self.read(&link, ctx, read).await,
                    Request::Readdirp(request) if !link.compounds => {
                        Ok(listing::list(&link, ctx, request).await?.into())
                    }
                    request => link.call(ctx, &request).await,
                }
            }
        }
    }

    /// Opens a file that is written at its end, if the brick did not have it when the connection began. By the gfid alone, the brick would write
    /// where the caller believes the end to be.
    async fn open_for_appending(&self, link: &Link, fd: Fd) -> Outcome<()> {
        let is_open = |fds: &Fds| fds.on_wire(fd, link.generation).is_some();
        let file = {
            let fds = self.fds.lock();
            fds.file(fd).filter(|file| file.appends() && !is_open(&fds))
        };
        let Some(file) = file else { return Ok(()) };
        let Reply::OpenReply(opened) = link.call(&Context::default(), &open_request(file)).await? else {
            return Err(Errno::EPROTO.into());
        };
        let is_used = {
            let mut fds = self.fds.lock();
            // Another write may have been faster.
            !is_open(&fds) && fds.reopened(fd, link.generation, Some(opened.fd))
        };
        if !is_used {
            close_on_wire(link, file, opened.fd).await;
        }
        Ok(())
    }

    /// Puts the connection's fds in the place of ours, and says which inodes they are of as the brick will.
    pub(super) fn translate(&self, request: &mut Request, generation: Generation) -> Outcome<()> {
        let kind = request.kind();
        for (fd, gfid) in request.fds_mut().into_iter().flatten().filter(|(fd, _)| !fd.is_anonymous()) {
            let fds = self.fds.lock();
            if let Some(file) = fds.file(*fd) {
                *gfid = file.gfid;
            }
            *fd = match fds.on_wire(*fd, generation) {
                _ if fds.has_lost_lock(*fd) => return Err(Errno::EBADFD.into()),
                Some(wire) => wire,
                None if may_be_anonymous(kind) => Fd::ANONYMOUS,
                None => return Err(Errno::EBADFD.into()),
            };
        }
        Ok(())
    }

    /// Opens and registers. When the caller goes away meanwhile, the answer is awaited all the same and the file closed
    /// again: the brick would keep it open as long as the connection lasts.
    async fn open(self: &Arc<Self>, link: Arc<Link>, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let (shared, ctx) = (Arc::clone(self), ctx.clone());
        let opening = async move {
            let sent_along = send_first_contents(&mut request, link.compounds);
            let mut reply = link.call(&ctx, &request).await?;
            if let Some(sent) = sent_along {
                tell_first_contents(&mut reply, sent);
            }
            let (file, fd) = match (&request, &mut reply) {
                (Request::Open(Open { gfid, flags, .. }), Reply::OpenReply(reply)) => {
                    (OpenFile::file(*gfid, *flags), &mut reply.fd)
                }
                (Request::Opendir(Opendir { gfid, .. }), Reply::OpenReply(reply)) => {
                    (OpenFile::directory(*gfid), &mut reply.fd)
                }
                (Request::Create(Create { flags, .. }), Reply::CreateReply(reply)) => {
                    (OpenFile::file(reply.stat.gfid, *flags), &mut reply.fd)
                }
                _ => return Err(Errno::EPROTO.into()),
            };
            let wire = Some(*fd).filter(|fd| !fd.is_anonymous());
            *fd = shared.fds.lock().insert(file, link.generation, wire).map_err(|_| Errno::ENOTCONN)?;
            Ok(reply)
        };
        FinishOnDrop { opening: Some(Box::pin(opening)), shared: Arc::clone(self) }.await
    }

    pub(super) fn callback(&self, generation: Generation, fence: &Fence, answers: &Arc<Answers>, callback: Callback) {
        let Some(upcall) = callback.into_upcall() else { return };
        self.end_ways(generation, &upcall);
        match upcall {
            // The brick process is there, its brick comes and goes.
            Upcall::Up => self.child_up(generation),
            Upcall::Down => self.child_down(generation, ConnectError::ChildDown),
            Upcall::Recall { id, what, .. } if what.iter().any(Recalled::is_fenced) => {
                self.forget_standing(generation);
                // Layers above must have dropped what they believed before anything tells the brick that this client has heard.
                self.tell(Upcall::Recall { id: 0, what, release: RecallGuard::default() });
                self.losses.add(id);
                fence.hear(id);
            }
            Upcall::Recall { id, what, .. } if id != 0 => {
                if what.iter().any(|recalled| recalled.gfid.is_null()) {
                    self.forget_standing(generation);
                }
                self.tell(Upcall::Recall { id, what, release: answers.guard(id) });
            }
            Upcall::Recall { .. } => {
                self.forget_standing(generation);
                self.tell(upcall);
            }
            other => self.tell(other),
        }
    }

    fn forget_standing(&self, generation: Generation) {
        if let Some(link) = self.link.load().as_ref().filter(|link| link.generation == generation) {
            link.standing.recalled();
        }
    }

    fn tell(&self, upcall: Upcall) {
        let sink = self.sink.lock().clone();
        if let Some(sink) = sink {
            sink.upcall(upcall);
        }
    }

    /// The connection can be used: fops may go, and if the brick serves, the layer above hears of it. `false` when the
    /// connection has ended already.
    async fn publish(&self, link: Arc<Link>, child_up: bool) -> bool {
        while !self.try_publish(&link, child_up) {
            if link.connection.is_closed() {
                return false;
            }
            self.tell_given_back(&link).await;
        }
        true
    }

    /// `false`: it has ended, or locks were given back of which it does not know.
    fn try_publish(&self, link: &Arc<Link>, child_up: bool) -> bool {
        let sink = self.sink.lock();
        let locks = self.locks.lock();
        if link.connection.is_closed() || !locks.are_told() {
            return false;
        }
        // It may have changed while the connection was made.
        link.connection.set_ping_timeout(self.options.load().ping_timeout);
        self.link.store(Some(Arc::clone(link)));
        drop(locks);
        if child_up {
            self.tell_up(sink.as_deref());
        } else {
            self.tell_down(sink.as_deref(), ConnectError::ChildDown);
        }
        true
    }

    fn tell_up(&self, sink: Option<&dyn UpcallSink>) {
        if self.state.send_replace(State::Up) != State::Up {
            tracing::info!(brick = %self.name, "brick is up");
            if let Some(sink) = sink {
                sink.upcall(Upcall::Up);
            }
        }
    }

    /// Also told when the first attempt fails: the layer above need not wait for this brick.
    fn tell_down(&self, sink: Option<&dyn UpcallSink>, error: ConnectError) {
        let reason = error.to_string();
        let before = self.state.send_replace(State::Down(error));
        if !matches!(before, State::Down(_)) {
            tracing::info!(brick = %self.name, %reason, "brick is down");
            if let Some(sink) = sink {
                sink.upcall(Upcall::Down);
            }
        }
    }

    fn is_current(&self, generation: Generation) -> bool {
        self.link.load().as_ref().is_some_and(|link| link.generation == generation)
    }

    fn child_up(&self, generation: Generation) {
        let sink = self.sink.lock();
        if self.is_current(generation) {
            self.tell_up(sink.as_deref());
        }
    }

    fn child_down(&self, generation: Generation, error: ConnectError) {
        let sink = self.sink.lock();
        if self.is_current(generation) {
            self.tell_down(sink.as_deref(), error);
        }
    }

    pub(super) fn link_closed(&self, generation: Generation, reason: &str) {
        let sink = self.sink.lock();
        if let Some(link) = self.link.load_full().filter(|link| link.generation == generation) {
            self.link.store(None);
            if let Some(own) = link.own_brick() {
                own.end_all();
            }
            if link.promises
                && let Some(sink) = &*sink
            {
                // The brick may forget its promises before it, or we, can be reached again.
                let what = [Recalled::everything()].into();
                sink.upcall(Upcall::Recall { id: 0, what, release: RecallGuard::default() });
            }
            let broken = ConnectError::Broken { endpoint: link.endpoint.clone(), reason: reason.to_owned() };
            self.tell_down(sink.as_deref(), broken);
        }
    }

    fn attempt_failed(&self, error: ConnectError) {
        tracing::debug!(brick = %self.name, %error, "no connection");
        let sink = self.sink.lock();
        self.tell_down(sink.as_deref(), error);
    }

    /// Forgets a file and closes it on the brick. There is no way to fail: the brick forgets it at the latest when the
    /// connection ends.
    async fn release(&self, fd: Fd) -> Reply {
        self.fds.lock().close(fd);
        // After that: of this and the publishing of a connection one comes last, and closes it.
        if let Some(link) = self.link.load_full() {
            self.close_left(&link).await;
        }
        AckReply { xdata: None }.into()
    }

    /// Closes on the brick what was closed here.
    async fn close_left(&self, link: &Link) {
        let left = self.fds.lock().take_left(link.generation);
        for (file, wire) in left {
            close_on_wire(link, file, wire).await;
        }
    }

    /// Opens on a fresh connection what was open on the one before (`client-handshake.c: client_post_handshake`).
    async fn reopen(&self, link: &Link) {
        self.locks.lock().begin();
        let files = self.fds.lock().begin(link.generation);
        futures::stream::iter(files)
            .for_each_concurrent(REOPENS_AT_A_TIME, |(fd, file)| async move {
                let wire = match link.call(&Context::default(), &open_request(file)).await {
                    Ok(Reply::OpenReply(reply)) => Some(reply.fd),
                    other => {
                        tracing::warn!(brick = %self.name, gfid = %file.gfid, ?other, "a file was not opened again");
                        None
                    }
                };
                let kept = self.fds.lock().reopened(fd, link.generation, wire);
                if kept {
                    self.lock_again(link, file.gfid, fd, wire).await;
                }
                if let (false, Some(wire)) = (kept, wire) {
                    close_on_wire(link, file, wire).await;
                }
            })
            .await;
    }
}

fn open_request(file: OpenFile) -> Request {
    let (gfid, xdata) = (file.gfid, Some(Dict::new()));
    match file.flags {
        Some(flags) => Open { gfid, flags, xdata }.into(),
        None => Opendir { gfid, xdata }.into(),
    }
}

/// RELEASE in the name of no process, as GlusterFS sends it. Nothing can be done about a failure.
async fn close_on_wire(link: &Link, file: OpenFile, fd: Fd) {
    if let Some(own) = link.own_brick() {
        own.released(file.gfid);
    }
    let (gfid, xdata) = (file.gfid, Some(Dict::new()));
    let request: Request = match file.flags {
        Some(_) => Release { gfid, fd, xdata }.into(),
        None => Releasedir { gfid, fd, xdata }.into(),
    };
    if let Err(error) = link.call(&Context::default(), &request).await {
        tracing::debug!(%gfid, %error, "release failed");
    }
}

type Opening = Pin<Box<dyn Future<Output = Outcome<Reply>> + Send>>;

/// Waits for an open; dropped before its end, it sees to it that the file is closed.
struct FinishOnDrop {
    opening: Option<Opening>,
    shared: Arc<Shared>,
}

impl Future for FinishOnDrop {
    type Output = Outcome<Reply>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Self::Output> {
        let Some(opening) = self.opening.as_mut() else {
            return Poll::Ready(Err(Errno::EIO.into()));
        };
        let polled = opening.as_mut().poll(cx);
        if polled.is_ready() {
            self.opening = None;
        }
        polled
    }
}

impl Drop for FinishOnDrop {
    fn drop(&mut self) {
        let (Some(opening), Ok(runtime)) = (self.opening.take(), tokio::runtime::Handle::try_current()) else {
            return;
        };
        let shared = Arc::clone(&self.shared);
        runtime.spawn(async move {
            let fd = match opening.await {
                Ok(Reply::OpenReply(reply)) => reply.fd,
                Ok(Reply::CreateReply(reply)) => reply.fd,
                _ => return,
            };
            // Cannot fail.
            shared.release(fd).await;
        });
    }
}

/// Connects, waits for the end, connects again, until the client is dropped.
async fn keep_connected(shared: Arc<Shared>) {
    let mut backoff = Backoff::default();
    let mut from_low_port = false;
    loop {
        let generation = Generation(shared.generations.fetch_add(1, Ordering::Relaxed) + 1);
        let (ended_sender, mut ended) = watch::channel(None);
        let mut options = shared.options.load_full();
        let (fence, losses) = (Arc::<Fence>::default(), Arc::clone(&shared.losses));
        let touch = Touch { fence: Arc::clone(&fence), losses, resends: !options.is_replicated };
        let answers = Arc::<Answers>::default();
        let events = LinkEvents {
            shared: Arc::downgrade(&shared),
            generation,
            fence,
            answers: Arc::clone(&answers),
            ended: ended_sender,
        };
        if from_low_port && !options.low_port {
            Arc::make_mut(&mut options).low_port = true;
        }
        let volume_id = *shared.volume_id.lock();
        let wait = match connect::connect(&options, generation.0 - 1, volume_id, Arc::new(events)).await {
            Ok(ready) => {
                let since = Instant::now();
                use_connection(&shared, ready, generation, touch, &answers, &mut ended).await;
                if since.elapsed() >= STABLE_AFTER {
                    backoff.succeeded();
                }
                backoff.next(None)
            }
            Err(error) if error.may_be_for_the_port() && !options.low_port => {
                from_low_port = true;
                continue;
            }
            Err(error) => {
                let wait = backoff.next(Some(&error));
                shared.attempt_failed(error);
                wait
            }
        };
        // An error: the time has passed.
        let _ = tokio::time::timeout(wait, shared.hurry.notified()).await;
    }
}

async fn use_connection(
    shared: &Arc<Shared>,
    ready: Ready,
    generation: Generation,
    touch: Touch,
    answers: &Answers,
    ended: &mut watch::Receiver<Option<String>>,
) {
    if let Some(id) = ready.volume_id {
        shared.volume_id.lock().get_or_insert(id);
    }
    let (child_up, place) = (ready.child_up, ready.place.clone());
    shared.disk_session.lock().clone_from(&ready.disk_session);
    if let Some(since) = ready.since {
        shared.losses.add(since);
    }
    let link = Arc::new(Link::new(ready, generation, shared.place(), touch));
    answers.connect(&link);
    shared.reopen(&link).await;
    if shared.publish(Arc::clone(&link), child_up).await {
        shared.close_left(&link).await;
        if let Some(place) = place {
            shared.find_own_brick(&link, place);
        }
        // The sender lives in the connection's task, which ends by telling why.
        let _ = ended.wait_for(Option::is_some).await;
    } else {
        let reason = ended.borrow().clone().unwrap_or_default();
        shared.attempt_failed(ConnectError::Broken { endpoint: link.endpoint.clone(), reason });
    }
}
