//! Under which names the kernel knows nodes, and until when it caches them.
//!
//! To drop a name, the kernel needs the lock of its directory, which other requests may hold for long. So the mount
//! invalidates only names that the kernel may still have cached.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mortar_types::{Errno, Gfid, Pid};
use smallvec::SmallVec;

use super::{NameInDirectory, NodeId, Table};

/// The most names tracked for one node. Older names cannot be invalidated, and stay cached until their timeout.
const PLACES_MAX: usize = 8;
/// A rename(2) that has found the old name is assumed to look up the new one within this time.
const RENAMED_WITHIN: Duration = Duration::from_secs(10);

/// The most threads whose path resolution is tracked, including threads that have ended.
const REPEATING_MAX: usize = 4096;

/// A system call that has resolved its path again sends its request for the file within this time. A later request of
/// its thread belongs to another call.
const GOES_ON_WITHIN: Duration = Duration::from_millis(200);

/// The most components tracked of a path that is resolved again.
const FOUND_MAX: usize = 64;

/// Where names lead, by their directory and hash.
#[derive(Debug, Default)]
pub(super) struct NameTable {
    leads: HashMap<(NodeId, u64), NameRecord>,
    /// Each thread's last lookup result, if it has made no other request since: perhaps the old name of a rename(2).
    found: HashMap<Pid, Finding>,
    hasher: RandomState,
}

#[derive(Clone, Copy, Debug)]
struct Finding {
    gfid: Gfid,
    name: (NodeId, u64),
    at: Instant,
    /// The thread was looking its path up again, after an ESTALE.
    is_repeated: bool,
}

#[derive(Clone, Copy, Debug)]
struct NameRecord {
    node: NodeId,
    /// When the name was last sent to the kernel.
    at: Instant,
    /// Until when the kernel caches the name.
    until: Instant,
    /// Until when a thread may have found the name in the kernel's cache, without a LOOKUP.
    unasked_until: Option<Instant>,
}

/// A thread that got ESTALE and is resolving its paths again, which the kernel does only once. For rename(2) it looks
/// up the old name before the new one.
///
/// One step of a path may take two lookups: the kernel revalidates a name that it has, and after any answer but the same
/// inode, also after an error, it drops the name and looks it up anew. Only the second answer counts then.
#[derive(Debug)]
pub(super) struct Repeating {
    /// The name for which the thread got ESTALE.
    place: NameInDirectory,
    progress: RetryProgress,
    /// The last lookup, if it was the first of its step.
    last: Option<RetryStep>,
}

#[derive(Clone, Debug, Default)]
struct RetryProgress {
    /// The inodes that the thread has found.
    found: SmallVec<[Gfid; 4]>,
    /// Whether the doubted name was looked up first, so that it may be the old name of a rename(2).
    is_old: bool,
    /// Whether the retry has reached its last name.
    is_over: bool,
}

#[derive(Debug)]
struct RetryStep {
    place: NameInDirectory,
    at: Instant,
    /// The progress before this lookup.
    before: RetryProgress,
}

impl Repeating {
    fn of(place: NameInDirectory) -> Self {
        Self { place, progress: RetryProgress::default(), last: None }
    }

    /// Records that the thread looks a name up. Returns false if the retry is over, so that the lookup belongs to
    /// another call.
    fn steps_to(&mut self, place: &NameInDirectory, now: Instant) -> bool {
        match self.last.take().filter(|last| last.place == *place && now < last.at + RENAMED_WITHIN) {
            Some(last) => self.progress = last.before,
            None => self.last = Some(RetryStep { place: place.clone(), at: now, before: self.progress.clone() }),
        }
        !self.progress.is_over
    }

    /// Records that the thread finds an inode under a name. Returns whether it has found the same inode under another
    /// name.
    fn meet(&mut self, gfid: Gfid, place: &NameInDirectory) -> bool {
        let RetryProgress { found, is_old, is_over } = &mut self.progress;
        let (is_doubted, has_moved) = (self.place == *place, found.contains(&gfid));
        if is_doubted && (*is_old || found.is_empty()) {
            (*is_old, *found) = (true, SmallVec::from_slice(&[gfid]));
            return false;
        }
        found.push(gfid);
        *is_over = is_doubted || *is_old || found.len() > FOUND_MAX;
        has_moved && (is_doubted || *is_old)
    }
}

impl NameTable {
    fn key(&self, parent: NodeId, name: &[u8]) -> (NodeId, u64) {
        (parent, self.hasher.hash_one(name))
    }

    fn get(&self, place: &NameInDirectory) -> Option<&NameRecord> {
        self.leads.get(&self.key(place.parent, &place.name))
    }

    /// Records the thread's lookup result. Returns true if its previous result was the same inode under another name.
    fn finds_again(&mut self, thread: Pid, finding: Finding) -> bool {
        if self.found.len() >= REPEATING_MAX {
            // Drop the older half, which is mostly from threads that have ended.
            let mut times: Vec<Instant> = self.found.values().map(|found| found.at).collect();
            let middle = *times.select_nth_unstable(REPEATING_MAX / 2).1;
            self.found.retain(|_, found| found.at > middle);
        }
        self.found.insert(thread, finding).is_some_and(|last| last.gfid == finding.gfid && last.name != finding.name)
    }

    pub(super) fn shrink_to(&mut self, len: usize) {
        self.leads.shrink_to(len);
    }
}

impl Table {
    /// Records that the kernel is about to cache the name for this node until `until`.
    pub(super) fn tell_name(&mut self, id: NodeId, place: NameInDirectory, until: Instant) {
        let key = self.names.key(place.parent, &place.name);
        let earlier = || self.names.leads.get(&key).filter(|told| told.node == id)?.unasked_until;
        let at = Instant::now();
        let unasked_until = (at < until).then_some(until).or_else(earlier);
        if let Some(before) = self.names.leads.insert(key, NameRecord { node: id, at, until, unasked_until })
            && before.node != id
            && let Some(node) = self.nodes.get_mut(&before.node)
        {
            node.places.retain(|known| *known != place);
        }
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.places.retain(|known| *known != place);
        if node.places.len() == PLACES_MAX {
            let oldest = node.places.remove(0);
            self.names.leads.remove(&self.names.key(oldest.parent, &oldest.name));
        }
        node.places.push(place);
        debug_assert!(node.places.len() <= PLACES_MAX, "the names of a node are bounded");
    }

    /// Removes a name that the kernel no longer caches. Returns its node and its expiry, if the name was tracked.
    pub(super) fn forget_name(&mut self, parent: NodeId, name: &Bytes) -> Option<(NodeId, Instant)> {
        let NameRecord { node: id, until, .. } = self.names.leads.remove(&self.names.key(parent, name))?;
        if let Some(node) = self.nodes.get_mut(&id) {
            node.places.retain(|known| known.parent != parent || known.name != *name);
        }
        Some((id, until))
    }

    /// Removes the names of a node that the kernel has forgotten.
    pub(super) fn forget_names_of(&mut self, id: NodeId, places: &[NameInDirectory]) {
        for place in places {
            let key = self.names.key(place.parent, &place.name);
            if self.names.leads.get(&key).is_some_and(|told| told.node == id) {
                self.names.leads.remove(&key);
            }
        }
    }

    pub(super) fn believes(&self, place: &NameInDirectory, now: Instant) -> bool {
        self.names.get(place).is_some_and(|told| now < told.until)
    }

    pub(super) fn leads_to(&self, place: &NameInDirectory) -> Option<NodeId> {
        self.names.get(place).map(|told| told.node)
    }

    pub(super) fn told_at(&self, place: &NameInDirectory) -> Option<Instant> {
        self.names.get(place).map(|told| told.at)
    }

    /// See [`super::NodeTable::check_names`].
    pub(super) fn check_names(
        &mut self,
        gfid: Gfid,
        place: &NameInDirectory,
        names: u32,
        thread: Pid,
        now: Instant,
    ) -> Result<(), Errno> {
        let (name, is_repeated) = (self.names.key(place.parent, &place.name), self.is_retry(thread, place, now));
        let finds_again = self.names.finds_again(thread, Finding { gfid, name, at: now, is_repeated });
        if let Some(repeating) = self.repeating.get_mut(&thread) {
            let has_moved = repeating.meet(gfid, place);
            // If the inode had another name a moment ago, this name did not exist at that moment: ENOENT is correct.
            return if has_moved && names <= 1 { Err(Errno::ENOENT) } else { Ok(()) };
        }
        let Some(id) = self.find(gfid) else { return Ok(()) };
        let others = self.other_names(id, place, now);
        // The kernel does not retry link(2) and mkdir(2), so a thread gets ESTALE only if it may have found another
        // name.
        let is_unasked = |place| {
            self.names.get(place).and_then(|told| told.unasked_until).is_some_and(|until| now < until + RENAMED_WITHIN)
        };
        let may_rename = finds_again || thread == Pid(0) || others.iter().any(is_unasked);
        if !may_rename || others.len().max(finds_again.into()) < names.max(1) as usize {
            return Ok(());
        }
        for other in others {
            // Keep a name that the kernel still caches: its recall has to find it.
            if !self.believes(&other, now) {
                self.forget_name(other.parent, &other.name);
            }
        }
        self.repeat(thread, place.clone());
        Err(Errno::ESTALE)
    }

    /// Records a lookup of the thread. Returns whether it belongs to a retry, and forgets a retry that is over.
    fn is_retry(&mut self, thread: Pid, place: &NameInDirectory, now: Instant) -> bool {
        let Some(repeating) = self.repeating.get_mut(&thread) else { return false };
        let goes_on = repeating.steps_to(place, now);
        if !goes_on {
            self.repeating.remove(&thread);
        }
        goes_on
    }

    /// See [`super::NodeTable::misses_name`].
    pub(super) fn misses_name(&mut self, place: &NameInDirectory, thread: Pid, now: Instant) {
        self.names.found.remove(&thread);
        if self.is_retry(thread, place, now)
            && let Some(repeating) = self.repeating.get_mut(&thread)
        {
            repeating.progress.is_over = true;
        }
    }

    /// See [`super::NodeTable::repeats_path`].
    pub(super) fn repeats_path(&mut self, id: NodeId, thread: Pid) {
        if let Some(place) = self.nodes.get(&id).and_then(|node| node.places.last().cloned()) {
            self.repeat(thread, place);
        }
    }

    fn repeat(&mut self, thread: Pid, place: NameInDirectory) {
        if self.repeating.len() >= REPEATING_MAX {
            self.repeating.clear();
        }
        // Threads of other pid namespaces all have pid 0, and cannot be told apart.
        if thread != Pid(0) {
            self.repeating.insert(thread, Repeating::of(place));
        }
    }

    /// See [`super::NodeTable::ends_path`].
    pub(super) fn ends_path(&mut self, thread: Pid, now: Instant) -> Option<Gfid> {
        self.repeating.remove(&thread);
        let found = self.names.found.remove(&thread)?;
        (found.is_repeated && now < found.at + GOES_ON_WITHIN).then_some(found.gfid)
    }

    /// See [`super::NodeTable::asks_attributes`].
    pub(super) fn asks_attributes(&mut self, id: NodeId, thread: Pid) {
        if self.repeating.get(&thread).is_some_and(|Repeating { progress, .. }| progress.is_old || progress.is_over) {
            self.repeating.remove(&thread);
        }
        // The kernel checks the permissions of a file between its lookup and its OPEN.
        let asked = self.nodes.get(&id).map(|node| node.gfid);
        if self.names.found.get(&thread).is_some_and(|found| !found.is_repeated || Some(found.gfid) != asked) {
            self.names.found.remove(&thread);
        }
    }

    /// See [`super::NodeTable::invalidated`].
    pub(super) fn invalidated(&mut self, parent: NodeId, name: &[u8]) {
        let key = self.names.key(parent, name);
        if let Some(told) = self.names.leads.get_mut(&key) {
            told.unasked_until = None;
        }
    }

    /// The names of a node, other than `than`, that a rename(2) in progress may have found.
    fn other_names(&self, id: NodeId, than: &NameInDirectory, now: Instant) -> Vec<NameInDirectory> {
        let is_recent =
            |place: &&NameInDirectory| self.names.get(place).is_some_and(|told| now < told.until + RENAMED_WITHIN);
        let places = self.nodes.get(&id).into_iter().flat_map(|node| &node.places);
        places.filter(|place| *place != than).filter(is_recent).cloned().collect()
    }
}
