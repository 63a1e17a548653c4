//! The walks of a mount: entries fetched ahead, by directory, and what to fetch next.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mortar_logic::changes::Watch;
use mortar_types::fop::DirentPlus;
use mortar_types::{Fd, Gfid, Iatt};
use parking_lot::Mutex;

use super::listed::{Stretch, Stretches};
use super::pace::{ENTRIES_PER_LOOKUP, JUDGED_AFTER, Pace, Stage};

/// Walks and entries held at most, over all directories.
const WALKS_MAX: usize = 64;
const ENTRIES_MAX: usize = 32_768;
/// The limit of entries while a listed stretch is fetched: more than the 100,000 names that `find` reads at a time. A
/// longer stretch is not fetched.
const STRETCH_ENTRIES_MAX: usize = 131_072;

/// The walks of a mount.
#[derive(Debug, Default)]
pub(super) struct Walks {
    inner: Mutex<WalkTable>,
}

#[derive(Debug, Default)]
struct WalkTable {
    walks: HashMap<Gfid, Walk>,
    /// The number of entries in all walks.
    held: usize,
    /// Whether a sweeper task is running.
    swept: bool,
    stretches: Stretches,
    /// How many unused entries may be dropped to make room for new walks. Answered lookups add to it, so a mount on
    /// which prefetches answer nothing begins no more than [`WALKS_MAX`] of them within a timeout.
    may_drop: usize,
    /// The open directories of walks that have made room.
    to_close: Vec<(Gfid, Fd)>,
}

impl WalkTable {
    /// Ends the walk that has paused longest, among those whose unused entries may be dropped. Returns whether there
    /// was one.
    fn make_room(&mut self, now: Instant) -> bool {
        let cheap = self.walks.iter().filter(|(_, walk)| walk.entries.len() <= self.may_drop);
        let oldest = cheap.filter_map(|(dir, walk)| Some((walk.pace.paused_since(now)?, *dir))).min();
        let Some((dir, walk)) = oldest.and_then(|(_, dir)| self.walks.remove_entry(&dir)) else { return false };
        self.held -= walk.entries.len();
        self.may_drop -= walk.entries.len();
        self.to_close.extend(walk.place.map(|place| (dir, place.fd)));
        true
    }
}

/// A directory whose files are looked up.
#[derive(Debug)]
struct Walk {
    pace: Pace,
    /// Where the listing continues; `Some` while the directory is open.
    place: Option<ListingPosition>,
    /// The offset at which the listing begins when the directory is opened.
    from: u64,
    entries: HashMap<Bytes, Prefetched>,
    stretch: Option<FetchedStretch>,
}

/// The stretch that a walk has last begun to fetch.
#[derive(Clone, Copy, Debug)]
struct FetchedStretch {
    stretch: Stretch,
    begun: Instant,
    /// The lookups that were answered since `begun`.
    answered: u64,
}

impl FetchedStretch {
    /// The stretch, if its entries have begun to expire and have answered enough lookups to pay for another fetch.
    fn again(self, now: Instant, believed_for: Duration) -> Option<Stretch> {
        let has_paid = self.answered * ENTRIES_PER_LOOKUP >= self.stretch.entries;
        (has_paid && now.saturating_duration_since(self.begun) >= believed_for).then_some(self.stretch)
    }
}

/// An open directory and an offset in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ListingPosition {
    pub(super) fd: Fd,
    pub(super) offset: u64,
    pub(super) begun: Instant,
}

/// A prefetched entry that no lookup has used yet.
#[derive(Debug)]
struct Prefetched {
    stat: Iatt,
    portion: Arc<PortionRequest>,
}

/// When a portion was requested, and the changes since then.
#[derive(Debug)]
pub(super) struct PortionRequest {
    pub(super) at: Instant,
    pub(super) watch: Watch,
}

/// An answer to a lookup, and how old it is.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct WalkHit {
    pub(super) stat: Iatt,
    pub(super) age: Duration,
}

/// What to fetch next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct NextFetch {
    pub(super) place: Option<ListingPosition>,
    /// The offset to begin at, if `place` is `None`.
    pub(super) from: u64,
    pub(super) contents: bool,
}

impl Walk {
    fn new(now: Instant) -> Self {
        Self { pace: Pace::new(now), place: None, from: 0, entries: HashMap::new(), stretch: None }
    }

    const fn next(&self) -> NextFetch {
        // The contents of a whole stretch would not fit into the cache below.
        let is_stretch = self.pace.stretch_left.is_some();
        NextFetch { place: self.place, from: self.from, contents: self.pace.opened && !is_stretch }
    }

    /// The number of entries in all walks at which this one stops fetching.
    const fn held_max(&self) -> usize {
        if self.pace.stretch_left.is_some() { STRETCH_ENTRIES_MAX } else { ENTRIES_MAX }
    }

    fn begins_stretch(&mut self, stretch: Stretch, now: Instant) -> NextFetch {
        self.pace.begins_stretch(stretch.entries);
        self.from = stretch.from;
        self.stretch = Some(FetchedStretch { stretch, begun: now, answered: 0 });
        self.place = self.place.map(|place| ListingPosition { offset: stretch.from, begun: now, ..place });
        self.next()
    }
}

impl Walks {
    /// Takes the prefetched entry for `name` in `dir`; `None` if there is none or it is stale. Also returns what to
    /// fetch next, if a fetch is due.
    pub(super) fn find(
        &self,
        dir: Gfid,
        name: &Bytes,
        now: Instant,
        believed_for: Duration,
    ) -> Option<(WalkHit, Option<NextFetch>)> {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        let walk = inner.walks.get_mut(&dir)?;
        let Prefetched { stat, portion } = walk.entries.remove(name)?;
        inner.held -= 1;
        let age = now.saturating_duration_since(portion.at);
        if age >= believed_for || portion.watch.look().is_stale(dir, name, &stat) {
            return None;
        }
        walk.pace.answered(now);
        if let Some(stretch) = &mut walk.stretch {
            stretch.answered += 1;
        }
        inner.may_drop = (inner.may_drop + ENTRIES_PER_LOOKUP as usize).min(ENTRIES_MAX);
        let is_due = inner.held < walk.held_max() && walk.pace.is_due(now);
        Some((WalkHit { stat, age }, is_due.then(|| walk.next())))
    }

    /// Records that the volume answered the lookup of a file in `dir`. Returns what to fetch now, if anything.
    pub(super) fn missed(&self, dir: Gfid, now: Instant, believed_for: Duration) -> Option<NextFetch> {
        let mut inner = self.inner.lock();
        if !inner.walks.contains_key(&dir) {
            // The first lookup in a directory only registers it.
            if inner.walks.len() < WALKS_MAX || inner.make_room(now) {
                inner.walks.insert(dir, Walk::new(now));
            }
            return None;
        }
        let inner = &mut *inner;
        let walk = inner.walks.get_mut(&dir)?;
        let is_out_of_order = walk.stretch.is_some() || matches!(walk.pace.stage, Stage::Useless(_));
        let fits = |stretch: &Stretch| (JUDGED_AFTER..=STRETCH_ENTRIES_MAX as u64).contains(&stretch.entries);
        if is_out_of_order
            && walk.pace.stage != Stage::Fetching
            && let Some(listed) = inner.stretches.take(dir, now, believed_for).filter(fits)
        {
            // The application has moved on, and what is left of its last stretch would take the room of this one.
            inner.held -= walk.entries.len();
            walk.entries.clear();
            return Some(walk.begins_stretch(listed, now));
        }
        if inner.held < walk.held_max() && walk.pace.missed(now, believed_for) {
            return Some(walk.next());
        }
        if !matches!(walk.pace.stage, Stage::Useless(_)) {
            return None;
        }
        let stretch = walk.stretch?.again(now, believed_for)?;
        // Expired entries would take the room of the new ones until the next sweep.
        let before = walk.entries.len();
        walk.entries.retain(|_, ahead| now.saturating_duration_since(ahead.portion.at) < believed_for);
        inner.held -= before - walk.entries.len();
        Some(walk.begins_stretch(stretch, now))
    }

    /// Takes the open directories of walks that [`Self::missed`] has ended. The caller must close them.
    pub(super) fn take_unneeded(&self) -> Vec<(Gfid, Fd)> {
        std::mem::take(&mut self.inner.lock().to_close)
    }

    /// Records that an application got these entries of `dir` without attributes.
    pub(super) fn listed(&self, dir: Gfid, page: Stretch, now: Instant) {
        self.inner.lock().stretches.note(dir, page, now);
    }

    /// Records that a file in `dir` was opened for reading.
    pub(super) fn opened(&self, dir: Gfid) {
        if let Some(walk) = self.inner.lock().walks.get_mut(&dir) {
            walk.pace.opened = true;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.inner.lock().walks.is_empty()
    }

    /// Stores a fetched portion. `next`: where the listing continues, `None` at its end. Returns the directory's fd if
    /// it is no longer needed and the caller must close it.
    pub(super) fn fetched(
        &self,
        dir: Gfid,
        asked: PortionRequest,
        entries: Vec<DirentPlus>,
        place: ListingPosition,
        next: Option<u64>,
    ) -> Option<Fd> {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        let Some(walk) = inner.walks.get_mut(&dir) else { return Some(place.fd) };
        let portion = Arc::new(asked);
        for DirentPlus { entry, stat, .. } in entries {
            walk.pace.fetched();
            let is_plain = !stat.gfid.is_null() && !stat.is_dir() && stat.file_type().is_some();
            if is_plain && inner.held < walk.held_max() {
                let before = walk.entries.insert(entry.name, Prefetched { stat, portion: Arc::clone(&portion) });
                inner.held += usize::from(before.is_none());
            }
        }
        walk.place = next.map(|offset| ListingPosition { offset, ..place });
        walk.from = 0;
        walk.pace.has_portion(portion.at, next.is_none().then_some(place.begun));
        next.is_none().then_some(place.fd)
    }

    /// Records that opening or reading the directory failed. The caller closes the directory.
    pub(super) fn failed(&self, dir: Gfid, now: Instant) {
        if let Some(walk) = self.inner.lock().walks.get_mut(&dir) {
            walk.pace.gives_up(now);
            (walk.place, walk.from) = (None, 0);
        }
    }

    /// Returns true if the caller must start a task that calls [`Self::sweep`] periodically.
    pub(super) fn needs_sweeper(&self) -> bool {
        let mut inner = self.inner.lock();
        !inner.walks.is_empty() && !std::mem::replace(&mut inner.swept, true)
    }

    /// Drops expired entries and idle walks. Returns the directories to close, and whether any walk is left.
    pub(super) fn sweep(&self, now: Instant, believed_for: Duration) -> (Vec<(Gfid, Fd)>, bool) {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        let mut closed = Vec::new();
        inner.held = 0;
        inner.walks.retain(|dir, walk| {
            walk.entries.retain(|_, ahead| now.saturating_duration_since(ahead.portion.at) < believed_for);
            let stays = walk.pace.is_remembered(now, believed_for);
            // Close the directory of a walk that will not continue soon. A walk that is fetching always stays.
            if !stays || matches!(walk.pace.stage, Stage::Useless(_)) {
                closed.extend(walk.place.take().map(|place| (*dir, place.fd)));
            }
            if stays {
                inner.held += walk.entries.len();
            }
            stays
        });
        inner.swept = !inner.walks.is_empty();
        (closed, inner.swept)
    }
}

#[cfg(test)]
mod tests {
    use mortar_types::fop::Dirent;

    use super::*;
    use crate::bridge::walk::pace::{LOOKUPS_MIN, PACE, USELESS_FOR};
    use mortar_logic::changes::{Change, Changes};

    const DIR: Gfid = Gfid([1; 16]);
    const SECOND: Duration = Duration::from_secs(1);

    fn entry(name: u64) -> DirentPlus {
        let gfid = Gfid(u128::from(name + 100).to_be_bytes());
        let stat = Iatt { gfid, mode: 0o100_644, nlink: 1, ..Iatt::default() };
        let entry = Dirent { ino: 1, offset: name + 1, kind: 8, name: Bytes::from(name.to_string()) };
        DirentPlus { entry, stat, xdata: None }
    }

    fn asked(changes: &Arc<Changes>, at: Instant) -> PortionRequest {
        PortionRequest { at, watch: changes.watch() }
    }

    /// Walks until something is to be fetched.
    fn wanted(walks: &Walks, now: Instant) -> (u64, NextFetch) {
        (1..1000).find_map(|lookups| Some((lookups, walks.missed(DIR, now, SECOND)?))).expect("a walk")
    }

    fn place(now: Instant) -> ListingPosition {
        ListingPosition { fd: Fd(5), offset: 0, begun: now }
    }

    #[test]
    fn the_third_lookup_in_a_row_begins_a_walk_and_slow_ones_do_not() {
        let (walks, now) = (Walks::default(), Instant::now());
        let (lookups, first) = wanted(&walks, now);
        assert_eq!((lookups, first), (LOOKUPS_MIN, NextFetch { place: None, from: 0, contents: false }));
        let slow = Walks::default();
        assert!((0..100).all(|at| slow.missed(DIR, now + at * 2 * PACE, SECOND).is_none()));
    }

    #[test]
    fn one_portion_is_fetched_at_a_time_and_none_beyond_what_the_lookups_paid_for() {
        let (walks, changes, now) = (Walks::default(), Arc::new(Changes::default()), Instant::now());
        wanted(&walks, now);
        assert_eq!(walks.missed(DIR, now, SECOND), None, "one is under way");
        let entries = (0..400).map(entry).collect();
        assert_eq!(walks.fetched(DIR, asked(&changes, now), entries, place(now), Some(400)), None);
        walks.opened(DIR);
        let (lookups, next) = wanted(&walks, now);
        assert_eq!(lookups + LOOKUPS_MIN + 1, 400 / ENTRIES_PER_LOOKUP);
        assert_eq!(
            next,
            NextFetch { place: Some(ListingPosition { offset: 400, ..place(now) }), from: 0, contents: true }
        );
    }

    #[test]
    fn after_a_pause_a_walk_goes_on_where_it_was() {
        let (walks, changes, now) = (Walks::default(), Arc::new(Changes::default()), Instant::now());
        wanted(&walks, now);
        walks.fetched(DIR, asked(&changes, now), (0..400).map(entry).collect(), place(now), Some(400));
        let (lookups, next) = wanted(&walks, now + 2 * PACE);
        assert_eq!((lookups, next.place.map(|place| place.offset)), (LOOKUPS_MIN, Some(400)));
    }

    #[test]
    fn an_entry_answers_once_while_it_is_fresh_and_unchanged() {
        let (walks, changes, now) = (Walks::default(), Arc::new(Changes::default()), Instant::now());
        wanted(&walks, now);
        let closed = walks.fetched(DIR, asked(&changes, now), (0..9).map(entry).collect(), place(now), None);
        assert_eq!(closed, Some(Fd(5)), "at its end");
        let find = |name: u64, after| {
            walks.find(DIR, &Bytes::from(name.to_string()), now + after, SECOND).map(|(found, _)| found)
        };
        assert_eq!(find(1, SECOND / 4), Some(WalkHit { stat: entry(1).stat, age: SECOND / 4 }));
        assert_eq!(find(1, SECOND / 4), None);
        assert_eq!(find(2, SECOND), None);
        changes.note(Change { inodes: [Some(entry(3).stat.gfid), None, None], ..Change::default() });
        assert_eq!(find(3, SECOND / 4), None);
        assert!(find(4, SECOND / 4).is_some());
    }

    #[test]
    fn answers_pay_for_the_next_portion_too() {
        let (walks, changes, now) = (Walks::default(), Arc::new(Changes::default()), Instant::now());
        wanted(&walks, now);
        walks.fetched(DIR, asked(&changes, now), (0..200).map(entry).collect(), place(now), Some(200));
        let find = |name: u64| walks.find(DIR, &Bytes::from(name.to_string()), now, SECOND).unwrap().1;
        let paid = (0..200).find_map(|name| Some((name, find(name)?))).unwrap();
        assert_eq!(paid.0 + 1 + LOOKUPS_MIN, 200 / ENTRIES_PER_LOOKUP);
        assert_eq!(paid.1.place, Some(ListingPosition { offset: 200, ..place(now) }));
    }

    #[test]
    fn directories_and_entries_without_identity_are_left_to_the_volume() {
        let (walks, changes, now) = (Walks::default(), Arc::new(Changes::default()), Instant::now());
        wanted(&walks, now);
        let mut entries = [entry(1), entry(2)];
        entries[0].stat.mode = 0o040_755;
        entries[1].stat.gfid = Gfid::NULL;
        walks.fetched(DIR, asked(&changes, now), entries.into(), place(now), None);
        assert!((1..3_u64).all(|name| walks.find(DIR, &Bytes::from(name.to_string()), now, SECOND).is_none()));
    }

    #[test]
    fn a_large_directory_whose_listing_answers_nothing_is_left_alone() {
        let (walks, changes, now) = (Walks::default(), Arc::new(Changes::default()), Instant::now());
        let mut fetched = 0;
        for _ in 0..10_000 {
            if walks.missed(DIR, now, SECOND).is_some() {
                fetched += 200;
                let entries = (fetched..fetched + 200).map(entry).collect();
                walks.fetched(DIR, asked(&changes, now), entries, place(now), Some(fetched));
            }
        }
        assert!((JUDGED_AFTER..2 * JUDGED_AFTER).contains(&fetched), "{fetched}");
        assert_eq!(walks.sweep(now, SECOND), (vec![(DIR, Fd(5))], true), "it does not stay open");
        assert_eq!(walks.sweep(now + USELESS_FOR, SECOND), (vec![], false));
    }

    /// Looks a name up, and fetches the 200 entries that this makes due. Returns whether the lookup went to the volume,
    /// and how many entries were fetched.
    fn look_up(walks: &Walks, changes: &Arc<Changes>, name: u64, now: Instant) -> (bool, u64) {
        let found = walks.find(DIR, &Bytes::from(name.to_string()), now, SECOND);
        let Some(next) = found.map_or_else(|| walks.missed(DIR, now, SECOND), |(_, next)| next) else {
            return (found.is_none(), 0);
        };
        let from = next.place.map_or(next.from, |place| place.offset);
        walks.fetched(DIR, asked(changes, now), (from..from + 200).map(entry).collect(), place(now), Some(from + 200));
        (found.is_none(), 200)
    }

    #[test]
    fn stretches_that_were_listed_are_fetched_for_lookups_in_any_order() {
        const STRETCH: u64 = 100_000;
        let (walks, changes, now) = (Walks::default(), Arc::new(Changes::default()), Instant::now());
        let (mut misses, mut fetched) = (0, 0);
        for first in [0, STRETCH] {
            walks.listed(DIR, Stretch { from: first, until: first + STRETCH, entries: STRETCH }, now);
            // The factor has no divisor in common with the length, so each name comes once.
            for name in (0..STRETCH).map(|at| first + at * 7919 % STRETCH) {
                let (is_missed, entries) = look_up(&walks, &changes, name, now);
                (misses, fetched) = (misses + u64::from(is_missed), fetched + entries);
            }
        }
        assert!(misses < STRETCH / 10, "{misses} lookups went to the volume");
        assert!(fetched < 2 * STRETCH + 2 * JUDGED_AFTER, "{fetched} entries were fetched");
    }

    #[test]
    fn a_stretch_that_takes_longer_than_the_timeout_is_fetched_again() {
        const STRETCH: u64 = 40_000;
        let (walks, changes, start) = (Walks::default(), Arc::new(Changes::default()), Instant::now());
        let (mut misses, mut fetched) = (0, 0);
        walks.listed(DIR, Stretch { from: 0, until: STRETCH, entries: STRETCH }, start);
        // The stretch takes two and a half timeouts. After it come as many names that no listing has.
        for at in 0..2 * STRETCH {
            let now = start + SECOND * at as u32 / 16_000;
            let name = if at < STRETCH { at * 7919 % STRETCH } else { at };
            let (is_missed, entries) = look_up(&walks, &changes, name, now);
            (misses, fetched) = (misses + u64::from(is_missed && at < STRETCH), fetched + entries);
        }
        assert!(misses < STRETCH / 10, "{misses} lookups went to the volume");
        assert!(fetched <= 4 * STRETCH + 2 * JUDGED_AFTER, "{fetched} entries were fetched");
    }

    #[test]
    fn what_was_fetched_again_leaves_room_for_the_next_stretch() {
        const STRETCH: u64 = 100_000;
        let (walks, changes, start) = (Walks::default(), Arc::new(Changes::default()), Instant::now());
        let mut misses = 0;
        for at in 0..3 * STRETCH {
            // Each stretch takes a little longer than the timeout.
            let (now, first) = (start + SECOND * at as u32 / 85_000, at - at % STRETCH);
            if at == first {
                walks.listed(DIR, Stretch { from: first, until: first + STRETCH, entries: STRETCH }, now);
            }
            misses += u64::from(look_up(&walks, &changes, first + at * 7919 % STRETCH, now).0);
        }
        assert!(misses < 3 * STRETCH / 10, "{misses} lookups went to the volume");
    }

    #[test]
    fn directories_that_were_looked_at_once_make_room_for_others() {
        let (walks, now) = (Walks::default(), Instant::now());
        for number in 0..WALKS_MAX as u128 {
            walks.missed(Gfid((number + 100).to_be_bytes()), now, SECOND);
        }
        assert!((0..10).all(|_| walks.missed(DIR, now, SECOND).is_none()));
        assert!(walks.needs_sweeper());
        walks.sweep(now + SECOND, SECOND);
        assert_eq!(wanted(&walks, now + SECOND).0, LOOKUPS_MIN);
    }

    /// Looks up the first `wanted` of 200 files in each of 500 directories, one directory every 10 ms. Returns how many
    /// lookups went to the volume, and how many directories were fetched.
    fn through_a_tree(walks: &Walks, wanted: u64) -> (u64, usize) {
        let (changes, start, believed_for) = (Arc::new(Changes::default()), Instant::now(), 10 * SECOND);
        let (mut misses, mut fetched) = (0, 0);
        for number in 0..500_u32 {
            let (dir, now) = (Gfid(u128::from(number + 1000).to_be_bytes()), start + number * SECOND / 100);
            for name in 0..wanted {
                if walks.find(dir, &Bytes::from(name.to_string()), now, believed_for).is_some() {
                    continue;
                }
                misses += 1;
                if walks.missed(dir, now, believed_for).is_some() {
                    walks.fetched(dir, asked(&changes, now), (0..200).map(entry).collect(), place(now), None);
                    fetched += 1;
                }
            }
        }
        (misses, fetched)
    }

    #[test]
    fn every_directory_of_a_large_tree_is_fetched_ahead() {
        let walks = Walks::default();
        assert_eq!(through_a_tree(&walks, 200), (500 * LOOKUPS_MIN, 500));
        let inner = walks.inner.lock();
        assert!(inner.walks.len() <= WALKS_MAX);
        assert_eq!(inner.held, inner.walks.values().map(|walk| walk.entries.len()).sum::<usize>());
    }

    #[test]
    fn few_directories_are_fetched_while_nothing_comes_of_it() {
        assert_eq!(through_a_tree(&Walks::default(), LOOKUPS_MIN).1, WALKS_MAX);
    }

    #[test]
    fn the_directory_of_a_walk_that_makes_room_is_closed() {
        let (walks, changes, now) = (Walks::default(), Arc::new(Changes::default()), Instant::now());
        wanted(&walks, now);
        walks.fetched(DIR, asked(&changes, now), vec![entry(0)], place(now), Some(1));
        let (_, next) = walks.find(DIR, &Bytes::from_static(b"0"), now, SECOND).unwrap();
        assert!(next.is_some());
        let later = now + 2 * PACE;
        for number in 0..WALKS_MAX as u128 {
            walks.missed(Gfid((number + 100).to_be_bytes()), later, SECOND);
        }
        assert_eq!(walks.take_unneeded(), [], "a fetch is under way");
        walks.fetched(DIR, asked(&changes, now), vec![entry(1)], place(now), Some(2));
        walks.missed(Gfid([9; 16]), later, SECOND);
        assert_eq!(walks.take_unneeded(), [(DIR, Fd(5))]);
    }

    #[test]
    fn what_nobody_goes_on_with_is_swept_away_and_closed() {
        let (walks, changes, now) = (Walks::default(), Arc::new(Changes::default()), Instant::now());
        wanted(&walks, now);
        assert!(walks.needs_sweeper() && !walks.needs_sweeper());
        walks.fetched(DIR, asked(&changes, now), (0..9).map(entry).collect(), place(now), Some(9));
        assert_eq!(walks.sweep(now, SECOND), (vec![], true));
        assert_eq!(walks.sweep(now + 2 * SECOND, SECOND), (vec![(DIR, Fd(5))], false));
        assert!(walks.is_empty() && walks.inner.lock().held == 0);
    }
}
