//! A change of names that informed copies refused, although others made it.
//!
//! A copy that has missed names may create a name that already exists, or remove or move the wrong file. The caller
//! must get the error of the informed copies, and a heal must undo what the other copies did. A heal follows the
//! unaccused copies, so the copies that refused accuse those that made the change.

use mortar_types::{Belief, ChildSet, Errno, SubvolMap};

use super::lookup::final_errno;
use super::quorum::Quorum;
use super::verdict::Outcome;

/// A refusal that overrules the copies that made the change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InformedRefusal {
    pub errno: Errno,
    /// The copies that refused and know all names. They accuse the others.
    pub witnesses: ChildSet,
    /// The copies that made the change, or may have.
    pub strayed: ChildSet,
    /// The witnesses are known to be right. If not, no copy may be accused, and the heal must keep the names of all.
    pub is_certain: bool,
}

/// Finds the refusal that overrules a change. `informed`: the children that have missed no name of any directory of the
/// change. `None`: no informed copy refused it, or it is not clear which copies are right.
///
/// Without a quorum, a name that exists on one copy outweighs its absence on the other: after a power cut of both, it
/// may be a name that was synced there.
pub fn find(outcomes: &SubvolMap<Outcome>, informed: ChildSet, quorum: Quorum) -> Option<InformedRefusal> {
    let strayed = outcomes.select(|_, outcome| *outcome == Outcome::Done);
    let witnesses =
        outcomes.select(|id, outcome| informed[id] && matches!(outcome, Outcome::Failed(errno) if is_refusal(*errno)));
    if strayed.is_empty() {
        return beside_lost_copies(outcomes, witnesses, quorum);
    }
    let having = outcomes.select(|_, outcome| *outcome == Outcome::Failed(Errno::EEXIST));
    let quorum_has_it = quorum.is_configured() && quorum.is_met(having, outcomes.len());
    if witnesses.is_empty() {
        // Every copy has missed some name. A name that a quorum has was not removed, because a removal needs a quorum
        // too.
        return (informed.is_empty() && quorum_has_it).then_some(InformedRefusal {
            errno: Errno::EEXIST,
            witnesses: having,
            strayed,
            is_certain: false,
        });
    }
    // If all copies that made the change are known to be wrong, those that answered must be enough to be sure of that.
    let is_clear = informed.and(strayed).is_empty() && quorum.is_met(strayed.or(witnesses), outcomes.len());
    let outvoted = quorum.is_configured() && quorum.is_met(witnesses, outcomes.len());
    let exists = witnesses.minus(having).is_empty() && (quorum_has_it || !quorum.is_configured());
    let is_certain = is_clear || outvoted;
    if !is_certain && !exists {
        return None;
    }
    let errnos = outcomes.iter().filter(|(id, _)| witnesses[*id]).filter_map(|(_, outcome)| match outcome {
        Outcome::Failed(errno) => Some(*errno),
        _ => None,
    });
    let errno = final_errno(errnos);
    Some(InformedRefusal { errno, witnesses, strayed, is_certain })
}

/// The refusal of a change that is repeated after its lead was lost. The lead may have made it on the stale copies that
/// are `left_out` now, and their heal would not look at its names.
pub fn of_repeat(
    outcomes: &SubvolMap<Outcome>,
    left_out: ChildSet,
    informed: ChildSet,
    quorum: Quorum,
) -> Option<InformedRefusal> {
    let refusing = outcomes.select(|_, outcome| matches!(outcome, Outcome::Failed(errno) if is_refusal(*errno)));
    if !quorum.is_met(refusing, outcomes.len()) {
        return None;
    }
    let supposed = outcomes.map(|id, outcome| if left_out[id] { Outcome::Done } else { *outcome });
    find(&supposed, informed, quorum).filter(|refusal| refusal.is_certain && refusal.strayed == left_out)
}

/// Handles EEXIST beside lost copies. A copy that was lost before it answered may have made the name for another inode.
/// The caller gets EEXIST, so a heal must keep the inode of the copies that reported it.
fn beside_lost_copies(outcomes: &SubvolMap<Outcome>, witnesses: ChildSet, quorum: Quorum) -> Option<InformedRefusal> {
    let lost = outcomes.select(|_, outcome| *outcome == Outcome::Failed(Errno::ENOTCONN));
    let having = witnesses.filter(|id| outcomes[id] == Outcome::Failed(Errno::EEXIST));
    let is_certain = !lost.is_empty() && !having.is_empty() && quorum.is_met(having, outcomes.len());
    is_certain.then_some(InformedRefusal { errno: Errno::EEXIST, witnesses: having, strayed: lost, is_certain })
}

/// Handles a new name that the copies in `refusing` have refused because the directory's layout has changed. The caller
/// then makes it on another replica set, so no copy here may keep it. `None`: none can have it.
pub fn of_layout(
    outcomes: &SubvolMap<Outcome>,
    refusing: ChildSet,
    informed: ChildSet,
    quorum: Quorum,
) -> Option<InformedRefusal> {
    let (made, witnesses) = (outcomes.select(|_, outcome| *outcome == Outcome::Done), refusing.and(informed));
    let is_certain = !witnesses.is_empty() && quorum.is_met(witnesses.or(made), outcomes.len());
    let lost = outcomes.select(|_, outcome| is_certain && *outcome == Outcome::Failed(Errno::ENOTCONN));
    let (strayed, witnesses) = (made.or(lost), if is_certain { witnesses } else { refusing });
    (!refusing.is_empty() && !strayed.is_empty()).then_some(InformedRefusal {
        errno: Errno::EIO,
        witnesses,
        strayed,
        is_certain,
    })
}

/// Whether an errno says that a change of names was impossible, not that it went wrong.
pub const fn is_refusal(errno: Errno) -> bool {
    matches!(
        errno,
        Errno::ENOENT
            | Errno::ESTALE
            | Errno::EEXIST
            | Errno::ENOTEMPTY
            | Errno::ENOTDIR
            | Errno::EISDIR
            | Errno::EINVAL
            | Errno::EPERM
            | Belief::OVERTAKEN
    )
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Done, Failed, NotTried};
    use mortar_types::SubvolId;

    use super::*;

    const EXISTS: Outcome = Failed(Errno::EEXIST);

    fn set(members: &[u8]) -> ChildSet {
        members.iter().map(|member| *member == 1).collect()
    }

    fn check(outcomes: &[Outcome], informed: &[u8], quorum: Quorum) -> Option<(Vec<bool>, Vec<bool>)> {
        let list = |set: ChildSet| (0..outcomes.len()).map(|at| set[SubvolId(at)]).collect();
        let refusal = find(&outcomes.to_vec().into(), set(informed), quorum).filter(|refusal| refusal.is_certain)?;
        assert_eq!(refusal.errno, Errno::EEXIST);
        Some((list(refusal.witnesses), list(refusal.strayed)))
    }

    #[test]
    fn a_stale_copy_that_did_what_the_good_ones_refused_is_accused() {
        let two = Some((vec![false, true], vec![true, false]));
        assert_eq!(check(&[Done, EXISTS], &[0, 1], Quorum::None), two);
        let with_one_down = Some((vec![false, true, false], vec![true, false, false]));
        assert_eq!(check(&[Done, EXISTS, NotTried], &[0, 1, 1], Quorum::Auto), with_one_down);
    }

    #[test]
    fn a_majority_is_right_where_nobody_is_accused() {
        let outvoted = Some((vec![false, true, true], vec![true, false, false]));
        assert_eq!(check(&[Done, EXISTS, EXISTS], &[1, 1, 1], Quorum::Auto), outvoted);
        assert_eq!(check(&[Done, Done, EXISTS], &[1, 1, 1], Quorum::Auto), None);
        assert_eq!(check(&[Done, EXISTS], &[1, 1], Quorum::None), None);
    }

    #[test]
    fn a_copy_that_may_keep_a_misplaced_name_is_accused_only_by_an_informed_quorum() {
        let (layout, lost) = (Failed(Errno::EIO), Failed(Errno::ENOTCONN));
        let check = |outcomes: [Outcome; 3], informed: [u8; 3]| {
            let refusing = outcomes.iter().map(|outcome| *outcome == layout).collect();
            of_layout(&outcomes.to_vec().into(), refusing, set(&informed), Quorum::Auto)
                .map(|refusal| (refusal.strayed, refusal.is_certain))
        };
        let last = set(&[0, 0, 1]);
        assert_eq!(check([layout, layout, Done], [1, 1, 1]), Some((last, true)));
        assert_eq!(check([layout, layout, lost], [1, 1, 1]), Some((last, true)));
        assert_eq!(check([layout, layout, Done], [0, 0, 1]), Some((last, false)));
        assert_eq!(check([layout, lost, lost], [1, 1, 1]), None);
        assert_eq!(check([layout, layout, layout], [1, 1, 1]), None);
    }

    #[test]
    fn a_majority_refuses_a_late_change_for_all() {
        let late = Failed(Belief::OVERTAKEN);
        let refusal = find(&vec![Done, late, late].into(), set(&[1, 1, 1]), Quorum::Auto).unwrap();
        assert_eq!((refusal.errno, refusal.strayed, refusal.is_certain), (Belief::OVERTAKEN, set(&[1, 0, 0]), true));
    }

    #[test]
    fn a_name_that_one_of_two_equals_has_exists() {
        let refusal = find(&vec![Done, EXISTS].into(), set(&[1, 1]), Quorum::None).unwrap();
        assert_eq!((refusal.errno, refusal.is_certain), (Errno::EEXIST, false));
        assert_eq!(find(&vec![Done, Failed(Errno::ENOENT)].into(), set(&[1, 1]), Quorum::None), None);
        assert_eq!(find(&vec![Done, EXISTS, NotTried].into(), set(&[1, 1, 1]), Quorum::Auto), None);
    }

    #[test]
    fn a_name_that_a_quorum_has_exists_where_all_are_accused() {
        let refusal = find(&vec![EXISTS, EXISTS, Done].into(), ChildSet::NONE, Quorum::Auto).unwrap();
        assert_eq!((refusal.strayed, refusal.is_certain), (set(&[0, 0, 1]), false));
        assert_eq!(find(&vec![EXISTS, NotTried, Done].into(), ChildSet::NONE, Quorum::Auto), None);
    }

    #[test]
    fn a_name_that_a_quorum_has_exists_where_informed_copies_differ() {
        let refusal = find(&vec![EXISTS, Done, EXISTS].into(), set(&[1, 1, 0]), Quorum::Auto).unwrap();
        assert_eq!((refusal.errno, refusal.strayed, refusal.is_certain), (Errno::EEXIST, set(&[0, 1, 0]), false));
    }

    #[test]
    fn failures_and_stale_refusals_refuse_nothing() {
        assert_eq!(check(&[Done, Failed(Errno::ENOSPC)], &[0, 1], Quorum::None), None);
        assert_eq!(check(&[Done, EXISTS], &[1, 0], Quorum::None), None);
    }

    #[test]
    fn a_copy_that_is_left_out_of_a_repeat_makes_up_no_quorum() {
        let (gone, left_out) = (Outcome::Failed(Errno::ENOENT), ChildSet::only(mortar_types::SubvolId(0)));
        let informed = ChildSet::all(3).minus(left_out);
        let is_refused =
            |last| of_repeat(&vec![Outcome::NotTried, gone, last].into(), left_out, informed, Quorum::Auto).is_some();
        assert_eq!([gone, Outcome::Failed(Errno::ENOTCONN)].map(is_refused), [true, false]);
    }
}
