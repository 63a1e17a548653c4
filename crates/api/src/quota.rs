//! Limits on folders, users and groups, and the sizes of folders: the admin's operations, and what daemons ask bricks for them.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::operation;
use crate::volume::Changed;

/// What a limit counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    Bytes,
    /// Files and directories.
    Objects,
}

/// What a limit is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// By its gfid, so that a limit follows a rename.
    Folder(Uuid),
    /// The files with this uid. Only their bytes are counted.
    User(u32),
    Group(u32),
}

/// `GFID`, `uid=1000` or `gid=100`.
impl std::fmt::Display for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Folder(gfid) => gfid.fmt(f),
            Self::User(uid) => write!(f, "uid={uid}"),
            Self::Group(gid) => write!(f, "gid={gid}"),
        }
    }
}

/// A [`Subject`] as the admin names it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// From the volume's root.
    Path(String),
    User(u32),
    Group(u32),
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Path(path) => f.write_str(path),
            Self::User(uid) => Subject::User(*uid).fmt(f),
            Self::Group(gid) => Subject::Group(*gid).fmt(f),
        }
    }
}

/// A subject has at most one limit of each unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LimitId {
    pub subject: Subject,
    pub unit: Unit,
}

/// What is in a folder and below it. The folder counts itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderUse {
    pub bytes: u64,
    /// Names of everything but directories.
    pub files: u64,
    pub directories: u64,
}

impl FolderUse {
    pub const fn of(&self, unit: Unit) -> u64 {
        match unit {
            Unit::Bytes => self.bytes,
            Unit::Objects => self.files.saturating_add(self.directories),
        }
    }

    /// The use of two replica sets together. Each has its own files, and all directories.
    #[must_use]
    pub fn beside(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            files: self.files.saturating_add(other.files),
            directories: self.directories.max(other.directories),
        }
    }
}

/// Changes a volume's quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeQuota {
    pub volume: String,
    pub action: QuotaAction,
}
operation!(ChangeQuota, "volume/quota/change" -> Changed);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "action")]
pub enum QuotaAction {
    /// Bricks count from now on. Both units are always counted; `unit` chooses the words of a refusal.
    Enable {
        unit: Unit,
    },
    /// Also removes all limits.
    Disable,
    /// `soft_percent` `None`: the volume's default.
    Limit {
        target: Target,
        unit: Unit,
        hard: u64,
        soft_percent: Option<u8>,
    },
    Remove {
        target: Target,
        unit: Unit,
    },
    /// `name`: `default-soft-limit`, `soft-timeout`, `hard-timeout` or `alert-time`.
    Set {
        name: String,
        value: String,
    },
}

/// Lists a volume's limits of one unit, with their use: those of `paths`, or all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListLimits {
    pub volume: String,
    pub unit: Unit,
    #[serde(default)]
    pub paths: Vec<String>,
    /// The limits of users and groups, instead of those of folders.
    #[serde(default)]
    pub of_owners: bool,
}
operation!(ListLimits, "volume/quota/list" -> LimitList);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitList {
    pub limits: Vec<ListedLimit>,
    /// Why figures may be too low, and which folders are missing.
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedLimit {
    /// For a user or group: the text of its [`Subject`].
    pub path: String,
    /// `None` for a path that was asked for and has no limit.
    pub bounds: Option<ListedBounds>,
    pub used: FolderUse,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedBounds {
    pub hard: u64,
    pub soft_percent: u8,
    pub soft: u64,
}

/// The size of a folder, and of the largest folders in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetSizes {
    pub volume: String,
    pub path: String,
}
operation!(GetSizes, "volume/du" -> Sizes);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sizes {
    pub folder: FolderSize,
    /// The largest first.
    pub largest: Vec<FolderSize>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderSize {
    pub path: String,
    pub used: FolderUse,
}

/// A folder whose use is beyond its soft limit, as a brick knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillingFolder {
    pub limit: LimitId,
    pub path: String,
    pub used: u64,
}

/// The most folders or limits in one question to a brick.
pub const ASKED_MAX: usize = 512;

/// The folder of a volume that holds those of Kubernetes's claims.
pub const CLAIM_FOLDERS: &str = "csi/volumes";

/// What a daemon asks a brick.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "question")]
pub enum QuotaQuestion {
    /// Has the mounts send the changes that they have answered early.
    Flush,
    /// Which folder has this path.
    Find { path: String },
    /// The figures of folders, users or groups.
    Look { subjects: Vec<Subject> },
    /// The largest folders in a folder.
    Largest { folder: Uuid, count: usize },
    /// The limits for which the brick wants a round. It answers when there is one, or after half a second.
    Wanted,
    /// Only shows that the daemon lives.
    Pulse,
    /// The first step of a round: the brick gives up its shares, unless it has seen a higher ballot.
    Collect { ballot: u64, limits: Vec<LimitId> },
    /// The second step. `None`: too little is known to share the limit.
    Grant { ballot: u64, shares: Vec<(LimitId, Option<Share>)> },
    /// A round in which the sets only learn each other's use, so that no change waits: its first step.
    Count { limits: Vec<LimitId> },
    /// Its second step.
    Tell { use_of_others: Vec<(LimitId, u64)> },
}

/// A brick's answer. Lists are in the order of the question.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "answer")]
pub enum QuotaAnswer {
    Found {
        folder: Uuid,
    },
    /// `why`: the text of an errno.
    NotFound {
        why: String,
    },
    /// `None`: the brick lacks the folder.
    Seen {
        folders: Vec<Option<SeenFolder>>,
    },
    Largest {
        folders: Vec<Uuid>,
    },
    /// `changed`: the limits whose use the other sets should learn.
    Wanted {
        limits: Vec<LimitId>,
        changed: Vec<LimitId>,
    },
    /// `highest`: the highest ballot that the brick has seen for these limits.
    Collected {
        accounts: Vec<Option<Collected>>,
        highest: u64,
    },
    Done,
}

/// A folder on one brick.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenFolder {
    pub path: String,
    pub used: FolderUse,
    /// False while the brick has not counted all that is below the folder.
    pub is_counted: bool,
    /// The limits that the brick enforces on it.
    pub limits: Vec<(Unit, u64)>,
}

/// One brick's part of a limit, at the beginning of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collected {
    pub limit: u64,
    /// With the changes that are under way. `None` while the brick counts.
    pub used: Option<u64>,
    /// The part of `used` that all sets have: the directories.
    pub common: u64,
    /// What the waiting changes would add.
    pub need: u64,
    /// The ballot of the share that it has given up, and the room that was left of it.
    pub returned: Option<(u64, u64)>,
}

/// A replica set's part of a limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// How much the set may add.
    pub room: u64,
    /// How much the other sets of the round may add.
    pub room_of_others: u64,
    /// What they use.
    pub use_of_others: u64,
}
