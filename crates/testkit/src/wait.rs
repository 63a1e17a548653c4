//! Waiting for a condition with a timeout.

use std::time::{Duration, Instant};

/// Bounds of the pause between two polls. Most polls start a program, which competes with the awaited work for the
/// processor.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Polls until `done` returns true, less often the longer it takes. Returns false when `limit` has passed.
pub fn until(limit: Duration, mut done: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    loop {
        if done() {
            return true;
        }
        let waited = began.elapsed();
        if waited >= limit {
            return false;
        }
        std::thread::sleep((waited / 10).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}
