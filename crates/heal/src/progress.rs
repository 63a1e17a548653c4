//! The progress of a replica set's running or last sweep. Other tasks can read it at any time.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use mortar_logic::rebalance::meter::Meter;
use mortar_types::{ChildSet, Gfid, SubvolId};
use mortar_volume::pace::Slot;
use parking_lot::Mutex;

use crate::{Error, HealOutcome};

/// The interval between two readings of the meters. A rate covers the last twenty readings.
const READ_EVERY_MS: u64 = 250;

#[derive(Default, Debug)]
pub struct Progress(Mutex<ProgressState>);

/// What a sweep gives to the heal of an inode: where to report progress, and the slot that paces it.
#[derive(Clone, Copy)]
pub struct Job<'a> {
    pub(super) progress: &'a Progress,
    pub(super) slot: &'a Slot,
}

/// A file whose content is being copied block by block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Copying {
    pub gfid: Gfid,
    pub done: u64,
    pub size: u64,
}

/// [`Progress`] at one moment.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Tally {
    pub running: bool,
    pub healed_entries: u64,
    pub failed_entries: u64,
    pub pending_entries: u64,
    pub bytes_copied: u64,
    /// Since the sweep began, until its end.
    pub elapsed_ms: u64,
    pub entries_per_s: u64,
    pub bytes_per_s: u64,
    /// What each child's index still names.
    pub pending_by_child: Vec<(SubvolId, u64)>,
    pub copying: Vec<Copying>,
}

#[derive(Default, Debug)]
struct ProgressState {
    numbers: Tally,
    began: Option<Instant>,
    /// The children whose indexes name each inode that is not healed yet.
    named_by: HashMap<Gfid, ChildSet>,
    copying: BTreeMap<Gfid, Copying>,
    entries: Meter,
    bytes: Meter,
    read_ms: u64,
}

impl Progress {
    pub fn tally(&self) -> Tally {
        let mut inner = self.0.lock();
        inner.read_meters();
        let mut by_child = BTreeMap::<SubvolId, u64>::new();
        for child in inner.named_by.values().flat_map(|children| children.iter()) {
            *by_child.entry(child).or_default() += 1;
        }
        Tally {
            elapsed_ms: inner.elapsed_ms(),
            entries_per_s: inner.entries.per_s() as u64,
            bytes_per_s: inner.bytes.per_s() as u64,
            pending_by_child: by_child.into_iter().collect(),
            copying: inner.copying.values().copied().collect(),
            ..inner.numbers.clone()
        }
    }

    /// A sample of the inodes that wait, to estimate the size of the rest, and the child that has them.
    pub(crate) fn sample(&self, count: usize) -> Vec<(Gfid, ChildSet)> {
        self.0.lock().named_by.iter().take(count).map(|(gfid, children)| (*gfid, *children)).collect()
    }

    pub(super) fn begin(&self) {
        let numbers = Tally { running: true, ..Tally::default() };
        *self.0.lock() = ProgressState { numbers, began: Some(Instant::now()), ..ProgressState::default() };
    }

    pub(super) fn end(&self) {
        let mut inner = self.0.lock();
        inner.read_meters();
        inner.numbers.elapsed_ms = inner.elapsed_ms();
        inner.numbers.running = false;
        inner.named_by.clear();
        inner.copying.clear();
    }

    /// Records the inodes that are pending, each with the children whose indexes list it.
    pub(super) fn expect(&self, named: &BTreeMap<Gfid, ChildSet>) {
        let mut inner = self.0.lock();
        for (gfid, children) in named {
            let by = inner.named_by.entry(*gfid).or_insert(ChildSet::NONE);
            children.iter().for_each(|child| by.insert(child));
        }
    }

    pub(super) fn wait(&self, pending: usize) {
        self.0.lock().numbers.pending_entries = pending as u64;
    }

    pub(super) fn done(&self, gfid: Gfid, outcome: &Result<HealOutcome, Error>) {
        let mut inner = self.0.lock();
        let left = match outcome {
            Ok(HealOutcome::Healed(healed)) => {
                inner.numbers.healed_entries += 1 + healed.whole.len() as u64;
                for whole in &healed.whole {
                    inner.named_by.remove(whole);
                }
                inner.numbers.bytes_copied += healed.bytes;
                healed.left.is_some()
            }
            Ok(HealOutcome::Clean | HealOutcome::Gone) => false,
            Err(_) => true,
        };
        inner.numbers.failed_entries += u64::from(left);
        if !left {
            inner.named_by.remove(&gfid);
        }
        inner.copying.remove(&gfid);
        inner.read_meters();
    }

    /// Records that the first `done` bytes of a large file are healed.
    pub(super) fn copied(&self, gfid: Gfid, done: u64, size: u64) {
        self.0.lock().copying.insert(gfid, Copying { gfid, done, size });
    }
}

impl ProgressState {
    fn elapsed_ms(&self) -> u64 {
        match self.began {
            Some(began) if self.numbers.running => u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
            _ => self.numbers.elapsed_ms,
        }
    }

    fn read_meters(&mut self) {
        let now_ms = self.elapsed_ms();
        if !self.numbers.running || now_ms < self.read_ms + READ_EVERY_MS {
            return;
        }
        if self.read_ms == 0 {
            self.entries.read(0, 0);
            self.bytes.read(0, 0);
        }
        self.read_ms = now_ms;
        // Files that are being copied count with the bytes copied so far.
        let under_way: u64 = self.copying.values().map(|file| file.done).sum();
        self.entries.read(now_ms, self.numbers.healed_entries);
        self.bytes.read(now_ms, self.numbers.bytes_copied + under_way);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Healed;

    #[test]
    fn what_is_healed_is_no_longer_pending_on_any_child() {
        let (progress, [one, two]) = (Progress::default(), [SubvolId(0), SubvolId(1)]);
        progress.begin();
        progress.expect(&BTreeMap::from([(Gfid([1; 16]), ChildSet::only(one)), (Gfid([2; 16]), ChildSet::all(2))]));
        progress.copied(Gfid([2; 16]), 10, 30);
        let now = progress.tally();
        assert_eq!(now.pending_by_child, [(one, 2), (two, 1)]);
        assert_eq!(now.copying, [Copying { gfid: Gfid([2; 16]), done: 10, size: 30 }]);
        progress.done(Gfid([2; 16]), &Ok(HealOutcome::Healed(Healed { bytes: 30, ..Healed::default() })));
        progress.done(Gfid([1; 16]), &Err(Error::Busy));
        let now = progress.tally();
        assert_eq!((now.healed_entries, now.failed_entries, now.bytes_copied), (1, 1, 30));
        assert_eq!((now.pending_by_child, now.copying), (vec![(one, 1)], vec![]));
    }
}
