//! When the mounted folders are counted. A count takes long, so it runs in the background and a call gets the last one.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::walk;
use crate::rules::capacity::Contents;

/// A folder rests for at least this many times as long as its count took, which bounds the load from large folders.
const REST_FACTOR: u32 = 20;

/// How long the call that starts a folder's first count waits for it. Most folders are small.
const FIRST_WAIT: Duration = Duration::from_secs(1);

pub(super) struct Counts {
    /// Zero: never.
    every: Duration,
    /// By the path of the mount.
    tallies: Mutex<HashMap<PathBuf, Arc<Tally>>>,
}

#[derive(Default)]
struct Tally {
    progress: Mutex<Progress>,
    ended: Condvar,
    stop: AtomicBool,
}

#[derive(Default)]
struct Progress {
    last: Option<Contents>,
    is_counting: bool,
    /// `None` before the first count has ended.
    rests_until: Option<Instant>,
}

impl Counts {
    pub(super) fn new(every: Duration) -> Self {
        Self { every, tallies: Mutex::default() }
    }

    /// The last count of the mount at `path`. Starts the next one if it is due.
    pub(super) fn latest(&self, path: &Path) -> Option<Contents> {
        if self.every.is_zero() {
            return None;
        }
        let tally = Arc::clone(self.tallies.lock().entry(path.to_owned()).or_default());
        let mut progress = tally.progress.lock();
        if !progress.is_counting && progress.rests_until.is_none_or(|until| until <= Instant::now()) {
            progress.is_counting = true;
            let (shared, path, every) = (Arc::clone(&tally), path.to_owned(), self.every);
            std::thread::spawn(move || shared.count(&path, every));
            if progress.last.is_none() {
                tally.ended.wait_for(&mut progress, FIRST_WAIT);
            }
        }
        progress.last
    }

    /// Ends the count at `path`, whose open directories would keep the mount busy.
    pub(super) fn forget(&self, path: &Path) {
        let Some(tally) = self.tallies.lock().remove(path) else { return };
        tally.stop.store(true, Ordering::Relaxed);
        tally.ended.wait_while(&mut tally.progress.lock(), |progress| progress.is_counting);
    }
}

impl Tally {
    fn count(&self, path: &Path, every: Duration) {
        let began = Instant::now();
        let counted = walk::count(path, &self.stop);
        let mut progress = self.progress.lock();
        match counted {
            Ok(contents) => progress.last = Some(contents),
            Err(error) => tracing::info!(path = %path.display(), %error, "a count has not come to its end"),
        }
        progress.is_counting = false;
        progress.rests_until = Some(Instant::now() + every.max(began.elapsed() * REST_FACTOR));
        self.ended.notify_all();
    }
}
