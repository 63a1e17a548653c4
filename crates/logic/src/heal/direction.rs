//! Which children are sources and which are sinks (`afr_selfheal_find_direction`).

use mortar_types::{ChildSet, SubvolMap};

use crate::heal::Matrix;
use crate::replicate::changelog::Slot;

/// What the changelogs say by themselves. Each kind's `decide` refines it with what the copies look like.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Direction {
    /// Locked children that no trustworthy witness accuses. Empty: split-brain.
    pub sources: ChildSet,
    /// Children accused by a source that does not accuse itself.
    pub sinks: ChildSet,
    /// How many operations with unknown outcome each child saw; breaks ties between sources.
    pub witness: SubvolMap<u64>,
    /// Some child accuses some child; otherwise only dirty marks can be standing.
    pub pending: bool,
    /// Locked children that have missed no acknowledged change, even if some copy accuses them. Without a quorum,
    /// only a tentative accusation in a split-brain shows that.
    pub acknowledged: ChildSet,
}

impl Direction {
    pub fn has_witness(&self) -> bool {
        self.witness.iter().any(|(_, count)| *count != 0)
    }
}

/// Reads sources and sinks out of the matrix. `locked`: the children that take part. Nothing is known of the others, and
/// each may accuse any copy. `quorum`: the number of children whose agreement an acknowledged write needed, when the
/// volume has a client quorum.
pub fn find_direction(slot: Slot, matrix: &Matrix, locked: ChildSet, quorum: Option<usize>) -> Direction {
    let self_accused = matrix.self_accused();
    // A change that failed in its post-op left accusations on fewer than a quorum of witnesses. It cannot have been
    // acknowledged, so a copy that misses it is not stale. A witness that accuses itself counts: it may have failed later.
    let away = matrix.len() - locked.len();
    let mut acknowledged =
        locked.filter(|child| quorum.is_some_and(|quorum| matrix.all_accusers(child) + away < quorum));
    let is_cleared = |child| quorum.is_none() || matrix.all_accusers(child) == 0 || acknowledged.contains(child);
    let mut sources = locked.filter(|child| matrix.accusers(child) == 0 && is_cleared(child));
    let honest_sources = sources.minus(self_accused);
    let sinks =
        matrix.children().filter(|accused| honest_sources.iter().any(|source| matrix.count(source, accused) != 0));
    if sources.is_empty() && quorum.is_none() && away == 0 {
        acknowledged = matrix.tentatively_accused();
    }
    if sources.is_empty() && slot != Slot::Entry {
        sources = acknowledged;
    }
    assert!(sources.and(sinks).is_empty(), "no copy is both source and sink");
    Direction { sources, sinks, witness: witnesses(matrix, self_accused), pending: matrix.is_pending(), acknowledged }
}

fn witnesses(matrix: &Matrix, self_accused: ChildSet) -> SubvolMap<u64> {
    let others = |child| {
        let others = matrix.children().minus(ChildSet::only(child));
        others.iter().map(|other| u64::from(matrix.count(child, other))).sum::<u64>()
    };
    let somebody_accuses_another = matrix.children().iter().any(|child| others(child) != 0);
    SubvolMap::from_fn(matrix.len(), |child| {
        let mut seen = u64::from(matrix.dirty(child));
        if self_accused.contains(child) {
            let of_others = others(child);
            seen += of_others;
            if !somebody_accuses_another || of_others != 0 {
                seen += u64::from(matrix.count(child, child));
            }
        }
        seen
    })
}

#[cfg(test)]
mod tests {
    use mortar_types::SubvolId;

    use super::*;

    fn set(children: &[usize]) -> ChildSet {
        children.iter().copied().map(SubvolId).collect()
    }

    fn check(matrix: &Matrix) -> (ChildSet, ChildSet) {
        let direction = find_direction(Slot::Data, matrix, matrix.children(), None);
        (direction.sources, direction.sinks)
    }

    #[test]
    fn a_clean_matrix_has_only_sources() {
        assert_eq!(check(&Matrix::from_rows(&[&[0, 0], &[0, 0]], &[0, 0])), (set(&[0, 1]), set(&[])));
    }

    #[test]
    fn the_accused_is_a_sink() {
        assert_eq!(check(&Matrix::from_rows(&[&[0, 2], &[0, 0]], &[0, 0])), (set(&[0]), set(&[1])));
    }

    #[test]
    fn mutual_accusation_leaves_no_source() {
        assert_eq!(check(&Matrix::from_rows(&[&[0, 2], &[1, 0]], &[0, 0])), (set(&[]), set(&[])));
    }

    #[test]
    fn a_tentative_accusation_yields_only_to_one_in_return() {
        use crate::replicate::changelog::TENTATIVE;
        let sources = |by_first, by_second| {
            let matrix = Matrix::from_rows(&[&[0, by_first], &[by_second, 0]], &[0, 0]);
            find_direction(Slot::Data, &matrix, matrix.children(), None)
                .sources
                .iter()
                .map(|id| id.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(sources(TENTATIVE, 0), [0]);
        assert_eq!(sources(TENTATIVE, 1), [1]);
        assert!(sources(TENTATIVE + 1, 1).is_empty() && sources(1, 1).is_empty());
    }

    #[test]
    fn who_accuses_itself_is_no_witness_against_others() {
        let matrix = Matrix::from_rows(&[&[0, 1], &[3, 1]], &[0, 0]);
        assert_eq!(check(&matrix), (set(&[0]), set(&[1])));
    }

    #[test]
    fn with_a_copy_away_the_word_of_one_that_accuses_itself_counts() {
        // Child 1 has missed what 0 and 2 acknowledged; later a write failed on 2.
        let away = Matrix::from_rows(&[&[0, 0, 0], &[0, 0, 4], &[0, 12, 1]], &[0, 0, 0]);
        assert_eq!(find_direction(Slot::Data, &away, set(&[1, 2]), Some(2)).sources, set(&[]));
        let back = Matrix::from_rows(&[&[0, 12, 4], &[0, 0, 4], &[0, 12, 1]], &[0, 0, 0]);
        assert_eq!(find_direction(Slot::Data, &back, back.children(), Some(2)).sources, set(&[0]));
    }

    #[test]
    fn dirty_marks_count_as_witness_only() {
        let matrix = Matrix::from_rows(&[&[0, 0], &[0, 0]], &[0, 1]);
        let direction = find_direction(Slot::Data, &matrix, matrix.children(), None);
        assert_eq!((direction.sources, direction.sinks), (set(&[0, 1]), set(&[])));
        assert_eq!(direction.witness, vec![0, 1].into());
        assert!(!direction.pending);
    }

    #[test]
    fn a_self_accusation_counts_when_nobody_accuses_another() {
        let alone = Matrix::from_rows(&[&[2, 0], &[0, 0]], &[0, 0]);
        assert_eq!(find_direction(Slot::Data, &alone, alone.children(), None).witness, vec![2, 0].into());
        let beside = Matrix::from_rows(&[&[2, 0, 0], &[0, 0, 1], &[0, 0, 0]], &[0, 0, 0]);
        assert_eq!(find_direction(Slot::Data, &beside, beside.children(), None).witness, vec![0, 0, 0].into());
    }

    #[test]
    fn with_quorum_accusations_of_a_minority_do_not_unseat_a_source() {
        // Every child is accused, child 0 by two, 1 and 2 by one.
        let matrix = Matrix::from_rows(&[&[0, 1, 0], &[1, 0, 1], &[1, 0, 0]], &[0, 0, 0]);
        let all = matrix.children();
        assert_eq!(find_direction(Slot::Data, &matrix, all, None).sources, set(&[]));
        assert_eq!(find_direction(Slot::Data, &matrix, all, Some(2)).sources, set(&[1, 2]));
        assert_eq!(find_direction(Slot::Entry, &matrix, all, Some(2)).sources, set(&[]));
    }

    #[test]
    fn an_unlocked_child_is_no_source() {
        let matrix = Matrix::from_rows(&[&[0, 0], &[0, 0]], &[0, 0]);
        assert_eq!(find_direction(Slot::Data, &matrix, set(&[1]), None).sources, set(&[1]));
    }

    #[test]
    fn who_is_away_may_be_one_more_accuser() {
        // With all there, one accusation of three is not from an acknowledged change.
        let matrix = Matrix::from_rows(&[&[0, 1, 0], &[1, 0, 0], &[0, 0, 0]], &[0, 0, 0]);
        assert_eq!(find_direction(Slot::Data, &matrix, set(&[0, 1]), Some(2)).sources, set(&[]));
        assert_eq!(find_direction(Slot::Data, &matrix, matrix.children(), Some(2)).sources, set(&[2]));
    }
}
