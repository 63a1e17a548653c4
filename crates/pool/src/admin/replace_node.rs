//! A new machine in the place of a member that is lost for good.
//!
//! The new machine is a new member. The lost member's bricks are made on it one by one and filled from the other
//! replicas; then the lost member leaves the pool. An interrupted command can be run again.

use std::sync::Arc;

use axum::Router;
use mortar_api::pool::{ReplaceNode, ReplacedNode};
use mortar_api::volume::BrickRef;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::change::ReplaceBrick;
use mortar_logic::pool::{Brick, Command, NewBrick, PoolConfig, Volume, VolumeState, apply};
use uuid::Uuid;

use super::brick_placement::{BrickSetup, change_error};
use super::departure::Departure;
use super::routing::route;
use super::volume_locks::{self, Scope};
use super::{bricks, peer};
use crate::members::node::Node;
use crate::mortard::Mortard;

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    route(router, |mortard, request: ReplaceNode| async move { replace(&mortard, &request).await })
}

async fn replace(mortard: &Arc<Mortard>, request: &ReplaceNode) -> Result<ReplacedNode, Error> {
    let node = &mortard.node;
    let view = node.view();
    let lost = lost(node, &view.state, &request.host)?;
    let host = request.with.as_ref().unwrap_or(&request.host);
    all_have_copies(&view.state, lost)?;
    for volume in view.state.volumes.values() {
        let own = volume.bricks.iter().filter(|brick| brick.node == lost);
        let bricks: Vec<NewBrick> = own.map(Brick::named).collect();
        Departure { volume, bricks: &bricks, accept_loss: request.accept_loss }.check_copies(node).await?;
    }
    // An interrupted attempt may have added the new member already.
    let new = match named(&view.state, host).find(|uuid| *uuid != lost) {
        Some(new) => new,
        None => {
            peer::take_in(node, host).await?;
            let view = node.view();
            named(&view.state, host)
                .find(|uuid| *uuid != lost)
                .ok_or_else(|| Error::internal(format!("{host} was taken into the pool and is not in its list")))?
        }
    };
    let moves: Vec<ReplaceBrick> = of_node(&view.state, lost)
        .map(|(volume, path)| ReplaceBrick {
            volume: volume.name.clone(),
            from: NewBrick { host: request.host.clone(), node: Some(lost), path: path.clone() },
            to: NewBrick { host: host.clone(), node: Some(new), path },
            force: request.force,
        })
        .collect();
    all_can_move(node, &moves).await?;
    let mut answer = ReplacedNode { bricks: Vec::new(), warnings: Vec::new() };
    for step in moves {
        let to = BrickRef { host: step.to.host.clone(), path: step.to.path.clone() };
        let scope = Scope::of(&step.volume, [&to]);
        let exchange = bricks::exchange_for(Arc::clone(mortard), step, request.accept_loss);
        answer.warnings.extend(volume_locks::hold(Arc::clone(node), scope, Box::pin(exchange)).await?.warnings);
        answer.bricks.push(to);
    }
    node.write(Command::RemoveMember { uuid: lost }).await?;
    Ok(answer)
}

/// Checks, before the first brick moves, that the configuration and the new host's directories allow every move.
async fn all_can_move(node: &Node, moves: &[ReplaceBrick]) -> Result<(), Error> {
    let view = node.view();
    let mut planned = view.state.clone();
    for step in moves {
        apply(&mut planned, Command::ReplaceBrick(step.clone()))
            .map_err(|refusal| change_error(node, &view.state, std::slice::from_ref(&step.to), &refusal))?;
    }
    for step in moves {
        let volume = Node::find_volume(&view.state, &step.volume)?;
        let setup = BrickSetup::of(&view.state, volume.id, step.force, std::slice::from_ref(&step.to));
        setup.joining(volume.layout.heals()).check(node, &view.state).await?;
    }
    Ok(())
}

fn named<'a>(state: &'a PoolConfig, host: &'a str) -> impl Iterator<Item = Uuid> + 'a {
    state.members.values().filter(move |member| member.is_named(host)).map(|member| member.uuid)
}

/// The member of that name that does not answer.
fn lost(node: &Node, state: &PoolConfig, host: &str) -> Result<Uuid, Error> {
    let mut members = named(state, host).peekable();
    if members.peek().is_none() {
        return Err(Error::new(ErrorKind::NotFound, format!("{host} is not part of cluster")));
    }
    if !node.freshness().quorum {
        return Err(node.no_quorum());
    }
    members.find(|uuid| !node.peers.is_connected(*uuid)).ok_or_else(|| {
        let advice = format!("{host} answers. Only a member that is lost can be replaced; move the bricks of others by 'volume replace-brick'.");
        Error::new(ErrorKind::Conflict, advice)
    })
}

fn of_node(state: &PoolConfig, node: Uuid) -> impl Iterator<Item = (&Volume, String)> {
    let bricks = state.volumes.values().flat_map(|volume| volume.bricks.iter().map(move |brick| (volume, brick)));
    bricks.filter(move |(_, brick)| brick.node == node).map(|(volume, brick)| (volume, brick.path.clone()))
}

/// Checks, before any change, that each brick of the lost member can be filled from other bricks.
fn all_have_copies(state: &PoolConfig, lost: Uuid) -> Result<(), Error> {
    for (volume, path) in of_node(state, lost) {
        let name = &volume.name;
        let why = match (volume.layout.heals(), volume.state) {
            (true, VolumeState::Started) => continue,
            (true, _) => format!("Volume {name} is not started. Start it first, so that its bricks can be filled."),
            (false, _) => format!(
                "Volume {name} has no second copy of the files on {path}. Take the brick out of it first ('volume remove-brick … force'), or restore the volume from a backup."
            ),
        };
        return Err(Error::new(ErrorKind::Conflict, why));
    }
    Ok(())
}
