//! What a pool has done in the last hours. Members keep it in memory, for their own bricks.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::operation;

/// The time between two points, in milliseconds.
pub const STEP_MS: u64 = 15_000;
/// How many points are kept: six hours.
pub const POINTS_MAX: usize = 1440;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetHistory {}
operation!(GetHistory, "pool/history" -> History);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    /// When the last point ends: milliseconds since 1970.
    pub end_ms: u64,
    pub step_ms: u64,
    /// The points of each volume, oldest first; all volumes have the same number. `None`: no member has data for that
    /// step.
    pub volumes: BTreeMap<String, Vec<Option<Point>>>,
}

/// Averages over one step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Point {
    #[serde(rename = "ops")]
    pub operations_per_s: f32,
    #[serde(rename = "read")]
    pub read_bytes_per_s: f32,
    #[serde(rename = "written")]
    pub written_bytes_per_s: f32,
    /// The 99th percentile of latency, in microseconds; 0: there were no operations.
    pub p99_us: f32,
}

/// One brick's points, as its node has them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BrickHistory {
    pub volume: String,
    pub path: String,
    /// The step of the first point: milliseconds since 1970 divided by [`STEP_MS`].
    pub first_step: u64,
    pub points: Vec<Option<Point>>,
}
