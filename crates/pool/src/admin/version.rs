//! Which programs the nodes run, and the pool's version.

use std::sync::Arc;

use axum::Router;
use futures::future::join_all;
use mortar_api::pool::{NodeVersion, Outdated, PoolVersions, Raise, Renew, Save, Saved, Versions};
use mortar_api::{Error, ErrorKind, Operation};
use mortar_logic::pool::version::{FIRST, NEWEST, Way, way};
use mortar_logic::pool::{Command, Member, State};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Caller, guarded, route};
use crate::members::backup;
use crate::members::node::Node;

/// The asked node's own program and processes.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct LocalVersion {}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct LocalVersionAnswer {
    program: String,
    knows: u32,
    outdated: Vec<Outdated>,
}

impl Operation for LocalVersion {
    const PATH: &'static str = "internal/version";
    type Answer = LocalVersionAnswer;
}

/// Starts a process of the asked node anew.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct LocalRenew {
    process: String,
}

impl Operation for LocalRenew {
    const PATH: &'static str = "internal/renew";
    type Answer = ();
}

pub(super) fn routes(router: Router<Arc<Node>>) -> Router<Arc<Node>> {
    let router = route(router, |node, _: Versions| async move { Ok(versions(&node).await) });
    let router = route(router, |node, request: Renew| async move { renew(&node, request).await });
    let router = route(router, |node, _: Raise| async move { raise(&node).await });
    guarded(router, Node::admits, |node, caller, _: Save| async move { save(&node, caller) })
}

/// The answer holds this node's private key.
fn save(node: &Node, caller: Caller) -> Result<Saved, Error> {
    if caller == Caller::Local {
        return backup::save(node);
    }
    let name = node.options.own_name();
    let refusal = format!("The keys of {name} are given to no other node. Run 'mortar pool save' on {name} itself.");
    Err(Error::new(ErrorKind::Invalid, refusal))
}

pub(super) fn internal_routes(router: Router<Arc<Node>>) -> Router<Arc<Node>> {
    let router = route(router, |node, _: LocalVersion| async move { Ok(local(&node)) });
    route(router, |node, request: LocalRenew| async move { renew_here(&node, &request.process) })
}

fn local(node: &Node) -> LocalVersionAnswer {
    LocalVersionAnswer {
        program: env!("CARGO_PKG_VERSION").to_owned(),
        knows: NEWEST,
        outdated: node.supervisor.outdated(),
    }
}

async fn versions(node: &Node) -> PoolVersions {
    let view = node.view();
    let nodes = join_all(view.state.members.values().map(|member| version_of(node, member))).await;
    PoolVersions { pool: view.state.version(), nodes }
}

async fn version_of(node: &Node, member: &Member) -> NodeVersion {
    let connected = node.peers.is_connected(member.uuid);
    let answer = if member.uuid == node.uuid() {
        Some(local(node))
    } else if connected {
        node.channel(member.uuid).call(&LocalVersion {}).await.ok()
    } else {
        None
    };
    let (uuid, hostname) = (member.uuid, member.hostname.clone());
    match answer {
        Some(LocalVersionAnswer { program, knows, outdated }) => {
            NodeVersion { uuid, hostname, connected, program: Some(program), knows, outdated }
        }
        None => NodeVersion { uuid, hostname, connected, program: None, knows: FIRST, outdated: Vec::new() },
    }
}

async fn renew(node: &Node, request: Renew) -> Result<(), Error> {
    let Renew { node: target, process } = request;
    if target == node.uuid() {
        return renew_here(node, &process);
    }
    node.channel(target).call(&LocalRenew { process }).await.map_err(Into::into)
}

fn renew_here(node: &Node, process: &str) -> Result<(), Error> {
    if node.supervisor.renew(process) {
        return Ok(());
    }
    Err(Error::new(ErrorKind::NotFound, format!("This node has no process {process:?} that could be started anew.")))
}

async fn raise(node: &Node) -> Result<u32, Error> {
    let nodes = versions(node).await.nodes;
    let to = nodes.iter().map(|node| node.knows).min().unwrap_or(FIRST).min(NEWEST);
    if to > node.view().state.version() {
        node.write(Command::RaiseVersion { to }).await?;
    }
    Ok(node.view().state.version())
}

impl Node {
    /// The version that must be raised to before the command can be agreed on, if any.
    ///
    /// # Errors
    /// When members do not know it, or it is for the admin to raise it.
    pub(crate) async fn version_to_raise(&self, command: &Command) -> Result<Option<u32>, Error> {
        let (needed, view) = (command.needs(), self.view());
        // The usual case asks nobody. What raises the version has been judged by whoever proposes it.
        if needed <= view.state.version() || matches!(command, Command::RaiseVersion { .. }) {
            return Ok(None);
        }
        let nodes = versions(self).await.nodes;
        let known = |uuid: Uuid| nodes.iter().find(|node| node.uuid == uuid).map(|node| node.knows);
        match way(&view.state, needed, known) {
            Way::Free => Ok(None),
            Way::Raise => Ok(Some(needed)),
            Way::AskAdmin => Err(Error::new(
                ErrorKind::Conflict,
                format!(
                    "This needs pool version {needed}, the pool has {}. Raise it: mortar pool upgrade",
                    view.state.version()
                ),
            )),
            Way::Older(members) => Err(older(&view.state, &members)),
        }
    }
}

fn older(state: &State, members: &[Uuid]) -> Error {
    let names: Vec<&str> =
        members.iter().filter_map(|uuid| state.members.get(uuid)).map(|member| &*member.hostname).collect();
    let names = names.join(", ");
    Error::new(
        ErrorKind::Conflict,
        format!("This needs a newer Mortar on {names}, or they do not answer. See: mortar pool upgrade"),
    )
}
