//! The answers to what members ask each other: the requests of `messages`, heartbeats, and the consensus's own.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use axum::routing::post;
use mortar_api::{Error, ErrorKind, Operation};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::messages::{
    ForgetVoter, LocalCrawls, LocalHeal, LocalProgress, LocalRebalance, LocalStatus, Prepare, Released,
    RotateLocalLogs, Settle, StartCheck, Step,
};
use super::routing::{Caller, guarded, json, pool_of, refusal, route};
use crate::bricks::ages::{self, Meet, Outdate};
use crate::bricks::path::check_overlap;
use crate::bricks::{self, BrickDirectory, UndoRecord};
use crate::members::keys::MemberKeys;
use crate::members::node::Node;
use crate::members::peers::messages::{Reached, Write, Written};
use crate::members::peers::{HEARTBEAT, Heartbeat, HeartbeatAnswer, Standing};
use crate::members::raft::{APPEND, SNAPSHOT, VOTE};
use crate::members::vouchers::KeepVouchers;
use crate::mortard::Mortard;
use crate::supervisor::Missing;

/// A brick process that is not up by then is reported.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(12);
/// How long a change waits for the processes of removed bricks to end.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(6);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: Write| async move {
        let written = mortard.node.write_for_member(request.command).await?;
        Ok(written.map(|(index, applied)| Written { index, applied }))
    });
    let router = route(router, |mortard, request: Reached| async move {
        mortard.node.reach(request.index).await;
        Ok(())
    });
    let router =
        route(router, |mortard, request: Prepare| async move { prepare(Arc::clone(&mortard.node), request).await });
    let router = route(router, |mortard, request: RotateLocalLogs| async move {
        super::brick_maintenance::rotate_local_logs(&mortard.node, &request)
    });
    let router = route(router, |mortard, request: StartCheck| async move { start_check(&mortard, &request).await });
    let router = route(router, |mortard, request: Settle| async move { Ok(settle(&mortard, &request).await) });
    let router =
        route(
            router,
            |mortard, request: LocalStatus| async move { Ok(super::status::local(&mortard, &request).await) },
        );
    let router =
        route(
            router,
            |mortard, request: LocalHeal| async move { super::heal::local_heal(&mortard.node, &request).await },
        );
    let router = route(router, |mortard, request: LocalProgress| async move {
        Ok(super::heal::local_progress(&mortard.node, &request).await)
    });
    let router = route(router, |mortard, request: LocalRebalance| async move {
        Ok(mortard.rebalances.progress(&mortard.node, &request.volume, request.task).await)
    });
    let router = route(router, |mortard, request: LocalCrawls| async move {
        Ok(super::heal::local_crawls(&mortard.node, &request).await)
    });
    let router = route(router, |mortard, request| super::hooks::run(Arc::clone(&mortard.node), request));
    let router = guarded(router, Node::admits, |mortard, caller, request: Meet| async move {
        let from = if let Caller::Member { uuid, .. } = caller { uuid } else { mortard.node.uuid() };
        ages::meet(&mortard.ages, from, &request).await
    });
    let router = route(router, |mortard, request: Outdate| async move {
        ages::outdate(&mortard.ages, &mortard.supervisor, &request).await
    });
    let router = route(router, |mortard, request: ForgetVoter| async move {
        crate::members::membership::forget_voter(&mortard.node, request.uuid).await
    });
    let router = route(router, |mortard, _: Released| async move { released(&mortard.node).await });
    let router = route(router, |mortard, request: KeepVouchers| async move { mortard.node.keep_vouchers(&request) });
    let router = guarded(router, heartbeat_admits, |mortard, caller, request: BeatRequest| async move {
        Ok(heartbeat(&mortard.node, caller, &request.0))
    });
    router
        .route(&format!("/v1/{APPEND}"), post(append))
        .route(&format!("/v1/{VOTE}"), post(vote))
        .route(&format!("/v1/{SNAPSHOT}"), post(snapshot))
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
struct BeatRequest(Heartbeat);

impl Operation for BeatRequest {
    const PATH: &'static str = HEARTBEAT;
    type Answer = HeartbeatAnswer;
}

/// Whether the caller may send heartbeats. A detached member may: the reply tells it that it was detached.
fn heartbeat_admits(node: &Node, caller: Caller) -> bool {
    matches!(caller, Caller::Member { generation, .. } if generation == node.tls.current().generation)
}

fn heartbeat(node: &Node, caller: Caller, request: &Heartbeat) -> HeartbeatAnswer {
    let view = node.view();
    let pool_id = node.peers.pool_id();
    let uuid = match caller {
        Caller::Member { uuid, .. } => uuid,
        Caller::Local | Caller::Stranger { .. } => request.from,
    };
    let standing = if view.state.removed.contains(&uuid) {
        Standing::Removed
    } else if request.pool_id == pool_id {
        Standing::Member
    } else if view.state.previous_pools.contains(&request.pool_id) {
        Standing::Outdated
    } else {
        Standing::Stranger
    };
    let out_of_log = node.out_of_log().is_some();
    let is_behind = request.applied < view.applied_index && !view.state.access.member_keys.is_empty();
    let keys = (is_behind && standing == Standing::Member).then(|| MemberKeys::of(&view.state));
    HeartbeatAnswer { pool_id, applied: view.applied_index, standing, out_of_log, keys }
}

async fn prepare(node: Arc<Node>, request: Prepare) -> Result<Vec<UndoRecord>, Error> {
    let data_dir = node.data_dir();
    let view = node.view();
    let local = node.uuid();
    tokio::task::spawn_blocking(move || {
        if matches!(request.step, Step::Check) {
            let existing = view.state.volumes.values().flat_map(|volume| &volume.bricks);
            let own = |path: &str| request.returning && request.bricks.iter().any(|place| place.path == path);
            let existing: Vec<_> = existing
                .filter(|brick| brick.node == local && !own(&brick.path))
                .map(|brick| Path::new(&brick.path))
                .collect();
            // Check for overlaps again on this node, where symbolic links can be resolved.
            for place in &request.bricks {
                check_overlap(&place.host, Path::new(&place.path), existing.iter().copied())
                    .map_err(|refusal| Error::new(ErrorKind::Invalid, refusal.to_string()))?;
            }
        }
        prepare_now(&request, &data_dir)
    })
    .await
    .map_err(Error::internal)?
}

fn prepare_now(request: &Prepare, data_dir: &Path) -> Result<Vec<UndoRecord>, Error> {
    match &request.step {
        Step::Check => {
            for place in &request.bricks {
                bricks::check(place, request.force, data_dir)?;
                if request.joining {
                    bricks::check_before_joining(place, request.volume_id)?;
                }
            }
            Ok(Vec::new())
        }
        Step::Make => {
            if !request.joining && !request.returning {
                request.bricks.iter().try_for_each(|place| bricks::clear_if_emptied(place, request.volume_id))?;
            }
            let mut made: Vec<UndoRecord> = Vec::new();
            for place in &request.bricks {
                match bricks::make(place, request.volume_id, request.force, request.joining, data_dir) {
                    Ok(before) => made.push(before),
                    Err(error) => {
                        for (place, before) in request.bricks.iter().zip(&made) {
                            bricks::undo(place, request.volume_id, before);
                        }
                        return Err(error);
                    }
                }
            }
            Ok(made)
        }
        Step::Leave => {
            request.bricks.iter().try_for_each(|place| bricks::mark_left(place, request.volume_id))?;
            Ok(Vec::new())
        }
        Step::Undo { before } => {
            for (place, before) in request.bricks.iter().zip(before) {
                bricks::undo(place, request.volume_id, before);
            }
            Ok(Vec::new())
        }
    }
}

async fn start_check(mortard: &Mortard, request: &StartCheck) -> Result<(), Error> {
    let node = &mortard.node;
    let view = node.view();
    let volume = Node::find_volume(&view.state, &request.volume)?.clone();
    let local = node.uuid();
    if request.force {
        mortard.ages.force(volume.bricks.iter().filter(|brick| brick.node == local).map(|brick| &*brick.path));
    }
    tokio::task::spawn_blocking(move || {
        volume.bricks.iter().filter(|brick| brick.node == local && !brick.reset).try_for_each(|brick| {
            let place = BrickDirectory { host: brick.host.clone(), path: brick.path.clone() };
            bricks::check_before_start(&place, &volume.name, volume.id)
        })
    })
    .await
    .map_err(Error::internal)?
}

async fn settle(mortard: &Mortard, request: &Settle) -> Vec<Missing> {
    let node = &mortard.node;
    node.reach(request.index).await;
    if request.revive {
        mortard.supervisor.revive(&request.volume);
    }
    mortard.supervisor.reconcile();
    mortard.supervisor.settle_stopped(&request.volume, &request.removed, REMOVAL_TIMEOUT).await;
    let now = node.view();
    match now.state.volumes.get(&request.volume) {
        Some(volume) if volume.state == mortar_logic::pool::VolumeState::Started => {
            mortard.supervisor.settle(&request.volume, SETTLE_TIMEOUT).await
        }
        Some(volume) => {
            let local = volume.bricks.iter().filter(|brick| brick.node == node.uuid());
            let paths: Vec<String> = local.map(|brick| brick.path.clone()).collect();
            mortard.supervisor.settle_stopped(&request.volume, &paths, SETTLE_TIMEOUT).await;
            Vec::new()
        }
        None => Vec::new(),
    }
}

async fn released(node: &Node) -> Result<(), Error> {
    let Ok(_permit) = node.membership.try_acquire() else {
        return Err(Error::new(ErrorKind::Conflict, "The node's membership is being changed just now."));
    };
    node.become_fresh().await
}

async fn append(
    State(mortard): State<Arc<Mortard>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    match raft_message(&mortard.node, caller, &headers, &body) {
        Ok(request) => json(StatusCode::OK, &mortard.node.raft().append_entries(request).await),
        Err(response) => *response,
    }
}

async fn vote(
    State(mortard): State<Arc<Mortard>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    match raft_message(&mortard.node, caller, &headers, &body) {
        Ok(request) => json(StatusCode::OK, &mortard.node.raft().vote(request).await),
        Err(response) => *response,
    }
}

async fn snapshot(
    State(mortard): State<Arc<Mortard>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    match raft_message(&mortard.node, caller, &headers, &body) {
        Ok(request) => json(StatusCode::OK, &mortard.node.raft().install_snapshot(request).await),
        Err(response) => *response,
    }
}

/// Only members of the same pool take part: an old pool's leader must not write into the recovered one's log.
fn raft_message<Q: DeserializeOwned>(
    node: &Node,
    caller: Caller,
    headers: &HeaderMap,
    body: &[u8],
) -> Result<Q, Box<Response>> {
    if !node.is_certified(caller) || pool_of(headers) != Some(node.peers.pool_id()) {
        let error = Error::new(ErrorKind::Conflict, "The message is from another pool.");
        return Err(Box::new(refusal(StatusCode::FORBIDDEN, &error)));
    }
    serde_json::from_slice(body).map_err(|error| {
        let error = Error::new(ErrorKind::Invalid, error.to_string());
        Box::new(refusal(StatusCode::BAD_REQUEST, &error))
    })
}
