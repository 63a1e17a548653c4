//! The marks on the bricks while a client keeps the lock on a file's contents: one dirty mark for a burst of changes.
//!
//! The mark is raised with the lock. Each change goes to the copies that have the mark, and their answers decide which copies
//! are accused. The mark is cleared when the lock is given back, except where a heal must look at the file.

use mortar_types::{ChildSet, Errno};

use super::quorum::Quorum;

/// How a change of contents counts in its burst.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BurstChange {
    /// A write: one accusation stands for all writes of the burst. `durable`: the brick syncs before it answers.
    Write { durable: bool },
    /// An fsync, which makes the writes before it durable.
    Flush,
    /// Any other change, accused by a count of its own. `flush`: it must be on disk before the mark is cleared.
    Alone { flush: bool },
}

impl BurstChange {
    /// Whether the change is on disk when it is answered. If so, the accusation of copies that missed it must be, too.
    pub const fn lasts(self) -> bool {
        matches!(self, Self::Write { durable: true } | Self::Flush)
    }
}

/// The marks under one data lock. By default none is raised.
#[derive(Clone, Copy, Default, Debug)]
pub struct Burst {
    /// The copies on which the dirty mark stands.
    dirty: ChildSet,
    /// The copies that had missed no change when the mark was raised.
    informed: ChildSet,
    /// Copies that failed a change under this lock. They get no further ones.
    failed: ChildSet,
    /// Copies that are accused already: one count stands for all writes of the burst.
    accused: ChildSet,
    /// The outcome of some change is unknown, so only a heal may clear the mark.
    must_stay: bool,
    /// Why the mark could not be raised on some copy.
    refused: Option<Errno>,
    /// Copies without the mark because they no longer have the inode.
    gone: ChildSet,
    /// How many changes could get lost in a power cut without the file's size showing it, and how many of them are flushed.
    unstable: u64,
    flushed: u64,
    /// The good copies that have the last change. `None` before the first one.
    good: Option<ChildSet>,
}

/// The copies that a change goes to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Targets {
    pub all: ChildSet,
    /// The copies with good contents, whether the change goes to them or not.
    pub good: ChildSet,
}

impl Targets {
    /// Whether the change may begin: on a quorum of `children`, and on at least one good copy.
    pub fn check(&self, quorum: Quorum, children: usize) -> Result<(), Errno> {
        if !quorum.is_met(self.all, children) {
            Err(Errno::ENOTCONN)
        } else if self.good.and(self.all).is_empty() {
            Err(Errno::EIO)
        } else {
            Ok(())
        }
    }
}

impl Burst {
    /// The mark stands on the copies in `dirty`; those in `informed` have missed no change.
    pub fn raised(dirty: ChildSet, informed: ChildSet) -> Self {
        Self { dirty, informed, ..Self::default() }
    }

    /// Notes why the mark is missing on some copies, and which of them no longer have the inode.
    #[must_use]
    pub fn with_refusals(self, refused: Option<Errno>, gone: ChildSet) -> Self {
        Self { refused, gone, ..self }
    }

    pub const fn refused(&self) -> Option<Errno> {
        self.refused
    }

    pub const fn gone(&self) -> ChildSet {
        self.gone
    }

    pub const fn unstable(&self) -> u64 {
        self.unstable
    }

    /// The copies for the next change: those that have the mark, on which the lock is `valid`. An arbiter has no contents that
    /// could be good.
    pub fn targets(&self, valid: ChildSet, arbiters: Option<ChildSet>) -> Targets {
        let good = self.informed.minus(self.failed);
        Targets {
            all: valid.and(self.dirty).minus(self.failed),
            good: arbiters.map_or(good, |arbiters| good.minus(arbiters)),
        }
    }

    /// Counts a change as unstable or as flushed. `is_append`: the file's size shows whether it got lost, so it needs no flush
    /// (`afr/afr-inode-write.c`). `is_complete`: no copy failed it. `unstable_before`: what [`Self::unstable`] was when the
    /// change was sent.
    pub fn count(&mut self, kind: BurstChange, is_append: bool, is_complete: bool, unstable_before: u64) {
        debug_assert!(unstable_before <= self.unstable, "a flush covers only changes that this burst has counted");
        match kind {
            BurstChange::Write { durable: true } | BurstChange::Alone { flush: false } => {}
            BurstChange::Write { durable: false } if is_append => {}
            BurstChange::Write { durable: false } | BurstChange::Alone { flush: true } => self.unstable += 1,
            BurstChange::Flush if is_complete => self.flushed = self.flushed.max(unstable_before),
            BurstChange::Flush => {}
        }
    }

    /// Records the good copies that have the change just made.
    pub fn set_good(&mut self, good: ChildSet) {
        self.good = Some(good);
    }

    /// The mark must stand until a heal has looked at the file.
    pub const fn leave_to_heal(&mut self) {
        self.must_stay = true;
    }

    /// Excludes the copies that missed a change from further ones. Returns the copies that have to be accused of it now.
    #[must_use]
    pub fn exclude(&mut self, kind: BurstChange, missed: ChildSet, targets: ChildSet) -> ChildSet {
        self.failed = self.failed.or(missed.and(targets));
        if matches!(kind, BurstChange::Alone { .. }) { missed } else { missed.minus(self.accused) }
    }

    /// The accusation of the copies in `missed` is recorded.
    pub fn set_accused(&mut self, kind: BurstChange, missed: ChildSet) {
        self.accused = if matches!(kind, BurstChange::Alone { .. }) { ChildSet::NONE } else { missed };
    }

    /// What clearing the mark involves, when the lock still holds on the copies in `valid`.
    pub fn release(&self, valid: ChildSet) -> Release {
        // A copy that was lost while the mark stood may have lost changes that it had answered. Before the first change there
        // was nothing to lose, and stale copies would accuse the one good copy.
        let lost = self.dirty.minus(valid).minus(self.failed);
        Release {
            clear: self.dirty.and(valid).minus(self.failed),
            lost: if self.good.is_some() { lost } else { ChildSet::NONE },
            needs_flush: self.unstable > self.flushed && !self.must_stay,
            must_stay: self.must_stay,
            good: self.good,
        }
    }
}

/// The end of a burst: where its mark is cleared.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    /// The copies on which the mark can be cleared.
    pub clear: ChildSet,
    /// The copies that are accused of having lost changes.
    pub lost: ChildSet,
    /// Whether changes must be flushed to the disks first.
    pub needs_flush: bool,
    must_stay: bool,
    good: Option<ChildSet>,
}

impl Release {
    /// Only the copies in `flushed` have the changes on their disks.
    pub fn set_flushed(&mut self, flushed: ChildSet) {
        assert!(flushed.minus(self.clear).is_empty(), "the mark is never cleared on a copy that has failed or is lost");
        self.lost = self.lost.or(self.clear.minus(flushed));
        self.clear = flushed;
    }

    /// Whether the mark stays for a heal. Clearing it where only stale copies are left would hide what the lost ones have.
    pub fn leaves_mark(&self) -> bool {
        let only_stale = |good: ChildSet| !good.is_empty() && good.and(self.clear).is_empty();
        self.clear.is_empty() || self.must_stay || self.good.is_some_and(only_stale)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: BurstChange = BurstChange::Write { durable: false };

    fn set(members: &[u8]) -> ChildSet {
        members.iter().map(|member| *member == 1).collect()
    }

    fn burst() -> Burst {
        Burst::raised(set(&[1, 1]), set(&[1, 1]))
    }

    #[test]
    fn a_copy_that_fails_a_change_gets_no_further_ones_and_is_accused_once_per_burst_of_writes() {
        let (mut burst, both, second) = (burst(), set(&[1, 1]), set(&[0, 1]));
        assert_eq!(burst.exclude(WRITE, second, both), second);
        burst.set_accused(WRITE, second);
        let targets = burst.targets(both, None);
        assert_eq!((targets.all, targets.good), (set(&[1, 0]), set(&[1, 0])));
        assert!(burst.exclude(WRITE, second, targets.all).is_empty(), "one count stands for all writes");
        assert_eq!(burst.exclude(BurstChange::Alone { flush: true }, second, targets.all), second);
    }

    #[test]
    fn a_change_needs_a_quorum_and_a_good_copy_that_is_no_arbiter() {
        let burst = Burst::raised(set(&[1, 0, 1]), set(&[1, 0, 1]));
        let check = |valid, arbiters: Option<ChildSet>| burst.targets(set(valid), arbiters).check(Quorum::Auto, 3);
        assert_eq!(check(&[1, 1, 1], None), Ok(()));
        assert_eq!(check(&[1, 1, 0], None), Err(Errno::ENOTCONN));
        assert_eq!(check(&[1, 1, 1], Some(set(&[1, 0, 1]))), Err(Errno::EIO));
    }

    #[test]
    fn only_changes_that_the_size_does_not_show_need_a_flush() {
        let needs_flush = |burst: &Burst| burst.release(set(&[1, 1])).needs_flush;
        let mut burst = burst();
        burst.count(WRITE, true, true, 0);
        assert!(!needs_flush(&burst));
        burst.count(WRITE, false, true, 0);
        assert!(needs_flush(&burst));
        burst.count(BurstChange::Flush, false, false, burst.unstable());
        assert!(needs_flush(&burst), "a copy failed the flush");
        burst.count(BurstChange::Flush, false, true, burst.unstable());
        assert!(!needs_flush(&burst));
    }

    #[test]
    fn a_copy_lost_after_a_change_is_accused_and_one_lost_before_is_not() {
        let mut burst = burst();
        assert!(burst.release(set(&[1, 0])).lost.is_empty());
        burst.set_good(set(&[1, 1]));
        let mut release = burst.release(set(&[1, 0]));
        assert_eq!((release.clear, release.lost), (set(&[1, 0]), set(&[0, 1])));
        assert!(!release.leaves_mark());
        release.set_flushed(set(&[0, 0]));
        assert!(release.lost == set(&[1, 1]) && release.leaves_mark());
    }

    #[test]
    fn the_mark_stays_where_only_stale_copies_are_left_or_an_outcome_is_unknown() {
        let mut burst = burst();
        burst.set_good(set(&[0, 1]));
        assert!(burst.release(set(&[1, 0])).leaves_mark());
        assert!(!burst.release(set(&[1, 1])).leaves_mark());
        burst.leave_to_heal();
        assert!(burst.release(set(&[1, 1])).leaves_mark());
    }
}
