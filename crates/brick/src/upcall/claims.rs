//! Claims: inodes for which one client is the sole client, while other clients work elsewhere on the brick.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

use mortar_types::fop::Stat;
use mortar_types::{ClientId, Context, Gfid, Pid, Recalled, Request};
use parking_lot::Mutex;

use super::memory::Interest;
use super::{Client, PromiseLayer, flags};

/// The most inodes that one request can claim.
const GIVEN_AT_ONCE: usize = 1024;
/// How many claims are recalled at a time when the table is full.
const TAKEN_BACK: usize = 1024;

/// Which client has claimed which inode.
pub(super) struct Claims {
    given: Mutex<Given>,
    inodes_max: usize,
}

#[derive(Default)]
struct Given {
    inodes: HashMap<Gfid, ClientId>,
    /// The number of inodes that each client has claimed.
    counts: HashMap<ClientId, usize>,
}

impl Given {
    fn remove(&mut self, gfid: Gfid) {
        debug_assert!(
            self.inodes.get(&gfid).is_none_or(|client| self.counts.get(client).is_some_and(|count| *count > 0)),
            "a claimed inode is counted for its client"
        );
        if let Some(client) = self.inodes.remove(&gfid)
            && let Entry::Occupied(mut count) = self.counts.entry(client)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

impl Claims {
    pub(super) fn new(inodes_max: usize) -> Self {
        Self { given: Mutex::default(), inodes_max: inodes_max.max(1) }
    }

    /// Gives the inode to the client. Returns false if another client has claimed it. Later requests of other clients
    /// see the claim; the caller must then check for clients that used the inode earlier.
    pub(super) fn give(&self, gfid: Gfid, client: ClientId) -> bool {
        let given = &mut *self.given.lock();
        match given.inodes.entry(gfid) {
            Entry::Occupied(owner) => *owner.get() == client,
            Entry::Vacant(entry) => {
                entry.insert(client);
                *given.counts.entry(client).or_default() += 1;
                true
            }
        }
    }

    pub(super) fn take_back(&self, gfid: Gfid, client: ClientId) {
        let mut given = self.given.lock();
        if given.inodes.get(&gfid) == Some(&client) {
            given.remove(gfid);
        }
    }

    pub(super) fn forget_client(&self, client: ClientId) {
        let mut given = self.given.lock();
        if given.counts.remove(&client).is_some() {
            given.inodes.retain(|_, owner| *owner != client);
        }
        debug_assert_eq!(
            given.counts.values().sum::<usize>(),
            given.inodes.len(),
            "each claimed inode is counted once"
        );
    }

    /// Whether any other client has a claim.
    pub(super) fn has_others(&self, but: ClientId) -> bool {
        self.given.lock().counts.keys().any(|client| *client != but)
    }

    /// Which of `inodes` a client other than `but` has claimed, and which client that is.
    pub(super) fn of_others(&self, inodes: &[Gfid], but: ClientId) -> Vec<(ClientId, Gfid)> {
        let given = self.given.lock();
        if given.inodes.is_empty() {
            return Vec::new();
        }
        let mut owned: Vec<(ClientId, Gfid)> =
            inodes.iter().filter_map(|gfid| Some((*given.inodes.get(gfid)?, *gfid))).collect();
        owned.retain(|(client, _)| *client != but);
        owned
    }

    /// The claims to recall so that `more` new ones fit into the table.
    pub(super) fn too_many(&self, more: usize) -> Vec<(ClientId, Gfid)> {
        let given = self.given.lock();
        let over = (given.inodes.len() + more).saturating_sub(self.inodes_max);
        let some = if over == 0 { 0 } else { over.max(TAKEN_BACK) };
        given.inodes.iter().take(some).map(|(gfid, client)| (*client, *gfid)).collect()
    }
}

impl PromiseLayer {
    /// Notes that the client uses the inodes that a request names, and recalls other clients' claims on them.
    pub(super) async fn come(&self, client: ClientId, request: &mut Request) {
        let has_company = |(id, other): (&ClientId, &Client)| *id != client && other.promised.is_some();
        if !self.clients.read().iter().any(has_company) {
            return;
        }
        let mut inodes = Vec::new();
        request.for_each_gfid(|gfid| inodes.push(*gfid));
        inodes.retain(|gfid| !gfid.is_null());
        // The reply to a change has attributes, and another change may come before the client is noted for those.
        let interest = if request.kind().is_change() { Interest::Caches } else { Interest::Uses };
        // Note the client before looking for claims: then this request sees a concurrent claim, or the claim sees this
        // request. Lock requests count too, because changes follow a lock.
        self.note(client, &inodes, interest, self.believes(client)).await;
        self.make_way_at(client, &inodes).await;
        if self.claims.has_others(client) {
            let inodes = self.inodes_of_names(request).await;
            self.note(client, &inodes, interest, self.believes(client)).await;
            self.make_way_at(client, &inodes).await;
        }
    }

    /// The inodes whose names a request changes.
    async fn inodes_of_names(&self, request: &Request) -> Vec<Gfid> {
        let (made, removed) = request.made_and_removed();
        let mut inodes = Vec::new();
        for (parent, name) in [made, removed].into_iter().flatten() {
            inodes.extend(self.inode_of(parent, name).await);
        }
        inodes
    }

    /// Recalls other clients' claims on these inodes, so that they first send the changes that they have answered
    /// early. Returns whether there was any such claim.
    pub(super) async fn make_way_at(&self, client: ClientId, inodes: &[Gfid]) -> bool {
        let owned = self.claims.of_others(inodes, client);
        if owned.is_empty() {
            return false;
        }
        self.take_back(&owned).await;
        true
    }

    /// Claims inodes for a client. Returns for each inode whether the client has it now. Inodes beyond the first
    /// [`GIVEN_AT_ONCE`] are refused.
    pub(super) async fn claim(&self, client: ClientId, inodes: &[Gfid]) -> Vec<bool> {
        if !self.are_all_promised(client) {
            return vec![false; inodes.len()];
        }
        let asked = &inodes[..inodes.len().min(GIVEN_AT_ONCE)];
        self.take_back(&self.claims.too_many(asked.len())).await;
        let mut given: Vec<bool> = asked.iter().map(|gfid| self.claims.give(*gfid, client)).collect();
        given.resize(inodes.len(), false);
        let (locked, mut forgotten) = (self.locked_by_others(client, Some(asked)), Vec::new());
        for (gfid, given) in inodes.iter().zip(&mut given).filter(|(_, given)| **given) {
            match self.viewers_apart(*gfid, client).filter(|_| !locked.contains(gfid)) {
                // A client that has seen a directory also caches names in it, and one recall cannot invalidate all of
                // those.
                Some(viewers) if viewers.is_empty() || self.is_file(*gfid).await => {
                    forgotten.extend(viewers.into_iter().map(|viewer| (viewer, *gfid)));
                }
                _ => {
                    self.claims.take_back(*gfid, client);
                    *given = false;
                }
            }
        }
        self.tell_of(&forgotten, flags::FORGET).await;
        given
    }

    /// The inodes (among `inodes`, if given) on which another client, background processes aside, holds or awaits a
    /// lock. They cannot be claimed, because of a deadlock: a change that is answered early would wait for that lock,
    /// and the other client's next request, even its unlock, would wait for the change.
    pub(super) fn locked_by_others(&self, client: ClientId, inodes: Option<&[Gfid]>) -> HashSet<Gfid> {
        let lockers = self.locks.lockers(inodes);
        let clients = self.clients.read();
        let is_at_work = |other: &ClientId| clients.get(other).is_some_and(|other| other.activity.is_some());
        lockers.into_iter().filter(|(_, other)| *other != client && is_at_work(other)).map(|(gfid, _)| gfid).collect()
    }

    /// Whether this client and all other active mounts are promised recalls. Of other clients, the brick does not know
    /// what they cache or which inodes they use.
    fn are_all_promised(&self, client: ClientId) -> bool {
        let (now, time) = (self.started.elapsed(), self.options.read().alone_after);
        self.clients.read().iter().all(|(id, other)| {
            let rests = || other.activity.as_ref().is_none_or(|activity| activity.rests(now, time));
            if *id == client { other.promised.is_some() } else { other.promised.is_some() || rests() }
        })
    }

    /// The other clients that may still cache something of the inode. `None` if one of them has used it within
    /// `apart_after`.
    fn viewers_apart(&self, gfid: Gfid, client: ClientId) -> Option<Vec<ClientId>> {
        let (now, time) = (self.started.elapsed(), self.options.read().apart_after);
        let viewers = self.memory.lock().viewers(gfid, client, now);
        let is_apart = |(viewer, until): &(ClientId, Duration)| {
            self.believes(*viewer).is_none_or(|believes| until.saturating_sub(believes) + time <= now)
        };
        viewers.iter().all(is_apart).then(|| viewers.into_iter().map(|(viewer, _)| viewer).collect())
    }

    async fn is_file(&self, gfid: Gfid) -> bool {
        let stat = self.inner.fop(&Context::internal(Pid(0)), Stat { gfid, xdata: None }).await;
        stat.is_ok_and(|reply| reply.stat.is_regular())
    }

    async fn take_back(&self, owned: &[(ClientId, Gfid)]) {
        self.tell_of(owned, Recalled::SOLE).await;
        owned.iter().for_each(|(client, gfid)| self.claims.take_back(*gfid, *client));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inode_has_one_client() {
        let (claims, gfid, one, other) = (Claims::new(8), Gfid([1; 16]), ClientId(1), ClientId(2));
        assert!(claims.give(gfid, one) && claims.give(gfid, one) && !claims.give(gfid, other));
        assert_eq!((claims.of_others(&[gfid], one), claims.of_others(&[gfid], other)), (vec![], vec![(one, gfid)]));
        claims.take_back(gfid, other);
        assert!(claims.has_others(other) && !claims.has_others(one));
        claims.forget_client(one);
        assert!(claims.give(gfid, other));
    }

    #[test]
    fn some_are_taken_back_when_there_is_no_room() {
        let claims = Claims::new(2);
        assert!(claims.give(Gfid([1; 16]), ClientId(1)) && claims.give(Gfid([2; 16]), ClientId(1)));
        assert_eq!((claims.too_many(0).len(), claims.too_many(1).len()), (0, 2));
    }
}
