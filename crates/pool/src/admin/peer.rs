//! Membership: probe, accept, detach, revoke, list, recover.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use mortar_api::access::{AcceptProbe, PublicKey, RevokeMember};
use mortar_api::peer::{Detach, List, Members, Peer, PeerState, Probe, Probed, Recover};
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::access::AccessChange;
use mortar_logic::pool::{Command, Member, Refusal, check};
use uuid::Uuid;

use super::join::{self, Claim, Claimed, Hello, HelloAnswer};
use super::messages::{ForgetVoter, Released};
use super::routing::route;
use crate::members::node::{Node, refusal_error};
use crate::members::peers::{CallError, claim_call};
use crate::members::resolve::{self, host_port};
use crate::mortard::Mortard;

/// How long a probe waits until the new member takes part.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
const CLAIM_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: Probe| async move { probe(&mortard.node, &request.host).await });
    let router = route(router, |mortard, request: Detach| async move { detach(&mortard, &request).await });
    let router = route(router, |mortard, _: List| async move { Ok(list(&mortard.node)) });
    let router = route(router, |mortard, AcceptProbe { host }| async move { join::accept(&mortard.node, &host).await });
    let router = route(router, |mortard, RevokeMember { host }| async move { revoke(&mortard.node, &host).await });
    route(router, |mortard, request: Recover| async move { recover(&mortard.node, &request).await })
}

fn list(node: &Node) -> Members {
    let view = node.view();
    let voters = node.voters();
    let others = view.state.members.values().filter(|member| member.uuid != node.uuid());
    let peers = others
        .map(|member| Peer {
            uuid: member.uuid,
            hostname: member.hostname.clone(),
            other_names: member.other_names.clone(),
            connected: node.peers.is_connected(member.uuid),
            state: PeerState::InCluster,
            voter: voters.contains(&member.uuid),
        })
        .collect();
    let own = node.out_of_log().map(|reason| node.without_log(&reason));
    let is_out = |member: &&Member| node.peers.is_connected(member.uuid) && !node.peers.takes_part(member.uuid);
    let others = view.state.members.values().filter(|member| member.uuid != node.uuid()).filter(is_out).map(|member| {
        let name = &member.hostname;
        format!("{name} cannot write the pool's log and has no vote until it can: make room in its data directory, see its log.")
    });
    Members { local: node.uuid(), peers, freshness: node.freshness(), notes: own.into_iter().chain(others).collect() }
}

fn not_connected() -> Error {
    Error::new(ErrorKind::Unreachable, "Probe returned with Transport endpoint is not connected")
}

async fn probe(node: &Arc<Node>, host: &str) -> Result<Probed, Error> {
    let Ok(_permit) = node.membership.try_acquire() else {
        return Err(Error::new(ErrorKind::Conflict, "Another member is being taken in or out just now. Try again."));
    };
    let host = resolve::plain_host(host);
    let view = node.view();
    let known = match resolve::member(&view.state, node.uuid(), node.options.listen, host).await {
        Some(uuid) if uuid == node.uuid() => return Ok(Probed::Localhost),
        Some(uuid) if node.peers.is_connected(uuid) => return known_already(node, uuid, host).await,
        Some(uuid) => view.state.members.get(&uuid),
        None => None,
    };
    let hello = match (greet(node, host).await, known) {
        (Ok(hello), _) => hello,
        // The host does not answer, but it is a member already.
        (Err(_), Some(member)) => return known_already(node, member.uuid, host).await,
        (Err(error), None) => return Err(error),
    };
    let found = hello.member.uuid;
    if let Some(member) = known.filter(|member| member.uuid != found) {
        return bring_back(node, member.clone(), hello).await;
    }
    if view.state.access.revoked_members.contains(&found) {
        let error = Error::new(ErrorKind::Conflict, format!("{host} is revoked."));
        return Err(error.with_hint(format!("Install it anew, then run: mortar pool replace-node {host}")));
    }
    if known.is_some() && view.state.access.valid_key(found).is_some_and(|key| Some(key) != hello.key) {
        // The log is older than the member's key, as after a restore.
        node.record_key_of(found, hello.key).await?;
    }
    take_fresh(node, host, hello).await
}

/// Takes a fresh node into the pool although a member may have its name.
pub(super) async fn take_in(node: &Arc<Node>, host: &str) -> Result<Probed, Error> {
    let Ok(_permit) = node.membership.try_acquire() else {
        return Err(Error::new(ErrorKind::Conflict, "Another member is being taken in or out just now. Try again."));
    };
    let host = resolve::plain_host(host);
    let hello = greet(node, host).await?;
    take_fresh(node, host, hello).await
}

async fn take_fresh(node: &Arc<Node>, host: &str, hello: HelloAnswer) -> Result<Probed, Error> {
    let view = node.view();
    let found = hello.member.uuid;
    if found == node.uuid() && hello.instance == node.instance {
        return Ok(Probed::Localhost);
    }
    let is_copy = found == node.uuid() || is_elsewhere(node, found, &hello).await;
    if view.state.members.contains_key(&found) && !is_copy {
        return known_already(node, found, host).await;
    }
    if !hello.fresh {
        return Err(if is_copy { copied(host, found) } else { not_free(host, hello.you.as_deref()) });
    }
    can_join(node, host, &hello)?;
    // A node whose disk is a copy gets a new uuid and a new key. A version that sends no `instance` is too old to accept one.
    let shares_key = hello.key.is_some_and(|key| {
        node.peers.own_key().keys().contains(&key) || view.state.access.member_keys.values().any(|known| *known == key)
    });
    let uuid = (is_copy || shares_key && !view.state.access.member_keys.contains_key(&found)).then(Uuid::new_v4);
    if is_copy && hello.instance.is_nil() {
        return Err(copied(host, found));
    }
    let Claimed { member, key } = claim(node, host, uuid).await?;
    let member = Member { hostname: host.to_owned(), other_names: Vec::new(), ..member };
    admit(node, member, key, hello.you).await
}

/// Refuses a node whose door is shut, or that does not know the pool's version: it could not read the configuration.
fn can_join(node: &Node, host: &str, hello: &HelloAnswer) -> Result<(), Error> {
    if let Some(refusal) = &hello.refusal {
        return Err(refusal.clone());
    }
    let version = node.view().state.version();
    if hello.knows >= version {
        return Ok(());
    }
    let refusal = format!("{host} runs an older Mortar, which does not know pool version {version}. Upgrade it first.");
    Err(Error::new(ErrorKind::Conflict, refusal))
}

/// Asks the node at `host` for its identity.
async fn greet(node: &Node, host: &str) -> Result<HelloAnswer, Error> {
    let address = host_port(host, node.options.peer_port);
    let stranger = Arc::clone(&node.tls.current().stranger);
    match claim_call(&address, stranger, "claim/hello", &Hello {}).await {
        Ok(hello) => Ok(hello),
        Err(CallError::Refused(error)) => Err(error),
        Err(error) => {
            tracing::info!(host, %error, "probe failed");
            let addresses = resolve::addresses(host).await;
            let hint = if addresses.is_empty() {
                format!("The name {host} is not known here: see /etc/hosts and the name server.")
            } else {
                let port = node.options.peer_port;
                format!("Does mortard run on {host}, and does its firewall let this host to port {port}?")
            };
            Err(not_connected().with_hint(hint))
        }
    }
}

/// Whether the member `uuid` runs as another process than the one that sent `asked`. If so, one node's disk is a copy
/// of the other's.
async fn is_elsewhere(node: &Node, uuid: Uuid, asked: &HelloAnswer) -> bool {
    let view = node.view();
    let Some(member) = view.state.members.get(&uuid).filter(|_| node.peers.is_connected(uuid)) else { return false };
    greet(node, &member.hostname).await.is_ok_and(|known| known.instance != asked.instance)
}

fn copied(host: &str, uuid: Uuid) -> Error {
    Error::new(
        ErrorKind::Conflict,
        format!(
            "{host} has the id of a node of this pool ({uuid}): its disk was copied from that one. Give it an id of its own: on \
             {host} stop the daemon, remove node.json, host.key and pool.redb from /var/lib/mortar, start it, and probe it again. It \
             forgets the volumes it copied."
        ),
    )
}

fn not_free(host: &str, own_name: Option<&str>) -> Error {
    let error = Error::new(
        ErrorKind::Conflict,
        format!("{host} is either already part of another cluster or having volumes configured"),
    );
    match own_name {
        Some(name) => {
            error.with_hint(format!("To take this host into the pool of {host}, run there: mortar peer probe {name}"))
        }
        None => error,
    }
}

/// Makes a fresh node join this pool, under `uuid` if one is given.
async fn claim(node: &Node, host: &str, uuid: Option<Uuid>) -> Result<Claimed, Error> {
    let identity = node.identity();
    let claim = Claim { pool_id: identity.pool_id, authority: identity.authority, uuid };
    let address = host_port(host, node.options.peer_port);
    let stranger = Arc::clone(&node.tls.current().stranger);
    let claiming = claim_call::<_, Claimed>(&address, stranger, "claim/claim", &claim);
    tokio::time::timeout(CLAIM_TIMEOUT, claiming).await.map_err(|_| not_connected())?.map_err(Error::from)
}

/// Takes in a member whose host was reinstalled: the node that answers there becomes that member, with its bricks and
/// its place in the volumes. The member has lost the pool's log, so it has no vote until it has caught up.
async fn bring_back(node: &Arc<Node>, lost: Member, hello: HelloAnswer) -> Result<Probed, Error> {
    if !hello.fresh || hello.instance.is_nil() {
        return Err(not_free(&lost.hostname, hello.you.as_deref()));
    }
    can_join(node, &lost.hostname, &hello)?;
    tracing::warn!(host = lost.hostname, uuid = %lost.uuid, "the member's host was installed anew; it is taken in again");
    if node.freshness().quorum {
        forget_voter(node, lost.uuid).await?;
    } else if node.voters().iter().all(|voter| *voter == node.uuid() || *voter == lost.uuid) {
        // This node is the only remaining voter of two, so it has every committed entry.
        node.recover().await?;
    } else {
        return Err(node.no_quorum());
    }
    let Claimed { member: claimed, key } = claim(node, &lost.hostname, Some(lost.uuid)).await?;
    let member = Member { port: claimed.port, peer_port: claimed.peer_port, ..lost };
    admit(node, member, key, None).await
}

pub(super) async fn forget_voter(node: &Node, uuid: Uuid) -> Result<(), Error> {
    match node.metrics().current_leader {
        Some(leader) if leader == node.uuid() => crate::members::membership::forget_voter(node, uuid).await,
        Some(leader) => Ok(node.channel(leader).call(&ForgetVoter { uuid }).await?),
        None => Err(node.no_quorum()),
    }
}

/// Adds the claimed node to the configuration, or releases it if that fails.
async fn admit(
    node: &Arc<Node>,
    member: Member,
    key: Option<PublicKey>,
    own_name: Option<String>,
) -> Result<Probed, Error> {
    let uuid = member.uuid;
    node.peers.set_address(uuid, host_port(&member.hostname, member.peer_port));
    let adding = async {
        node.record_key_of(uuid, key).await?;
        node.write(Command::AddMember { member }).await
    };
    if let Err(error) = adding.await {
        if let Err(failed) = node.channel(uuid).call(&Released {}).await {
            tracing::warn!(%uuid, error = %failed, "the claimed node could not be released");
        }
        return Err(error);
    }
    if let Some(name) = own_name.filter(|name| !is_loopback(name)) {
        // A failure is harmless: the name only improves `peer status` on the other members.
        let _ = node.write(Command::NameMember { uuid: node.uuid(), name }).await;
    }
    let mut changes = node.peers.changes();
    let joined = async {
        while !(node.peers.is_connected(uuid) && node.voters().contains(&uuid) && node.peers.applied_by(uuid) > 0) {
            if node.voters().len() >= 5 && node.peers.is_connected(uuid) {
                break;
            }
            let _ = tokio::time::timeout(Duration::from_millis(100), changes.changed()).await;
        }
    };
    if tokio::time::timeout(JOIN_TIMEOUT, joined).await.is_err() {
        tracing::warn!(%uuid, "the new member does not take part yet; it will when it answers");
    }
    node.vouch_for(uuid).await;
    Ok(Probed::Added)
}

/// Whether `name` means the local machine. Two nodes on one machine see each other under such a name.
fn is_loopback(name: &str) -> bool {
    name.eq_ignore_ascii_case("localhost") || name.parse().is_ok_and(|address: std::net::IpAddr| address.is_loopback())
}

async fn known_already(node: &Node, uuid: Uuid, host: &str) -> Result<Probed, Error> {
    let named = node.view().state.members.get(&uuid).is_some_and(|member| member.is_named(host));
    if !named && let Err(error) = node.write(Command::NameMember { uuid, name: host.to_owned() }).await {
        tracing::info!(%error, host, "the member's further name is not recorded");
    }
    Ok(Probed::AlreadyMember)
}

async fn detach(mortard: &Mortard, request: &Detach) -> Result<(), Error> {
    let (node, host) = (&mortard.node, &request.host);
    let Ok(_permit) = node.membership.try_acquire() else {
        return Err(Error::new(ErrorKind::Conflict, "Another member is being taken in or out just now. Try again."));
    };
    let view = node.view();
    let uuid = match resolve::member(&view.state, node.uuid(), node.options.listen, host).await {
        Some(uuid) if uuid == node.uuid() => {
            return Err(Error::new(ErrorKind::Invalid, format!("{host} is localhost")));
        }
        Some(uuid) => uuid,
        None => return Err(refusal_error(&Refusal::NotAMember(host.clone()))),
    };
    let command = Command::RemoveMember { uuid };
    check(&view.state, &command).map_err(|refusal| match refusal {
        // Name the peer as the admin typed it.
        Refusal::PeerHasBricks(_) => refusal_error(&Refusal::PeerHasBricks(host.clone())),
        other => refusal_error(&other),
    })?;
    let connected = node.peers.is_connected(uuid);
    if !connected && !request.force {
        return Err(Error::new(ErrorKind::Unreachable, "One of the peers is probably down. Check with 'peer status'"));
    }
    super::doors::keep_mounts_of(mortard, uuid).await?;
    let channel = node.channel(uuid);
    node.write(command).await?;
    if connected {
        leave_consensus(node, uuid).await;
        // Tell the node directly. If that fails, it learns of its removal from the reply to a heartbeat.
        if let Err(error) = channel.call(&Released {}).await {
            tracing::info!(%uuid, %error, "the detached node will learn of it by its heartbeat");
        }
    }
    Ok(())
}

async fn revoke(node: &Node, host: &str) -> Result<(), Error> {
    let uuid = match resolve::member(&node.view().state, node.uuid(), node.options.listen, host).await {
        Some(uuid) if uuid == node.uuid() => Err(Error::new(ErrorKind::Invalid, format!("{host} is this node."))),
        Some(uuid) => Ok(uuid),
        None => Err(refusal_error(&Refusal::NotAMember(host.to_owned()))),
    }?;
    let Ok(_permit) = node.membership.try_acquire() else {
        return Err(Error::new(ErrorKind::Conflict, "Another member is being taken in or out just now. Try again."));
    };
    let command = Command::ChangeAccess(AccessChange::RevokeMember { uuid });
    check(&node.view().state, &command).map_err(|refusal| refusal_error(&refusal))?;
    // Of two voters, this one has every committed entry, and could agree to nothing without the other.
    let voters = node.voters();
    if voters.len() == 2 && voters.contains(&uuid) && voters.contains(&node.uuid()) {
        node.recover().await?;
    }
    // A recovery has detached a member without bricks.
    if node.view().state.members.contains_key(&uuid) {
        node.write(command).await?;
    }
    Ok(())
}

/// Waits until the detached node has no vote, so that no majority depends on it.
async fn leave_consensus(node: &Node, uuid: Uuid) {
    let left = async {
        while node.voters().contains(&uuid) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    if tokio::time::timeout(JOIN_TIMEOUT, left).await.is_err() {
        tracing::warn!(%uuid, "the detached node still has a vote");
    }
}

async fn recover(node: &Arc<Node>, request: &Recover) -> Result<(), Error> {
    if !request.confirmed {
        return Err(Error::new(
            ErrorKind::Invalid,
            "Recovering makes this node the whole pool. It must be confirmed that the other members will not come back \
             as they are.",
        ));
    }
    let Ok(_permit) = node.membership.try_acquire() else {
        return Err(Error::new(ErrorKind::Conflict, "Another member is being taken in or out just now. Try again."));
    };
    if node.freshness().quorum {
        return Err(Error::new(ErrorKind::Conflict, "The pool has a quorum; there is nothing to recover."));
    }
    node.recover().await
}
