//! Which locks are held, in doubt or lost, and which requests rely on them.

pub(super) mod delegation;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use mortar_logic::locks::{Book, BookedLock};
use mortar_types::fop::{Flock, Lk, LockType};
use mortar_types::{Context, Effect, Gfid, LkOwner, Moment, Pid, Request};
use tokio::sync::RwLock;
use tokio::time::Instant;

use delegation::{Delegation, Demand};

/// For how long a reply of the bricks shows that locks are safe. Bricks keep a silent mount's locks for longer, and a
/// fence takes as long to lift.
const SAFE_FOR: Duration = Duration::from_secs(3);

/// The locks on one file.
#[derive(Default)]
pub(super) struct FileLocks {
    pub(super) held: Book,
    /// Locks that their owners believe they have.
    lost: Book,
    /// The thread by which each owner took its last write lock.
    threads: HashMap<LkOwner, Pid>,
    /// When the locks were last known to be held. `None` if the bricks could not be asked at some time since.
    pub(super) held_at: Option<Moment>,
    /// Until when the locks were safe. Unless they are in doubt, [`Ledger::safe_until`] counts too.
    safe_until: Option<Instant>,
    /// A brick that is up lacks a lock.
    pub(super) is_incomplete: bool,
    pub(super) delegation: Option<Delegation>,
    /// Write-locked by a reclaim and read-locked by requests that end locks, so that no ended lock is taken again.
    order: Arc<RwLock<()>>,
}

impl FileLocks {
    fn holds_any(&self) -> bool {
        !self.held.is_empty() || self.delegation.is_some()
    }

    /// Ends locks, whether they are held or lost.
    pub(super) fn end(&mut self, end: impl Fn(&mut Book)) {
        end(&mut self.held);
        end(&mut self.lost);
    }

    /// Notes that all locks were reclaimed by requests that began at `began`, by the clock at `sent`.
    pub(super) fn reclaimed(&mut self, (began, sent): (Moment, Instant), is_everywhere: bool) {
        (self.held_at, self.safe_until, self.is_incomplete) = (Some(began), Some(sent + SAFE_FOR), !is_everywhere);
    }

    pub(super) fn lose(&mut self, lock: &BookedLock) {
        self.held.set(lock.gfid, lock.fd, &Flock { kind: LockType::Unlock, ..lock.flock.clone() });
        self.lost.set(lock.gfid, lock.fd, &lock.flock);
    }

    /// Whether the request relies on a lock in `book`. A write lock may guard other files, such as a database's journal.
    fn is_relied_on(&self, book: &Book, ctx: &Context, request: &Request) -> bool {
        let is_callers = |owner| ctx.thread.is_some() && self.threads.get(owner) == ctx.thread.as_ref();
        book.all().iter().any(|BookedLock { gfid, fd, flock }| match request {
            Request::Lk(lk) => lk.gfid == *gfid && ctx.lk_owner == flock.owner,
            Request::Read(_) | Request::Fsync(_) => request.gfid() == Some(*gfid) && request.fd() == Some(*fd),
            // Pages of a mapping are written through any fd, and by no thread of the application.
            _ if request.effect() == Effect::Contents && request.gfid() == Some(*gfid) => true,
            _ => changes(request) && flock.kind == LockType::Write && is_callers(&flock.owner),
        })
    }
}

/// The lock that a request is about.
pub(super) fn flock_of(ctx: &Context, lk: &Lk) -> Flock {
    Flock { kind: lk.kind, owner: ctx.lk_owner.clone(), ..lk.flock.clone() }
}

pub(super) const fn changes(request: &Request) -> bool {
    request.effect().is_change()
}

#[derive(Default)]
pub(super) struct Ledger {
    files: BTreeMap<Gfid, FileLocks>,
    /// The files whose locks are in doubt or lost.
    troubled: BTreeSet<Gfid>,
    /// When a brick has last come or gone.
    bricks_changed: Option<Moment>,
    /// Until when the locks that are not in doubt are safe.
    safe_until: Option<Instant>,
    demands: HashMap<Gfid, Demand>,
    /// How many delegations have been asked for.
    delegations: u64,
}

impl Ledger {
    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub(super) fn is_troubled(&self) -> bool {
        !self.troubled.is_empty()
    }

    pub(super) fn file(&self, gfid: Gfid) -> Option<&FileLocks> {
        self.files.get(&gfid)
    }

    /// See [`FileLocks::order`].
    pub(super) fn order(&self, gfid: Gfid) -> Arc<RwLock<()>> {
        self.file(gfid).map(|file| Arc::clone(&file.order)).unwrap_or_default()
    }

    /// The owner's locks on the file; `None` if it has none.
    pub(super) fn held_by(&self, gfid: Gfid, owner: &LkOwner) -> Option<Arc<[Flock]>> {
        let all = self.file(gfid)?.held.all().into_iter().map(|lock| lock.flock);
        Some(all.filter(|flock| flock.owner == *owner).collect::<Arc<[_]>>()).filter(|own| !own.is_empty())
    }

    pub(super) fn has_locks_of(&self, owner: &LkOwner) -> bool {
        self.files.keys().any(|gfid| self.held_by(*gfid, owner).is_some())
    }

    pub(super) fn is_doubted(&self, gfid: Gfid) -> bool {
        let is_old = |at| Some(at) < self.bricks_changed;
        self.file(gfid).is_some_and(|file| file.holds_any() && file.held_at.is_none_or(is_old))
    }

    /// The files whose locks must be reclaimed.
    pub(super) fn due(&self) -> Vec<Gfid> {
        self.files
            .iter()
            .filter(|(gfid, file)| file.is_incomplete || self.is_doubted(**gfid))
            .map(|(gfid, _)| *gfid)
            .collect()
    }

    /// The files whose locks must be reclaimed before the request. A new lock must not get ahead of any old one.
    pub(super) fn doubted_by(&self, ctx: &Context, request: &Request) -> Vec<Gfid> {
        let concerns = |(gfid, file): &(Gfid, &FileLocks)| {
            matches!(request, Request::Lk(lk) if lk.gfid == *gfid) || file.is_relied_on(&file.held, ctx, request)
        };
        self.troubled().filter(concerns).map(|(gfid, _)| gfid).filter(|gfid| self.is_doubted(*gfid)).collect()
    }

    pub(super) fn relies_on_lost(&self, ctx: &Context, request: &Request) -> bool {
        self.troubled().any(|(_, file)| file.is_relied_on(&file.lost, ctx, request))
    }

    pub(super) fn doubt_all(&mut self, now: Moment) {
        self.troubled = self.files.keys().copied().collect();
        for gfid in self.troubled.clone() {
            self.pin_safe_until(gfid);
        }
        self.bricks_changed = Some(now);
    }

    /// Doubts all locks if the bricks have not replied lately. A mount that has stood still may not know yet that one of
    /// them has given it up.
    pub(super) fn doubt_unsafe(&mut self, now: Instant) {
        if !self.is_empty() && self.safe_until < Some(now) {
            self.doubt_all(Moment::now());
            self.safe_until = Some(now + SAFE_FOR);
        }
    }

    /// Notes that the bricks have replied to a request that was sent to all of them at `sent`.
    pub(super) fn heard(&mut self, sent: Instant) {
        self.doubt_unsafe(sent);
        self.safe_until = self.safe_until.max(Some(sent + SAFE_FOR));
    }

    pub(super) const fn safe_until(&self) -> Option<Instant> {
        self.safe_until
    }

    /// Returns until when the file's locks were safe, and keeps that for the time in which they are in doubt.
    pub(super) fn pin_safe_until(&mut self, gfid: Gfid) -> Option<Instant> {
        let of_all = self.safe_until.filter(|_| !self.is_doubted(gfid));
        let file = self.files.get_mut(&gfid)?;
        file.safe_until = file.safe_until.max(of_all);
        file.safe_until
    }

    /// The entry of a file on which a lock was requested at `sent`.
    fn enter(&mut self, gfid: Gfid, sent: Instant) -> &mut FileLocks {
        let safe_until = Some(sent + SAFE_FOR);
        if self.is_empty() {
            self.safe_until = safe_until;
        }
        self.files.entry(gfid).or_insert_with(|| FileLocks { safe_until, ..FileLocks::default() })
    }

    /// Records the grant of a lock that was requested at `asked`, by the clock at `sent`.
    pub(super) fn granted(&mut self, ctx: &Context, lk: &Lk, (asked, sent): (Moment, Instant), is_everywhere: bool) {
        self.enter(lk.gfid, sent);
        self.change(lk.gfid, |file| {
            file.held_at = if file.held.is_empty() { Some(asked) } else { file.held_at.min(Some(asked)) };
            file.is_incomplete |= !is_everywhere;
            file.held.set(lk.gfid, lk.fd, &flock_of(ctx, lk));
            if let (Some(thread), LockType::Write) = (ctx.thread, lk.kind) {
                file.threads.insert(ctx.lk_owner.clone(), thread);
            }
        });
    }

    /// Changes the locks of a file, if it has any.
    pub(super) fn change(&mut self, gfid: Gfid, change: impl FnOnce(&mut FileLocks)) {
        let Some(file) = self.files.get_mut(&gfid) else { return };
        change(file);
        let FileLocks { held, lost, threads, .. } = file;
        threads.retain(|owner, _| {
            let all = Flock { kind: LockType::Unlock, whence: 0, start: 0, len: 0, pid: 0, owner: owner.clone() };
            held.has(gfid, &all) || lost.has(gfid, &all)
        });
        let has_lost = !lost.is_empty();
        if !file.holds_any() && !has_lost {
            self.files.remove(&gfid);
        }
        if has_lost || self.is_doubted(gfid) {
            self.troubled.insert(gfid);
        } else {
            self.troubled.remove(&gfid);
        }
    }

    fn troubled(&self) -> impl Iterator<Item = (Gfid, &FileLocks)> {
        self.troubled.iter().map(|gfid| (*gfid, &self.files[gfid]))
    }
}
