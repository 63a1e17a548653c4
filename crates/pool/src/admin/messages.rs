//! What members ask each other while one of them carries out an operation of the API.

use mortar_api::heal::{NodeProgress, SubvolumeCrawls};
use mortar_api::volume::Process;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::bricks::{Before, Place};
use crate::members::peers::messages::internal_operation;
use crate::supervisor::Missing;

/// Bricks of a volume to be, on the asked node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Prepare {
    pub volume_id: Uuid,
    pub bricks: Vec<Place>,
    pub force: bool,
    pub step: Step,
    /// The bricks belong to the volume already and come back.
    #[serde(default)]
    pub returning: bool,
    /// The bricks come into replica sets whose other bricks have the data: what they hold counts for nothing.
    #[serde(default)]
    pub joining: bool,
}
internal_operation!(Prepare, "internal/bricks" -> Vec<Before>);

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Step {
    Check,
    Make,
    /// What `Make` answered, brick by brick.
    Undo {
        before: Vec<Before>,
    },
}

/// Can the asked node's bricks of the volume be started?
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StartCheck {
    pub volume: String,
    /// Bricks start as they are, however old.
    #[serde(default)]
    pub force: bool,
}
internal_operation!(StartCheck, "internal/start-check" -> ());

/// Waits until the asked node has applied an entry and its processes follow. Answers bricks that do not run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Settle {
    pub index: u64,
    pub volume: String,
    /// Bricks that were ended on purpose are to run again.
    #[serde(default)]
    pub revive: bool,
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

/// To the leader: this member has lost what it knew of the log, and is taken in anew.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ForgetVoter {
    pub(super) uuid: Uuid,
}
internal_operation!(ForgetVoter, "internal/forget-voter" -> ());

/// The asked node is no member any more and forms a pool of its own.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Released {}
internal_operation!(Released, "internal/released" -> ());
