//! The last time that a brick was away, and how long applications wait for it.

use std::time::{Duration, Instant};

/// How long a brick is awaited whose host says that it does not run: its daemon starts a crashed one again. Also the time
/// that the layers above need to use a brick that is back.
pub(super) const RESTARTS_WITHIN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
pub(super) struct Absence {
    /// When the brick was last heard.
    pub(super) since: Instant,
    /// When it certainly ran for the last time. That is much earlier if this client was idle or stood still.
    pub(super) alive_at: Instant,
    /// At some time since, its host did not answer.
    pub(super) was_silent: bool,
    pub(super) back: Option<Instant>,
}

impl Absence {
    /// `patience`: how long a silent brick is awaited.
    pub(super) fn is_awaited(&self, patience: Duration, now: Instant) -> bool {
        now < self.since + if self.was_silent { patience } else { RESTARTS_WITHIN }
            || self.back.is_some_and(|back| now < back + RESTARTS_WITHIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_awaited_for_the_timeout_and_a_refusal_for_a_moment() {
        let (since, seconds) = (Instant::now(), Duration::from_secs);
        let awaited = |was_silent, back: Option<u64>, now| {
            let absence = Absence { since, alive_at: since, was_silent, back: back.map(|back| since + seconds(back)) };
            absence.is_awaited(seconds(42), since + seconds(now))
        };
        assert!(awaited(true, None, 41) && !awaited(true, None, 42));
        assert!(awaited(false, None, 2) && !awaited(false, None, 3));
        assert!(awaited(false, Some(100), 102) && !awaited(true, Some(100), 103));
    }
}
