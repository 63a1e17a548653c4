//! How a fresh node is taken into a pool: one call by somebody who need not prove anything.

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

/// Who are you, and are you free?
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Hello {}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct HelloAnswer {
    pub(super) member: Member,
    pub(super) pool_id: Uuid,
    pub(super) fresh: bool,
    /// How the asked node knows the asker's address.
    pub(super) you: Option<String>,
    /// The newest pool version that it knows.
    #[serde(default = "first_version")]
    pub(super) knows: u32,
    /// The asked process; nil from versions that do not tell.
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

/// Join this pool.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) pool_id: Uuid,
    pub(super) authority: Authority,
    /// The member that it is to be: one that was lost, or a new one for a copy of another node. `None`: as it is.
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
    // Not while this node takes in another one itself.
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
