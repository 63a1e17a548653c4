//! Completes what layers leave for later, as a process that has changed the volume must before it ends.

use std::time::Duration;

use futures::future::join_all;
use mortar_types::Errno;
use tokio::time::{sleep, timeout};

use super::Graph;

/// How long it waits for the bricks to take back locks and marks.
const QUIESCE_LIMIT: Duration = Duration::from_secs(5);
/// How long it waits for the bricks to sync its last changes.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(20);
/// How often, and after which pause, a sweep is repeated that another one is in the way of.
const SWEEPS: u32 = 50;
const BETWEEN_SWEEPS: Duration = Duration::from_millis(200);

impl Graph {
    /// Succeeds when no removed file has shards left.
    ///
    /// # Errors
    /// EBUSY: such a file is still open, or another client is removing its shards.
    pub async fn sweep_shards(&self) -> Result<(), Errno> {
        let Some(shard) = self.layers.values().find_map(|layer| layer.shard.as_ref()) else { return Ok(()) };
        for _ in 0..SWEEPS {
            if shard.sweep().await {
                return Ok(());
            }
            sleep(BETWEEN_SWEEPS).await;
        }
        Err(Errno::EBUSY)
    }

    /// Completes what the layers do after they have answered a change.
    pub(crate) async fn complete_changes(&self) {
        if let Some(shard) = self.layers.values().find_map(|layer| layer.shard.as_ref()) {
            shard.store_times().await;
        }
    }

    /// Releases the locks and marks that the replicate layers hold, so that no dirty mark is left for the healer, and
    /// hands the unsynced changes over. A brick that does not answer must not keep the process alive: its marks are healed
    /// when it returns.
    pub async fn leave(&self) {
        for set in self.sets() {
            if timeout(QUIESCE_LIMIT, set.layer.quiesce()).await.is_err() {
                tracing::warn!("a brick does not answer; its locks end with the connection");
            }
        }
        if timeout(HAND_OVER_LIMIT, join_all(self.sets().iter().map(|set| set.layer.hand_over()))).await.is_err() {
            tracing::warn!("the bricks have not synced the last changes in time");
        }
    }
}
