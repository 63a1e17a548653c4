//! Heal: commands and what is pending.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::operation;
use crate::volume::BrickRef;

/// Starts a heal, or changes how the volume heals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heal {
    pub volume: String,
    pub action: HealAction,
}
operation!(Heal, "heal/run" -> ());

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HealAction {
    /// Heal the entries that the bricks' indexes list.
    Index,
    /// Heal everything, by walking the tree.
    Full,
    Enable,
    Disable,
    GranularEnable,
    GranularDisable,
}

/// What is pending or in split-brain, per brick.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetHealInfo {
    pub volume: String,
}
operation!(GetHealInfo, "heal/info" -> Vec<BrickPending>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrickPending {
    pub brick: BrickRef,
    pub host_uuid: Uuid,
    /// `false`: the brick did not answer and `entries` is empty.
    pub connected: bool,
    /// The number of the brick's replica set, from 0.
    #[serde(default)]
    pub replica_set: usize,
    pub entries: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub gfid: String,
    /// The path from the volume's root, or `None` when no path is known.
    pub path: Option<String>,
    pub state: EntryState,
    /// Why the entry cannot heal by itself, and what to do; `None` if it can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EntryState {
    Pending,
    SplitBrain,
    PossiblyHealing,
}

/// Settles the split-brain of `target`. Without a target, settles all pending entries of the brick of
/// [`Rule::SourceBrick`], or of every brick for the other rules. Entries that are not in split-brain are not touched.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settle {
    pub volume: String,
    pub rule: Rule,
    /// A path from the volume's root, or `gfid:` and a gfid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
}
operation!(Settle, "heal/settle" -> Vec<Settled>);

/// Which copy is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rule {
    /// The largest copy, if the sizes differ.
    BiggerFile,
    /// The copy that was modified last.
    LatestMtime,
    /// The copy on this brick.
    SourceBrick(BrickRef),
}

/// What was tried for one entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    /// The target as the request names it, or `gfid:` and the gfid.
    pub name: String,
    pub directory: bool,
    /// Why the entry was not settled; `None`: it was settled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<SettleFailure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleFailure {
    pub kind: SettleFailureKind,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettleFailureKind {
    /// The entry does not exist, or its lookup failed.
    Lookup,
    NotInSplitBrain,
    /// The rule does not choose here (no bigger file, no later one).
    NoChoice,
    Failed,
}

/// Compares the replicas of a volume beyond what the index says: names, gfids, types, modes, owners, links, sizes, times,
/// xattrs and content. Reads only. Takes as long as reading the volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verify {
    pub volume: String,
}
operation!(Verify, "heal/verify" -> Verified);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    pub names: u64,
    /// Bytes of content compared, per copy.
    pub bytes: u64,
    pub differences: Vec<Difference>,
    /// There are more differences than `differences` lists.
    pub more: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    pub path: String,
    pub gfid: String,
    /// What differs, as the end of a sentence: `is missing`.
    pub what: String,
    /// The bricks that differ from the first one.
    pub on: Vec<BrickRef>,
    /// The changelogs record this difference: it will heal, or `heal info` says why not.
    pub pending: bool,
}

/// Asks for the sweeps of the heal daemons, per brick, oldest first. Each daemon remembers only the latest sweeps since
/// its start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statistics {
    pub volume: String,
}
operation!(Statistics, "heal/statistics" -> Vec<BrickCrawls>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrickCrawls {
    pub brick: BrickRef,
    pub crawls: Vec<Crawl>,
}

/// One sweep over a brick's index, or over the whole tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crawl {
    /// The sweep walks the whole tree, not the index.
    pub full: bool,
    /// Seconds since 1970.
    pub began: u64,
    /// Seconds since 1970; `None` while it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<u64>,
    pub healed: u64,
    pub split_brain: u64,
    pub failed: u64,
}

/// The sweeps of one brick, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubvolumeCrawls {
    /// The brick's name in the volfile (`imap0-client-0`).
    pub subvolume: String,
    pub crawls: Vec<Crawl>,
}

/// Asks a healer for the last sweeps of a volume.
#[derive(Debug, Clone)]
pub struct AskCrawls {
    pub volume: String,
}

/// Asks a healer how far the heal of a volume is. The host's name is for the daemon to fill in.
#[derive(Debug, Clone)]
pub struct AskHealProgress {
    pub volume: String,
}

/// How far the running heal is, per node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetHealProgress {
    pub volume: String,
}
operation!(GetHealProgress, "heal/progress" -> Vec<NodeProgress>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProgress {
    pub host: String,
    pub running: bool,
    pub healed_entries: u64,
    pub failed_entries: u64,
    pub pending_entries: u64,
    pub bytes_copied: u64,
    /// Milliseconds since this sweep began.
    pub elapsed_ms: u64,
    #[serde(default)]
    pub entries_per_s: u64,
    #[serde(default)]
    pub bytes_per_s: u64,
    /// An estimate of the bytes left to copy: only some pending entries are asked for their size.
    #[serde(default)]
    pub bytes_left: u64,
    /// Seconds until all is healed, at this rate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eta_s: Option<u64>,
    #[serde(default)]
    pub bricks: Vec<BrickProgress>,
    /// Large files being copied.
    #[serde(default)]
    pub files: Vec<FileProgress>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrickProgress {
    /// `HOST:PATH`.
    pub brick: String,
    /// Entries in this brick's index: changes that other bricks have missed.
    pub pending_entries: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileProgress {
    pub gfid: String,
    /// The path from the volume's root, or `None` when no path is known.
    pub path: Option<String>,
    pub bytes_done: u64,
    pub bytes: u64,
}
