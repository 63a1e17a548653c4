//! Kept locks: taken for one operation, used by the following ones, given back when another client wants them.
//!
//! ```text
//!   Free ──hold──▶ Taking ──granted──▶ Held ──last user gone and (wanted, stale or idle)──▶ Releasing ──▶ Free
//! ```
//!
//! Before a lock is given back, what was done under it is finished in the background ([`Scheme::finish`]).
//! A brick reports contention at most once per lock and 5 s, so no notice may be lost: one that comes while the lock is being
//! taken is remembered. An operation holds locks only while it runs, and takes several in the order of their gfids, so clients
//! do not wait for each other in a circle.

mod grant;
mod name_lock;
mod taking;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mortar_types::{Belief, ChildSet, Errno, Outcome};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::contention::Contention;
use super::{Locker, Target};
use crate::Scheme;
use crate::children::Children;
use crate::fds::OpenFd;
pub use grant::{Grant, Refused};
pub use name_lock::{NameLock, OwnLock};

/// Locks kept at most. Beyond that, each is given back after its operation. A brick holds as many for this client.
const KEPT_MAX: usize = 8_192;
/// Idle timers are rounded up to this interval, so that many locks are given back in one message to a brick.
const TOGETHER: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockKind {
    Data,
    Metadata,
    Entry,
}

impl LockKind {
    const fn target(self) -> Target {
        match self {
            Self::Data => Target::Data,
            Self::Metadata => Target::Metadata,
            Self::Entry => Target::Entry(None),
        }
    }
}

enum Phase<S: Scheme> {
    Free,
    Taking,
    Held(Arc<Grant<S>>),
    Releasing,
}

/// One kind of lock on one inode.
pub struct KeptLock<S: Scheme> {
    state: Mutex<LockState<S>>,
    changed: Notify,
}

struct LockState<S: Scheme> {
    phase: Phase<S>,
    /// Operations under way under the lock.
    users: usize,
    /// Set when the lock is to be given back: another client wants it, or it is of no further use.
    give_back: bool,
    last_used: Instant,
    /// Whether a timer task is running that gives the lock back when it is idle.
    watched: bool,
    /// While the lock is contended, names are locked one by one, and changes may go to the lead.
    contention: Contention,
    /// Changes of contents that the lead has not answered yet.
    at_lead: u32,
}

/// A change that is on its way through the lead.
pub struct AtLead<'a, S: Scheme>(&'a KeptLock<S>);

impl<S: Scheme> Drop for AtLead<'_, S> {
    fn drop(&mut self) {
        self.0.state.lock().at_lead -= 1;
        self.0.changed.notify_waiters();
    }
}

/// One operation's use of a kept lock.
pub struct Hold<S: Scheme> {
    locks: Arc<KeptLocks<S>>,
    inode: Arc<S::Inode>,
    kind: LockKind,
    pub grant: Arc<Grant<S>>,
}

/// The result of [`KeptLocks::hold`].
pub enum HoldOutcome<S: Scheme> {
    Hold(Hold<S>),
    /// For names only: another client is at work in the directory, so lock the single name.
    Contended,
}

impl<S: Scheme> Default for KeptLock<S> {
    fn default() -> Self {
        let state = LockState {
            phase: Phase::Free,
            users: 0,
            give_back: false,
            last_used: Instant::now(),
            watched: false,
            contention: Contention::default(),
            at_lead: 0,
        };
        Self { state: Mutex::new(state), changed: Notify::new() }
    }
}

impl<S: Scheme> KeptLock<S> {
    /// Records that another client holds or wants the lock. It then counts as contended for at most `most`.
    pub fn contend(&self, most: Duration) {
        self.state.lock().contention.begin(most);
    }

    /// Records whether the lead still makes other clients' changes of the inode.
    pub fn hear_lead(&self, is_shared: bool) {
        self.state.lock().contention.hear_lead(is_shared);
    }

    /// Counts a change as sent to the lead, until the guard is dropped.
    pub fn at_lead(&self) -> AtLead<'_, S> {
        self.state.lock().at_lead += 1;
        AtLead(self)
    }

    /// Whether the lead holds the lock for this client alone. If so, waits until it has made this client's changes:
    /// it would ask for the lock again for each one that is left.
    async fn leaves_lead(&self) -> bool {
        if !self.state.lock().contention.take_led_alone() {
            return false;
        }
        loop {
            let changed = self.changed.notified();
            if self.state.lock().at_lead == 0 {
                return true;
            }
            changed.await;
        }
    }

    /// Whether other clients have wanted the lock a moment ago.
    pub fn is_contended(&self) -> bool {
        self.state.lock().contention.is_on()
    }

    /// When the lock was taken, while it is held.
    pub fn held_since(&self) -> Option<Instant> {
        match &self.state.lock().phase {
            Phase::Held(grant) => Some(grant.taken_at),
            _ => None,
        }
    }

    pub fn is_free(&self) -> bool {
        matches!(self.state.lock().phase, Phase::Free)
    }
}

enum Join<S: Scheme> {
    Hold(Hold<S>),
    Take,
    Wait,
    Contended,
}

/// How long locks are kept.
#[derive(Clone, Copy)]
pub struct Times {
    /// A lock that was not used for this long is given back.
    pub idle: Duration,
    /// A lock is given back after this long even in constant use.
    pub age_max: Duration,
    /// After contention, a directory is locked name by name for at most this long.
    pub contended_max: Duration,
}

/// The locks that this client keeps between operations.
pub struct KeptLocks<S: Scheme> {
    pub children: Arc<Children>,
    pub locker: Arc<Locker>,
    pub scheme: S,
    /// `false`: every lock is given back after its operation (`cluster.eager-lock off`).
    keeps: bool,
    times: Times,
    started: Instant,
    count: AtomicUsize,
    pub runtime: tokio::runtime::Handle,
}

impl<S: Scheme> KeptLocks<S> {
    pub fn new(
        scheme: S,
        locker: Arc<Locker>,
        keeps: bool,
        times: Times,
        runtime: tokio::runtime::Handle,
    ) -> Arc<Self> {
        let children = Arc::clone(&locker.children);
        Arc::new(Self {
            children,
            locker,
            scheme,
            keeps,
            times,
            started: Instant::now(),
            count: AtomicUsize::new(0),
            runtime,
        })
    }

    /// The grant, while it holds on every child and no other client wants it.
    pub fn held(&self, kept: &KeptLock<S>) -> Option<Arc<Grant<S>>> {
        let state = kept.state.lock();
        match &state.phase {
            Phase::Held(grant)
                if !state.give_back
                    && self.is_fresh(grant)
                    && grant.valid(&self.children) == self.children.everybody() =>
            {
                Some(Arc::clone(grant))
            }
            _ => None,
        }
    }

    fn is_fresh(&self, grant: &Grant<S>) -> bool {
        grant.is_fresh(&self.children, self.times.age_max)
    }

    /// Takes the lock, or shares it with the operations that use it now. `fd`: the open file through which the bricks find an
    /// unlinked inode.
    pub async fn hold(
        self: &Arc<Self>,
        inode: &Arc<S::Inode>,
        kind: LockKind,
        fd: Option<&Arc<OpenFd<S>>>,
    ) -> Outcome<HoldOutcome<S>> {
        let kept = S::kept(inode, kind);
        loop {
            let changed = kept.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            match self.join(inode, kind) {
                Join::Hold(hold) => return Ok(HoldOutcome::Hold(hold)),
                Join::Contended => return Ok(HoldOutcome::Contended),
                Join::Take => break,
                Join::Wait => changed.await,
            }
        }
        let taken = self.take(inode, kind, fd).await;
        let mut state = kept.state.lock();
        debug_assert!(
            matches!(state.phase, Phase::Taking) && state.users == 0,
            "one operation takes a lock, and none uses it meanwhile"
        );
        state.last_used = Instant::now();
        let outcome = match taken {
            Ok(Some(grant)) => {
                let grant = Arc::new(grant);
                state.phase = Phase::Held(Arc::clone(&grant));
                state.users = 1;
                self.count.fetch_add(1, Ordering::Relaxed);
                Ok(HoldOutcome::Hold(Hold { locks: Arc::clone(self), inode: Arc::clone(inode), kind, grant }))
            }
            Ok(None) => {
                state.phase = Phase::Free;
                state.contention.begin(self.times.contended_max);
                Ok(HoldOutcome::Contended)
            }
            Err(failure) => {
                state.phase = Phase::Free;
                Err(failure)
            }
        };
        drop(state);
        kept.changed.notify_waiters();
        outcome
    }

    fn join(self: &Arc<Self>, inode: &Arc<S::Inode>, kind: LockKind) -> Join<S> {
        let mut state = S::kept(inode, kind).state.lock();
        match &state.phase {
            Phase::Free => {
                if kind == LockKind::Entry && state.contention.is_on() {
                    return Join::Contended;
                }
                state.phase = Phase::Taking;
                state.give_back = false;
                Join::Take
            }
            Phase::Held(grant) if !state.give_back && self.is_fresh(grant) => {
                let grant = Arc::clone(grant);
                state.users += 1;
                Join::Hold(Hold { locks: Arc::clone(self), inode: Arc::clone(inode), kind, grant })
            }
            Phase::Held(_) => {
                state.give_back = true;
                self.release_if_unused(inode, kind, &mut state);
                Join::Wait
            }
            Phase::Taking | Phase::Releasing => Join::Wait,
        }
    }

    /// Requests the lock on a file's contents, because a write will need it. No task waits for the lock, and it is given
    /// back like any other idle lock.
    pub fn lock_ahead(self: &Arc<Self>, inode: &Arc<S::Inode>, fd: Option<Arc<OpenFd<S>>>) {
        if !S::kept(inode, LockKind::Data).is_free() {
            return;
        }
        let (locks, inode) = (Arc::clone(self), Arc::clone(inode));
        self.runtime.spawn(async move {
            // A failure will show in the write.
            drop(locks.hold(&inode, LockKind::Data, fd.as_ref()).await);
        });
    }

    pub fn may_keep(&self) -> bool {
        self.keeps && self.count.load(Ordering::Relaxed) <= KEPT_MAX
    }

    /// Called when the last user of a lock is gone. Gives the lock back now, or starts the idle timer.
    fn rest(self: &Arc<Self>, inode: &Arc<S::Inode>, kind: LockKind, state: &mut LockState<S>) {
        if !self.may_keep() {
            state.give_back = true;
        }
        if state.give_back {
            self.release_if_unused(inode, kind, state);
        } else if !state.watched {
            state.watched = true;
            self.runtime.spawn(Arc::clone(self).watch(Arc::clone(inode), kind));
        }
    }

    /// Handles a brick's notice that another client wants the lock.
    pub fn contention(self: &Arc<Self>, inode: &Arc<S::Inode>, kind: LockKind) {
        S::kept(inode, kind).contend(self.times.contended_max);
        self.give_back(inode, kind);
    }

    /// Gives the lock back as soon as no operation uses it.
    pub fn give_back(self: &Arc<Self>, inode: &Arc<S::Inode>, kind: LockKind) {
        let mut state = S::kept(inode, kind).state.lock();
        if matches!(state.phase, Phase::Held(_) | Phase::Taking) {
            state.give_back = true;
            self.release_if_unused(inode, kind, &mut state);
        }
    }

    /// Gives the lock back and waits until the bricks have released it.
    pub async fn give_back_now(self: &Arc<Self>, inode: &Arc<S::Inode>, kind: LockKind) {
        let kept = S::kept(inode, kind);
        loop {
            let changed = kept.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            self.give_back(inode, kind);
            if kept.is_free() {
                return;
            }
            changed.await;
        }
    }

    fn release_if_unused(self: &Arc<Self>, inode: &Arc<S::Inode>, kind: LockKind, state: &mut LockState<S>) {
        if state.users > 0 || !matches!(state.phase, Phase::Held(_)) {
            return;
        }
        let Phase::Held(grant) = std::mem::replace(&mut state.phase, Phase::Releasing) else { return };
        let (core, inode) = (Arc::clone(self), Arc::clone(inode));
        self.runtime.spawn(async move { core.release(&inode, kind, &grant).await });
    }

    /// Finishes what was done under a lock, and gives it back.
    async fn unlock(&self, inode: &S::Inode, kind: LockKind, grant: &Grant<S>) {
        let unlocked = match kind {
            LockKind::Data => self.scheme.finish(inode, grant).await,
            LockKind::Metadata | LockKind::Entry => ChildSet::NONE,
        };
        // Also unlock where the lock may be lost: a needless unlock is refused without harm, but a forgotten lock would
        // stay. A child that is back from a power cut grants locks before this layer counts it as up.
        let connected = grant.granted.filter(|id| self.children.is_up(id) || self.children.get(id).is_up());
        if connected.iter().any(|id| !self.children.is_up(id)) {
            cov_mark::hit!(lock_is_given_back_to_a_returning_brick);
        }
        self.locker.unlock(&grant.call, connected.minus(unlocked)).await;
    }

    async fn release(self: &Arc<Self>, inode: &Arc<S::Inode>, kind: LockKind, grant: &Grant<S>) {
        self.unlock(inode, kind, grant).await;
        let counted = self.count.fetch_sub(1, Ordering::Relaxed);
        debug_assert!(counted > 0, "a lock that is given back was counted as kept");
        let kept = S::kept(inode, kind);
        let before = std::mem::replace(&mut kept.state.lock().phase, Phase::Free);
        debug_assert!(
            matches!(before, Phase::Releasing),
            "a lock is not taken again before the bricks have released it"
        );
        kept.changed.notify_waiters();
    }

    /// Gives an unused lock back when its time is over. Ends when the lock is in use or gone. It outlives a layer that another
    /// graph replaces, because the connections do, and with them the lock.
    async fn watch(self: Arc<Self>, inode: Arc<S::Inode>, kind: LockKind) {
        let (kept, idle, started) = (S::kept(&inode, kind), self.times.idle, self.started);
        loop {
            let due = {
                let mut state = kept.state.lock();
                if state.users > 0 || !matches!(state.phase, Phase::Held(_)) {
                    state.watched = false;
                    return;
                }
                let due = state.last_used + idle;
                if due <= Instant::now() {
                    state.watched = false;
                    state.give_back = true;
                    self.release_if_unused(&inode, kind, &mut state);
                    return;
                }
                due
            };
            let turns = due.saturating_duration_since(started).as_nanos().div_ceil(TOGETHER.as_nanos());
            tokio::time::sleep_until(started + TOGETHER * u32::try_from(turns).unwrap_or(u32::MAX)).await;
        }
    }

    /// Like [`Self::hold`], for data and metadata locks, which are never refused for contention.
    pub async fn hold_inode(
        self: &Arc<Self>,
        inode: &Arc<S::Inode>,
        kind: LockKind,
        fd: Option<&Arc<OpenFd<S>>>,
    ) -> Outcome<Hold<S>> {
        match self.hold(inode, kind, fd).await? {
            HoldOutcome::Hold(hold) => Ok(hold),
            HoldOutcome::Contended => Err(Errno::EAGAIN.into()),
        }
    }
}

fn refuse_revoked(revoked: ChildSet) -> Outcome<()> {
    if revoked.is_empty() {
        return Ok(());
    }
    cov_mark::hit!(lock_is_revoked_before_its_change);
    Err(Belief::EVICTED.into())
}

impl<S: Scheme> Hold<S> {
    /// The children to which operations under this lock may go.
    pub fn valid(&self) -> ChildSet {
        self.grant.valid(&self.locks.children)
    }

    /// See [`Grant::revoked`].
    pub fn revoked(&self) -> ChildSet {
        self.grant.revoked(&self.locks.children)
    }

    /// Fails if a child has revoked the lock, so that the change starts again. It must not begin without that child, which
    /// is healthy and may be the only good copy.
    pub fn check(&self) -> Outcome<()> {
        refuse_revoked(self.revoked()).inspect_err(|_| self.give_back())
    }

    /// Gives the lock back after the operations that use it now.
    pub fn give_back(&self) {
        self.locks.give_back(&self.inode, self.kind);
    }
}

impl<S: Scheme> Drop for Hold<S> {
    fn drop(&mut self) {
        let mut state = S::kept(&self.inode, self.kind).state.lock();
        debug_assert!(
            state.users > 0 && matches!(&state.phase, Phase::Held(grant) if Arc::ptr_eq(grant, &self.grant)),
            "a lock is held until its last user is gone"
        );
        state.users -= 1;
        state.last_used = Instant::now();
        if state.users == 0 {
            self.locks.rest(&self.inode, self.kind, &mut state);
        }
    }
}
