//! What clients do with a volume's bricks: calls and times (`volume profile`), and the files they use most (`volume top`).
//!
//! Bricks count all the time. As in GlusterFS, a profile must still be started before it can be shown.

use serde::{Deserialize, Serialize};

use crate::metrics::{Counted, FileCount};
use crate::operation;
use crate::volume::BrickRef;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    pub volume: String,
    pub action: ProfileAction,
}
operation!(Profile, "volume/profile" -> Vec<BrickProfile>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProfileAction {
    Start,
    Stop,
    /// Shows the counters since each brick's start, and those of the current interval. Begins a new interval, unless
    /// `peek` is set.
    Info {
        peek: bool,
    },
    /// Resets the counters.
    Clear,
}

/// What GlusterFS sets while a volume is profiled; `volume info` shows both.
pub const OPTIONS: [&str; 2] = ["diagnostics.latency-measurement", "diagnostics.count-fop-hits"];

/// The profile of one brick. [`ProfileAction::Start`] and [`ProfileAction::Stop`] return none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BrickProfile {
    pub brick: BrickRef,
    /// `None`: the brick does not answer.
    pub stats: Option<Stats>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Stats {
    pub cumulative: Counted,
    pub cumulative_s: u64,
    /// The number of the interval, from 0.
    pub interval_number: u64,
    pub interval: Counted,
    pub interval_s: u64,
}

/// Which files of each brick clients use most.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Top {
    pub volume: String,
    /// The brick to ask; `None`: all bricks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brick: Option<BrickRef>,
    /// The largest number of files to list for each counter.
    pub limit: usize,
}
operation!(Top, "volume/top" -> Vec<BrickTop>);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BrickTop {
    pub brick: BrickRef,
    /// `None`: the brick does not answer.
    pub files: Option<Vec<FileCount>>,
    /// Files and directories that clients have open now.
    #[serde(default)]
    pub open: u64,
}
