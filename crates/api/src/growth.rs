//! The growth of a volume onto new disks, which need not make a whole replica set.

use serde::{Deserialize, Serialize};

use crate::operation;
use crate::rebalance::RebalanceReport;
use crate::status::HealSummary;
use crate::volume::BrickRef;

/// Plans a growth, and starts it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grow {
    pub volume: String,
    /// A folder on each new disk. The bricks are made in it.
    pub folders: Vec<BrickRef>,
    /// Accept bricks on root file systems.
    #[serde(default)]
    pub force: bool,
    /// Only plan.
    #[serde(default)]
    pub dry_run: bool,
}
operation!(Grow, "volume/grow" -> GrowthPlan);

/// The amounts of data are estimates from how full the disks are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrowthPlan {
    pub steps: Vec<GrowthStep>,
    /// The volume's size, as a mount shows it.
    pub bytes_before: u64,
    pub bytes_after: u64,
    /// All copies together.
    pub bytes_to_write: u64,
    pub disks: Vec<PlannedDisk>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedDisk {
    /// The host and the mount point.
    pub at: BrickRef,
    pub bytes_total: u64,
    pub bricks_before: usize,
    pub bricks_after: usize,
    pub used_before: u64,
    pub used_after: u64,
}

/// `B` names a brick.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "step")]
pub enum GrowthStep<B = BrickRef> {
    /// `to` takes the place of `from`, whose files are removed when `to` is filled.
    Move {
        from: B,
        to: B,
    },
    Add {
        sets: Vec<Vec<B>>,
    },
    Rebalance,
}

impl<B> GrowthStep<B> {
    pub fn map<C>(&self, name: impl Fn(&B) -> C) -> GrowthStep<C> {
        match self {
            Self::Move { from, to } => GrowthStep::Move { from: name(from), to: name(to) },
            Self::Add { sets } => {
                GrowthStep::Add { sets: sets.iter().map(|set| set.iter().map(&name).collect()).collect() }
            }
            Self::Rebalance => GrowthStep::Rebalance,
        }
    }

    /// The bricks that the step makes.
    pub fn new_bricks(&self) -> Vec<&B> {
        match self {
            Self::Move { to, .. } => vec![to],
            Self::Add { sets } => sets.iter().flatten().collect(),
            Self::Rebalance => Vec::new(),
        }
    }
}

/// Asks for the volume's latest growth, after steering it if `control` is given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowGrowth {
    pub volume: String,
    #[serde(default)]
    pub control: Option<crate::rebalance::Control>,
}
operation!(FollowGrowth, "volume/grow/status" -> GrowthReport);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GrowthReport {
    pub state: GrowthState,
    pub steps: Vec<GrowthStep>,
    /// How many of them are over.
    pub done: usize,
    /// The indexes of those that another change of the bricks has overtaken.
    pub left_out: Vec<usize>,
    /// What the current step waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits: Option<String>,
    /// While a brick is being filled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heal: Option<HealSummary>,
    /// Once the rebalance has begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<RebalanceReport>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GrowthState {
    InProgress,
    Paused,
    Stopped,
    Completed,
}

impl GrowthState {
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Stopped | Self::Completed)
    }
}
