//! Data heal: from which copy to which (`__afr_selfheal_data_finalize_source`).

use mortar_types::{ChildSet, SubvolId, SubvolMap, Timespec};

use crate::heal::{Direction, Resolve};

/// The attributes of one copy that the decision depends on.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Copy {
    pub size: u64,
    pub mtime: Timespec,
    pub ctime: Timespec,
    /// An arbiter's copy, or one that a heal has only made. Its size of 0 means nothing, and no copy can be healed from
    /// it.
    pub lacks_contents: bool,
}

/// What to do about a file's content.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DataDecision {
    /// Every copy is a good copy: nothing to move, only marks (if any) to take back.
    Clean,
    Heal(DataPlan),
    /// Every copy misses something that another one has.
    SplitBrain,
    /// Only the arbiter has seen everything, and it has no content to give.
    OnlyArbiterIsGood,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DataPlan {
    pub source: SubvolId,
    /// All good copies, the source among them.
    pub sources: ChildSet,
    pub sinks: ChildSet,
    /// A split-brain was settled by rule or by a person: the sinks' accusations must be dropped first, or the next look
    /// would find the split-brain again.
    pub resolved_split_brain: bool,
}

/// Decides. `copies` holds what each locked child answered; a child without an answer takes no part.
pub fn decide(
    direction: &Direction,
    locked: ChildSet,
    copies: &SubvolMap<Option<Copy>>,
    resolve: Resolve,
) -> DataDecision {
    let locked = locked.filter(|child| copies[child].is_some());
    let copy = |child: SubvolId| copies[child].unwrap_or_default();
    let accused = direction.sinks.and(locked);
    let mut sources = direction.sources.and(locked);
    // A copy that does not answer may have contents that all answering copies have missed.
    let is_empty_everywhere = copies.iter().all(|(_, copy)| copy.is_some_and(|copy| copy.size == 0));
    if sources.is_empty() || accused == locked {
        return settle(locked, is_empty_everywhere, &copy, resolve);
    }
    let mut with_content = sources.filter(|child| !copy(child).lacks_contents);
    if with_content.is_empty() {
        // The arbiter has seen everything. It knows which copies have the contents of what was acknowledged.
        with_content = direction.acknowledged.and(locked).filter(|child| !copy(child).lacks_contents);
        sources = sources.or(with_content);
    }
    let Some(first) = with_content.first() else {
        // Empty files need no contents, so the arbiter can be the source.
        return match sources.first() {
            Some(source) if is_empty_everywhere => plan(source, sources, locked, false),
            _ => DataDecision::OnlyArbiterIsGood,
        };
    };
    let same_size = with_content.iter().all(|child| copy(child).size == copy(first).size);
    if !same_size || direction.has_witness() {
        // Choose by size first, then by the number of operations seen, then by the newest ctime.
        let largest = with_content.with_max(|child| copy(child).size);
        let best_informed = largest.with_max(|child| direction.witness[child]);
        let newest = best_informed.with_max(|child| copy(child).ctime);
        sources = newest.first().map_or(ChildSet::NONE, ChildSet::only);
    }
    let source = sources.filter(|child| !copy(child).lacks_contents).first().unwrap_or(first);
    assert!(
        !accused.contains(source) || direction.sources.and(locked).iter().all(|child| copy(child).lacks_contents),
        "an accused copy is the source only when no unaccused copy has contents"
    );
    assert!(!copy(source).lacks_contents, "contents are never taken from an arbiter");
    plan(source, sources, locked, false)
}

fn plan(source: SubvolId, sources: ChildSet, locked: ChildSet, resolved_split_brain: bool) -> DataDecision {
    assert!(sources.contains(source) && locked.contains(source), "the source is a good copy that is locked");
    let sinks = locked.minus(sources);
    if sinks.is_empty() {
        return DataDecision::Clean;
    }
    DataDecision::Heal(DataPlan { source, sources, sinks, resolved_split_brain })
}

fn settle(
    locked: ChildSet,
    is_empty_everywhere: bool,
    copy: &dyn Fn(SubvolId) -> Copy,
    resolve: Resolve,
) -> DataDecision {
    let with_content = locked.filter(|child| !copy(child).lacks_contents);
    let winner = if is_empty_everywhere { locked.first() } else { resolve.winner(with_content, copy) };
    match winner {
        Some(source) => plan(source, ChildSet::only(source), locked, true),
        None => DataDecision::SplitBrain,
    }
}

impl Resolve {
    /// The copy that wins by this rule, `None` when it settles nothing (`afr_sh_fav_by_*`).
    pub fn winner(self, candidates: ChildSet, copy: &dyn Fn(SubvolId) -> Copy) -> Option<SubvolId> {
        match self {
            Self::Leave => None,
            Self::Size => {
                let largest = candidates.with_max(|child| copy(child).size);
                (largest.len() == 1).then(|| largest.first()).flatten()
            }
            Self::Ctime => candidates.with_max(|child| copy(child).ctime).first(),
            Self::Mtime => candidates.with_max(|child| copy(child).mtime).first(),
            Self::Majority => {
                let look = |child| (copy(child).size, copy(child).mtime);
                let alike = |child| candidates.filter(|other| look(other) == look(child)).len();
                candidates.filter(|child| alike(child) * 2 > candidates.len()).first()
            }
            Self::Child(child) => candidates.contains(child).then_some(child),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::heal::{Matrix, find_direction};
    use crate::replicate::changelog::Slot;

    fn of_size(size: u64) -> Option<Copy> {
        Some(Copy { size, ..Copy::default() })
    }

    fn arbiter() -> Option<Copy> {
        Some(Copy { lacks_contents: true, ..Copy::default() })
    }

    fn set(children: &[usize]) -> ChildSet {
        children.iter().copied().map(SubvolId).collect()
    }

    fn check(matrix: &Matrix, copies: &[Option<Copy>], resolve: Resolve) -> DataDecision {
        check_with(None, matrix, copies, resolve)
    }

    fn check_with(quorum: Option<usize>, matrix: &Matrix, copies: &[Option<Copy>], resolve: Resolve) -> DataDecision {
        let direction = find_direction(Slot::Data, matrix, matrix.children(), quorum);
        decide(&direction, matrix.children(), &copies.to_vec().into(), resolve)
    }

    fn heal(source: usize, sources: &[usize], sinks: &[usize]) -> DataDecision {
        DataDecision::Heal(DataPlan {
            source: SubvolId(source),
            sources: set(sources),
            sinks: set(sinks),
            resolved_split_brain: false,
        })
    }

    fn mutual() -> Matrix {
        Matrix::from_rows(&[&[0, 1], &[1, 0]], &[0, 0])
    }

    #[test]
    fn clean_and_equal_heals_nothing() {
        let matrix = Matrix::from_rows(&[&[0, 0], &[0, 0]], &[0, 0]);
        assert_eq!(check(&matrix, &[of_size(5), of_size(5)], Resolve::Leave), DataDecision::Clean);
    }

    #[test]
    fn the_accused_is_healed_whatever_its_size() {
        let matrix = Matrix::from_rows(&[&[0, 0], &[1, 0]], &[0, 0]);
        assert_eq!(check(&matrix, &[of_size(9), of_size(5)], Resolve::Leave), heal(1, &[1], &[0]));
    }

    #[test]
    fn a_standing_dirty_mark_heals_from_the_largest() {
        let matrix = Matrix::from_rows(&[&[0, 0], &[0, 0]], &[1, 1]);
        assert_eq!(check(&matrix, &[of_size(4), of_size(8)], Resolve::Leave), heal(1, &[1], &[0]));
    }

    #[test]
    fn dirty_and_equal_sizes_heal_from_the_newest() {
        let matrix = Matrix::from_rows(&[&[0, 0], &[0, 0]], &[1, 1]);
        let newer = Some(Copy { size: 4, ctime: Timespec::new(9, 0), ..Copy::default() });
        assert_eq!(check(&matrix, &[of_size(4), newer], Resolve::Leave), heal(1, &[1], &[0]));
    }

    #[test]
    fn who_saw_more_wins_before_the_newer_one() {
        let matrix = Matrix::from_rows(&[&[0, 0], &[0, 0]], &[2, 1]);
        let newer = Some(Copy { size: 4, ctime: Timespec::new(9, 0), ..Copy::default() });
        assert_eq!(check(&matrix, &[of_size(4), newer], Resolve::Leave), heal(0, &[0], &[1]));
    }

    #[test]
    fn an_empty_arbiter_does_not_make_sizes_differ() {
        let matrix = Matrix::from_rows(&[&[0, 2, 0], &[0, 0, 0], &[0, 2, 0]], &[0, 0, 0]);
        let copies = [of_size(8), of_size(4), arbiter()];
        assert_eq!(check(&matrix, &copies, Resolve::Leave), heal(0, &[0, 2], &[1]));
    }

    #[test]
    fn an_arbiter_alone_cannot_heal_content() {
        let matrix = Matrix::from_rows(&[&[0, 0, 0], &[0, 0, 0], &[1, 1, 0]], &[0, 0, 0]);
        let copies = [of_size(8), of_size(4), arbiter()];
        assert_eq!(check(&matrix, &copies, Resolve::Leave), DataDecision::OnlyArbiterIsGood);
    }

    /// A client that could reach only the second copy accused the first one there, which no quorum has confirmed.
    #[test]
    fn with_quorum_an_arbiter_tells_which_contents_were_acknowledged() {
        let copies = [of_size(8), of_size(8), arbiter()];
        let matrix = Matrix::from_rows(&[&[0, 1, 0], &[1, 0, 0], &[0, 1, 0]], &[0, 0, 0]);
        assert_eq!(check_with(Some(2), &matrix, &copies, Resolve::Leave), heal(0, &[0, 2], &[1]));
        let both = Matrix::from_rows(&[&[0, 1, 0], &[1, 0, 0], &[1, 1, 0]], &[0, 0, 0]);
        assert_eq!(check_with(Some(2), &both, &copies, Resolve::Leave), DataDecision::OnlyArbiterIsGood);
    }

    #[test]
    fn an_arbiter_cannot_tell_that_a_file_is_empty_while_a_copy_is_away() {
        let matrix = Matrix::from_rows(&[&[0, 0, 0], &[0, 0, 0], &[2, 0, 0]], &[0, 0, 0]);
        assert_eq!(check(&matrix, &[of_size(0), None, arbiter()], Resolve::Leave), DataDecision::OnlyArbiterIsGood);
        let mutual = Matrix::from_rows(&[&[0, 0, 1], &[0, 0, 0], &[1, 0, 0]], &[0, 0, 0]);
        assert_eq!(check(&mutual, &[of_size(0), None, arbiter()], Resolve::Leave), DataDecision::SplitBrain);
        assert_eq!(check(&matrix, &[of_size(0), of_size(0), arbiter()], Resolve::Leave), heal(1, &[1, 2], &[0]));
    }

    #[test]
    fn split_brain_is_left_alone() {
        assert_eq!(check(&mutual(), &[of_size(1), of_size(2)], Resolve::Leave), DataDecision::SplitBrain);
    }

    #[test]
    fn split_brain_of_empty_files_is_none() {
        let decision = check(&mutual(), &[of_size(0), of_size(0)], Resolve::Leave);
        assert!(matches!(
            decision,
            DataDecision::Heal(DataPlan { source: SubvolId(0), resolved_split_brain: true, .. })
        ));
    }

    #[test]
    fn a_policy_settles_split_brain_except_on_a_tie() {
        let decision = check(&mutual(), &[of_size(1), of_size(2)], Resolve::Size);
        assert!(matches!(
            decision,
            DataDecision::Heal(DataPlan { source: SubvolId(1), resolved_split_brain: true, .. })
        ));
        assert_eq!(check(&mutual(), &[of_size(2), of_size(2)], Resolve::Size), DataDecision::SplitBrain);
        assert_eq!(check(&mutual(), &[of_size(1), of_size(2)], Resolve::Majority), DataDecision::SplitBrain);
    }
}
