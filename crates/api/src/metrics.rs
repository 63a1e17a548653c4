//! The counters that a process reports over its control socket. All count from the process's start.

use serde::{Deserialize, Serialize};

/// Upper bounds of the latency slots, in microseconds; one more slot takes what lasts longer.
pub const SLOTS_US: [u64; 16] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    10_000_000,
];

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Counted {
    /// The counters of each kind of operation that has occurred.
    pub operations: Vec<OperationCounts>,
    /// Bytes of file contents read; `bytes_written` counts those written.
    pub bytes_read: u64,
    pub bytes_written: u64,
    /// How many reads were of at least `1 << index` bytes and of less than twice that.
    #[serde(default)]
    pub read_sizes: Vec<u64>,
    #[serde(default)]
    pub write_sizes: Vec<u64>,
    /// The process's other metrics.
    #[serde(default)]
    pub values: Vec<Value>,
}

impl Counted {
    /// How many operations there were.
    pub fn calls(&self) -> u64 {
        self.operations.iter().map(|operation| operation.count).sum()
    }

    /// What has been counted since `before`, by the same process.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let sizes = |now: &[u64], before: &[u64]| {
            let before = before.iter().copied().chain(std::iter::repeat(0));
            now.iter().zip(before).map(|(now, before)| now.saturating_sub(before)).collect()
        };
        let earlier = |kind: &str| before.operations.iter().find(|operation| operation.kind == kind);
        let operations = self.operations.iter().map(|operation| match earlier(&operation.kind) {
            Some(before) => operation.since(before),
            None => operation.clone(),
        });
        Self {
            operations: operations.filter(|operation| operation.count > 0).collect(),
            bytes_read: self.bytes_read.saturating_sub(before.bytes_read),
            bytes_written: self.bytes_written.saturating_sub(before.bytes_written),
            read_sizes: sizes(&self.read_sizes, &before.read_sizes),
            write_sizes: sizes(&self.write_sizes, &before.write_sizes),
            values: self.values.clone(),
        }
    }
}

/// One kind of operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationCounts {
    /// The name in `volume profile`: `LOOKUP`, `WRITE`.
    pub kind: String,
    pub count: u64,
    pub failed: u64,
    pub total_ns: u64,
    pub min_ns: u64,
    pub max_ns: u64,
    /// A latency histogram: one count for each bound in [`SLOTS_US`], then one for all slower operations.
    pub slots: Vec<u64>,
}

/// A number whose name is in the table of metrics (`mortar_observe::metrics`).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Value {
    pub metric: String,
    /// The value of the metric's last label, when the process has several values of it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub label: String,
    pub value: f64,
}

/// What clients do with one file or directory of a brick.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct FileCount {
    /// The path from the volume's root, or `gfid:` and the gfid.
    pub path: String,
    pub opens: u64,
    pub reads: u64,
    pub writes: u64,
    pub opendirs: u64,
    pub readdirs: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub fastest_read: Speed,
    pub fastest_write: Speed,
}

/// The speed and time of the fastest transfer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Speed {
    /// Millions of bytes a second.
    pub mb_per_s: f64,
    /// Milliseconds since 1970.
    pub at_ms: u64,
}

/// An operation that was slower than the threshold of a trace, with its calls to bricks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowOperation {
    /// When it began: milliseconds since 1970.
    pub at_ms: u64,
    pub operation: String,
    /// The path of the file or directory, as far as the mount knows it.
    pub path: String,
    /// The process that waited for it.
    pub pid: u32,
    pub took_us: u64,
    /// The calls to bricks that it needed.
    pub calls: Vec<BrickCall>,
}

/// One call to one brick.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrickCall {
    /// `HOST:PATH`.
    pub brick: String,
    pub operation: String,
    /// Microseconds from the start of the operation to the start of this call.
    pub after_us: u64,
    pub took_us: u64,
    /// The part of `took_us` spent in the brick's process; `disk_us` is the part of that spent in its file system.
    /// `None`: the brick does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brick_us: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_us: Option<u64>,
}

impl OperationCounts {
    /// What has been counted since `before`. The shortest and longest are those of the whole time.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let slots = self.slots.iter().enumerate();
        Self {
            kind: self.kind.clone(),
            count: self.count.saturating_sub(before.count),
            failed: self.failed.saturating_sub(before.failed),
            total_ns: self.total_ns.saturating_sub(before.total_ns),
            min_ns: self.min_ns,
            max_ns: self.max_ns,
            slots: slots.map(|(at, count)| count.saturating_sub(before.slots.get(at).copied().unwrap_or(0))).collect(),
        }
    }
}

/// The time, in microseconds, within which this share (0 to 1) of the operations ended: a slot's bound. `None` when there were
/// none.
pub fn percentile_us<'a>(operations: impl Iterator<Item = &'a OperationCounts> + Clone, share: f64) -> Option<u64> {
    let total: u64 = operations.clone().flat_map(|operation| &operation.slots).sum();
    let wanted = ((total as f64 * share).ceil() as u64).max(1);
    let mut passed = 0;
    for (at, bound) in SLOTS_US.iter().enumerate() {
        passed += operations.clone().filter_map(|operation| operation.slots.get(at)).sum::<u64>();
        if passed >= wanted {
            return Some(*bound);
        }
    }
    // The percentile lies beyond the last bound: use the longest time seen.
    (total > 0).then(|| operations.map(|operation| operation.max_ns / 1000).max()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(slots: &[u64]) -> OperationCounts {
        OperationCounts {
            count: slots.iter().sum(),
            slots: slots.to_vec(),
            max_ns: 99_000_000_000,
            ..OperationCounts::default()
        }
    }

    #[test]
    fn a_percentile_is_the_bound_of_its_slot() {
        let (quick, slow) = (operation(&[90, 9]), operation(&[0, 0, 1]));
        let at = |share| percentile_us([&quick, &slow].into_iter(), share);
        assert_eq!((at(0.5), at(0.99), at(1.0)), (Some(50), Some(100), Some(250)));
        assert_eq!(percentile_us([].into_iter(), 0.5), None);
        let mut slots = vec![0; SLOTS_US.len() + 1];
        slots[SLOTS_US.len()] = 1;
        assert_eq!(percentile_us([&operation(&slots)].into_iter(), 0.5), Some(99_000_000));
    }

    #[test]
    fn a_difference_is_what_came_in_between() {
        let now = operation(&[5, 7]);
        assert_eq!(now.since(&operation(&[5, 3])).slots, [0, 4]);
        assert_eq!(now.since(&OperationCounts::default()).count, 12);
    }
}
