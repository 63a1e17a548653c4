//! The daemon's part of quota: it asks bricks for sizes, and runs the rounds that share limits among replica sets.

pub(crate) mod rounds;
pub(crate) mod survey;

use std::time::Duration;

use mortar_api::process::{Reply, Request};
use mortar_api::quota::{QuotaAnswer, QuotaQuestion};
use mortar_logic::pool::{Brick, Volume};
use mortar_rpc::control::Client;
use serde::{Deserialize, Serialize};

use crate::members::ask::ask;
use crate::members::node::Node;
use crate::members::peers::messages::internal_operation;

/// How long a brick may take. It may have to sync a file.
const BRICK_TIMEOUT: Duration = Duration::from_secs(5);

/// Has a brick's node put a question to the brick. The answer is `None` if the brick gives none.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct AskBrick {
    volume: String,
    path: String,
    question: QuotaQuestion,
}
internal_operation!(AskBrick, "internal/quota/ask" -> Option<QuotaAnswer>);

impl AskBrick {
    pub(crate) async fn here(self, node: &Node) -> Option<QuotaAnswer> {
        let asking = async {
            let client = Client::connect(&node.paths.brick_control(&self.volume, &self.path)).await.ok()?;
            match client.request(&Request::Quota { question: self.question }).await {
                Ok(Reply::Quota { answer }) => Some(answer),
                _ => None,
            }
        };
        tokio::time::timeout(BRICK_TIMEOUT, asking).await.ok().flatten()
    }
}

async fn ask_brick(node: &Node, volume: &Volume, brick: &Brick, question: QuotaQuestion) -> Option<QuotaAnswer> {
    let request = AskBrick { volume: volume.name.clone(), path: brick.path.clone(), question };
    if brick.node == node.uuid() {
        return request.here(node).await;
    }
    if !node.peers.is_connected(brick.node) {
        return None;
    }
    ask(node, brick.node, &request, BRICK_TIMEOUT).await.ok().flatten()
}
