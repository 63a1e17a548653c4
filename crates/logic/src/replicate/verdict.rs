//! What the outcomes of a change mean for the caller, and for the counters that accuse the copies that missed it
//! (`afr/afr-transaction.c` afr_changelog_post_op_do, afr_is_symmetric_error, afr_has_fop_cbk_quorum).

use mortar_types::{ChildSet, Errno, FileType, SubvolId, SubvolMap};

use super::changelog::{Changelog, Slot};
use super::lookup::final_errno;
use super::quorum::Quorum;
use super::refusal::is_refusal;

/// What became of the fop at one child.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Down, not locked, or without the dirty mark: not asked.
    NotTried,
    Done,
    Failed(Errno),
}

/// What the judgement depends on besides the outcomes.
#[derive(Clone, Debug)]
pub struct Terms {
    pub slot: Slot,
    pub quorum: Quorum,
    /// Children that held a good copy when the lock was taken; `None` for entry changes, which AFR does not check.
    pub good: Option<ChildSet>,
    /// The error of children that were not asked because they refused the lock or the mark.
    pub refused: Option<Errno>,
}

/// What the caller gets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The reply of one of the children that did it (the first good one).
    From(SubvolId),
    Error(Errno),
}

/// What must be recorded, on the children that did the change, before the caller may be answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mark {
    /// Nothing; a standing dirty mark may be cleared.
    Clean,
    /// These missed the change: +1 in the slot of each; a standing dirty mark may be cleared with it.
    Accuse(ChildSet),
    /// The outcome is unknown or useless: dirty must stand (and be raised where it does not) until a heal decides.
    StayDirty,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Verdict {
    pub answer: Answer,
    /// The copies that made the change. Marks are written there.
    pub done: ChildSet,
    pub mark: Mark,
}

impl Verdict {
    /// Whether the mark covers every one of `children` that differs from the answer. After a success, all copies without the change are
    /// accused. After a failure, the dirty mark stays unless no copy has made the change.
    pub fn accounts_for_all(&self, children: usize) -> bool {
        let without = ChildSet::all(children).minus(self.done);
        match (self.answer, self.mark) {
            (Answer::From(from), Mark::Clean) => self.done.contains(from) && without.is_empty(),
            (Answer::From(from), Mark::Accuse(missed)) => !missed.contains(from) && without.minus(missed).is_empty(),
            (Answer::Error(_), Mark::Clean) => self.done.is_empty(),
            (Answer::Error(_), Mark::StayDirty) => true,
            (Answer::From(_), Mark::StayDirty) | (Answer::Error(_), Mark::Accuse(_)) => false,
        }
    }

    /// The verdict if the `stale` copies made the change on old contents. They count for the quorum and are accused,
    /// and one of `good` gives the reply.
    #[must_use]
    pub fn with_stale(self, stale: ChildSet, good: ChildSet) -> Self {
        let missed = match self.mark {
            _ if stale.is_empty() => return self,
            Mark::StayDirty => return self,
            Mark::Clean => stale,
            Mark::Accuse(missed) => missed.or(stale),
        };
        debug_assert!(stale.minus(self.done).is_empty(), "stale copies are among those that made the change");
        let from = good.and(self.done).minus(stale).first().expect("a copy is stale only beside a good one");
        Self { answer: Answer::From(from), mark: Mark::Accuse(missed), ..self }
    }
}

pub fn judge(outcomes: &SubvolMap<Outcome>, terms: &Terms) -> Verdict {
    let done = outcomes.select(|_, outcome| *outcome == Outcome::Done);
    let verdict = |answer, mark| Verdict { answer, done, mark };
    let errnos = || {
        outcomes.iter().filter_map(|(_, outcome)| match outcome {
            Outcome::Failed(errno) => Some(*errno),
            _ => None,
        })
    };
    if done.is_empty() {
        let errno = errno_of_failure(outcomes, terms);
        let lost = outcomes.select(|_, outcome| *outcome == Outcome::Failed(Errno::ENOTCONN));
        let refusing = outcomes.select(|_, outcome| *outcome == Outcome::Failed(errno));
        if terms.slot == Slot::Entry
            && is_refusal(errno)
            && !lost.is_empty()
            && !terms.quorum.is_met(refusing, outcomes.len())
        {
            // A lost copy may have made the change, and too few speak against it to keep a heal from following it.
            return verdict(Answer::Error(Errno::ENOTCONN), Mark::StayDirty);
        }
        let symmetric = errno != Errno::ENOTCONN && errnos().all(|other| other == errno);
        // All refused it with the same errno: nothing changed anywhere, so nothing is pending.
        return verdict(Answer::Error(errno), if symmetric { Mark::Clean } else { Mark::StayDirty });
    }
    if let Some(good) = terms.good
        && good.and(done).is_empty()
    {
        // Only copies that were already bad took it: accusing the good ones now would make a split-brain.
        let of_good = outcomes.iter().filter(|(id, _)| good[*id]).find_map(|(_, outcome)| match outcome {
            Outcome::Failed(errno) => Some(*errno),
            _ => None,
        });
        return verdict(Answer::Error(of_good.unwrap_or(Errno::EIO)), Mark::StayDirty);
    }
    if !terms.quorum.is_met(done, outcomes.len()) {
        // The failed children's errno tells the caller more than the lost quorum (`afr_handle_quorum`); ENOTCONN if
        // there is none. Refusals count too: while an inode is being removed, some children no longer know it.
        let errno = final_errno(errnos().chain(terms.refused));
        // Some copy has made the change, and a heal may bring it to all, so a plain refusal would mislead the caller.
        let misleads = terms.slot == Slot::Entry && is_refusal(errno);
        return verdict(Answer::Error(if misleads { Errno::EIO } else { errno }), Mark::StayDirty);
    }
    let preferred = terms.good.map_or(done, |good| good.and(done));
    let from = preferred.first().expect("one did it, and one of the good if they are known");
    let missed = ChildSet::all(outcomes.len()).minus(done);
    verdict(Answer::From(from), if missed.is_empty() { Mark::Clean } else { Mark::Accuse(missed) })
}

/// Whether a change of names has missed its quorum only because copies refused it that a heal will bring up to date: they
/// are not `informed` of all names, or lack an inode. It succeeds if it is repeated after that heal.
pub fn awaits_heal(outcomes: &SubvolMap<Outcome>, verdict: &Verdict, informed: ChildSet) -> bool {
    let is_curable = |(id, outcome): (SubvolId, &Outcome)| match *outcome {
        Outcome::Failed(errno) => errno == Errno::ESTALE || is_refusal(errno) && !informed[id],
        Outcome::Done | Outcome::NotTried => true,
    };
    verdict.answer == Answer::Error(Errno::EIO)
        && !verdict.done.and(informed).is_empty()
        && outcomes.iter().all(is_curable)
}

/// The errno of a change that no copy has made. The good copies decide, because a stale one may lack the inode and would
/// turn their EEXIST into ENOENT. ENODATA, for a name, only says that a heal has not given the directory its layout yet.
fn errno_of_failure(outcomes: &SubvolMap<Outcome>, terms: &Terms) -> Errno {
    let failures = || {
        outcomes.iter().filter_map(|(id, outcome)| match outcome {
            Outcome::Failed(errno) => Some((id, *errno)),
            _ => None,
        })
    };
    let counts = |(id, errno): &(SubvolId, Errno)| {
        terms.good.is_none_or(|good| good[*id]) && (terms.slot != Slot::Entry || *errno != Errno::ENODATA)
    };
    match final_errno(failures().filter(counts).map(|(_, errno)| errno)) {
        Errno::ENOTCONN => final_errno(failures().map(|(_, errno)| errno)),
        // Both say that the inode is gone, and applications expect ENOENT.
        Errno::ESTALE if failures().any(|(_, errno)| errno == Errno::ENOENT) => Errno::ENOENT,
        errno => errno,
    }
}

/// The good copies that were shorter than another good one. `sizes`: each copy's size before a change, with no other
/// change under way.
///
/// Such a copy lacks an append that no mark records. The change hides that, by leaving a hole or by appending at
/// another offset.
pub fn found_short(sizes: &SubvolMap<Option<u64>>, good: ChildSet) -> ChildSet {
    let longest = good.iter().filter_map(|id| sizes[id]).max();
    good.filter(|id| sizes[id].is_some() && sizes[id] != longest)
}

/// The children that wrote less than the most. They count as failed (`afr/afr-inode-write.c`
/// afr_writev_handle_short_writes).
pub fn short_writes(written: &SubvolMap<Option<u32>>) -> ChildSet {
    let best = written.iter().filter_map(|(_, bytes)| *bytes).max();
    written.select(|_, bytes| bytes.is_some() && *bytes != best)
}

/// +1 in `slot` for each accused child: the pending part of an xattrop.
pub fn accusations(accused: ChildSet, children: usize, slot: Slot) -> SubvolMap<Changelog> {
    of_accused(accused, children, Changelog::in_slot(slot, 1))
}

/// The accusations after a change of attributes that `missed` have not made.
///
/// A copy from which a regular file is `gone` is accused of missing its contents instead. That copy may have seen the
/// file's removal, and the heal reads accusations of both contents and attributes as a missed creation
/// ([`new_inode_accusations`]).
pub fn attribute_accusations(
    missed: ChildSet,
    gone: ChildSet,
    children: usize,
    kind: FileType,
) -> SubvolMap<Changelog> {
    accusations(missed, children, Slot::Metadata).map(|child, accusation| {
        let lacks_file = kind == FileType::Regular && missed.and(gone).contains(child);
        if lacks_file { Changelog::in_slot(Slot::Data, 1) } else { *accusation }
    })
}

/// The kind of a new inode, as far as its marks care.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NewInode {
    Regular,
    Directory,
    /// Device nodes, fifos, sockets.
    Special,
}

/// Marks on a new inode that some child does not have (`afr/afr-transaction.c` afr_mark_new_entry_changelog,
/// afr_pending_set_new_entry): all of it is missing there. Symlinks and hard links get none.
pub fn new_inode_accusations(accused: ChildSet, children: usize, kind: NewInode) -> SubvolMap<Changelog> {
    let value = match kind {
        NewInode::Regular => Changelog([1, 1, 0]),
        // The data counter of a directory asks for a full crawl: its name index does not cover what is older.
        NewInode::Directory => Changelog([1, 1, 1]),
        NewInode::Special => Changelog([0, 1, 0]),
    };
    of_accused(accused, children, value)
}

fn of_accused(accused: ChildSet, children: usize, value: Changelog) -> SubvolMap<Changelog> {
    SubvolMap::from_fn(children, |id| if accused[id] { value } else { Changelog::CLEAN })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Outcome::{Done, Failed, NotTried};
    use super::*;

    fn set(members: &[u8]) -> ChildSet {
        members.iter().map(|member| *member == 1).collect()
    }

    fn run(outcomes: &[Outcome], quorum: Quorum, good: Option<&[u8]>) -> (Answer, Mark) {
        let good = good.map(set);
        let terms = Terms { slot: Slot::Data, quorum, good, refused: None };
        let verdict = judge(&outcomes.to_vec().into(), &terms);
        (verdict.answer, verdict.mark)
    }

    const FIRST: Answer = Answer::From(SubvolId(0));

    #[test]
    fn all_did_it() {
        assert_eq!(run(&[Done, Done], Quorum::None, Some(&[1, 1])), (FIRST, Mark::Clean));
    }

    #[test]
    fn a_change_awaits_only_the_heal_of_stale_copies() {
        let awaits = |outcomes: [Outcome; 3], informed: &[u8]| {
            let (outcomes, informed) = (outcomes.to_vec().into(), set(informed));
            let terms = Terms { slot: Slot::Entry, quorum: Quorum::Auto, good: Some(informed), refused: None };
            awaits_heal(&outcomes, &judge(&outcomes, &terms), informed)
        };
        let (lacks_file, has_name) = (Failed(Errno::ESTALE), Failed(Errno::EEXIST));
        assert!(awaits([lacks_file, has_name, Done], &[1, 0, 1]));
        assert!(!awaits([lacks_file, has_name, Done], &[1, 1, 1]), "an informed copy has refused");
        assert!(!awaits([lacks_file, Failed(Errno::EIO), Done], &[1, 0, 1]), "a disk has failed");
        assert!(!awaits([lacks_file, Done, Done], &[1, 1, 1]), "a quorum has made the change");
    }

    #[test]
    fn who_failed_or_was_down_is_accused() {
        assert_eq!(run(&[Done, NotTried], Quorum::None, None), (FIRST, Mark::Accuse(set(&[0, 1]))));
        let died = Failed(Errno::ENOTCONN);
        let second = Answer::From(SubvolId(1));
        assert_eq!(run(&[died, Done], Quorum::None, Some(&[1, 1])), (second, Mark::Accuse(set(&[1, 0]))));
    }

    #[test]
    fn a_stale_childs_refusal_is_not_told_of_what_a_good_one_did() {
        let outcomes: Vec<Outcome> = vec![Done, Failed(Errno::ENOENT), NotTried];
        let judged = |good: &[u8]| {
            let good = set(good);
            let terms = Terms { slot: Slot::Entry, quorum: Quorum::Auto, good: Some(good), refused: None };
            judge(&outcomes.clone().into(), &terms).answer
        };
        assert_eq!(judged(&[1, 0, 1]), Answer::Error(Errno::EIO));
        assert_eq!(judged(&[0, 1, 1]), Answer::Error(Errno::ENOENT));
    }

    #[test]
    fn the_same_error_everywhere_leaves_nothing_pending() {
        let full = Failed(Errno::ENOSPC);
        assert_eq!(run(&[full, full], Quorum::None, None), (Answer::Error(Errno::ENOSPC), Mark::Clean));
        assert_eq!(run(&[full, NotTried], Quorum::None, None), (Answer::Error(Errno::ENOSPC), Mark::Clean));
    }

    #[test]
    fn different_errors_leave_the_dirty_mark() {
        let outcomes = [Failed(Errno::ENOSPC), Failed(Errno::ENOTCONN)];
        assert_eq!(run(&outcomes, Quorum::None, None), (Answer::Error(Errno::ENOSPC), Mark::StayDirty));
        let lost = [Failed(Errno::ENOTCONN); 2];
        assert_eq!(run(&lost, Quorum::None, None), (Answer::Error(Errno::ENOTCONN), Mark::StayDirty));
    }

    #[test]
    fn quorum_lost_on_the_way_fails_the_change() {
        let outcomes = [Done, Failed(Errno::ENOTCONN), NotTried];
        assert_eq!(run(&outcomes, Quorum::Auto, None), (Answer::Error(Errno::ENOTCONN), Mark::StayDirty));
        let full = [Done, Failed(Errno::ENOSPC), Failed(Errno::ENOTCONN)];
        assert_eq!(run(&full, Quorum::Auto, None), (Answer::Error(Errno::ENOSPC), Mark::StayDirty));
        let outcomes = [Done, Done, NotTried];
        assert_eq!(run(&outcomes, Quorum::Auto, None), (FIRST, Mark::Accuse(set(&[0, 0, 1]))));
    }

    #[test]
    fn who_refused_the_lock_tells_why_quorum_was_lost() {
        let outcomes = vec![Done, Failed(Errno::ENOTCONN), NotTried].into();
        let terms = Terms { slot: Slot::Data, quorum: Quorum::Auto, good: None, refused: Some(Errno::ENOENT) };
        assert_eq!(judge(&outcomes, &terms).answer, Answer::Error(Errno::ENOENT));
        assert_eq!(judge(&outcomes, &terms).mark, Mark::StayDirty);
    }

    #[test]
    fn a_change_that_only_bad_copies_took_fails() {
        let outcomes = [Failed(Errno::ENOSPC), Done];
        assert_eq!(run(&outcomes, Quorum::None, Some(&[1, 0])), (Answer::Error(Errno::ENOSPC), Mark::StayDirty));
        let outcomes = [NotTried, Done];
        assert_eq!(run(&outcomes, Quorum::None, Some(&[1, 0])), (Answer::Error(Errno::EIO), Mark::StayDirty));
    }

    #[test]
    fn the_answer_comes_from_a_good_copy() {
        assert_eq!(run(&[Done, Done], Quorum::None, Some(&[0, 1])), (Answer::From(SubvolId(1)), Mark::Clean));
    }

    #[test]
    fn the_shorter_write_failed() {
        let written = SubvolMap::from(vec![Some(100), Some(40), None]);
        assert_eq!(short_writes(&written), set(&[0, 1, 0]));
    }

    #[test]
    fn marks_of_new_inodes_are_those_seen_on_real_bricks() {
        let of = |kind| new_inode_accusations(set(&[0, 1]), 2, kind)[SubvolId(1)].0;
        assert_eq!(of(NewInode::Regular), [1, 1, 0]);
        assert_eq!(of(NewInode::Directory), [1, 1, 1]);
        assert_eq!(of(NewInode::Special), [0, 1, 0]);
        assert_eq!(accusations(set(&[1, 0]), 2, Slot::Metadata)[SubvolId(0)].0, [0, 1, 0]);
    }

    fn outcome() -> impl Strategy<Value = Outcome> {
        prop_oneof![
            Just(Done),
            Just(NotTried),
            Just(Failed(Errno::ENOTCONN)),
            Just(Failed(Errno::ENOSPC)),
            Just(Failed(Errno::EIO)),
        ]
    }

    proptest! {
        /// An acknowledged change is on a good copy and on a quorum, and all other copies are accused of missing it.
        #[test]
        fn an_acknowledged_change_is_safe(
            cases in proptest::collection::vec((outcome(), any::<bool>()), 1..6), auto: bool,
        ) {
            let outcomes = SubvolMap::from(cases.iter().map(|case| case.0).collect::<Vec<_>>());
            let good: ChildSet = cases.iter().map(|case| case.1).collect();
            let everyone = ChildSet::all(cases.len());
            let quorum = if auto { Quorum::Auto } else { Quorum::None };
            let verdict = judge(&outcomes, &Terms { slot: Slot::Data, quorum, good: Some(good), refused: None });
            if let Answer::From(child) = verdict.answer {
                prop_assert!(good[child] && outcomes[child] == Done);
                prop_assert!(quorum.is_met(verdict.done, cases.len()));
                match verdict.mark {
                    Mark::Clean => prop_assert!(verdict.done == everyone),
                    Mark::Accuse(accused) => {
                        prop_assert_eq!(accused.and(verdict.done), ChildSet::NONE);
                        prop_assert!(accused.or(verdict.done) == everyone);
                    }
                    Mark::StayDirty => prop_assert!(false, "an answer without its mark"),
                }
            }
        }
    }

    #[test]
    fn a_copy_that_is_being_healed_does_not_choose_the_errno() {
        let answer = |last, good: &[u8]| {
            let terms = Terms { slot: Slot::Entry, quorum: Quorum::Auto, good: Some(set(good)), refused: None };
            judge(&vec![Failed(Errno::EEXIST), Failed(Errno::EEXIST), Failed(last)].into(), &terms).answer
        };
        assert_eq!(answer(Errno::ENOENT, &[1, 1, 0]), Answer::Error(Errno::EEXIST));
        assert_eq!(answer(Errno::ENODATA, &[1, 1, 1]), Answer::Error(Errno::EEXIST));
        assert_eq!(answer(Errno::ENOENT, &[0, 0, 1]), Answer::Error(Errno::ENOENT));
        assert_eq!(answer(Errno::ENOENT, &[0, 0, 0]), Answer::Error(Errno::ENOENT));
    }

    #[test]
    fn beside_a_lost_copy_only_a_quorum_refuses_a_name() {
        let (exists, lost) = (Outcome::Failed(Errno::EEXIST), Outcome::Failed(Errno::ENOTCONN));
        let terms = Terms { slot: Slot::Entry, quorum: Quorum::Auto, good: None, refused: None };
        let answer = |first| judge(&vec![first, lost, exists].into(), &terms).answer;
        assert_eq!(answer(Outcome::NotTried), Answer::Error(Errno::ENOTCONN));
        assert_eq!(answer(exists), Answer::Error(Errno::EEXIST));
    }
}
