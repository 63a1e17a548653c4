//! Replaces the connections of a volume that has been secured, or whose keys are rotated urgently.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mortar_logic::replicate::outage::LAST_MOMENTS;
use mortar_types::SubvolId;
use tokio::time::{Instant, sleep, timeout};

use super::takeover::{Limits, quiesce};
use crate::graph::{BrickSet, Graph};

/// The longest wait for a safe moment. Bricks end connections with old keys soon after.
const SAFE_MOMENT_WITHIN: Duration = Duration::from_secs(14);
const LOOK_EVERY: Duration = Duration::from_millis(50);

pub(super) fn is_needed(graph: &Graph) -> bool {
    graph.bricks().iter().any(|brick| brick.awaits_keys())
}

/// Waits while a replica set may have lost a copy just now. If the last copy's connection ended then too, the set would
/// take that for an outage of both, and wait for the lost one.
pub(super) async fn wait_until_safe(graph: &Graph) {
    let sets = graph.sets().iter().filter(|set| set.bricks.iter().any(|brick| brick.awaits_keys()));
    let began = Instant::now();
    // For each copy: when it was last seen in use.
    let mut copies: Vec<_> =
        sets.flat_map(|set| (0..set.bricks.len()).map(move |at| (set, SubvolId(at), began))).collect();
    while began.elapsed() < SAFE_MOMENT_WITHIN {
        let mut is_safe = true;
        for (set, id, used) in &mut copies {
            if set.layer.uses(*id) {
                *used = Instant::now();
            } else {
                is_safe &= used.elapsed() > LAST_MOMENTS + LOOK_EVERY;
            }
        }
        if is_safe {
            return;
        }
        sleep(LOOK_EVERY).await;
    }
}

/// The gate must be closed and empty. Bricks take turns, so that the volume is never down. Returns false if one has
/// not come back in time: the rest must then wait for another safe moment.
pub(super) async fn renew(graph: &Graph, limits: Limits) -> bool {
    if !is_needed(graph) {
        return true;
    }
    // A change that skipped a brick now could accuse the only good copy.
    let holds = join_all(graph.sets().iter().map(|set| set.layer.hold_changes()));
    let Ok(_holds) = timeout(limits.drain, holds).await else { return false };
    join_all(graph.sets().iter().map(|set| quiesce(set, limits.migrate))).await;
    for brick in graph.bricks().iter().filter(|brick| brick.awaits_keys()) {
        let is_unused = |set: &BrickSet| {
            set.bricks.iter().position(|own| Arc::ptr_eq(own, brick)).is_some_and(|at| !set.layer.uses(SubvolId(at)))
        };
        let renewed = async {
            brick.renew().await;
            // A request that went on now would skip the brick, and with it another client's lock.
            while graph.sets().iter().any(is_unused) {
                sleep(Duration::from_millis(1)).await;
            }
        };
        if timeout(limits.drain, renewed).await.is_err() {
            tracing::warn!(brick = brick.place(), "the brick is slow to accept a connection with keys");
            return false;
        }
    }
    true
}
