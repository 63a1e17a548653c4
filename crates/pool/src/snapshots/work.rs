//! What this daemon is doing with snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;

use mortar_api::snapshot::{CopyProgress, PathChange, ScheduleFailures};
use parking_lot::Mutex;
use uuid::Uuid;

/// The ids of the older and the newer snapshot.
type Compared = (Option<Uuid>, Uuid);
type SharedProgress = Arc<Mutex<CopyProgress>>;

#[derive(Default)]
pub(crate) struct SnapshotWork {
    pub(crate) schedule_failures: Mutex<ScheduleFailures>,
    /// The restores and clones, by the volume that they write to, with their snapshot's name.
    copies: Mutex<BTreeMap<String, (String, SharedProgress)>>,
    /// The last list of changes whose pages have not all been asked for.
    pub(crate) changes: Mutex<Option<(Compared, Arc<[PathChange]>)>>,
}

/// A restore or clone is reported until this is dropped.
pub(crate) struct RunningCopy<'a> {
    work: &'a SnapshotWork,
    volume: String,
    pub(crate) progress: SharedProgress,
}

impl SnapshotWork {
    /// The caller has the volume's lock.
    pub(crate) fn begin_copy(&self, snapshot: &str, volume: &str) -> RunningCopy<'_> {
        let progress = Arc::default();
        self.copies.lock().insert(volume.to_owned(), (snapshot.to_owned(), Arc::clone(&progress)));
        RunningCopy { work: self, volume: volume.to_owned(), progress }
    }

    pub(crate) fn written_volumes(&self) -> Vec<String> {
        self.copies.lock().keys().cloned().collect()
    }

    pub(crate) fn progress(&self, snapshot: &str) -> Option<CopyProgress> {
        self.copies.lock().values().find(|(name, _)| name == snapshot).map(|(_, progress)| *progress.lock())
    }
}

impl Drop for RunningCopy<'_> {
    fn drop(&mut self) {
        self.work.copies.lock().remove(&self.volume);
    }
}
