//! What bricks are told of snapshots, and which bricks of a replica set hold a new one (ADR 33).
//!
//! ```text
//! past       what processes of the pool ask a view about the time since its snapshot
//! heal       which brick copies which snapshot from which
//! diff       what differs between two snapshots, joined from all replica sets
//! schedule   when a snapshot is due, and which ones expire
//! catalog    the snapshots that `.snaps` shows
//! ```

pub mod catalog;
pub mod diff;
pub mod heal;
pub mod past;
pub mod schedule;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use mortar_api::snapshot::CutReport;
use mortar_types::Gfid;

use crate::replicate::changelog::{Changelog, Slot};

/// A mount pauses, and a brick holds changes back, for no longer than this.
pub const PAUSE_MAX: Duration = Duration::from_secs(2);
/// All bricks must hold changes back before the first mount goes on by itself.
pub const HELD_WITHIN: Duration = PAUSE_MAX.saturating_sub(Duration::from_millis(200));

/// For this long after a brick's start, mounts may still be making up for what a power cut has taken from it.
pub const YOUNG_MS: u64 = 15_000;
/// Bricks whose ages differ by less have started together.
const TOGETHER_MS: u64 = 2_000;

/// The process that restores or clones, as it names itself to bricks.
pub const RESTORER: &str = "restore";

/// Follows a brick's path in the name under which it serves `.snaps` to GlusterFS's clients.
pub const SNAPD_SUFFIX: &str = "//snapd";

/// Follows a brick's path in the name of a view. No brick's path has two slashes in a row.
const VIEW_INFIX: &str = "//snapshot/";

/// Follows the name of a view that a secondary's mounts read. It states the volume's own id, so that they can go on to the next.
pub const SHOWN_SUFFIX: &str = "//shown";

/// The name under which a brick serves a snapshot. A program that knows no snapshots refuses it.
pub fn view_name(brick: &str, number: u64) -> String {
    format!("{brick}{VIEW_INFIX}{number}")
}

/// The brick's path in a name that a client asks for, and the snapshot's number if it has one.
pub fn split_view_name(name: &str) -> (&str, Option<u64>) {
    let view = name
        .trim_end_matches(SHOWN_SUFFIX)
        .rsplit_once(VIEW_INFIX)
        .and_then(|(brick, number)| Some((brick, Some(number.parse().ok()?))));
    view.unwrap_or((name, None))
}

/// The volume id that a view states. Clients keep to the id that they have seen first, so a mount of a deleted snapshot
/// refuses another one of the same name.
pub const fn view_id(volume_id: Gfid, number: u64) -> Gfid {
    Gfid((u128::from_be_bytes(volume_id.0) ^ number as u128).to_be_bytes())
}

/// The snapshots of a volume, as the volfiles of its bricks state them: `9,3,7+` for two of them, the second active.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct SnapshotTerms {
    /// The highest number that the pool has recorded.
    pub last: u64,
    /// For each snapshot, whether it is active.
    pub kept: BTreeMap<u64, bool>,
    /// The volume is being restored or is a secondary, and admits mounts only to its snapshots. Written as a last word `closed`.
    pub is_closed: bool,
}

impl SnapshotTerms {
    /// The option of `storage/posix`.
    pub const OPTION: &str = "snapshots";

    /// A number beyond `last` may be that of a snapshot which is just being taken, or which an old volfile lacks.
    pub fn is_deleted(&self, number: u64) -> bool {
        number <= self.last && !self.kept.contains_key(&number)
    }

    pub fn is_active(&self, number: u64) -> bool {
        self.kept.get(&number) == Some(&true)
    }
}

impl fmt::Display for SnapshotTerms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.last)?;
        self.kept
            .iter()
            .try_for_each(|(number, is_active)| write!(f, ",{number}{}", if *is_active { "+" } else { "" }))?;
        f.write_str(if self.is_closed { ",closed" } else { "" })
    }
}

impl FromStr for SnapshotTerms {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut words = text.trim_end_matches(",closed").split(',');
        let last = words.next().unwrap_or_default().parse()?;
        let kept = words.map(|word| Ok((word.trim_end_matches('+').parse()?, word.ends_with('+'))));
        Ok(Self { last, kept: kept.collect::<Result<_, Self::Err>>()?, is_closed: text.ends_with(",closed") })
    }
}

/// Whether the value of a dirty mark stands for a change that has failed, while all clients are at rest. A lock that is
/// kept between writes explains one count of the contents.
pub fn is_orphaned(dirty: &[u8], is_locked: bool) -> bool {
    let explained = Changelog::in_slot(Slot::Data, is_locked.into());
    Changelog::from_bytes(dirty).is_some_and(|dirty| !dirty.is_clean() && dirty != explained)
}

/// A brick of a replica set at a cut.
#[derive(Clone, Default, Debug)]
pub struct CutMember {
    pub id: String,
    pub is_arbiter: bool,
    pub is_fenced: bool,
    /// `None`: it takes no part.
    pub report: Option<CutReport>,
}

/// The bricks of a set that are to hold a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holders {
    /// Their places in the set. Never empty.
    pub places: Vec<usize>,
    /// More bricks would hold it if no change had been under way.
    pub is_unsettled: bool,
}

/// Why no brick of a set can hold a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NoHolder {
    /// Those that take no part may have changes that the others lack.
    TooFew,
    AllBehind,
}

/// Chooses bricks that have every acknowledged change, and are equal.
///
/// # Errors
/// There is none.
pub fn holders(set: &[CutMember], has_witness: bool) -> Result<Holders, NoHolder> {
    let reports = || set.iter().filter_map(|member| member.report.as_ref());
    if reports().count() * 2 + usize::from(has_witness) <= set.len() {
        return Err(NoHolder::TooFew);
    }
    let is_accused = |member: &CutMember| reports().any(|other| other.accused.contains(&member.id));
    let is_whole = |member: &CutMember, own: &CutReport| {
        !(member.is_arbiter || member.is_fenced || own.is_being_filled || is_accused(member))
    };
    let whole = set.iter().enumerate().filter_map(|(at, member)| Some((at, member, member.report.as_ref()?)));
    let whole: Vec<(usize, &CutReport)> =
        whole.filter(|(_, member, own)| is_whole(member, own)).map(|(at, _, own)| (at, own)).collect();
    // A mount that lacks a brick accuses it of a power cut's losses only when it is back.
    let rank = |own: &CutReport| (own.paused.len(), own.age_ms.min(YOUNG_MS));
    let (first, best) = *whole.iter().rev().max_by_key(|(_, own)| rank(own)).ok_or(NoHolder::AllBehind)?;
    let is_peer = |own: &CutReport| {
        own.paused == best.paused && (own.age_ms >= YOUNG_MS || own.age_ms + TOGETHER_MS > best.age_ms)
    };
    let places: Vec<usize> = whole.iter().filter(|(_, own)| is_peer(own)).map(|(at, _)| *at).collect();
    // A brick that fails changes keeps their dirty marks, however equal the others are.
    let unsettles =
        |member: &CutMember| member.report.as_ref().is_some_and(|it| it.is_unsettled) && !is_accused(member);
    let is_unsettled = places.len() > 1 && set.iter().any(unsettles);
    Ok(Holders { places: if is_unsettled { vec![first] } else { places }, is_unsettled })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(count: usize, has_witness: bool, change: fn(&mut [CutMember])) -> Result<Vec<usize>, NoHolder> {
        let report = Some(CutReport { age_ms: 60_000, ..CutReport::default() });
        let member = |at: usize| CutMember { id: at.to_string(), report: report.clone(), ..CutMember::default() };
        let mut set: Vec<CutMember> = (0..count).map(member).collect();
        change(&mut set);
        holders(&set, has_witness).map(|holders| holders.places)
    }

    fn said(member: &mut CutMember) -> &mut CutReport {
        member.report.get_or_insert_default()
    }

    #[test]
    fn equal_copies_hold_a_snapshot_and_those_that_may_be_behind_do_not() {
        assert_eq!(chosen(1, false, |_| {}), Ok(vec![0]));
        assert_eq!(chosen(3, false, |set| set[2].is_arbiter = true), Ok(vec![0, 1]));
        assert_eq!(chosen(3, false, |set| _ = said(&mut set[2]).accused.insert("0".into())), Ok(vec![1, 2]));
        assert_eq!(chosen(2, false, |set| said(&mut set[0]).is_being_filled = true), Ok(vec![1]));
        assert_eq!(chosen(2, false, |set| _ = said(&mut set[1]).paused.insert("mount".into())), Ok(vec![1]));
        assert_eq!(chosen(2, false, |set| said(&mut set[0]).age_ms = 3000), Ok(vec![1]));
        assert_eq!(chosen(2, false, |set| set.iter_mut().for_each(|it| said(it).age_ms = 3000)), Ok(vec![0, 1]));
    }

    #[test]
    fn copies_that_may_differ_leave_one_holder() {
        assert_eq!(chosen(3, false, |set| said(&mut set[2]).is_unsettled = true), Ok(vec![0]));
        let is_full = |set: &mut [CutMember]| {
            said(&mut set[2]).is_unsettled = true;
            said(&mut set[0]).accused.insert("2".into());
        };
        assert_eq!(chosen(3, false, is_full), Ok(vec![0, 1]));
    }

    #[test]
    fn a_lock_explains_no_dirty_mark_of_names() {
        let orphaned = |counts: [u32; 3], is_locked| is_orphaned(&Changelog(counts).to_bytes(), is_locked);
        assert!(!orphaned([1, 0, 0], true) && !orphaned([0; 3], false));
        assert!(orphaned([1, 0, 0], false) && orphaned([2, 0, 0], true) && orphaned([0, 0, 1], true));
    }

    #[test]
    fn absent_bricks_must_be_outvoted() {
        assert_eq!(chosen(1, false, |set| set[0].report = None), Err(NoHolder::TooFew));
        assert_eq!(chosen(2, false, |set| set[0].report = None), Err(NoHolder::TooFew));
        assert_eq!(chosen(3, false, |set| set[0].report = None), Ok(vec![1, 2]));
        assert_eq!(chosen(2, true, |set| set[0].report = None), Ok(vec![1]));
        assert_eq!(chosen(2, true, |set| (set[0].report, set[1].is_fenced) = (None, true)), Err(NoHolder::AllBehind));
    }

    #[test]
    fn terms_and_names_are_read_as_they_are_written() {
        let terms: SnapshotTerms = "9,3,7+".parse().unwrap();
        assert_eq!(terms.to_string(), "9,3,7+");
        assert_eq!([3, 5, 7, 10].map(|it| terms.is_deleted(it)), [false, true, false, false]);
        assert_eq!([3, 7].map(|it| terms.is_active(it)), [false, true]);
        assert_eq!("9,3,closed".parse::<SnapshotTerms>().unwrap().to_string(), "9,3,closed");
        assert!("9,x".parse::<SnapshotTerms>().is_err());
        assert_eq!(split_view_name(&view_name("/srv/b", 7)), ("/srv/b", Some(7)));
        assert_eq!(split_view_name("/srv/snapshot/7"), ("/srv/snapshot/7", None));
    }
}
