//! Brings every change to the disk before its client forgets it, or tells the clients to remember it for longer.
//!
//! Clients and the list of changes keep an unsynced change for a minute. The kernel's defaults write it sooner, but
//! hosts are tuned (`vm.dirty_expire_centisecs`, `commit=`) and disks fall behind. A power cut would then leave an old copy
//! without a mark.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mortar_types::{BACKLOG_REPORT_EVERY, COMMITTED_AFTER};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior};

use crate::store::Store;

/// The rest of the minute is for the sync, and for the report that it is late.
const COMMIT_EVERY: Duration = Duration::from_secs(40);
const OVERDUE_AFTER: Duration = COMMITTED_AFTER.saturating_sub(BACKLOG_REPORT_EVERY);

impl Store {
    /// Never returns. The first sync is at once, for the changes of a process that was killed. `report` gets the age of a
    /// backlog ([`mortar_types::Upcall::Backlog`]).
    pub async fn commit_in_time(self: Arc<Self>, report: impl Fn(Duration)) {
        keep_up(|| self.commit(), &self.hurry, report).await;
    }

    /// Brings the next sync forward, because a client has gone with its memory. A brick without replicas has no copy to
    /// differ from.
    pub(crate) fn commit_soon(&self) {
        if self.brick.tree.settings.get().lists_changes {
            self.hurry.notify_one();
        }
    }

    /// Returns whether all earlier changes are on the disk.
    async fn commit(&self) -> bool {
        let brick = Arc::clone(&self.brick);
        let committing = move || {
            let sealed = brick.tree.sums.seal();
            if brick.is_uncommitted.swap(false, Ordering::AcqRel) || sealed.is_some() {
                brick.syncing().sync_all_unasked()?;
            }
            // No client waits for the sums.
            drop(sealed.map(|sealed| tokio::task::spawn_blocking(move || brick.tree.sums.store(sealed))));
            Ok::<_, mortar_types::Errno>(())
        };
        if let Ok(Err(errno)) = tokio::task::spawn_blocking(committing).await {
            tracing::error!(%errno, "the brick's file system could not be synced: check the disk, then run `volume verify`");
            self.brick.is_uncommitted.store(true, Ordering::Release);
            return false;
        }
        true
    }
}

async fn keep_up<F: Future<Output = bool>>(commit: impl Fn() -> F, hurry: &Notify, report: impl Fn(Duration)) {
    let committed_until = Mutex::new(Instant::now());
    let commits = async {
        let mut turns = tokio::time::interval(COMMIT_EVERY);
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = turns.tick() => {}
                () = hurry.notified() => {}
            }
            let began = Instant::now();
            if commit().await {
                *committed_until.lock() = began;
            }
        }
    };
    let reports = async {
        loop {
            let age = committed_until.lock().elapsed();
            let is_overdue = age >= OVERDUE_AFTER;
            if is_overdue {
                tracing::warn!(?age, "the disk is behind with unsynced changes, so clients remember them for longer");
                report(age);
            }
            tokio::time::sleep(if is_overdue { BACKLOG_REPORT_EVERY } else { OVERDUE_AFTER.saturating_sub(age) }).await;
        }
    };
    tokio::join!(commits, reports);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ages that are reported if the second sync takes `seconds`.
    async fn reported(seconds: u64, succeeds: bool) -> Vec<u64> {
        let (ages, syncs) = (Mutex::new(Vec::new()), Mutex::new([(1, true), (seconds, succeeds)].into_iter()));
        let commit = || async {
            let (seconds, succeeds) = syncs.lock().next().unwrap_or((1, true));
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            succeeds
        };
        let report = |age: Duration| ages.lock().push(age.as_secs());
        tokio::time::timeout(COMMIT_EVERY * 10, keep_up(commit, &Notify::new(), report)).await.unwrap_err();
        ages.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_leave_together_cause_one_further_sync() {
        let (syncs, hurry) = (Mutex::new(0), Notify::new());
        let commit = || async {
            *syncs.lock() += 1;
            true
        };
        (0..3).for_each(|_| hurry.notify_one());
        tokio::time::timeout(COMMIT_EVERY / 2, keep_up(commit, &hurry, drop)).await.unwrap_err();
        assert_eq!(syncs.into_inner(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_or_failed_sync_is_reported_before_clients_forget_its_changes() {
        assert_eq!(reported(9, true).await, [0; 0]);
        assert_eq!(reported(35, true).await, [50, 60, 70]);
        assert_eq!(reported(1, false).await, [50, 60, 70, 80]);
    }
}
