//! The members' keys in the pool's log, and which keys this node accepts from members.
//!
//! Every member can issue certificates of the pool, and a stolen one still can. So from pool version 3 on, a
//! certificate counts only if its key is the one that the log has for that member.

use std::collections::{BTreeMap, BTreeSet};

use mortar_api::Error;
use mortar_api::access::PublicKey;
use mortar_logic::pool::access::{self, AccessChange};
use mortar_logic::pool::rotation::{self, RotationChange};
use mortar_logic::pool::{Command, PoolConfig};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::node::Node;

/// What one state of the configuration says about the members' keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberKeys {
    /// `None`: the member is revoked.
    recorded: BTreeMap<Uuid, Option<PublicKey>>,
    /// Members whose key is not recorded yet. They are known by their certificate alone.
    keyless: BTreeSet<Uuid>,
}

impl MemberKeys {
    pub(crate) fn of(state: &PoolConfig) -> Self {
        let access = &state.access;
        Self {
            recorded: access.member_keys.keys().map(|uuid| (*uuid, access.valid_key(*uuid))).collect(),
            keyless: state.members.keys().filter(|uuid| !access.member_keys.contains_key(uuid)).copied().collect(),
        }
    }

    /// The one of a node's keys that the log has, or else the first.
    pub(crate) fn choose(&self, node: Uuid, keys: &[PublicKey]) -> Option<PublicKey> {
        let recorded = self.recorded.get(&node).copied().flatten();
        recorded.filter(|key| keys.contains(key)).or_else(|| keys.first().copied())
    }

    /// Whether the log has another key for this node, or has revoked it.
    pub(crate) fn contradict(&self, node: Uuid, key: Option<PublicKey>) -> bool {
        self.recorded.get(&node).is_some_and(|recorded| recorded.is_none() || *recorded != key)
    }

    /// Whether a caller with a certificate for `node` is that node.
    pub(crate) fn confirm(&self, node: Uuid, key: Option<PublicKey>) -> bool {
        self.keyless.contains(&node) || self.recorded.contains_key(&node) && !self.contradict(node, key)
    }
}

impl Node {
    pub(crate) async fn change_access(&self, change: AccessChange) -> Result<(), Error> {
        self.write(Command::ChangeAccess(change)).await.map(drop)
    }

    /// Records the key of a node that is taken in, if the pool's version has keys.
    pub(crate) async fn record_key_of(&self, uuid: Uuid, key: Option<PublicKey>) -> Result<(), Error> {
        match key.filter(|_| self.view().state.version() >= access::VERSION) {
            Some(key) => self.change_access(AccessChange::KeyMember { uuid, key }).await,
            None => Ok(()),
        }
    }

    /// Records the keys that the log lacks, as far as their members answer. That may raise the pool's version.
    pub(crate) async fn record_missing_keys(&self) -> Result<(), Error> {
        for uuid in MemberKeys::of(&self.view().state).keyless {
            let key = match uuid == self.uuid() {
                true => Some(self.peers.own_key().public()),
                false => self.ask_version(uuid).await.and_then(|answer| answer.key),
            };
            if let Some(key) = key {
                self.change_access(AccessChange::KeyMember { uuid, key }).await?;
            }
        }
        Ok(())
    }

    /// Replaces this node's key when that is due, and has the log follow. A mount of another pool's volume on this host
    /// may replace the key too.
    pub(crate) async fn keep_own_key(&self) -> Result<(), Error> {
        let (view, own) = (self.view(), self.peers.own_key());
        let listed = view.state.access.valid_key(self.uuid()).filter(|key| own.keys().contains(key));
        let due = listed.filter(|key| view.state.access.rotation.due.contains_key(key));
        let rotating = tokio::task::spawn_blocking(move || due.map_or_else(|| Ok(own.newest()), |due| own.rotate(due)));
        let newest = rotating.await.map_err(Error::internal)?.map_err(Error::internal)?;
        if newest != self.peers.own_key() {
            // The node may be on its way into another pool, with an identity that has the newest key anyway.
            let Ok(_permit) = self.membership.try_acquire() else { return Ok(()) };
            self.take_up_key()?;
        }
        let Some(key) = listed.filter(|key| *key != newest.public()) else { return Ok(()) };
        let (successor, is_new, now_ms) = (newest.public(), newest.is_new(), mortar_sys::clock::now_ms());
        let command = Command::RotateKeys(RotationChange::Replace { key, successor, is_new, now_ms });
        let can_be_written = view.state.version() >= rotation::VERSION && self.freshness().quorum;
        if can_be_written && mortar_logic::pool::check(&view.state, &command).is_ok() {
            self.write(command).await?;
        }
        Ok(())
    }

    /// Records this node's key, once the pool's version has keys.
    pub(super) async fn record_own_key(&self) {
        let view = self.view();
        let is_due = view.state.members.get(&self.uuid()).is_some_and(|own| !own.is_left_to_glusterfs())
            && !view.state.access.member_keys.contains_key(&self.uuid());
        if is_due
            && self.freshness().quorum
            && let Err(error) = self.record_key_of(self.uuid(), Some(self.peers.own_key().public())).await
        {
            tracing::info!(%error, "the pool does not know this node's key yet");
        }
    }
}
