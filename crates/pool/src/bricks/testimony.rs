//! Asks the members what the disks of a replica set say about each other.

use futures::future::join_all;
use mortar_logic::pool::contents::{Testimony, behind};
use mortar_logic::pool::{Brick, Volume};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::contents::INDEX_TIME_MAX;
use crate::members::ask::ask;
use crate::members::node::Node;
use crate::members::peers::messages::internal_operation;

/// Which of `suspects` the brick at `path` accuses.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct AskTestimony {
    pub(crate) volume: Uuid,
    pub(crate) path: String,
    pub(crate) suspects: Vec<String>,
}
internal_operation!(AskTestimony, "internal/contents/testimony" -> Testimony);

/// The ids of those of `bricks` that may lack changes which another one has ([`behind`]).
pub(crate) async fn may_be_behind(node: &Node, volume: &Volume, bricks: &[&Brick]) -> Vec<String> {
    let read = |brick: &Brick| {
        let others = bricks.iter().map(|other| other.brick_id.clone()).filter(|id| *id != brick.brick_id);
        let question = AskTestimony { volume: volume.id, path: brick.path.clone(), suspects: others.collect() };
        let (id, owner, is_there) = (brick.brick_id.clone(), brick.node, node.peers.is_connected(brick.node));
        async move { (id, if is_there { ask(node, owner, &question, 2 * INDEX_TIME_MAX).await.ok() } else { None }) }
    };
    let reads: Vec<_> = bricks.iter().copied().map(read).collect();
    behind(&join_all(reads).await)
}
