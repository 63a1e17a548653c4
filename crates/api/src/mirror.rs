//! Mirrors: a volume at a second site that follows this one, snapshot by snapshot. GlusterFS calls that geo-replication.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::operation;
use crate::snapshot::CopyProgress;
use crate::volume::{BrickRef, Changed};

/// A volume of the other site, written `HOST::VOLUME`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteVolume {
    /// Any member of its pool.
    pub host: String,
    pub volume: String,
}

impl fmt::Display for RemoteVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}::{}", self.host, self.volume)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SteerMirror {
    pub volume: String,
    /// May be left out if the volume has one mirror.
    #[serde(default)]
    pub other: Option<RemoteVolume>,
    pub action: MirrorAction,
    #[serde(default)]
    pub force: bool,
}
operation!(SteerMirror, "volume/mirror" -> Changed);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorAction {
    /// Makes the other volume a secondary of this one.
    Create,
    /// Lets the site whose `Create` has shown this code do so.
    Accept(String),
    Start,
    Stop,
    Pause,
    Resume,
    Delete,
    Configure(MirrorSetting),
    /// Configures a checkpoint at the daemon's present time.
    SetCheckpoint,
    /// Makes this secondary writable, with its last whole snapshot.
    Promote,
    /// Makes this volume a secondary of the other, which was promoted.
    Demote,
    /// As `Demote`. When this volume has caught up, the two sites exchange their roles.
    FailBack,
}

/// `None` is the default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorSetting {
    IntervalSeconds(Option<u32>),
    BytesPerSecond(Option<u64>),
    /// A moment whose arrival the status is to report, in milliseconds since 1970.
    CheckpointMs(Option<u64>),
}

/// Both sites have the primary's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorSettings {
    /// From one snapshot to the next.
    pub interval_s: u32,
    pub bytes_per_s: Option<u64>,
}

impl Default for MirrorSettings {
    fn default() -> Self {
        Self { interval_s: 60, bytes_per_s: None }
    }
}

/// What this volume is in a mirror. Only a `Primary` can be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorRole {
    Primary,
    /// A primary that sends its last changes, to become the secondary.
    Yielding,
    Secondary,
    /// A secondary that goes back to its last whole snapshot, to become a primary.
    Promoting,
}

impl MirrorRole {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Yielding => "yielding",
            Self::Secondary => "secondary",
            Self::Promoting => "promoting",
        }
    }
}

/// What the admin wants a primary to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorActivity {
    Created,
    Started,
    Paused,
    Stopped,
}

/// The newest snapshot that both sites have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncedSnapshot {
    /// It has the same id at both.
    pub id: Uuid,
    /// It has every change before this time of the primary's clock, in milliseconds since 1970.
    pub taken_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorCheckpoint {
    pub at_ms: u64,
    /// When the secondary had all changes before it.
    pub reached_ms: Option<u64>,
}

/// What the primary's leader knows beyond the pool's configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorWork {
    /// Why the last attempt has failed.
    pub failure: Option<String>,
    /// The member of the other site that has answered last.
    pub receiver: Option<String>,
    pub running: Option<TransferReport>,
    pub last: Option<TransferReport>,
}

/// The transfer of one snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferReport {
    pub done: CopyProgress,
    /// The messages in both directions.
    pub link_bytes: u64,
    pub took_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListMirrors {
    #[serde(default)]
    pub volume: Option<String>,
    #[serde(default)]
    pub other: Option<RemoteVolume>,
}
operation!(ListMirrors, "volume/mirror/status" -> Vec<ListedMirror>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedMirror {
    pub volume: String,
    /// With their nodes. GlusterFS's status has a line for each.
    pub bricks: Vec<(BrickRef, Uuid)>,
    pub set_len: usize,
    #[serde(flatten)]
    pub summary: MirrorSummary,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorState {
    Created,
    /// The first copy is under way.
    Initializing,
    Active,
    Faulty,
    Paused,
    Stopped,
    /// A secondary, which only receives.
    Passive,
    /// A secondary that is about to become the primary.
    FailingBack,
}

impl MirrorState {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Initializing => "initializing",
            Self::Active => "active",
            Self::Faulty => "faulty",
            Self::Paused => "paused",
            Self::Stopped => "stopped",
            Self::Passive => "passive",
            Self::FailingBack => "failing back",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorSummary {
    pub other: RemoteVolume,
    pub other_id: Uuid,
    pub role: MirrorRole,
    pub state: MirrorState,
    pub settings: MirrorSettings,
    pub synced: Option<SyncedSnapshot>,
    /// The age of `synced`: what a loss of the primary would take.
    pub lag_ms: Option<u64>,
    pub checkpoint: Option<MirrorCheckpoint>,
    #[serde(flatten)]
    pub work: MirrorWork,
}
