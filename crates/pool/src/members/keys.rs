//! The members' keys in the pool's log, and which keys this node accepts from members.
//!
//! Every member can issue certificates of the pool, and a stolen one still can. So from pool version 3 on, a
//! certificate counts only if its key is the one that the log has for that member.

use std::collections::{BTreeMap, BTreeSet};

use mortar_api::Error;
use mortar_api::access::PublicKey;
use mortar_logic::pool::access::{self, AccessChange};
use mortar_logic::pool::{Command, PoolConfig};
use rustls::pki_types::CertificateDer;
use rustls::server::ParsedCertificate;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::node::Node;

/// The key in a certificate; `None` for that of an older program, which is not the host's key.
pub(crate) fn key_in(certificate: &CertificateDer<'_>) -> Option<PublicKey> {
    mortar_rpc::tls::public_key_of(&ParsedCertificate::try_from(certificate).ok()?.subject_public_key_info())
}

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
