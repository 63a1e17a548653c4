//! Brings every change to the disk before its client forgets it.
//!
//! Clients and the list of changed directories keep an unsynced change for a minute. The kernel's defaults write it sooner, but
//! hosts are tuned (`vm.dirty_expire_centisecs`, `commit=`), and a power cut would then leave an old copy without a mark.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::MissedTickBehavior;

use crate::store::Store;

/// The rest of the minute is for the sync.
const COMMIT_EVERY: Duration = Duration::from_secs(40);

impl Store {
    /// Never returns. The first sync is at once, for the changes of a process that was killed.
    pub async fn commit_in_time(self: Arc<Self>) {
        let mut turns = tokio::time::interval(COMMIT_EVERY);
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            turns.tick().await;
            let brick = Arc::clone(&self.brick);
            if brick.is_uncommitted.swap(false, Ordering::AcqRel)
                && let Ok(Err(errno)) = tokio::task::spawn_blocking(move || brick.syncing().sync_all()).await
            {
                tracing::warn!(%errno, "the brick's file system could not be synced");
                self.brick.is_uncommitted.store(true, Ordering::Release);
            }
        }
    }
}
