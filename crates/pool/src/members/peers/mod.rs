//! The other members: where they are, whether they answer, and how to ask them.
//!
//! `channel` carries requests, `heartbeat` finds out who answers, `messages` has the requests about the pool's log.

pub(crate) mod channel;
mod heartbeat;
pub(crate) mod messages;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mortar_api::status::Trouble;
use mortar_rpc::tls::HostKey;
use parking_lot::Mutex;
use tokio::sync::watch;
use uuid::Uuid;

pub(crate) use channel::{CallError, Channel, POOL_HEADER, claim_call, stranger_call};
pub(crate) use heartbeat::{HEARTBEAT, Heartbeat, HeartbeatAnswer, Standing, maintain};

use crate::members::keys::MemberKeys;
use crate::members::raft::View;
use crate::members::tls::Tls;

/// A member that has answered within this time counts as connected, unless its connection has broken since.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(1800);

/// The table of members.
#[derive(Debug)]
pub(crate) struct Peers {
    /// This node's uuid. It changes only when the node enters another pool.
    local: Mutex<Uuid>,
    own_key: Mutex<HostKey>,
    tls: Arc<Tls>,
    view: watch::Receiver<Arc<View>>,
    /// The members' keys as a member has told them that has applied more of the log, with its last entry. A node that
    /// was away needs them to accept the log from a leader that has joined meanwhile.
    told_keys: Mutex<(u64, MemberKeys)>,
    known: Mutex<HashMap<Uuid, PeerEntry>>,
    /// Incremented whenever a member connects, disconnects or reports a new state, to wake the tasks that wait for
    /// that.
    changes: watch::Sender<u64>,
    pool_id: Mutex<Uuid>,
}

#[derive(Debug, Default, Clone)]
struct PeerEntry {
    /// `host:port` of its pool port.
    address: Option<String>,
    heard: Option<Instant>,
    /// The last log entry that the member has reported as applied.
    applied: u64,
    /// The member answers, but cannot write the pool's log.
    out_of_log: bool,
    /// Why the last attempt to reach it failed.
    trouble: Option<Trouble>,
}

impl Peers {
    pub(crate) fn new(
        local: Uuid,
        pool_id: Uuid,
        key: HostKey,
        tls: Arc<Tls>,
        view: watch::Receiver<Arc<View>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Mutex::new(local),
            own_key: Mutex::new(key),
            tls,
            view,
            told_keys: Mutex::default(),
            known: Mutex::new(HashMap::new()),
            changes: watch::Sender::new(0),
            pool_id: Mutex::new(pool_id),
        })
    }

    pub(crate) fn local(&self) -> Uuid {
        *self.local.lock()
    }

    pub(crate) fn pool_id(&self) -> Uuid {
        *self.pool_id.lock()
    }

    pub(crate) fn own_key(&self) -> HostKey {
        self.own_key.lock().clone()
    }

    pub(crate) fn set_own_key(&self, key: HostKey) {
        *self.own_key.lock() = key;
    }

    /// The newest known keys of the members. `None` until the log has this node's own key: the pool has no keys then,
    /// or this node has just joined and has read only the log's past.
    pub(crate) fn member_keys(&self) -> Option<MemberKeys> {
        let view = self.view.borrow().clone();
        if view.state.access.member_keys.get(&self.local()).is_none_or(|key| !self.own_key().keys().contains(key)) {
            return None;
        }
        let told = self.told_keys.lock();
        Some(if told.0 > view.applied_index { told.1.clone() } else { MemberKeys::of(&view.state) })
    }

    /// Records that this node is in another pool now, perhaps under another uuid, and forgets all members.
    pub(crate) fn enter_pool(&self, pool_id: Uuid, local: Uuid, key: HostKey) {
        *self.own_key.lock() = key;
        *self.told_keys.lock() = Default::default();
        *self.pool_id.lock() = pool_id;
        *self.local.lock() = local;
        self.known.lock().clear();
        self.changes.send_modify(|count| *count += 1);
    }

    /// Sets a member's address, unless one is known already.
    pub(crate) fn learn_address(&self, peer: Uuid, address: &str) {
        self.known.lock().entry(peer).or_default().address.get_or_insert_with(|| address.to_owned());
    }

    /// Sets a member's address from the configuration, replacing a learned one.
    pub(crate) fn set_address(&self, peer: Uuid, address: String) {
        self.known.lock().entry(peer).or_default().address = Some(address);
    }

    fn address(&self, peer: Uuid) -> Option<String> {
        self.known.lock().get(&peer).and_then(|known| known.address.clone())
    }

    /// A connection to a member, made when first used and again when it breaks.
    pub(crate) fn channel(self: &Arc<Self>, target: Uuid) -> Channel {
        Channel::new(Arc::clone(self), target)
    }

    pub(crate) fn is_connected(&self, peer: Uuid) -> bool {
        peer == self.local()
            || self
                .known
                .lock()
                .get(&peer)
                .and_then(|known| known.heard)
                .is_some_and(|heard| heard.elapsed() < SILENCE_MAX)
    }

    /// Whether the member is connected and can write the pool's log.
    pub(crate) fn takes_part(&self, peer: Uuid) -> bool {
        self.is_connected(peer) && !self.known.lock().get(&peer).is_some_and(|known| known.out_of_log)
    }

    /// The last log entry that a member said it has applied.
    pub(crate) fn applied_by(&self, peer: Uuid) -> u64 {
        self.known.lock().get(&peer).map_or(0, |known| known.applied)
    }

    fn heard_from(&self, peer: Uuid, answer: &HeartbeatAnswer) {
        if let Some(keys) = &answer.keys {
            let mut told = self.told_keys.lock();
            if answer.applied > told.0 {
                *told = (answer.applied, keys.clone());
            }
        }
        let mut table = self.known.lock();
        let known = table.entry(peer).or_default();
        let news = known.heard.is_none() || known.applied != answer.applied || known.out_of_log != answer.out_of_log;
        known.heard = Some(Instant::now());
        known.trouble = None;
        (known.applied, known.out_of_log) = (answer.applied, answer.out_of_log);
        drop(table);
        if news {
            self.changes.send_modify(|count| *count += 1);
        }
    }

    fn troubled(&self, peer: Uuid, trouble: Trouble) {
        self.known.lock().entry(peer).or_default().trouble = Some(trouble);
    }

    /// Why a member is not reached; `None`: it is, or has not been tried yet.
    pub(crate) fn trouble(&self, peer: Uuid) -> Option<Trouble> {
        if self.is_connected(peer) {
            return None;
        }
        self.known.lock().get(&peer)?.trouble.clone()
    }

    fn lost(&self, peer: Uuid) {
        let had = self.known.lock().get_mut(&peer).and_then(|known| {
            // The member may come back with an empty log.
            known.applied = 0;
            known.heard.take()
        });
        if had.is_some() {
            tracing::info!(%peer, "member disconnected");
            self.changes.send_modify(|count| *count += 1);
        }
    }

    /// Fires when a member comes, goes or has applied more.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}
