//! Changes that did not reach the bricks, or whose answer did not come: they are sent again for as long as the mount lives.
//!
//! Nobody knows whether such a change was done before the connection broke. So the second time asks for what the first time may have left:
//! what is there or gone already, as it was to be, is done. What depends on the change still waits for it, so nothing of this client has
//! come in between.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use mortar_logic::changes::Change;
use mortar_types::fop::{AckReply, Create, Lookup, Read, Release, Stat, Write};
use mortar_types::open_flags::{O_EXCL, O_TRUNC};
use mortar_types::{Context, Errno, Failure, Fd, Gfid, Outcome, Reply, Request};
use tokio::time::Instant;

use super::Core;
use super::numbers::ChangeNumber;

/// Between two attempts, unless a brick comes back before.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_LONGEST: Duration = Duration::from_millis(800);
/// Bytes that others may have appended since the kernel saw the end of a file.
const LOOKED_THROUGH_MAX: u32 = 1 << 20;
/// After a brick has gone or come, copies may refuse what they take again when they have found each other.
const UNSETTLED_FOR: Duration = Duration::from_secs(10);

/// A change on its way to the bricks.
pub(super) struct Sending<'a> {
    /// Its number in the queue.
    pub(super) number: ChangeNumber,
    pub(super) ctx: &'a Context,
    pub(super) change: &'a Change,
    /// A write that goes to the end of the file, wherever that is.
    pub(super) appends: bool,
}

impl Core {
    /// Has the bricks do a change, however often the connections to them break meanwhile.
    pub(super) async fn send(&self, sending: Sending<'_>, request: Request) -> Outcome<Reply> {
        let wanted = sending.change.inodes[0];
        match self.attempt(sending.ctx, request.clone(), wanted).await {
            Err(failure) if self.is_for_now(&failure) => Box::pin(self.repeat(sending, request, failure)).await,
            outcome => outcome,
        }
    }

    /// `wanted`: the inode that a CREATE is to make.
    pub(super) async fn attempt(&self, ctx: &Context, request: Request, wanted: Option<Gfid>) -> Outcome<Reply> {
        let makes_file = matches!(request, Request::Create(_));
        // A panic below must not end other changes with it.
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

    /// Whether the same may succeed later.
    fn is_for_now(&self, failure: &Failure) -> bool {
        is_unreachable(failure.errno) || may_pass(failure.errno) && self.is_unsettled()
    }

    fn is_unsettled(&self) -> bool {
        self.state.lock().unsettled.is_some_and(|since| since.elapsed() < UNSETTLED_FOR)
    }

    async fn repeat(&self, sending: Sending<'_>, mut request: Request, mut failure: Failure) -> Outcome<Reply> {
        let (number, mut pause) = (sending.number, PAUSE_FIRST);
        tracing::info!(fop = request.kind().label(), %failure, "a change that was answered waits for the bricks");
        if let Request::Create(Create { flags, .. }) = &mut request {
            // It may have been made the first time.
            *flags &= !(O_EXCL | O_TRUNC);
        }
        while self.is_for_now(&failure) {
            {
                let mut state = self.state.lock();
                if is_unreachable(failure.errno) {
                    state.unsettled = Some(Instant::now());
                }
                state.queue.note_cut_off(number, Instant::now());
            }
            // An error: the time has passed.
            let _ = tokio::time::timeout(pause, self.is_back.notified()).await;
            pause = (pause * 2).min(PAUSE_LONGEST);
            if !self.child.is_up() {
                continue;
            }
            match self.attempt_again(&sending, &request).await {
                Err(next) => failure = next,
                done => return done,
            }
        }
        Err(failure)
    }

    async fn attempt_again(&self, sending: &Sending<'_>, request: &Request) -> Outcome<Reply> {
        let Sending { ctx, change, appends, .. } = *sending;
        let done = || -> Outcome<Reply> { Ok(AckReply { xdata: None }.into()) };
        let wanted = change.inodes[0];
        if let (Request::Write(write), true) = (request, appends) {
            return self.append_again(ctx, write).await;
        }
        let outcome = self.attempt(ctx, request.clone(), wanted).await;
        let Err(Failure { errno, .. }) = outcome else { return outcome };
        match (request, errno) {
            (Request::Unlink(_) | Request::Rmdir(_), Errno::ENOENT) => done(),
            (Request::Mkdir(r), Errno::EEXIST) if self.leads_to(r.parent, &r.name, wanted).await? => done(),
            (Request::Rename(r), Errno::ENOENT) if self.leads_to(r.new_parent, &r.new_name, wanted).await? => done(),
            _ => outcome,
        }
    }

    async fn leads_to(&self, parent: Gfid, name: &Bytes, wanted: Option<Gfid>) -> Outcome<bool> {
        let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
        match self.child.fop(&Context::default(), lookup).await {
            Ok(reply) => Ok(Some(reply.stat.gfid) == wanted),
            Err(failure) if failure.errno == Errno::ENOENT => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// Some copies may have the data already, so they go to the same place again, by a file that is not open for appending.
    async fn append_again(&self, ctx: &Context, write: &Write) -> Outcome<Reply> {
        let offset = self.place_of_append(write).await?;
        self.attempt(ctx, Write { fd: Fd::ANONYMOUS, offset, ..write.clone() }.into(), None).await
    }

    /// Where the data are, or are to be. The kernel may have seen an older end of the file than it had when the brick appended.
    async fn place_of_append(&self, write: &Write) -> Outcome<u64> {
        let Write { gfid, offset, ref data, .. } = *write;
        let size = self.child.fop(&Context::default(), Stat { gfid, xdata: None }).await?.stat.size;
        if size <= offset {
            // A power cut has taken what was appended before.
            return Ok(size);
        }
        let Some(more) = u32::try_from(size - offset).ok().filter(|more| *more <= LOOKED_THROUGH_MAX) else {
            // It can neither be left out nor repeated: its writer hears of it.
            return Err(Errno::EIO.into());
        };
        let read = Read { gfid, fd: Fd::ANONYMOUS, offset, size: more, flags: 0, xdata: None };
        let there = self.child.fop(&Context::default(), read).await?.data;
        if data.starts_with(&there) {
            return Ok(offset);
        }
        let found = there.windows(data.len().max(1)).position(|part| part == data);
        Ok(found.map_or(size, |after| offset + after as u64))
    }
}

/// No brick could be asked that may decide, or the connection broke before the answer.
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

/// What copies answer that may have missed something, as well as broken disks.
const fn may_pass(errno: Errno) -> bool {
    matches!(errno, Errno::EIO | Errno::EROFS)
}
