//! Adding, removing, replacing and resetting the bricks of an existing volume.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::operation;
use crate::rebalance::RebalanceReport;
use crate::volume::{BrickRef, Changed};

/// `volume add-brick`: more subvolumes, or, with a higher `replica`, more bricks in each.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Add {
    pub volume: String,
    /// With a new replica count: one portion for each replica set, in the sets' order.
    pub bricks: Vec<BrickRef>,
    /// Bricks per replica set afterwards; `None`: unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<u32>,
    /// Arbiters per replica set afterwards (0 or 1). The arbiter is the last brick of its set.
    #[serde(default)]
    pub arbiter: u32,
    /// Skips the same checks as `force` of `volume create`.
    #[serde(default)]
    pub force: bool,
}
operation!(Add, "volume/add-brick" -> Changed);

/// `volume remove-brick … start`: moves all files off these bricks while the volume stays in use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveStart {
    pub volume: String,
    pub bricks: Vec<BrickRef>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<u32>,
}
operation!(RemoveStart, "volume/remove-brick/start" -> Removal);

/// `volume remove-brick … status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveStatus {
    pub volume: String,
    pub bricks: Vec<BrickRef>,
}
operation!(RemoveStatus, "volume/remove-brick/status" -> RebalanceReport);

/// `volume remove-brick … stop`: the bricks stay. What has moved already stays where it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveStop {
    pub volume: String,
    pub bricks: Vec<BrickRef>,
}
operation!(RemoveStop, "volume/remove-brick/stop" -> RebalanceReport);

/// `volume remove-brick … commit` and `… force`: the bricks leave the volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveCommit {
    pub volume: String,
    pub bricks: Vec<BrickRef>,
    /// Bricks per set afterwards, when the sets shrink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<u32>,
    /// Remove the bricks even if files have not all been moved off them.
    pub force: bool,
    /// Go on even if the bricks that stay lack changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
}
operation!(RemoveCommit, "volume/remove-brick/commit" -> Removal);

/// The reply to starting or committing a removal of bricks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// The id of the task that empties the bricks; `None` if no task was started.
    pub task: Option<Uuid>,
    /// Something the admin should know although it worked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// `volume replace-brick … commit force`: another brick takes the place; heal fills it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replace {
    pub volume: String,
    pub from: BrickRef,
    pub to: BrickRef,
    #[serde(default)]
    pub force: bool,
    /// Go on even if the bricks that stay lack changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
}
operation!(Replace, "volume/replace-brick" -> Changed);

/// `volume reset-brick … start`: the brick is taken out of service, for instance to exchange its disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetStart {
    pub volume: String,
    pub brick: BrickRef,
    /// Go on even if the bricks that stay lack changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
}
operation!(ResetStart, "volume/reset-brick/start" -> Changed);

/// `volume reset-brick … stop`: the brick returns with its contents, as after an outage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetStop {
    pub volume: String,
    pub brick: BrickRef,
}
operation!(ResetStop, "volume/reset-brick/stop" -> Changed);

/// `volume reset-brick … commit [force]`: the brick returns at its old path, empty or with its data; heal fills it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetCommit {
    pub volume: String,
    pub from: BrickRef,
    pub to: BrickRef,
    /// Accept a directory that is a brick already.
    pub force: bool,
    /// Go on even if the bricks that stay lack changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
}
operation!(ResetCommit, "volume/reset-brick/commit" -> Changed);
