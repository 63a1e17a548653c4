//! Retries changes that did not reach the bricks or got no reply, for as long as the mount lives.
//!
//! The client cannot know whether such a change was done before the connection broke. A retry therefore counts as a
//! success if it finds the intended result already there. Dependent changes still wait in the queue, so this client has
//! changed nothing in between.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use mortar_logic::changes::Change;
use mortar_types::fop::{AckReply, Create, Release, Write};
use mortar_types::open_flags::O_EXCL;
use mortar_types::{Context, Errno, Failure, Fd, Gfid, Outcome, Reply, Request, Value, keys};
use tokio::time::Instant;

use super::Core;
use super::numbers::ChangeNumber;
use crate::effects::{self, Appended};

/// The first pause between two attempts. It doubles up to `PAUSE_LONGEST`, and ends early when a brick comes back.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_LONGEST: Duration = Duration::from_millis(800);
/// For this long after a brick went down or came up, EIO and EROFS are retried: the copies may refuse a change that
/// they accept once they have settled.
const UNSETTLED_FOR: Duration = Duration::from_secs(10);

/// A change on its way to the bricks.
pub(super) struct Sending<'a> {
    /// Its number in the queue.
    pub(super) number: ChangeNumber,
    pub(super) ctx: &'a Context,
    pub(super) change: &'a Change,
    /// The change is a write to the current end of the file.
    pub(super) appends: bool,
}

impl Core {
    /// Sends a change, and retries it for as long as the failure is temporary.
    pub(super) async fn send(&self, sending: Sending<'_>, request: Request) -> Outcome<Reply> {
        let wanted = sending.change.inodes[0];
        match self.attempt(sending.ctx, request.clone(), wanted).await {
            Err(failure) if self.is_for_now(&failure) => Box::pin(self.repeat(sending, request, failure)).await,
            outcome => outcome,
        }
    }

    /// Sends a change once. A CREATE fails with EEXIST if it opens another inode than `wanted`.
    pub(super) async fn attempt(&self, ctx: &Context, request: Request, wanted: Option<Gfid>) -> Outcome<Reply> {
        let makes_file = matches!(request, Request::Create(_));
        // A panic in a layer below must not end the task that sends the other changes.
        let outcome = AssertUnwindSafe(self.child.call(ctx, request)).catch_unwind().await;
        let reply = outcome.unwrap_or_else(|_| Err(Errno::EIO.into()))?;
        match &reply {
            Reply::CreateReply(made) if makes_file && wanted.is_some_and(|wanted| wanted != made.stat.gfid) => {
                let (gfid, fd) = (made.stat.gfid, made.fd);
                if !fd.is_anonymous() {
                    // If this fails as well, the bricks close the file with the connection.
                    let _ = self.child.call(ctx, Release { gfid, fd, xdata: None }.into()).await;
                }
                Err(Errno::EEXIST.into())
            }
            _ => Ok(reply),
        }
    }

    /// Whether the failure is temporary, so that a retry may succeed.
    fn is_for_now(&self, failure: &Failure) -> bool {
        is_unreachable(failure.errno) || failure.lacks_a_copy() || may_pass(failure.errno) && self.is_unsettled()
    }

    fn is_unsettled(&self) -> bool {
        self.state.lock().unsettled.is_some_and(|since| since.elapsed() < UNSETTLED_FOR)
    }

    async fn repeat(&self, sending: Sending<'_>, mut request: Request, failure: Failure) -> Outcome<Reply> {
        tracing::info!(fop = request.kind().label(), %failure, "a change that was answered waits for the bricks");
        if let Request::Create(Create { flags, xdata, .. }) = &mut request {
            // The first attempt may have created the file, and read-only.
            *flags &= !O_EXCL;
            xdata.get_or_insert_default().set(keys::OVERRIDES_MODE, Value::Uint(1));
        }
        self.retry(sending.number, failure, || self.attempt_again(&sending, &request)).await
    }

    /// Repeats a step of the change `number` for as long as its failure is temporary.
    pub(super) async fn retry<T, F>(
        &self,
        number: ChangeNumber,
        mut failure: Failure,
        step: impl Fn() -> F,
    ) -> Outcome<T>
    where
        F: Future<Output = Outcome<T>>,
    {
        let mut pause = PAUSE_FIRST;
        while self.is_for_now(&failure) {
            {
                let mut state = self.state.lock();
                if is_unreachable(failure.errno) {
                    state.unsettled = Some(Instant::now());
                }
                state.queue.note_cut_off(number, Instant::now());
            }
            // A timeout only means that the pause is over.
            let _ = tokio::time::timeout(pause, self.is_back.notified()).await;
            pause = (pause * 2).min(PAUSE_LONGEST);
            if !self.child.is_up() {
                continue;
            }
            match step().await {
                Err(next) => failure = next,
                done => return done,
            }
        }
        Err(failure)
    }

    async fn attempt_again(&self, sending: &Sending<'_>, request: &Request) -> Outcome<Reply> {
        let Sending { ctx, change, appends, .. } = *sending;

        let wanted = change.inodes[0];
        if let (Request::Write(write), true) = (request, appends) {
            return self.append_again(ctx, write).await;
        }
        let outcome = self.attempt(ctx, request.clone(), wanted).await;
        let Err(Failure { errno, .. }) = outcome else { return outcome };
        let is_made = match (request, errno) {
            (Request::Unlink(_) | Request::Rmdir(_), Errno::ENOENT) => true,
            (Request::Mkdir(r), Errno::EEXIST) => self.leads_to(r.parent, &r.name, wanted).await?,
            (Request::Link(r), Errno::EEXIST) => self.leads_to(r.new_parent, &r.new_name, wanted).await?,
            (Request::Rename(r), Errno::ENOENT) => self.leads_to(r.new_parent, &r.new_name, wanted).await?,
            _ => false,
        };
        if !is_made {
            return outcome;
        }
        // A copy that is away may still have the old name.
        if let (_, Some((parent, name))) = request.made_and_removed() {
            match self.leads_to(parent, name, wanted).await {
                Ok(true) => return Err(Errno::ENOTCONN.into()),
                Err(failure) if self.is_for_now(&failure) => return Err(failure),
                Ok(false) | Err(_) => {}
            }
        }
        Ok(AckReply { xdata: None }.into())
    }

    pub(super) async fn leads_to(&self, parent: Gfid, name: &Bytes, wanted: Option<Gfid>) -> Outcome<bool> {
        Ok(effects::named(&*self.child, parent, name).await?.is_some_and(|stat| Some(stat.gfid) == wanted))
    }

    /// Retries an append. Some copies may have the data already, so it is written to the same offset again, through an
    /// fd without `O_APPEND`.
    async fn append_again(&self, ctx: &Context, write: &Write) -> Outcome<Reply> {
        let (Appended::At(offset) | Appended::Not(offset)) = effects::appended(&*self.child, write, None).await?;
        self.attempt(ctx, Write { fd: Fd::ANONYMOUS, offset, ..write.clone() }.into(), None).await
    }
}

/// Whether the error means that too few bricks were reachable, or that the connection broke before the reply.
const fn is_unreachable(errno: Errno) -> bool {
    matches!(
        errno,
        Errno::ENOTCONN
            | Errno::ESHUTDOWN
            | Errno::ECONNABORTED
            | Errno::ECONNRESET
            | Errno::ECONNREFUSED
            | Errno::EHOSTUNREACH
            | Errno::ETIMEDOUT
            | Errno::EPIPE
    )
}

/// Whether the error may be temporary. Copies that may have missed changes return it, but so do broken disks.
const fn may_pass(errno: Errno) -> bool {
    matches!(errno, Errno::EIO | Errno::EROFS)
}
