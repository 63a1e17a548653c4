//! The daemon as a client of a volume's bricks. The connections last as long as the [`Graph`] that holds them.

use std::time::Duration;

use mortar_api::{Error, ErrorKind};
use mortar_client::{BrickClient, ConnectionState};
use mortar_logic::pool::Volume;
use mortar_logic::pool::snapshot::Snapshot;
use mortar_logic::snapshot::RESTORER;
use mortar_volume::graph::{Graph, GraphOptions};
use mortar_wire::volfile::Volfile;

use crate::members::node::Node;
use crate::volgen::{self, Trust};

/// Begins to connect to the volume's bricks as a trusted mount does.
///
/// # Errors
/// When the volume's own volfile cannot be run.
pub(crate) fn as_client(node: &Node, volume: &Volume) -> Result<Graph, Error> {
    let volfile = with_keys(node, volume, &volgen::client(volume, Trust::Trusted))?;
    graph(node.options.port, &volfile, GraphOptions::new("mortard", volume.name.clone()))
}

/// Connects with a volfile of this volume, and waits until the graph serves.
///
/// # Errors
/// Too few bricks answer.
pub(crate) async fn serving(node: &Node, volume: &Volume, volfile: &str, process_name: &str) -> Result<Graph, Error> {
    const UP_WITHIN: Duration = Duration::from_secs(10);
    let options = GraphOptions::new(process_name, volume.name.clone());
    let graph = graph(node.options.port, &with_keys(node, volume, volfile)?, options)?;
    let unreachable = |why| Error::new(ErrorKind::Unreachable, format!("Volume {} does not serve: {why}", volume.name));
    graph.wait_up(UP_WITHIN).await.map_err(unreachable)?;
    Ok(graph)
}

/// # Errors
/// A replica set has no brick that serves it.
pub(crate) async fn to_snapshot(node: &Node, volume: &Volume, snapshot: &Snapshot) -> Result<Graph, Error> {
    let graph = serving(node, volume, &volgen::snapshot(volume, snapshot, Trust::Trusted), "mortard").await?;
    let copies = graph.bricks().len() / snapshot.sets;
    if graph.bricks().chunks(copies).any(|set| !set.iter().any(|brick| is_up(brick))) {
        let message = format!("No brick of a replica set serves {}. See 'snapshot status'.", snapshot.name);
        return Err(Error::new(ErrorKind::Unreachable, message));
    }
    Ok(graph)
}

/// Connects as the one client that may change a closed volume.
pub(crate) async fn as_restorer(node: &Node, volume: &Volume) -> Result<Graph, Error> {
    serving(node, volume, &volgen::client(volume, Trust::Trusted), RESTORER).await
}

/// A volfile with the keys that a process of this node needs for a secured volume.
pub(crate) fn with_keys(node: &Node, volume: &Volume, volfile: &str) -> Result<String, Error> {
    volgen::keys::for_client(volfile, &node.view().state, volume, Some(&node.paths.host_key()))
        .ok_or_else(|| Error::internal("the volfile cannot hold the path of the node's key"))
}

/// Begins to connect to the volume's bricks with heald's `volfile`. Their hosts' daemons listen on `port`.
///
/// # Errors
/// When the volfile cannot be run.
pub(crate) fn as_healer(port: u16, volume: &str, volfile: &str) -> Result<Graph, Error> {
    graph(port, volfile, GraphOptions::new("glfsheal", format!("shd/{volume}")))
}

/// As [`as_healer`], but a brick that is silent for a second is down, whatever `network.ping-timeout` says.
pub(crate) fn as_watcher(port: u16, volume: &str, volfile: &str) -> Result<Graph, Error> {
    let options = GraphOptions::new("mortard", format!("shd/{volume}"));
    graph(port, volfile, GraphOptions { ping_timeout: Some(Duration::from_secs(1)), ..options })
}

fn graph(port: u16, volfile: &str, mut options: GraphOptions) -> Result<Graph, Error> {
    let volfile: Volfile = Volfile::parse(volfile).map_err(Error::internal)?;
    options.glusterd_port = Some(port);
    Graph::build(&volfile, options).map_err(Error::internal)
}

pub(crate) fn is_up(brick: &BrickClient) -> bool {
    matches!(*brick.state().borrow(), ConnectionState::Up)
}

/// Whether the brick is connected within `limit`. A refused attempt does not end the wait: the next one may succeed.
pub(crate) async fn comes_up(brick: &BrickClient, limit: Duration) -> bool {
    reaches(brick, limit, |state| matches!(state, ConnectionState::Up)).await
}

/// Waits until each brick has accepted or refused the first attempt, at most for `limit`.
pub(crate) async fn first_attempts(graph: &Graph, limit: Duration) {
    let waits =
        graph.bricks().iter().map(|brick| reaches(brick, limit, |state| !matches!(state, ConnectionState::Connecting)));
    futures::future::join_all(waits).await;
}

async fn reaches(brick: &BrickClient, limit: Duration, is_wanted: fn(&ConnectionState) -> bool) -> bool {
    let mut state = brick.state();
    matches!(tokio::time::timeout(limit, state.wait_for(is_wanted)).await, Ok(Ok(_)))
}
