//! Sends queued changes to the bricks and handles their results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use mortar_logic::changes::Change;
use mortar_types::fop::{AckReply, Rename};
use mortar_types::{Belief, Errno, Failure, Fd, Outcome, RecallGuard, Recalled, Reply, Request, Upcall};
use tokio::time::Instant;

use super::batch::{Batch, Means};
use super::early_fds::closes;
use super::failures::FailureKind;
use super::job::{Fate, Fsyncs, Job, JobKind};
use super::numbers::ChangeNumber;
use super::pass::opened_fd;
use super::queue::Next;
use super::repeat::Sending;
use super::{Core, WriteBehindState};

/// The most changes in flight. Requests that an application waits for reach the bricks behind them.
const AT_ONCE: usize = 32;
/// A change in flight for longer than this waits for a disk or a connection. It no longer counts against `AT_ONCE`,
/// because other changes may go to other bricks.
const LATE_AFTER: Duration = Duration::from_millis(50);
/// How long the sending task starts changes before it yields. The connections then send many changes in one message.
const GATHERED_FOR: Duration = Duration::from_micros(100);

/// The changes in flight that count against `AT_ONCE`, with the time when each was sent.
#[derive(Default)]
struct UnderWay(BTreeMap<ChangeNumber, Instant>);

impl UnderWay {
    fn has_room(&mut self) -> bool {
        if self.0.len() >= AT_ONCE {
            self.0.retain(|_, begun| begun.elapsed() < LATE_AFTER);
        }
        self.0.len() < AT_ONCE
    }
}

impl Core {
    /// The sending task: sends queued changes until none is left.
    pub(super) async fn serve(self: Arc<Self>) {
        let (mut under_way, mut gathering) = (FuturesUnordered::new(), None);
        let mut recent = UnderWay::default();
        loop {
            let (is_idle, has_room) = (under_way.is_empty(), recent.has_room());
            let next = if has_room { self.next() } else { Next::Nothing };
            match next {
                Next::Job(number, job, batch) => {
                    recent.0.insert(number, Instant::now());
                    under_way.push(self.perform(number, job, batch));
                    // The first poll sends the message, so polling now keeps the changes in order. Requests that
                    // applications wait for come after them.
                    if let std::task::Poll::Ready(Some(number)) = futures::poll!(under_way.next()) {
                        recent.0.remove(&number);
                    }
                    if gathering.get_or_insert_with(Instant::now).elapsed() >= GATHERED_FOR {
                        gathering = None;
                        tokio::task::yield_now().await;
                    }
                }
                Next::Nothing if is_idle => {
                    if self.state.lock().queue.rest() {
                        return;
                    }
                }
                next => {
                    gathering = None;
                    let due = if let Next::Later(due) = next { Some(due) } else { None };
                    let wake = due.or_else(|| (!has_room).then(|| Instant::now() + LATE_AFTER));
                    tokio::select! {
                        done = under_way.next(), if !is_idle => {
                            if let Some(number) = done {
                                recent.0.remove(&number);
                            }
                        }
                        () = self.more.notified(), if has_room => {}
                        () = tokio::time::sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
                    }
                }
            }
        }
    }

    fn next(&self) -> Next {
        let state = &mut *self.state.lock();
        state.queue.next(Instant::now(), || {
            let sets_attributes = self.child.abilities().first_attributes;
            Means {
                sets_attributes,
                changes_names: sets_attributes && !state.failures.has_of_names(),
                is_followed: false,
            }
        })
    }

    /// Sends one change and records its result. Returns its number.
    async fn perform(&self, number: ChangeNumber, job: Box<Job>, batch: Batch) -> ChangeNumber {
        let Job { ctx, mut request, change, kind, fate, fsyncs } = *job;
        let (bytes, mut appends) = (kind.bytes(), matches!(kind, JobKind::Contents { appends: true, .. }));
        let possible = match fate {
            Fate::Sent | Fate::Repeated => self.state.lock().prepare(number, &mut request, &change),
            Fate::Needless => Ok(()),
            Fate::Fails(errno) => Err(errno.into()),
            Fate::Carried => unreachable!("a CREATE decides about its followers before they get their turn"),
        };
        if let (Request::Write(write), Fate::Repeated, true) = (&mut request, fate, appends) {
            // The anonymous fd writes at the offset, so the bytes are in the file once.
            (write.fd, appends) = (Fd::ANONYMOUS, false);
        }
        let length = if let Request::Write(write) = &request { write.data.len() } else { 0 };
        let (label, closes, what) = (request.kind().label(), closes(&request), what(&request));
        let (links, began) = (matches!(request, Request::Link(_)), Instant::now());
        let outcome = match possible {
            Ok(()) if fate == Fate::Needless => Ok(AckReply { xdata: None }.into()),
            Ok(()) if closes => self.attempt(&ctx, request, None).await,
            Ok(()) => self.send(Sending { number, ctx: &ctx, change: &change, appends }, request).await,
            Err(failure) => Err(failure),
        };
        let is_carried = match &outcome {
            Ok(Reply::CreateReply(reply)) => reply.done.has_contents,
            outcome => outcome.is_ok(),
        };
        if let (Some(rename), false) = (batch.name_back, is_carried) {
            Box::pin(self.give_name_back(Sending { number, ctx: &ctx, change: &change, appends }, rename)).await;
        }
        let outcome = outcome.and_then(|reply| match &reply {
            // A short write is a failure, because the application was told that everything is written.
            Reply::WriteReply(reply) if (reply.written as usize) < length => Err(Errno::ENOSPC.into()),
            _ => Ok(reply),
        });
        // A failed close is ignored: bricks close files when the connection ends, and a failed CREATE opened nothing.
        let failed = outcome.as_ref().err().map(|failure| failure.errno).filter(|_| !closes);
        self.changes.note(change.clone());
        {
            let mut state = self.state.lock();
            state.queue.decide(&batch.followers, if is_carried { Fate::Needless } else { Fate::Repeated });
            state.deliver(&kind, fate, fsyncs, began, outcome);
            if let Some(errno) = failed {
                state.fail(&change, what, errno);
                change.inodes[0].filter(|_| links).inspect(|gfid| state.queue.keep_names(*gfid, errno));
            }
            state.queue.end(number, &change, bytes);
            let first = state.queue.first();
            state.failures.done_before(first);
        }
        self.room.notify_waiters();
        self.more.notify_one();
        if let Some(errno) = failed {
            tracing::error!(fop = label, %errno, ?change, "a change failed after it was answered; fsync or close reports it");
            self.take_back(&change);
        }
        number
    }

    /// Undoes the renaming of a new file that lacks its contents: a damaged file must not be published. The queued changes
    /// then go by themselves.
    async fn give_name_back(&self, sending: Sending<'_>, rename: Rename) {
        let (parent, name) = (rename.old_parent, rename.old_name.clone());
        let has_name = || self.leads_to(parent, &name, sending.change.inodes[0]);
        let has_name = match has_name().await {
            Err(failure) => self.retry(sending.number, failure, has_name).await,
            known => known,
        };
        let renamed = match has_name {
            Ok(true) => self.send(sending, rename.into()).await.map(drop),
            other => other.map(drop),
        };
        if let Err(failure) = renamed {
            tracing::error!(%failure, "a new file without its contents may have the name that it was to get later");
        }
    }

    /// Invalidates the inodes and names of a failed change in the caches above.
    fn take_back(&self, change: &Change) {
        let inodes =
            change.inodes.iter().flatten().map(|gfid| Recalled { gfid: *gfid, flags: Recalled::FORGET, name: None });
        let names = change.names.iter().flatten();
        let names =
            names.map(|(gfid, name)| Recalled { gfid: *gfid, flags: Recalled::FORGET, name: Some(name.clone()) });
        self.tell(Upcall::Recall { id: 0, what: inodes.chain(names).collect(), release: RecallGuard::default() });
    }
}

impl WriteBehindState {
    /// Translates the fds of a queued request for the layer below. Fails if a change that it builds on has failed.
    fn prepare(&mut self, number: ChangeNumber, request: &mut Request, change: &Change) -> Outcome<()> {
        self.files.translate(request)?;
        let contents = match (&request, change.inodes[0]) {
            (Request::Rename(_) | Request::Link(_), Some(gfid)) => self.failures.of_contents(gfid),
            _ => None,
        };
        match contents.or_else(|| self.failures.of_names(number, change)) {
            Some(errno) => Err(errno.into()),
            None => Ok(()),
        }
    }

    /// Gives the outcome of a change to what depends on it: the early fd and the fsync calls.
    fn deliver(&mut self, kind: &JobKind, fate: Fate, fsyncs: Fsyncs, began: Instant, mut outcome: Outcome<Reply>) {
        let is_synced = outcome.as_mut().ok().and_then(Reply::is_synced_mut).is_some_and(|is_synced| *is_synced);
        if matches!(kind, JobKind::Contents { .. }) && !fsyncs.is_empty() {
            self.queue.synced_files.carried(began, Instant::now());
        }
        for (_, fsync) in fsyncs {
            // An error means that the caller of the fsync has gone.
            let _ = fsync.send(is_synced);
        }
        match *kind {
            JobKind::NewFile { fd } | JobKind::Open { fd } if fate == Fate::Needless => self.files.forget(fd),
            JobKind::NewFile { fd } | JobKind::Open { fd } => self.files.made(fd, outcome.and_then(fd_of)),
            JobKind::Contents { .. } | JobKind::Replacement | JobKind::Other => {}
        }
    }

    /// Records that a change failed after it was answered.
    fn fail(&mut self, change: &Change, what: FailureKind, errno: Errno) {
        // The forecast assumed that the change would succeed.
        self.known.forget_all();
        // Applications do not expect this errno from a file.
        let errno = if errno == Belief::OVERTAKEN { Errno::EIO } else { errno };
        self.failures.note(change, what, errno, self.queue.last());
    }
}

const fn what(request: &Request) -> FailureKind {
    match request {
        Request::Create(_) | Request::Write(_) => FailureKind::Contents,
        _ => FailureKind::Other,
    }
}

fn fd_of(reply: Reply) -> Outcome<Fd> {
    opened_fd(&reply).ok_or_else(|| Failure::from(Errno::EPROTO))
}
