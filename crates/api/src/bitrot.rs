//! Checksums of contents, and the scrub that compares them.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::operation;
use crate::volume::{BrickRef, Changed};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeBitrot {
    pub volume: String,
    pub change: BitrotChange,
}
operation!(ChangeBitrot, "volume/bitrot/change" -> Changed);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BitrotChange {
    Enable,
    Disable,
    Pause,
    Resume,
    Throttle(ScrubThrottle),
    Frequency(ScrubFrequency),
    /// Seconds. This and the next are kept for GlusterFS's scripts, and change nothing.
    SigningTime(u32),
    SignerThreads(u32),
}

/// How far a scrub yields to other requests. An idle brick is scrubbed as fast as its disk reads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScrubThrottle {
    #[default]
    Lazy,
    Normal,
    Aggressive,
}

impl ScrubThrottle {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Lazy => "lazy",
            Self::Normal => "normal",
            Self::Aggressive => "aggressive",
        }
    }

    pub fn of(word: &str) -> Option<Self> {
        [Self::Lazy, Self::Normal, Self::Aggressive].into_iter().find(|it| it.word() == word)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScrubFrequency {
    Hourly,
    Daily,
    Weekly,
    #[default]
    Biweekly,
    Monthly,
}

impl ScrubFrequency {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Hourly => "hourly",
            Self::Daily => "daily",
            Self::Weekly => "weekly",
            Self::Biweekly => "biweekly",
            Self::Monthly => "monthly",
        }
    }

    pub fn of(word: &str) -> Option<Self> {
        [Self::Hourly, Self::Daily, Self::Weekly, Self::Biweekly, Self::Monthly]
            .into_iter()
            .find(|it| it.word() == word)
    }

    /// From the end of one scrub to the beginning of the next.
    pub const fn pause(self) -> Duration {
        let hours = match self {
            Self::Hourly => 1,
            Self::Daily => 24,
            Self::Weekly => 7 * 24,
            Self::Biweekly => 14 * 24,
            Self::Monthly => 30 * 24,
        };
        Duration::from_secs(hours * 3600)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubSettings {
    pub throttle: ScrubThrottle,
    pub frequency: ScrubFrequency,
    pub is_paused: bool,
}

/// Asks the bricks about their scrubs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scrub {
    pub volume: String,
    /// Each brick begins one now, unless one runs.
    #[serde(default)]
    pub starts: bool,
}
operation!(Scrub, "volume/bitrot/scrub" -> ScrubStatus);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubStatus {
    pub settings: ScrubSettings,
    /// Without arbiters.
    pub bricks: Vec<BrickScrub>,
    /// The folder of the bricks' logs, on the member that answers.
    pub logs: String,
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrickScrub {
    pub at: BrickRef,
    pub node: Uuid,
    /// It is on the member that answers.
    pub is_local: bool,
    /// `None`: it does not answer.
    pub report: Option<ScrubReport>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubReport {
    pub running: Option<ScrubPass>,
    /// The last one that has ended.
    pub last: Option<ScrubPass>,
    pub damage: DamageSummary,
    /// The first thousand.
    pub damaged: Vec<DamagedFile>,
}

/// One way through the files of a brick.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubPass {
    /// It only makes the sums that files lack, as after a crash.
    pub only_sums: bool,
    pub files: u64,
    /// Files that could not be opened or summed.
    pub skipped: u64,
    pub bytes: u64,
    /// How far it is, in millionths of the files.
    pub millionths: u32,
    /// Without the time in which it was paused, or the brick did not run.
    pub took_ms: u64,
    /// When it has done its last step, in milliseconds since 1970.
    pub at_ms: u64,
}

impl ScrubPass {
    pub fn bytes_per_second(&self) -> f64 {
        self.bytes as f64 * 1000.0 / self.took_ms.max(1) as f64
    }

    pub fn seconds_left(&self) -> Option<u64> {
        let done = u64::from(self.millionths);
        (self.took_ms.saturating_mul(1_000_000_u64.saturating_sub(done)) / 1000).checked_div(done)
    }
}

/// What reads and scrubs have found on a brick.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamageSummary {
    /// Since checksums were enabled.
    pub repaired_blocks: u64,
    /// The time of the last repair.
    pub repaired_ms: Option<u64>,
    /// Files with damage that no copy has mended yet.
    pub damaged_files: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamagedFile {
    pub gfid: Uuid,
    /// One of its names, written as in [`crate::snapshot::PathChange`]. Empty if the brick has noted none.
    pub path: String,
    /// In bytes. Of many ranges, the last ones are joined.
    pub ranges: Vec<Range<u64>>,
    /// The number of the snapshot in which it is damaged, and perhaps in earlier ones. The daemon then begins the path
    /// with `/.snaps/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<u64>,
}
