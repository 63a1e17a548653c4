//! Fewer bricks: whole sets leave after their files have, or each set loses replicas.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::refusal::ChangeRefusal;
use super::{is_started, position};
use crate::pool::create::is_arbiter;
use crate::pool::refusal::Refusal;
use crate::pool::v1::{NewBrick, PoolConfig, Task, TaskMode, TaskState, Volume, VolumeLayout};

/// `remove-brick … start`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartRemoval {
    pub volume: String,
    pub bricks: Vec<NewBrick>,
    pub replica: Option<u32>,
    pub task: Uuid,
}

/// `remove-brick … commit` and `… force`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    pub volume: String,
    pub bricks: Vec<NewBrick>,
    pub replica: Option<u32>,
    pub force: bool,
}

fn find<'a>(state: &'a PoolConfig, name: &str) -> Result<&'a Volume, Refusal> {
    state.volumes.get(name).ok_or_else(|| Refusal::NoSuchVolume(name.to_owned()))
}

const fn kind_of(layout: VolumeLayout) -> &'static str {
    match layout {
        VolumeLayout::Distribute => "distribute",
        VolumeLayout::Replicate { .. } => "replica",
        VolumeLayout::Disperse { .. } => "disperse",
    }
}

/// The bricks' places in the volume and the replica count afterwards, `None` when it stays
/// (`__glusterd_handle_remove_brick`).
fn selected(volume: &Volume, bricks: &[NewBrick], replica: Option<u32>) -> Result<(Vec<usize>, Option<u32>), Refusal> {
    if bricks.is_empty() {
        return Err(ChangeRefusal::NoBricks.into());
    }
    let reduced = replica_after(volume, bricks.len(), replica)?;
    let group = volume.layout.group();
    if reduced.is_none() && volume.layout != VolumeLayout::Distribute {
        if volume.is_replicate() && volume.subvolumes() == 1 {
            return Err(ChangeRefusal::OnlySet.into());
        }
        if !bricks.len().is_multiple_of(volume.layout.set_len()) {
            let kind = kind_of(volume.layout).to_owned();
            return Err(ChangeRefusal::RemovedCount { bricks: bricks.len(), kind, group }.into());
        }
    }
    let mut places = Vec::new();
    for brick in bricks {
        let named = format!("{}:{}", brick.host, brick.path);
        let Some(place) = position(volume, brick) else {
            return Err(ChangeRefusal::NoSuchBrick { brick: named, volume: volume.name.clone() }.into());
        };
        if places.contains(&place) {
            return Err(ChangeRefusal::NamedTwice(named).into());
        }
        places.push(place);
    }
    even_over_sets(volume, &places, reduced)?;
    arbiters_leave_first(volume, &places, reduced)?;
    Ok((places, reduced))
}

/// `gd_rmbr_validate_replica_count`.
fn replica_after(volume: &Volume, bricks: usize, replica: Option<u32>) -> Result<Option<u32>, Refusal> {
    let Some(wanted) = replica else { return Ok(None) };
    let VolumeLayout::Replicate { replica: present, .. } = volume.layout else {
        return Err(ChangeRefusal::ReplicaOfOther { volume: volume.name.clone(), replica: wanted }.into());
    };
    if wanted > present || wanted == 0 {
        return Err(ChangeRefusal::HigherReplica { volume: volume.name.clone(), wanted, present }.into());
    }
    if wanted == present {
        if !bricks.is_multiple_of(present as usize) {
            return Err(ChangeRefusal::PartOfSet { bricks, group: present }.into());
        }
        return Ok(None);
    }
    let needed = volume.subvolumes() * (present - wanted) as usize;
    if bricks != needed {
        return Err(ChangeRefusal::CountForReduction { needed, from: present, to: wanted }.into());
    }
    Ok(Some(wanted))
}

/// Checks that whole sets leave, or the same number of bricks from each set (`subvol_matcher_verify`).
fn even_over_sets(volume: &Volume, places: &[usize], reduced: Option<u32>) -> Result<(), Refusal> {
    let group = volume.layout.set_len();
    for set in 0..volume.subvolumes() {
        let leaving = places.iter().filter(|place| **place / group == set).count();
        match reduced {
            Some(replica) if leaving != group - replica as usize => {
                return Err(ChangeRefusal::UnevenReduction(volume.layout.group() - replica).into());
            }
            None if leaving % group != 0 => {
                return Err(ChangeRefusal::AcrossSets(kind_of(volume.layout).to_owned()).into());
            }
            _ => {}
        }
    }
    Ok(())
}

/// A set must not be left with an arbiter that outvotes or outlives its data
/// (`glusterd_remove_brick_validate_arbiters`).
fn arbiters_leave_first(volume: &Volume, places: &[usize], reduced: Option<u32>) -> Result<(), Refusal> {
    let arbiters = volume.bricks.iter().filter(|brick| brick.arbiter).count();
    let Some(replica) = reduced.filter(|_| arbiters > 0) else { return Ok(()) };
    let leaving = places.iter().filter(|place| volume.bricks[**place].arbiter).count();
    if leaving == arbiters {
        return Ok(());
    }
    Err(if replica == 1 { ChangeRefusal::ArbiterStays } else { ChangeRefusal::ArbiterFirst }.into())
}

/// The volume with the named bricks decommissioned, and the job that empties them.
pub(in crate::pool) fn start(state: &PoolConfig, request: &StartRemoval) -> Result<Volume, Refusal> {
    let volume = find(state, &request.volume)?;
    let (places, reduced) = selected(volume, &request.bricks, request.replica)?;
    if places.len() == volume.bricks.len() {
        return Err(ChangeRefusal::AllBricks.into());
    }
    if reduced.is_some() {
        return Err(ChangeRefusal::NothingToMigrate.into());
    }
    if !is_started(volume) {
        return Err(ChangeRefusal::NotStartedToRemove(volume.name.clone()).into());
    }
    if volume.is_removing() {
        return Err(ChangeRefusal::EarlierRemoval(volume.name.clone()).into());
    }
    if volume.task_in_progress().is_some() {
        return Err(ChangeRefusal::RebalanceRuns.into());
    }
    let mut leaving = volume.clone();
    for place in &places {
        leaving.bricks[*place].decommissioned = true;
    }
    let owners = places.iter().map(|place| volume.bricks[*place].node);
    leaving.task = Some(Task::new(request.task, TaskMode::Decommission, owners));
    leaving.version += 1;
    Ok(leaving)
}

/// The volume with its removal stopped and no brick decommissioned.
pub(in crate::pool) fn stop(state: &PoolConfig, name: &str, bricks: &[NewBrick]) -> Result<Volume, Refusal> {
    let volume = find(state, name)?;
    let removing = volume.task.as_ref().is_some_and(|task| task.mode == TaskMode::Decommission);
    if !removing || !volume.is_removing() {
        return Err(ChangeRefusal::NoRemoval(name.to_owned()).into());
    }
    for brick in bricks {
        let named = || format!("{}:{}", brick.host, brick.path);
        let place = position(volume, brick);
        let place = place.ok_or_else(|| ChangeRefusal::NoSuchBrick { brick: named(), volume: name.to_owned() })?;
        if !volume.bricks[place].decommissioned {
            return Err(ChangeRefusal::OtherBricks(name.to_owned()).into());
        }
    }
    let mut staying = volume.clone();
    for brick in &mut staying.bricks {
        brick.decommissioned = false;
    }
    if let Some(task) = &mut staying.task {
        task.stop();
    }
    staying.version += 1;
    Ok(staying)
}

/// The volume without the bricks.
pub(in crate::pool) fn commit(state: &PoolConfig, request: &Removal) -> Result<Volume, Refusal> {
    let volume = find(state, &request.volume)?;
    let (places, reduced) = selected(volume, &request.bricks, request.replica)?;
    if places.len() == volume.bricks.len() {
        return Err(ChangeRefusal::AllBricks.into());
    }
    let removing = volume.task.as_ref().is_some_and(|task| task.mode == TaskMode::Decommission);
    if !request.force {
        everything_has_left(volume, request, &places)?;
    } else if volume.task_in_progress().is_some() && !removing {
        return Err(ChangeRefusal::RebalanceRuns.into());
    }
    let mut left = volume.clone();
    let mut place = 0;
    left.bricks.retain(|_| {
        let stays = !places.contains(&place);
        place += 1;
        stays
    });
    left.layout = layout_after(volume, &left, reduced);
    for (index, brick) in left.bricks.iter_mut().enumerate() {
        brick.arbiter = is_arbiter(left.layout, index);
        // A forced removal also ends a pending removal of other bricks.
        brick.decommissioned = false;
    }
    if removing {
        left.task = None;
    }
    if !left.is_replicate() {
        left.put("performance.client-io-threads", "on");
    }
    left.version += 1;
    Ok(left)
}

fn layout_after(volume: &Volume, left: &Volume, reduced: Option<u32>) -> VolumeLayout {
    match (volume.layout, reduced) {
        (VolumeLayout::Replicate { .. }, Some(1)) => VolumeLayout::Distribute,
        (VolumeLayout::Replicate { .. }, Some(replica)) => {
            let arbiter = u32::from(left.bricks.iter().any(|brick| brick.arbiter));
            VolumeLayout::Replicate { replica, arbiter }
        }
        (layout, _) => layout,
    }
}

fn everything_has_left(volume: &Volume, request: &Removal, places: &[usize]) -> Result<(), Refusal> {
    let task = volume.task.as_ref().filter(|task| task.mode == TaskMode::Decommission && volume.is_removing());
    if let Some(task) = task {
        match task.state {
            TaskState::InProgress => return Err(ChangeRefusal::MigrationRuns.into()),
            TaskState::Failed => return Err(ChangeRefusal::MigrationFailed.into()),
            TaskState::Completed if task.nodes.values().any(|part| part.failures > 0 || part.skipped > 0) => {
                return Err(ChangeRefusal::MigrationSkipped.into());
            }
            TaskState::Completed | TaskState::Stopped => {}
        }
    }
    for (place, brick) in places.iter().zip(&request.bricks) {
        if !volume.bricks[*place].decommissioned {
            return Err(ChangeRefusal::NotDecommissioned(format!("{}:{}", brick.host, brick.path)).into());
        }
    }
    if volume.bricks.iter().filter(|brick| brick.decommissioned).count() != places.len() {
        return Err(ChangeRefusal::OtherBricks(volume.name.clone()).into());
    }
    Ok(())
}
