//! What members ask each other while one of them carries out an operation of the API.

use mortar_api::heal::{NodeProgress, SubvolumeCrawls};
use mortar_api::volume::Process;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::bricks::{BrickDirectory, UndoRecord};
use crate::members::peers::messages::internal_operation;
use crate::supervisor::Missing;

/// Checks, makes, undoes or marks the directories of bricks on the asked node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Prepare {
    pub volume_id: Uuid,
    pub bricks: Vec<BrickDirectory>,
    pub force: bool,
    pub step: Step,
    /// The bricks belong to the volume already and come back.
    #[serde(default)]
    pub returning: bool,
    /// The bricks join replica sets whose other bricks have the data, so their own contents are not used.
    #[serde(default)]
    pub joining: bool,
}
internal_operation!(Prepare, "internal/bricks" -> Vec<UndoRecord>);

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Step {
    Check,
    Make,
    /// Undoes `Make`. `before` is the reply of `Make`, one entry per brick.
    Undo {
        before: Vec<UndoRecord>,
    },
    /// The bricks' replica sets go on without them. Older members refuse this step.
    Leave,
}

/// Can the asked node's bricks of the volume be started?
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StartCheck {
    pub volume: String,
    /// Start waiting bricks even if their contents are outdated.
    #[serde(default)]
    pub force: bool,
}
internal_operation!(StartCheck, "internal/start-check" -> ());

/// Waits until the asked node has applied an entry and its processes follow. Answers bricks that do not run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Settle {
    pub index: u64,
    pub volume: String,
    /// Restart bricks that were stopped on purpose.
    #[serde(default)]
    pub revive: bool,
    /// The paths of the node's bricks that the change has removed. Their processes must have ended.
    #[serde(default)]
    pub removed: Vec<String>,
}
internal_operation!(Settle, "internal/settle" -> Vec<Missing>);

/// The asked node's processes of a volume.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LocalStatus {
    pub volume: String,
    pub detail: bool,
    pub clients: bool,
}
internal_operation!(LocalStatus, "internal/status" -> Vec<Process>);

/// Starts a heal by the asked node's heald.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LocalHeal {
    pub volume: String,
    pub full: bool,
}
internal_operation!(LocalHeal, "internal/heal" -> ());

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LocalProgress {
    pub volume: String,
}
internal_operation!(LocalProgress, "internal/progress" -> NodeProgress);

/// How far the asked node's part of the volume's job is; `None` when it knows nothing of it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LocalRebalance {
    pub volume: String,
    pub task: Uuid,
}
internal_operation!(LocalRebalance, "internal/rebalance" -> Option<mortar_api::rebalance::Progress>);

/// The last sweeps of this node's heald for the volume, by brick.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LocalCrawls {
    pub volume: String,
}
internal_operation!(LocalCrawls, "internal/crawls" -> Vec<SubvolumeCrawls>);

/// The asked node's bricks at these paths begin new logs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RotateLocalLogs {
    pub paths: Vec<String>,
}
internal_operation!(RotateLocalLogs, "internal/rotate-logs" -> ());

/// Asks the leader to remove a member from the consensus: the member has lost its log and will join again.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ForgetVoter {
    pub(super) uuid: Uuid,
}
internal_operation!(ForgetVoter, "internal/forget-voter" -> ());

/// Tells a node that it is no longer a member. It then forms a pool of its own.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Released {}
internal_operation!(Released, "internal/released" -> ());
