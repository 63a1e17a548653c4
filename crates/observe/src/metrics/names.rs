//! Every metric, once: its name, kind, labels and meaning. `docs/metrics.md` is made from this table (a test compares them), and
//! dashboards and alerts use nothing else. Names stay; new ones may come.

use mortar_api::metrics::Value;

/// How a metric behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    /// Latencies: `_bucket`, `_sum`, `_count`, in seconds.
    Histogram,
}

impl Kind {
    /// Prometheus's word.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Metric {
    pub name: &'static str,
    pub kind: Kind,
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

impl Metric {
    /// The metric of this name; `None` if it is unknown, as names from a process of another version may be.
    pub fn by_name(name: &str) -> Option<&'static Self> {
        ALL.iter().copied().find(|metric| metric.name == name)
    }

    /// A value of this metric, in the form in which a process reports it.
    pub fn value(&self, value: u64) -> Value {
        Value { metric: self.name.to_owned(), label: String::new(), value: value as f64 }
    }
}

macro_rules! metrics {
    ($($constant:ident = $kind:ident $name:literal [$($label:literal),*] $help:literal;)*) => {
        $(pub const $constant: &Metric =
            &Metric { name: $name, kind: Kind::$kind, labels: &[$($label),*], help: $help };)*

        /// In the order of the manual.
        pub const ALL: &[&Metric] = &[$($constant),*];
    };
}

metrics! {
    FINDING = Gauge "mortar_finding" ["code", "severity", "volume", "subject"]
        "1 for each thing that is wrong in the pool now, as mortar status has it; mortar explain CODE says more. Every member tells of all.";
    MEMBER_CONNECTED = Gauge "mortar_member_connected" ["member"] "Whether this node reaches the member.";
    CLOCK_AHEAD = Gauge "mortar_member_clock_ahead_seconds" ["member"] "How far the member's clock is ahead of this node's.";
    POOL_QUORUM = Gauge "mortar_pool_quorum" [] "Whether the pool has a leader that a majority follows.";
    POOL_LEADER = Gauge "mortar_pool_leader" [] "Whether this node leads the pool's log.";
    POOL_LOG_APPLIED = Gauge "mortar_pool_log_applied" [] "The last entry of the pool's log that this node has applied.";
    POOL_REVISION = Gauge "mortar_pool_revision" [] "How often the pool's configuration has changed.";

    PROCESS_UP = Gauge "mortar_process_up" ["process"]
        "Whether a process that is to run on this node does: mortard, heald, a brick (HOST:PATH), a rebalance, a mount.";
    PROCESS_START = Gauge "mortar_process_start_time_seconds" ["process"] "When the process began, since 1970.";
    PROCESS_CPU = Counter "mortar_process_cpu_seconds_total" ["process"] "Processor time that the process has used.";
    PROCESS_MEMORY = Gauge "mortar_process_memory_bytes" ["process"] "Memory of the process, without files it has mapped.";
    PROCESS_FILES = Gauge "mortar_process_open_files" ["process"] "Descriptors that the process has open.";

    BRICK_SECONDS = Histogram "mortar_brick_operation_seconds" ["volume", "brick", "operation"]
        "Time that the brick took for calls of clients, from the whole call to the whole answer.";
    BRICK_FAILED = Counter "mortar_brick_operations_failed_total" ["volume", "brick", "operation"]
        "Calls that were answered with an error; a LOOKUP of a name that is not there is one.";
    BRICK_IO_ERRORS = Counter "mortar_brick_io_errors_total" ["volume", "brick"] "Calls that failed because the disk did.";
    BRICK_REPAIRED = Counter "mortar_brick_repaired_blocks_total" ["volume", "brick"] "Blocks that did not fit their checksums, and were repaired.";
    BRICK_DAMAGED = Gauge "mortar_brick_damaged_files" ["volume", "brick"] "Files with such blocks that no copy has repaired.";
    BRICK_READ = Counter "mortar_brick_read_bytes_total" ["volume", "brick"] "Contents that clients have read.";
    BRICK_WRITTEN = Counter "mortar_brick_written_bytes_total" ["volume", "brick"] "Contents that clients have written.";
    BRICK_CLIENTS = Gauge "mortar_brick_clients" ["volume", "brick"] "Connections of clients, healers among them.";
    BRICK_REFUSED = Counter "mortar_brick_refused_clients_total" ["volume", "brick"]
        "Attempts to connect that auth.allow or auth.reject has refused.";
    BRICK_LOCKS = Gauge "mortar_brick_locks_waiting" ["volume", "brick"] "Requests for locks that wait for other clients.";
    BRICK_PROMISES = Gauge "mortar_brick_promises" ["volume", "brick"]
        "Inodes of which the brick has promised clients to tell them when they change (leases of their caches).";
    BRICK_OPEN_FILES = Gauge "mortar_brick_open_files" ["volume", "brick"] "Files and directories that clients have open.";
    DISK_SIZE = Gauge "mortar_brick_disk_size_bytes" ["volume", "brick"] "Size of the file system below the brick.";
    DISK_FREE = Gauge "mortar_brick_disk_free_bytes" ["volume", "brick"] "What clients may still fill of it.";
    DISK_INODES = Gauge "mortar_brick_disk_inodes" ["volume", "brick"] "Inodes of the file system; 0: as many as needed.";
    DISK_INODES_FREE = Gauge "mortar_brick_disk_inodes_free" ["volume", "brick"] "Inodes that are left.";
    LIMIT_USED = Gauge "mortar_limit_used_ratio" ["volume", "subject", "unit"]
        "How much of its hard limit a folder, user or group has used; only for the 100 fullest that are beyond their soft limits.";
    SNAPSHOTS = Gauge "mortar_snapshots" ["volume"] "How many snapshots the volume has, without those of mirrors.";
    SNAPSHOT_AGE = Gauge "mortar_snapshot_age_seconds" ["volume"] "How old the volume's newest snapshot is.";
    SNAPSHOT_BYTES = Gauge "mortar_snapshot_bytes" ["volume"] "What all snapshots take of the volume's space.";
    MIRROR_LAG = Gauge "mortar_mirror_lag_seconds" ["volume", "other"] "How old the newest snapshot is that both sites of a mirror have.";

    HEAL_PENDING = Gauge "mortar_heal_pending" ["volume"] "What this node's heal daemon has left to heal.";
    HEAL_SPLIT_BRAIN = Gauge "mortar_heal_split_brain" ["volume"] "What of that is in split-brain and waits for a person.";
    HEALED = Counter "mortar_healed_total" ["volume"] "Inodes that this node's heal daemon has healed.";
    HEALED_BYTES = Counter "mortar_healed_bytes_total" ["volume"] "Contents that it has copied.";

    REBALANCE_RUNS = Gauge "mortar_rebalance_running" ["volume"] "Whether this node moves files of the volume.";
    REBALANCED = Counter "mortar_rebalanced_files_total" ["volume"] "Files that this node has moved in the volume's present or last job.";
    REBALANCED_BYTES = Counter "mortar_rebalanced_bytes_total" ["volume"] "Their sizes.";
    REBALANCE_FAILED = Counter "mortar_rebalance_failures_total" ["volume"] "Files that could not be moved.";

    MOUNT_SECONDS = Histogram "mortar_mount_operation_seconds" ["volume", "mount", "operation"]
        "Time that applications waited for the mount, by what the kernel asked of it.";
    MOUNT_FAILED = Counter "mortar_mount_operations_failed_total" ["volume", "mount", "operation"]
        "Requests of the kernel that were answered with an error.";
    MOUNT_READ = Counter "mortar_mount_read_bytes_total" ["volume", "mount"] "Contents that applications have read through the mount.";
    MOUNT_WRITTEN = Counter "mortar_mount_written_bytes_total" ["volume", "mount"] "Contents that they have written.";
    MOUNT_BRICK = Gauge "mortar_mount_brick_connected" ["volume", "mount", "brick"] "Whether the mount reaches the brick.";
    MOUNT_CACHE_HITS = Counter "mortar_mount_cache_hits_total" ["volume", "mount"]
        "Reads of small files that the mount's cache has answered.";
    MOUNT_CACHE_MISSES = Counter "mortar_mount_cache_misses_total" ["volume", "mount"] "Reads that went to the bricks.";
    MOUNT_INODES = Gauge "mortar_mount_inodes" ["volume", "mount"] "Inodes that the kernel knows of the mount.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_prometheus_and_are_unique() {
        for (at, metric) in ALL.iter().enumerate() {
            assert_eq!(metric.name.ends_with("_total"), metric.kind == Kind::Counter, "{}", metric.name);
            assert!(metric.name.starts_with("mortar_") && !ALL[..at].iter().any(|other| other.name == metric.name));
            assert!(metric.kind != Kind::Histogram || metric.name.ends_with("_seconds"), "{}", metric.name);
        }
        assert_eq!(Metric::by_name("mortar_finding"), Some(FINDING));
    }
}
