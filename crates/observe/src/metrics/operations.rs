//! Counters of calls: how many of each kind, how long they took, how many failed.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mortar_api::metrics::{Counted, OperationCounts, SLOTS_US, Value};

/// Upper bound of kind numbers, which are fop numbers or FUSE opcodes.
const KINDS: usize = 64;

/// False with `MORTAR_METRICS=off`. The switch exists to measure that counting costs less than a ten-thousandth of a
/// call over the network.
static IS_ON: LazyLock<bool> = LazyLock::new(|| std::env::var_os("MORTAR_METRICS").is_none_or(|value| value != "off"));

/// Calls by kind. Threads may count at the same time; a reader sees each counter as of some moment around the reading.
#[derive(Debug)]
pub struct Operations([CallCounters; KINDS]);

#[derive(Debug)]
struct CallCounters {
    failed: AtomicU64,
    total_ns: AtomicU64,
    min_ns: AtomicU64,
    max_ns: AtomicU64,
    /// Histogram buckets. Their sum is the number of calls.
    slots: [AtomicU64; SLOTS_US.len() + 1],
}

impl Default for Operations {
    fn default() -> Self {
        Self([const { CallCounters::new() }; KINDS])
    }
}

impl Operations {
    /// To be called before the work; `None` when nothing is counted.
    pub fn begin() -> Option<Instant> {
        IS_ON.then(Instant::now)
    }

    /// Counts a finished call and returns how long it took; zero if `began` is `None`.
    pub fn end(&self, kind: u32, began: Option<Instant>, failed: bool) -> Duration {
        let Some(took) = began.map(|began| began.elapsed()) else { return Duration::ZERO };
        if let Some(one) = self.0.get(kind as usize) {
            one.count(took, failed);
        }
        took
    }

    /// The counters of all kinds that have occurred, named by `label`.
    pub fn read(&self, label: impl Fn(u32) -> &'static str) -> Vec<OperationCounts> {
        let kinds = (0..).zip(&self.0);
        kinds.filter_map(|(kind, one)| one.read(label(kind))).collect()
    }
}

impl CallCounters {
    const fn new() -> Self {
        Self {
            failed: AtomicU64::new(0),
            total_ns: AtomicU64::new(0),
            min_ns: AtomicU64::new(u64::MAX),
            max_ns: AtomicU64::new(0),
            slots: [const { AtomicU64::new(0) }; SLOTS_US.len() + 1],
        }
    }

    fn count(&self, took: Duration, failed: bool) {
        let took_ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let slot = SLOTS_US.partition_point(|bound| bound * 1000 < took_ns);
        self.slots[slot].fetch_add(1, Ordering::Relaxed);
        self.total_ns.fetch_add(took_ns, Ordering::Relaxed);
        if failed {
            self.failed.fetch_add(1, Ordering::Relaxed);
        }
        // New extremes are rare, and a load is cheaper than an atomic update.
        if took_ns < self.min_ns.load(Ordering::Relaxed) {
            self.min_ns.fetch_min(took_ns, Ordering::Relaxed);
        }
        if took_ns > self.max_ns.load(Ordering::Relaxed) {
            self.max_ns.fetch_max(took_ns, Ordering::Relaxed);
        }
    }

    fn read(&self, kind: &str) -> Option<OperationCounts> {
        let slots: Vec<u64> = self.slots.iter().map(|slot| slot.load(Ordering::Relaxed)).collect();
        let count = slots.iter().sum();
        (count > 0).then(|| OperationCounts {
            kind: kind.to_owned(),
            count,
            failed: self.failed.load(Ordering::Relaxed),
            total_ns: self.total_ns.load(Ordering::Relaxed),
            min_ns: self.min_ns.load(Ordering::Relaxed),
            max_ns: self.max_ns.load(Ordering::Relaxed),
            slots,
        })
    }
}

/// A histogram of transfer sizes by power of two, and the total of their bytes.
#[derive(Debug)]
pub struct Sizes {
    slots: [AtomicU64; Self::SLOTS],
    bytes: AtomicU64,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { slots: [const { AtomicU64::new(0) }; Self::SLOTS], bytes: AtomicU64::new(0) }
    }
}

impl Sizes {
    /// Number of buckets: enough for 2 GiB, and no message is larger.
    pub const SLOTS: usize = 32;

    pub fn count(&self, bytes: usize) {
        if bytes == 0 || !*IS_ON {
            return;
        }
        self.slots[(bytes.ilog2() as usize).min(Self::SLOTS - 1)].fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// How many transfers were of at least `1 << index` bytes and less than twice that.
    pub fn read(&self) -> Vec<u64> {
        self.slots.iter().map(|slot| slot.load(Ordering::Relaxed)).collect()
    }
}

/// Calls, and what they read and wrote.
#[derive(Debug, Default)]
pub struct Traffic {
    pub operations: Operations,
    pub reads: Sizes,
    pub writes: Sizes,
}

impl Traffic {
    /// `label`: as for [`Operations::read`]; `values`: what else the process has counted.
    pub fn read(&self, label: impl Fn(u32) -> &'static str, values: Vec<Value>) -> Counted {
        Counted {
            operations: self.operations.read(label),
            bytes_read: self.reads.bytes(),
            bytes_written: self.writes.bytes(),
            read_sizes: self.reads.read(),
            write_sizes: self.writes.read(),
            values,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_by_kind_and_time() {
        let operations = Operations::default();
        for (ms, failed) in [(1, false), (30, true), (2, false)] {
            let began = Instant::now().checked_sub(Duration::from_millis(ms));
            operations.end(27, began, failed);
        }
        operations.end(27, None, false);
        operations.end(9999, Some(Instant::now()), false);
        let read = operations.read(|kind| if kind == 27 { "LOOKUP" } else { "?" });
        let [lookup] = &read[..] else { panic!("{read:?}") };
        assert_eq!((lookup.kind.as_str(), lookup.count, lookup.failed), ("LOOKUP", 3, 1));
        assert!(lookup.min_ns >= 1_000_000 && lookup.max_ns >= 30_000_000 && lookup.total_ns >= 33_000_000);
        assert_eq!(lookup.slots.iter().sum::<u64>(), 3);
        assert_eq!(lookup.slots[..4], [0; 4], "nothing took less than a millisecond");
    }

    #[test]
    fn sizes_are_counted_by_their_power_of_two() {
        let sizes = Sizes::default();
        [0, 1, 4095, 4096, 8191].into_iter().for_each(|bytes| sizes.count(bytes));
        let read = sizes.read();
        assert_eq!((read[0], read[11], read[12], sizes.bytes()), (1, 1, 2, 1 + 4095 + 4096 + 8191));
    }
}
