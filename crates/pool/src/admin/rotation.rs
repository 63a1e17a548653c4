//! The rotation of keys: `mortar pool rotate`, the leader's clock for routine rotations, and this member's own key.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use mortar_api::Error;
use mortar_api::access::{DueKeys, Rotate};
use mortar_logic::pool::rotation::{self, RotationChange};
use mortar_logic::pool::{Command, PoolConfig, access};
use mortar_sys::clock::now_ms;

use super::routing::route;
use crate::members::node::Node;
use crate::mortard::Mortard;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long the command waits for hosts to show their new keys.
const KEYS_AWAITED_FOR: Duration = Duration::from_secs(8);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    route(router, |mortard, _: Rotate| async move { rotate(&mortard.node).await })
}

async fn rotate(node: &Node) -> Result<DueKeys, Error> {
    node.record_missing_keys().await?;
    node.write(Command::RotateKeys(RotationChange::Begin { now_ms: now_ms() })).await?;
    let mut view = node.watch_view();
    let replaced = view.wait_for(|view| due_keys(&view.state) == DueKeys::default());
    // The answer names the hosts that have not made it in time.
    drop(tokio::time::timeout(KEYS_AWAITED_FOR, replaced).await);
    Ok(due_keys(&node.view().state))
}

pub(super) fn due_keys(state: &PoolConfig) -> DueKeys {
    let is_due = |key: Option<_>| key.is_some_and(|key| state.access.rotation.due.contains_key(&key));
    let members = state.members.values().filter(|member| is_due(state.access.valid_key(member.uuid)));
    let clients = state.access.clients.iter().filter(|(_, client)| is_due(client.credential.key()));
    DueKeys {
        members: members.map(|member| member.hostname.clone()).collect(),
        clients: clients.map(|(name, _)| name.clone()).collect(),
    }
}

/// Runs until dropped.
pub(crate) async fn keep_keys(node: Arc<Node>) {
    let mut reported = None;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        // A read-only key file fails in the same way each time.
        let failure = tick(&node).await.and(node.keep_own_key().await).err().map(|error| error.to_string());
        if let Some(error) = failure.as_ref().filter(|_| failure != reported) {
            tracing::warn!(%error, "keys are not rotated yet");
        }
        reported = failure;
    }
}

/// On the leader, writes what the passing of time demands. A pool with keys that was never older takes the version for
/// it by itself.
async fn tick(node: &Node) -> Result<(), Error> {
    let (state, now_ms) = (&node.view().state, now_ms());
    let every_ms = node.options.rotate_every.0.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    let rotates = state.version() >= access::VERSION && state.version().max(state.born) >= rotation::VERSION;
    let is_leader = || node.metrics().current_leader == Some(node.uuid()) && node.freshness().quorum;
    if rotates && state.access.rotation.needs_tick(now_ms, every_ms) && is_leader() {
        node.write(Command::RotateKeys(RotationChange::Tick { now_ms, every_ms })).await?;
    }
    Ok(())
}
