//! Files and directories that several clients change at the same time.
//!
//! Each change needs a lock on every copy. Clients would take it from each other again and again, and bring what they have written to the
//! disks each time. So while an inode is contended, its changes go to one of the bricks, the lead, which makes them on all copies as one client
//! that keeps the lock. Who does not know that, or cannot reach the lead, takes the lock as always: it keeps everybody apart.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mortar_types::fop::{Fsync, Release, Truncate, Write};
use mortar_types::open_flags::{O_APPEND, O_DSYNC};
use mortar_types::{Context, Errno, Fd, Gfid, Outcome, Reply, Request, SubvolId, Value, keys};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::children::Children;
use crate::fds::OpenFd;
use crate::locks::kept::Kept;

/// Larger writes go to the copies directly: the way over the lead is longer.
const LED_BYTES_MAX: usize = 128 << 10;
/// Changes that leads are asked for at a time. They may wait for locks that this client gives back, over connections that take some 60 calls.
const CALLS_MAX: usize = 24;
/// The same one for all of the replica set: a rename changes two directories, and two leads would take their locks from each other.
const LEAD: SubvolId = SubvolId(0);
/// A lead that could not make a change is not asked again so soon.
const RESTS_FOR: Duration = Duration::from_millis(250);

pub(crate) struct Leads {
    children: Arc<Children>,
    /// `false`: this client is the lead.
    asks: bool,
    rests_until: Mutex<Option<Instant>>,
    /// The beginning of a file was written since the last one was made.
    writes_new_files: AtomicBool,
    /// Of [`CALLS_MAX`].
    calls: Semaphore,
}

impl Leads {
    pub(crate) fn new(children: Arc<Children>, asks: bool) -> Self {
        Self {
            children,
            asks,
            rests_until: Mutex::default(),
            writes_new_files: AtomicBool::new(false),
            calls: Semaphore::new(CALLS_MAX),
        }
    }

    /// Tells the lead that a file which it has made is not open for this client. It has closed it; only the connection has a number for it.
    pub(crate) async fn close(&self, ctx: &Context, gfid: Gfid, fd: Fd) {
        drop(self.children.get(LEAD).call(ctx, Release { gfid, fd, xdata: None }.into()).await);
    }

    /// Whether a brick may make the changes that these locks are for.
    pub(crate) fn may_lead<'a>(&self, ctx: &Context, mut locks: impl Iterator<Item = &'a Kept>) -> bool {
        locks.any(Kept::is_contended) && self.are_there(ctx)
    }

    /// Whether there is a lead. While a copy is away, this client judges itself which ones it can go on with. What was answered before the bricks
    /// had it, they compare with what others have changed since, and so have to hear it from this client.
    fn are_there(&self, ctx: &Context) -> bool {
        let children = &self.children;
        let is_ready =
            self.asks && ctx.answered.is_none() && children.len() > 1 && children.up() == children.everybody();
        let rests = || self.rests_until.lock().is_some_and(|until| Instant::now() < until);
        is_ready && !rests() && children.ids().all(|id| children.get(id).leads())
    }

    /// Has the lead make a change of contents, or bring them to the disks, if it [may](Self::may_lead). `None`: this client is to do that itself.
    pub(crate) async fn change_contents(
        &self,
        ctx: &Context,
        request: &mut Request,
        fd: Option<&OpenFd>,
    ) -> Option<Outcome<Reply>> {
        let led = by_gfid(request, fd)?;
        if matches!(led, Request::Write(Write { offset: 0, .. })) {
            self.writes_new_files.store(true, Ordering::Relaxed);
        }
        self.ask(ctx, request, led).await
    }

    /// Has the lead make a change of names, if it [may](Self::may_lead). `None`: this client is to make it itself.
    pub(crate) async fn change_names(&self, ctx: &Context, request: &mut Request) -> Option<Outcome<Reply>> {
        let mut led = request.clone();
        if matches!(led, Request::Create(_)) {
            let xdata = led.xdata_mut().get_or_insert_default();
            xdata.set(keys::CLOSED, Value::Int(1));
            if self.writes_new_files.swap(false, Ordering::Relaxed) {
                xdata.set(keys::WILL_WRITE, Value::Int(1));
            }
        }
        self.ask(ctx, request, led).await
    }

    /// `led`: the request as the lead takes it. If that comes to nothing, it may have been done on some copies: `request` gets the number by which
    /// these recognise it.
    async fn ask(&self, ctx: &Context, request: &mut Request, mut led: Request) -> Option<Outcome<Reply>> {
        // Never closed.
        let _call = self.calls.acquire().await.ok()?;
        let once = Value::Ptr(rand::random::<[u8; 16]>().to_vec().into());
        request.xdata_mut().get_or_insert_default().set(keys::ONCE, once.clone());
        let xdata = led.xdata_mut().get_or_insert_default();
        xdata.set(keys::ONCE, once);
        xdata.set(keys::LEAD, Value::Int(1));
        match self.children.get(LEAD).call(ctx, led).await {
            Err(failure) if is_undecided(failure.errno) => {
                *self.rests_until.lock() = Some(Instant::now() + RESTS_FOR);
                None
            }
            Ok(mut reply) => {
                reply.xdata_mut().get_or_insert_default().set(keys::LEAD, Value::Int(1));
                Some(Ok(reply))
            }
            Err(failure) => Some(Err(failure)),
        }
    }
}

/// The request as a brick takes it that has not opened the file for this client.
fn by_gfid(request: &Request, fd: Option<&OpenFd>) -> Option<Request> {
    match request {
        Request::Write(write) if write.data.len() <= LED_BYTES_MAX => {
            let flags = write.flags | fd.map_or(0, |open| open.flags & (O_APPEND | O_DSYNC));
            Some(Write { fd: Fd::ANONYMOUS, flags, xdata: None, ..write.clone() }.into())
        }
        Request::Truncate(truncate) => Some(truncate.clone().into()),
        Request::Ftruncate(truncate) => {
            Some(Truncate { gfid: truncate.gfid, offset: truncate.offset, xdata: truncate.xdata.clone() }.into())
        }
        Request::Fsync(fsync) => Some(Fsync { fd: Fd::ANONYMOUS, ..fsync.clone() }.into()),
        _ => None,
    }
}

/// Whether a lead says nothing of the change itself by failing so.
const fn is_undecided(errno: Errno) -> bool {
    matches!(errno, Errno::ENOTCONN | Errno::EOPNOTSUPP | Errno::ESHUTDOWN | Errno::ETIMEDOUT | Errno::EROFS)
}
