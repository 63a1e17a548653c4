//! Which clients may have kept a lock that no process of theirs needs any more, and which clients wait for locks.

use std::collections::HashMap;
use std::time::Duration;

use mortar_types::{ClientId, Gfid};
use parking_lot::Mutex;

use super::memory::{Interest, ViewerTable};

/// Clients that ask for locks on an inode within this time of each other take turns: a lock that one kept would be recalled at once.
const TURNS_WITHIN: Duration = Duration::from_secs(1);

pub(super) struct Lockers {
    /// A client uses an inode when it has asked for a lock, and caches it when it may have kept one.
    may_have: Mutex<ViewerTable>,
    waiting: Mutex<HashMap<Gfid, Vec<ClientId>>>,
}

/// A request that waits for a lock, until it is dropped.
pub(super) struct Waiting<'a> {
    lockers: &'a Lockers,
    gfid: Gfid,
    client: ClientId,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut waiting = self.lockers.waiting.lock();
        debug_assert!(
            waiting.get(&self.gfid).is_some_and(|clients| clients.contains(&self.client)),
            "a request for a lock is listed for as long as it waits"
        );
        let Some(clients) = waiting.get_mut(&self.gfid) else { return };
        if let Some(at) = clients.iter().position(|client| *client == self.client) {
            clients.swap_remove(at);
        }
        if clients.is_empty() {
            waiting.remove(&self.gfid);
        }
    }
}

impl Lockers {
    pub(super) fn new(inodes_max: usize) -> Self {
        Self { may_have: Mutex::new(ViewerTable::new(inodes_max)), waiting: Mutex::default() }
    }

    /// Registers a waiting request. Call it before looking for clients that may keep locks: then the waiter sees a
    /// client that gets a lock concurrently, or that client sees the waiter.
    pub(super) fn wait(&self, gfid: Gfid, client: ClientId) -> Waiting<'_> {
        self.waiting.lock().entry(gfid).or_default().push(client);
        Waiting { lockers: self, gfid, client }
    }

    /// Whether another client waits for a lock on the inode.
    pub(super) fn is_awaited(&self, gfid: Gfid, but: ClientId) -> bool {
        self.waiting.lock().get(&gfid).is_some_and(|clients| clients.iter().any(|client| *client != but))
    }

    /// Notes that the client asks for a lock, which it could keep for `promised`. Returns whether it may keep the lock,
    /// and the inode that was evicted from the table, if any, with the clients that must release their locks on that
    /// inode.
    pub(super) fn note(
        &self,
        gfid: Gfid,
        client: ClientId,
        now: Duration,
        promised: Duration,
    ) -> (bool, Option<(Gfid, Vec<ClientId>)>) {
        let mut may_have = self.may_have.lock();
        let until = now + promised;
        let takes_turns =
            may_have.viewers(gfid, client, now).iter().any(|(_, other)| other.abs_diff(until) < TURNS_WITHIN);
        let interest = if takes_turns { Interest::Uses } else { Interest::Caches };
        (!takes_turns, may_have.note(gfid, client, interest, now, until))
    }

    pub(super) fn others(&self, gfid: Gfid, but: ClientId, now: Duration) -> Vec<ClientId> {
        self.may_have.lock().others(gfid, but, Interest::Caches, now)
    }

    /// Notes that the client has released its kept locks on the inode, unless it was since allowed to keep one beyond
    /// `before`.
    pub(super) fn released(&self, gfid: Gfid, client: ClientId, before: Duration) {
        self.may_have.lock().released(gfid, client, Interest::Caches, before);
    }

    pub(super) fn forget_client(&self, client: ClientId) {
        self.may_have.lock().forget_client(client);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_waits_himself_is_no_reason_to_give_back() {
        let (lockers, gfid) = (Lockers::new(8), Gfid([1; 16]));
        let waiting = lockers.wait(gfid, ClientId(1));
        assert!(lockers.is_awaited(gfid, ClientId(2)) && !lockers.is_awaited(gfid, ClientId(1)));
        drop(waiting);
        assert!(!lockers.is_awaited(gfid, ClientId(2)));
        assert!(lockers.waiting.lock().is_empty());
    }

    #[test]
    fn clients_that_take_turns_keep_no_locks_until_one_is_alone_again() {
        let (lockers, promised) = (Lockers::new(8), Duration::from_secs(21));
        let at = Duration::from_millis;
        let may_keep = |client, now| lockers.note(Gfid::ROOT, ClientId(client), at(now), promised).0;
        assert_eq!([may_keep(1, 0), may_keep(2, 10)], [true, false]);
        assert_eq!(lockers.others(Gfid::ROOT, ClientId(2), at(10)), [ClientId(1)]);
        lockers.released(Gfid::ROOT, ClientId(1), at(10) + promised);
        assert!(!may_keep(1, 20));
        assert_eq!(lockers.others(Gfid::ROOT, ClientId(3), at(30)), [], "nothing has to be recalled");
        assert!(may_keep(1, 1100));
    }
}
