//! How a fresh node is taken into a pool: by one call, which needs no certificate. The caller becomes root on the node,
//! so the node has a door like a volume's.

use std::io::ErrorKind::NotFound;
use std::sync::Arc;

use axum::Router;
use mortar_api::access::PublicKey;
use mortar_api::{Error, ErrorKind, Operation};
use mortar_logic::guard::Opening;
use mortar_logic::pool::Member;
use mortar_logic::pool::version::{FIRST, NEWEST};
use mortar_sys::clock::now_ms;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::routing::{Caller, guarded, name_of};
use crate::members::identity::Authority;
use crate::members::node::Node;
use crate::members::resolve;
use crate::mortard::Mortard;
use crate::options::DoorMode;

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
    /// The host's key; `None` from older programs.
    #[serde(default)]
    pub(super) key: Option<PublicKey>,
    /// Why the node would refuse the caller's claim, even if it is fresh.
    #[serde(default)]
    pub(super) refusal: Option<Error>,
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
    type Answer = Claimed;
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Claimed {
    #[serde(flatten)]
    pub(super) member: Member,
    /// The host's key; `None` from older programs.
    #[serde(default)]
    pub(super) key: Option<PublicKey>,
}

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router =
        guarded(router, |_, _| true, |mortard, caller, _: Hello| async move { Ok(hello(&mortard.node, caller)) });
    guarded(router, |_, _| true, |mortard, caller, request: Claim| claim(Arc::clone(&mortard.node), caller, request))
}

/// Lets `host` claim this node for an hour.
pub(super) async fn accept(node: &Node, host: &str) -> Result<(), Error> {
    if !node.is_fresh() {
        return Err(Error::new(
            ErrorKind::Conflict,
            "This node belongs to a pool or has volumes, so no probe takes it.",
        ));
    }
    let addresses = resolve::addresses(host).await;
    if addresses.is_empty() {
        return Err(Error::new(ErrorKind::NotFound, format!("The name {host} is not known here; give its address.")));
    }
    *node.claims.write() = DoorMode::default().opening().map(|opening| Opening { to: Some(addresses), ..opening });
    Ok(())
}

/// Why the caller may not claim this node; `None`: it may.
fn refusal(node: &Node, caller: Caller) -> Option<Error> {
    let address = match caller {
        _ if node.options.door == DoorMode::None => return None,
        Caller::Stranger { address } => address.ip().to_canonical(),
        Caller::Local | Caller::Member { .. } => {
            return Some(Error::new(ErrorKind::Invalid, "A member claims no member."));
        }
    };
    let is_open = node.claims.read().as_ref().is_some_and(|opening| opening.lets_in(address, address, now_ms()));
    (!is_open).then(|| {
        let name = node.options.own_name();
        let message =
            format!("{name} accepts no probe from {address} now. On {name}, run: mortar peer accept {address}");
        Error::new(ErrorKind::Conflict, message)
    })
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
        key: Some(node.peers.own_key().public()),
        refusal: refusal(node, caller),
    }
}

async fn claim(node: Arc<Node>, caller: Caller, request: Claim) -> Result<Claimed, Error> {
    if let Some(error) = refusal(&node, caller) {
        node.audit.record_refusal(name_of(&node, caller), "refuse to join a pool".to_owned());
        return Err(error);
    }
    // Refuse while this node is itself taking in another node.
    let Ok(_permit) = node.membership.try_acquire() else {
        return Err(Error::new(ErrorKind::Conflict, "The node is taking in another one just now."));
    };
    if !node.is_fresh() {
        return Err(Error::new(ErrorKind::Conflict, "The node belongs to a pool or has volumes."));
    }
    if request.uuid.is_some() {
        // The node's disk may be a copy of another's, and two members must not share a key.
        std::fs::remove_file(node.paths.host_key())
            .or_else(|error| (error.kind() == NotFound).then_some(()).ok_or(error))
            .map_err(Error::internal)?;
    }
    node.join(request.pool_id, request.authority, request.uuid.unwrap_or_else(|| node.uuid())).await?;
    tracing::info!(pool = %request.pool_id, "claimed for a pool");
    node.audit.record(format!("take this node into pool {}", request.pool_id));
    Ok(Claimed { member: node.own_member(), key: Some(node.peers.own_key().public()) })
}
