//! The table of unsynced changes, and when it may forget them.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mortar_logic::replicate::unsynced::{ChangedAspect, InodeChanges, NAMES_MAX, Sessions};
use mortar_types::{Backlog, COMMITTED_AFTER, Gfid, SubvolId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::doubts::Doubt;
use crate::change::lost::{ANY_INODE, Evidence, NameResult, Rescue};
use crate::change::torn::Grown;

/// Limits the number of remembered inodes, about 200 bytes each. Further ones are remembered together, as [`ANY_INODE`].
pub(super) const INODES_MAX: usize = 65_536;

/// Remembered inodes that are checked whenever a change is noted.
const LOOKS: usize = 2;

pub(super) struct Entry {
    pub(super) changes: InodeChanges,
    pub(super) grown: Option<Grown>,
    pub(super) evidence: Evidence,
    pub(super) last: Instant,
    /// The directory and the name with which this client has made the inode, until that gets another name or is synced.
    pub(super) place: Option<(Gfid, Bytes)>,
}

impl Entry {
    fn new(last: Instant) -> Self {
        Self { changes: InodeChanges::default(), grown: None, evidence: Evidence::default(), last, place: None }
    }

    /// Whether the entry can be dropped: it is empty, or all bricks have committed its changes.
    fn is_done(&self, now: Instant, disks: &Disks) -> bool {
        if now.saturating_duration_since(self.last) <= COMMITTED_AFTER {
            return self.changes.is_nothing() && self.grown.is_none();
        }
        let grown = self.grown.iter().flat_map(|grown| grown.made.iter()).filter(|(_, made)| made.is_some());
        let mut by = self.changes.by().iter().chain(grown.map(|(id, _)| id));
        by.all(|id| disks.has_committed(id, self.last, now))
    }
}

/// What keeps the children's changes from counting as committed after a minute.
#[derive(Default)]
pub(super) struct Disks {
    /// Each child that was lost, until it is back and has been accused of what it may have forgotten.
    pub(super) lost: HashMap<SubvolId, LostChild>,
    pub(super) backlogs: HashMap<SubvolId, Backlog<Instant>>,
}

#[derive(Clone, Copy)]
pub(super) struct LostChild {
    pub(super) noticed: Instant,
    /// When it certainly ran for the last time. A change that was uncommitted then stays so.
    pub(super) alive_at: Instant,
}

impl Disks {
    fn has_committed(&self, id: SubvolId, changed: Instant, now: Instant) -> bool {
        let lived_until = self.lost.get(&id).map_or(now, |lost| now.min(lost.alive_at));
        let backlog = self.backlogs.get(&id).copied().unwrap_or_default();
        lived_until.saturating_duration_since(changed) > backlog.committed_after(lived_until)
    }
}

#[derive(Default)]
pub(super) struct UnsyncedTable {
    pub(super) inodes: HashMap<Gfid, Entry>,
    /// The keys of `inodes`, each once. The first is checked next for expiry.
    order: VecDeque<Gfid>,
    /// The most recent `Sessions`. Most changes share it, because the same children make them in the same sessions.
    sessions: Option<Arc<Sessions>>,
    /// A fixed order keeps simulated runs reproducible.
    pub(super) doubts: BTreeMap<Gfid, Doubt>,
    pub(super) disks: Disks,
    /// Some child has forgotten changes, and no child was up on which that could be recorded.
    pub(super) is_owed: bool,
}

/// The bounded memory of unsynced changes.
#[derive(Default)]
pub(super) struct Memory {
    pub(super) state: Mutex<UnsyncedTable>,
}

impl UnsyncedTable {
    /// Checks a few inodes and drops the expired ones. This runs for each noted change, so every inode gets its turn.
    fn forget_old(&mut self, now: Instant, alive_at: Instant) {
        for _ in 0..LOOKS {
            let Some(gfid) = self.order.pop_front() else { return };
            let is_old = self.inodes.get(&gfid).is_none_or(|entry| entry.is_done(alive_at, &self.disks));
            if is_old {
                self.inodes.remove(&gfid);
            } else if self.inodes.len() > INODES_MAX && gfid != ANY_INODE {
                self.inodes.remove(&gfid);
                let by = self.sessions.clone();
                let rest = self.entry(ANY_INODE, now);
                (rest.changes.contents, rest.last) = (by, now);
            } else {
                self.order.push_back(gfid);
            }
        }
    }

    fn entry(&mut self, gfid: Gfid, now: Instant) -> &mut Entry {
        self.inodes.entry(gfid).or_insert_with(|| {
            self.order.push_back(gfid);
            Entry::new(now)
        })
    }

    fn shared(&mut self, sessions: Sessions) -> Arc<Sessions> {
        match &self.sessions {
            Some(known) if **known == sessions => Arc::clone(known),
            _ => Arc::clone(self.sessions.insert(Arc::new(sessions))),
        }
    }
}

impl Memory {
    pub(super) fn note_backlog(&self, id: SubvolId, age: Duration) {
        self.state.lock().disks.backlogs.insert(id, Backlog::reported(age, Instant::now()));
    }

    /// The age beyond which the children that are up have committed a change.
    pub(super) fn committed_after(&self) -> Duration {
        let (state, now) = (self.state.lock(), Instant::now());
        state.disks.backlogs.values().map(|backlog| backlog.committed_after(now)).fold(COMMITTED_AFTER, Duration::max)
    }

    /// `alive_at`: when all children that seem to be up certainly ran.
    pub(super) fn note(&self, gfid: Gfid, what: ChangedAspect<'_>, by: Sessions, alive_at: Instant) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.forget_old(now, alive_at);
        let by = state.shared(by);
        let entry = state.entry(gfid, now);
        entry.last = now;
        (entry.evidence.rescue, entry.evidence.is_removed) = (Rescue::None, false);
        if entry.changes.names.is_empty() {
            entry.evidence.names.clear();
        }
        entry.changes.note(what, by);
    }

    pub(super) fn note_result(&self, dir: Gfid, result: NameResult) {
        if let Some(entry) =
            self.state.lock().inodes.get_mut(&dir).filter(|entry| entry.evidence.names.len() < NAMES_MAX)
        {
            entry.evidence.names.push(result);
        }
    }

    pub(super) fn note_grown(&self, gfid: Gfid, grown: Grown) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let entry = state.entry(gfid, now);
        entry.last = now;
        entry.grown = Some(match entry.grown.take() {
            Some(earlier) => earlier.join(grown),
            None => grown,
        });
    }

    /// Forgets the appends to a file, because they are synced.
    pub(super) fn forget_grown(&self, gfid: Gfid) {
        if let Some(entry) = self.state.lock().inodes.get_mut(&gfid) {
            entry.grown = None;
        }
    }

    /// Takes what is known of an inode, to make it durable or to accuse the copies that have forgotten it.
    pub(super) fn take(&self, gfid: Gfid) -> Option<InodeChanges> {
        let mut state = self.state.lock();
        let UnsyncedTable { inodes, disks, .. } = &mut *state;
        let entry = inodes.get_mut(&gfid).filter(|entry| !entry.is_done(Instant::now(), disks))?;
        Some(std::mem::take(&mut entry.changes))
    }

    pub(super) fn note_removed(&self, gfid: Gfid) {
        if let Some(entry) = self.state.lock().inodes.get_mut(&gfid) {
            entry.evidence.is_removed = true;
        }
    }

    /// The uncommitted changes of the inodes that can take a mark, each with the time of its last one.
    pub(super) fn to_be_marked(&self) -> Vec<(Gfid, Instant, InodeChanges)> {
        let (state, now) = (self.state.lock(), Instant::now());
        let entries =
            state.order.iter().filter(|gfid| **gfid != ANY_INODE).filter_map(|gfid| state.inodes.get_key_value(gfid));
        let open = entries.filter(|(_, entry)| !entry.evidence.is_removed && !entry.is_done(now, &state.disks));
        open.map(|(gfid, entry)| (*gfid, entry.last, entry.changes.clone())).collect()
    }

    pub(super) fn forget_unless_changed(&self, gfid: Gfid, last: Instant) {
        if let Some(entry) = self.state.lock().inodes.get_mut(&gfid).filter(|entry| entry.last == last) {
            (entry.changes, entry.grown) = (InodeChanges::default(), None);
        }
    }

    pub(super) fn take_all(&self) -> Vec<(Gfid, Entry)> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.order.clear();
        state.is_owed = false;
        let UnsyncedTable { inodes, disks, .. } = &mut *state;
        let mut all: Vec<(Gfid, Entry)> = inodes.drain().filter(|(_, entry)| !entry.is_done(now, disks)).collect();
        // A fixed order keeps simulated runs reproducible.
        all.sort_unstable_by_key(|(gfid, _)| *gfid);
        all
    }

    pub(super) fn put_back(&self, gfid: Gfid, changes: InodeChanges) {
        if changes.is_nothing() {
            return;
        }
        self.state.lock().entry(gfid, Instant::now()).changes.join(changes);
    }

    /// As [`Self::put_back`], with the evidence that was taken together with the changes.
    pub(super) fn put_back_with(&self, gfid: Gfid, changes: InodeChanges, mut evidence: Evidence) {
        if changes.is_nothing() {
            return;
        }
        let mut state = self.state.lock();
        let entry = state.entry(gfid, Instant::now());
        if !entry.changes.is_nothing() {
            (evidence.rescue, evidence.is_removed) = (Rescue::None, false);
        }
        evidence.names.append(&mut entry.evidence.names);
        evidence.names.truncate(NAMES_MAX);
        entry.evidence = evidence;
        entry.changes.join(changes);
    }
}

#[cfg(test)]
mod tests {
    use mortar_types::ChildSet;

    use super::*;

    const DIR: Gfid = Gfid::ROOT;

    fn sessions(sessions: [Option<u64>; 2]) -> Sessions {
        sessions.to_vec().into()
    }

    fn forgotten_names(memory: &Memory, now: [Option<u64>; 2]) -> Vec<(Bytes, ChildSet)> {
        let forgotten = memory.take(DIR).map(|changes| changes.forgotten(&sessions(now), None));
        let names = forgotten.map(|forgotten| forgotten.names).unwrap_or_default();
        names.into_iter().map(|(name, lost)| (name, lost.by)).collect()
    }

    fn change(memory: &Memory, name: &str, by: [Option<u64>; 2]) {
        memory.note(DIR, ChangedAspect::Name(&Bytes::from(name.to_owned())), sessions(by), Instant::now());
    }

    #[tokio::test]
    async fn a_copy_with_another_session_may_have_forgotten_earlier_changes() {
        let memory = Memory::default();
        change(&memory, "a", [Some(0), Some(0)]);
        change(&memory, "b", [Some(0), Some(1)]);
        assert_eq!(forgotten_names(&memory, [Some(0), Some(1)]), [("a".into(), ChildSet::only(SubvolId(1)))]);
        assert_eq!(forgotten_names(&memory, [Some(0), Some(7)]), [], "returned once");
    }

    #[tokio::test]
    async fn a_copy_that_cannot_sync_is_accused_unless_it_never_made_the_change() {
        let memory = Memory::default();
        change(&memory, "a", [Some(0), Some(0)]);
        assert_eq!(forgotten_names(&memory, [Some(0), None]), [("a".into(), ChildSet::only(SubvolId(1)))]);
        change(&memory, "a", [Some(0), None]);
        assert_eq!(forgotten_names(&memory, [Some(0), None]), []);
    }

    #[tokio::test]
    async fn all_names_are_compared_after_too_many_changes() {
        let memory = Memory::default();
        for number in 0..2 * NAMES_MAX {
            change(&memory, &number.to_string(), [Some(0), Some(0)]);
        }
        // A copy that misses the last change is accused of that one only.
        change(&memory, "last", [Some(0), None]);
        let forgotten = memory.take(DIR).unwrap().forgotten(&sessions([Some(0), None]), None);
        assert!(forgotten.more_names.by[SubvolId(1)]);
    }

    #[tokio::test]
    async fn names_that_could_not_be_synced_stay_bounded() {
        let memory = Memory::default();
        for round in 0..3 {
            let before = memory.take(DIR);
            for number in 0..NAMES_MAX {
                change(&memory, &format!("{round}-{number}"), [Some(0), Some(0)]);
            }
            memory.put_back(DIR, before.unwrap_or_default());
        }
        let changes = memory.take(DIR).unwrap();
        assert_eq!(changes.names.len(), NAMES_MAX);
        assert!(changes.forgotten(&sessions([Some(0), None]), None).more_names.by[SubvolId(1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_kept_for_a_child_that_was_lost_with_a_backlog() {
        for is_lost in [false, true] {
            let (memory, slow, began) = (Memory::default(), SubvolId(1), Instant::now());
            change(&memory, "a", [Some(0), Some(0)]);
            for _ in 0..20 {
                tokio::time::advance(mortar_types::BACKLOG_REPORT_EVERY).await;
                memory.note_backlog(slow, began.elapsed());
                memory.note(Gfid::TRASH, ChangedAspect::Contents, sessions([Some(0), Some(0)]), Instant::now());
            }
            let lost = LostChild { noticed: Instant::now(), alive_at: Instant::now() };
            memory.state.lock().disks.lost.extend(is_lost.then_some((slow, lost)));
            tokio::time::advance(COMMITTED_AFTER * 5).await;
            assert_eq!(memory.take(DIR).is_some(), is_lost);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn old_changes_are_forgotten_and_the_memory_is_bounded() {
        let memory = Memory::default();
        change(&memory, "old", [Some(0), Some(0)]);
        tokio::time::advance(COMMITTED_AFTER + Duration::from_secs(1)).await;
        memory.note(Gfid::TRASH, ChangedAspect::Contents, sessions([Some(0), Some(0)]), Instant::now());
        assert_eq!(memory.take_all().len(), 1);
        for number in 1..2 * INODES_MAX as u128 {
            memory.note(
                Gfid(number.to_be_bytes()),
                ChangedAspect::Contents,
                sessions([Some(0), Some(0)]),
                Instant::now(),
            );
        }
        assert!(memory.take(ANY_INODE).is_some_and(|dropped| dropped.contents.is_some()));
        assert!(memory.take_all().len() <= INODES_MAX + 1);
    }
}
