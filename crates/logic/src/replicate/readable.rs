//! Which copies of an inode may be read (`afr/afr-common.c` afr_replies_interpret, afr_accuse_smallfiles).

use mortar_types::{ChildSet, FileType, SubvolMap, Timespec};

use super::changelog::{Changelog, Counters, Slot, TENTATIVE};
use super::quorum::Quorum;

/// What one child said of the inode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InodeReport {
    pub kind: FileType,
    /// The size in bytes.
    pub size: u64,
    pub counters: Counters,
    /// An inodelk of the I/O domain is held there: sizes may differ in the middle of a write.
    pub locked: bool,
    /// The number of the inode's names.
    pub links: u32,
    /// When its contents, attributes or names changed last.
    pub changed: Timespec,
}

/// Where contents (names, for a directory) and where attributes may be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Readable {
    pub data: ChildSet,
    pub metadata: ChildSet,
    /// The copies that have missed no change of contents or names: as `data`, and also arbiters, which know the names as
    /// well as any other copy.
    pub informed: ChildSet,
    /// As `metadata`, and also arbiters, from which a heal can take attributes.
    pub metadata_sources: ChildSet,
    /// The copies that have the last change of a file, as far as that can be told without an accusation. Reads prefer them.
    /// A missed link or unlink is recorded on the directory, and a write that GlusterFS's client has left out is recorded late.
    pub latest: ChildSet,
}

impl Readable {
    /// Where both may be read.
    pub fn both(&self) -> ChildSet {
        self.data.and(self.metadata)
    }
}

/// The slot whose accusation makes the contents of such an inode unreadable.
pub const fn content_slot(kind: FileType) -> Slot {
    if matches!(kind, FileType::Directory) { Slot::Entry } else { Slot::Data }
}

/// The copies that have answered and have missed no acknowledged change of this kind.
///
/// A client that is cut off in the middle of an accusation leaves it on fewer copies than a quorum, and others may then
/// accuse those. If that leaves no copy with contents, only a quorum's accusations count, as in the heal
/// ([`crate::heal::find_direction`]). A copy that has not answered may be one more accuser.
pub fn unaccused(
    said: &SubvolMap<Option<&Counters>>,
    slot: Slot,
    arbiter: Option<ChildSet>,
    quorum: Quorum,
) -> ChildSet {
    let answered = said.select(|_, counters| counters.is_some());
    let accusers = |child| said.select(|_, counters| counters.is_some_and(|counters| counters.accuses(child, slot)));
    let clean = answered.filter(|child| accusers(child).is_empty());
    let has_contents = !clean.minus(arbiter.unwrap_or(ChildSet::NONE)).is_empty();
    if has_contents || slot == Slot::Entry {
        return clean;
    }
    if said.len() < 3 || !quorum.is_configured() {
        let counts = |child| said.iter().map(move |(_, counters)| counters.map(|said| said.pending[child].get(slot)));
        return clean.or(answered.filter(|child| counts(child).all(|count| matches!(count, Some(0 | TENTATIVE)))));
    }
    let silent = ChildSet::all(said.len()).minus(answered);
    clean.or(answered.filter(|child| !quorum.is_met(accusers(child).or(silent), said.len())))
}

/// From the replies of a lookup by gfid; `None` where a child failed or was not asked. `arbiter` children hold no data.
pub fn interpret(reports: &SubvolMap<Option<InodeReport>>, arbiter: Option<ChildSet>, quorum: Quorum) -> Readable {
    let said = SubvolMap::from_fn(reports.len(), |child| reports[child].as_ref().map(|report| &report.counters));
    let kind = reports.iter().find_map(|(_, report)| Some(report.as_ref()?.kind)).unwrap_or(FileType::Regular);
    let [data, metadata] = [content_slot(kind), Slot::Metadata].map(|slot| unaccused(&said, slot, arbiter, quorum));
    let latest = latest(reports);
    let mut readable = Readable { data, metadata, informed: data, metadata_sources: metadata, latest };
    let is_directory = |report: &InodeReport| content_slot(report.kind) == Slot::Entry;
    readable.informed = if reports.iter().any(|(_, report)| report.as_ref().is_some_and(is_directory)) {
        most_marked(&reports.map(|_, report| report.as_ref().map(|report| report.counters.dirty)), readable.data)
    } else {
        readable.data
    };
    if let Some(arbiter) = arbiter {
        readable.data = readable.data.minus(arbiter);
        readable.metadata = readable.metadata.minus(arbiter);
    }
    accuse_small_files(reports, &mut readable.data);
    let behind = readable.data.minus(with_last_write(reports, readable.data));
    // Old contents are worse than an old count of links.
    let are_all_behind = !behind.is_empty() && latest.and(readable.data).minus(behind).is_empty();
    readable.latest = if are_all_behind { readable.data } else { latest }.minus(behind);
    readable
}

/// Those of `unaccused` that surely have the last write. GlusterFS's client accuses an absent copy only when it gives
/// its lock back, which it does not do while it writes without a pause. Until then, only its lock and its dirty mark
/// show which copies it writes to.
fn with_last_write(reports: &SubvolMap<Option<InodeReport>>, unaccused: ChildSet) -> ChildSet {
    let file = |child| reports[child].as_ref().filter(|report: &&InodeReport| report.kind == FileType::Regular);
    let marks = |child| file(child).map_or(0, |report| report.counters.dirty.get(Slot::Data));
    let changed = |child| file(child).map(|report| report.changed).unwrap_or_default();
    let marked = unaccused.filter(|child| marks(child) != 0);
    if marked.is_empty() {
        return unaccused;
    }
    let locked = marked.filter(|child| file(child).is_some_and(|report| report.locked));
    let Some(newest) = locked.iter().map(changed).max() else {
        // The writer is gone. The heal will choose its source in the same way.
        return marked.with_max(marks).with_max(changed);
    };
    // A client that waits for the writer may hold the lock of a returned copy. Times that differ less may be those of
    // a write that is under way.
    locked.filter(|child| Timespec { sec: changed(child).sec.saturating_add(1), ..changed(child) } > newest)
}

/// Where the copies of a file disagree about the number of its names: those that changed last. Otherwise all.
fn latest(reports: &SubvolMap<Option<InodeReport>>) -> ChildSet {
    let files = || reports.iter().filter_map(|(_, report)| report.as_ref()).filter(|of| of.kind != FileType::Directory);
    let links = files().next().map(|report| report.links);
    if files().all(|report| Some(report.links) == links) {
        return ChildSet::all(reports.len());
    }
    // A file without names never gets one again, but clients that have it open may have changed its ctime since.
    let last = files().map(|report| (report.links == 0, report.changed)).max();
    reports.select(|_, report| report.as_ref().map(|report| (report.links == 0, report.changed)) == last)
}

/// Those of `unaccused` that took part in every change of names in which any of them did. A change raises its mark first
/// and accuses the copies that missed it last. If its client is lost in between, only the marks show which copies know of
/// it. After a crash of all, they only show how far each disk has gone back, and the heal keeps the names of all.
pub fn most_marked(dirty: &SubvolMap<Option<Changelog>>, unaccused: ChildSet) -> ChildSet {
    if unaccused.iter().all(|child| dirty[child].is_some_and(|dirty| dirty.get(Slot::Data) != 0)) {
        return unaccused;
    }
    let marks = |child| dirty[child].map(|dirty| dirty.get(Slot::Entry));
    let most = unaccused.iter().filter_map(marks).max();
    unaccused.filter(|child| marks(child) == most)
}

/// A regular file that is smaller than the largest unaccused copy has missed an append, unless a client is writing.
fn accuse_small_files(reports: &SubvolMap<Option<InodeReport>>, data: &mut ChildSet) {
    if reports.iter().any(|(_, report)| report.as_ref().is_some_and(|report| report.locked)) {
        return;
    }
    let regular_size = |child| {
        reports[child]
            .as_ref()
            .filter(|report| report.kind == FileType::Regular)
            .map(|report: &InodeReport| report.size)
    };
    let Some(largest) = data.iter().filter_map(regular_size).max() else { return };
    for child in reports.ids() {
        if regular_size(child).is_some_and(|size| size < largest) {
            data.remove(child);
        }
    }
}

/// Whether a copy with contents has missed an append, which no mark may record: work for a heal.
pub fn has_short_copy(reports: &SubvolMap<Option<InodeReport>>, arbiter: Option<ChildSet>) -> bool {
    let copies = ChildSet::all(reports.len()).minus(arbiter.unwrap_or(ChildSet::NONE));
    let mut long = copies;
    accuse_small_files(reports, &mut long);
    long != copies
}

/// Whether any child that answered accuses some child: work for a heal.
pub fn needs_heal(reports: &SubvolMap<Option<InodeReport>>) -> bool {
    reports.iter().any(|(_, report)| {
        report.as_ref().is_some_and(|report| report.counters.pending.iter().any(|(_, value)| !value.is_clean()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::heal::{Matrix, find_direction};
    use mortar_types::SubvolId;

    fn interpret(reports: &SubvolMap<Option<InodeReport>>, arbiter: Option<ChildSet>) -> Readable {
        super::interpret(reports, arbiter, Quorum::None)
    }

    fn report(size: u64, accused: &[(usize, Slot)]) -> Option<InodeReport> {
        let mut counters = Counters::clean(2);
        for (child, slot) in accused {
            counters.pending[SubvolId(*child)] = Changelog::in_slot(*slot, 1);
        }
        Some(InodeReport {
            kind: FileType::Regular,
            size,
            counters,
            locked: false,
            links: 1,
            changed: Timespec::default(),
        })
    }

    #[test]
    fn a_shorter_copy_needs_a_heal_unless_it_is_the_arbiter_or_a_client_writes() {
        let mut reports: SubvolMap<_> = vec![report(9, &[]), report(0, &[])].into();
        assert!(has_short_copy(&reports, None));
        assert!(!has_short_copy(&reports, Some(ChildSet::only(SubvolId(1)))));
        reports[SubvolId(0)].as_mut().unwrap().locked = true;
        assert!(!has_short_copy(&reports, None));
    }

    fn sets(readable: &Readable) -> (Vec<bool>, Vec<bool>) {
        let list = |set: ChildSet| (0..2).map(|at| set[SubvolId(at)]).collect();
        (list(readable.data), list(readable.metadata))
    }

    #[test]
    fn an_accused_child_is_not_read_for_what_it_missed() {
        let reports = SubvolMap::from(vec![report(4, &[(1, Slot::Data)]), report(4, &[])]);
        assert_eq!(sets(&interpret(&reports, None)), (vec![true, false], vec![true, true]));
        let reports = SubvolMap::from(vec![report(4, &[(1, Slot::Metadata)]), report(4, &[])]);
        assert_eq!(sets(&interpret(&reports, None)), (vec![true, true], vec![true, false]));
        assert!(needs_heal(&reports));
    }

    #[test]
    fn mutual_accusation_leaves_no_readable_copy() {
        let reports = SubvolMap::from(vec![report(4, &[(1, Slot::Data)]), report(4, &[(0, Slot::Data)])]);
        assert_eq!(sets(&interpret(&reports, None)).0, [false, false]);
    }

    #[test]
    fn clients_read_the_copies_that_the_heal_takes_for_sources() {
        let pairs = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)];
        for (accusations, away) in (0..64).flat_map(|bits| (0..=3).map(move |away| (bits, away))) {
            let mut answers = SubvolMap::filled(3, Counters::clean(3));
            for (_, (witness, accused)) in pairs.into_iter().enumerate().filter(|(bit, _)| accusations >> bit & 1 == 1)
            {
                answers[SubvolId(witness)].pending[SubvolId(accused)] = Changelog::in_slot(Slot::Data, 1);
            }
            let answers = answers.map(|child, counters| (child != SubvolId(away)).then(|| counters.clone()));
            let there = answers.select(|_, counters| counters.is_some());
            let healed_from = find_direction(Slot::Data, &Matrix::new(Slot::Data, &answers), there, Some(2)).sources;
            let said = SubvolMap::from_fn(3, |child| answers[child].as_ref());
            assert_eq!(unaccused(&said, Slot::Data, None, Quorum::Auto), healed_from, "{answers:?}");
        }
    }

    #[test]
    fn the_full_crawl_mark_of_a_directory_accuses_no_data() {
        let mut reports = SubvolMap::from(vec![report(4096, &[(1, Slot::Data)]), report(4096, &[])]);
        for (_, report) in reports.iter_mut() {
            report.as_mut().unwrap().kind = FileType::Directory;
        }
        assert_eq!(sets(&interpret(&reports, None)).0, [true, true]);
    }

    #[test]
    fn a_mark_that_only_some_have_tells_who_knows_of_a_change() {
        let mut reports = SubvolMap::from(vec![report(4096, &[]), report(4096, &[])]);
        for (_, report) in reports.iter_mut() {
            report.as_mut().unwrap().kind = FileType::Directory;
        }
        reports[SubvolId(1)].as_mut().unwrap().counters.dirty = Changelog::in_slot(Slot::Entry, 1);
        let readable = interpret(&reports, None);
        assert_eq!(readable.informed, ChildSet::from_iter([false, true]));
        assert_eq!(sets(&readable).0, [true, true]);
    }

    #[test]
    fn the_smaller_copy_is_stale_unless_somebody_writes() {
        let mut reports = SubvolMap::from(vec![report(3, &[]), report(9, &[])]);
        assert_eq!(sets(&interpret(&reports, None)).0, [false, true]);
        reports[SubvolId(0)].as_mut().unwrap().locked = true;
        assert_eq!(sets(&interpret(&reports, None)).0, [true, true]);
    }

    #[test]
    fn the_copy_that_missed_a_link_or_an_unlink_is_not_the_latest() {
        let copy = |(links, sec)| InodeReport { links, changed: Timespec { sec, nsec: 0 }, ..report(4, &[]).unwrap() };
        let reports = |of: [(u32, i64); 2]| SubvolMap::from(of.map(|of| Some(copy(of))).to_vec());
        let latest = |of| interpret(&reports(of), None).latest;
        assert_eq!(latest([(2, 7), (1, 9)]), ChildSet::from_iter([false, true]));
        assert_eq!(latest([(2, 9), (1, 7)]), ChildSet::from_iter([true, false]));
        assert_eq!(latest([(1, 9), (0, 9)]), ChildSet::from_iter([false, true]), "written after its removal");
        assert!(latest([(2, 7), (2, 9)]) == ChildSet::all(2), "a chmod is in the changelog of the file");
    }

    #[test]
    fn a_copy_that_a_writer_has_left_out_is_not_the_latest() {
        let copy = |(dirty, locked, ms): (u32, bool, u32)| {
            let mut copy = report(4, &[]).unwrap();
            copy.counters.dirty = Changelog::in_slot(Slot::Data, dirty);
            Some(InodeReport { locked, changed: Timespec::new((ms / 1000).into(), ms % 1000 * 1_000_000), ..copy })
        };
        let latest = |of: [(u32, bool, u32); 2]| interpret(&SubvolMap::from(of.map(copy).to_vec()), None).latest;
        let (second, both) = (ChildSet::only(SubvolId(1)), ChildSet::all(2));
        assert_eq!(latest([(1, false, 900), (1, true, 900)]), second, "it went away under the writer's lock");
        assert_eq!(latest([(0, false, 900), (1, true, 900)]), second, "it was away when the writer began");
        assert_eq!(latest([(1, true, 900), (1, true, 1900)]), second, "a healer has its lock");
        assert_eq!(latest([(1, false, 900), (1, false, 901)]), second, "the writer has died");
        assert_eq!(latest([(1, true, 900), (1, true, 1100)]), both, "a write is under way");
        assert_eq!(latest([(0, false, 900), (0, true, 5000)]), both, "nobody has written");
    }

    #[test]
    fn an_accused_larger_copy_does_not_accuse_the_good_one() {
        let reports = SubvolMap::from(vec![report(3, &[(1, Slot::Data)]), report(9, &[])]);
        assert_eq!(sets(&interpret(&reports, None)).0, [true, false]);
    }

    #[test]
    fn silent_children_and_arbiters_are_not_readable() {
        let reports = SubvolMap::from(vec![report(4, &[]), None]);
        assert_eq!(sets(&interpret(&reports, None)), (vec![true, false], vec![true, false]));
        let arbiter = ChildSet::from_iter([false, true]);
        let reports = SubvolMap::from(vec![report(4, &[]), report(0, &[])]);
        let readable = interpret(&reports, Some(arbiter));
        assert_eq!(sets(&readable).1, [true, false]);
        assert!(readable.informed == ChildSet::all(2), "an arbiter knows all names");
    }
}
