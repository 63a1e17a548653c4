//! Files and directories that several clients change at the same time.
//!
//! Each change needs a lock on every copy. Clients would keep taking that lock from each other, and flush their writes
//! to disk each time. So while an inode is contended, its changes go to one of the bricks, the lead, which makes them
//! on all copies as a single client that keeps the lock. A client that does not use or cannot reach the lead takes the
//! lock as usual; the lock still excludes all others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mortar_set::children::Children;
use mortar_types::fop::{Fsync, Release, Truncate, Write};
use mortar_types::open_flags::{O_APPEND, O_DSYNC};
use mortar_types::{
    Belief, Context, Dict, Errno, Failure, Fd, Gfid, Moment, Outcome, Remarks, Reply, Request, SubvolId, Value, keys,
};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::fence::has_returned_since_locks;
use crate::inode::Inode;
use crate::scheme::{KeptLock, OpenFd};

/// Larger writes go directly to the copies, because the path through the lead is longer.
const LED_BYTES_MAX: usize = 128 << 10;
/// Limits concurrent calls to the lead. These calls may wait for locks that this client gives back over the same
/// connection, and a connection carries only about 60 calls at a time.
const CALLS_MAX: usize = 24;
/// The whole replica set has one lead: a rename changes two directories, and two leads would keep taking the locks from
/// each other.
const LEAD: SubvolId = SubvolId(0);
/// How long a lead is not asked after it could not make a change.
const RESTS_FOR: Duration = Duration::from_millis(250);
/// A lead leaves a change to its client if it has not got the locks in this time. A client gives a silent lead up after a
/// second, and a lead that is cut off from it does not notice.
const BEGINS_WITHIN: Duration = Duration::from_millis(500);
/// In the lead's reply: some copy lacks this change or an earlier one.
const COPY_BEHIND: &str = "mortar.copy-behind";

pub(crate) struct Leads {
    children: Arc<Children>,
    /// Whether changes may be sent to the lead. `false` in the lead itself.
    asks: bool,
    rests_until: Mutex<Option<Instant>>,
    /// The time that the lead has last told ([`keys::LEAD_CLOCK`]), and when that arrived.
    clock: Mutex<Option<(u64, Instant)>>,
    /// Set if a write at offset 0 went to the lead since the last CREATE. The next CREATE then announces a write.
    writes_new_files: AtomicBool,
    /// Enforces [`CALLS_MAX`].
    calls: Semaphore,
}

impl Leads {
    pub(crate) fn new(children: Arc<Children>, asks: bool) -> Self {
        Self {
            children,
            asks,
            rests_until: Mutex::default(),
            clock: Mutex::default(),
            writes_new_files: AtomicBool::new(false),
            calls: Semaphore::new(CALLS_MAX),
        }
    }

    /// Releases the fd from the lead's reply to a CREATE. The lead has already closed the file; only the connection
    /// still has an entry for the fd.
    pub(crate) async fn close(&self, ctx: &Context, gfid: Gfid, fd: Fd) {
        drop(self.children.get(LEAD).call(ctx, Release { gfid, fd, xdata: None }.into()).await);
    }

    /// Whether a change that needs `locks` should go to the lead: one of them is contended, and the lead is available.
    pub(crate) fn may_lead<'a>(&self, ctx: &Context, mut locks: impl Iterator<Item = &'a KeptLock>) -> bool {
        locks.any(KeptLock::is_contended) && self.are_there(ctx)
    }

    /// Whether the lead is available for this request. It is not while a copy is away: each client then decides itself
    /// which copies to go on with. Nor is it for a change that was answered before the bricks had it: the bricks
    /// compare such a change with what other clients have changed since, so it must come from this client.
    fn are_there(&self, ctx: &Context) -> bool {
        let children = &self.children;
        let is_ready =
            self.asks && ctx.answered.is_none() && children.len() > 1 && children.up() == children.everybody();
        let rests = || self.rests_until.lock().is_some_and(|until| Instant::now() < until);
        is_ready && !rests() && children.ids().all(|id| children.get(id).abilities().leads)
    }

    /// Sends a change of contents or an fsync to the lead. Check [`Self::may_lead`] first. `None`: this client must
    /// perform the request itself.
    pub(crate) async fn change_contents(
        &self,
        ctx: &Context,
        lock: &KeptLock,
        request: &mut Request,
        fd: Option<&OpenFd>,
    ) -> Option<Outcome<Reply>> {
        let led = by_gfid(request, fd)?;
        let _at_lead = lock.at_lead();
        if matches!(led, Request::Write(Write { offset: 0, .. })) {
            self.writes_new_files.store(true, Ordering::Relaxed);
        }
        let outcome = self.ask(ctx, request, led).await?;
        // Without the fd, a brick asks for rights that the file may have lost since it was opened.
        let needs_fd = fd.is_some() && outcome.as_ref().is_err_and(|failure| failure.errno == Errno::EACCES);
        (!needs_fd).then_some(outcome)
    }

    /// Sends a change of names to the lead. Check [`Self::may_lead`] first. `None`: this client must make the change
    /// itself.
    pub(crate) async fn change_names(&self, ctx: &Context, request: &mut Request) -> Option<Outcome<Reply>> {
        let mut led = request.clone();
        if let Request::Create(create) = &mut led {
            create.along.closes = true;
            if self.writes_new_files.swap(false, Ordering::Relaxed) {
                create.xdata.get_or_insert_default().set(keys::WILL_WRITE, Value::Int(1));
            }
        }
        self.ask(ctx, request, led).await
    }

    /// Sends `led`, the lead's form of `request`. `None`: the outcome is unknown, and some copies may have made the
    /// change. Both requests carry the same random id, so these copies recognise `request` as a repeat.
    async fn ask(&self, ctx: &Context, request: &mut Request, mut led: Request) -> Option<Outcome<Reply>> {
        if is_repeat(request) {
            return None;
        }
        // The semaphore is never closed.
        let _call = self.calls.acquire().await.ok()?;
        // An eviction that is heard after the check must stop the change too.
        let ctx = &Context { granted_at: ctx.internal_locks_at.map(|_| Moment::now()), ..ctx.clone() };
        // The lead would not know that the caller's locks are in doubt.
        self.children.check_locks(ctx).ok().filter(|()| !has_returned_since_locks(&self.children, ctx))?;
        let once = Value::Ptr(rand::random::<[u8; 16]>().to_vec().into());
        request.xdata_mut().get_or_insert_default().set(keys::ONCE, once.clone());
        let xdata = led.xdata_mut().get_or_insert_default();
        xdata.set(keys::ONCE, once);
        xdata.set(keys::LEAD, Value::Int(1));
        match self.send(ctx, led).await {
            Err(failure) if is_undecided(failure.errno) => {
                *self.rests_until.lock() = Some(Instant::now() + RESTS_FOR);
                request.xdata_mut().get_or_insert_default().set(keys::REPEAT, Value::Int(1));
                None
            }
            Ok(mut reply) => {
                Remarks::of_mut(reply.xdata_mut()).is_led = true;
                Some(Ok(reply))
            }
            Err(failure) => Some(Err(failure)),
        }
    }

    /// Sends a change with the lead's time. If the lead corrects that time, it has done nothing, and is asked once more.
    async fn send(&self, ctx: &Context, led: Request) -> Outcome<Reply> {
        let attempt = |mut led: Request| {
            let ms = |(told, at): (u64, Instant)| told.saturating_add(at.elapsed().as_millis() as u64);
            let now = Value::Uint(self.clock.lock().map_or(0, ms));
            led.xdata_mut().get_or_insert_default().set(keys::LEAD_CLOCK, now);
            self.children.get(LEAD).call(ctx, led)
        };
        let outcome = attempt(led.clone()).await;
        let told = outcome.as_ref().err().and_then(|failure| failure.xdata.as_ref()?.get_u64(keys::LEAD_CLOCK));
        let Some(told) = told else { return outcome };
        *self.clock.lock() = Some((told, Instant::now()));
        attempt(led).await
    }
}

/// In the lead: says in the reply that not all copies are up to date.
pub(crate) fn tell_copy_behind(request: &Request, reply: &mut Reply) {
    if is_led(request) {
        reply.xdata_mut().get_or_insert_default().set(COPY_BEHIND, Value::Int(1));
    }
}

/// Makes the next read of `inodes` ask which copies are good, if the lead says that one is behind. Otherwise this client
/// could miss its own change.
pub(crate) fn hear_copy_behind<'a>(led: &Outcome<Reply>, inodes: impl IntoIterator<Item = &'a Arc<Inode>>) {
    if led.as_ref().is_ok_and(|reply| reply.xdata().is_some_and(|xdata| xdata.contains(COPY_BEHIND))) {
        cov_mark::hit!(lead_tells_of_a_copy_behind);
        inodes.into_iter().for_each(|inode| inode.recall());
    }
}

/// Keeps `locks` contended if the lead's reply says that other clients are at work too. Trying the lock in between would
/// take it from the lead, which would have to sync the file first.
pub(crate) fn stay_if_shared<'a>(led: &Outcome<Reply>, locks: impl IntoIterator<Item = &'a KeptLock>) {
    let Ok(reply) = led else { return };
    let is_shared = reply.xdata().is_some_and(|xdata| xdata.contains(keys::SHARED));
    locks.into_iter().for_each(|lock| lock.hear_lead(is_shared));
}

/// Whoever waits for a change, which may outlast the wait.
pub(crate) struct Caller {
    pub(crate) since: Instant,
    /// The caller has stopped waiting.
    pub(crate) is_gone: Arc<AtomicBool>,
}

impl Caller {
    pub(crate) fn waiting_since(since: Instant) -> Self {
        Self { since, is_gone: Arc::default() }
    }

    /// Fails if this layer is a lead, and its client may have made the change itself by now. A copy that got it from a heal
    /// would not know its id, and would make it again over newer changes. Check this under the change's locks.
    pub(crate) fn check(&self, request: &Request) -> Outcome<()> {
        if is_led(request) && (self.is_gone.load(Ordering::Acquire) || self.since.elapsed() > BEGINS_WITHIN) {
            return Err(Errno::ENOTCONN.into());
        }
        Ok(())
    }

    /// Tells the bricks how old a repeated change is. One that has restarted since may have made it, and not know.
    /// Call this just before sending.
    pub(crate) fn date(&self, request: &mut Request) {
        if is_repeat(request) {
            let age = Value::Uint(self.since.elapsed().as_millis() as u64);
            request.xdata_mut().get_or_insert_default().set(keys::REPEAT, age);
        }
    }
}

/// Whether this layer makes the change as a lead.
pub(crate) fn is_led(request: &Request) -> bool {
    request.xdata().is_some_and(|xdata| xdata.contains(keys::ONCE)) && !is_repeat(request)
}

/// Whether this client makes the change itself after it has lost its lead.
pub(crate) fn is_repeat(request: &Request) -> bool {
    request.xdata().is_some_and(|xdata| xdata.contains(keys::REPEAT))
}

/// The id of a change whose lead was lost. If the bricks refuse its repeat because they have evicted this client, the
/// failure carries the id to the next attempt: copies that had the change from the lead would make it twice.
pub(crate) struct RepeatId(Option<Value>);

impl RepeatId {
    pub(crate) fn of(request: &Request) -> Self {
        Self(request.xdata().filter(|_| is_repeat(request)).and_then(|xdata| xdata.get(keys::ONCE)).cloned())
    }

    pub(crate) fn attach(self, mut failure: Failure) -> Failure {
        if let Some(id) = self.0.filter(|_| failure.errno == Belief::EVICTED) {
            failure.xdata.get_or_insert_default().set(keys::ONCE, id);
        }
        failure
    }

    pub(crate) fn carry_over(failure: Failure, next: &mut Request) {
        if let Some(id) = failure.xdata.and_then(|mut xdata| xdata.remove(keys::ONCE)) {
            let xdata = next.xdata_mut().get_or_insert_default();
            xdata.set(keys::ONCE, id);
            xdata.set(keys::REPEAT, Value::Int(1));
        }
    }
}

/// The request in a form that needs no open fd on the lead. `None` if the request is not one for the lead.
fn by_gfid(request: &Request, fd: Option<&OpenFd>) -> Option<Request> {
    match request {
        Request::Write(write) if write.data.len() <= LED_BYTES_MAX => {
            let flags = write.flags | fd.map_or(0, |open| open.flags & (O_APPEND | O_DSYNC));
            let receipt = write.xdata.as_ref().and_then(|xdata| xdata.get(keys::RECEIPT));
            let xdata = receipt.map(|receipt| Dict::new().with(keys::RECEIPT, receipt.clone()));
            Some(Write { fd: Fd::ANONYMOUS, flags, then_sync: None, xdata, ..write.clone() }.into())
        }
        Request::Truncate(truncate) => Some(truncate.clone().into()),
        Request::Ftruncate(truncate) => {
            Some(Truncate { gfid: truncate.gfid, offset: truncate.offset, xdata: truncate.xdata.clone() }.into())
        }
        Request::Fsync(fsync) => Some(Fsync { fd: Fd::ANONYMOUS, ..fsync.clone() }.into()),
        _ => None,
    }
}

/// Whether this error from the lead leaves the outcome of the change unknown.
const fn is_undecided(errno: Errno) -> bool {
    matches!(errno, Errno::ENOTCONN | Errno::EOPNOTSUPP | Errno::ESHUTDOWN | Errno::ETIMEDOUT | Errno::EROFS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_append_takes_its_receipt_to_the_lead() {
        let xdata = Some(Dict::new().with(keys::RECEIPT, Value::Int(1)));
        let write =
            Write { gfid: Gfid::ROOT, fd: Fd(1), offset: 0, flags: O_APPEND, data: "x".into(), then_sync: None, xdata };
        assert_eq!(by_gfid(&write.clone().into(), None).unwrap().xdata(), write.xdata.as_ref());
    }
}
