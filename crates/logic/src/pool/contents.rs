//! Whether a command would lose data, judged by what the bricks' disks hold.
//!
//! The member that takes a command decides this before it proposes the command. It is no part of [`super::apply`], which
//! has no disks and must give the same result in every version.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::age::Record;

/// What the disk of a brick says about its replica set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Testimony {
    /// The ids of the bricks that its marks accuse, each with the path of one change that it lacks, if that is known.
    pub accused: BTreeMap<String, Option<String>>,
    /// The index was too long to be read to its end, so any brick may be accused.
    pub is_partial: bool,
    /// The brick has started empty, or is about to, and the heal has not filled it yet.
    pub is_being_filled: bool,
    /// The ids of the bricks that it doubts meanwhile ([`crate::replicate::doubts`]). Empty from older programs.
    #[serde(default)]
    pub doubts: Vec<String>,
    /// `None` if the brick's record cannot be read, and from older programs.
    #[serde(default)]
    pub ages: Option<Record>,
}

/// The ids of the bricks that may lack a change which another one of them has: those that are accused or cannot be read.
pub fn behind(bricks: &[(String, Option<Testimony>)]) -> Vec<String> {
    let is_accused = |id: &String| {
        let others = bricks.iter().filter(|(other, _)| other != id);
        others.filter_map(|(_, said)| said.as_ref()).any(|said| said.is_partial || said.accused.contains_key(id))
    };
    bricks.iter().filter(|(id, said)| said.is_none() || is_accused(id)).map(|(id, _)| id.clone()).collect()
}

/// A brick of a replica set that is about to lose bricks.
#[derive(Debug, Clone, Default)]
pub struct SetMember {
    pub id: String,
    pub leaves: bool,
    pub is_arbiter: bool,
    pub is_out_of_service: bool,
    pub is_fenced: bool,
    /// `None`: its disk cannot be read.
    pub testimony: Option<Testimony>,
}

/// Why a brick that stays may lack data. `by` is a place in the set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shortfall {
    OutOfService,
    Unreadable,
    BeingFilled,
    /// Its disk was restored or rolled back, which no mark shows.
    SetBack,
    Accused {
        by: usize,
        example: Option<String>,
    },
    Unchecked {
        by: usize,
    },
    /// It may have been behind when `by` joined, and a brick that could tell cannot be read.
    Doubted {
        by: usize,
    },
    Fenced,
}

impl SetMember {
    /// Whether the brick stays and holds contents. What such a brick accuses others of is not lost.
    pub const fn keeps_data(&self) -> bool {
        !self.leaves && !self.is_arbiter
    }

    fn shortfall(&self, set: &[Self]) -> Option<Shortfall> {
        if self.is_out_of_service {
            return Some(Shortfall::OutOfService);
        }
        let Some(own) = &self.testimony else { return Some(Shortfall::Unreadable) };
        if own.is_being_filled {
            return Some(Shortfall::BeingFilled);
        }
        let mut ages = set.iter().filter_map(|other| other.testimony.as_ref()?.ages.as_ref());
        if own.ages.as_ref().is_some_and(|own| ages.any(|theirs| theirs.remembers(&self.id) > own.age)) {
            return Some(Shortfall::SetBack);
        }
        let mut accusers = set.iter().enumerate().filter(|(_, other)| !other.keeps_data() || other.is_out_of_service);
        let accused = accusers.find_map(|(by, other)| {
            let theirs = other.testimony.as_ref()?;
            let accused =
                theirs.accused.get(&self.id).map(|example| Shortfall::Accused { by, example: example.clone() });
            accused.or_else(|| theirs.is_partial.then_some(Shortfall::Unchecked { by }))
        });
        let doubts = |other: &Self| other.testimony.as_ref().is_some_and(|theirs| theirs.doubts.contains(&self.id));
        let doubter = set.iter().position(doubts).filter(|_| set.iter().any(|other| other.testimony.is_none()));
        accused
            .or_else(|| doubter.map(|by| Shortfall::Doubted { by }))
            .or_else(|| self.is_fenced.then_some(Shortfall::Fenced))
    }
}

/// The shortfall of each brick that keeps data, with its place. Empty if one of them has all that the leaving bricks
/// have. A leaving brick that cannot be read accuses nobody: its disk may be dead.
pub fn shortfalls(set: &[SetMember]) -> Vec<(usize, Shortfall)> {
    let keepers = set.iter().enumerate().filter(|(_, brick)| brick.keeps_data());
    keepers.map(|(at, brick)| Some((at, brick.shortfall(set)?))).collect::<Option<_>>().unwrap_or_default()
}

/// What the root and the first files of a directory show of its use as a brick.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierUse {
    pub volume: Option<Uuid>,
    /// The gfids of its first files, in the order of their paths.
    pub gfids: Vec<Uuid>,
    /// A hash of the paths and sizes of its first files; `None` without files, and from older programs.
    #[serde(default)]
    pub listing: Option<[u8; 32]>,
    /// The range of hashes that its root has, which copies share and other sets lack. `None` if it is empty, and from older
    /// programs.
    #[serde(default)]
    pub range: Option<(u32, u32)>,
    pub has_files: bool,
    /// Some file is not empty. On an arbiter, all are.
    pub has_contents: bool,
    pub has_pending_heals: bool,
    /// It was taken out of a replica set that went on without it. False from older programs.
    #[serde(default)]
    pub has_left: bool,
    /// As in [`Testimony`].
    #[serde(default)]
    pub ages: Option<Record>,
    /// It has last served as an arbiter. False for bricks of GlusterFS and of older programs.
    #[serde(default)]
    pub was_arbiter: bool,
    pub is_sharded: bool,
}

/// Why the bricks of an earlier volume do not fit the places that they get in a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misfit {
    /// They hold different files, and would heal each other.
    WereNoCopies(usize, usize),
    /// They hold the same files, which would be in the volume twice.
    WereCopies(usize, usize),
    /// Its empty files would be read as good copies.
    WasArbiter(usize),
    /// It alone has the contents of its set's files, and an arbiter serves none.
    WouldBeArbiter(usize),
    /// They are plain folders with different files, of which mounts would show only one's.
    Differ(usize, usize),
}

/// Checks the bricks of a new volume with sets of `group` bricks. `has_arbiters`: the last one of each is an arbiter.
pub fn misfit(bricks: &[EarlierUse], group: usize, has_arbiters: bool) -> Option<Misfit> {
    let is_arbiter = |at: usize| has_arbiters && at % group == group - 1;
    let is_alone = |at: usize| set_of(bricks, group, at).filter(|brick| brick.has_files).count() == 1;
    let counts_as_data = |at: &usize| bricks[*at].has_files && (!is_arbiter(*at) || is_alone(*at));
    if let Some(at) = (0..bricks.len()).filter(|at| bricks[*at].was_arbiter).find(counts_as_data) {
        return Some(Misfit::WasArbiter(at));
    }
    for (number, set) in bricks.chunks(group).enumerate().filter(|_| has_arbiters) {
        if let [copies @ .., arbiter] = set
            && arbiter.has_contents
            && !copies.iter().any(|copy| copy.has_contents && copy.volume == arbiter.volume)
        {
            return Some(Misfit::WouldBeArbiter(number * group + copies.len()));
        }
    }
    for (number, set) in bricks.chunks(group).enumerate() {
        let copies = (number * group..).zip(set).take(group - usize::from(has_arbiters));
        let mut folders = copies.filter(|(_, brick)| brick.gfids.is_empty() && brick.listing.is_some());
        if let Some((at, first)) = folders.next()
            && let Some((other_at, _)) = folders.find(|(_, other)| other.listing != first.listing)
        {
            return Some(Misfit::Differ(at, other_at));
        }
    }
    let used = || bricks.iter().enumerate().filter(|(_, brick)| brick.volume.is_some() && !brick.gfids.is_empty());
    let mut pairs = used().flat_map(|one| used().map(move |other| (one, other)));
    pairs.find_map(|((at, one), (other_at, other))| {
        // Copies that wait for a heal may differ in all their files. Their ranges then tell whether they are copies.
        let is_healed = !one.has_pending_heals && !other.has_pending_heals;
        let share_range = one.range.zip(other.range).map(|(one, other)| one == other);
        let is_apart = || !one.gfids.iter().any(|gfid| other.gfids.contains(gfid));
        if at / group != other_at / group {
            let were_copies = !is_healed && one.volume == other.volume && share_range == Some(true);
            (one.gfids == other.gfids || were_copies).then_some(Misfit::WereCopies(at, other_at))
        } else if one.volume != other.volume || ((is_healed || share_range == Some(false)) && is_apart()) {
            Some(Misfit::WereNoCopies(at, other_at))
        } else {
            // Pending heals are no excuse: no mark accuses an arbiter of its empty files.
            (!is_arbiter(at) && !one.has_contents && other.has_contents).then_some(Misfit::WasArbiter(at))
        }
    })
}

/// Finds a brick that has left its replica set, and would be a copy of a used one or return to `volume`. No mark accuses
/// it of what it has missed. One that could not be told of its replacement, or was restored, is older than its copies
/// remember.
pub fn outdated(bricks: &[EarlierUse], group: usize, volume: Uuid) -> Option<usize> {
    (0..bricks.len()).find(|at| {
        let (brick, set) = (&bricks[*at], set_of(bricks, group, *at));
        let is_set_back = brick.ages.as_ref().is_some_and(|own| {
            let mut records = set.clone().filter_map(|other| other.ages.as_ref());
            records.any(|theirs| theirs.volume == own.volume && theirs.remembers(&own.brick) > own.age)
        });
        let has_copies = set.filter(|other| other.volume.is_some()).count() > 1;
        is_set_back || brick.has_left && (brick.volume == Some(volume) || has_copies)
    })
}

fn set_of(bricks: &[EarlierUse], group: usize, at: usize) -> impl Iterator<Item = &EarlierUse> + Clone {
    bricks[at - at % group..].iter().take(group)
}

/// Whether `brick` is new in a `set` whose other bricks have files. Unless they accuse it, it passes for a good copy.
pub fn must_be_filled(brick: &EarlierUse, set: &[EarlierUse]) -> bool {
    brick.volume.is_none() && !brick.has_files && set.iter().any(|other| other.has_files)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A set whose first brick leaves, with the places that each brick accuses.
    fn set(accused: &[&[usize]]) -> Vec<SetMember> {
        let brick = |(at, accused): (usize, &&[usize])| {
            let accused = accused.iter().map(|other| (other.to_string(), None)).collect();
            let testimony = Some(Testimony { accused, ..Testimony::default() });
            SetMember { id: at.to_string(), leaves: at == 0, testimony, ..SetMember::default() }
        };
        accused.iter().enumerate().map(brick).collect()
    }

    #[test]
    fn one_copy_that_has_everything_is_enough() {
        assert_eq!(shortfalls(&set(&[&[], &[0]])), []);
        assert_eq!(shortfalls(&set(&[&[1], &[]])), [(1, Shortfall::Accused { by: 0, example: None })]);
        assert_eq!(shortfalls(&set(&[&[1], &[], &[1]])), []);
        assert_eq!(shortfalls(&set(&[&[], &[2], &[1]])), []);
        assert_eq!(shortfalls(&set(&[&[1, 2], &[], &[]])).len(), 2);
    }

    #[test]
    fn a_restored_disk_does_not_stand_in_for_the_leaving_one() {
        for (age, found) in [(7, vec![]), (6, vec![(1, Shortfall::SetBack)])] {
            let mut set = set(&[&[], &[]]);
            let mut leaving = Record::new(Uuid::nil(), "0");
            leaving.hear("1", 7);
            for (brick, ages) in set.iter_mut().zip([leaving, Record { age, ..Record::new(Uuid::nil(), "1") }]) {
                brick.testimony.get_or_insert_default().ages = Some(ages);
            }
            assert_eq!(shortfalls(&set), found);
        }
    }

    #[test]
    fn a_dead_disk_may_leave_unless_the_other_copy_is_known_to_be_behind() {
        let judged = |change: fn(&mut Vec<SetMember>)| {
            let mut set = set(&[&[], &[], &[]]);
            (set[0].testimony, set[2].is_arbiter) = (None, true);
            change(&mut set);
            shortfalls(&set).pop().map(|(_, shortfall)| shortfall)
        };
        fn said(brick: &mut SetMember) -> &mut Testimony {
            brick.testimony.get_or_insert_default()
        }
        assert_eq!(judged(|_| {}), None);
        assert_eq!(judged(|set| set[1].is_fenced = true), Some(Shortfall::Fenced));
        assert_eq!(judged(|set| set[1].is_out_of_service = true), Some(Shortfall::OutOfService));
        assert_eq!(judged(|set| set[1].testimony = None), Some(Shortfall::Unreadable));
        assert_eq!(judged(|set| said(&mut set[1]).is_being_filled = true), Some(Shortfall::BeingFilled));
        assert_eq!(judged(|set| said(&mut set[2]).is_partial = true), Some(Shortfall::Unchecked { by: 2 }));
        let doubted = judged(|set| said(&mut set[2]).doubts = vec!["1".to_owned()]);
        assert_eq!(doubted, Some(Shortfall::Doubted { by: 2 }));
        let by_arbiter = judged(|set| said(&mut set[2]).accused = [("1".to_owned(), None)].into());
        assert_eq!(by_arbiter, Some(Shortfall::Accused { by: 2, example: None }));
    }

    #[test]
    fn a_brick_may_be_behind_if_it_is_accused_or_cannot_be_read() {
        let accuses = |id: &str| Testimony { accused: [(id.to_owned(), None)].into(), ..Testimony::default() };
        let pair = |first, second| behind(&[("0".to_owned(), first), ("1".to_owned(), second)]);
        let clean = || Some(Testimony::default());
        assert_eq!(pair(clean(), clean()), [""; 0]);
        assert_eq!(pair(clean(), None), ["1"]);
        assert_eq!(pair(Some(accuses("1")), clean()), ["1"]);
        assert_eq!(pair(Some(accuses("1")), Some(accuses("0"))), ["0", "1"]);
        assert_eq!(pair(clean(), Some(Testimony { is_partial: true, ..Testimony::default() })), ["0"]);
    }

    #[test]
    fn a_folder_with_files_may_be_any_brick_but_the_arbiter() {
        for at in 0..3 {
            let mut set: [EarlierUse; 3] = Default::default();
            (set[at].has_files, set[at].has_contents) = (true, true);
            assert_eq!(misfit(&set, 3, true), (at == 2).then_some(Misfit::WouldBeArbiter(2)));
            assert_eq!(set.each_ref().map(|brick| must_be_filled(brick, &set)), [0, 1, 2].map(|other| other != at));
        }
    }

    #[test]
    fn folders_of_one_set_must_not_differ() {
        let folder = |hash| EarlierUse { listing: (hash > 0).then_some([hash; 32]), ..EarlierUse::default() };
        assert_eq!(misfit(&[1, 1, 2, 0].map(folder), 2, false), None);
        assert_eq!(misfit(&[0, 0, 0, 1, 0, 2].map(folder), 3, false), Some(Misfit::Differ(3, 5)));
    }

    #[test]
    fn a_brick_that_has_left_is_used_only_as_the_one_copy_of_another_volume() {
        let (earlier, other) = (Uuid::nil(), Uuid::max());
        let brick = |letter| EarlierUse {
            volume: (letter != '.').then_some(earlier),
            has_left: letter == 'L',
            ..EarlierUse::default()
        };
        let found = |bricks: &str, volume| outdated(&bricks.chars().map(brick).collect::<Vec<_>>(), 2, volume);
        assert_eq!(["uuuL", "LL", "uu.L", "uuuu"].map(|bricks| found(bricks, other)), [Some(3), Some(0), None, None]);
        assert_eq!([".L", "uu"].map(|bricks| found(bricks, earlier)), [Some(1), None]);
    }

    #[test]
    fn bricks_of_an_earlier_volume_keep_their_sets_and_roles() {
        let of_set = |set| EarlierUse {
            volume: Some(Uuid::nil()),
            gfids: vec![Uuid::from_u128(set)],
            has_files: true,
            has_contents: true,
            ..EarlierUse::default()
        };
        assert_eq!(misfit(&[2, 2, 1, 1].map(of_set), 2, false), None);
        assert_eq!(misfit(&[1, 2, 1, 2].map(of_set), 2, false), Some(Misfit::WereNoCopies(0, 1)));
        assert_eq!(misfit(&[1, 1].map(of_set), 1, false), Some(Misfit::WereCopies(0, 1)));
        let mut three = [1, 1, 1].map(of_set);
        three[2].has_contents = false;
        assert_eq!(misfit(&three, 3, true), None);
        assert_eq!(misfit(&three, 3, false), Some(Misfit::WasArbiter(2)));
        three[0].has_pending_heals = true;
        three[1].has_pending_heals = true;
        assert_eq!(misfit(&three, 3, false), Some(Misfit::WasArbiter(2)));
        three.reverse();
        assert_eq!(misfit(&three, 3, true), Some(Misfit::WasArbiter(0)));
    }

    #[test]
    fn a_brick_that_is_older_than_its_copy_remembers_is_outdated() {
        let mut good = Record::new(Uuid::nil(), "0");
        good.hear("1", 7);
        for (age, found) in [(7, None), (6, Some(1))] {
            let records = [good.clone(), Record { age, ..Record::new(Uuid::nil(), "1") }];
            let pair = records.map(|record| EarlierUse { ages: Some(record), ..EarlierUse::default() });
            assert_eq!(outdated(&pair, 2, Uuid::max()), found);
        }
    }

    #[test]
    fn bricks_that_wait_for_a_heal_are_told_apart_by_their_ranges() {
        let brick = |(file, start)| EarlierUse {
            volume: Some(Uuid::nil()),
            gfids: vec![Uuid::from_u128(file)],
            range: Some((start, start + 9)),
            has_pending_heals: file == 1,
            ..EarlierUse::default()
        };
        let (copies, others) = ([(1, 0), (2, 0)].map(brick), [(1, 0), (2, 10)].map(brick));
        assert_eq!([2, 1].map(|group| misfit(&copies, group, false)), [None, Some(Misfit::WereCopies(0, 1))]);
        assert_eq!([2, 1].map(|group| misfit(&others, group, false)), [Some(Misfit::WereNoCopies(0, 1)), None]);
        assert_eq!(misfit(&[(1, 0), (1, 10)].map(brick), 2, false), None, "one has missed a rebalance");
    }

    #[test]
    fn an_arbiter_serves_no_data_even_without_its_set() {
        let arbiter = EarlierUse { was_arbiter: true, has_files: true, ..EarlierUse::default() };
        assert_eq!(misfit(&[arbiter.clone(), EarlierUse::default()], 2, false), Some(Misfit::WasArbiter(0)));
        assert_eq!(misfit(std::slice::from_ref(&arbiter), 1, false), Some(Misfit::WasArbiter(0)));
        let new = EarlierUse::default;
        assert_eq!(misfit(&[new(), new(), arbiter.clone()], 3, true), Some(Misfit::WasArbiter(2)));
        assert_eq!(misfit(&[EarlierUse { has_files: false, ..arbiter }], 1, false), None);
    }
}
