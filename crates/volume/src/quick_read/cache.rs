//! Caches the contents and attributes of small files.
//!
//! An entry is valid for a time that the caller chooses, counted from the *sending* of the request whose reply brought
//! or confirmed it. A change by this client drops the entry when it begins, and nothing is cached for the inode until
//! it ends. The reply to a request that was sent before that end is not cached either, because it may show the old
//! state. This module reads no clock: the time is an argument.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use mortar_types::{Gfid, Iatt};
use parking_lot::Mutex;
use tokio::time::Instant;

/// What an entry costs besides its bytes.
const ENTRY_BYTES: u64 = 512;
/// The most entries without contents. A walk makes one for every file that it passes, and would fill the whole cache.
const BARE_MAX: usize = 49_152;
/// The most ended changes that are remembered; each takes about 60 bytes.
const CHANGES_MAX: usize = 4096;
/// A change whose caller went away may reach a brick until the connection gives up on it (`network.frame-timeout`).
const ABANDONED_FOR: Duration = Duration::from_secs(1800);

/// Counts beginnings and ends of own changes of inodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
struct ChangeCount(u64);

/// Counts beginnings and ends of own removals of names.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct RemovalCount(u64);

/// Counts how often entries were inserted or read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
struct UseCount(u64);

/// When a request was sent, in time and in the order of own changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestTime {
    at: Instant,
    change: ChangeCount,
    names: RemovalCount,
    uses: UseCount,
}

pub(super) struct Cache {
    bytes_max: u64,
    inner: Mutex<CacheState>,
}

#[derive(Default)]
struct CacheState {
    entries: HashMap<Gfid, Entry>,
    /// The entries by last use, oldest first.
    order: BTreeMap<UseCount, Gfid>,
    /// The keys in `order` with which entries without contents were inserted, oldest first. Such an entry keeps its key.
    bare: VecDeque<UseCount>,
    bytes: u64,
    uses: UseCount,
    change: ChangeCount,
    /// Replies to requests sent before this change are not cached, for any inode.
    floor: ChangeCount,
    changes: HashMap<Gfid, ChangeHistory>,
    /// The size of `changes` at which ended changes are next dropped, if it is above [`CHANGES_MAX`].
    changes_limit: usize,
    /// Counts this client's removals of names. Each may change the link count of an inode that is not known here.
    names: RemovalCount,
}

struct Entry {
    /// `None`: only the attributes are known.
    data: Option<Bytes>,
    stat: Iatt,
    believed_from: Instant,
    names: RemovalCount,
    used: UseCount,
    /// [`CacheState::uses`] when the reply came.
    arrived: UseCount,
}

#[derive(Default)]
struct ChangeHistory {
    running: usize,
    last: ChangeCount,
    abandoned_until: Option<Instant>,
}

impl Cache {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, inner: Mutex::default() }
    }

    /// Call it before sending a request, and pass the result to [`Self::keep`] or [`Self::confirm`] with the reply.
    pub(super) fn sent(&self, now: Instant) -> RequestTime {
        let inner = self.inner.lock();
        RequestTime { at: now, change: inner.change, names: inner.names, uses: inner.uses }
    }

    /// Whether contents are cached, even expired ones. The attributes in a reply can make those valid again.
    pub(super) fn contains(&self, gfid: Gfid) -> bool {
        self.inner.lock().entries.get(&gfid).is_some_and(|entry| entry.data.is_some())
    }

    /// Caches the contents that came with `stat`, unless the reply may be stale.
    pub(super) fn keep(&self, stat: &Iatt, data: &Bytes, sent: RequestTime) {
        if data.len() as u64 != stat.size {
            return;
        }
        let mut inner = self.inner.lock();
        inner.compare(stat, sent);
        if inner.is_settled(stat.gfid, sent)
            && inner.entries.get(&stat.gfid).is_none_or(|known| known.believed_from <= sent.at)
        {
            // Copy the bytes: a slice would keep its whole record in memory.
            inner.insert(stat, Some(Bytes::copy_from_slice(data)), sent, self.bytes_max);
        }
    }

    /// Renews the entry if the attributes from a reply match it, and drops it otherwise. With `remembers`, attributes
    /// are also cached without contents, for files that are opened while the kernel has their contents.
    pub(super) fn confirm(&self, stat: &Iatt, sent: RequestTime, remembers: bool) {
        let mut inner = self.inner.lock();
        inner.compare(stat, sent);
        if !inner.is_settled(stat.gfid, sent) {
            return;
        }
        match inner.entries.get_mut(&stat.gfid) {
            Some(entry) if is_same(&entry.stat, stat) => {
                if sent.at >= entry.believed_from {
                    entry.believed_from = sent.at;
                    entry.names = sent.names;
                    entry.stat = *stat;
                }
                return;
            }
            Some(_) => inner.remove(stat.gfid),
            None => {}
        }
        if remembers && stat.is_regular() {
            inner.insert(stat, None, sent, self.bytes_max);
        }
    }

    /// The contents and attributes, if they are cached and have not expired.
    pub(super) fn read(&self, gfid: Gfid, now: Instant, timeout: Duration) -> Option<(Bytes, Iatt)> {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        let entry = inner.entries.get_mut(&gfid).filter(|entry| entry.is_believed(timeout, now))?;
        let data = entry.data.clone()?;
        let listed = inner.order.remove(&entry.used);
        debug_assert_eq!(listed, Some(gfid), "an entry is listed under its last use");
        inner.uses.0 += 1;
        entry.used = inner.uses;
        inner.order.insert(entry.used, gfid);
        Some((data, entry.stat))
    }

    /// The cached attributes, if they have not expired. The link count may be stale, but they suffice to open the file.
    pub(super) fn peek(&self, gfid: Gfid, now: Instant, timeout: Duration) -> Option<Iatt> {
        let inner = self.inner.lock();
        inner.entries.get(&gfid).filter(|entry| entry.is_believed(timeout, now)).map(|entry| entry.stat)
    }

    /// Like [`Self::peek`], but `None` if this client has since removed a name, which may have changed the link count.
    pub(super) fn attributes(&self, gfid: Gfid, now: Instant, timeout: Duration) -> Option<Iatt> {
        let inner = self.inner.lock();
        let entry = inner.entries.get(&gfid).filter(|entry| entry.is_believed(timeout, now))?;
        (entry.names == inner.names).then_some(entry.stat)
    }

    /// Records that this client is about to send a change of the inode.
    pub(super) fn begin_change(&self, gfid: Gfid) {
        let mut inner = self.inner.lock();
        inner.remove(gfid);
        inner.change.0 += 1;
        let number = inner.change;
        let change = inner.changes.entry(gfid).or_default();
        change.running += 1;
        change.last = number;
    }

    /// Records that a change has got its reply.
    pub(super) fn end_change(&self, gfid: Gfid, now: Instant) {
        let mut inner = self.inner.lock();
        inner.change.0 += 1;
        let number = inner.change;
        debug_assert!(
            inner.changes.get(&gfid).is_some_and(|change| change.running > 0),
            "a change is remembered until it ends"
        );
        debug_assert!(!inner.entries.contains_key(&gfid), "nothing is kept of an inode while an own change of it runs");
        if let Some(change) = inner.changes.get_mut(&gfid) {
            change.running = change.running.saturating_sub(1);
            change.last = number;
        }
        inner.bound_changes(now);
    }

    /// Ends a change whose caller no longer waits for the reply. It may still reach a brick.
    pub(super) fn abandon_change(&self, gfid: Gfid, now: Instant) {
        if let Some(change) = self.inner.lock().changes.get_mut(&gfid) {
            change.abandoned_until = Some(now + ABANDONED_FOR);
        }
        self.end_change(gfid, now);
    }

    /// Records that the removal of a name begins or has ended.
    pub(super) fn names_changed(&self) {
        self.inner.lock().names.0 += 1;
    }

    /// Invalidates the inode's entry, and the replies for it that are in flight.
    pub(super) fn forget(&self, gfid: Gfid, now: Instant) {
        self.begin_change(gfid);
        self.end_change(gfid, now);
    }

    /// Invalidates all entries, and all replies that are in flight.
    pub(super) fn clear(&self) {
        let mut inner = self.inner.lock();
        inner.entries.clear();
        inner.order.clear();
        inner.bare.clear();
        inner.bytes = 0;
        inner.change.0 += 1;
        inner.floor = inner.change;
    }
}

impl Entry {
    fn cost(&self) -> u64 {
        self.data.as_ref().map_or(0, Bytes::len) as u64 + ENTRY_BYTES
    }

    fn is_believed(&self, timeout: Duration, now: Instant) -> bool {
        now.saturating_duration_since(self.believed_from) < timeout
    }
}

impl CacheState {
    fn remove(&mut self, gfid: Gfid) {
        if let Some(entry) = self.entries.remove(&gfid) {
            self.order.remove(&entry.used);
            debug_assert!(entry.cost() <= self.bytes, "the cost of every entry is counted");
            self.bytes -= entry.cost();
        }
    }

    /// Drops the entry if it disagrees with a reply that was in flight at the same time. Either may be the newer one,
    /// and the caller has seen both, so neither is cached.
    fn compare(&mut self, stat: &Iatt, sent: RequestTime) {
        if self.entries.get(&stat.gfid).is_some_and(|entry| entry.arrived > sent.uses && !is_same(&entry.stat, stat)) {
            self.remove(stat.gfid);
            self.change.0 += 1;
            self.changes.entry(stat.gfid).or_default().last = self.change;
            self.bound_changes(sent.at);
        }
    }

    /// Inserts an entry, and evicts the least recently used ones to make room. An entry larger than the cache is
    /// dropped.
    fn insert(&mut self, stat: &Iatt, data: Option<Bytes>, sent: RequestTime, bytes_max: u64) {
        let gfid = stat.gfid;
        self.remove(gfid);
        self.uses.0 += 1;
        let entry =
            Entry { data, stat: *stat, believed_from: sent.at, names: sent.names, used: self.uses, arrived: self.uses };
        let cost = entry.cost();
        if cost > bytes_max {
            return;
        }
        if entry.data.is_none() {
            self.bare.push_back(entry.used);
            if self.bare.len() > BARE_MAX
                && let Some(&oldest) = self.bare.pop_front().and_then(|used| self.order.get(&used))
            {
                self.remove(oldest);
            }
        }
        while self.bytes + cost > bytes_max {
            let Some((_, oldest)) = self.order.pop_first() else { break };
            self.remove(oldest);
        }
        self.bytes += cost;
        self.order.insert(entry.used, gfid);
        self.entries.insert(gfid, entry);
        debug_assert!(self.bytes <= bytes_max, "the cache stays within its size");
        debug_assert_eq!(self.order.len(), self.entries.len(), "each entry is listed once by its last use");
    }

    /// Whether the request was sent after all of this client's changes of the inode had ended.
    fn is_settled(&self, gfid: Gfid, sent: RequestTime) -> bool {
        sent.change >= self.floor
            && self.changes.get(&gfid).is_none_or(|change| {
                change.running == 0
                    && change.last <= sent.change
                    && change.abandoned_until.is_none_or(|until| sent.at >= until)
            })
    }

    /// Forgets ended changes if there are too many. Replies that are in flight can then no longer be cached.
    fn bound_changes(&mut self, now: Instant) {
        if self.changes.len() < self.changes_limit.max(CHANGES_MAX) {
            return;
        }
        self.changes.retain(|_, change| change.running > 0 || change.abandoned_until.is_some_and(|until| now < until));
        // Running changes stay. Raise the limit, so that not every change scans them again.
        self.changes_limit = 2 * self.changes.len();
        self.floor = self.change;
    }
}

/// Whether the contents are the same, as far as attributes tell.
fn is_same(left: &Iatt, right: &Iatt) -> bool {
    (left.size, left.mtime, left.ctime) == (right.size, right.mtime, right.ctime)
}

#[cfg(test)]
mod tests {
    use mortar_types::Timespec;
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn gfid(number: u8) -> Gfid {
        Gfid([number; 16])
    }

    fn stat(number: u8, size: u64, mtime: i64) -> Iatt {
        Iatt { gfid: gfid(number), mode: 0o100_644, size, mtime: Timespec::new(mtime, 0), ..Iatt::default() }
    }

    fn cache() -> (Cache, Instant) {
        (Cache::new(1 << 20), Instant::now())
    }

    #[test]
    fn contents_are_believed_for_the_timeout_and_again_after_a_confirmation() {
        let (cache, now) = cache();
        cache.keep(&stat(1, 3, 0), &Bytes::from_static(b"abc"), cache.sent(now));
        assert_eq!(cache.read(gfid(1), now, SECOND).unwrap().0, "abc");
        assert_eq!(cache.read(gfid(1), now + SECOND, SECOND), None);
        cache.confirm(&stat(1, 3, 0), cache.sent(now + SECOND), false);
        assert!(cache.read(gfid(1), now + SECOND, SECOND).is_some());
        cache.confirm(&stat(1, 3, 7), cache.sent(now + SECOND), false);
        assert!(!cache.contains(gfid(1)));
    }

    #[test]
    fn a_walk_neither_fills_the_cache_with_attributes_nor_evicts_contents() {
        let (cache, now) = (Cache::new(128 << 20), Instant::now());
        let listed = |number: u128| Iatt { gfid: Gfid(number.to_be_bytes()), ..stat(0, 3, 0) };
        cache.confirm(&stat(1, 3, 0), cache.sent(now), true);
        cache.keep(&stat(1, 3, 0), &Bytes::from_static(b"abc"), cache.sent(now));
        (1..=270_000).for_each(|number| cache.confirm(&listed(number), cache.sent(now), true));
        assert!(cache.contains(gfid(1)));
        assert!(cache.peek(listed(230_000).gfid, now, SECOND).is_some());
        assert!(cache.inner.lock().entries.len() <= 50_000);
    }

    #[test]
    fn attributes_are_kept_alone_where_they_are_worth_it() {
        let (cache, now) = cache();
        cache.confirm(&stat(1, 3, 0), cache.sent(now), false);
        assert_eq!(cache.peek(gfid(1), now, SECOND), None);
        cache.confirm(&stat(1, 3, 0), cache.sent(now), true);
        assert_eq!(cache.peek(gfid(1), now, SECOND).map(|stat| stat.size), Some(3));
        assert!(!cache.contains(gfid(1)) && cache.read(gfid(1), now, SECOND).is_none());
        cache.keep(&stat(1, 3, 0), &Bytes::from_static(b"abc"), cache.sent(now));
        assert!(cache.read(gfid(1), now, SECOND).is_some());
    }

    #[test]
    fn a_reply_that_was_under_way_during_a_change_is_not_kept() {
        let (cache, now) = cache();
        let (data, attributes) = (Bytes::from_static(b"abc"), stat(1, 3, 0));
        let before = cache.sent(now);
        cache.begin_change(gfid(1));
        cache.keep(&attributes, &data, before);
        let during = cache.sent(now);
        cache.keep(&attributes, &data, during);
        cache.end_change(gfid(1), now);
        cache.keep(&attributes, &data, before);
        cache.keep(&attributes, &data, during);
        assert!(!cache.contains(gfid(1)));
        cache.keep(&attributes, &data, cache.sent(now));
        assert!(cache.contains(gfid(1)));
    }

    #[test]
    fn after_an_abandoned_change_nothing_is_kept_until_it_cannot_happen_any_more() {
        let (cache, now) = cache();
        cache.begin_change(gfid(1));
        cache.abandon_change(gfid(1), now);
        let (data, attributes) = (Bytes::from_static(b"abc"), stat(1, 3, 0));
        cache.keep(&attributes, &data, cache.sent(now + SECOND));
        assert!(!cache.contains(gfid(1)));
        cache.keep(&attributes, &data, cache.sent(now + ABANDONED_FOR));
        assert!(cache.contains(gfid(1)));
    }

    #[test]
    fn of_replies_that_overlap_and_disagree_none_is_kept_and_after_clear_none_counts() {
        let (cache, now) = cache();
        let (old, new) = (cache.sent(now), cache.sent(now + SECOND / 2));
        cache.keep(&stat(1, 3, 1), &Bytes::from_static(b"new"), new);
        cache.keep(&stat(1, 3, 0), &Bytes::from_static(b"old"), old);
        assert!(cache.peek(gfid(1), now, SECOND).is_none());
        let new = cache.sent(now);
        cache.keep(&stat(1, 3, 1), &Bytes::from_static(b"new"), new);
        assert_eq!(cache.read(gfid(1), now, SECOND).unwrap().0, "new");
        cache.clear();
        cache.keep(&stat(1, 3, 1), &Bytes::from_static(b"new"), new);
        assert!(!cache.contains(gfid(1)));
    }

    #[test]
    fn the_least_recently_used_goes_first_and_a_wrong_length_is_not_kept() {
        let now = Instant::now();
        let cache = Cache::new(3 * (ENTRY_BYTES + 4));
        let data = Bytes::from_static(b"four");
        for number in 1..=3 {
            cache.keep(&stat(number, 4, 0), &data, cache.sent(now));
        }
        cache.read(gfid(1), now, SECOND);
        cache.keep(&stat(4, 4, 0), &data, cache.sent(now));
        let kept: Vec<bool> = (1..=4).map(|number| cache.contains(gfid(number))).collect();
        assert_eq!(kept, [true, false, true, true]);
        cache.keep(&stat(5, 9, 0), &data, cache.sent(now));
        assert!(!cache.contains(gfid(5)));
    }

    #[test]
    fn a_removal_of_a_name_spoils_the_attributes_only() {
        let (cache, now) = cache();
        cache.keep(&stat(1, 0, 0), &Bytes::new(), cache.sent(now));
        assert!(cache.attributes(gfid(1), now, SECOND).is_some());
        cache.names_changed();
        assert_eq!(cache.attributes(gfid(1), now, SECOND), None);
        assert!(cache.read(gfid(1), now, SECOND).is_some());
    }

    #[test]
    fn ended_changes_are_forgotten_in_bulk() {
        let (cache, now) = cache();
        let before = cache.sent(now);
        for number in 0..100_000_u128 {
            cache.forget(Gfid(number.to_be_bytes()), now);
        }
        assert!(cache.inner.lock().changes.len() <= 2 * CHANGES_MAX);
        cache.keep(&stat(1, 0, 0), &Bytes::new(), before);
        assert!(!cache.contains(gfid(1)));
    }

    proptest! {
        #[test]
        fn the_books_balance(steps in prop::collection::vec((0_u8..6, 0_u8..5, 0_usize..600), 0..200)) {
            let now = Instant::now();
            let cache = Cache::new(3000);
            for (step, number, size) in steps {
                let attributes = stat(number, size as u64, size as i64);
                match step {
                    0 | 1 => cache.keep(&attributes, &Bytes::from(vec![0; size]), cache.sent(now)),
                    2 => cache.confirm(&attributes, cache.sent(now), number % 2 == 0),
                    3 => cache.forget(gfid(number), now),
                    4 => drop(cache.read(gfid(number), now, SECOND)),
                    _ => cache.names_changed(),
                }
                let inner = cache.inner.lock();
                let sum: u64 = inner.entries.values().map(super::Entry::cost).sum();
                prop_assert_eq!(sum, inner.bytes);
                prop_assert!(inner.bytes <= 3000);
                prop_assert_eq!(inner.order.len(), inner.entries.len());
                for (used, gfid) in &inner.order {
                    prop_assert_eq!(inner.entries[gfid].used, *used);
                }
            }
        }
    }
}
