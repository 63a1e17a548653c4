//! Snapshots: the admin's operations, and the steps by which a daemon has bricks take one.

use std::collections::{BTreeMap, BTreeSet};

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
    #[serde(default)]
    pub origin: SnapshotOrigin,
}
operation!(CreateSnapshot, "snapshot/create" -> SnapshotList);

/// Who has taken a snapshot, and so who deletes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotOrigin {
    #[default]
    Admin,
    Schedule,
    /// The session of `glusterfind` with this name.
    Session(String),
    /// Kubernetes, for the claim with this folder.
    Claim(String),
    /// The mirror with the other site's volume of this id.
    Mirror(Uuid),
}

impl SnapshotOrigin {
    pub const fn is_admin(&self) -> bool {
        matches!(self, Self::Admin)
    }

    pub const fn is_mirror(&self) -> bool {
        matches!(self, Self::Mirror(_))
    }
}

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
    /// Have the bricks measure what deleting each would free.
    #[serde(default)]
    pub with_space: bool,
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

/// How many hours, days and weeks keep their first snapshot. All zero: no schedule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Schedule {
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
}

impl Schedule {
    pub const fn is_off(&self) -> bool {
        self.hourly == 0 && self.daily == 0 && self.weekly == 0
    }
}

/// Changes the settings that are given, and tells all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigureSnapshots {
    /// `None`: the pool.
    pub volume: Option<String>,
    pub hard_limit: Option<u32>,
    /// Of the pool only, as the next two are.
    pub soft_percent: Option<u32>,
    pub auto_delete: Option<bool>,
    pub activate_on_create: Option<bool>,
    /// Of a volume only.
    pub schedule: Option<Schedule>,
}
operation!(ConfigureSnapshots, "snapshot/config" -> SnapshotSettings);

impl ConfigureSnapshots {
    pub fn only_asks(&self) -> bool {
        *self == Self { volume: self.volume.clone(), ..Self::default() }
    }
}

/// The most snapshots of a volume, as in GlusterFS.
pub const SNAPSHOTS_MAX: u32 = 256;

/// The settings of the whole pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRules {
    /// The most snapshots of a volume.
    pub hard_limit: u32,
    pub soft_percent: u32,
    /// A snapshot beyond the soft limit deletes the oldest one that an admin has taken.
    pub auto_delete: bool,
    pub activate_on_create: bool,
}

impl Default for SnapshotRules {
    fn default() -> Self {
        Self { hard_limit: SNAPSHOTS_MAX, soft_percent: 90, auto_delete: false, activate_on_create: false }
    }
}

impl SnapshotRules {
    pub fn are_default(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotSettings {
    pub pool: SnapshotRules,
    pub volumes: Vec<VolumeSnapshotSettings>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSnapshotSettings {
    pub name: String,
    pub hard_limit: u32,
    /// The lower one of the volume's and the pool's.
    pub effective_hard_limit: u32,
    pub soft_limit: u32,
    pub schedule: Schedule,
}

/// Lists what differs between two snapshots of a volume, a page at a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiffSnapshots {
    /// The older one. `None`: an empty volume.
    pub from: Option<String>,
    pub to: String,
    /// How many changes the pages before this one had.
    #[serde(default)]
    pub skip: usize,
}
operation!(DiffSnapshots, "snapshot/diff" -> ChangeList);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeList {
    pub changes: Vec<PathChange>,
    /// No page follows.
    pub is_complete: bool,
}

/// In paths, `%`, control characters and bytes that are no UTF-8 are written as `%XX`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PathChange {
    pub kind: PathChangeKind,
    /// In the newer snapshot, unless it was removed.
    pub path: String,
    /// Of a rename: the path in the older snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    pub is_directory: bool,
}

/// In the order of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PathChangeKind {
    Removed,
    Renamed,
    Added,
    /// Contents, owner, mode or xattrs; of a file also its time.
    Modified,
}

/// Makes a stopped volume, or a path in a volume, as a snapshot has it. Takes a snapshot first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreSnapshot {
    pub name: String,
    #[serde(default)]
    pub path: Option<String>,
}
operation!(RestoreSnapshot, "snapshot/restore" -> CopiedSnapshot);

/// Copies a snapshot into a new volume, which is stopped afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloneSnapshot {
    pub clone: String,
    pub name: String,
    /// Empty: each beside a brick of the snapshot's volume.
    #[serde(default)]
    pub bricks: Vec<BrickRef>,
}
operation!(CloneSnapshot, "snapshot/clone" -> CopiedSnapshot);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedSnapshot {
    pub snapshot: ListedSnapshot,
    /// The volume that was written to.
    pub volume: String,
    pub volume_id: Uuid,
    /// After a restore: the snapshot of what it has replaced.
    pub undo: Option<String>,
    pub done: CopyProgress,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// How far the restore or clone of this snapshot is that the asked daemon runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetCopyProgress {
    pub name: String,
}
operation!(GetCopyProgress, "snapshot/progress" -> Option<CopyProgress>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyProgress {
    /// Names that were compared, and made equal.
    pub names: u64,
    /// Names that are known to wait. More are found in each directory.
    pub names_left: u64,
    /// Contents that differed, and were written.
    pub bytes: u64,
    #[serde(default)]
    pub bytes_compared: u64,
    /// What is still to be compared of the files that are under way.
    #[serde(default)]
    pub bytes_left: u64,
}

impl CopyProgress {
    /// At least this long, because only what is known so far counts.
    pub fn seconds_left(&self, seconds_taken: u64) -> Option<u64> {
        let of = |left: u64, done: u64| (u128::from(seconds_taken) * u128::from(left)).checked_div(done.into());
        of(self.names_left, self.names).max(of(self.bytes_left, self.bytes_compared)).and_then(|it| it.try_into().ok())
    }
}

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
    /// How many its volume may have.
    #[serde(default)]
    pub hard_limit: u32,
    #[serde(default)]
    pub origin: SnapshotOrigin,
    /// What deleting it alone would free of the volume, if that was asked for and each replica set has told it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub frees_bytes: Option<u64>,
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
    /// As `Holdings`, with [`Holdings::frees`].
    Measure,
    /// Answered with `Healing` until it has ended.
    Heal(PastHeal),
}

/// A brick is to copy a snapshot that it lacks from another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastHeal {
    pub number: u64,
    /// The next snapshot that both hold.
    pub until: u64,
    /// The other brick's id.
    pub source: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "answer")]
pub enum SnapshotAnswer {
    Done,
    Healing,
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
    /// The brick has run for a while, and knows of nothing to heal.
    #[serde(default)]
    pub is_calm: bool,
    /// It takes changes from no mount.
    #[serde(default)]
    pub is_closed: bool,
    /// The bytes that deleting each snapshot would free.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub frees: Vec<(u64, u64)>,
}

/// What a brick tells of its snapshots for the pool's status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastReport {
    pub held: BTreeSet<u64>,
    /// The space of all, when it was last measured.
    pub bytes: u64,
}

/// The snapshots of a volume in the pool's status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotSummary {
    pub count: usize,
    /// When the newest was taken: milliseconds since 1970.
    pub newest_ms: Option<u64>,
    /// What they take of the volume's space.
    pub bytes: u64,
    pub schedule: Schedule,
}

/// For each volume, why its schedule's last snapshot has failed.
pub type ScheduleFailures = BTreeMap<String, String>;
