//! The pool's consensus: openraft over a redb file, with the state machine of `mortar_logic::pool`.
//!
//! `log` and `machine` are openraft's storage, both in the file of `database`; `network` sends its messages;
//! `election` decides when a silent leader is replaced.

mod database;
pub(crate) mod election;
mod log;
mod machine;
mod network;

use std::io::Cursor;
use std::sync::Arc;

use mortar_logic::pool::{Applied, Command, Refusal};
use openraft::{BasicNode, Config, SnapshotPolicy};
use uuid::Uuid;

pub(crate) use database::Database;
pub use database::DatabaseError;
pub(crate) use machine::View;
pub(crate) use network::{APPEND, Network, SNAPSHOT, VOTE};

openraft::declare_raft_types!(
    /// Our consensus: commands in, their outcome out; members are known by their uuid.
    pub(crate) TypeConfig:
        D = Command,
        R = Outcome,
        NodeId = Uuid,
        Node = BasicNode,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
);

/// What applying an entry answers. Entries without a command (membership, a new leader's first) change nothing.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub(crate) struct Outcome(pub Result<Applied, Refusal>);

pub(crate) type Raft = openraft::Raft<TypeConfig>;
pub(crate) type Metrics = openraft::RaftMetrics<Uuid, BasicNode>;

/// Milliseconds between a leader's heartbeats.
const HEARTBEAT_MS: u64 = 250;
/// A snapshot is taken after this many entries, and as many older entries are kept for members that were away.
const SNAPSHOT_ENTRIES: u64 = 1000;
/// A snapshot is sent in pieces of this size, each byte as a JSON number of up to four characters.
const SNAPSHOT_CHUNK_BYTES: u64 = 256 << 10;
/// The timeout for connecting, sending one piece and, after the last one, installing the snapshot. After a timeout
/// openraft starts again.
const SNAPSHOT_CHUNK_MS: u64 = 10_000;

/// A batch must be answered within one heartbeat, also by a far member whose TCP window is still small.
const BATCH_ENTRIES: u64 = 16;

fn config() -> Config {
    Config {
        cluster_name: "mortar".to_owned(),
        heartbeat_interval: HEARTBEAT_MS,
        election_timeout_min: election::TIMEOUT_MS.start,
        election_timeout_max: election::TIMEOUT_MS.end,
        max_payload_entries: BATCH_ENTRIES,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_ENTRIES),
        max_in_snapshot_log_to_keep: SNAPSHOT_ENTRIES,
        snapshot_max_chunk_size: SNAPSHOT_CHUNK_BYTES,
        install_snapshot_timeout: SNAPSHOT_CHUNK_MS,
        ..Config::default()
    }
}

/// Starts the consensus over a database that may hold the data of an earlier run.
///
/// # Errors
/// When the database cannot be read.
pub(crate) async fn start(
    id: Uuid,
    database: &Database,
    network: Network,
    view: tokio::sync::watch::Sender<Arc<View>>,
) -> Result<Raft, openraft::error::Fatal<Uuid>> {
    let machine = machine::Machine::new(database.clone(), view);
    Raft::new(id, Arc::new(config()), network, log::Log::new(database.clone()), machine).await
}

/// The state as stored, before any consensus runs: what is served right after a restart.
///
/// # Errors
/// When the database cannot be read.
pub(crate) fn stored_view(database: &Database) -> Result<View, DatabaseError> {
    Ok(database.machine()?.map_or_else(View::default, |stored| View {
        applied_index: stored.applied.map_or(0, |id| id.index),
        state: stored.state,
        ..View::default()
    }))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_batch_of_usual_entries_needs_one_round_trip_of_a_new_connection() {
        const FIRST_WINDOW_BYTES: u64 = 10 * 1448;
        const ENTRY_BYTES: u64 = 800;
        assert!(super::config().max_payload_entries * ENTRY_BYTES <= FIRST_WINDOW_BYTES);
    }

    #[test]
    fn a_piece_of_a_snapshot_passes_a_slow_link_in_time() {
        const BITS_PER_MS: u64 = 2000;
        let config = super::config();
        let sending_ms = config.snapshot_max_chunk_size * 4 * 8 / BITS_PER_MS;
        assert!(2 * sending_ms < config.install_snapshot_timeout, "as much is left for connecting and the disk");
    }
}
