//! The configuration as it is stored in the log and in snapshots, version 1. Fields are only ever added, with a default.

use std::collections::{BTreeMap, BTreeSet};

use mortar_api::snapshot::SnapshotRules;
use mortar_api::volume::BrickRef;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::access::Access;
use super::growth::Growth;
use super::mirror::Mirrors;
use super::quota::Limit;
use super::snapshot::Snapshots;
use super::spares::Spares;

/// Everything the members agree on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolConfig {
    /// Made by the pool's first member; a node belongs to one pool.
    pub pool_id: Uuid,
    pub members: BTreeMap<Uuid, Member>,
    /// By name, which is the order `volume info` prints them in.
    pub volumes: BTreeMap<String, Volume>,
    /// Options set on `all`, in the order they were set.
    pub global_options: Vec<(String, String)>,
    /// Members that were detached while they may have been away. They are told so when they come back.
    pub removed: BTreeSet<Uuid>,
    /// Ids that the pool had before it was recovered from a lost majority; members that still hold one join again.
    #[serde(default)]
    pub previous_pools: BTreeSet<Uuid>,
    /// The fenced brick of each pair of replicas, by `VOLUME-ID/PAIR`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fences: BTreeMap<String, Fence>,
    /// Counts the applied commands that changed something.
    pub revision: u64,
    /// See [`super::version`]; 0 is the first one.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub version: u32,
    /// The newest pool version that the program which formed the pool knew.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub born: u32,
    /// Who gets in; from version 3 on.
    #[serde(default, skip_serializing_if = "Access::is_empty")]
    pub access: Access,
    /// From version 7 on.
    #[serde(default, skip_serializing_if = "SnapshotRules::are_default")]
    pub snapshot_rules: SnapshotRules,
    /// From version 9 on.
    #[serde(default, skip_serializing_if = "Spares::are_unused")]
    pub spares: Spares,
}

const fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl PoolConfig {
    /// Whether a brick of the volume is on a host that is left to GlusterFS. The volume's job waits then: GlusterFS may
    /// be moving the same files.
    pub fn shares_with_glusterfs(&self, volume: &Volume) -> bool {
        volume.bricks.iter().any(|brick| self.members.get(&brick.node).is_some_and(Member::is_left_to_glusterfs))
    }
}

/// Sets an option; a changed one keeps its place.
pub(super) fn put(options: &mut Vec<(String, String)>, key: &str, value: &str) {
    match options.iter_mut().find(|(known, _)| known == key) {
        Some((_, slot)) => value.clone_into(slot),
        None => options.push((key.to_owned(), value.to_owned())),
    }
}

/// A node of the pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub uuid: Uuid,
    /// The name it was probed by.
    pub hostname: String,
    /// Further names and addresses it is known by.
    pub other_names: Vec<String>,
    /// Where its pool port listens, or [`Self::NO_PEER_PORT`].
    pub peer_port: u16,
    /// Where its volfile server listens.
    pub port: u16,
}

impl Member {
    /// The pool port of a member that is left to GlusterFS, which has no such port.
    pub const NO_PEER_PORT: u16 = 0;

    /// Whether the host has not been adopted yet, or has been released. Such a member has no vote.
    pub const fn is_left_to_glusterfs(&self) -> bool {
        self.peer_port == Self::NO_PEER_PORT
    }

    /// Whether it is known by this name (names compare without case, as DNS does).
    pub fn is_named(&self, name: &str) -> bool {
        self.names().any(|known| known.eq_ignore_ascii_case(name))
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.hostname.as_str()).chain(self.other_names.iter().map(String::as_str))
    }
}

/// A volume's life: created, then started and stopped any number of times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeState {
    Created,
    Started,
    Stopped,
}

/// How bricks hold the data; brick order is subvolume order, consecutive groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum VolumeLayout {
    Distribute,
    /// The last `arbiter` bricks (0 or 1) of each group of `replica` hold no data.
    Replicate {
        replica: u32,
        arbiter: u32,
    },
    Disperse {
        data: u32,
        redundancy: u32,
    },
}

impl VolumeLayout {
    /// Bricks per subvolume.
    pub const fn group(self) -> u32 {
        match self {
            Self::Distribute => 1,
            Self::Replicate { replica, .. } => replica,
            Self::Disperse { data, redundancy } => data.saturating_add(redundancy),
        }
    }

    /// [`Self::group`] as a length. It is never 0, even for a layout that has not been checked.
    pub fn set_len(self) -> usize {
        self.group().max(1) as usize
    }

    /// How many bricks of a set, arbiters aside, hold enough to read a file.
    pub const fn bricks_to_read(self) -> usize {
        match self {
            Self::Distribute | Self::Replicate { .. } => 1,
            Self::Disperse { data, .. } => data as usize,
        }
    }

    /// Whether Mortar repairs a brick from the other bricks of its set.
    pub const fn heals(self) -> bool {
        match self {
            Self::Replicate { .. } => true,
            // Only GlusterFS's clients heal dispersed sets.
            Self::Distribute | Self::Disperse { .. } => false,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub name: String,
    pub id: Uuid,
    pub state: VolumeState,
    pub layout: VolumeLayout,
    pub bricks: Vec<Brick>,
    /// Options that were set, at creation or by the admin; newest last, a changed one keeps its place.
    pub options: Vec<(String, String)>,
    /// Login of trusted clients: `auth.login.USERNAME.password` in the brick's volfile.
    pub username: Uuid,
    pub password: Uuid,
    /// Number of the next brick to be added; never goes back, because the changelog xattrs are named by it.
    pub next_brick: u32,
    /// Bumped at each change.
    pub version: u64,
    /// The `version` with which a set last gained, lost or exchanged a brick.
    #[serde(default)]
    pub roster_version: u64,
    /// Milliseconds since 1970.
    pub created_ms: u64,
    /// The rebalance or removal of bricks that runs, or the last one.
    #[serde(default)]
    pub task: Option<Task>,
    /// From version 5 on, in the order in which they were set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<Limit>,
    /// From version 6 on.
    #[serde(default, skip_serializing_if = "Snapshots::is_unused")]
    pub snapshots: Snapshots,
    /// From version 9 on: the growth that runs, or the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub growth: Option<Growth>,
    /// From version 9 on: it has checksums while `features.bitrot` is not set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_checksums_by_default: bool,
    /// From version 10 on.
    #[serde(default, skip_serializing_if = "Mirrors::are_unused")]
    pub mirrors: Mirrors,
}

impl Volume {
    /// The value of an option that was set.
    pub fn option(&self, key: &str) -> Option<&str> {
        self.options.iter().find(|(known, _)| known == key).map(|(_, value)| value.as_str())
    }

    /// Sets an option; a changed one keeps its place.
    pub(super) fn put(&mut self, key: &str, value: &str) {
        put(&mut self.options, key, value);
    }

    /// The bricks of each subvolume.
    pub fn sets(&self) -> std::slice::Chunks<'_, Brick> {
        self.bricks.chunks(self.layout.set_len())
    }

    /// The indexes of all bricks in the set of brick `index`.
    pub fn set_of(&self, index: usize) -> std::ops::Range<usize> {
        let first = index - index % self.layout.set_len();
        first..first + self.layout.set_len()
    }

    /// The index of the brick on that member with that path.
    pub fn place_of(&self, brick: &NewBrick) -> Option<usize> {
        self.bricks.iter().position(|known| Some(known.node) == brick.node && known.path == brick.path)
    }

    /// How many subvolumes files are distributed over.
    pub fn subvolumes(&self) -> usize {
        self.bricks.len() / self.layout.set_len()
    }

    /// The rebalance or removal that is in progress, if any.
    pub fn task_in_progress(&self) -> Option<&Task> {
        self.task.as_ref().filter(|task| task.state == TaskState::InProgress)
    }

    /// Whether bricks are decommissioned and the admin has neither committed nor stopped the removal.
    pub fn is_removing(&self) -> bool {
        self.bricks.iter().any(|brick| brick.decommissioned)
    }

    /// For the rules of replication itself. Any other volume need not consist of plain bricks: ask the [`VolumeLayout`].
    pub const fn is_replicate(&self) -> bool {
        matches!(self.layout, VolumeLayout::Replicate { .. })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Brick {
    /// As the admin typed it.
    pub host: String,
    /// The member that owns it.
    pub node: Uuid,
    pub path: String,
    /// `VOL-client-K`.
    pub brick_id: String,
    pub arbiter: bool,
    /// Its data is moving away.
    #[serde(default)]
    pub decommissioned: bool,
    /// Out of service until the admin brings it back (`reset-brick`).
    #[serde(default)]
    pub reset: bool,
    /// From version 9 on: it is out of service only until a command has put another brick in its place.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_being_replaced: bool,
}

impl Brick {
    /// The brick as commands name it.
    pub fn named(&self) -> NewBrick {
        NewBrick { host: self.host.clone(), node: Some(self.node), path: self.path.clone() }
    }
}

/// The `K` of a brick's id `VOL-client-K`. A brick that is added gets a higher one than any brick before it.
pub fn brick_number(brick_id: &str) -> Option<u32> {
    brick_id.rsplit_once("-client-")?.1.parse().ok()
}

/// A job that moves files between subvolumes, in parts: one for each node with bricks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub id: Uuid,
    pub mode: TaskMode,
    /// Only this directory and what is below it.
    #[serde(default)]
    pub path: Option<String>,
    #[serde(default)]
    pub dry_run: bool,
    /// The job waits until the admin resumes it.
    #[serde(default)]
    pub paused: bool,
    pub state: TaskState,
    /// Each participant's part, as far as the pool has been told.
    pub nodes: BTreeMap<Uuid, NodePart>,
    /// How a brick was exchanged since the job ended. Only for display: a member that does not know the field may drop
    /// it, so it needs no new pool version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reset_by: Option<Exchange>,
}

/// How a brick was exchanged. The results of an earlier rebalance no longer hold for that brick.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Exchange {
    ReplaceBrick,
    ResetBrick,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskMode {
    FixLayout,
    Rebalance,
    Force,
    /// Everything leaves the decommissioned bricks.
    Decommission,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskState {
    #[default]
    InProgress,
    Stopped,
    Completed,
    Failed,
}

impl TaskState {
    pub const fn is_final(self) -> bool {
        !matches!(self, Self::InProgress)
    }
}

/// What a node has done; counters are there once it has ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePart {
    pub state: TaskState,
    pub files: u64,
    pub bytes: u64,
    pub lookups: u64,
    pub failures: u64,
    pub skipped: u64,
    pub elapsed_ms: u64,
}

/// The fence of a brick: clients work without it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// `VOL-client-K`.
    pub brick: String,
    /// A healer has begun to lift the fence, under this number.
    #[serde(default)]
    pub lifting: Option<u64>,
}

/// A volume to create. Its random values are already drawn, so that applying the command is deterministic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewVolume {
    pub name: String,
    pub id: Uuid,
    pub layout: VolumeLayout,
    pub bricks: Vec<NewBrick>,
    pub force: bool,
    pub username: Uuid,
    pub password: Uuid,
    pub created_ms: u64,
}

#[cfg(test)]
impl NewVolume {
    /// A volume `v` for tests of what comes after its creation.
    pub(crate) fn for_test(layout: VolumeLayout, bricks: Vec<NewBrick>) -> Self {
        let (name, id, username, password) = ("v".to_owned(), Uuid::from_u128(7), Uuid::nil(), Uuid::nil());
        Self { name, id, layout, bricks, force: false, username, password, created_ms: 0 }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewBrick {
    pub host: String,
    /// The member that `host` names, `None` when it names none.
    pub node: Option<Uuid>,
    pub path: String,
}

impl NewBrick {
    pub fn at(&self) -> BrickRef {
        BrickRef { host: self.host.clone(), path: self.path.clone() }
    }
}
