//! How a fresh node is taken into a pool: by one call, which needs no certificate.

use std::sync::Arc;

use axum::Router;
use mortar_api::{Error, ErrorKind, Operation};
use mortar_logic::pool::Member;
use mortar_logic::pool::version::{FIRST, NEWEST};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::routing::{Caller, guarded};
use crate::members::identity::Authority;
use crate::members::node::Node;
use crate::members::resolve;
use crate::mortard::Mortard;

/// Asks a node for its uuid and whether it may be taken into a pool.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Hello {}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct HelloAnswer {
    pub(super) member: Member,
    pub(super) pool_id: Uuid,
    pub(super) fresh: bool,
    /// The asked node's name for the caller's address.
    pub(super) you: Option<String>,
    /// The newest pool version that the asked node knows.
    #[serde(default = "first_version")]
    pub(super) knows: u32,
    /// The id of the answering process; nil from versions that do not send one.
    #[serde(default)]
    pub(super) instance: Uuid,
}

const fn first_version() -> u32 {
    FIRST
}

impl Operation for Hello {
    const PATH: &'static str = "claim/hello";
    type Answer = HelloAnswer;
}

/// Tells a fresh node to join the caller's pool.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) pool_id: Uuid,
    pub(super) authority: Authority,
    /// The uuid that the node must take: that of a lost member, or a new one if the node is a copy of another. `None`:
    /// it keeps its uuid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) uuid: Option<Uuid>,
}

impl Operation for Claim {
    const PATH: &'static str = "claim/claim";
    type Answer = Member;
}

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router =
        guarded(router, |_, _| true, |mortard, caller, _: Hello| async move { Ok(hello(&mortard.node, caller)) });
    guarded(router, |_, _| true, |mortard, _, request: Claim| claim(Arc::clone(&mortard.node), request))
}

fn hello(node: &Node, caller: Caller) -> HelloAnswer {
    let you = match caller {
        Caller::Stranger { address } => Some(resolve::name_of(address.ip().to_canonical())),
        Caller::Local | Caller::Member { .. } => None,
    };
    HelloAnswer {
        member: node.own_member(),
        pool_id: node.peers.pool_id(),
        fresh: node.is_fresh(),
        you,
        knows: NEWEST,
        instance: node.instance,
    }
}

async fn claim(node: Arc<Node>, request: Claim) -> Result<Member, Error> {
    // Refuse while this node is itself taking in another node.
    let Ok(_permit) = node.membership.try_acquire() else {
        return Err(Error::new(ErrorKind::Conflict, "The node is taking in another one just now."));
    };
    if !node.is_fresh() {
        return Err(Error::new(ErrorKind::Conflict, "The node belongs to a pool or has volumes."));
    }
    node.join(request.pool_id, request.authority, request.uuid.unwrap_or_else(|| node.uuid())).await?;
    tracing::info!(pool = %request.pool_id, "claimed for a pool");
    Ok(node.own_member())
}
