//! Who gets the volfile of a secured volume: members, known clients, newcomers at an open door, and the invited.
//! Others wait for an admin's yes.

use std::collections::VecDeque;
use std::time::Duration;

use mortar_api::access::{Credential, PublicKey, WaitingHost};
use mortar_logic::guard::{Pass, Visitor};
use mortar_logic::pool::access::{AccessChange, plain_name};
use mortar_logic::pool::rotation::{self, RotationChange};
use mortar_logic::pool::{Command, PoolConfig, Volume};
use mortar_types::{Dict, Errno, Value, keys};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::address_rules;
use crate::audit;
use crate::members::node::Node;
use crate::members::resolve;

/// The most requests that wait for approval, and the most from one address. Beyond that the oldest is forgotten.
const WAITING_MAX: usize = 256;
const WAITING_OF_ADDRESS_MAX: usize = 16;
/// How long a request can be admitted after it was last made.
const WAITS_FOR: Duration = Duration::from_secs(24 * 3600);
/// How long a newcomer waits for its entry in the pool's log. Without a quorum it is recorded when the door shuts.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a client gets no volfile.
#[derive(Debug)]
pub(crate) struct TurnedAway {
    pub errno: Errno,
    /// What Mortar's clients are told besides.
    pub xdata: Dict,
}

impl From<Errno> for TurnedAway {
    fn from(errno: Errno) -> Self {
        Self { errno, xdata: Dict::new() }
    }
}

/// The requests that this node has refused, oldest first. They are not stored: a mount that is tried again asks again.
#[derive(Debug, Default)]
pub(crate) struct WaitingRoom(Mutex<VecDeque<(WaitingHost, Instant)>>);

impl WaitingRoom {
    /// Returns whether the request is new.
    fn enter(&self, host: WaitingHost) -> bool {
        let mut waiting = self.0.lock();
        let known = waiting.iter().position(|(it, _)| (it.credential, &it.volume) == (host.credential, &host.volume));
        let of_address = || waiting.iter().enumerate().filter(|(_, (other, _))| other.address == host.address);
        let crowding = of_address().next().filter(|_| of_address().count() >= WAITING_OF_ADDRESS_MAX);
        let leaving =
            known.or_else(|| crowding.map(|(at, _)| at)).or_else(|| (waiting.len() >= WAITING_MAX).then_some(0));
        if let Some(at) = leaving {
            waiting.remove(at);
        }
        waiting.push_back((host, Instant::now()));
        known.is_none()
    }

    pub(crate) fn hosts(&self) -> Vec<WaitingHost> {
        let waiting = self.0.lock();
        waiting.iter().filter(|(_, asked)| asked.elapsed() < WAITS_FOR).map(|(host, _)| host.clone()).collect()
    }
}

/// What the pool's log keeps of an invitation's secret.
pub(crate) fn hash_of(secret: &str) -> String {
    Sha256::digest(secret).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Judges a caller that is no process of this node. `xdata` is that of its GETSPEC.
pub(crate) async fn let_in(
    node: &Node,
    room: &WaitingRoom,
    volume: &Volume,
    visitor: &Visitor,
    xdata: &Dict,
) -> Result<(), TurnedAway> {
    let refused = |key, value| Err(TurnedAway { errno: Errno::EACCES, xdata: Dict::new().with(key, value) });
    if visitor.keys.is_empty() && xdata.contains(keys::HAS_KEY) {
        return refused(keys::NEEDS_TLS, Value::Int(1));
    }
    let listed = follow_rotation(node, visitor, xdata.contains(keys::KEY_IS_NEW)).await;
    let (address, credential) = (visitor.address, listed.map_or_else(|| visitor.credential(), Credential::Key));
    if let (Some(secret), Some(key)) = (xdata.get_str(keys::INVITATION), credential.key()) {
        let hash = hash_of(secret);
        return redeem(node, volume, visitor, AccessChange::Redeem { hash, key, now_ms: visitor.at_ms }).await;
    }
    let state = &node.view().state;
    let name = || xdata.get_str(keys::HOST_NAME).map_or_else(|| plain_name(&resolve::name_of(address)), plain_name);
    match state.guard(volume).map(|guard| guard.judge(visitor)) {
        None | Some(Some(Pass::Member | Pass::Granted(_))) => Ok(()),
        Some(Some(Pass::Newcomer)) => {
            // Only the bricks see a certificate. They also refuse the other hosts, which `mortar status` then names.
            if !volume.wants_certificates() && address_rules::admit_to_root(volume, address).await {
                let welcome = AccessChange::Welcome { wish: name(), credential, volume: volume.name.clone() };
                record(node, visitor, Command::ChangeAccess(welcome)).await;
            }
            Ok(())
        }
        Some(None) => {
            let name = state.access.name_for(&name(), credential);
            if room.enter(WaitingHost { name: name.clone(), address, volume: volume.name.clone(), credential }) {
                let what = format!("refuse {name} ({credential}) at the door of {}", volume.name);
                node.audit.record_refusal(address.to_string(), what);
            }
            refused(keys::WAITS_AS, Value::str(name))
        }
    }
}

/// Whether a client is to replace this key. A member's daemon replaces its key itself.
pub(crate) fn is_due(state: &PoolConfig, key: PublicKey) -> bool {
    state.access.rotation.due.contains_key(&key) && !state.access.member_keys.values().any(|member| *member == key)
}

/// Records the visitor's key if it follows that of a client. Returns the visitor's key as the log has it then.
async fn follow_rotation(node: &Node, visitor: &Visitor, is_new: bool) -> Option<PublicKey> {
    let state = &node.view().state;
    let (key, successor) = state.access.listed_key(&visitor.keys).zip(visitor.key())?;
    let is_client = state.access.name_of(Credential::Key(key)).is_some();
    if key != successor && is_client && state.version() >= rotation::VERSION {
        let change = RotationChange::Replace { key, successor, is_new, now_ms: visitor.at_ms };
        record(node, visitor, Command::RotateKeys(change)).await;
    }
    node.view().state.access.listed_key(&visitor.keys)
}

/// Writes what a visitor's coming changes, if the pool can do so quickly. The visitor gets in either way.
async fn record(node: &Node, visitor: &Visitor, command: Command) {
    // A command that is refused would be in the log all the same, and any visitor could fill that.
    if node.freshness().quorum && mortar_logic::pool::check(&node.view().state, &command).is_ok() {
        let recording = audit::on_behalf_of(visitor.address.to_string(), node.write(command));
        if !matches!(tokio::time::timeout(RECORD_TIMEOUT, recording).await, Ok(Ok(_))) {
            tracing::info!(credential = %visitor.credential(), "a host may not be recorded yet");
        }
    }
}

/// Fails with EPERM for an invitation that is not good, and with ENOTCONN without a quorum.
async fn redeem(node: &Node, volume: &Volume, visitor: &Visitor, change: AccessChange) -> Result<(), TurnedAway> {
    let (by, view) = (visitor.address.to_string(), node.view());
    // Only a secret that the pool knows gets as far as its log.
    let is_good = matches!(&change, AccessChange::Redeem { hash, now_ms, .. }
        if view.state.access.invitations.get(hash).is_some_and(|it| it.volume == volume.id && *now_ms < it.until_ms));
    if !is_good {
        node.audit.record_refusal(by, format!("refuse an invitation to {} that is not good", volume.name));
        return Err(Errno::EPERM.into());
    }
    audit::on_behalf_of(by, node.change_access(change)).await.map_err(|error| {
        tracing::info!(%error, "an invitation is not redeemed");
        (if error.kind == mortar_api::ErrorKind::NoQuorum { Errno::ENOTCONN } else { Errno::EPERM }).into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(address: usize, key: usize) -> WaitingHost {
        let credential = Credential::Key(PublicKey([key as u8; 32]));
        let address = [10, 0, (address / 256) as u8, address as u8].into();
        WaitingHost { name: "h".to_owned(), address, volume: format!("{address}"), credential }
    }

    #[tokio::test(start_paused = true)]
    async fn one_address_pushes_out_only_its_own_requests() {
        let room = WaitingRoom::default();
        assert!(room.enter(host(1, 0)) && !room.enter(host(1, 0)));
        (0..WAITING_OF_ADDRESS_MAX + 1).for_each(|key| assert!(room.enter(host(2, key))));
        assert_eq!(room.hosts()[..2], [host(1, 0), host(2, 1)]);
        (3..WAITING_MAX + 3).for_each(|address| assert!(room.enter(host(address, 0))));
        assert_eq!((room.hosts().len(), &room.hosts()[0]), (WAITING_MAX, &host(3, 0)));
        tokio::time::advance(WAITS_FOR).await;
        assert_eq!(room.hosts(), []);
    }
}
