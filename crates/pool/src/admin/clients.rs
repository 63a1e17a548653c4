//! `mortar client`: list, admit, allow, revoke, invite.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::future::join_all;
use mortar_api::access::{
    Admit, AdmittedHost, Allow, ClientList, Credential, DoorState, Invite, Invited, ListClients, OpenInvitation,
    PublicKey, Revoke, Rights, WaitingHost,
};
use mortar_api::{Error, ErrorKind};
use mortar_logic::guard::Opening;
use mortar_logic::pool::access::{AccessChange, AccessRefusal};
use mortar_logic::pool::{PoolConfig, Volume};
use mortar_rpc::tls::code;
use mortar_sys::clock::now_ms;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::routing::route;
use crate::clients::door;
use crate::members::ask::ask;
use crate::members::node::{Node, refusal_error};
use crate::members::peers::messages::internal_operation;
use crate::mortard::Mortard;

const INVITATION_LASTS: Duration = Duration::from_secs(3600);
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// The hosts that the asked node has refused.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct LocalWaiting {}
internal_operation!(LocalWaiting, "internal/waiting" -> Vec<WaitingHost>);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, _: ListClients| async move { Ok(list(&mortard.node).await) });
    let router = route(router, |mortard, request: Admit| async move { admit(&mortard.node, request).await });
    let router = route(router, |mortard, request: Allow| async move { allow(&mortard.node, request).await });
    let router = route(router, |mortard, request: Revoke| async move { revoke(&mortard.node, request).await });
    route(router, |mortard, request: Invite| async move { invite(&mortard.node, request).await })
}

pub(super) fn internal_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    route(router, |mortard, _: LocalWaiting| async move { Ok(mortard.waiting.hosts()) })
}

/// The requests that are still refused, each with the key of the member that has seen it.
async fn waiting(node: &Node) -> Vec<(PublicKey, WaitingHost)> {
    let state = &node.view().state;
    let members = state.member_keys().into_iter().filter(|(uuid, _)| node.peers.is_connected(*uuid));
    let asked = members.map(|(uuid, key)| async move {
        let hosts = ask(node, uuid, &LocalWaiting {}, MEMBER_TIMEOUT).await.unwrap_or_default();
        hosts.into_iter().map(move |host| (key, host))
    });
    let is_refused = |host: &WaitingHost| {
        let guard = state.volumes.get(&host.volume).and_then(|volume| state.guard(volume));
        guard.is_some_and(|guard| !guard.grants.contains_key(&host.credential))
    };
    join_all(asked).await.into_iter().flatten().filter(|(_, host)| is_refused(host)).collect()
}

async fn list(node: &Node) -> ClientList {
    let (state, now) = (&node.view().state, now_ms());
    let left_s = |until_ms: u64| until_ms.saturating_sub(now).div_ceil(1000);
    let door = |volume: &Volume| match state.access.doors.get(&volume.id) {
        None => DoorState::None,
        Some(Some(Opening { until_ms, .. })) if now < *until_ms => DoorState::Open { left_s: left_s(*until_ms) },
        Some(_) => DoorState::Shut,
    };
    let name_of = |id: &Uuid| state.volumes.values().find(|volume| volume.id == *id).map(|volume| volume.name.clone());
    let clients = state.access.clients.iter().map(|(name, client)| AdmittedHost {
        name: name.clone(),
        credential: client.credential,
        rights: client.rights.iter().filter_map(|(id, rights)| Some((name_of(id)?, rights.clone()))).collect(),
    });
    let invitations = state.access.invitations.values().filter(|it| now < it.until_ms).filter_map(|it| {
        let (name, rights) = (it.name.clone(), it.rights.clone());
        Some(OpenInvitation { name, volume: name_of(&it.volume)?, rights, left_s: left_s(it.until_ms) })
    });
    let mut listed = BTreeSet::new();
    let waiting = waiting(node).await.into_iter().map(|(_, host)| host);
    ClientList {
        volumes: state.volumes.values().map(|volume| (volume.name.clone(), door(volume))).collect(),
        clients: clients.collect(),
        waiting: waiting.filter(|host| listed.insert((host.credential, host.volume.clone()))).collect(),
        invitations: invitations.collect(),
        due_keys: super::rotation::due_keys(state),
    }
}

/// A code as people may type it: in either case, with or without dashes, and with letters for the digits they resemble.
fn plain_code(typed: &str) -> String {
    let digits = typed.chars().filter(|letter| !matches!(letter, '-' | ' ')).map(|letter| letter.to_ascii_uppercase());
    digits.collect::<String>().replace('O', "0").replace(['I', 'L'], "1")
}

async fn admit(node: &Node, request: Admit) -> Result<Vec<String>, Error> {
    let Admit { name, code: typed, volume, rights } = request;
    let given = typed.parse::<Credential>().ok();
    let is_meant = |(server, host): &(PublicKey, WaitingHost)| match (given, host.credential) {
        (Some(given), credential) => given == credential,
        (None, Credential::Key(key)) => plain_code(&code(key, *server)) == plain_code(&typed),
        (None, Credential::Address(_)) => false,
    };
    let asking: Vec<WaitingHost> = waiting(node).await.into_iter().filter(is_meant).map(|(_, host)| host).collect();
    let credential = given.or_else(|| Some(asking.first()?.credential)).ok_or_else(|| {
        Error::new(ErrorKind::NotFound, format!("No host waits with the code {typed}.")).with_hint(
            "Mount again on that host, and compare the code. If it stays unknown here, another machine answers the \
             host in this pool's place.",
        )
    })?;
    let volumes: BTreeSet<String> = match volume {
        Some(volume) => [volume].into(),
        None => asking.into_iter().map(|host| host.volume).collect(),
    };
    if volumes.is_empty() {
        let error = Error::new(ErrorKind::NotFound, format!("{typed} has asked for no volume."));
        return Err(error.with_hint(format!("Name the volume: mortar client admit {name} {typed} VOLUME")));
    }
    let mut notes = Vec::new();
    for volume in volumes {
        notes.extend(grant(node, name.clone(), credential, volume, rights.clone()).await?);
    }
    if matches!(credential, Credential::Address(_)) {
        notes.push(format!("{name} is known by its address only, so its traffic is not encrypted."));
    }
    Ok(notes)
}

async fn allow(node: &Node, request: Allow) -> Result<Vec<String>, Error> {
    let Allow { name, volume, rights } = request;
    let client = node.view().state.access.clients.get(&name).map(|client| client.credential);
    let credential = client.ok_or_else(|| refusal_error(&AccessRefusal::NoSuchClient(name.clone()).into()))?;
    grant(node, name, credential, volume, rights).await
}

async fn grant(
    node: &Node,
    name: String,
    credential: Credential,
    volume: String,
    rights: Rights,
) -> Result<Vec<String>, Error> {
    let is_limited = !rights.are_all();
    Node::find_volume(&node.view().state, &volume)?;
    node.change_access(AccessChange::Grant { name, credential, volume: volume.clone(), rights }).await?;
    let state = &node.view().state;
    Ok(state
        .volumes
        .get(&volume)
        .filter(|_| is_limited)
        .and_then(|volume| way_around(state, volume))
        .into_iter()
        .collect())
}

async fn revoke(node: &Node, request: Revoke) -> Result<Vec<String>, Error> {
    let before = node.view().state.access.clients.get(&request.name).map(|client| client.rights.clone());
    node.change_access(AccessChange::Revoke { name: request.name, volume: request.volume.clone() }).await?;
    let state = &node.view().state;
    let is_lost = |volume: &&Volume| {
        before.as_ref().is_some_and(|rights| rights.contains_key(&volume.id))
            && request.volume.as_ref().is_none_or(|only| *only == volume.name)
    };
    let lost: Vec<&Volume> = state.volumes.values().filter(is_lost).collect();
    let is_away =
        |uuid: &Uuid| !node.peers.is_connected(*uuid) && lost.iter().any(|volume| has_brick_on(volume, *uuid));
    let away = state.members.values().filter(|member| is_away(&member.uuid)).map(|member| {
        format!("The daemon of {} does not answer: its bricks learn of this when it is back.", member.hostname)
    });
    Ok(lost.iter().filter_map(|volume| way_around(state, volume)).chain(away).collect())
}

fn has_brick_on(volume: &Volume, member: Uuid) -> bool {
    volume.bricks.iter().any(|brick| brick.node == member)
}

/// A warning if a host could get all rights in the volume by coming with a new key.
fn way_around(state: &PoolConfig, volume: &Volume) -> Option<String> {
    let name = &volume.name;
    let Some(guard) = state.guard(volume) else {
        return Some(format!("Volume {name} is open to everybody. To change that: mortar pool secure {name}"));
    };
    if volume.wants_certificates() {
        return Some(format!(
            "Volume {name} has server.ssl: certificates and auth.ssl-allow decide who gets in, not keys."
        ));
    }
    if guard.admits_by_list {
        return Some(format!(
            "auth.allow of volume {name} lets the hosts that it names in, with any key and all rights."
        ));
    }
    guard.opening.filter(|opening| now_ms() < opening.until_ms).map(|_| {
        format!("The door of volume {name} is open: a host with a new key gets all rights. To shut it: mortar pool secure {name}")
    })
}

async fn invite(node: &Node, request: Invite) -> Result<Invited, Error> {
    let Invite { name, volume, rights } = request;
    let (secret, now_ms) = (format!("{:032x}", rand::random::<u128>()), now_ms());
    let until_ms = now_ms + INVITATION_LASTS.as_secs() * 1000;
    let hash = door::hash_of(&secret);
    Node::find_volume(&node.view().state, &volume)?;
    node.change_access(AccessChange::Invite { hash, name, volume: volume.clone(), rights, now_ms, until_ms }).await?;
    let own = node.view().state.members.get(&node.uuid()).cloned().unwrap_or_else(|| node.own_member());
    let token = format!("{secret}-{}", node.peers.own_key().public());
    Ok(Invited { server: own.hostname, port: own.port, volume, token })
}

#[cfg(test)]
mod tests {
    use super::plain_code;

    #[test]
    fn a_code_is_found_however_it_is_typed() {
        assert_eq!(plain_code("7k2m 9qxo-4f7l92qi"), plain_code("7K2M-9QX0-4F71-92Q1"));
    }
}
