//! Which copies know what became of a directory or an inode, when they contradict each other.

use mortar_types::{ChildSet, Errno, SubvolId, SubvolMap};

use super::changelog::{Counters, Slot};
use super::quorum::Quorum;
use super::verdict::Outcome;

/// What one child said of the object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PresenceReport {
    Present(Counters),
    Absent,
    Silent,
}

/// The informed copies: those that have the object and have missed none of its names. If only some copies have the
/// object, the others may have missed its creation, and are then accused on the object itself
/// (`verdict::new_inode_accusations`). `None`: a copy lacks it and is not accused, so the directories above must decide
/// ([`by_directory_above`]).
pub fn find(reports: &SubvolMap<PresenceReport>, quorum: Quorum) -> Option<ChildSet> {
    let (present, absent) = (present(reports), absent(reports));
    if present.is_empty() {
        return Some(absent);
    }
    let is_outvoted = quorum.is_configured() && quorum.is_met(present, reports.len());
    let is_clear = absent == missed_birth(reports) || is_outvoted;
    is_clear.then(|| unaccused(reports, present))
}

/// The copies to believe about an object that some have and others have not, from what all say of a directory above it.
/// Copies that have seen it removed accuse there those that still have it; new and empty copies accuse none. `None`: the
/// copies that lack the object lack this directory, too.
pub fn by_directory_above(reports: &SubvolMap<PresenceReport>, above: &SubvolMap<PresenceReport>) -> Option<ChildSet> {
    let (having, lacking) = (present(reports), absent(reports));
    let witnesses = present(above).and(lacking);
    if witnesses.is_empty() {
        return None;
    }
    let have_seen_it_go = above.iter().any(|(id, report)| match report {
        PresenceReport::Present(counters) if witnesses[id] => {
            having.iter().any(|other| counters.accuses(other, Slot::Entry))
        }
        _ => false,
    });
    Some(unaccused(above, if have_seen_it_go { lacking } else { having }))
}

/// The copies that lack an object and are accused on it: they have missed that it was made. An accusation of contents
/// alone does not count: a write to an open file on a copy that has missed its removal leaves one, too.
pub fn missed_birth(reports: &SubvolMap<PresenceReport>) -> ChildSet {
    let is_accused = |id| [Slot::Metadata, Slot::Entry].iter().any(|slot| is_accused(reports, id, *slot));
    absent(reports).filter(is_accused)
}

/// For each copy that lacks an object and has the directory `above` it: whether it has missed the object's creation.
/// `None` for other copies. `is_parent`: the object's name is in this very directory, whose names a copy knows unless
/// it is accused. For a directory higher up, a copy has missed the object unless the copies that have it are known to
/// have missed a removal.
pub fn missed_below(
    above: &SubvolMap<PresenceReport>,
    reports: &SubvolMap<PresenceReport>,
    is_parent: bool,
) -> SubvolMap<Option<bool>> {
    let having = present(reports);
    let is_removed = having.iter().any(|id| is_accused(above, id, Slot::Entry));
    let witnesses = present(above).and(absent(reports));
    above.map(|id, _| witnesses[id].then(|| is_accused(above, id, Slot::Entry) || !is_parent && !is_removed))
}

fn present(reports: &SubvolMap<PresenceReport>) -> ChildSet {
    reports.select(|_, report| matches!(report, PresenceReport::Present(_)))
}

fn absent(reports: &SubvolMap<PresenceReport>) -> ChildSet {
    reports.select(|_, report| *report == PresenceReport::Absent)
}

/// Whether any copy accuses `id` of having missed a change of this kind.
pub fn is_accused(reports: &SubvolMap<PresenceReport>, id: SubvolId, slot: Slot) -> bool {
    reports.iter().any(|(_, report)| matches!(report, PresenceReport::Present(counters) if counters.accuses(id, slot)))
}

/// Those of `some` that have missed no names.
fn unaccused(reports: &SubvolMap<PresenceReport>, some: ChildSet) -> ChildSet {
    some.filter(|id| !is_accused(reports, id, Slot::Entry))
}

/// Whether the replies to a change of names leave open which copies are right, so that the bricks must be asked again.
/// `informed`: the copies that had all names before it, as far as is remembered. `is_mixed`: the copies name different inodes.
pub fn is_contested(outcomes: &SubvolMap<Outcome>, informed: Option<ChildSet>, is_mixed: bool) -> bool {
    let done = outcomes.select(|_, outcome| *outcome == Outcome::Done);
    let is_refusal = |outcome: &Outcome| matches!(outcome, Outcome::Failed(errno) if *errno != Errno::ENOTCONN);
    let mut refusals = outcomes.iter().map(|(_, outcome)| outcome).filter(|outcome| is_refusal(outcome));
    let first = refusals.next();
    if done.is_empty() {
        return refusals.any(|other| Some(other) != first);
    }
    // Only copies that are remembered as stale made the change. They may have been healed since.
    let is_doubted = informed.is_some_and(|informed| !informed.is_empty() && informed.and(done).is_empty());
    first.is_some() || is_doubted || is_mixed
}

/// The copies that are informed about all of several objects. If there are none, and no informed copy of one object is
/// in `done`, that object's informed copies are returned. `None` if `each` is empty.
pub fn of_all(each: &[ChildSet], done: ChildSet) -> Option<ChildSet> {
    let all = each.iter().copied().reduce(ChildSet::and)?;
    if !all.is_empty() {
        return Some(all);
    }
    let refusing = each.iter().find(|one| !one.is_empty() && one.and(done).is_empty());
    Some(refusing.copied().unwrap_or(all))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicate::changelog::Changelog;

    fn set(members: &[u8]) -> ChildSet {
        members.iter().map(|member| *member == 1).collect()
    }

    fn present(accused: &[(usize, Slot)]) -> PresenceReport {
        let mut counters = Counters::clean(3);
        for (child, slot) in accused {
            counters.pending[SubvolId(*child)] = Changelog::in_slot(*slot, 1);
        }
        PresenceReport::Present(counters)
    }

    fn check(reports: [PresenceReport; 3], quorum: Quorum) -> Option<ChildSet> {
        find(&reports.to_vec().into(), quorum)
    }

    #[test]
    fn who_missed_names_is_not_informed() {
        let check = |accused| check([present(accused), present(&[]), PresenceReport::Silent], Quorum::Auto);
        assert_eq!(check(&[(1, Slot::Entry)]), Some(set(&[1, 0, 0])));
        assert_eq!(check(&[(1, Slot::Data)]), Some(set(&[1, 1, 0])));
    }

    #[test]
    fn who_lacks_it_and_is_not_accused_may_have_seen_it_go_unless_most_have_it() {
        assert_eq!(check([present(&[]), PresenceReport::Absent, PresenceReport::Silent], Quorum::None), None);
        let new = present(&[(1, Slot::Metadata)]);
        assert_eq!(
            check([new.clone(), PresenceReport::Absent, PresenceReport::Silent], Quorum::None),
            Some(set(&[1, 0, 0]))
        );
        assert_eq!(
            check([new, PresenceReport::Absent, PresenceReport::Absent], Quorum::Auto),
            None,
            "the last one may have seen it go"
        );
        assert_eq!(check([present(&[]), PresenceReport::Absent, present(&[])], Quorum::Auto), Some(set(&[1, 0, 1])));
    }

    #[test]
    fn the_directory_above_tells_who_has_seen_it_go_and_who_is_new() {
        let check = |first: PresenceReport, second: PresenceReport| {
            let reports = vec![present(&[]), PresenceReport::Absent, PresenceReport::Silent];
            by_directory_above(&reports.into(), &vec![first, second, PresenceReport::Silent].into())
        };
        assert_eq!(check(present(&[]), present(&[(0, Slot::Entry)])), Some(set(&[0, 1, 0])));
        assert_eq!(check(present(&[(1, Slot::Entry)]), present(&[])), Some(set(&[1, 0, 0])));
        assert_eq!(check(present(&[]), present(&[])), Some(set(&[1, 0, 0])));
        assert_eq!(check(present(&[(1, Slot::Entry)]), present(&[(0, Slot::Entry)])), Some(set(&[0, 0, 0])));
        assert_eq!(check(present(&[]), PresenceReport::Absent), None);
    }

    #[test]
    fn a_copy_that_lacks_something_has_missed_it_if_it_is_accused_on_it_or_above_it() {
        let new = present(&[(1, Slot::Metadata), (2, Slot::Data)]);
        assert_eq!(missed_birth(&vec![new, PresenceReport::Absent, PresenceReport::Absent].into()), set(&[0, 1, 0]));
        let reports = vec![present(&[]), PresenceReport::Absent, PresenceReport::Absent].into();
        let check = |first: PresenceReport, is_parent| {
            let above = vec![first, present(&[]), PresenceReport::Absent].into();
            missed_below(&above, &reports, is_parent)[SubvolId(1)]
        };
        assert_eq!(check(present(&[(1, Slot::Entry)]), true), Some(true));
        assert_eq!(check(present(&[]), true), Some(false), "another client is removing it");
        assert_eq!(check(present(&[]), false), Some(true), "a new brick has no directories");
        let above = vec![present(&[]), present(&[(0, Slot::Entry)]), PresenceReport::Absent].into();
        assert_eq!(
            missed_below(&above, &reports, false),
            vec![None, Some(false), None].into(),
            "the directory was removed"
        );
    }

    #[test]
    fn replies_are_contested_when_copies_refuse_or_name_other_inodes_or_only_stale_ones_did_it() {
        let check = |outcomes: [Outcome; 2], informed: Option<&[u8]>, is_mixed| {
            is_contested(&outcomes.to_vec().into(), informed.map(set), is_mixed)
        };
        let exists = Outcome::Failed(Errno::EEXIST);
        assert!(!check([Outcome::Done, Outcome::Done], Some(&[1, 1]), false));
        assert!(check([Outcome::Done, Outcome::Done], Some(&[1, 1]), true));
        assert!(check([Outcome::Done, exists], None, false));
        assert!(check([Outcome::Done, Outcome::NotTried], Some(&[0, 1]), false));
        assert!(!check([Outcome::Done, Outcome::Failed(Errno::ENOTCONN)], Some(&[1, 1]), false));
        assert!(!check([exists, exists], Some(&[1, 1]), false), "all say the same");
        assert!(check([exists, Outcome::Failed(Errno::ENOENT)], Some(&[1, 1]), false));
    }

    #[test]
    fn of_two_directories_the_one_whose_copies_refused_decides() {
        assert_eq!(of_all(&[set(&[1, 1]), set(&[0, 1])], set(&[1, 0])), Some(set(&[0, 1])));
        assert_eq!(of_all(&[set(&[1, 0]), set(&[0, 1])], set(&[0, 1])), Some(set(&[1, 0])));
        assert_eq!(of_all(&[set(&[0, 0]), set(&[1, 1])], set(&[1, 1])), Some(set(&[0, 0])));
        assert_eq!(of_all(&[], set(&[1, 1])), None);
    }
}
