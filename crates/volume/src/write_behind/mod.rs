//! Answers changes before the bricks have done them. GlusterFS's `performance/write-behind` does this for contents
//! only.
//!
//! The client must be the sole client of the volume or of the inodes concerned ([`Exclusivity`], [`claims`]). Before a brick
//! serves another client there, it has this client send its queued changes. Every client therefore sees each change
//! that any application believes done. This client's own requests wait for the queued changes that they may depend on
//! ([`dependencies`]). A change that nothing waits for is held for a moment, so that the next ones can join it.
//!
//! A change is answered early only if its reply is certain ([`forecast`]). If it still fails, for example on a bad
//! disk, the next fsync or close of the file reports the error ([`failures`]), and changes that build on it are not
//! done. After a broken connection the change is sent again ([`repeat`]). If the client dies, its queued changes are
//! lost, like the page cache of a host that crashes: about 400 ms of changes at most ([`queue`]).
//!
//! ```text
//!   a change whose answer is certain    forecast → job → queue → batch → perform → repeat → the layer below
//!   a lookup or stat of what is known   lookups
//!   every other request                 pass: dependencies → waits → the layer below → forecast::learning
//! ```

mod batch;
mod claims;
mod dependencies;
mod early_fds;
mod failures;
mod forecast;
mod job;
mod lookups;
mod names;
mod numbers;
mod pass;
mod perform;
mod queue;
mod repeat;
mod synced_files;
#[cfg(test)]
mod tests;
mod waits;

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use bytes::Bytes;
use mortar_logic::changes::{Change, Changes};
use mortar_logic::turns::Use;
use mortar_types::fop::{AckReply, Flush, Ipc, Open, OpenReply, Opendir, Release, Releasedir};
use mortar_types::open_flags::{O_ACCMODE, O_EXCL, O_EXEC, O_TRUNC};
use mortar_types::{
    Abilities, Context, Dict, Exclusivity, Fd, Fops, Gfid, Moment, Outcome, Recalled, Reply, Request, Timespec, Upcall,
    UpcallSink, Value, keys,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::utime;
use dependencies::InodeOrName;
use early_fds::{EarlyFds, Writes};
use failures::Failures;
use forecast::{EarlyAnswer, Forecast};
use job::{Job, JobKind};
use queue::{Queue, Turn};

/// The write-behind layer.
pub struct WriteBehind {
    core: Arc<Core>,
}

struct Core {
    child: Arc<dyn Fops>,
    window_bytes: Box<dyn Fn() -> usize + Send + Sync>,
    state: Mutex<WriteBehindState>,
    /// Wakes the sending task because another change may be ready.
    more: Notify,
    /// Wakes the changes that wait for room in the queue. Notified whenever a change is done.
    room: Notify,
    /// Wakes the changes that wait for a retry, because a brick may be back.
    is_back: Notify,
    /// Changes that the bricks have done. A reply that was requested before one of them may be stale.
    changes: Arc<Changes>,
    /// Whether this client has ever been the sole client anywhere. While false, lookups and opens skip that check.
    may_be_sole: AtomicBool,
    sink: ArcSwapOption<Above>,
    runtime: Handle,
}

#[derive(Default)]
struct WriteBehindState {
    known: Forecast,
    queue: Queue,
    files: EarlyFds,
    failures: Failures,
    /// When a brick last went down, came up or could not be reached.
    unsettled: Option<Instant>,
    /// The timestamp that was given to the last change.
    time: Timespec,
}

struct Above(Arc<dyn UpcallSink>);

impl WriteBehind {
    /// Must be called within a tokio runtime, which then sends the queued changes. `window_bytes` returns how many
    /// bytes of a file may be answered before the bricks have them; 0 turns early answers off.
    pub fn new(child: Arc<dyn Fops>, window_bytes: impl Fn() -> usize + Send + Sync + 'static) -> Arc<Self> {
        let core = Arc::new(Core {
            child,
            window_bytes: Box::new(window_bytes),
            state: Mutex::default(),
            more: Notify::new(),
            room: Notify::new(),
            is_back: Notify::new(),
            changes: Arc::default(),
            may_be_sole: AtomicBool::new(false),
            sink: ArcSwapOption::empty(),
            runtime: Handle::current(),
        });
        core.child.subscribe(Arc::new(Below(Arc::downgrade(&core))));
        Arc::new(Self { core })
    }

    /// Waits until the bricks have done all queued changes, or have been unreachable for too long.
    pub async fn all_done(&self) {
        self.core.all_done().await;
    }
}

#[async_trait]
impl Fops for WriteBehind {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        if request.kind().is_change() && !ctx.is_internal() {
            self.core.wait_for_room(&request).await;
        }
        let answered = match request {
            Request::Release(Release { gfid, fd, .. }) | Request::Releasedir(Releasedir { gfid, fd, .. }) => {
                self.core.close(ctx, (gfid, fd), request)
            }
            Request::Open(Open { gfid, flags, .. }) => self.core.open(ctx, (gfid, flags), request),
            Request::Opendir(Opendir { gfid, .. }) => self.core.open(ctx, (gfid, 0), request),
            // A flush without a lock owner releases no locks. It only asks for earlier failures.
            Request::Flush(flush) if ctx.lk_owner.is_empty() => return self.core.hear(&flush),
            request => match self.core.look_here(&request).filter(|_| !ctx.confirms) {
                Some(outcome) => return outcome,
                None => self.core.answer(ctx, request),
            },
        };
        match answered {
            ControlFlow::Break(reply) => Ok(reply),
            ControlFlow::Continue(request) => self.core.pass(ctx, request).await,
        }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.core.sink.store(Some(Arc::new(Above(sink))));
    }

    fn is_up(&self) -> bool {
        self.core.child.is_up()
    }

    fn abilities(&self) -> Abilities {
        self.core.child.abilities()
    }

    fn name(&self) -> &str {
        self.core.child.name()
    }
}

impl Core {
    /// Answers a change that is certain to succeed, and queues it. Otherwise returns the request in `Continue`.
    fn answer(self: &Arc<Self>, ctx: &Context, mut request: Request) -> ControlFlow<Reply, Request> {
        if !request.kind().is_change() || ctx.is_internal() {
            return ControlFlow::Continue(request);
        }
        let window_bytes = (self.window_bytes)();
        if window_bytes == 0 {
            return ControlFlow::Continue(request);
        }
        let (now, mut state) = (Instant::now(), self.state.lock());
        let state = &mut *state;
        // Checked under the lock. A recall resets `sole` before it looks at the queue, so it misses no change.
        let sole = self.child.sole();
        self.may_be_sole.fetch_or(sole != Exclusivity::Nowhere, Ordering::Relaxed);
        state.known.claims.stand(sole, now);
        if sole == Exclusivity::Nowhere || !state.queue.has_room(now) {
            return ControlFlow::Continue(request);
        }
        let (flags, writes, bytes) = match &request {
            Request::Create(create) => (create.flags, Writes::with(create.flags), 0),
            Request::Write(write) => (0, state.files.writes(write.fd), write.data.len()),
            _ => (0, None, 0),
        };
        // A repeated append is searched for from its offset on. That lags if other hosts have appended, and the search
        // would then take an equal line for this one.
        let lags = matches!(&request, Request::Write(write) if writes.is_some() && state.known.size(write.gfid) != Some(write.offset));
        if writes == Some(Writes::Waited) || lags {
            return ControlFlow::Continue(request);
        }
        state.time = utime::after(state.time, ctx.time.unwrap_or_else(utime::now));
        let Some((time, time_flags)) = utime::stamp(&request, state.time) else {
            return ControlFlow::Continue(request);
        };
        let answer = state.known.answer(ctx, &request, time, now);
        if state.known.claims.is_wanting() {
            self.runtime.spawn(Arc::clone(self).claim());
        }
        let Some(answer) = answer else { return ControlFlow::Continue(request) };
        let EarlyAnswer { mut reply, mut uses, change, replaces } = answer;
        if bytes > 0 && writes == Some(Writes::Appended) {
            uses.iter_mut().for_each(|(_, usage)| *usage = Use::Alone);
        }
        let mut kind = match request {
            Request::Write(_) => JobKind::Contents { bytes, appends: writes == Some(Writes::Appended) },
            Request::Rename(_) if replaces => JobKind::Replacement,
            _ => JobKind::Other,
        };
        if let (Reply::CreateReply(reply), Request::Create(create)) = (&mut reply, &mut request) {
            reply.fd = state.files.answer(flags);
            kind = JobKind::NewFile { fd: reply.fd };
            state.failures.opened(reply.stat.gfid, reply.fd);
            // If the name exists after all, it belongs to another file, which must not be opened.
            create.flags |= O_EXCL;
        }
        let answered = Some(Moment::now());
        let ctx = Context { time: Some(time), time_flags, is_unhurried: true, answered, ..ctx.clone() };
        // Tells the brick that the change is already answered and must not be refused for lack of space.
        request.xdata_mut().get_or_insert_default().set(keys::ANSWERED, Value::Int(1));
        self.take(state, Job::new(ctx, request, change, kind), &uses, now);
        ControlFlow::Break(reply)
    }

    /// Whether this client has ever been the sole client. Calling it also has the bricks asked, so that their reply is
    /// there when the first change comes.
    fn is_ever_alone(&self) -> bool {
        if !self.may_be_sole.load(Ordering::Relaxed) && self.child.sole() != Exclusivity::Nowhere {
            self.may_be_sole.store(true, Ordering::Relaxed);
        }
        self.may_be_sole.load(Ordering::Relaxed)
    }

    /// Answers an OPEN or OPENDIR that is certain to succeed, and queues it. Otherwise returns the request in `Continue`. An
    /// OPEN for reading is passed on unless it would have to wait, because the layers below usually answer it without the bricks.
    fn open(self: &Arc<Self>, ctx: &Context, (gfid, flags): (Gfid, u32), open: Request) -> ControlFlow<Reply, Request> {
        if flags & (O_TRUNC | O_EXEC) != 0 || ctx.is_internal() || !self.may_be_sole.load(Ordering::Relaxed) {
            return ControlFlow::Continue(open);
        }
        let (now, inode, mut state) = (Instant::now(), InodeOrName::Inode(gfid), self.state.lock());
        let state = &mut *state;
        let is_certain = match (&open, flags & O_ACCMODE) {
            (Request::Opendir(_), _) => state.known.may_open_directory(ctx, gfid, now),
            (_, 0) => state.queue.is_changed(&inode) && state.known.may_read(ctx, gfid, now),
            _ => state.known.may_write(ctx, gfid, now),
        };
        if !is_certain
            || (self.window_bytes)() == 0
            || self.child.sole() == Exclusivity::Nowhere
            || !state.queue.has_room(now)
        {
            return ControlFlow::Continue(open);
        }
        let fd = state.files.answer(flags);
        state.failures.opened(gfid, fd);
        let ctx = Context { is_unhurried: true, ..ctx.clone() };
        let job = Job::new(ctx, open, Change::default(), JobKind::Open { fd });
        // Later changes wait until it is open. Reads and syncs go without the fd, so it may never be sent.
        self.take(state, job, &[(inode, Use::Reads)], now);
        ControlFlow::Break(OpenReply { fd, xdata: None }.into())
    }

    /// Answers a flush with the failure that its fd has not reported yet, if any.
    fn hear(&self, flush: &Flush) -> Outcome<Reply> {
        match self.state.lock().failures.hear(flush.gfid, flush.fd) {
            Some(errno) => Err(errno.into()),
            None => Ok(AckReply { xdata: None }.into()),
        }
    }

    /// Claims the wanted inodes from the bricks, until none is left.
    async fn claim(self: Arc<Self>) {
        loop {
            let Some((inodes, kinds)) = self.state.lock().known.claims.ask() else { return };
            let given = self.child.claim(Arc::clone(&inodes)).await;
            self.state.lock().known.claimed(&inodes, &kinds, &given, Instant::now());
        }
    }

    /// Queues a RELEASE or RELEASEDIR behind what needs its fd. If nothing does, returns the request in `Continue`.
    fn close(self: &Arc<Self>, ctx: &Context, (gfid, fd): (Gfid, Fd), close: Request) -> ControlFlow<Reply, Request> {
        let (inode, mut state) = (InodeOrName::Inode(gfid), self.state.lock());
        state.failures.closed(gfid, fd);
        state.queue.synced_files.closed(gfid, fd);
        let is_changed = state.queue.is_changed(&inode);
        if state.files.is_open_below(fd) && (matches!(close, Request::Releasedir(_)) || !is_changed) {
            return ControlFlow::Continue(close);
        }
        if state.queue.cancel_open(gfid, fd) {
            state.files.forget(fd);
        } else {
            let job = Job::new(Context { is_unhurried: true, ..ctx.clone() }, close, Change::default(), JobKind::Other);
            // Unless a change stands between them, it would be sent beside its open.
            let usage = if is_changed { Use::Reads } else { Use::Alone };
            self.take(&mut state, job, &[(inode, usage)], Instant::now());
        }
        ControlFlow::Break(AckReply { xdata: None }.into())
    }

    fn take(self: &Arc<Self>, state: &mut WriteBehindState, job: Job, uses: &[(InodeOrName, Use)], now: Instant) {
        state.queue.push(job, uses, now);
        if state.queue.begin_serving() {
            self.runtime.spawn(Arc::clone(self).serve());
        } else if state.queue.has_news() {
            self.more.notify_one();
        }
    }

    fn upcall(self: &Arc<Self>, upcall: Upcall) {
        match &upcall {
            Upcall::Recall { what, release, .. } => {
                if what.iter().any(Recalled::is_everything) {
                    self.state.lock().unsettled = Some(Instant::now());
                }
                // Answer an eviction without waiting for the queue: the brick takes no changes until it has the answer.
                let is_evicted = what.iter().any(Recalled::is_evicted);
                if let Some(turn) = self.state.lock().recalled(what).filter(|_| !is_evicted) {
                    self.more.notify_one();
                    let release = release.clone();
                    self.runtime.spawn(async move {
                        // An answer and a dropped channel mean the same here: the changes are done.
                        let _ = turn.come.await;
                        drop(release);
                    });
                }
                // The other client has changed nothing yet, so the caches above stay valid.
                if what.iter().all(|recalled| recalled.flags & Recalled::SOLE != 0) {
                    return;
                }
            }
            Upcall::Up | Upcall::Down => {
                let mut state = self.state.lock();
                state.known.claims.lose_all();
                state.known.forget_all();
                state.unsettled = Some(Instant::now());
                self.is_back.notify_waiters();
            }
            Upcall::Silent { process } => return self.report_silent(process.clone()),
            _ => {}
        }
        self.tell(upcall);
    }

    /// Tells all bricks that one of them has found a client silent. This layer does so because it is the topmost one of
    /// a mount, and reaches every replica set.
    fn report_silent(&self, process: Bytes) {
        let report = Ipc { op: keys::IPC_SILENT, xdata: Some(Dict::new().with(keys::SILENT, Value::Ptr(process))) };
        let child = Arc::clone(&self.child);
        self.runtime.spawn(async move {
            // A brick that misses the report finds the client silent by itself.
            drop(child.fop(&Context::internal(Context::default().pid), report).await);
        });
    }

    fn tell(&self, upcall: Upcall) {
        if let Some(above) = &*self.sink.load() {
            above.0.upcall(upcall);
        }
    }
}

impl WriteBehindState {
    /// Forgets what the bricks recall. Returns what to wait for before the recall is answered, if anything.
    fn recalled(&mut self, what: &[Recalled]) -> Option<Turn> {
        let (now, mut files, mut is_all) = (Instant::now(), Vec::new(), false);
        for recalled in what {
            self.known.recalled(recalled);
            if recalled.gfid.is_null() {
                self.known.claims.lose_all();
                self.known.forget_all();
                is_all = true;
            } else if recalled.flags & Recalled::SOLE != 0 {
                is_all |= !self.known.lose(recalled.gfid, now);
                files.push((InodeOrName::Inode(recalled.gfid), Use::Alone));
            }
        }
        if is_all { self.queue.all() } else { self.queue.turn(&files) }
    }
}

/// Receives the upcalls of the layer below.
struct Below(Weak<Core>);

impl UpcallSink for Below {
    fn upcall(&self, upcall: Upcall) {
        if let Some(core) = self.0.upgrade() {
            core.upcall(upcall);
        }
    }
}
