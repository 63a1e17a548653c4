//! Which mounts have missed a brick's power cut, and what a healer marks in their place (ADR 10).
//!
//! A mount has *accounted* for a session of a brick's disk when it has accused the brick of all that it changed in
//! earlier sessions and has not synced. It tells the bricks so. One that is dead, stands still or is cut off does not.

use std::collections::BTreeMap;
use std::time::Duration;

use mortar_types::{ChildSet, DiskSession, Gfid, SubvolMap, Value};

use super::changelog::Slot;
use super::recent_changes::UNSYNCED_FOR;
use crate::heal::Matrix;
use crate::locks::MountId;

/// So many sessions are kept for each mount: more than a replica set has bricks.
pub const SESSIONS_MAX: usize = 64;
/// So many lost mounts are remembered while no healer asks.
const LOST_MAX: usize = 1024;
/// Clients do not wait longer for the accusations of a silent mount, unless a healer reports progress: none may be running.
const AWAITED_FOR: Duration = Duration::from_secs(120);

/// An element of a list that travels as one value.
pub trait Packed: Sized {
    const BYTES: usize;

    fn write(&self, bytes: &mut Vec<u8>);

    fn read(bytes: &[u8]) -> Option<Self>;

    fn pack(list: &[Self]) -> Value {
        let mut bytes = Vec::with_capacity(list.len() * Self::BYTES);
        list.iter().for_each(|element| element.write(&mut bytes));
        Value::ptr(bytes)
    }

    /// `None` if an element is malformed or cut short.
    fn unpack(bytes: &[u8]) -> Option<Vec<Self>> {
        bytes.chunks(Self::BYTES).map(Self::read).collect()
    }
}

impl Packed for DiskSession {
    const BYTES: usize = 8;

    fn write(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.0.to_be_bytes());
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        Some(Self(u64::from_be_bytes(bytes.try_into().ok()?)))
    }
}

/// A mount, and whether it has accounted for a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Account {
    pub mount: MountId,
    pub session: DiskSession,
    pub is_settled: bool,
}

impl Packed for Account {
    const BYTES: usize = 17;

    fn write(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.mount.0.to_be_bytes());
        self.session.write(bytes);
        bytes.push(self.is_settled.into());
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (mount, rest) = bytes.split_first_chunk()?;
        let (is_settled, session) = rest.split_last()?;
        let (mount, session) = (MountId(u64::from_be_bytes(*mount)), DiskSession::read(session)?);
        Some(Self { mount, session, is_settled: *is_settled != 0 })
    }
}

/// What a mount has changed. On a directory, [`Slot::Data`] stands for all names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ChangedInode {
    pub gfid: Gfid,
    pub slot: Slot,
}

impl Packed for ChangedInode {
    const BYTES: usize = 17;

    fn write(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.gfid.0);
        bytes.push(self.slot as u8);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (slot, gfid) = bytes.split_last()?;
        let slot = *[Slot::Data, Slot::Metadata].get(usize::from(*slot))?;
        Some(Self { gfid: Gfid(gfid.try_into().ok()?), slot })
    }
}

/// A brick's table of the sessions for which each mount has accounted. Times count from any fixed moment.
#[derive(Default)]
pub struct Accounts {
    mounts: BTreeMap<MountId, MountSessions>,
    /// Since when clients wait for each of the latest sessions, the newest first.
    awaited: Vec<(DiskSession, Duration)>,
}

#[derive(Default)]
struct MountSessions {
    /// The one that was named last comes first.
    sessions: Vec<DiskSession>,
    lost_at: Option<Duration>,
}

impl Accounts {
    /// Notes what a mount says of itself.
    pub fn hear(&mut self, mount: MountId, sessions: &[DiskSession]) {
        self.mounts.entry(mount).or_default().lost_at = None;
        self.settle(mount, sessions);
    }

    /// Adds sessions to a known mount. Earlier ones stay, because a late message must not undo a newer one.
    pub fn settle(&mut self, mount: MountId, sessions: &[DiskSession]) {
        let Some(known) = self.mounts.get_mut(&mount) else { return };
        let earlier = known.sessions.iter().filter(|session| !sessions.contains(session));
        known.sessions = sessions.iter().chain(earlier).copied().take(SESSIONS_MAX).collect();
    }

    /// Notes that a mount is gone. Returns whether its changes are worth keeping: older mounts keep no accounts.
    pub fn lose(&mut self, mount: MountId, now: Duration) -> bool {
        let has_room = self.mounts.values().filter(|known| known.lost_at.is_some()).count() < LOST_MAX;
        self.mounts.get_mut(&mount).map(|known| known.lost_at = Some(now)).is_some() && has_room
    }

    pub fn forget(&mut self, mount: MountId) {
        self.mounts.remove(&mount);
    }

    /// The lost mounts whose changes are on all disks, given the `current` sessions of all bricks.
    pub fn outlived(&self, current: &[DiskSession], now: Duration) -> Vec<MountId> {
        let is_outlived = |known: &MountSessions| {
            known.lost_at.is_some_and(|at| at + UNSYNCED_FOR < now)
                && current.iter().all(|session| known.sessions.contains(session))
        };
        self.mounts.iter().filter(|(_, known)| is_outlived(known)).map(|(mount, _)| *mount).collect()
    }

    /// As [`Self::of`], for a client that waits until all are settled. So they are for a session that is awaited too long.
    pub fn awaited(&mut self, sessions: &[DiskSession], now: Duration) -> Vec<Account> {
        for session in sessions {
            if self.awaited.iter().all(|(known, _)| known != session) {
                self.awaited.insert(0, (*session, now));
            }
        }
        self.awaited.truncate(SESSIONS_MAX);
        let is_overdue =
            |session| self.awaited.iter().any(|(known, since)| *known == session && *since + AWAITED_FOR <= now);
        let mut accounts = self.of(sessions);
        accounts.iter_mut().for_each(|account| account.is_settled |= is_overdue(account.session));
        accounts
    }

    /// Notes that a healer is setting accusations, so that clients go on waiting.
    pub fn prolong(&mut self, now: Duration) {
        self.awaited.iter_mut().for_each(|(_, since)| *since = now);
    }

    pub fn of(&self, sessions: &[DiskSession]) -> Vec<Account> {
        let accounts = self.mounts.iter().flat_map(|(&mount, known)| {
            sessions.iter().map(move |&session| Account {
                mount,
                session,
                is_settled: known.sessions.contains(&session),
            })
        });
        accounts.collect()
    }
}

/// The mounts that have missed a power cut, each with the bricks that had it. A mount that has told any brick has made
/// its accusations itself, and knows better which copies are good.
pub fn unaccounted(accounts: &[Account], current: &SubvolMap<Option<DiskSession>>) -> BTreeMap<MountId, ChildSet> {
    let mut open = BTreeMap::new();
    for account in accounts {
        let bricks = open.entry(account.mount).or_insert_with(|| current.select(|_, session| session.is_some()));
        *bricks = bricks.filter(|brick| !account.is_settled || current[brick] != Some(account.session));
    }
    open.retain(|_, bricks| !bricks.is_empty());
    open
}

/// Those of the `keepers` of a change that may accuse the copies that have forgotten it. A copy that has missed another
/// change may not, or no copy would be good any more. `arbiters` alone may only if a good copy is among the `absent`.
pub fn accusers(keepers: ChildSet, arbiters: ChildSet, absent: ChildSet, marks: &Matrix) -> ChildSet {
    let good = keepers.or(absent).filter(|copy| marks.all_accusers(copy) == 0).minus(marks.self_accused());
    if good.minus(arbiters).is_empty() { ChildSet::NONE } else { good.minus(absent) }
}

#[cfg(test)]
mod tests {
    use mortar_types::SubvolId;
    use proptest::prelude::*;

    use super::*;

    const MOUNT: MountId = MountId(1);
    const BEFORE: [DiskSession; 2] = [DiskSession(10), DiskSession(20)];
    const AFTER: [DiskSession; 2] = [DiskSession(10), DiskSession(21)];

    fn having_heard(sessions: &[DiskSession]) -> Accounts {
        let mut accounts = Accounts::default();
        accounts.hear(MOUNT, sessions);
        accounts
    }

    fn missed(bricks: &[&Accounts]) -> Option<ChildSet> {
        let accounts: Vec<_> = bricks.iter().flat_map(|brick| brick.of(&AFTER)).collect();
        unaccounted(&accounts, &AFTER.map(Some).to_vec().into()).remove(&MOUNT)
    }

    #[test]
    fn a_mount_has_missed_a_power_cut_until_any_brick_hears_otherwise() {
        let mut brick = having_heard(&BEFORE);
        assert_eq!(missed(&[&brick]), Some(ChildSet::only(SubvolId(1))));
        assert_eq!(missed(&[&brick, &having_heard(&AFTER)]), None);
        brick.settle(MOUNT, &AFTER);
        brick.hear(MOUNT, &BEFORE);
        assert_eq!(missed(&[&brick]), None, "a late message undoes nothing");
    }

    #[test]
    fn a_lost_mount_is_remembered_until_all_disks_have_outlived_it() {
        let (mut brick, late) = (having_heard(&BEFORE), UNSYNCED_FOR * 2);
        assert_eq!(brick.outlived(&BEFORE, late), []);
        assert!(brick.lose(MOUNT, Duration::ZERO) && !brick.lose(MountId(2), Duration::ZERO));
        assert_eq!(brick.outlived(&BEFORE, UNSYNCED_FOR), []);
        assert_eq!(brick.outlived(&AFTER, late), []);
        assert_eq!(brick.outlived(&BEFORE, late), [MOUNT]);
        brick.hear(MOUNT, &BEFORE);
        assert_eq!(brick.outlived(&BEFORE, late), [], "it is back");
    }

    #[test]
    fn no_accusation_is_made_that_leaves_no_good_copy() {
        let [first, last] = [0, 2].map(|id| ChildSet::only(SubvolId(id)));
        let marks = |count| Matrix::from_rows(&[&[0, 0, 0], &[0, 0, 0], &[count, 0, 0]], &[0; 3]);
        assert_eq!(accusers(first.or(last), last, ChildSet::NONE, &marks(0)), first.or(last));
        assert_eq!(accusers(first.or(last), ChildSet::NONE, ChildSet::NONE, &marks(1)), last);
        assert_eq!(accusers(first.or(last), last, ChildSet::NONE, &marks(1)), ChildSet::NONE);
        assert_eq!([0, 1].map(|count| accusers(last, last, first, &marks(count))), [last, ChildSet::NONE]);
    }

    #[test]
    fn clients_wait_for_a_silent_mount_only_for_a_time() {
        let mut brick = having_heard(&BEFORE);
        brick.awaited(&[DiskSession(99)], Duration::ZERO);
        let mut waits = |at| brick.awaited(&AFTER, AWAITED_FOR * at).iter().any(|account| !account.is_settled);
        assert_eq!([waits(5), waits(5), waits(6)], [true, true, false]);
        assert!(missed(&[&brick]).is_some(), "a healer still stands in");
    }

    #[test]
    fn clients_wait_as_long_as_a_healer_reports_progress() {
        let mut brick = having_heard(&BEFORE);
        brick.awaited(&AFTER, Duration::ZERO);
        brick.prolong(AWAITED_FOR / 2);
        let mut waits = |at| brick.awaited(&AFTER, AWAITED_FOR * at).iter().any(|account| !account.is_settled);
        assert_eq!([waits(1), waits(2)], [true, false]);
    }

    fn round_trip<T: Packed + Copy + PartialEq + std::fmt::Debug>(element: T) {
        let packed = T::pack(&[element; 2]);
        let bytes = packed.as_bytes().unwrap();
        assert_eq!(T::unpack(bytes), Some(vec![element; 2]));
        assert!((1..T::BYTES).all(|cut| T::unpack(&bytes[..T::BYTES + cut]).is_none()));
    }

    proptest! {
        #[test]
        fn lists_come_back_whole_or_not_at_all(mount: u64, session: u64, gfid: [u8; 16], flag: bool) {
            round_trip(DiskSession(session));
            round_trip(Account { mount: MountId(mount), session: DiskSession(session), is_settled: flag });
            round_trip(ChangedInode { gfid: Gfid(gfid), slot: if flag { Slot::Data } else { Slot::Metadata } });
        }
    }
}
