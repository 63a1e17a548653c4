//! A volume's growth in the pool's configuration: the steps that [`crate::growth`] has planned, and how far they are.

use mortar_api::growth::{GrowthState, GrowthStep};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::change::{self, StartTask, Steer};
use super::refusal::Refusal;
use super::v1::{NewBrick, PoolConfig, TaskMode, Volume, VolumeLayout, VolumeState};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Growth {
    pub id: Uuid,
    pub state: GrowthState,
    pub steps: Vec<GrowthStep<NewBrick>>,
    /// How many steps are done.
    pub done: usize,
    /// The layout that the steps were planned for.
    pub layout: VolumeLayout,
    /// Its bricks may lie on root file systems.
    pub force: bool,
    /// The indexes of the steps that another change of the bricks has overtaken.
    pub left_out: Vec<usize>,
    /// The rebalances that its last step has started.
    pub jobs: Vec<Uuid>,
}

impl Growth {
    pub fn new(id: Uuid, steps: Vec<GrowthStep<NewBrick>>, layout: VolumeLayout, force: bool) -> Self {
        Self {
            id,
            state: GrowthState::InProgress,
            steps,
            done: 0,
            layout,
            force,
            left_out: Vec::new(),
            jobs: Vec::new(),
        }
    }

    /// Whether the volume's job is the growth's.
    pub const fn has_job(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Whether it has yet to make a brick on the member.
    pub(super) fn needs(&self, node: Uuid) -> bool {
        self.steps.iter().skip(self.done).flat_map(GrowthStep::new_bricks).any(|brick| brick.node == Some(node))
    }

    /// `None` after the end.
    pub fn current_step(&self) -> Option<&GrowthStep<NewBrick>> {
        self.steps.get(self.done).filter(|_| !self.state.is_final())
    }
}

impl Volume {
    /// The growth that is in progress or paused.
    pub fn growth_under_way(&self) -> Option<&Growth> {
        self.growth.as_ref().filter(|growth| !growth.state.is_final())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "change")]
pub enum GrowthChange {
    Begin {
        growth: Growth,
    },
    /// The step with this index is over.
    Advance {
        id: Uuid,
        step: usize,
        is_left_out: bool,
    },
    StartJob {
        id: Uuid,
        task: Uuid,
    },
    /// Also steers the growth's job.
    Steer {
        what: Steer,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum GrowthRefusal {
    #[error("Volume {0} is growing already. See 'mortar volume grow {0} status'.")]
    UnderWay(String),
    #[error("Volume {0} is not growing. Begin with 'mortar volume grow {0} HOST:/DIR'.")]
    Missing(String),
    #[error(
        "Files of volume {0} are being moved. Wait for the end of the rebalance, or commit or stop the removal of bricks."
    )]
    Busy(String),
    #[error("A dispersed volume cannot grow by single disks. Add a whole set with 'volume add-brick'.")]
    Dispersed,
    #[error("Volume {0} is growing onto that host. First run 'mortar volume grow {0} stop'.")]
    NeedsHost(String),
    #[error("The growth of volume {0} has changed meanwhile.")]
    Overtaken(String),
}

/// # Errors
/// Why the volume cannot begin to grow.
pub fn check_begin(volume: &Volume) -> Result<(), Refusal> {
    let name = volume.name.clone();
    match volume.layout {
        VolumeLayout::Disperse { .. } => Err(GrowthRefusal::Dispersed.into()),
        _ if volume.state != VolumeState::Started => Err(Refusal::NotStarted(name)),
        _ if volume.growth_under_way().is_some() => Err(GrowthRefusal::UnderWay(name).into()),
        _ if volume.task_in_progress().is_some() || volume.is_removing() => Err(GrowthRefusal::Busy(name).into()),
        _ => Ok(()),
    }
}

/// The volume as it will be. Its `version` stays, because no volfile changes.
pub(super) fn apply(state: &PoolConfig, name: &str, change: GrowthChange) -> Result<Volume, Refusal> {
    let volume = state.volumes.get(name).ok_or_else(|| Refusal::NoSuchVolume(name.to_owned()))?;
    let under_way = || volume.growth_under_way().cloned().ok_or_else(|| GrowthRefusal::Missing(name.to_owned()));
    let overtaken = || Err(GrowthRefusal::Overtaken(name.to_owned()).into());
    let (growth, changed) = match change {
        GrowthChange::Begin { growth } => check_begin(volume).map(|()| (growth, None))?,
        GrowthChange::Advance { id, step, is_left_out } => {
            let mut growth = under_way()?;
            if (growth.id, growth.done) != (id, step) {
                return overtaken();
            }
            growth.left_out.extend(is_left_out.then_some(step));
            let state = if step + 1 == growth.steps.len() { GrowthState::Completed } else { growth.state };
            (Growth { done: step + 1, state, ..growth }, None)
        }
        GrowthChange::StartJob { id, task } => {
            let mut growth = under_way()?;
            if growth.id != id || growth.state != GrowthState::InProgress {
                return overtaken();
            }
            // Sets that share a disk are equally full, and without force no file would move between them.
            let start = StartTask { volume: name.to_owned(), task, mode: TaskMode::Force, path: None, dry_run: false };
            growth.jobs.push(task);
            (growth, Some(change::start_task(state, &start)?))
        }
        GrowthChange::Steer { what } => {
            let growth = under_way()?;
            let steered =
                if growth.has_job() && !volume.is_removing() { change::steer(state, name, what).ok() } else { None };
            let state = match what {
                Steer::Pause => GrowthState::Paused,
                Steer::Resume => GrowthState::InProgress,
                Steer::Stop => GrowthState::Stopped,
            };
            (Growth { state, ..growth }, steered.flatten())
        }
    };
    Ok(Volume { growth: Some(growth), ..changed.unwrap_or_else(|| volume.clone()) })
}
