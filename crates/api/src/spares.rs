//! Spares: folders in which the pool makes a new brick when one is lost.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::operation;
use crate::status::{Disk, Room};
use crate::volume::BrickRef;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListSpares {}
operation!(ListSpares, "pool/spares" -> SpareList);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareList {
    pub spares: Vec<SpareSummary>,
    pub waits: Waits,
    pub is_in_maintenance: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareSummary {
    pub at: BrickRef,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room: Option<Room>,
    /// Why it cannot take a brick now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "change")]
pub enum ChangeSpares {
    /// Makes the folder if it is missing. `force` accepts one on the root file system.
    Add {
        at: BrickRef,
        #[serde(default)]
        force: bool,
    },
    /// The bricks in it stay.
    Remove {
        at: BrickRef,
    },
    Wait {
        after: Loss,
        seconds: u32,
    },
    /// While it is on, the pool changes no brick by itself.
    Maintenance {
        is_on: bool,
    },
}
operation!(ChangeSpares, "pool/spares/change" -> ());

/// How a brick was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Loss {
    /// Its disk answers with errors, or has become read-only.
    Disk,
    /// Its host does not answer, or its disk hangs or is not mounted. All that may pass.
    Host,
}

/// For how long a brick must be lost before it is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waits {
    pub disk_s: u32,
    pub host_s: u32,
}

impl Default for Waits {
    fn default() -> Self {
        Self { disk_s: 60, host_s: 1800 }
    }
}

impl Waits {
    pub const fn seconds_after(self, loss: Loss) -> u32 {
        match loss {
            Loss::Disk => self.disk_s,
            Loss::Host => self.host_s,
        }
    }
}

/// What a member sees of one of its spares.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareReport {
    pub path: String,
    /// `None`: the folder does not exist.
    pub disk: Option<Disk>,
}

/// What only the pool's leader knows of the changes that it makes by itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReport {
    /// By `HOST:PATH`: how much of its wait a lost brick has behind it.
    pub waited_ms: BTreeMap<String, u64>,
    /// The latest last.
    pub failed_replacements: Vec<FailedReplacement>,
    /// By volume: why the current step of its growth has failed.
    pub failed_steps: BTreeMap<String, String>,
    /// By the ids of the volume and of the other site's, as `ID/ID`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub mirrors: BTreeMap<String, crate::mirror::MirrorWork>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedReplacement {
    /// `HOST:PATH`.
    pub brick: String,
    pub spare: BrickRef,
    pub why: String,
}
