//! The changelog xattrs of one inode on all children, as numbers: how many changes each copy accuses each other one of
//! having missed.

use mortar_types::{ChildSet, SubvolId, SubvolMap};

use crate::replicate::changelog::{Counters, Slot, TENTATIVE};

/// The three things a replica can have missed, in the order in which they are healed: metadata before data, so that a new
/// file is not readable by others before it has its owner and mode.
pub const SLOTS: [Slot; 3] = [Slot::Metadata, Slot::Data, Slot::Entry];

/// The counters of one kind: `count(i, j)` operations that child `i` saw and `j` missed, and the dirty marks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Matrix {
    counts: SubvolMap<SubvolMap<u32>>,
    dirty: SubvolMap<u32>,
}

impl Matrix {
    /// From what every child said; `None` for one that did not answer, whose row is zero.
    pub fn new(slot: Slot, answers: &SubvolMap<Option<Counters>>) -> Self {
        let count =
            |answer: Option<&Counters>, against| answer.map_or(0, |counters| counters.pending[against].get(slot));
        Self {
            counts: answers.map(|_, answer| SubvolMap::from_fn(answers.len(), |child| count(answer.as_ref(), child))),
            dirty: answers.map(|_, answer| answer.as_ref().map_or(0, |counters| counters.dirty.get(slot))),
        }
    }

    /// From bare numbers: rows of counts, then the dirty marks.
    pub fn from_rows(counts: &[&[u32]], dirty: &[u32]) -> Self {
        Self {
            counts: counts.iter().map(|row| row.to_vec().into()).collect::<Vec<_>>().into(),
            dirty: dirty.to_vec().into(),
        }
    }

    pub fn count(&self, witness: SubvolId, accused: SubvolId) -> u32 {
        self.counts[witness][accused]
    }

    pub fn dirty(&self, child: SubvolId) -> u32 {
        self.dirty[child]
    }

    pub fn len(&self) -> usize {
        self.dirty.len()
    }

    pub fn is_empty(&self) -> bool {
        self.dirty.is_empty()
    }

    pub fn children(&self) -> ChildSet {
        ChildSet::all(self.len())
    }

    /// Whether any child accuses any child.
    pub fn is_pending(&self) -> bool {
        self.children().iter().any(|witness| self.accuses_any(witness))
    }

    pub fn dirty_max(&self) -> u32 {
        self.dirty.iter().map(|(_, count)| *count).max().unwrap_or(0)
    }

    /// Nothing pending and nothing dirty.
    pub fn is_clean(&self) -> bool {
        !self.is_pending() && self.dirty_max() == 0
    }

    /// Whether a heal among `there` has anything to do. Accusations of absent copies are no work, if all of `there` have
    /// them. Otherwise the missing ones must be added, because any copy may be the only one left when the absent one is
    /// back.
    pub fn asks_for_heal(&self, there: ChildSet) -> bool {
        let among = |witness| there.iter().any(|accused| self.count(witness, accused) != 0);
        let is_shared = |accused| {
            let accusers = there.filter(|witness| self.count(witness, accused) != 0);
            accusers.is_empty() || accusers == there
        };
        there.iter().any(|witness| self.dirty(witness) != 0 || among(witness))
            || !self.children().minus(there).iter().all(is_shared)
    }

    pub fn accuses_any(&self, witness: SubvolId) -> bool {
        self.counts[witness].iter().any(|(_, count)| *count != 0)
    }

    /// The children that accuse themselves: they saw an operation fail on their own side.
    pub fn self_accused(&self) -> ChildSet {
        self.children().filter(|child| self.count(child, child) != 0)
    }

    /// How many children accuse `accused`. One that accuses itself is no witness against others.
    pub fn accusers(&self, accused: SubvolId) -> usize {
        let trusted = self.children().minus(self.self_accused());
        trusted.filter(|witness| self.count(witness, accused) != 0).len()
    }

    /// How many other children accuse `accused`, whether they accuse themselves or not.
    pub fn all_accusers(&self, accused: SubvolId) -> usize {
        self.children().filter(|witness| witness != accused && self.count(witness, accused) != 0).len()
    }

    /// The children that are accused, but only [tentatively](TENTATIVE).
    pub fn tentatively_accused(&self) -> ChildSet {
        let is_accused = |child| self.all_accusers(child) != 0;
        let counts = |child| self.counts.iter().map(move |(_, row)| row[child]);
        self.children().filter(|child| is_accused(child) && counts(child).all(|count| matches!(count, 0 | TENTATIVE)))
    }

    /// The children that a quorum accuses. Every acknowledged change is recorded on a quorum, so the others have missed none.
    pub fn outvoted(&self, quorum: Option<usize>) -> ChildSet {
        self.children().filter(|child| quorum.is_some_and(|quorum| self.all_accusers(child) >= quorum))
    }

    /// Adds the correction that [`crate::heal::undo`] computed, as a brick's xattrop does (wrapping 32-bit addition).
    pub fn apply(&mut self, child: SubvolId, correction: &crate::heal::Correction) {
        for (against, delta) in correction.pending.iter() {
            let count = &mut self.counts[child][against];
            *count = count.wrapping_add_signed(*delta);
        }
        self.dirty[child] = self.dirty[child].wrapping_add_signed(correction.dirty);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicate::changelog::Changelog;

    #[test]
    fn a_child_without_answer_accuses_nobody() {
        let pending = vec![Changelog::CLEAN, Changelog([0, 3, 0])].into();
        let counters = Counters { pending, dirty: Changelog([0, 1, 0]) };
        let matrix = Matrix::new(Slot::Metadata, &vec![Some(counters), None].into());
        assert_eq!(matrix, Matrix::from_rows(&[&[0, 3], &[0, 0]], &[1, 0]));
    }

    #[test]
    fn an_accusation_of_who_is_away_asks_for_a_heal_only_until_all_share_it() {
        let there: ChildSet = [SubvolId(0), SubvolId(1)].into_iter().collect();
        let check = |rows: &[&[u32]; 3], dirty, asks| {
            let matrix = Matrix::from_rows(rows, &[dirty, 0, 0]);
            assert_eq!(matrix.asks_for_heal(there), asks, "{matrix:?}");
        };
        check(&[&[0, 0, 0], &[0, 0, 0], &[0, 0, 0]], 0, false);
        check(&[&[0, 0, 4], &[0, 0, 1], &[0, 0, 0]], 0, false);
        check(&[&[0, 0, 4], &[0, 0, 0], &[0, 0, 0]], 0, true);
        check(&[&[0, 1, 0], &[0, 0, 0], &[0, 0, 0]], 0, true);
        check(&[&[0, 0, 0], &[0, 0, 0], &[0, 0, 0]], 1, true);
    }
}
