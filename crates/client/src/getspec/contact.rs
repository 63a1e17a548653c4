//! Whether a volfile server could have announced every new volfile in time.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A rebalance waits longer than this before it changes a layout.
const LAPSES_AFTER: Duration = Duration::from_millis(1400);

/// The signs of life of whichever server is followed.
#[derive(Debug)]
pub struct Contact(Mutex<LastAnswer>);

#[derive(Debug)]
struct LastAnswer {
    asked: Instant,
    lapses_before: u64,
}

impl LastAnswer {
    fn lapses(&self) -> u64 {
        self.lapses_before + u64::from(self.has_lapsed())
    }

    fn has_lapsed(&self) -> bool {
        self.asked.elapsed() > LAPSES_AFTER
    }
}

impl Default for Contact {
    fn default() -> Self {
        Self(Mutex::new(LastAnswer { asked: Instant::now(), lapses_before: 0 }))
    }
}

impl Contact {
    /// For a volfile that may be outdated from the start.
    pub(super) fn lapsed() -> Self {
        let asked = Instant::now().checked_sub(LAPSES_AFTER).unwrap_or_else(Instant::now);
        Self(Mutex::new(LastAnswer { asked, lapses_before: 0 }))
    }

    /// How often no server has answered for too long. Includes a lapse that still lasts.
    pub fn lapses(&self) -> u64 {
        self.0.lock().lapses()
    }

    /// Whether a lapse still lasts.
    pub fn has_lapsed(&self) -> bool {
        self.0.lock().has_lapsed()
    }

    /// Notes the answer to a request that was sent at `asked`. Earlier announcements have arrived before it.
    pub(super) fn renew(&self, asked: Instant) {
        let mut last = self.0.lock();
        *last = LastAnswer { asked, lapses_before: last.lapses() };
    }
}
