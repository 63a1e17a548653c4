//! The status of the whole pool: what is wrong, its effects, what Mortar and the admin can do; then nodes and volumes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::access::PublicKey;
use crate::bitrot::DamageSummary;
use crate::metrics::Counted;
use crate::operation;
use crate::pool::Outdated;
use crate::quota::FillingFolder;
use crate::rebalance::Progress;
use crate::snapshot::{PastReport, ScheduleFailures, SnapshotSummary};
use crate::spares::{LeaderReport, SpareList, SpareReport};
use crate::volume::{BrickRef, VolumePhase};

/// Asks for the pool's status. Any member can answer, and reports the members that it cannot reach.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPoolStatus {}
operation!(GetPoolStatus, "pool/status" -> PoolStatus);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PoolStatus {
    /// The member that answered.
    pub by: String,
    /// Milliseconds since 1970.
    pub taken_ms: u64,
    /// What is wrong, the most severe first.
    pub findings: Vec<Finding>,
    pub nodes: Vec<Node>,
    pub volumes: Vec<VolumeSummary>,
    #[serde(default)]
    pub spares: SpareList,
}

impl PoolStatus {
    /// The highest severity of the findings; `None`: there are no findings.
    pub fn worst(&self) -> Option<Severity> {
        self.findings.iter().map(|finding| finding.severity).max()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Nothing is wrong; something could be better.
    Note,
    /// Applications still work, but with less redundancy than configured, or not for much longer.
    Warning,
    /// Applications fail or wait, or data is in danger.
    Error,
}

impl Severity {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

/// One thing that is wrong. Its texts are for people and may change; programs should use `code`, `volume` and
/// `subject`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Stable, such as `brick-down`; `mortar explain CODE` says more.
    pub code: String,
    pub severity: Severity,
    /// What it is about: a node's name, a brick as `HOST:PATH`, a volume, a client's address.
    pub subject: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// What is broken.
    pub what: String,
    /// Which users or applications are affected, and how.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<String>,
    /// What Mortar does about it, and until when.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub doing: Option<String>,
    /// What the admin can do, the first choice first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedies: Vec<Remedy>,
    /// When the answering member first saw the finding: milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
}

/// A command that can be pasted into a shell as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remedy {
    pub command: String,
    /// The host to run it on; `None`: any member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// What it does, or when it is right.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Node {
    pub name: String,
    pub uuid: Uuid,
    pub connected: bool,
    /// The version of the node's program; `None`: the node does not answer, or is too old to report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
    /// How far its clock is ahead of the answering member's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_ahead_ms: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VolumeSummary {
    pub name: String,
    pub state: VolumePhase,
    /// How many copies each file has; arbiters do not count.
    pub copies: u32,
    pub bricks: Vec<BrickSummary>,
    /// The space for files, as a mount shows it. `None` while a part of the volume does not answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room: Option<Room>,
    /// The volume's traffic as clients see it.
    pub rates: Rates,
    /// Applications' hosts that are connected, with their processes.
    pub clients: Vec<Client>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heal: Option<HealSummary>,
    /// The rebalance or removal of bricks that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<Job>,
    /// `None`: it has neither snapshots nor a schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<SnapshotSummary>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mirrors: Vec<crate::mirror::MirrorSummary>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BrickSummary {
    pub at: BrickRef,
    pub node: Uuid,
    /// Which of the volume's subvolumes it belongs to, from 0.
    pub set: usize,
    #[serde(default)]
    pub arbiter: bool,
    /// The daemon of the brick's node reports that the brick serves.
    pub online: bool,
    /// It is unknown whether the brick runs: its host answers, but no daemon there reports on the brick.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unknown: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<Disk>,
    pub rates: Rates,
    /// `None` without checksums, and while it does not serve.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<DamageSummary>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    pub bytes_total: u64,
    pub bytes_free: u64,
}

/// Traffic and latency over the last seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Rates {
    pub operations_per_s: f64,
    pub read_bytes_per_s: f64,
    pub written_bytes_per_s: f64,
    /// The 99th percentile of latency, in microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p99_us: Option<u64>,
}

/// A process that has a volume mounted, or uses it by a library.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Client {
    pub address: String,
    /// The name that the client gives itself: its host's name and process id.
    pub process: String,
    /// `fuse`, `gfapi.smbd`, …
    pub kind: String,
    /// The key that it has connected with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PublicKey>,
    /// For how long it has been connected.
    pub connected_ms: u64,
    /// How many requests the client has sent since it connected.
    #[serde(default)]
    pub calls: u64,
    /// Bytes that the client has received, protocol overhead included. `sent` counts the other direction.
    #[serde(default)]
    pub received: u64,
    #[serde(default)]
    pub sent: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealSummary {
    pub pending: u64,
    pub split_brain: u64,
    pub entries_per_s: u64,
    pub bytes_per_s: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eta_s: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Job {
    /// `rebalance`, `remove-brick`, `fix-layout`.
    pub kind: String,
    pub paused: bool,
    pub files: u64,
    pub bytes: u64,
    pub failures: u64,
    pub files_per_s: f64,
    pub bytes_per_s: f64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eta_s: Option<u64>,
}

/// What one member knows of itself. Members ask each other for it; the pool's status is made of all of them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The node's clock when it answered.
    pub clock_ms: u64,
    pub program: String,
    /// Processes that run another program than the installed one.
    #[serde(default)]
    pub outdated: Vec<Outdated>,
    /// Why the node cannot write the pool's log; `None` if it can.
    #[serde(default)]
    pub log_trouble: Option<String>,
    /// The other members that it does not reach.
    #[serde(default)]
    pub unreached: BTreeMap<Uuid, Trouble>,
    #[serde(default)]
    pub bricks: Vec<BrickReport>,
    #[serde(default)]
    pub heals: Vec<HealReport>,
    /// The node's part of each volume's rebalance or removal of bricks.
    #[serde(default)]
    pub jobs: BTreeMap<String, Progress>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schedule_failures: ScheduleFailures,
    /// The volumes that this node is restoring or cloning into.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restores: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spares: Vec<SpareReport>,
    /// Empty from the other members.
    #[serde(default)]
    pub leader: LeaderReport,
}

/// Why a member is not reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "trouble")]
pub enum Trouble {
    /// Its host answers; nothing listens on the pool's port.
    Refused,
    /// The host does not answer.
    Silent,
    /// The member's name does not resolve.
    UnknownName,
    /// Another node of the pool answers at the member's address.
    OtherNode,
    /// The node that answers has no certificate of the pool's authority: the host was reinstalled, or belongs to
    /// another pool.
    Stranger,
    Other {
        why: String,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BrickReport {
    pub volume: String,
    pub path: String,
    pub process: BrickProcess,
    #[serde(default)]
    pub disk: Option<Disk>,
    #[serde(default)]
    pub clients: Vec<Client>,
    #[serde(default)]
    pub refused: Vec<RefusedClient>,
    #[serde(default)]
    pub rates: Rates,
    /// How many entries have been in the brick's index for longer than a heal takes to begin.
    #[serde(default)]
    pub waiting: u64,
    /// While the brick is being filled: the ids of the bricks that may have been behind when it joined.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub doubts: Vec<String>,
    /// Another brick of its set lacks a change that this one has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accuses: bool,
    /// The brick is known not to be in the course of being filled.
    #[serde(default)]
    pub is_whole: bool,
    /// The brick's process has ended for a failure of its disk, and had no change then that another brick lacked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_ended_clean: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filling: Vec<FillingFolder>,
    /// `None`: no brick has told it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub past: Option<PastReport>,
    /// `None`: no brick with checksums has told it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<DamageSummary>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "state")]
pub enum BrickProcess {
    Running {
        for_ms: u64,
    },
    /// The process exists but does not answer.
    Silent,
    /// The process is being restarted, or is not up yet.
    Starting,
    /// The process exited during its start, with this message.
    Failed {
        why: String,
    },
    /// The process was stopped on purpose and is not restarted.
    AtRest,
}

/// The file system below a brick.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// As `/proc/self/mountinfo` calls it.
    pub device: String,
    pub mounted_at: String,
    pub bytes_total: u64,
    /// What a brick may still fill.
    pub bytes_free: u64,
    pub inodes_total: u64,
    pub inodes_free: u64,
    pub read_only: bool,
    /// I/O errors that the brick met in the last minute.
    #[serde(default)]
    pub errors: u64,
    /// How long the disk's requests took on average over the last seconds. `None`: there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_ms: Option<u64>,
    /// The disk or its file system does not respond.
    #[serde(default)]
    pub silent: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedClient {
    pub address: String,
    pub attempts: u64,
    /// How long ago the last attempt was.
    pub ago_ms: u64,
}

/// Asks a process what it counts and knows.
#[derive(Debug, Clone, Copy)]
pub struct Observe;

/// What a process reports in reply to [`Observe`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Observed {
    pub counted: Counted,
    /// How long the process has been counting.
    #[serde(default)]
    pub age_ms: u64,
    /// For a brick: its connected clients.
    #[serde(default)]
    pub clients: Vec<Client>,
    #[serde(default)]
    pub refused: Vec<RefusedClient>,
    /// How long a brick's file system has kept a call waiting.
    #[serde(default)]
    pub held_up_ms: u64,
    /// For a brick: the fullest folders beyond their soft limits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filling: Vec<FillingFolder>,
    /// `None`: no brick has told it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub past: Option<PastReport>,
    /// `None`: no brick with checksums has told it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<DamageSummary>,
    /// For a heal daemon: its report on each volume.
    #[serde(default)]
    pub heals: Vec<HealReport>,
    /// For a mount: its process, volume and directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mount: Option<Mount>,
}

/// Where mounts have their control sockets, one for each process.
pub const MOUNTS_DIR: &str = "/run/mortar/mounts";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub pid: u32,
    pub volume: String,
    pub directory: String,
}

/// The progress of a node's heal daemon on one volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealReport {
    pub volume: String,
    /// The daemon runs and answers.
    pub runs: bool,
    pub heal: HealSummary,
    /// Entries healed since the daemon's start.
    #[serde(default)]
    pub healed: u64,
    #[serde(default)]
    pub healed_bytes: u64,
    /// Entries that the last sweeps failed to heal, not counting split-brains and entries that clients are working on.
    #[serde(default)]
    pub stuck: u64,
    /// For how long none of the `stuck` entries has healed.
    #[serde(default)]
    pub stuck_ms: u64,
    /// Why the first `stuck` entry does not heal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// Some of the entries in split-brain, as paths or `gfid:…`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub split: Vec<String>,
}
