//! When the next checkpoint is due.

use std::time::Instant;

use parking_lot::{Condvar, Mutex};

#[derive(Default)]
struct Due {
    at: Option<Instant>,
    is_over: bool,
}

/// One thread waits for the earliest time that was set.
#[derive(Default)]
pub(super) struct Alarm {
    due: Mutex<Due>,
    changed: Condvar,
}

impl Alarm {
    /// Does nothing where an earlier time is set.
    pub(super) fn set(&self, at: Instant) {
        let mut due = self.due.lock();
        if due.at.is_none_or(|earlier| at < earlier) {
            due.at = Some(at);
            self.changed.notify_one();
        }
    }

    pub(super) fn stop(&self) {
        self.due.lock().is_over = true;
        self.changed.notify_one();
    }

    /// Waits for the time that was set, but at least until `earliest`. Returns false once the alarm is stopped.
    pub(super) fn wait(&self, earliest: Instant) -> bool {
        let mut due = self.due.lock();
        loop {
            if due.is_over {
                return false;
            }
            match due.at {
                None => self.changed.wait(&mut due),
                Some(at) if at.max(earliest) <= Instant::now() => {
                    due.at = None;
                    return true;
                }
                Some(at) => {
                    self.changed.wait_until(&mut due, at.max(earliest));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_earliest_time_counts_and_rings_once() {
        let (alarm, start) = (Alarm::default(), Instant::now());
        alarm.set(start + Duration::from_secs(3600));
        alarm.set(start);
        alarm.set(start + Duration::from_secs(60));
        assert!(alarm.wait(start + Duration::from_millis(5)));
        assert!(start.elapsed() >= Duration::from_millis(5));
        alarm.stop();
        assert!(!alarm.wait(start));
    }
}
