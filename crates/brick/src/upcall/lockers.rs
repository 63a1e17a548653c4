//! Which clients may have kept a lock that no process of theirs needs any more, and who waits for locks.

use std::collections::HashMap;
use std::time::Duration;

use mortar_types::{ClientId, Gfid};
use parking_lot::Mutex;

use super::memory::{Interest, Memory};

pub(super) struct Lockers {
    may_have: Mutex<Memory>,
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
        Self { may_have: Mutex::new(Memory::new(inodes_max)), waiting: Mutex::default() }
    }

    /// To be called before it is looked who may have locks: of a waiter and who gets a lock at the same time, one sees the other.
    pub(super) fn wait(&self, gfid: Gfid, client: ClientId) -> Waiting<'_> {
        self.waiting.lock().entry(gfid).or_default().push(client);
        Waiting { lockers: self, gfid, client }
    }

    /// Whether another client waits for a lock on the inode.
    pub(super) fn is_awaited(&self, gfid: Gfid, but: ClientId) -> bool {
        self.waiting.lock().get(&gfid).is_some_and(|clients| clients.iter().any(|client| *client != but))
    }

    /// The client may keep locks on the inode until then. Answers the inode that had to be forgotten for it, with the clients
    /// that must give back theirs.
    pub(super) fn note(
        &self,
        gfid: Gfid,
        client: ClientId,
        now: Duration,
        until: Duration,
    ) -> Option<(Gfid, Vec<ClientId>)> {
        self.may_have.lock().note(gfid, client, Interest::Caches, now, until)
    }

    pub(super) fn others(&self, gfid: Gfid, but: ClientId, now: Duration) -> Vec<ClientId> {
        self.may_have.lock().others(gfid, but, Interest::Caches, now)
    }

    /// The client has given back what it was allowed to keep until `before`, or sooner.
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
}
