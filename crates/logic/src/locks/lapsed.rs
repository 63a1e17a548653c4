//! POSIX locks that have ended with their connection or with the brick's process, and whether their owners may reclaim them.
//!
//! A lapsed lock holds nobody up. It is remembered only to tell its owner whether a conflicting lock was granted since.
//!
//! A grant is *tentative* at first, because its request may still fail on another brick. Invariant: a tentative grant is
//! held, so it keeps reclaims out by itself. It is noted when it ends, unless its holder has withdrawn it as unused.

use std::collections::HashMap;
use std::time::Duration;

use mortar_types::{Errno, Gfid, LkOwner};
use xxhash_rust::xxh64::xxh64;

use super::posix::PosixLock;
use super::{Holder, Mode, Range};

/// How long after its start a brick gives back the locks of its previous process. Two replicas wait a minute for each other.
const RECLAIMS_FOR: Duration = Duration::from_secs(90);
/// Limits each of the two memories. A lock that is forgotten cannot be reclaimed.
const REMEMBERED_MAX: usize = 16_384;
/// How many grants on one file can be tentative. Each event on the file looks at them all.
const TENTATIVE_MAX: usize = 16;

/// Identifies a mount, with the same number on all of its connections and for all processes of a brick.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct MountId(pub u64);

impl MountId {
    /// The id of the mount whose connections have this name, which is random.
    pub fn of(name: &str) -> Self {
        Self(xxh64(name.as_bytes(), 0))
    }
}

/// Why a brick may vouch for a reclaimed lock that it has never granted.
#[derive(Clone, Default, Debug)]
pub struct Grounds {
    /// The client was in touch with the brick's previous process until that ended.
    pub saw_restart: bool,
    /// The owner of the delegation under which the mount has granted the lock.
    pub delegation: Option<LkOwner>,
}

#[derive(Clone)]
struct LapsedLock {
    mount: MountId,
    owner: LkOwner,
    range: Range,
    mode: Mode,
    /// A conflicting lock has been granted since.
    is_taken: bool,
}

impl LapsedLock {
    fn is_of(&self, mount: Option<MountId>, lock: &PosixLock) -> bool {
        Some(self.mount) == mount && self.owner == lock.caller.holder.owner
    }

    fn conflicts(&self, mount: Option<MountId>, lock: &PosixLock) -> bool {
        let is_delegated = Some(self.mount) == mount && (self.owner.is_delegation() || lock.is_delegation());
        !is_delegated && !self.is_of(mount, lock) && self.mode.conflicts(lock.mode) && self.range.overlaps(&lock.range)
    }
}

pub(super) struct Lapsed {
    locks: HashMap<Gfid, Vec<LapsedLock>>,
    /// How many locks have lapsed since `locks` was empty.
    count: usize,
    /// The hull of all new locks since the brick's start. `None` once the previous process's locks are given up.
    since_start: Option<HashMap<(Gfid, Mode), Range>>,
    /// Each holder's last grant.
    tentative: HashMap<Gfid, Vec<PosixLock>>,
}

impl Lapsed {
    pub(super) fn new() -> Self {
        Self { locks: HashMap::new(), count: 0, since_start: Some(HashMap::new()), tentative: HashMap::new() }
    }

    /// Remembers the locks of a connection that ends.
    pub(super) fn lapse<'a>(&mut self, mount: MountId, locks: impl Iterator<Item = (Gfid, &'a PosixLock)>) {
        if self.count >= REMEMBERED_MAX {
            self.locks.values_mut().for_each(|locks| locks.retain(|lock| !lock.is_taken));
            self.locks.retain(|_, locks| !locks.is_empty());
            self.count = self.locks.values().map(Vec::len).sum();
        }
        if self.count >= REMEMBERED_MAX {
            (self.locks, self.count) = Default::default();
        }
        for (gfid, PosixLock { caller, range, mode, .. }) in locks {
            let lock =
                LapsedLock { mount, owner: caller.holder.owner.clone(), range: *range, mode: *mode, is_taken: false };
            self.locks.entry(gfid).or_default().push(lock);
            self.count += 1;
        }
    }

    /// Takes a new lock as tentative. `now`: the time since the brick's start.
    pub(super) fn granted(&mut self, gfid: Gfid, lock: &PosixLock, now: Duration) {
        self.since_start.take_if(|hulls| now > RECLAIMS_FOR || hulls.len() >= REMEMBERED_MAX);
        self.confirm(gfid, |earlier| earlier.caller.holder == lock.caller.holder);
        self.replace_own(gfid, lock.mount, lock);
        if self.since_start.is_some() || self.locks.contains_key(&gfid) {
            match self.tentative.entry(gfid).or_default() {
                grants if grants.len() < TENTATIVE_MAX => grants.push(lock.clone()),
                _ => self.note(gfid, lock),
            }
        }
    }

    /// Notes for good the tentative grants on the file that `is_due` picks.
    pub(super) fn confirm(&mut self, gfid: Gfid, is_due: impl Fn(&PosixLock) -> bool) {
        for lock in self.take_tentative(gfid, is_due) {
            self.note(gfid, &lock);
        }
    }

    /// Forgets the holder's tentative grant, if it is exactly this one.
    pub(super) fn withdraw(&mut self, gfid: Gfid, holder: &Holder, range: Range, mode: Mode) {
        self.take_tentative(gfid, |lock| (&lock.caller.holder, lock.range, lock.mode) == (holder, range, mode));
    }

    fn take_tentative(&mut self, gfid: Gfid, picks: impl Fn(&PosixLock) -> bool) -> Vec<PosixLock> {
        let Some(grants) = self.tentative.get_mut(&gfid) else { return Vec::new() };
        let picked = grants.extract_if(.., |lock| picks(lock)).collect();
        if grants.is_empty() {
            self.tentative.remove(&gfid);
        }
        picked
    }

    fn note(&mut self, gfid: Gfid, lock: &PosixLock) {
        if let Some(hulls) = &mut self.since_start {
            let hull = hulls.entry((gfid, lock.mode)).or_insert(lock.range);
            *hull = hull.hull(&lock.range);
        }
        self.take_from_others(gfid, lock.mount, lock);
    }

    /// Whether the owner may have its lock back: EAGAIN if another one has had it, ENOLCK if that is not known.
    pub(super) fn reclaim(
        &mut self,
        gfid: Gfid,
        mount: Option<MountId>,
        lock: &PosixLock,
        grounds: &Grounds,
        now: Duration,
    ) -> Result<(), Errno> {
        let is_named =
            |lapsed: &&LapsedLock| Some(lapsed.mount) == mount && Some(&lapsed.owner) == grounds.delegation.as_ref();
        let delegation = self.of(gfid).find(is_named).cloned();
        if lock.is_covered_by(delegation.iter().filter(|it| !it.is_taken).map(|it| (it.range, it.mode))) {
            self.supersede(gfid, mount, lock);
            return Ok(());
        }
        let own = || self.of(gfid).filter(|lapsed| lapsed.is_of(mount, lock) && lapsed.range.overlaps(&lock.range));
        if own().any(|lapsed| lapsed.is_taken) {
            return Err(Errno::EAGAIN);
        }
        if !lock.is_covered_by(own().map(|lapsed| (lapsed.range, lapsed.mode))) {
            if delegation.is_some() {
                return Err(Errno::EAGAIN);
            }
            let hulls = self.since_start.as_ref().filter(|_| now <= RECLAIMS_FOR).ok_or(Errno::ENOLCK)?;
            let conflicting = [Mode::Shared, Mode::Exclusive].into_iter().filter(|mode| mode.conflicts(lock.mode));
            if conflicting.filter_map(|mode| hulls.get(&(gfid, mode))).any(|hull| hull.overlaps(&lock.range)) {
                return Err(Errno::EAGAIN);
            }
            if !grounds.saw_restart {
                return Err(Errno::ENOLCK);
            }
        }
        self.supersede(gfid, mount, lock);
        Ok(())
    }

    /// Whether granting the lock would take a lapsed one from another mount.
    pub(super) fn would_take(&self, gfid: Gfid, mount: Option<MountId>, lock: &PosixLock) -> bool {
        self.of(gfid).any(|lapsed| !lapsed.is_taken && Some(lapsed.mount) != mount && lapsed.conflicts(mount, lock))
    }

    /// The mounts whose lapsed locks on the file may have had another owner.
    pub(super) fn losers(&self, gfid: Gfid) -> impl Iterator<Item = MountId> {
        let tentative = self.tentative.get(&gfid).map_or(&[][..], Vec::as_slice);
        self.of(gfid)
            .filter(|lapsed| lapsed.is_taken || tentative.iter().any(|lock| lapsed.conflicts(lock.mount, lock)))
            .map(|lapsed| lapsed.mount)
    }

    fn of(&self, gfid: Gfid) -> impl Iterator<Item = &LapsedLock> {
        self.locks.get(&gfid).into_iter().flatten()
    }

    /// A reclaimed lock replaces its owner's lapsed ones, and takes those of others that it conflicts with.
    pub(super) fn supersede(&mut self, gfid: Gfid, mount: Option<MountId>, lock: &PosixLock) {
        self.replace_own(gfid, mount, lock);
        self.take_from_others(gfid, mount, lock);
    }

    fn replace_own(&mut self, gfid: Gfid, mount: Option<MountId>, lock: &PosixLock) {
        let mut left = Vec::new();
        for lapsed in self.locks.remove(&gfid).unwrap_or_default() {
            if lapsed.is_of(mount, lock) {
                left.extend(lapsed.range.without(&lock.range).map(|range| LapsedLock { range, ..lapsed.clone() }));
            } else {
                left.push(lapsed);
            }
        }
        if !left.is_empty() {
            self.locks.insert(gfid, left);
        }
    }

    fn take_from_others(&mut self, gfid: Gfid, mount: Option<MountId>, lock: &PosixLock) {
        for lapsed in self.locks.get_mut(&gfid).into_iter().flatten() {
            lapsed.is_taken |= lapsed.conflicts(mount, lock);
        }
    }
}
