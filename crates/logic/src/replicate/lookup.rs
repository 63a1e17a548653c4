//! What a lookup's replies add up to (`afr/afr-common.c` afr_lookup_done, `afr/afr-self-heal-name.c`).

use mortar_types::{ChildSet, Errno, FileType, Gfid, SubvolMap};

use super::quorum::Quorum;

/// What one child said of the name or gfid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LookupReport {
    /// Down when the lookup was sent.
    NotAsked,
    Found {
        gfid: Gfid,
        kind: FileType,
    },
    Failed(Errno),
}

impl LookupReport {
    /// Whether the child surely lacks the object. Unlike a broken connection, this counts as an answer.
    const fn is_missing(self) -> bool {
        matches!(self, Self::Failed(Errno::ENOENT | Errno::ESTALE))
    }
}

/// What to answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LookupDecision {
    /// The object exists; any of these children holds it under the same gfid.
    Found {
        among: ChildSet,
    },
    Fail(Errno),
}

/// A decision, and whether the copies disagree so that the name should be healed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Judgement {
    pub decision: LookupDecision,
    pub suspect: bool,
}

/// Whether the copies contradict each other, so that [`judge`] needs `parent_readable`.
pub fn is_contradictory(reports: &SubvolMap<LookupReport>) -> bool {
    let missing = reports.iter().any(|(_, report)| report.is_missing());
    let mut found = reports.iter().filter_map(|(_, report)| match report {
        LookupReport::Found { gfid, kind } => Some((*gfid, *kind)),
        _ => None,
    });
    let Some(first) = found.next() else { return false };
    missing || found.any(|other| other != first)
}

/// Whether one name leads to two inodes.
pub fn is_gfid_mismatch(reports: &SubvolMap<LookupReport>) -> bool {
    gfids_differ(reports, reports.select(|_, report| matches!(report, LookupReport::Found { .. })))
}

/// The children that report the object with a null gfid. Empty if some child knows a gfid, does not answer, or has an
/// object of another type.
pub fn without_gfid(reports: &SubvolMap<LookupReport>) -> ChildSet {
    let found = reports.select(|_, report| matches!(report, LookupReport::Found { .. }));
    let is_known =
        reports.iter().any(|(_, report)| matches!(report, LookupReport::Found { gfid, .. } if !gfid.is_null()));
    if is_known || any_silent(reports) || gfids_differ(reports, found) { ChildSet::NONE } else { found }
}

/// `parent_readable`: the children whose listing of the parent is not accused, if known; a child outside it may have
/// missed the creation or the removal of the name, so where children contradict each other only the others count.
/// `entry_locked`: some child reports a lock on the name, that is, a change under way.
pub fn judge(
    reports: &SubvolMap<LookupReport>,
    parent_readable: Option<ChildSet>,
    quorum: Quorum,
    entry_locked: bool,
) -> Judgement {
    let suspect = is_contradictory(reports) || reports.iter().any(|(_, r)| *r == LookupReport::Failed(Errno::ENODATA));
    let believed = believed(reports, parent_readable);
    let found = reports.select(|id, report| believed[id] && matches!(report, LookupReport::Found { .. }));
    // The copies differ, and all that answer have missed names of the directory. With a quorum, an informed copy will
    // come back, so fail rather than risk a wrong answer.
    let is_undecidable = quorum.is_configured()
        && is_contradictory(reports)
        && parent_readable.is_some_and(|readable| !reports.iter().any(|(id, r)| readable[id] && answered(*r)));
    let decision = if is_undecidable {
        LookupDecision::Fail(Errno::EIO)
    } else if found.is_empty() && is_absence_doubtful(reports, parent_readable, quorum) {
        let failed = reports.iter().filter(|(_, report)| !answered(**report)).filter_map(|(_, r)| errno_of(r));
        LookupDecision::Fail(final_errno(failed))
    } else if found.is_empty() {
        LookupDecision::Fail(final_errno(
            reports.iter().filter(|(id, _)| believed[*id]).filter_map(|(_, r)| errno_of(r)),
        ))
    } else if gfids_differ(reports, found) {
        // A change under way does not explain copies that accuse each other. The lock may be a healer's, or the lookup's own.
        match found.first().filter(|_| parent_readable != Some(ChildSet::NONE)) {
            Some(first) if entry_locked => LookupDecision::Found { among: ChildSet::only(first) },
            _ => LookupDecision::Fail(Errno::EIO),
        }
    } else if quorum.is_configured() && !quorum.is_met(reports.select(|_, r| answered(*r)), reports.len()) {
        LookupDecision::Fail(Quorum::ERRNO)
    } else if entry_locked
        && quorum.is_configured()
        && !quorum.is_met(found, reports.len())
        && reports.iter().any(|(id, report)| believed[id] && report.is_missing())
    {
        // A create under way that has not reached enough children: to others it does not exist yet. Where only children
        // that missed it earlier lack the name, it is an old one.
        LookupDecision::Fail(Errno::ENOENT)
    } else {
        LookupDecision::Found { among: found }
    };
    Judgement { decision, suspect }
}

/// Whether the name may only seem to be missing because the copies that would have it did not answer: fewer answered than
/// a change needs, or none of those whose listing of the parent is right.
fn is_absence_doubtful(reports: &SubvolMap<LookupReport>, parent_readable: Option<ChildSet>, quorum: Quorum) -> bool {
    let answers = reports.select(|_, report| answered(*report));
    let has_quorum = !quorum.is_configured() || quorum.is_met(answers, reports.len());
    (any_silent(reports) && !has_quorum) || parent_readable.is_some_and(|trusted| only_doubted_answer(reports, trusted))
}

/// Whether the copies in `trusted`, which know the parent's names, are silent and only others answer. Then it is worth
/// asking again which copies can be trusted, because one may have been healed since.
pub fn only_doubted_answer(reports: &SubvolMap<LookupReport>, trusted: ChildSet) -> bool {
    any_silent(reports) && !reports.iter().any(|(id, report)| trusted[id] && answered(*report))
}

/// Whether some copy was asked and did not answer about the name.
fn any_silent(reports: &SubvolMap<LookupReport>) -> bool {
    reports.iter().any(|(_, report)| *report != LookupReport::NotAsked && !answered(*report))
}

/// The copies whose answers count: all, unless they contradict each other and some of them are not in doubt.
fn believed(reports: &SubvolMap<LookupReport>, parent_readable: Option<ChildSet>) -> ChildSet {
    let everyone = reports.select(|_, report| *report != LookupReport::NotAsked);
    let Some(parent_readable) = parent_readable.filter(|_| is_contradictory(reports)) else { return everyone };
    let trusted = reports.select(|id, report| parent_readable[id] && answered(*report));
    if trusted.is_empty() { everyone } else { trusted }
}

const fn answered(report: LookupReport) -> bool {
    matches!(report, LookupReport::Found { .. }) || report.is_missing()
}

const fn errno_of(report: &LookupReport) -> Option<Errno> {
    match report {
        LookupReport::Failed(errno) => Some(*errno),
        _ => None,
    }
}

fn gfids_differ(reports: &SubvolMap<LookupReport>, among: ChildSet) -> bool {
    let mut identities = reports.iter().filter(|(id, _)| among[*id]).map(|(_, report)| report);
    let first = identities.next();
    identities.any(|other| Some(other) != first)
}

/// The most telling errno when children failed differently (`afr/afr-common.c` afr_higher_errno): ENODATA over ENOENT
/// over ESTALE over anything over ENOTCONN. ENOTCONN when no child was asked.
pub fn final_errno(errnos: impl Iterator<Item = Errno>) -> Errno {
    let rank = |errno: &Errno| match *errno {
        Errno::ENODATA => 4,
        Errno::ENOENT => 3,
        Errno::ESTALE => 2,
        Errno::ENOTCONN => 0,
        _ => 1,
    };
    errnos.max_by_key(rank).unwrap_or(Errno::ENOTCONN)
}

#[cfg(test)]
mod tests {
    use mortar_types::SubvolId;

    use super::*;

    const A: LookupReport = LookupReport::Found { gfid: Gfid([1; 16]), kind: FileType::Regular };
    const B: LookupReport = LookupReport::Found { gfid: Gfid([2; 16]), kind: FileType::Regular };
    const GONE: LookupReport = LookupReport::Failed(Errno::ENOENT);
    const DOWN: LookupReport = LookupReport::Failed(Errno::ENOTCONN);

    fn run(reports: &[LookupReport], parent: Option<&[bool]>, quorum: Quorum) -> (Result<Vec<bool>, Errno>, bool) {
        let parent = parent.map(|parent| parent.iter().copied().collect::<ChildSet>());
        let judgement = judge(&reports.to_vec().into(), parent, quorum, false);
        let decision = match judgement.decision {
            LookupDecision::Found { among } => Ok((0..reports.len()).map(|at| among[SubvolId(at)]).collect()),
            LookupDecision::Fail(errno) => Err(errno),
        };
        (decision, judgement.suspect)
    }

    #[test]
    fn agreement_needs_no_heal() {
        assert_eq!(run(&[A, A], None, Quorum::None), (Ok(vec![true, true]), false));
        assert_eq!(run(&[GONE, GONE], None, Quorum::None), (Err(Errno::ENOENT), false));
        assert_eq!(run(&[A, LookupReport::NotAsked], None, Quorum::None), (Ok(vec![true, false]), false));
        assert_eq!(run(&[DOWN, DOWN], None, Quorum::None), (Err(Errno::ENOTCONN), false));
    }

    #[test]
    fn two_gfids_under_one_name_are_an_error() {
        assert!(is_gfid_mismatch(&vec![A, B].into()) && !is_gfid_mismatch(&vec![A, GONE].into()));
        assert_eq!(run(&[A, B], None, Quorum::None), (Err(Errno::EIO), true));
        assert_eq!(run(&[A, B], Some(&[true, true]), Quorum::None), (Err(Errno::EIO), true));
    }

    #[test]
    fn a_lock_on_the_directory_does_not_hide_a_split_brain() {
        let decide = |trusted| judge(&vec![A, B].into(), Some(trusted), Quorum::None, true).decision;
        assert_eq!(decide(ChildSet::NONE), LookupDecision::Fail(Errno::EIO));
        assert_eq!(decide(ChildSet::all(2)), LookupDecision::Found { among: ChildSet::only(SubvolId(0)) });
    }

    #[test]
    fn a_gfid_is_given_only_where_nobody_knows_one() {
        let bare = |kind| LookupReport::Found { gfid: Gfid::NULL, kind };
        let (file, dir) = (bare(FileType::Regular), bare(FileType::Directory));
        let of = |reports: [LookupReport; 3]| without_gfid(&reports.to_vec().into());
        assert_eq!(of([file, GONE, file]), [true, false, true].into_iter().collect());
        for reports in [[file, A, GONE], [file, DOWN, GONE], [file, dir, GONE], [GONE; 3]] {
            assert!(of(reports).is_empty(), "{reports:?}");
        }
    }

    #[test]
    fn a_child_that_missed_changes_of_the_parent_is_not_believed() {
        // It missed an unlink ...
        assert_eq!(run(&[GONE, A], Some(&[true, false]), Quorum::None), (Err(Errno::ENOENT), true));
        // ... or a create ...
        assert_eq!(run(&[A, GONE], Some(&[true, false]), Quorum::None), (Ok(vec![true, false]), true));
        // ... or a replacement.
        assert_eq!(run(&[A, B], Some(&[false, true]), Quorum::None), (Ok(vec![false, true]), true));
    }

    #[test]
    fn a_name_is_not_absent_because_those_who_have_it_are_silent() {
        assert_eq!(run(&[DOWN, GONE, LookupReport::NotAsked], None, Quorum::Auto), (Err(Errno::ENOTCONN), false));
        assert_eq!(run(&[DOWN, GONE], Some(&[true, false]), Quorum::None), (Err(Errno::ENOTCONN), false));
        assert_eq!(run(&[DOWN, GONE], Some(&[true, true]), Quorum::None), (Err(Errno::ENOENT), false));
    }

    #[test]
    fn an_old_name_that_a_stale_child_lacks_exists_while_somebody_holds_the_lock() {
        let reports = vec![DOWN, A, GONE].into();
        let decide =
            |trusted: Vec<bool>| judge(&reports, Some(trusted.into_iter().collect()), Quorum::Auto, true).decision;
        assert_eq!(decide(vec![true, true, false]), LookupDecision::Found { among: ChildSet::only(SubvolId(1)) });
        assert_eq!(decide(vec![true, true, true]), LookupDecision::Fail(Errno::ENOENT));
    }

    #[test]
    fn without_a_trusted_parent_what_exists_anywhere_exists() {
        assert_eq!(run(&[GONE, A], Some(&[false, false]), Quorum::None), (Ok(vec![false, true]), true));
        assert_eq!(run(&[GONE, A], None, Quorum::None), (Ok(vec![false, true]), true));
    }

    #[test]
    fn with_quorum_too_few_answers_are_no_answer() {
        assert_eq!(run(&[A, DOWN, DOWN], None, Quorum::Auto), (Err(Errno::ENOTCONN), false));
        assert_eq!(run(&[A, A, DOWN], None, Quorum::Auto), (Ok(vec![true, true, false]), false));
    }

    #[test]
    fn a_create_under_way_below_quorum_does_not_exist_yet() {
        let reports = SubvolMap::from(vec![A, GONE, GONE]);
        assert_eq!(judge(&reports, None, Quorum::Auto, true).decision, LookupDecision::Fail(Errno::ENOENT));
    }

    #[test]
    fn the_errno_that_says_most_wins() {
        assert_eq!(final_errno([Errno::ENOTCONN, Errno::EACCES].into_iter()), Errno::EACCES);
        assert_eq!(final_errno([Errno::ENOENT, Errno::ESTALE].into_iter()), Errno::ENOENT);
        assert_eq!(final_errno(std::iter::empty()), Errno::ENOTCONN);
    }
}
