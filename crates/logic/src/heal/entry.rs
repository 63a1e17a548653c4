//! Entry heal of a directory: which copies' names count (`__afr_selfheal_entry_finalize_source`).

use mortar_types::{ChildSet, SubvolId};

use crate::heal::{Direction, Matrix};

/// What to do about a directory's names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryDecision {
    Clean,
    /// The sources' names are right: sinks delete the names that the sources lack, and create those that they have.
    Follow {
        source: SubvolId,
        sources: ChildSet,
        sinks: ChildSet,
    },
    /// Conservative merge: no copy can be trusted to have seen every deletion, so nothing is deleted, and every name
    /// that exists on one copy is created on all.
    Merge {
        children: ChildSet,
        /// Copies that have every acknowledged change. Where they contradict each other, a change was left half-way and
        /// never acknowledged. None in a split-brain.
        right: ChildSet,
    },
}

impl EntryDecision {
    /// Whether all of `children` take part and none has missed an acknowledged change. Then they can differ only after
    /// a power cut of all, or after a change that was left half-way.
    pub fn is_among_equals(&self, children: ChildSet) -> bool {
        *self == Self::Merge { children, right: children }
    }
}

pub fn decide(direction: &Direction, locked: ChildSet) -> EntryDecision {
    let accused = direction.sinks.and(locked);
    let sources = direction.sources.and(locked);
    if sources.is_empty() || accused == locked {
        return EntryDecision::Merge { children: locked, right: direction.acknowledged };
    }
    if direction.has_witness() {
        // Every unaccused copy has every acknowledged change, and an accused one may hold names that were removed. AFR
        // merges here, which brings those names back. A change with unknown outcome may be kept or dropped, so the
        // source with the fewest such changes decides for all.
        let least = sources.iter().min_by_key(|source| direction.witness[*source]);
        return match least.filter(|_| direction.pending && !accused.is_empty()) {
            Some(source) => {
                let sources = ChildSet::only(source);
                EntryDecision::Follow { source, sources, sinks: locked.minus(sources) }
            }
            None => EntryDecision::Merge { children: locked, right: sources },
        };
    }
    let sinks = locked.minus(sources);
    if accused.is_empty() && sinks.len() > 1 {
        // Only the others accuse each other. Each may have names that the source has never seen.
        return EntryDecision::Merge { children: locked, right: sources };
    }
    match sources.first() {
        Some(source) if !sinks.is_empty() => EntryDecision::Follow { source, sources, sinks },
        _ => EntryDecision::Clean,
    }
}

/// The copies of a directory that lack only names which were never synced: no client accuses them, and a dirty mark shows
/// a crash or an interrupted change. Without such a mark, names may have been removed from a brick by hand.
pub fn lacking_only_unsynced(entry: &Matrix, data: &Matrix) -> ChildSet {
    let is_marked = entry.dirty_max() != 0 || data.dirty_max() != 0;
    let is_unaccused = |child| entry.all_accusers(child) == 0 && data.all_accusers(child) == 0;
    entry.children().filter(|child| is_marked && is_unaccused(child)).or(entry.tentatively_accused())
}

/// Whether the directory needs a walk of all its names: on a directory, a data counter says that it was new for the accused
/// brick, so the index of changed names does not cover it.
pub fn needs_full_crawl(data: &Matrix) -> bool {
    data.is_pending()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::heal::find_direction;
    use crate::replicate::changelog::Slot;

    fn check(matrix: &Matrix) -> EntryDecision {
        decide(&find_direction(Slot::Entry, matrix, matrix.children(), None), matrix.children())
    }

    #[test]
    fn names_follow_the_unaccused() {
        let matrix = Matrix::from_rows(&[&[0, 4], &[0, 0]], &[0, 0]);
        assert_eq!(
            check(&matrix),
            EntryDecision::Follow {
                source: SubvolId(0),
                sources: ChildSet::only(SubvolId(0)),
                sinks: ChildSet::only(SubvolId(1)),
            }
        );
    }

    #[test]
    fn mutual_accusation_and_dirty_marks_merge() {
        let merge = |right| EntryDecision::Merge { children: ChildSet::all(2), right };
        assert_eq!(check(&Matrix::from_rows(&[&[0, 1], &[1, 0]], &[0, 0])), merge(ChildSet::NONE));
        assert_eq!(check(&Matrix::from_rows(&[&[0, 0], &[0, 0]], &[1, 0])), merge(ChildSet::all(2)));
    }

    #[test]
    fn of_three_that_are_accused_the_one_that_only_a_minority_accuses_is_right() {
        let matrix = Matrix::from_rows(&[&[0, 1, 1], &[0, 0, 1], &[1, 1, 0]], &[0, 0, 0]);
        let direction = find_direction(Slot::Entry, &matrix, matrix.children(), Some(2));
        let right = ChildSet::only(SubvolId(0));
        assert_eq!(decide(&direction, matrix.children()), EntryDecision::Merge { children: matrix.children(), right });
    }

    #[test]
    fn a_copy_that_accuses_nobody_removes_no_names_from_two_that_accuse_each_other() {
        let matrix = Matrix::from_rows(&[&[0, 0, 1], &[0, 0, 0], &[1, 0, 0]], &[0, 0, 0]);
        let right = ChildSet::only(SubvolId(1));
        assert_eq!(check(&matrix), EntryDecision::Merge { children: matrix.children(), right });
    }

    #[test]
    fn a_doubtful_source_still_counts_more_than_an_accused_copy() {
        let follow = |source, sinks: &[usize]| EntryDecision::Follow {
            source: SubvolId(source),
            sources: ChildSet::only(SubvolId(source)),
            sinks: sinks.iter().copied().map(SubvolId).collect(),
        };
        assert_eq!(check(&Matrix::from_rows(&[&[0, 1], &[0, 0]], &[1, 0])), follow(0, &[1]));
        assert_eq!(check(&Matrix::from_rows(&[&[0, 1], &[0, 0]], &[0, 1])), follow(0, &[1]));
        let three = Matrix::from_rows(&[&[0, 1, 0], &[0, 0, 0], &[0, 1, 0]], &[1, 0, 0]);
        assert_eq!(check(&three), follow(2, &[0, 1]));
    }

    #[test]
    fn a_clean_directory_is_left_alone() {
        assert_eq!(check(&Matrix::from_rows(&[&[0, 0], &[0, 0]], &[0, 0])), EntryDecision::Clean);
    }
}
