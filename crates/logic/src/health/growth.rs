//! What a volume's growth does next, or waits for (ADR 37).
//!
//! How far a step has come is read from the volume's bricks, so a new leader goes on where the last one was stopped.

use mortar_api::growth::{GrowthState, GrowthStep};
use mortar_api::rebalance::{RebalanceReport, SkipReason};
use mortar_api::status::{Finding, HealSummary};
use mortar_api::volume::BrickRef;

use super::{Observation, at, faults, finding, overview, remedy, snapshots};
use crate::pool::growth::Growth;
use crate::pool::{NewBrick, TaskState, Volume, VolumeState};

/// The most rebalances of one growth.
const JOBS_MAX: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GrowthAction<'a> {
    Replace {
        from: &'a NewBrick,
        to: &'a NewBrick,
    },
    /// Removes the files of `old`, whose place `new` has taken. That ends the step.
    Erase {
        old: &'a NewBrick,
        new: &'a NewBrick,
    },
    Add(Vec<&'a NewBrick>),
    StartJob,
    /// The job has completed. It is started again if that is [`worth_repeating`], and otherwise the step is done.
    EndJob,
    /// The step is done.
    Advance,
    /// The step no longer applies.
    LeaveOut,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    #[error("it is paused")]
    Paused,
    #[error("the pool is in maintenance")]
    Maintenance,
    #[error("the pool has no majority")]
    NoQuorum,
    #[error("the volume is stopped")]
    VolumeStopped,
    #[error("the volume's number of copies has changed; stop the growth, and begin a new one")]
    OtherLayout,
    #[error("another job moves the volume's files")]
    OtherJob,
    #[error("brick {0} is down, or its disk fails")]
    BrickDown(BrickRef),
    #[error("{0} does not answer")]
    HostAway(String),
    #[error("its rebalance has not completed; run 'mortar volume rebalance {0} start force'")]
    JobEnded(String),
    #[error("the step has failed, and is tried again. {0}")]
    Failed(String),
    #[error("a new brick is starting")]
    Starting,
    #[error("bricks are being healed")]
    Healing,
    #[error("files are being moved")]
    Rebalancing,
}

/// `None` if the volume is not growing.
pub fn next<'a>(observed: &Observation<'_>, volume: &'a Volume) -> Option<Result<GrowthAction<'a>, Wait>> {
    let growth = volume.growth_under_way()?;
    Some(action(observed, volume, growth, growth.current_step()?))
}

fn action<'a>(
    observed: &Observation<'_>,
    volume: &Volume,
    growth: &Growth,
    step: &'a GrowthStep<NewBrick>,
) -> Result<GrowthAction<'a>, Wait> {
    let obstacles = [
        (growth.state == GrowthState::Paused, Wait::Paused),
        (observed.state.spares.is_in_maintenance && !growth.has_job(), Wait::Maintenance),
        (!observed.has_quorum, Wait::NoQuorum),
        (volume.state != VolumeState::Started, Wait::VolumeStopped),
        (volume.layout != growth.layout && !growth.has_job(), Wait::OtherLayout),
        (volume.is_removing() || volume.task_in_progress().is_some() && !growth.has_job(), Wait::OtherJob),
    ];
    obstacles.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, wait)| Err(wait))?;
    let action = match step {
        GrowthStep::Move { from, to } => match (volume.place_of(from), volume.place_of(to)) {
            (Some(place), None) => {
                // A spare may have brought the set to the new host meanwhile.
                let mut others = volume.set_of(place).filter(|other| *other != place);
                match others.any(|other| Some(volume.bricks[other].node) == to.node) {
                    true => return Ok(GrowthAction::LeaveOut),
                    false => GrowthAction::Replace { from, to },
                }
            }
            (None, Some(_)) => GrowthAction::Erase { old: from, new: to },
            _ => return Ok(GrowthAction::LeaveOut),
        },
        GrowthStep::Add { .. } => match step.new_bricks() {
            bricks if bricks.iter().any(|brick| volume.place_of(brick).is_some()) => return Ok(GrowthAction::Advance),
            bricks => GrowthAction::Add(bricks),
        },
        GrowthStep::Rebalance if growth.has_job() => {
            return match volume.task.as_ref().map(|task| task.state) {
                Some(TaskState::InProgress) => Err(Wait::Rebalancing),
                Some(TaskState::Stopped | TaskState::Failed) => Err(Wait::JobEnded(volume.name.clone())),
                Some(TaskState::Completed) | None => Ok(GrowthAction::EndJob),
            };
        }
        GrowthStep::Rebalance => GrowthAction::StartJob,
    };
    check_whole(observed, volume)?;
    match step.new_bricks().into_iter().find(|brick| brick.node.and_then(|node| observed.report(node)).is_none()) {
        Some(brick) => Err(Wait::HostAway(brick.host.clone())),
        None => Ok(action),
    }
}

/// Whether another rebalance may move what the last one has left: files that failed, or whose target was still full.
pub fn worth_repeating(growth: &Growth, last: &RebalanceReport) -> bool {
    let parts = || last.nodes.iter().map(|node| &node.progress);
    let has_left_some =
        parts().any(|part| part.failures > 0 || part.skipped_by_reason.contains_key(&SkipReason::NoSpace));
    has_left_some && parts().any(|part| part.files > 0) && growth.jobs.len() < JOBS_MAX
}

/// A step begins only while the volume has all its copies.
fn check_whole(observed: &Observation<'_>, volume: &Volume) -> Result<(), Wait> {
    let mut passing = None;
    for (index, brick) in volume.bricks.iter().enumerate() {
        let is_unseen = observed.report(brick.node).is_some() && observed.brick_report(volume, brick).is_none();
        match observed.sound(volume, brick) {
            None if brick.is_being_replaced || is_unseen && !brick.reset => passing = Some(Wait::Starting),
            None => return Err(Wait::BrickDown(at(brick))),
            Some(report) => {
                let has_past = brick.arbiter || snapshots::holds_all(observed, volume, index);
                if volume.layout.heals() && (!report.is_whole || report.accuses || !has_past) {
                    passing = Some(Wait::Healing);
                }
            }
        }
    }
    passing.map_or(Ok(()), Err)
}

/// What the growth waits for, also after a step has failed.
pub fn waits(observed: &Observation<'_>, volume: &Volume) -> Option<Wait> {
    let failure = || observed.leader_reports().find_map(|report| report.failed_steps.get(&volume.name)).cloned();
    next(observed, volume)?.err().or_else(|| failure().map(Wait::Failed))
}

/// The heal that the growth waits for.
pub fn heal(observed: &Observation<'_>, volume: &Volume) -> Option<HealSummary> {
    overview::heal(observed, volume).filter(|_| waits(observed, volume) == Some(Wait::Healing))
}

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    let of = |volume: &Volume| {
        let (wait, name) = (waits(observed, volume)?, &volume.name);
        // A job that is paused or has failed has a finding of its own.
        let job_tells = volume.task.as_ref().is_some_and(|task| task.paused || task.state == TaskState::Failed);
        let verb = match wait {
            Wait::Starting | Wait::Healing | Wait::Rebalancing => return None,
            _ if job_tells && volume.growth.as_ref()?.has_job() && wait != Wait::Paused => return None,
            Wait::Paused => "resume",
            _ => "status",
        };
        Some(Finding {
            volume: Some(name.clone()),
            effect: Some("The volume does not use all of its new disks yet".to_owned()),
            remedies: vec![remedy(&["mortar", "volume", "grow", name, verb], "")],
            ..finding(&faults::GROWTH_WAITS, name, format!("The growth of volume {name} waits: {wait}"))
        })
    };
    observed.started().filter_map(of).collect()
}

#[cfg(test)]
mod tests {
    use mortar_api::status::Trouble;
    use uuid::Uuid;

    use super::super::fixture::Pool;
    use super::*;
    use crate::pool::change::{ReplaceBrick, Steer};
    use crate::pool::growth::GrowthChange;
    use crate::pool::{Command, VolumeLayout};

    fn brick(node: u128) -> NewBrick {
        NewBrick { host: format!("gfs{node}"), node: Some(Uuid::from_u128(node)), path: "/srv/gfs/brick".to_owned() }
    }

    fn changed(pool: Pool, change: GrowthChange) -> Pool {
        pool.after(Command::ChangeGrowth { volume: "imap0".to_owned(), change })
    }

    fn replaced(pool: Pool, from: u128, to: NewBrick) -> Pool {
        pool.after(Command::ReplaceBrick(ReplaceBrick {
            volume: "imap0".to_owned(),
            from: brick(from),
            to,
            force: false,
        }))
    }

    /// The brick of gfs3 is to move to gfs4.
    fn moving() -> Pool {
        let (steps, layout) = (
            vec![GrowthStep::Move { from: brick(3), to: brick(4) }],
            VolumeLayout::Replicate { replica: 3, arbiter: 0 },
        );
        let growth = Growth::new(Uuid::nil(), steps, layout, false);
        changed(Pool::replica_3().guarded().spare_on(4), GrowthChange::Begin { growth })
    }

    fn assert_next(pool: &Pool, expected: Result<GrowthAction<'_>, Wait>) {
        let observed = pool.observed();
        assert_eq!(next(&observed, &observed.state.volumes["imap0"]), Some(expected));
    }

    #[test]
    fn a_brick_moves_only_while_the_volume_has_all_its_copies() {
        assert_next(&moving(), Ok(GrowthAction::Replace { from: &brick(3), to: &brick(4) }));
        assert_eq!(moving().found(), [""; 0]);
        assert_next(&moving().told(1, |it| it.bricks[0].accuses = true), Err(Wait::Healing));
        assert_next(&moving().without(2, Trouble::Silent), Err(Wait::BrickDown(brick(2).at())));
        assert_next(&moving().without(4, Trouble::Silent), Err(Wait::HostAway("gfs4".to_owned())));
        assert_eq!(changed(moving(), GrowthChange::Steer { what: Steer::Pause }).found(), ["growth-waits imap0"]);
    }

    #[test]
    fn old_files_go_only_when_the_growths_own_brick_is_filled() {
        let moved = replaced(moving(), 3, brick(4));
        assert_next(&moved, Err(Wait::Starting));
        let report = moved.observed().nodes[&Uuid::from_u128(1)].report.clone().unwrap().bricks;
        let filled = moved.told(4, |it| it.bricks = report);
        assert_next(&filled, Ok(GrowthAction::Erase { old: &brick(3), new: &brick(4) }));
        assert_next(&filled.told(4, |it| it.bricks[0].is_whole = false), Err(Wait::Healing));
        let in_spare = NewBrick { path: "/spare/bricks/imap0.0".to_owned(), ..brick(4) };
        assert_next(&replaced(moving(), 3, in_spare.clone()), Ok(GrowthAction::LeaveOut));
        assert_next(&replaced(moving(), 2, in_spare), Ok(GrowthAction::LeaveOut));
    }
}
