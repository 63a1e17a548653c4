//! The daemon's part in a switch: it lets a host of GlusterFS in, and gives up its own vote.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use mortar_api::pool::Leave;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::Member;

use super::peer::forget_voter;
use super::routing::{Caller, guarded, route};
use crate::members::node::Node;
use crate::members::resolve;
use crate::mortard::Mortard;
use crate::switch::knock::{Invitation, Knock, KnockAnswer, ROOT_PORTS_END, Speaker};

pub(super) fn local_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    route(router, |mortard, _: Leave| async move {
        super::bitrot::disable_unasked(&mortard.node).await?;
        mortard.node.leave().await
    })
}

pub(super) fn internal_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let anybody = |_: &Node, _| true;
    guarded(router, anybody, |mortard, caller, knock: Knock| async move { answer(&mortard.node, caller, &knock).await })
}

async fn answer(node: &Node, caller: Caller, knock: &Knock) -> Result<KnockAnswer, Error> {
    if node.is_fresh() {
        return Ok(KnockAnswer::NoPool);
    }
    let view = node.view();
    if view.state.members.is_empty() {
        return Err(Error::new(ErrorKind::NoQuorum, "It has not got the pool's configuration yet."));
    }
    let refused = |why: &str| Err(Error::new(ErrorKind::Invalid, why));
    let member = view.state.members.get(&knock.node).filter(|member| member.is_left_to_glusterfs());
    let Some(member) = member else {
        return refused("Its pool does not count this host as one of GlusterFS.");
    };
    if !matches!(caller, Caller::Stranger { address } if is_root_of(member, address).await) {
        return refused("The request did not come from root at an address that the pool knows this host by.");
    }
    if !knock.is_proved(Speaker::Host, &knock.proofs, &view.state.volumes) {
        return refused("This host knows the password of none of the pool's volumes.");
    }
    if !node.freshness().quorum {
        return Err(node.no_quorum());
    }
    if knock.enters {
        // The host comes with an empty log, also if it has had the log before.
        forget_voter(node, knock.node).await?;
        tracing::info!(host = member.hostname, "a host of GlusterFS is being adopted");
    }
    let identity = node.identity();
    Ok(KnockAnswer::Invited(Box::new(Invitation {
        pool_id: identity.pool_id,
        authority: knock.enters.then_some(identity.authority),
        proofs: knock.prove(Speaker::Pool, &view.state.volumes),
        state: view.state.clone(),
    })))
}

/// Whether a connection comes from the member's host, and from a port that only root can have.
async fn is_root_of(member: &Member, from: SocketAddr) -> bool {
    for name in member.names() {
        if resolve::addresses(name).await.contains(&from.ip().to_canonical()) {
            return from.port() < ROOT_PORTS_END;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mortar_logic::pool::{Command, NewBrick, NewVolume, Volume, VolumeLayout};
    use uuid::Uuid;

    use super::*;
    use crate::fixture;

    #[tokio::test]
    async fn only_root_of_an_awaited_host_who_knows_a_password_gets_the_key() {
        let (_dir, mortard) = fixture::mortard().await;
        let node = &mortard.node;
        let bricks = vec![NewBrick { host: "own".to_owned(), node: Some(node.uuid()), path: "/b".to_owned() }];
        let [id, username, password] = [7, 8, 9].map(Uuid::from_u128);
        let (name, layout) = ("v".to_owned(), VolumeLayout::Distribute);
        let volume = NewVolume { name, id, layout, bricks, force: true, username, password, created_ms: 0 };
        node.write(Command::CreateVolume(volume)).await.expect("creates");
        for (number, peer_port) in [(1, Member::NO_PEER_PORT), (2, 1)] {
            let member = Member { hostname: "127.0.0.9".to_owned(), peer_port, ..fixture::member(number) };
            node.write(Command::AddMember { member }).await.expect("adds");
        }
        let volumes = node.view().state.volumes.clone();
        let guessed = BTreeMap::from([("v".to_owned(), Volume { password: id, ..volumes["v"].clone() })]);
        let gets_key = async |number, from: &str, volumes: &BTreeMap<String, Volume>, enters| {
            let caller = Caller::Stranger { address: from.parse().expect("an address") };
            let answered = answer(node, caller, &Knock::new(Uuid::from_u128(number), volumes, enters)).await;
            answered.ok().map(|answer| matches!(answer, KnockAnswer::Invited(it) if it.authority.is_some()))
        };
        assert_eq!(gets_key(1, "127.0.0.9:1023", &volumes, true).await, Some(true));
        assert_eq!(gets_key(1, "127.0.0.9:1023", &volumes, false).await, Some(false), "a check needs no key");
        assert_eq!(gets_key(1, "127.0.0.9:1024", &volumes, true).await, None, "any user has that port");
        assert_eq!(gets_key(1, "127.0.0.8:1023", &volumes, true).await, None, "another host");
        assert_eq!(gets_key(1, "127.0.0.9:1023", &guessed, true).await, None, "another password");
        assert_eq!(gets_key(2, "127.0.0.9:1023", &volumes, true).await, None, "that member runs Mortar");
        assert_eq!(gets_key(3, "127.0.0.9:1023", &volumes, true).await, None, "no member");
    }
}
