//! Which programs the nodes run, and the pool's version.

use std::sync::Arc;

use axum::Router;
use futures::future::join_all;
use mortar_api::pool::{NodeVersion, PoolVersions, Raise, Renew, Save, Saved, Versions};
use mortar_api::{Error, ErrorKind, Operation};
use mortar_logic::pool::version::{FIRST, NEWEST};
use mortar_logic::pool::{Command, Member};
use serde::{Deserialize, Serialize};

use super::routing::{Caller, guarded, route};
use crate::members::backup;
use crate::members::node::Node;
use crate::members::versions::{LocalVersion, LocalVersionAnswer};
use crate::mortard::Mortard;

/// Restarts a process of the asked node.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct LocalRenew {
    process: String,
}

impl Operation for LocalRenew {
    const PATH: &'static str = "internal/renew";
    type Answer = ();
}

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, _: Versions| async move { Ok(versions(&mortard).await) });
    let router = route(router, |mortard, request: Renew| async move { renew(&mortard, request).await });
    let router = route(router, |mortard, _: Raise| async move { raise(&mortard).await });
    guarded(router, Node::admits, |mortard, caller, _: Save| async move { save(&mortard.node, caller) })
}

/// Saves the configuration, for local callers only: the reply holds this node's private key.
fn save(node: &Node, caller: Caller) -> Result<Saved, Error> {
    if caller == Caller::Local {
        return backup::save(node);
    }
    let name = node.options.own_name();
    let refusal = format!("The keys of {name} are given to no other node. Run 'mortar pool save' on {name} itself.");
    Err(Error::new(ErrorKind::Invalid, refusal))
}

pub(super) fn internal_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, _: LocalVersion| async move { Ok(local(&mortard)) });
    route(router, |mortard, request: LocalRenew| async move { renew_here(&mortard, &request.process) })
}

fn local(mortard: &Mortard) -> LocalVersionAnswer {
    LocalVersionAnswer {
        program: env!("CARGO_PKG_VERSION").to_owned(),
        knows: NEWEST,
        outdated: mortard.supervisor.outdated(),
        key: Some(mortard.node.peers.own_key().public()),
    }
}

async fn versions(mortard: &Mortard) -> PoolVersions {
    let node = &mortard.node;
    let view = node.view();
    let nodes = join_all(view.state.members.values().map(|member| version_of(mortard, member))).await;
    PoolVersions { pool: view.state.version(), nodes }
}

async fn version_of(mortard: &Mortard, member: &Member) -> NodeVersion {
    let node = &mortard.node;
    let connected = node.peers.is_connected(member.uuid);
    let answer = if member.uuid == node.uuid() {
        Some(local(mortard))
    } else if connected {
        node.ask_version(member.uuid).await
    } else {
        None
    };
    let (uuid, hostname) = (member.uuid, member.hostname.clone());
    match answer {
        Some(LocalVersionAnswer { program, knows, outdated, .. }) => {
            NodeVersion { uuid, hostname, connected, program: Some(program), knows, outdated }
        }
        None => NodeVersion { uuid, hostname, connected, program: None, knows: FIRST, outdated: Vec::new() },
    }
}

async fn renew(mortard: &Mortard, request: Renew) -> Result<(), Error> {
    let node = &mortard.node;
    let Renew { node: target, process } = request;
    if target == node.uuid() {
        return renew_here(mortard, &process);
    }
    node.channel(target).call(&LocalRenew { process }).await.map_err(Into::into)
}

fn renew_here(mortard: &Mortard, process: &str) -> Result<(), Error> {
    if mortard.supervisor.renew(process) {
        return Ok(());
    }
    Err(Error::new(ErrorKind::NotFound, format!("This node has no process {process:?} that could be started anew.")))
}

async fn raise(mortard: &Mortard) -> Result<u32, Error> {
    let node = &mortard.node;
    let nodes = versions(mortard).await.nodes;
    let to = nodes.iter().map(|node| node.knows).min().unwrap_or(FIRST).min(NEWEST);
    if to > node.view().state.version() {
        node.write(Command::RaiseVersion { to }).await?;
    }
    Ok(node.view().state.version())
}
