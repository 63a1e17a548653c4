//! One name of a directory on every child: what to create, delete or replace where. Used by entry heal (name by name) and
//! by name heal during a lookup.

use mortar_types::{ChildSet, Errno, FileType, Gfid, SubvolId, SubvolMap};

use crate::distribute::linkto;
use crate::heal::Resolve;
use crate::heal::data::Copy;
use crate::heal::entry::EntryDecision;

/// What a child says about the name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NameOnChild {
    Absent,
    Present {
        gfid: Gfid,
        kind: FileType,
    },
    /// The child gave no usable reply, so nothing can be concluded about it.
    Unknown(Errno),
}

/// What to do. Deletions come before creations.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NamePlan {
    /// Remove the name here (it names the wrong inode, or nothing is to be there).
    pub delete: ChildSet,
    /// Make the name here, as it is on `from`.
    pub create: ChildSet,
    /// Give the inode found here, which has no gfid, the gfid that it has on `from`.
    pub assign: ChildSet,
    /// The copy to follow; `None` exactly when nothing is created or assigned.
    pub from: Option<SubvolId>,
    /// The deletions end a conflict although no copy of the parent is known to be right. A non-empty directory that
    /// would have to be deleted gets another name instead.
    pub settles: bool,
}

impl NamePlan {
    pub fn is_nothing(&self) -> bool {
        self.delete.is_empty() && self.create.is_empty() && self.assign.is_empty()
    }
}

/// Why a name cannot be healed automatically.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Conflict {
    /// The same name, the same type, two inodes.
    Gfid { one: SubvolId, other: SubvolId },
    /// The same name for two kinds of object.
    Type { one: SubvolId, other: SubvolId },
    /// A child that matters did not answer.
    NoAnswer { child: SubvolId, errno: Errno },
    /// No copy knows the inode's gfid.
    NoGfid,
    /// The name is that of a piece, and its sharded file is in split-brain.
    PieceOfSplitFile,
}

/// Decides for one name, by the directory's direction.
pub fn decide(direction: &EntryDecision, seen: &SubvolMap<NameOnChild>) -> Result<NamePlan, Conflict> {
    match *direction {
        EntryDecision::Clean => Ok(NamePlan::default()),
        EntryDecision::Follow { source, sinks, .. } => follow(source, sinks, seen),
        EntryDecision::Merge { children, right } => match merge(children, seen) {
            Err(conflict @ (Conflict::Gfid { .. } | Conflict::Type { .. })) => {
                let plan = follow_majority(children, right, seen).or_else(|| follow_right(children, right, seen));
                plan.map(|plan| NamePlan { settles: true, ..plan }).ok_or(conflict)
            }
            plan => plan,
        },
    }
}

/// The copy to follow for this name in place of `source`, from which a power cut may have taken it. `uneven`: the
/// unaccused copies of a directory that has not been compared since a crash. Clients may have gone on using the inode, and
/// what they have synced in it must not go with its name.
pub fn survivor(source: SubvolId, uneven: ChildSet, seen: &SubvolMap<NameOnChild>) -> Option<(SubvolId, Gfid)> {
    let has_majority = |child| seen.select(|_, other| *other == seen[child]).is_majority_of(seen.len());
    uneven.iter().filter(|child| seen[*child] != seen[source]).find_map(|child| match seen[child] {
        NameOnChild::Present { gfid, .. } if !gfid.is_null() => {
            (seen[source] == NameOnChild::Absent || has_majority(child)).then_some((child, gfid))
        }
        _ => None,
    })
}

/// The removal of a name that a merge of all copies would bring back, although only `outvoted` copies have it. It is
/// right if some copy is not outvoted: that one has missed no acknowledged change, even if it is accused by a copy that
/// was away when it was healed. Otherwise the caller needs proof that a quorum has seen the removal.
///
/// A directory needs further proof, because it may have been given files since that no other copy has.
pub fn removal_by_quorum(
    direction: &EntryDecision,
    outvoted: ChildSet,
    seen: &SubvolMap<NameOnChild>,
) -> Option<NamePlan> {
    let all = ChildSet::all(seen.len());
    let delete = all.filter(|child| seen[child] != NameOnChild::Absent);
    let may_go = |child| outvoted[child] && matches!(seen[child], NameOnChild::Present { .. });
    let is_merge = matches!(*direction, EntryDecision::Merge { children, .. } if children == all);
    let is_removed = !delete.is_empty() && delete != all && delete.iter().all(may_go);
    (is_merge && is_removed).then(|| NamePlan { delete, ..NamePlan::default() })
}

/// Gives a name to the inode that it has on most copies, although each copy is accused. The name's last acknowledged
/// change has reached a majority, so a file that only the others have there was replaced, or never acknowledged. The
/// caller needs proof that the majority has changed the name. A directory stays: it may have the only copy of files.
pub fn replacement_by_quorum(direction: &EntryDecision, seen: &SubvolMap<NameOnChild>) -> Option<NamePlan> {
    let all = ChildSet::all(seen.len());
    let is_directory = |child| matches!(seen[child], NameOnChild::Present { kind: FileType::Directory, .. });
    let is_merge = *direction == EntryDecision::Merge { children: all, right: ChildSet::NONE };
    let plan = follow_majority(all, all, seen).filter(|plan| is_merge && plan.from.is_some())?;
    (!plan.delete.iter().any(is_directory)).then_some(NamePlan { settles: true, ..plan })
}

fn follow(source: SubvolId, sinks: ChildSet, seen: &SubvolMap<NameOnChild>) -> Result<NamePlan, Conflict> {
    require_answers(sinks.or(ChildSet::only(source)), seen)?;
    let mut plan = NamePlan::default();
    let NameOnChild::Present { gfid, kind } = seen[source] else {
        plan.delete = sinks.filter(|sink| matches!(seen[sink], NameOnChild::Present { .. }));
        return Ok(plan);
    };
    if gfid.is_null() {
        return Err(Conflict::NoGfid);
    }
    for sink in sinks.iter() {
        match seen[sink] {
            NameOnChild::Absent => plan.create.insert(sink),
            NameOnChild::Present { gfid: theirs, kind: their_kind } if theirs == gfid && their_kind == kind => {}
            NameOnChild::Present { gfid: theirs, kind: their_kind } if theirs.is_null() && their_kind == kind => {
                plan.assign.insert(sink);
            }
            _ => {
                plan.delete.insert(sink);
                plan.create.insert(sink);
            }
        }
    }
    plan.from = (!plan.create.or(plan.assign).is_empty()).then_some(source);
    Ok(plan)
}

fn merge(children: ChildSet, seen: &SubvolMap<NameOnChild>) -> Result<NamePlan, Conflict> {
    require_answers(children, seen)?;
    let has_gfid = |child: SubvolId| matches!(seen[child], NameOnChild::Present { gfid, .. } if !gfid.is_null());
    let present = children.filter(|child| matches!(seen[child], NameOnChild::Present { .. }));
    let Some(first) = present.filter(has_gfid).first() else {
        return if present.is_empty() { Ok(NamePlan::default()) } else { Err(Conflict::NoGfid) };
    };
    let NameOnChild::Present { gfid, .. } = seen[first] else { return Ok(NamePlan::default()) };
    let link_files = linkto::displaced(present, |child| match seen[child] {
        NameOnChild::Present { gfid: theirs, kind } if theirs == gfid => Some(kind),
        _ => None,
    });
    let present = present.minus(link_files);
    let model = present.filter(has_gfid).first().unwrap_or(first);
    let NameOnChild::Present { gfid, kind } = seen[model] else { return Ok(NamePlan::default()) };
    let mut plan = NamePlan { delete: link_files, create: children.minus(present), ..NamePlan::default() };
    for child in present.iter() {
        let NameOnChild::Present { gfid: theirs, kind: their_kind } = seen[child] else { continue };
        if their_kind != kind {
            return Err(Conflict::Type { one: model, other: child });
        }
        if theirs.is_null() {
            plan.assign.insert(child);
        } else if theirs != gfid {
            return Err(Conflict::Gfid { one: model, other: child });
        }
    }
    plan.from = (!plan.create.or(plan.assign).is_empty()).then_some(model);
    Ok(plan)
}

/// A name that leads to different inodes although no copy is accused: a rename or a creation was given up half-way and
/// never acknowledged. If more than half of all copies agree, they are right. `None`: they do not, or an accused copy
/// takes part.
fn follow_majority(children: ChildSet, right: ChildSet, seen: &SubvolMap<NameOnChild>) -> Option<NamePlan> {
    if right != children {
        return None;
    }
    let alike = |child| children.filter(|other| seen[other] == seen[child]);
    let majority = children.iter().map(alike).find(|alike| alike.is_majority_of(seen.len()))?;
    let model = majority.first()?;
    let wrong = children.minus(majority);
    let delete = wrong.filter(|child| matches!(seen[child], NameOnChild::Present { .. }));
    let is_present = matches!(seen[model], NameOnChild::Present { gfid, .. } if !gfid.is_null());
    let create = if is_present { wrong } else { ChildSet::NONE };
    Some(NamePlan { delete, create, from: (!create.is_empty()).then_some(model), ..NamePlan::default() })
}

/// Settles a name that leads to different inodes by following the copies in `right`, which have missed no change.
/// `None`: those copies disagree or lack the name, or no copy has missed changes.
fn follow_right(children: ChildSet, right: ChildSet, seen: &SubvolMap<NameOnChild>) -> Option<NamePlan> {
    let source = right.first()?;
    let is_plain = matches!(seen[source], NameOnChild::Present { gfid, .. } if !gfid.is_null());
    let agree = right.iter().all(|child| seen[child] == seen[source]);
    if right == children || !agree || !is_plain { None } else { follow(source, children.minus(right), seen).ok() }
}

/// Settles a name that leads to different inodes by `resolve`: the winner's inode stays, wherever it is, and the others
/// get it (`afr_selfheal_name`'s gfid split-brain, `afr_gfid_split_brain_source`). A directory that loses to another one
/// keeps its contents under another name. `None`: the rule settles nothing, or a directory would lose to a file.
pub fn settle(seen: &SubvolMap<NameOnChild>, copies: &SubvolMap<Option<Copy>>, resolve: Resolve) -> Option<NamePlan> {
    let is_directory = |child| matches!(seen[child], NameOnChild::Present { kind: FileType::Directory, .. });
    let plan = choose(seen, copies, resolve)?;
    let settles = plan.delete.iter().any(is_directory);
    (!settles || plan.from.is_some_and(is_directory)).then_some(NamePlan { settles, ..plan })
}

/// Settles a name that leads to different inodes although no copy of the directory has missed a change: a power cut of
/// all copies has undone more on one than on others, or a change was left half-way. The inode with the newest ctime had
/// the name last, and wins. `None`: some copy has missed changes or is absent.
pub fn settle_undone(
    direction: &EntryDecision,
    seen: &SubvolMap<NameOnChild>,
    copies: &SubvolMap<Option<Copy>>,
) -> Option<NamePlan> {
    if !direction.is_among_equals(ChildSet::all(seen.len())) {
        return None;
    }
    choose(seen, copies, Resolve::Ctime).map(|plan| NamePlan { settles: true, ..plan })
}

/// Gives all copies what the name stands for on the one that `resolve` chooses.
fn choose(seen: &SubvolMap<NameOnChild>, copies: &SubvolMap<Option<Copy>>, resolve: Resolve) -> Option<NamePlan> {
    let copy = |child: SubvolId| copies[child].unwrap_or_default();
    let all = ChildSet::all(seen.len());
    let present = all.filter(|child| matches!(seen[child], NameOnChild::Present { .. }) && copies[child].is_some());
    let with_content = present.filter(|child| !copy(child).lacks_contents);
    let winner = resolve.winner(with_content, &copy)?;
    let NameOnChild::Present { gfid, .. } = seen[winner] else { return None };
    if gfid.is_null() || all.iter().any(|child| matches!(seen[child], NameOnChild::Unknown(_))) {
        return None;
    }
    let losers = present.filter(|child| seen[child] != seen[winner]);
    let create = losers.or(all.filter(|child| seen[child] == NameOnChild::Absent));
    Some(NamePlan { delete: losers, create, from: (!create.is_empty()).then_some(winner), ..NamePlan::default() })
}

fn require_answers(children: ChildSet, seen: &SubvolMap<NameOnChild>) -> Result<(), Conflict> {
    children.iter().try_for_each(|child| match seen[child] {
        NameOnChild::Unknown(errno) => Err(Conflict::NoAnswer { child, errno }),
        _ => Ok(()),
    })
}

/// `NAME.GFID`, for an inode whose name belongs to another one. A long name is cut, so that the result is a valid one.
pub fn own_name(name: &[u8], gfid: Gfid) -> bytes::Bytes {
    const NAME_MAX: usize = 255;
    let end = format!(".{gfid}");
    [&name[..name.len().min(NAME_MAX - end.len())], end.as_bytes()].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Gfid = Gfid([0xa; 16]);
    const B: Gfid = Gfid([0xb; 16]);

    fn file(gfid: Gfid) -> NameOnChild {
        NameOnChild::Present { gfid, kind: FileType::Regular }
    }

    fn dir(gfid: Gfid) -> NameOnChild {
        NameOnChild::Present { gfid, kind: FileType::Directory }
    }

    fn only(child: usize) -> ChildSet {
        ChildSet::only(SubvolId(child))
    }

    #[test]
    fn where_two_copies_have_missed_changes_a_name_is_what_the_third_one_says() {
        let seen: SubvolMap<NameOnChild> = vec![file(A), file(B), NameOnChild::Absent].into();
        let merge = |right| decide(&EntryDecision::Merge { children: ChildSet::all(3), right }, &seen);
        let others = only(1).or(only(2));
        let plan =
            NamePlan { delete: only(1), create: others, from: Some(SubvolId(0)), settles: true, ..NamePlan::default() };
        assert_eq!(merge(only(0)), Ok(plan));
        assert!(merge(ChildSet::NONE).is_err());
        assert!(merge(only(0).or(only(1))).is_err(), "they disagree");
    }

    #[test]
    fn in_a_merge_a_symlink_replaces_its_own_link_file_and_no_other_file() {
        let symlink = NameOnChild::Present { gfid: A, kind: FileType::Symlink };
        let check = |other| merge(ChildSet::all(2), &vec![other, symlink].into());
        let plan = NamePlan { delete: only(0), create: only(0), from: Some(SubvolId(1)), ..NamePlan::default() };
        assert_eq!(check(file(A)), Ok(plan));
        assert!(check(file(B)).is_err());
    }

    #[test]
    fn a_merge_may_remove_only_a_name_that_outvoted_copies_alone_have() {
        let (all, absent) = (ChildSet::all(3), NameOnChild::Absent);
        let removal = |children, outvoted, seen: [NameOnChild; 3]| {
            let merge = EntryDecision::Merge { children, right: ChildSet::NONE };
            removal_by_quorum(&merge, outvoted, &seen.to_vec().into()).map(|plan| plan.delete)
        };
        assert_eq!(removal(all, only(0), [file(A), absent, absent]), Some(only(0)));
        assert_eq!(removal(all, only(1), [file(A), absent, absent]), None);
        assert_eq!(removal(all, only(0), [dir(A), absent, absent]), Some(only(0)));
        assert_eq!(removal(all, all, [file(A); 3]), None);
        assert_eq!(removal(all, all, [file(A), absent, NameOnChild::Unknown(Errno::EIO)]), None);
        assert_eq!(removal(ChildSet::all(2), only(0), [file(A), absent, absent]), None);
    }

    #[test]
    fn where_all_copies_are_accused_only_a_majority_replaces_only_a_file() {
        let merge = EntryDecision::Merge { children: ChildSet::all(3), right: ChildSet::NONE };
        let replaced = |seen: [NameOnChild; 3]| replacement_by_quorum(&merge, &seen.to_vec().into());
        let plan = replaced([file(B), file(A), file(A)]).unwrap();
        assert_eq!((plan.delete, plan.create, plan.from), (only(0), only(0), Some(SubvolId(1))));
        assert_eq!(replaced([dir(B), file(A), file(A)]), None);
        assert_eq!(replaced([file(B), file(A), NameOnChild::Absent]), None);
    }

    fn from_zero() -> EntryDecision {
        EntryDecision::Follow { source: SubvolId(0), sources: only(0), sinks: only(1) }
    }

    fn both() -> EntryDecision {
        EntryDecision::Merge { children: ChildSet::all(2), right: ChildSet::all(2) }
    }

    fn check(direction: EntryDecision, seen: [NameOnChild; 2]) -> Result<NamePlan, Conflict> {
        decide(&direction, &seen.to_vec().into())
    }

    #[test]
    fn equal_names_need_nothing() {
        assert_eq!(check(from_zero(), [file(A), file(A)]), Ok(NamePlan::default()));
        assert_eq!(check(both(), [file(A), file(A)]), Ok(NamePlan::default()));
        assert_eq!(check(both(), [NameOnChild::Absent, NameOnChild::Absent]), Ok(NamePlan::default()));
    }

    #[test]
    fn a_name_that_the_source_lacks_goes() {
        let plan = NamePlan { delete: only(1), ..NamePlan::default() };
        assert_eq!(check(from_zero(), [NameOnChild::Absent, file(A)]), Ok(plan));
    }

    #[test]
    fn a_name_that_the_sink_lacks_comes() {
        let plan = NamePlan { create: only(1), from: Some(SubvolId(0)), ..NamePlan::default() };
        assert_eq!(check(from_zero(), [file(A), NameOnChild::Absent]), Ok(plan));
    }

    #[test]
    fn another_inode_under_the_name_is_replaced_when_there_is_a_source() {
        let plan = NamePlan { delete: only(1), create: only(1), from: Some(SubvolId(0)), ..NamePlan::default() };
        assert_eq!(check(from_zero(), [file(A), file(B)]), Ok(plan.clone()));
        assert_eq!(check(from_zero(), [dir(A), file(B)]), Ok(plan));
    }

    #[test]
    fn a_merge_creates_and_never_deletes() {
        let plan = NamePlan { create: only(0), from: Some(SubvolId(1)), ..NamePlan::default() };
        assert_eq!(check(both(), [NameOnChild::Absent, file(A)]), Ok(plan));
    }

    #[test]
    fn what_was_changed_last_has_the_name_where_nobody_missed_a_change() {
        let seen: SubvolMap<NameOnChild> = vec![dir(A), dir(B)].into();
        let changed = |sec| Some(Copy { ctime: mortar_types::Timespec::new(sec, 0), ..Copy::default() });
        let settle = |direction, times: [i64; 2]| settle_undone(&direction, &seen, &times.map(changed).to_vec().into());
        let plan = settle(both(), [1, 2]).unwrap();
        assert_eq!((plan.from, plan.delete, plan.create), (Some(SubvolId(1)), only(0), only(0)));
        assert!(plan.settles);
        assert_eq!(settle(both(), [3, 2]).unwrap().delete, only(1));
        assert_eq!(settle(EntryDecision::Merge { children: ChildSet::all(2), right: ChildSet::NONE }, [1, 2]), None);
        assert_eq!(settle(EntryDecision::Merge { children: only(0), right: only(0) }, [1, 2]), None);
    }

    #[test]
    fn a_merge_of_two_inodes_is_a_conflict() {
        let (one, other) = (SubvolId(0), SubvolId(1));
        assert_eq!(check(both(), [file(A), file(B)]), Err(Conflict::Gfid { one, other }));
        assert_eq!(check(both(), [dir(A), file(B)]), Err(Conflict::Type { one, other }));
    }

    #[test]
    fn a_rename_that_a_minority_took_is_undone_unless_copies_accuse_each_other() {
        let seen = vec![file(A), file(B), file(B)].into();
        let merge = |right| EntryDecision::Merge { children: ChildSet::all(3), right };
        let conflict = Conflict::Gfid { one: SubvolId(0), other: SubvolId(1) };
        let from = Some(SubvolId(1));
        let plan = NamePlan { delete: only(0), create: only(0), from, settles: true, ..NamePlan::default() };
        assert_eq!(decide(&merge(ChildSet::all(3)), &seen), Ok(plan));
        assert_eq!(decide(&merge(ChildSet::NONE), &seen), Err(conflict));
        assert_eq!(
            decide(&merge(ChildSet::all(3)), &vec![file(A), file(B), NameOnChild::Absent].into()),
            Err(conflict)
        );
    }

    #[test]
    fn a_missing_gfid_is_taken_from_the_other_copy() {
        let plan = NamePlan { assign: only(0), from: Some(SubvolId(1)), ..NamePlan::default() };
        assert_eq!(check(both(), [file(Gfid::NULL), file(A)]), Ok(plan));
        assert_eq!(check(both(), [file(Gfid::NULL), NameOnChild::Absent]), Err(Conflict::NoGfid));
    }

    #[test]
    fn silence_concludes_nothing() {
        let unknown = NameOnChild::Unknown(Errno::ENOTCONN);
        let conflict = Conflict::NoAnswer { child: SubvolId(0), errno: Errno::ENOTCONN };
        assert_eq!(check(from_zero(), [unknown, file(A)]), Err(conflict));
        assert_eq!(check(both(), [unknown, file(A)]), Err(conflict));
    }

    fn sized(sizes: &[u64]) -> SubvolMap<Option<Copy>> {
        sizes.iter().map(|size| Some(Copy { size: *size, ..Copy::default() })).collect::<Vec<_>>().into()
    }

    #[test]
    fn of_two_inodes_under_a_name_the_rule_keeps_one_and_gives_it_to_all() {
        let seen = vec![file(A), file(B), NameOnChild::Absent].into();
        let copies = vec![sized(&[1])[SubvolId(0)], sized(&[2])[SubvolId(0)], None].into();
        let plan = settle(&seen, &copies, Resolve::Size).unwrap();
        assert_eq!((plan.delete, plan.create, plan.from), (only(0), only(0).or(only(2)), Some(SubvolId(1))));
        let plan = settle(&seen, &copies, Resolve::Child(SubvolId(0))).unwrap();
        assert_eq!((plan.delete, plan.from), (only(1), Some(SubvolId(0))));
    }

    #[test]
    fn a_name_that_the_source_may_have_lost_follows_an_unaccused_copy() {
        let of = |uneven, seen: Vec<NameOnChild>| survivor(SubvolId(0), uneven, &seen.into());
        assert_eq!(of(only(1), vec![NameOnChild::Absent, dir(A), dir(B)]), Some((SubvolId(1), A)));
        assert_eq!(of(ChildSet::NONE, vec![NameOnChild::Absent, dir(A), dir(A)]), None, "no crash explains it");
        assert_eq!(of(only(1), vec![dir(B), dir(A), dir(A)]), Some((SubvolId(1), A)));
        assert_eq!(of(only(1), vec![dir(B), dir(A), dir(B)]), None, "most copies agree with the source");
    }

    #[test]
    fn a_tie_and_a_directory_that_would_be_lost_settle_nothing() {
        let files = vec![file(A), file(B)].into();
        assert_eq!(settle(&files, &sized(&[1, 1]), Resolve::Size), None);
        assert_eq!(settle(&files, &sized(&[1, 2]), Resolve::Leave), None);
        let kinds = vec![file(A), dir(B)].into();
        assert_eq!(settle(&kinds, &sized(&[1, 1]), Resolve::Child(SubvolId(0))), None);
        assert!(settle(&kinds, &sized(&[1, 1]), Resolve::Child(SubvolId(1))).is_some(), "the file can go");
    }

    #[test]
    fn the_copies_that_agree_with_the_winner_stay_and_the_arbiter_is_no_winner() {
        let seen = vec![file(A), file(B), file(B)].into();
        let mut copies = sized(&[5, 7, 9]);
        copies[SubvolId(2)] = Some(Copy { size: 9, lacks_contents: true, ..Copy::default() });
        let plan = settle(&seen, &copies, Resolve::Size).unwrap();
        assert_eq!((plan.delete, plan.create, plan.from), (only(0), only(0), Some(SubvolId(1))));
    }
}
