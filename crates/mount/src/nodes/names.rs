//! Under which names the kernel knows nodes, and until when it believes that.
//!
//! To forget a name, the kernel needs the lock of its directory, which others may hold for long. So it is asked only for names that it
//! may still believe.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mortar_types::{Errno, Gfid, Pid};
use smallvec::SmallVec;

use super::{NodeId, Place, Table};

/// Names remembered of one node. Of one with more, the kernel believes the older ones until their time ends.
const PLACES_MAX: usize = 8;
/// A rename(2) that has found the old name looks for the new one within this time.
const RENAMED_WITHIN: Duration = Duration::from_secs(10);

/// Threads that may be at it, and some that have ended before.
const REPEATING_MAX: usize = 4096;

/// A call that has looked its path up again asks for the file within this time. A later request of its thread belongs to another call.
const GOES_ON_WITHIN: Duration = Duration::from_millis(200);

/// Directories of a path that is looked up again.
const FOUND_MAX: usize = 64;

/// Where names lead, by their directory and hash.
#[derive(Debug, Default)]
pub(super) struct Names {
    leads: HashMap<(NodeId, u64), Told>,
    /// What each thread has found last, if it has asked for nothing else since: perhaps the old name of a rename(2).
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
struct Told {
    node: NodeId,
    /// When the kernel was told.
    at: Instant,
    /// Until when the kernel believes it.
    until: Instant,
    /// Until when a thread may have found it without asking.
    unasked_until: Option<Instant>,
}

/// A thread that was told to look its names up again, which the kernel does once. For rename(2) it looks up the old name before the new one.
#[derive(Debug)]
pub(super) struct Repeating {
    /// The name that was doubted.
    place: Place,
    /// What it has found since.
    found: SmallVec<[Gfid; 4]>,
    /// The name came first, and may be the old one of a rename(2).
    is_old: bool,
}

impl Repeating {
    fn of(place: Place) -> Self {
        Self { place, found: SmallVec::new(), is_old: false }
    }

    /// The thread finds an inode under a name. Whether that is the last one that counts, and whether it has found the same inode under another name.
    fn meet(&mut self, gfid: Gfid, place: &Place) -> (bool, bool) {
        let (is_doubted, has_moved) = (self.place == *place, self.found.contains(&gfid));
        if is_doubted && (self.is_old || self.found.is_empty()) {
            // Perhaps twice: the kernel looks up a name that it knows, and again if that has changed.
            (self.is_old, self.found) = (true, SmallVec::from_slice(&[gfid]));
            return (false, false);
        }
        self.found.push(gfid);
        (is_doubted || self.is_old || self.found.len() > FOUND_MAX, has_moved && (is_doubted || self.is_old))
    }
}

impl Names {
    fn key(&self, parent: NodeId, name: &[u8]) -> (NodeId, u64) {
        (parent, self.hasher.hash_one(name))
    }

    fn get(&self, place: &Place) -> Option<&Told> {
        self.leads.get(&self.key(place.parent, &place.name))
    }

    /// Notes what the thread finds. Whether the last thing that it found was the same inode under another name.
    fn finds_again(&mut self, thread: Pid, finding: Finding) -> bool {
        if self.found.len() >= REPEATING_MAX {
            // The older half: mostly threads that have ended.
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
    /// The kernel is about to hear that the name leads to this node, and believes it until then.
    pub(super) fn tell_name(&mut self, id: NodeId, place: Place, until: Instant) {
        let key = self.names.key(place.parent, &place.name);
        let earlier = || self.names.leads.get(&key).filter(|told| told.node == id)?.unasked_until;
        let at = Instant::now();
        let unasked_until = (at < until).then_some(until).or_else(earlier);
        if let Some(before) = self.names.leads.insert(key, Told { node: id, at, until, unasked_until })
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

    /// The kernel does not believe any more that the name leads anywhere. Until when it did.
    pub(super) fn forget_name(&mut self, parent: NodeId, name: &Bytes) -> Option<(NodeId, Instant)> {
        let Told { node: id, until, .. } = self.names.leads.remove(&self.names.key(parent, name))?;
        if let Some(node) = self.nodes.get_mut(&id) {
            node.places.retain(|known| known.parent != parent || known.name != *name);
        }
        Some((id, until))
    }

    /// The node of these names is gone.
    pub(super) fn forget_names_of(&mut self, id: NodeId, places: &[Place]) {
        for place in places {
            let key = self.names.key(place.parent, &place.name);
            if self.names.leads.get(&key).is_some_and(|told| told.node == id) {
                self.names.leads.remove(&key);
            }
        }
    }

    pub(super) fn believes(&self, place: &Place, now: Instant) -> bool {
        self.names.get(place).is_some_and(|told| now < told.until)
    }

    pub(super) fn told_at(&self, place: &Place) -> Option<Instant> {
        self.names.get(place).map(|told| told.at)
    }

    /// See [`super::NodeTable::check_names`].
    pub(super) fn check_names(
        &mut self,
        gfid: Gfid,
        place: &Place,
        names: u32,
        thread: Pid,
        now: Instant,
    ) -> Result<(), Errno> {
        let (name, is_repeated) = (self.names.key(place.parent, &place.name), self.repeating.contains_key(&thread));
        let finds_again = self.names.finds_again(thread, Finding { gfid, name, at: now, is_repeated });
        if let Some(repeating) = self.repeating.get_mut(&thread) {
            let (is_over, has_moved) = repeating.meet(gfid, place);
            if is_over {
                self.repeating.remove(&thread);
            }
            // It had another name a moment ago, and so there was a moment without this one.
            return if has_moved && names <= 1 { Err(Errno::ENOENT) } else { Ok(()) };
        }
        let Some(id) = self.find(gfid) else { return Ok(()) };
        let others = self.other_names(id, place, now);
        // The kernel tries link(2) and mkdir(2) only once, so nobody gets ESTALE who cannot have found another name.
        let is_unasked = |place| {
            self.names.get(place).and_then(|told| told.unasked_until).is_some_and(|until| now < until + RENAMED_WITHIN)
        };
        let may_rename = finds_again || thread == Pid(0) || others.iter().any(is_unasked);
        if !may_rename || others.len().max(finds_again.into()) < names.max(1) as usize {
            return Ok(());
        }
        for other in others {
            // A name that the kernel believes has yet to be recalled.
            if !self.believes(&other, now) {
                self.forget_name(other.parent, &other.name);
            }
        }
        self.repeat(thread, place.clone());
        Err(Errno::ESTALE)
    }

    /// See [`super::NodeTable::repeats_path`].
    pub(super) fn repeats_path(&mut self, id: NodeId, thread: Pid) {
        if let Some(place) = self.nodes.get(&id).and_then(|node| node.places.last().cloned()) {
            self.repeat(thread, place);
        }
    }

    fn repeat(&mut self, thread: Pid, place: Place) {
        if self.repeating.len() >= REPEATING_MAX {
            self.repeating.clear();
        }
        // Processes of other containers may have no number here.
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
        if self.repeating.get(&thread).is_some_and(|repeating| repeating.is_old) {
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

    /// The names of a node, other than this one, that a rename(2) under way may have found.
    fn other_names(&self, id: NodeId, than: &Place, now: Instant) -> Vec<Place> {
        let is_recent = |place: &&Place| self.names.get(place).is_some_and(|told| now < told.until + RENAMED_WITHIN);
        let places = self.nodes.get(&id).into_iter().flat_map(|node| &node.places);
        places.filter(|place| *place != than).filter(is_recent).cloned().collect()
    }
}
