//! When the mount asks for a delegation, and which requests it answers under one.
//!
//! A delegation covers every lock of the mount on its file. While one exists, in any [`Stage`], no application's request
//! for a lock on that file is at the bricks: they would grant it beside the locks that they do not know.

use std::sync::Arc;
use std::time::Duration;

use mortar_logic::locks::BookedLock;
use mortar_types::fop::{Flock, Lk, LockCmd, LockType};
use mortar_types::{Context, Gfid, LkOwner, Moment, Request};
use tokio::sync::{Notify, OwnedRwLockWriteGuard};
use tokio::time::Instant;

use super::{FileLocks, Ledger, flock_of};

/// A delegation is taken for requests that follow each other within this time, and returned after it: other hosts would
/// wait for it if this mount stood still.
pub(crate) const UNUSED_FOR: Duration = Duration::from_millis(100);
/// How long no delegation is asked for after another host has stood in its way.
const REST: Duration = Duration::from_secs(2);
/// To return a delegation costs a round trip for each lock.
const LOCKS_MAX: usize = 512;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// The mount has granted nothing under it.
    Asked,
    InUse,
    Ending,
}

#[derive(Clone)]
pub(crate) struct Delegation {
    pub(crate) number: u64,
    pub(crate) lock: BookedLock,
    pub(crate) stage: Stage,
    /// The applications' locks as the bricks knew them at its beginning.
    pub(crate) on_bricks: Vec<BookedLock>,
    /// The application has closed the fd. The bricks are told at the end, because they would drop the delegation.
    pub(crate) is_closed: bool,
    pub(crate) recalled: Arc<Notify>,
    used: Instant,
}

/// What has lately been asked of the bricks about one file.
#[derive(Default)]
pub(super) struct Demand {
    in_flight: usize,
    /// The last lock that bricks with delegations have granted, and when.
    last: Option<(Flock, Instant)>,
    rests_until: Option<Instant>,
}

impl Demand {
    fn rests(&self, now: Instant) -> bool {
        self.rests_until.is_some_and(|until| now < until)
    }

    fn recent(&self, now: Instant) -> Option<&Flock> {
        self.last.as_ref().filter(|(_, at)| now < *at + UNUSED_FOR).map(|(flock, _)| flock)
    }
}

/// What to do next with a request that takes or tests a lock.
pub(crate) enum Step {
    /// Nothing conflicts with the lock. Unless the request is a test, the lock is granted.
    Free,
    Conflict(Flock),
    /// Send the request, and then call [`Ledger::answered`].
    Send,
    /// Ask for this delegation, and then call [`Ledger::delegated`].
    Delegate(Box<Delegation>, OwnedRwLockWriteGuard<()>),
    /// Wait until the bricks have answered the other requests, which stand in the way of a delegation.
    Drain,
    /// Wait until the file's delegation is in use or returned.
    Settle,
}

/// A lock that covers both: their range if they have the same, and else the whole file.
fn cover(one: Flock, other: &Flock) -> Flock {
    let kind = if other.kind == LockType::Write { other.kind } else { one.kind };
    let (start, len) = if (one.start, one.len) == (other.start, other.len) { (one.start, one.len) } else { (0, 0) };
    Flock { kind, start, len, ..one }
}

impl Ledger {
    pub(crate) fn step(&mut self, ctx: &Context, lk: &Lk, now: Instant) -> Step {
        let (flock, is_doubted) = (flock_of(ctx, lk), self.is_doubted(lk.gfid));
        let Some(FileLocks { delegation: Some(delegation), held, held_at, .. }) = self.files.get_mut(&lk.gfid) else {
            return self.ask_for_delegation(lk, &flock, now).unwrap_or_else(|| self.send(lk.gfid));
        };
        let Some(held_at) = held_at.filter(|_| delegation.stage == Stage::InUse && !is_doubted) else {
            return Step::Settle;
        };
        let covered = delegation.lock.flock.clone();
        // A mount that has stood still may not know yet that the bricks have given it up.
        let is_late = now > delegation.used + 3 * UNUSED_FOR;
        if is_late || held.len() >= LOCKS_MAX || cover(covered.clone(), &flock) != covered {
            delegation.stage = Stage::Ending;
            self.offered(lk.gfid, covered, now);
            return Step::Settle;
        }
        delegation.used = now;
        if let Some(conflict) = held.conflict(lk.gfid, &flock) {
            return Step::Conflict(conflict);
        }
        if lk.cmd != LockCmd::Get {
            cov_mark::hit!(lock_granted_under_delegation);
            self.granted(ctx, lk, (held_at, now), true);
        }
        Step::Free
    }

    fn ask_for_delegation(&mut self, lk: &Lk, flock: &Flock, now: Instant) -> Option<Step> {
        let demand = self.demands.get(&lk.gfid).filter(|demand| !demand.rests(now))?;
        let wanted = cover(demand.recent(now)?.clone(), flock);
        let is_unfit = |file: &FileLocks| file.is_incomplete || file.held.len() >= LOCKS_MAX / 2;
        if self.troubled.contains(&lk.gfid) || self.file(lk.gfid).is_some_and(is_unfit) {
            return None;
        }
        if demand.in_flight > 0 {
            // The other requests may be waiting for this owner's locks.
            let may_wait = lk.cmd == LockCmd::SetWait && self.held_by(lk.gfid, &flock.owner).is_none();
            return may_wait.then_some(Step::Drain);
        }
        let number = self.delegations + 1;
        let file = self.enter(lk.gfid, now);
        let in_order = Arc::clone(&file.order).try_write_owned().ok()?;
        let on_bricks = file.held.all();
        if on_bricks.is_empty() {
            file.held_at = Some(Moment::now());
        }
        let covered = on_bricks.iter().map(|lock| &lock.flock).fold(wanted, cover);
        let lock =
            BookedLock { gfid: lk.gfid, fd: lk.fd, flock: Flock { owner: LkOwner::of_delegation(number), ..covered } };
        let (stage, recalled) = (Stage::Asked, Arc::default());
        let delegation = Delegation { number, lock, stage, on_bricks, is_closed: false, recalled, used: now };
        file.delegation = Some(delegation.clone());
        self.delegations = number;
        Some(Step::Delegate(Box::new(delegation), in_order))
    }

    /// Ends [`Step::Delegate`]. A delegation that does not come into use must be returned all the same.
    pub(crate) fn delegated(&mut self, gfid: Gfid, is_granted: bool, now: Instant) {
        // A recall may have overtaken the grant.
        let is_good = is_granted && !self.is_doubted(gfid) && !self.demands.get(&gfid).is_some_and(|it| it.rests(now));
        match self.delegation(gfid).filter(|_| is_good) {
            Some(delegation) => (delegation.stage, delegation.used) = (Stage::InUse, now),
            None => self.recall(gfid, now),
        }
    }

    /// Notes that the bricks have granted a lock, and would grant a delegation.
    pub(crate) fn offered(&mut self, gfid: Gfid, flock: Flock, now: Instant) {
        self.demands.entry(gfid).or_default().last = Some((flock, now));
    }

    pub(crate) fn send(&mut self, gfid: Gfid) -> Step {
        self.demands.entry(gfid).or_default().in_flight += 1;
        Step::Send
    }

    /// Ends [`Step::Send`].
    pub(crate) fn answered(&mut self, gfid: Gfid) {
        self.demands.entry(gfid).and_modify(|demand| demand.in_flight -= 1);
    }

    /// Ends the file's delegation, and asks for no other for a while.
    pub(crate) fn recall(&mut self, gfid: Gfid, now: Instant) {
        self.demands.entry(gfid).or_default().rests_until = Some(now + REST);
        if let Some(delegation) = self.in_use(gfid) {
            delegation.stage = Stage::Ending;
            delegation.recalled.notify_one();
        }
    }

    /// Ends the delegation if it is unused. Returns its stage, or `None` if it has been returned.
    pub(crate) fn expire(&mut self, gfid: Gfid, number: u64, now: Instant) -> Option<Stage> {
        let delegation = self.delegation(gfid).filter(|delegation| delegation.number == number)?;
        if delegation.stage == Stage::InUse && now >= delegation.used + UNUSED_FOR {
            delegation.stage = Stage::Ending;
        }
        Some(delegation.stage)
    }

    /// Whether a request that ends locks stays in the mount.
    pub(crate) fn absorbs(&mut self, gfid: Gfid, request: &Request) -> bool {
        let Request::Release(release) = request else { return self.in_use(gfid).is_some() };
        self.delegation(gfid).filter(|it| it.lock.fd == release.fd).map(|it| it.is_closed = true).is_some()
    }

    pub(crate) fn forget_old_demands(&mut self, now: Instant) {
        self.demands.retain(|_, demand| demand.in_flight > 0 || demand.rests(now) || demand.recent(now).is_some());
    }

    pub(crate) fn in_use(&mut self, gfid: Gfid) -> Option<&mut Delegation> {
        self.delegation(gfid).filter(|delegation| delegation.stage == Stage::InUse)
    }

    pub(crate) fn delegation(&mut self, gfid: Gfid) -> Option<&mut Delegation> {
        self.files.get_mut(&gfid)?.delegation.as_mut()
    }
}
