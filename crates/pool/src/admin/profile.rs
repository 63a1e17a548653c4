//! `volume profile` and `volume top`: the bricks' counters, gathered from their nodes. Each node keeps its own
//! intervals, which begin and end with the requests that this node answers.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::future::join_all;
use mortar_api::process::{Reply, Request};
use mortar_api::profile::{BrickProfile, BrickTop, OPTIONS, Profile, ProfileAction, Top};
use mortar_api::status::Observe;
use mortar_api::volume::BrickRef;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::{Brick, Command, Volume, VolumeState};
use mortar_logic::values::is_on;
use mortar_observe::metrics::names;
use mortar_rpc::control::Client;
use serde::{Deserialize, Serialize};

use super::brick_placement::as_listed;
use super::routing::route;
use crate::members::ask::ask;
use crate::members::node::Node;
use crate::members::peers::messages::internal_operation;
use crate::mortard::Mortard;
use crate::observe::intervals::CountedBrick;

const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);
const CONTROL_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks a brick's node for the brick's counters.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct LocalCounted {
    volume: String,
    path: String,
    /// How many of the most used files to include for each counter; 0: none.
    files: usize,
}
internal_operation!(LocalCounted, "internal/counted" -> Option<CountedBrick>);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: Profile| async move { profile(&mortard, request).await });
    route(router, |mortard, request: Top| async move { top(&mortard.node, &request).await })
}

pub(super) fn internal_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    route(router, |mortard, request: LocalCounted| async move { Ok(local(&mortard.node, &request).await) })
}

async fn profile(mortard: &Mortard, request: Profile) -> Result<Vec<BrickProfile>, Error> {
    let node = &mortard.node;
    let view = node.view();
    let volume = Node::find_volume(&view.state, &request.volume)?;
    let conflict = |words: &str| Err(Error::new(ErrorKind::Conflict, words.to_owned()));
    let (name, is_profiled) = (&volume.name, OPTIONS.iter().all(|option| volume.option(option).is_some_and(is_on)));
    match request.action {
        ProfileAction::Start if is_profiled => conflict(&format!("Profile on Volume {name} is already started")),
        ProfileAction::Start => {
            let options = OPTIONS.iter().map(|option| ((*option).to_owned(), "on".to_owned())).collect();
            node.write(Command::SetOptions { volume: name.clone(), options }).await?;
            Ok(Vec::new())
        }
        _ if !is_profiled => conflict(&format!("Profile on Volume {name} is not started")),
        ProfileAction::Stop => {
            for option in OPTIONS {
                let key = Some(option.to_owned());
                node.write(Command::ResetOptions { volume: name.clone(), key, force: false }).await?;
            }
            Ok(Vec::new())
        }
        ProfileAction::Info { .. } | ProfileAction::Clear if volume.state != VolumeState::Started => {
            conflict(&format!("Volume {name} is not started."))
        }
        ProfileAction::Info { .. } | ProfileAction::Clear => {
            let bricks = volume.bricks.iter().map(|brick| async move {
                let counted = counted(node, volume, brick, 0).await;
                let brick = named(brick);
                let stats =
                    counted.map(|counted| mortard.intervals.take(&volume.name, &brick, &counted, request.action));
                BrickProfile { brick, stats }
            });
            Ok(join_all(bricks).await)
        }
    }
}

async fn top(node: &Node, request: &Top) -> Result<Vec<BrickTop>, Error> {
    let view = node.view();
    let volume = Node::find_volume(&view.state, &request.volume)?;
    if volume.state != VolumeState::Started {
        return Err(Error::new(ErrorKind::Conflict, format!("Volume {} is not started.", volume.name)));
    }
    let only = match &request.brick {
        Some(brick) => Some(as_listed(node, &view.state, volume, brick).await),
        None => None,
    };
    let is_meant = |brick: &&Brick| only.as_ref().is_none_or(|wanted| *wanted == named(brick));
    let meant: Vec<&Brick> = volume.bricks.iter().filter(is_meant).collect();
    if let (true, Some(brick)) = (meant.is_empty(), &request.brick) {
        return Err(Error::new(ErrorKind::NotFound, format!("No brick {brick} in volume {}", volume.name)));
    }
    let asked = meant.into_iter().map(|brick| async move {
        let counted = counted(node, volume, brick, request.limit.max(1)).await;
        let open = counted.as_ref().and_then(|counted| {
            counted.counted.values.iter().find(|value| value.metric == names::BRICK_OPEN_FILES.name)
        });
        let open = open.map_or(0, |open| open.value as u64);
        BrickTop { brick: named(brick), open, files: counted.map(|counted| counted.files) }
    });
    Ok(join_all(asked).await)
}

fn named(brick: &Brick) -> BrickRef {
    BrickRef { host: brick.host.clone(), path: brick.path.clone() }
}

async fn counted(node: &Node, volume: &Volume, brick: &Brick, files: usize) -> Option<CountedBrick> {
    let request = LocalCounted { volume: volume.name.clone(), path: brick.path.clone(), files };
    if brick.node == node.uuid() {
        return local(node, &request).await;
    }
    if !node.peers.is_connected(brick.node) {
        return None;
    }
    ask(node, brick.node, &request, MEMBER_TIMEOUT).await.ok().flatten()
}

async fn local(node: &Node, request: &LocalCounted) -> Option<CountedBrick> {
    let asking = async {
        let client = Client::connect(&node.paths.brick_control(&request.volume, &request.path)).await.ok()?;
        let observed = client.ask(Observe).await.ok()?;
        let files = match request.files {
            0 => Vec::new(),
            limit => match client.request(&Request::Files { limit }).await {
                Ok(Reply::Files { files }) => files,
                _ => Vec::new(),
            },
        };
        Some(CountedBrick { age_s: observed.age_ms / 1000, counted: observed.counted, files })
    };
    tokio::time::timeout(CONTROL_TIMEOUT, asking).await.ok().flatten()
}
