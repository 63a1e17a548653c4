//! The one clock of all hosts, which share a kernel.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// A span, or a moment counted from the round's start.
pub(crate) type Seconds = f64;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Clock {
    zero: Duration,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self { zero: since_boot() }
    }

    pub(crate) fn now(self) -> Seconds {
        (since_boot() - self.zero).as_secs_f64()
    }
}

fn since_boot() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the monotonic clock is not negative")
}

pub(crate) fn sleep(span: Seconds) {
    std::thread::sleep(Duration::from_secs_f64(span));
}

/// The time of day in UTC, as Mortar's logs give it.
pub(crate) fn time_of_day() -> String {
    let now = clock_gettime(ClockId::Realtime);
    let (hour, minute, second) = (now.tv_sec / 3600 % 24, now.tv_sec / 60 % 60, now.tv_sec % 60);
    format!("{hour:02}:{minute:02}:{second:02}.{:03}", now.tv_nsec / 1_000_000)
}
