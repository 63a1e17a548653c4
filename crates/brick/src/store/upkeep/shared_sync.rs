//! One sync of the file system for all callers that want one at the same time.

use mortar_sys::Result;
use mortar_types::Errno;
use parking_lot::{Condvar, Mutex};

/// Syncs are made one after the other. Each serves all callers that had asked before it began.
#[derive(Default)]
pub(crate) struct SharedSync {
    state: Mutex<SyncCounts>,
    ended: Condvar,
}

/// Syncs are counted from 1.
#[derive(Default)]
struct SyncCounts {
    begun: u64,
    ended: u64,
    /// The number of the last sync that failed, and its error.
    failed: Option<(u64, Errno)>,
}

impl SharedSync {
    /// Makes the next sync fail, and one that is under way.
    pub(crate) fn fail_next(&self, errno: Errno) {
        let mut state = self.state.lock();
        state.failed = Some((state.begun + 1, errno));
    }

    /// Returns when a sync has ended that began after this call: the caller's own or another's.
    ///
    /// # Errors
    /// The error of that sync, or of a later one.
    pub(crate) fn run(&self, sync: impl FnOnce() -> Result<()>) -> Result<()> {
        let mut state = self.state.lock();
        let wanted = state.begun + 1;
        while state.ended < wanted && state.begun > state.ended {
            self.ended.wait(&mut state);
        }
        if state.ended < wanted {
            state.begun += 1;
            drop(state);
            let result = sync();
            state = self.state.lock();
            state.ended = state.begun;
            if let Err(errno) = result {
                state.failed = Some((state.ended, errno));
            }
            self.ended.notify_all();
        }
        match state.failed {
            Some((at, errno)) if at >= wanted => Err(errno),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::sync::{Arc, Barrier};
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_failure_that_nobody_waited_for_is_reported_once() {
        let shared = SharedSync::default();
        shared.fail_next(Errno::EIO);
        assert_eq!([shared.run(|| Ok(())), shared.run(|| Ok(()))], [Err(Errno::EIO), Ok(())]);
    }

    #[test]
    fn who_comes_during_a_sync_shares_the_next_one() {
        let (shared, syncs) = (Arc::new(SharedSync::default()), Arc::new(AtomicU32::new(0)));
        let runs = Arc::new(Barrier::new(2));
        let first = std::thread::spawn({
            let (shared, runs) = (Arc::clone(&shared), Arc::clone(&runs));
            move || {
                shared.run(|| {
                    runs.wait();
                    // Until the others have come.
                    std::thread::sleep(Duration::from_millis(300));
                    Err(Errno::EIO)
                })
            }
        });
        runs.wait();
        let others: Vec<_> = (0..8)
            .map(|_| {
                let (shared, syncs) = (Arc::clone(&shared), Arc::clone(&syncs));
                std::thread::spawn(move || {
                    shared.run(|| {
                        syncs.fetch_add(1, Ordering::Relaxed);
                        Ok(())
                    })
                })
            })
            .collect();
        assert_eq!(first.join().expect("no panic"), Err(Errno::EIO));
        for other in others {
            assert_eq!(other.join().expect("no panic"), Ok(()), "the one that failed was not theirs");
        }
        assert_eq!(syncs.load(Ordering::Relaxed), 1);
    }
}
