//! The doors of volumes: a new volume gets one, it opens at the first start, and shuts with everybody in who has come.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::future::join_all;
use mortar_api::access::{AskServedHosts, Credential, Secure, ServedHost, Unsecure};
use mortar_api::{Error, ErrorKind};
use mortar_logic::guard::Opening;
use mortar_logic::pool::access::{AccessChange, plain_name};
use mortar_logic::pool::{Volume, VolumeState};
use mortar_rpc::control::Client;
use mortar_sys::clock::now_ms;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use uuid::Uuid;

use super::routing::route;
use super::volume::owners;
use crate::members::ask::ask;
use crate::members::node::Node;
use crate::members::peers::messages::internal_operation;
use crate::mortard::Mortard;
use crate::observe::look;
use crate::options::DoorMode;
use crate::supervisor::Key;

const MEMBER_TIMEOUT: Duration = Duration::from_secs(4);
const BRICK_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the leader looks for doors whose time is over.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long the door stays open to the hosts of a volume that is being secured, should the command be interrupted.
const CHANGE_OVER: Duration = Duration::from_secs(120);
/// How long such hosts get to connect with their keys. Those that do not are recorded by their addresses.
const KEYS_AWAITED_FOR: Duration = Duration::from_secs(15);
const KEYS_POLL: Duration = Duration::from_millis(250);

/// The hosts that the asked node's bricks of a volume serve.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct LocalHosts {
    volume: String,
}
internal_operation!(LocalHosts, "internal/hosts" -> Vec<ServedHost>);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: Secure| async move { secure(&mortard.node, &request).await });
    route(router, |mortard, Unsecure { volume }| async move {
        if mortard.node.view().state.access.is_secured(Node::find_volume(&mortard.node.view().state, &volume)?) {
            mortard.node.change_access(AccessChange::RemoveDoor { volume }).await?;
        }
        Ok(())
    })
}

pub(super) fn internal_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    route(router, |mortard, request: LocalHosts| async move { local_hosts(&mortard, &request.volume).await })
}

/// Secures a volume that was just created, if the pool does so. Returns a warning if that fails.
pub(super) async fn secure_new(node: &Node, volume: &str) -> Option<String> {
    if node.options.door == DoorMode::None || !node.view().state.secures_new_volumes() {
        return None;
    }
    let secured = async {
        node.record_missing_keys().await?;
        set_door(node, volume, None).await
    };
    secured.await.err().map(|error| {
        format!("The volume is not secured: {error}. Every host may use it until: mortar pool secure {volume}")
    })
}

/// Opens the door of a secured volume that is about to be started for the first time. Returns a note for the admin.
pub(super) async fn open_at_first_start(node: &Node, volume: &Volume) -> Result<Option<String>, Error> {
    if volume.state != VolumeState::Created || !node.view().state.access.is_secured(volume) {
        return Ok(None);
    }
    let Some(opening) = node.options.door.opening() else {
        return Ok(Some("Each host needs approval to mount it: its mount shows the command.".to_owned()));
    };
    let seconds = opening.until_ms.saturating_sub(now_ms()).div_ceil(1000);
    let time = if seconds < 120 { format!("{seconds} s") } else { format!("{} minutes", seconds.div_ceil(60)) };
    set_door(node, &volume.name, Some(opening)).await?;
    Ok(Some(format!(
        "For {time}, hosts in private networks may mount it and stay in. Later ones need: mortar client admit"
    )))
}

pub(super) async fn set_door(node: &Node, volume: &str, opening: Option<Opening>) -> Result<(), Error> {
    node.change_access(AccessChange::SetDoor { volume: volume.to_owned(), opening }).await
}

/// On the leader, shuts each door whose time is over. Runs until dropped.
pub(crate) async fn keep_doors(node: Arc<Node>) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let view = node.view();
        let is_over = |volume: &&Volume| matches!(view.state.access.doors.get(&volume.id), Some(Some(opening)) if opening.until_ms <= now_ms());
        for volume in view.state.volumes.values().filter(is_over) {
            if node.metrics().current_leader == Some(node.uuid()) && node.freshness().quorum {
                let hosts = served_hosts(&node, volume).await.0;
                if let Err(error) = shut(&node, volume, &hosts).await {
                    tracing::info!(volume = volume.name, %error, "the door is not shut yet");
                }
            }
        }
    }
}

/// Records the hosts that have come in and are not recorded yet, and shuts the door.
async fn shut(node: &Node, volume: &Volume, hosts: &BTreeSet<ServedHost>) -> Result<(), Error> {
    for host in hosts.iter().filter(|host| !host.is_member) {
        let Some(guard) = node.view().state.guard(volume) else { return Ok(()) };
        // A revocation has shut the door meanwhile, or `auth.allow` limits the host to a folder.
        if guard.opening.is_none() || volume.option("auth.allow").is_some_and(|allowed| allowed.contains('(')) {
            break;
        }
        let credential = host.key.map_or(Credential::Address(host.address), Credential::Key);
        if [credential, Credential::Address(host.address)].iter().all(|known| !guard.grants.contains_key(known)) {
            let welcome =
                AccessChange::Welcome { wish: plain_name(&host.name), credential, volume: volume.name.clone() };
            match node.change_access(welcome).await {
                // A full list of clients must not keep the door open.
                Err(error) if error.kind == ErrorKind::Conflict => {
                    tracing::warn!(%credential, %error, "a host is shut out");
                }
                recorded => recorded?,
            }
        }
    }
    set_door(node, &volume.name, None).await
}

/// Makes a member that is about to be detached a client of the secured volumes that it has mounted.
pub(super) async fn keep_mounts_of(mortard: &Mortard, member: Uuid) -> Result<(), Error> {
    let (node, state) = (&mortard.node, &mortard.node.view().state);
    let (Some(key), Some(member)) = (state.access.valid_key(member), state.members.get(&member)) else { return Ok(()) };
    let keys: Vec<_> = state.access.rotation.former_of(key).chain([key]).map(Some).collect();
    for seen in look(node, &mortard.observer).await.volumes {
        let is_secured = state.volumes.get(&seen.name).is_some_and(|volume| state.access.is_secured(volume));
        if is_secured && seen.clients.iter().any(|client| keys.contains(&client.key)) {
            let (wish, credential) = (plain_name(&member.hostname), Credential::Key(key));
            node.change_access(AccessChange::Welcome { wish, credential, volume: seen.name }).await?;
        }
    }
    Ok(())
}

async fn secure(node: &Node, request: &Secure) -> Result<Vec<ServedHost>, Error> {
    let view = node.view();
    let volume = Node::find_volume(&view.state, &request.volume)?;
    let (mut hosts, silent) = served_hosts(node, volume).await;
    if let Some(error) = silent {
        return Err(error);
    }
    if request.check {
        return Ok(hosts.into_iter().collect());
    }
    if !view.state.access.is_secured(volume) {
        node.record_missing_keys().await?;
        let until_ms = now_ms() + CHANGE_OVER.as_secs() * 1000;
        let opening = Opening { until_ms, to: Some(hosts.iter().map(|host| host.address).collect()) };
        set_door(node, &volume.name, Some(opening)).await?;
        hosts = hosts_with_keys(node, volume, hosts).await;
    }
    shut(node, volume, &hosts).await?;
    Ok(hosts.into_iter().collect())
}

/// The volume's hosts, once those with a key have connected with it. A host that is between two connections at the end
/// is listed as it was `before`, unless the pool has its key.
async fn hosts_with_keys(node: &Node, volume: &Volume, before: BTreeSet<ServedHost>) -> BTreeSet<ServedHost> {
    let deadline = Instant::now() + KEYS_AWAITED_FOR;
    loop {
        tokio::time::sleep(KEYS_POLL).await;
        let mut hosts = served_hosts(node, volume).await.0;
        let is_back =
            |old: &&ServedHost| hosts.iter().any(|new| (new.address, new.has_key) == (old.address, old.has_key));
        let missing: Vec<ServedHost> = before.iter().filter(|old| !old.is_member && !is_back(old)).cloned().collect();
        let is_on_its_way = |host: &ServedHost| host.has_key && host.key.is_none() && !host.is_member;
        if !hosts.iter().chain(&missing).any(is_on_its_way) || Instant::now() >= deadline {
            hosts.extend(missing.into_iter().filter(|host| !host.has_key));
            return hosts;
        }
    }
}

/// The hosts that the volume's bricks serve, and an error if a member or a brick has not told.
async fn served_hosts(node: &Node, volume: &Volume) -> (BTreeSet<ServedHost>, Option<Error>) {
    let (request, state) = (LocalHosts { volume: volume.name.clone() }, &node.view().state);
    let members = owners(volume).into_iter().filter(|owner| !state.access.revoked_members.contains(owner));
    let asked = members.map(|owner| {
        let (request, name) = (&request, state.members.get(&owner).map_or("", |member| &member.hostname));
        async move {
            ask(node, owner, request, MEMBER_TIMEOUT).await.map_err(|error| {
                let message = format!("{name} does not tell who uses volume {}: {error}", request.volume);
                Error::new(ErrorKind::Unreachable, message)
                    .with_hint("All members with bricks must run, and with the new program: mortar pool upgrade")
            })
        }
    });
    let answers = join_all(asked).await;
    let error = answers.iter().find_map(|answer| answer.as_ref().err().cloned());
    (answers.into_iter().flatten().flatten().collect(), error)
}

async fn local_hosts(mortard: &Mortard, name: &str) -> Result<Vec<ServedHost>, Error> {
    let (node, mut hosts) = (&mortard.node, Vec::new());
    let view = node.view();
    for brick in Node::find_volume(&view.state, name)?.bricks.iter().filter(|brick| brick.node == node.uuid()) {
        if mortard.supervisor.running(&Key::Brick { volume: name.to_owned(), path: brick.path.clone() }).is_none() {
            continue;
        }
        let control = node.paths.brick_control(name, &brick.path);
        let asking = async { Client::connect(&control).await.ok()?.ask(AskServedHosts).await.ok() };
        // A brick of an older program does not know the question, and would not know its guard either.
        let answer = tokio::time::timeout(BRICK_TIMEOUT, asking).await.ok().flatten();
        let silent = || Error::new(ErrorKind::Unreachable, format!("the brick {} does not answer", brick.path));
        hosts.extend(answer.ok_or_else(silent)?);
    }
    Ok(hosts)
}
