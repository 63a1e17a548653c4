//! Taking back pending marks after a heal (`afr_selfheal_undo_pending`).
//!
//! Exactly what was read when the heal decided is subtracted, never "set to zero": an operation that failed in the meantime
//! added its own mark, and that one must stay.

use mortar_types::{ChildSet, SubvolId, SubvolMap};

use crate::heal::{Direction, Matrix};

/// What to add to one child's counters, in xattrop's ADD_ARRAY.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Correction {
    pub pending: SubvolMap<i32>,
    pub dirty: i32,
}

impl Correction {
    pub fn is_zero(&self) -> bool {
        self.dirty == 0 && self.pending.iter().all(|(_, delta)| *delta == 0)
    }
}

/// The corrections after a heal that left `good` children right (sources and healed sinks) and `failed` ones wrong.
/// Children in neither set are left as they are: nothing is known about them. `None`: do not touch this child.
pub fn undo(read: &Matrix, good: ChildSet, failed: ChildSet) -> SubvolMap<Option<Correction>> {
    let delta = |child: SubvolId, against: SubvolId| {
        let count = read.count(child, against);
        if good.contains(against) {
            // Counters are 32 bits of two's complement on the brick; the negation of u32 wraps the same way.
            count.wrapping_neg() as i32
        } else if failed.contains(against) && count == 0 {
            // A child that this heal made good must accuse too, or it would look as stale as the failed one.
            1
        } else {
            0
        }
    };
    SubvolMap::from_fn(read.len(), |child| {
        good.contains(child).then(|| Correction {
            pending: SubvolMap::from_fn(read.len(), |against| delta(child, against)),
            dirty: read.dirty(child).wrapping_neg() as i32,
        })
    })
}

/// As [`undo`], for a heal among `there`. Accusations of absent copies stay, and all good copies get them. Otherwise a
/// healed copy would look as stale as the absent one when only these two are left.
///
/// A dirty mark stands for a change that only some copies may have. The heal has made the present copies equal. The
/// absent ones are accused, because nothing else would record that they may differ.
pub fn undo_among(read: &Matrix, there: ChildSet, good: ChildSet, failed: ChildSet) -> SubvolMap<Option<Correction>> {
    let away = read.children().minus(there);
    let is_doubtful = there.iter().any(|child| read.dirty(child) != 0);
    let accused = away.filter(|child| is_doubtful || good.iter().any(|witness| read.count(witness, child) != 0));
    undo(read, good.and(there), failed.or(accused))
}

/// The corrections that accuse `short` copies before a heal extends them to the source's size. Without a mark only
/// their size shows that they lack data, and after the extension readers would take the zeros for contents. All of
/// `witnesses` accuse them by `count`, so that every quorum sees the accusation.
///
/// Clients may use a copy alone that is accused only tentatively. So a copy's accusation of itself is never tentative.
pub fn accuse_short(read: &Matrix, witnesses: ChildSet, short: ChildSet, count: u32) -> SubvolMap<Option<Correction>> {
    let usable = short.filter(|child| read.accusers(child) == 0).or(short.and(read.tentatively_accused()));
    SubvolMap::from_fn(read.len(), |child| {
        let delta = |against| match (usable[against], read.count(child, against)) {
            (true, _) if against == child => 1,
            (true, 0) => count.cast_signed(),
            _ => 0,
        };
        let correction = Correction { pending: SubvolMap::from_fn(read.len(), delta), dirty: 0 };
        (witnesses[child] && !correction.is_zero()).then_some(correction)
    })
}

/// The corrections that drop what stale copies hold against one that was healed while they were away. Until then the
/// two accuse each other, and clients depend on the source alone. `whole`: the copies that have the source's size.
///
/// A dirty mark takes the place of the accusation, so that an interrupted heal still compares all copies.
pub fn drop_outdated(read: &Matrix, direction: &Direction, whole: ChildSet) -> SubvolMap<Option<Correction>> {
    let is_certain = direction.sources.iter().all(|source| direction.witness[source] == 0);
    let healed = direction.acknowledged.and(whole).minus(direction.sinks);
    SubvolMap::from_fn(read.len(), |child| {
        let outdated = healed.filter(|against| is_certain && direction.sinks[child] && read.count(child, against) != 0);
        let delta = |against| if outdated[against] { read.count(child, against).wrapping_neg() as i32 } else { 0 };
        (!outdated.is_empty()).then(|| Correction { pending: SubvolMap::from_fn(read.len(), delta), dirty: 1 })
    })
}

/// The corrections that drop what `losers` hold against others, before a settled split-brain is healed: the winner's
/// accusations stand, so that an interrupted heal goes on in the same direction.
pub fn drop_accusations(read: &Matrix, winner: SubvolId, losers: ChildSet) -> SubvolMap<Option<Correction>> {
    assert!(!losers.contains(winner), "the winner of a split-brain is not among its losers");
    SubvolMap::from_fn(read.len(), |child| {
        if child == winner {
            let accuse = |against| if losers.contains(against) && read.count(child, against) == 0 { 1 } else { 0 };
            return Some(Correction { pending: SubvolMap::from_fn(read.len(), accuse), dirty: 0 });
        }
        losers.contains(child).then(|| Correction {
            pending: SubvolMap::from_fn(read.len(), |against| {
                if against == child { 0 } else { read.count(child, against).wrapping_neg() as i32 }
            }),
            dirty: 0,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::heal::direction::find_direction;
    use crate::replicate::changelog::Slot;

    fn applied(mut matrix: Matrix, corrections: &SubvolMap<Option<Correction>>) -> Matrix {
        for (child, correction) in corrections.iter() {
            if let Some(correction) = correction {
                matrix.apply(child, correction);
            }
        }
        matrix
    }

    #[test]
    fn a_complete_heal_leaves_a_clean_matrix() {
        let matrix = Matrix::from_rows(&[&[0, 5], &[0, 1]], &[1, 0]);
        let corrections = undo(&matrix, matrix.children(), ChildSet::NONE);
        assert!(applied(matrix, &corrections).is_clean());
    }

    #[test]
    fn marks_made_during_the_heal_stay() {
        let read = Matrix::from_rows(&[&[0, 5], &[0, 0]], &[0, 0]);
        let now = Matrix::from_rows(&[&[0, 7], &[0, 0]], &[0, 0]);
        let corrections = undo(&read, read.children(), ChildSet::NONE);
        assert_eq!(applied(now, &corrections), Matrix::from_rows(&[&[0, 2], &[0, 0]], &[0, 0]));
    }

    #[test]
    fn a_healed_sink_accuses_the_one_that_failed() {
        let read = Matrix::from_rows(&[&[0, 1, 1], &[0, 0, 0], &[0, 0, 0]], &[0, 0, 0]);
        let good = [SubvolId(0), SubvolId(1)].into_iter().collect();
        let corrections = undo(&read, good, ChildSet::only(SubvolId(2)));
        assert_eq!(corrections[SubvolId(2)], None);
        let after = applied(read, &corrections);
        assert_eq!(after, Matrix::from_rows(&[&[0, 0, 1], &[0, 0, 1], &[0, 0, 0]], &[0, 0, 0]));
    }

    #[test]
    fn a_copy_that_was_away_stops_accusing_one_that_was_healed_meanwhile() {
        let is_accused = |of_source: u32, dirty: u32| {
            let read = Matrix::from_rows(&[&[0, 0, 8], &[3, 0, of_source], &[3, 0, 0]], &[0, dirty, 0]);
            let direction = find_direction(Slot::Data, &read, read.children(), Some(2));
            let corrections = drop_outdated(&read, &direction, read.children());
            applied(read, &corrections).count(SubvolId(0), SubvolId(2)) != 0
        };
        assert_eq!([is_accused(0, 0), is_accused(8, 0), is_accused(0, 1)], [false, true, true]);
    }

    #[test]
    fn a_settled_split_brain_points_one_way() {
        let read = Matrix::from_rows(&[&[0, 2], &[3, 0]], &[0, 0]);
        let corrections = drop_accusations(&read, SubvolId(1), ChildSet::only(SubvolId(0)));
        assert_eq!(applied(read, &corrections), Matrix::from_rows(&[&[0, 0], &[3, 0]], &[0, 0]));
    }

    #[test]
    fn who_is_away_stays_accused_and_the_healed_one_accuses_him_too() {
        let there: ChildSet = [SubvolId(0), SubvolId(1)].into_iter().collect();
        let read = Matrix::from_rows(&[&[0, 2, 3], &[0, 0, 0], &[0, 0, 0]], &[1, 0, 0]);
        let corrections = undo_among(&read, there, there, ChildSet::NONE);
        let after = applied(read, &corrections);
        assert_eq!(after, Matrix::from_rows(&[&[0, 0, 3], &[0, 0, 1], &[0, 0, 0]], &[0, 0, 0]));
        assert!(!after.asks_for_heal(there));
    }

    #[test]
    fn who_is_away_may_lack_a_change_that_was_left_half_way() {
        let there: ChildSet = [SubvolId(0), SubvolId(1)].into_iter().collect();
        let read = Matrix::from_rows(&[&[0, 0, 0], &[2, 0, 0], &[0, 0, 0]], &[1, 1, 0]);
        let corrections = undo_among(&read, there, there, ChildSet::NONE);
        assert_eq!(applied(read, &corrections), Matrix::from_rows(&[&[0, 0, 1], &[0, 0, 1], &[0, 0, 0]], &[0, 0, 0]));
    }
}
