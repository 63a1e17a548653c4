//! `replace-brick`, which exchanges a brick, and `reset-brick`, which takes one out of service and back.
//!
//! The brick keeps its number, and with it the changelog xattrs that the other replicas keep for it.

use serde::{Deserialize, Serialize};

use super::refusal::ChangeRefusal;
use super::{is_started, position};
use crate::pool::create::{groups_are_spread, no_brick_overlaps, place};
use crate::pool::refusal::Refusal;
use crate::pool::v1::{Exchange, NewBrick, PoolConfig, Volume, VolumeLayout};

/// `replace-brick … commit force`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceBrick {
    pub volume: String,
    pub from: NewBrick,
    pub to: NewBrick,
    pub force: bool,
}

/// `reset-brick`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reset {
    pub volume: String,
    pub brick: NewBrick,
}

/// The volume and the brick's place in it (`glusterd_brick_op_prerequisites`).
fn found<'a>(state: &'a PoolConfig, name: &str, brick: &NewBrick) -> Result<(&'a Volume, usize), Refusal> {
    let volume = state.volumes.get(name).ok_or_else(|| ChangeRefusal::NoVolumeToReplaceIn(name.to_owned()))?;
    if !is_started(volume) {
        return Err(ChangeRefusal::NotStartedToReplace(name.to_owned()).into());
    }
    if volume.task_in_progress().is_some() {
        return Err(ChangeRefusal::RebalanceInTheWay(name.to_owned()).into());
    }
    let place = position(volume, brick).ok_or_else(|| ChangeRefusal::NoBrickToReplace {
        brick: format!("{}:{}", brick.host, brick.path),
        volume: name.to_owned(),
    })?;
    Ok((volume, place))
}

/// The volume with the new brick.
pub(in crate::pool) fn replace(state: &PoolConfig, request: &ReplaceBrick) -> Result<Volume, Refusal> {
    let (volume, index) = found(state, &request.volume, &request.from)?;
    if volume.layout == VolumeLayout::Distribute {
        return Err(ChangeRefusal::ReplaceInDistribute.into());
    }
    let old = &volume.bricks[index];
    let mut new = place(state, &volume.name, 0, &request.to, old.arbiter)?;
    new.brick_id.clone_from(&old.brick_id);
    new.decommissioned = old.decommissioned;
    no_brick_overlaps(state, std::slice::from_ref(&new))?;
    let mut replaced = volume.clone();
    replaced.bricks[index] = new;
    if !request.force {
        groups_are_spread(volume.layout, &replaced.bricks)?;
    }
    note(&mut replaced, Exchange::ReplaceBrick);
    replaced.version += 1;
    Ok(replaced)
}

/// The volume with the brick out of service.
pub(in crate::pool) fn start_reset(
    state: &PoolConfig,
    request: &Reset,
    is_being_replaced: bool,
) -> Result<Volume, Refusal> {
    let (volume, index) = found(state, &request.volume, &request.brick)?;
    let mut without = volume.clone();
    without.bricks[index].reset = true;
    without.bricks[index].is_being_replaced = is_being_replaced;
    without.version += 1;
    Ok(without)
}

/// The volume with the brick back in service. `to` is as the admin names it now; host names may have changed.
pub(in crate::pool) fn commit_reset(state: &PoolConfig, request: &Reset, to: &NewBrick) -> Result<Volume, Refusal> {
    let (volume, index) = found(state, &request.volume, &request.brick)?;
    let brick = &volume.bricks[index];
    if to.node != Some(brick.node) || to.path != brick.path {
        return Err(ChangeRefusal::ResetElsewhere.into());
    }
    if !brick.reset {
        return Err(ChangeRefusal::ResetNotStarted.into());
    }
    let mut back = volume.clone();
    back.bricks[index].reset = false;
    back.bricks[index].is_being_replaced = false;
    back.bricks[index].host.clone_from(&to.host);
    note(&mut back, Exchange::ResetBrick);
    back.version += 1;
    Ok(back)
}

/// Records in the volume's last job that a brick was exchanged since.
fn note(volume: &mut Volume, exchange: Exchange) {
    if let Some(task) = &mut volume.task {
        task.reset_by = Some(exchange);
    }
}
