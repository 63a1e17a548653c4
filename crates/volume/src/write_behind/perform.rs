//! Sends what was answered to the bricks, and sees to what becomes of it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use mortar_logic::changes::Change;
use mortar_types::fop::AckReply;
use mortar_types::{Belief, Errno, Failure, Outcome, RecallGuard, Recalled, Reply, Request, Upcall, keys};
use tokio::time::Instant;

use super::failures::What;
use super::job::{Job, JobKind};
use super::numbers::ChangeNumber;
use super::pass::opened_fd;
use super::queue::Next;
use super::repeat::Sending;
use super::{Core, State};

/// Changes on their way to the bricks at a time. What an application waits for comes behind them.
const AT_ONCE: usize = 32;
/// One that takes longer waits for a disk or a connection, and no longer counts: others may go elsewhere.
const LATE_AFTER: Duration = Duration::from_millis(50);
/// Changes are sent for so long before the messages leave and others have their turn: one message then takes many along.
const GATHERED_FOR: Duration = Duration::from_micros(100);

/// Changes that were sent a moment ago, and when.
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
    /// Does what was answered, until nothing is left.
    pub(super) async fn serve(self: Arc<Self>) {
        let (mut under_way, mut gathering) = (FuturesUnordered::new(), None);
        let mut recent = UnderWay::default();
        loop {
            let (is_idle, has_room) = (under_way.is_empty(), recent.has_room());
            let next = if has_room { self.state.lock().queue.next(Instant::now(), is_idle) } else { Next::Nothing };
            match next {
                Next::Job(number, job) => {
                    recent.0.insert(number, Instant::now());
                    under_way.push(self.perform(number, job));
                    // Its message leaves with the first step, so that changes reach a brick in their order. Then come what applications wait for.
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
                    tokio::select! {
                        done = under_way.next(), if !is_idle => {
                            if let Some(number) = done {
                                recent.0.remove(&number);
                            }
                        }
                        () = self.more.notified(), if has_room && !is_idle => {}
                        () = self.hurry.notified() => {}
                        // The shortest time that a timer knows.
                        () = tokio::time::sleep(Duration::from_millis(1)), if matches!(next, Next::Later) => {}
                        () = tokio::time::sleep(LATE_AFTER), if !has_room => {}
                    }
                }
            }
        }
    }

    /// Does a change. Returns its number.
    async fn perform(&self, number: ChangeNumber, job: Box<Job>) -> ChangeNumber {
        let Job { ctx, mut request, change, kind } = *job;
        let (bytes, appends) = (kind.bytes(), matches!(kind, JobKind::Contents { appends: true, .. }));
        let possible = self.state.lock().prepare(number, &mut request, &change);
        let length = if let Request::Write(write) = &request { write.data.len() } else { 0 };
        let (label, closes, what) = (request.kind().label(), matches!(request, Request::Release(_)), what(&request));
        let outcome = match possible {
            // The file's CREATE has taken all of it along.
            Ok(()) if matches!(&request, Request::Write(write) if write.data.is_empty()) => {
                Ok(AckReply { xdata: None }.into())
            }
            Ok(()) if closes => self.attempt(&ctx, request, None).await,
            Ok(()) => self.send(Sending { number, ctx: &ctx, change: &change, appends }, request).await,
            Err(failure) => Err(failure),
        };
        let outcome = outcome.and_then(|reply| match &reply {
            // The application was told that all of it is written.
            Reply::WriteReply(reply) if (reply.written as usize) < length => Err(Errno::ENOSPC.into()),
            _ => Ok(reply),
        });
        // Bricks close at the latest with the connection, and what was never made is not open.
        let failed = outcome.as_ref().err().map(|failure| failure.errno).filter(|_| !closes);
        self.changes.note(change.clone());
        {
            let mut state = self.state.lock();
            state.deliver(kind, outcome);
            if let Some(errno) = failed {
                state.fail(&change, what, errno);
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

    /// Has the caches above forget what they were told of a change.
    fn take_back(&self, change: &Change) {
        let inodes =
            change.inodes.iter().flatten().map(|gfid| Recalled { gfid: *gfid, flags: Recalled::FORGET, name: None });
        let names = change.names.iter().flatten();
        let names =
            names.map(|(gfid, name)| Recalled { gfid: *gfid, flags: Recalled::FORGET, name: Some(name.clone()) });
        self.tell(Upcall::Recall { id: 0, what: inodes.chain(names).collect(), release: RecallGuard::default() });
    }
}

impl State {
    /// Makes a request that was answered one for the layer below, unless something that it builds on has failed.
    fn prepare(&mut self, number: ChangeNumber, request: &mut Request, change: &Change) -> Outcome<()> {
        self.files.translate(request)?;
        let contents = match (&request, change.inodes[0]) {
            (Request::Rename(_), Some(gfid)) => self.failures.of_contents(gfid),
            _ => None,
        };
        match contents.or_else(|| self.failures.of_names(number, change)) {
            Some(errno) => Err(errno.into()),
            None => Ok(()),
        }
    }

    /// Gives the outcome of a CREATE or OPEN to what depends on it: the early fd, the first WRITE and the fsync calls.
    fn deliver(&mut self, kind: JobKind, outcome: Outcome<Reply>) {
        match kind {
            JobKind::NewFile { fd, first_write, fsyncs } => {
                let xdata = outcome.as_ref().ok().and_then(Reply::xdata);
                let has_done = |key| xdata.is_some_and(|xdata| xdata.contains(key));
                if let Some(write) = first_write {
                    self.queue.took_along(write, has_done(keys::FIRST_CONTENTS));
                }
                for fsync in fsyncs {
                    // An error means that the caller of the fsync has gone.
                    let _ = fsync.send(has_done(keys::FIRST_SYNC));
                }
                self.files.made(fd, outcome.and_then(fd_of));
            }
            JobKind::Open { fd } => self.files.made(fd, outcome.and_then(fd_of)),
            JobKind::Contents { .. } | JobKind::Other => {}
        }
    }

    /// A change that was answered was not done.
    fn fail(&mut self, change: &Change, what: What, errno: Errno) {
        // What else was answered may build on it.
        self.known.forget_all();
        // Applications know no such error of a file.
        let errno = if errno == Belief::OVERTAKEN { Errno::EIO } else { errno };
        self.failures.note(change, what, errno, self.queue.last());
    }
}

const fn what(request: &Request) -> What {
    match request {
        Request::Create(_) | Request::Write(_) => What::Contents,
        _ => What::Other,
    }
}

fn fd_of(reply: Reply) -> Outcome<mortar_types::Fd> {
    opened_fd(&reply).ok_or_else(|| Failure::from(Errno::EPROTO))
}
