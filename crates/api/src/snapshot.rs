//! Snapshots: the admin's operations, and the steps by which a daemon has bricks take one.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::operation;
use crate::volume::BrickRef;

/// Takes a snapshot of a started volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateSnapshot {
    pub volume: String,
    pub name: String,
    /// Do not append the time to the name.
    #[serde(default)]
    pub no_timestamp: bool,
    #[serde(default)]
    pub description: Option<String>,
}
operation!(CreateSnapshot, "snapshot/create" -> SnapshotList);

/// Which snapshots a request means.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Selection {
    All,
    Volume(String),
    Name(String),
}

/// Describes snapshots, the oldest of each volume first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListSnapshots {
    pub of: Selection,
    /// Ask the bricks which of them hold each.
    #[serde(default)]
    pub with_bricks: bool,
}
operation!(ListSnapshots, "snapshot/list" -> SnapshotList);

/// Deletes snapshots. The bricks free their space in the background.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteSnapshots {
    pub of: Selection,
}
operation!(DeleteSnapshots, "snapshot/delete" -> SnapshotList);

/// Lets clients mount a snapshot, or ends that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivateSnapshot {
    pub name: String,
    pub is_active: bool,
    /// Succeed if it is so already.
    #[serde(default)]
    pub force: bool,
}
operation!(ActivateSnapshot, "snapshot/activate" -> SnapshotList);

/// The snapshots that a request has concerned.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotList {
    pub snapshots: Vec<ListedSnapshot>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedSnapshot {
    pub name: String,
    pub id: Uuid,
    pub volume: String,
    pub description: Option<String>,
    /// Milliseconds since 1970.
    pub created_ms: u64,
    pub is_active: bool,
    /// How many snapshots its volume has.
    pub of_volume: usize,
    /// The bricks with contents of its replica sets, if they were asked for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bricks: Vec<SnapshotBrick>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotBrick {
    pub at: BrickRef,
    pub replica_set: usize,
    /// `None`: the brick does not answer.
    pub holds: Option<bool>,
    pub pid: Option<u32>,
}

/// The steps of a cut, in their order. A brick that waits too long for the next one gives the cut up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CutStep {
    /// Mounts send what they have answered early, and answer nothing more early.
    Flush,
    /// Mounts finish their operations, and begin none.
    Pause,
    /// The brick holds changes back, and answers with a [`CutReport`].
    Hold,
    /// The brick begins an epoch, goes on, and answers when the snapshot is on its disk.
    Begin,
    /// The brick goes on without an epoch. Possible after every step.
    Resume,
}

/// What a daemon asks a brick.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "question")]
pub enum SnapshotQuestion {
    Cut {
        number: u64,
        step: CutStep,
    },
    /// Drop the epoch of a snapshot that has failed on other bricks.
    Abandon {
        number: u64,
    },
    Holdings,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "answer")]
pub enum SnapshotAnswer {
    Done,
    Report(CutReport),
    Holdings(Holdings),
}

/// What a brick knows of its replica set while it holds changes back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutReport {
    /// The ids of the bricks that its marks accuse.
    pub accused: BTreeSet<String>,
    /// It has not been healed as a whole yet.
    pub is_being_filled: bool,
    /// The mounts that have paused, by the ids of their processes.
    pub paused: BTreeSet<String>,
    /// A change may be made on some copies only, without an accusation.
    pub is_unsettled: bool,
    /// How long its process has run.
    pub age_ms: u64,
}

/// The numbers of the snapshots that a brick holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    pub held: BTreeSet<u64>,
    /// Those of them that it serves.
    pub active: BTreeSet<u64>,
    pub pid: u32,
}
