//! The daemon's part of snapshots.
//!
//! ```text
//! records    creates and deletes snapshots, by the pool's rules
//! cut        leads the bricks through the moment of a snapshot
//! changes    finds what differs between two snapshots
//! keeper     what the pool's leader does unasked: `schedule` and `heal`
//! work       what this daemon is doing, for the status and for later requests
//! ```
//!
//! This file puts questions to bricks.

pub(crate) mod changes;
mod cut;
mod heal;
mod keeper;
mod records;
mod schedule;
mod work;

use std::time::Duration;

use futures::future::join_all;
use mortar_api::process::{Reply, Request};
use mortar_api::snapshot::{Holdings, SnapshotAnswer, SnapshotQuestion};
use mortar_logic::pool::{Brick, Volume};
use mortar_rpc::control::Client;
use serde::{Deserialize, Serialize};

pub(crate) use keeper::keep;
pub(crate) use records::{create, delete, listed, stamped, take, until_followed};
pub(crate) use work::SnapshotWork;

use crate::members::ask::ask;
use crate::members::node::Node;
use crate::members::peers::messages::internal_operation;

/// How long a brick may take for a question that needs no disk.
const ANSWERED_WITHIN: Duration = Duration::from_secs(3);
/// A brick that takes longer goes on measuring, and answers the next question sooner.
const MEASURED_WITHIN: Duration = Duration::from_secs(20);

/// Has a brick's node put a question to the brick. A failure is answered with its reason.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct AskOfSnapshots {
    volume: String,
    path: String,
    question: SnapshotQuestion,
    limit: Duration,
}
internal_operation!(AskOfSnapshots, "internal/snapshot/ask" -> Result<SnapshotAnswer, String>);

impl AskOfSnapshots {
    pub(crate) async fn here(self, node: &Node) -> Result<SnapshotAnswer, String> {
        let asking = async {
            let socket = node.paths.brick_control(&self.volume, &self.path);
            let client = Client::connect(&socket).await.map_err(|_| "it does not run")?;
            match client.request(&Request::Snapshot { question: self.question.clone() }).await {
                Ok(Reply::Snapshot { answer }) => Ok(answer),
                Ok(Reply::Error { message }) => Err(message),
                Ok(_) => Err("its answer is not understood".to_owned()),
                Err(error) => Err(error.to_string()),
            }
        };
        tokio::time::timeout(self.limit, asking).await.unwrap_or_else(|_| Err("it does not answer".to_owned()))
    }
}

async fn ask_brick(
    node: &Node,
    (volume, brick): (&Volume, &Brick),
    question: SnapshotQuestion,
    limit: Duration,
) -> Result<SnapshotAnswer, String> {
    let request = AskOfSnapshots { volume: volume.name.clone(), path: brick.path.clone(), question, limit };
    if brick.node == node.uuid() {
        return request.here(node).await;
    }
    if !node.peers.is_connected(brick.node) {
        return Err("its daemon does not answer".to_owned());
    }
    ask(node, brick.node, &request, limit).await.map_err(|error| error.message)?
}

/// What each brick of the volume holds, or why that is unknown.
pub(crate) async fn holdings(node: &Node, volume: &Volume) -> Vec<Result<Holdings, String>> {
    ask_all(node, volume, SnapshotQuestion::Holdings, ANSWERED_WITHIN).await
}

/// As [`holdings`], with what deleting each would free.
pub(crate) async fn measured(node: &Node, volume: &Volume) -> Vec<Result<Holdings, String>> {
    ask_all(node, volume, SnapshotQuestion::Measure, MEASURED_WITHIN).await
}

async fn ask_all(
    node: &Node,
    volume: &Volume,
    question: SnapshotQuestion,
    limit: Duration,
) -> Vec<Result<Holdings, String>> {
    let of = |brick| ask_brick(node, (volume, brick), question.clone(), limit);
    let read = |answer| match answer? {
        SnapshotAnswer::Holdings(holdings) => Ok(holdings),
        _ => Err("its answer is not understood".to_owned()),
    };
    let asking: Vec<_> = volume.bricks.iter().map(of).collect();
    join_all(asking).await.into_iter().map(read).collect()
}
