//! The controller's work in the background: it brings folders to new bricks, keeps their limits, and removes the contents of deleted ones.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::Duration;

use super::shelf::Shelf;
use super::volumes::Volumes;
use crate::error::Result;

/// The pause between two rounds of a job, unless it is woken.
const PAUSE: Duration = Duration::from_secs(60);

/// The handle of two threads, which end with it. There are two because a large folder takes hours to remove.
pub(super) struct Upkeep {
    trash: SyncSender<()>,
    _visits: SyncSender<()>,
}

impl Upkeep {
    pub(super) fn start(volumes: &Arc<Volumes>) -> Self {
        let visit =
            |volumes: &Volumes, shelf: &Shelf| shelf.visit_folders().and_then(|()| volumes.follow_records(shelf));
        Self { trash: repeat(volumes, |_, shelf| shelf.empty_trash()), _visits: repeat(volumes, visit) }
    }

    pub(super) fn empty_trash_soon(&self) {
        // A full channel will wake the thread as well.
        let _ = self.trash.try_send(());
    }
}

/// Does `job` on every volume: now, after each pause, and when the result is sent to.
fn repeat(volumes: &Arc<Volumes>, job: fn(&Volumes, &Shelf) -> Result<()>) -> SyncSender<()> {
    let (volumes, (wake, woken)) = (Arc::clone(volumes), mpsc::sync_channel(1));
    std::thread::spawn(move || {
        loop {
            for volume in &volumes.names {
                if let Err(error) = volumes.open(volume).and_then(|shelf| job(&volumes, &shelf)) {
                    tracing::warn!(volume, %error, "upkeep is put off");
                }
            }
            if woken.recv_timeout(PAUSE) == Err(RecvTimeoutError::Disconnected) {
                return;
            }
        }
    });
    wake
}
