//! Which clients may still cache something of an inode: its *viewers*. Inodes whose viewers have all expired are
//! evicted first; at the limit, an inode that was not used lately is evicted.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use mortar_types::{ClientId, Gfid};

/// From this many inodes on, each new one causes [`SWEPT_AT_ONCE`] others to be checked, and removed if all their
/// viewers have expired. Then at most a third of the table is expired while it grows.
const SWEPT_FROM: usize = 65_536;
const SWEPT_AT_ONCE: usize = 4;

/// Stands for all clients that no longer answer and may come back. No connection has this number.
const LOST: ClientId = ClientId(0);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Viewer {
    client: ClientId,
    /// When the client stops relying on the inode's existence and on the names that it has found for it.
    until: Duration,
    /// When the client's cached attributes, contents, listings and missing names expire. Never after `until`; zero when
    /// they were recalled.
    caches_until: Duration,
}

/// How much a client may cache of an inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Interest {
    /// The client works with the inode, and may cache its names.
    Uses,
    /// The client may cache attributes, contents, listings and missing names, as well as the inode's names.
    Caches,
}

struct Viewers {
    /// Each client once, [`LOST`] too, so the brick's connections bound the length. No viewer is dropped to make room:
    /// it would go on caching, and hear of no change.
    clients: Vec<Viewer>,
    /// Looked at since the inode was last considered for being forgotten ("second chance").
    used: bool,
}

pub(super) struct ViewerTable {
    inodes: HashMap<Gfid, Viewers>,
    /// Every key of `inodes` once, next candidate first.
    order: VecDeque<Gfid>,
    /// Clients that may be among the viewers.
    clients: BTreeSet<ClientId>,
    /// Until when [`LOST`] may be among the viewers.
    lost_until: Duration,
    inodes_max: usize,
}

impl ViewerTable {
    pub(super) fn new(inodes_max: usize) -> Self {
        Self {
            inodes: HashMap::new(),
            order: VecDeque::new(),
            clients: BTreeSet::new(),
            lost_until: Duration::ZERO,
            inodes_max: inodes_max.max(1),
        }
    }

    /// Notes that the client may cache the reply until `until`. Returns the inode that was evicted to make room, if
    /// any, with the clients that must be told.
    pub(super) fn note(
        &mut self,
        gfid: Gfid,
        client: ClientId,
        interest: Interest,
        now: Duration,
        until: Duration,
    ) -> Option<(Gfid, Vec<ClientId>)> {
        let caches_until = if interest == Interest::Caches { until } else { Duration::ZERO };
        let viewer = Viewer { client, until, caches_until };
        if let Some(viewers) = self.inodes.get_mut(&gfid) {
            viewers.used = true;
            viewers.note(viewer, now);
            self.clients.insert(client);
            return None;
        }
        if self.inodes.len() >= SWEPT_FROM {
            self.sweep(now);
        }
        let forgotten = if self.inodes.len() >= self.inodes_max { self.forget_one(now) } else { None };
        self.inodes.insert(gfid, Viewers { clients: vec![viewer], used: false });
        self.order.push_back(gfid);
        self.clients.insert(client);
        debug_assert_eq!(self.order.len(), self.inodes.len(), "the order has each remembered inode once");
        debug_assert!(self.inodes.len() <= self.inodes_max, "the number of remembered inodes is bounded");
        forgotten
    }

    /// The clients other than `but` that have at least this interest in the inode.
    pub(super) fn others(&mut self, gfid: Gfid, but: ClientId, interest: Interest, now: Duration) -> Vec<ClientId> {
        let Some(viewers) = self.inodes.get_mut(&gfid) else { return Vec::new() };
        viewers.clients.retain(|viewer| now < viewer.until);
        let interested =
            viewers.clients.iter().filter(|viewer| interest == Interest::Uses || now < viewer.caches_until);
        interested.map(|viewer| viewer.client).filter(|client| ![but, LOST].contains(client)).collect()
    }

    /// The clients other than `but` that may still believe what they know of the inode, and until when.
    pub(super) fn viewers(&self, gfid: Gfid, but: ClientId, now: Duration) -> Vec<(ClientId, Duration)> {
        let viewers = self.inodes.get(&gfid).into_iter().flat_map(|viewers| &viewers.clients);
        let believing = viewers.filter(|viewer| ![but, LOST].contains(&viewer.client) && now < viewer.until);
        believing.map(|viewer| (viewer.client, viewer.until)).collect()
    }

    /// How many inodes are remembered.
    pub(super) fn len(&self) -> usize {
        self.inodes.len()
    }

    /// Whether any other client may be a viewer of some inode.
    pub(super) fn has_others(&self, but: ClientId, now: Duration) -> bool {
        now < self.lost_until || self.clients.len() > usize::from(self.clients.contains(&but))
    }

    /// The client has given up this interest in the inode, unless it was noted for longer than until `before`.
    pub(super) fn released(&mut self, gfid: Gfid, client: ClientId, interest: Interest, before: Duration) {
        let Some(viewers) = self.inodes.get_mut(&gfid) else { return };
        for viewer in &mut viewers.clients {
            debug_assert!(viewer.caches_until <= viewer.until, "a client that caches an inode uses it");
            if viewer.client == client && viewer.caches_until <= before {
                viewer.caches_until = Duration::ZERO;
            }
        }
        if interest == Interest::Uses {
            viewers.clients.retain(|viewer| viewer.client != client || viewer.until > before);
        }
    }

    /// Replaces a silent client by [`LOST`]. It gets no further recalls, but may have opened files from its caches.
    pub(super) fn lose_client(&mut self, client: ClientId, now: Duration) {
        if self.clients.remove(&client) {
            for viewers in self.inodes.values_mut() {
                let believes = |viewer: &Viewer| viewer.client == client && now < viewer.until;
                let Some(at) = viewers.clients.iter().position(believes) else { continue };
                let viewer = viewers.clients.remove(at);
                viewers.note(Viewer { client: LOST, ..viewer }, now);
                self.lost_until = self.lost_until.max(viewer.until);
            }
        }
    }

    /// Whether a client that does not answer any more may have the file open without any brick's knowing.
    pub(super) fn may_be_open(&self, gfid: Gfid, now: Duration) -> bool {
        let viewers = self.inodes.get(&gfid);
        viewers.is_some_and(|viewers| viewers.clients.iter().any(|viewer| viewer.client == LOST && now < viewer.until))
    }

    /// Removes the client from the viewers of all inodes.
    pub(super) fn forget_client(&mut self, client: ClientId) {
        if self.clients.remove(&client) {
            self.inodes.values_mut().for_each(|viewers| viewers.clients.retain(|viewer| viewer.client != client));
        }
    }

    fn sweep(&mut self, now: Duration) {
        for _ in 0..SWEPT_AT_ONCE {
            let Some(gfid) = self.order.pop_front() else { return };
            if self.inodes.get(&gfid).is_some_and(|viewers| viewers.clients.iter().any(|viewer| now < viewer.until)) {
                self.order.push_back(gfid);
            } else {
                self.inodes.remove(&gfid);
            }
        }
        if self.order.capacity() > 8 * self.order.len() {
            self.order.shrink_to_fit();
            self.inodes.shrink_to_fit();
        }
    }

    fn forget_one(&mut self, now: Duration) -> Option<(Gfid, Vec<ClientId>)> {
        loop {
            let gfid = self.order.pop_front()?;
            let viewers = self.inodes.get_mut(&gfid)?;
            if std::mem::take(&mut viewers.used) {
                self.order.push_back(gfid);
                continue;
            }
            let viewers = self.inodes.remove(&gfid)?;
            let believing = viewers.clients.into_iter().filter(|viewer| viewer.client != LOST && now < viewer.until);
            return Some((gfid, believing.map(|viewer| viewer.client).collect()));
        }
    }
}

impl Viewers {
    fn note(&mut self, viewer: Viewer, now: Duration) {
        if let Some(known) = self.clients.iter_mut().find(|known| known.client == viewer.client) {
            known.until = known.until.max(viewer.until);
            known.caches_until = known.caches_until.max(viewer.caches_until);
            return;
        }
        self.clients.retain(|known| now < known.until);
        self.clients.push(viewer);
    }
}

#[cfg(test)]
mod tests {
    use super::Interest::Caches;
    use super::*;

    const START: Duration = Duration::ZERO;

    fn gfid(number: u8) -> Gfid {
        Gfid([number; 16])
    }

    const fn seconds(number: u64) -> Duration {
        Duration::from_secs(number)
    }

    #[test]
    fn others_are_those_who_still_believe() {
        let mut memory = ViewerTable::new(10);
        memory.note(gfid(1), ClientId(1), Caches, START, seconds(60));
        memory.note(gfid(1), ClientId(2), Caches, seconds(30), seconds(90));
        assert_eq!(memory.others(gfid(1), ClientId(3), Caches, seconds(59)), [ClientId(1), ClientId(2)]);
        assert_eq!(memory.others(gfid(1), ClientId(3), Caches, seconds(60)), [ClientId(2)]);
        assert_eq!(memory.others(gfid(1), ClientId(2), Caches, seconds(60)), []);
    }

    #[test]
    fn the_longest_unused_inode_is_forgotten_and_its_viewers_named() {
        let mut memory = ViewerTable::new(2);
        memory.note(gfid(1), ClientId(1), Caches, START, seconds(9));
        memory.note(gfid(2), ClientId(2), Caches, START, seconds(9));
        memory.note(gfid(1), ClientId(1), Caches, START, seconds(9));
        assert_eq!(memory.note(gfid(3), ClientId(3), Caches, START, seconds(9)), Some((gfid(2), vec![ClientId(2)])));
        assert_eq!(memory.inodes.len(), memory.order.len());
    }

    #[test]
    fn a_long_walk_recalls_nothing_and_keeps_little_more_than_is_believed() {
        const EACH_SECOND: u64 = 20_000;
        let mut memory = ViewerTable::new(super::super::UpcallOptions::default().inodes_max);
        let numbered = |number: u64| Gfid(u128::from(number).to_le_bytes());
        let mut most = 0;
        for number in 0..30 * EACH_SECOND {
            let now = Duration::from_micros(number * 1_000_000 / EACH_SECOND);
            assert_eq!(memory.note(numbered(number), ClientId(1), Caches, now, now + seconds(10)), None);
            most = most.max(memory.len() as u64);
        }
        assert!(most < 15 * EACH_SECOND, "{most}");
        let mut believed = (21 * EACH_SECOND..30 * EACH_SECOND).map(numbered);
        assert!(believed.all(|gfid| memory.others(gfid, ClientId(2), Caches, seconds(30)) == [ClientId(1)]));
    }

    #[test]
    fn what_was_told_after_a_recall_was_sent_survives_its_answer() {
        let mut memory = ViewerTable::new(10);
        memory.note(gfid(1), ClientId(1), Caches, START, seconds(10));
        memory.released(gfid(1), ClientId(1), Caches, seconds(9));
        assert_eq!(memory.others(gfid(1), ClientId(2), Caches, START), [ClientId(1)]);
        memory.released(gfid(1), ClientId(1), Caches, seconds(10));
        assert_eq!(memory.others(gfid(1), ClientId(2), Caches, START), []);
    }

    #[test]
    fn a_client_that_is_alone_has_no_others() {
        let mut memory = ViewerTable::new(10);
        memory.note(gfid(1), ClientId(1), Caches, START, seconds(10));
        assert!(!memory.has_others(ClientId(1), START) && memory.has_others(ClientId(2), START));
        memory.forget_client(ClientId(1));
        assert!(!memory.has_others(ClientId(2), START));
    }

    #[test]
    fn what_a_client_knew_that_does_not_answer_may_be_open_for_as_long_as_it_believes_it() {
        let mut memory = ViewerTable::new(10);
        memory.note(gfid(1), ClientId(1), Caches, START, seconds(10));
        memory.note(gfid(2), ClientId(2), Caches, START, seconds(10));
        memory.lose_client(ClientId(1), START);
        assert_eq!([gfid(1), gfid(2)].map(|gfid| memory.may_be_open(gfid, START)), [true, false]);
        assert_eq!(memory.others(gfid(1), ClientId(2), Caches, START), [], "nobody is there to be told");
        assert!(memory.has_others(ClientId(2), START) && !memory.has_others(ClientId(2), seconds(10)));
        assert!(!memory.may_be_open(gfid(1), seconds(10)));
    }

    #[test]
    fn each_of_many_viewers_is_told_of_a_change() {
        let mut memory = ViewerTable::new(10);
        let clients: Vec<ClientId> = (1..=1000).map(ClientId).collect();
        for client in &clients {
            assert_eq!(memory.note(gfid(1), *client, Caches, START, seconds(10)), None);
        }
        assert_eq!(memory.others(gfid(1), ClientId(1001), Caches, START), clients);
    }

    #[test]
    fn viewers_that_have_expired_or_are_lost_do_not_pile_up() {
        let mut memory = ViewerTable::new(10);
        for number in 1..=20 {
            memory.note(gfid(1), ClientId(number), Caches, seconds(number), seconds(number + 1));
        }
        assert_eq!(memory.inodes[&gfid(1)].clients.len(), 1);
        for until in [50, 70, 60] {
            memory.note(gfid(2), ClientId(1), Caches, seconds(20), seconds(until));
            memory.lose_client(ClientId(1), seconds(20));
        }
        assert_eq!(memory.inodes[&gfid(2)].clients.len(), 1);
        assert!(memory.may_be_open(gfid(2), seconds(69)) && !memory.may_be_open(gfid(2), seconds(70)));
    }
}
