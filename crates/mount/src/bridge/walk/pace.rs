//! Decides when to prefetch in one directory. Each lookup there earns a budget of entries.

use std::time::{Duration, Instant};

/// How many lookups in a directory, each within [`PACE`] of the previous one, start a walk.
pub(super) const LOOKUPS_MIN: u64 = 3;
/// Lookups further apart than this do not belong to one walk.
pub(super) const PACE: Duration = Duration::from_millis(200);
/// How many entries may be fetched for each lookup of the walk. An entry costs about a twentieth of a lookup.
pub(super) const ENTRIES_PER_LOOKUP: u64 = 8;
/// The same for a stretch that the application has listed, whose entries it will most likely all look up.
const STRETCH_ENTRIES_PER_LOOKUP: u64 = 32;
/// After this many entries, a walk is useless if it answered fewer than one in `LOOKUPS_PER_ANSWER_MAX` lookups.
pub(super) const JUDGED_AFTER: u64 = 2048;
const LOOKUPS_PER_ANSWER_MAX: u64 = 8;
/// How long only listed stretches are prefetched in a directory after its walk was found useless.
pub(super) const USELESS_FOR: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    Idle,
    Fetching,
    /// The whole directory was fetched. Holds the time at which the listing began.
    Listed(Instant),
    Useless(Instant),
}

/// The timing of the lookups in a directory, and how useful prefetching has been there.
#[derive(Debug)]
pub(super) struct Pace {
    pub(super) stage: Stage,
    /// The lookups of this walk so far.
    lookups: u64,
    answered: u64,
    fetched: u64,
    /// While a listed stretch is being fetched: how many of its entries are still to come.
    pub(super) stretch_left: Option<u64>,
    /// Files found in the directory were opened for reading.
    pub(super) opened: bool,
    last: Instant,
}

impl Pace {
    /// The state after the first lookup in a directory.
    pub(super) const fn new(now: Instant) -> Self {
        Self { stage: Stage::Idle, lookups: 1, answered: 0, fetched: 0, stretch_left: None, opened: false, last: now }
    }

    /// Counts a lookup.
    fn counts(&mut self, now: Instant) {
        if now.saturating_duration_since(self.last) > PACE {
            // After a pause the counts start over: the earlier lookups have paid for what was fetched.
            (self.lookups, self.answered, self.fetched) = (0, 0, 0);
            self.opened = false;
        }
        self.last = now;
        self.lookups += 1;
    }

    /// Counts a lookup that a prefetched entry answered.
    pub(super) fn answered(&mut self, now: Instant) {
        self.counts(now);
        self.answered += 1;
    }

    /// Counts a prefetched entry.
    pub(super) const fn fetched(&mut self) {
        self.fetched += 1;
        if let Some(left) = &mut self.stretch_left {
            *left = left.saturating_sub(1);
        }
    }

    /// Begins to fetch a stretch of so many entries. The caller must fetch.
    pub(super) const fn begins_stretch(&mut self, entries: u64) {
        (self.stage, self.stretch_left, self.fetched) = (Stage::Fetching, Some(entries), 0);
    }

    /// Sets the stage after a portion. `listed`: when the listing began, if this was its last portion.
    pub(super) const fn has_portion(&mut self, now: Instant, listed: Option<Instant>) {
        match (self.stretch_left, listed) {
            (Some(0), _) | (Some(_), Some(_)) => self.gives_up(now),
            (None, Some(begun)) => self.stage = Stage::Listed(begun),
            (_, None) => self.stage = Stage::Idle,
        }
    }

    /// Ends the prefetch, until the application lists another stretch or [`USELESS_FOR`] has passed.
    pub(super) const fn gives_up(&mut self, now: Instant) {
        (self.stage, self.stretch_left) = (Stage::Useless(now), None);
    }

    /// Counts a lookup that the volume answered. Returns whether it is time to fetch; see [`Self::is_due`].
    pub(super) fn missed(&mut self, now: Instant, believed_for: Duration) -> bool {
        self.counts(now);
        if let Stage::Listed(begun) | Stage::Useless(begun) = self.stage {
            let rest = if matches!(self.stage, Stage::Useless(_)) { USELESS_FOR } else { believed_for };
            if now.saturating_duration_since(begun) < rest {
                return false;
            }
            self.stage = Stage::Idle;
            (self.lookups, self.answered, self.fetched) = (LOOKUPS_MIN.min(self.lookups), 0, 0);
        }
        self.is_due(now)
    }

    /// Returns whether it is time to fetch. If so, the stage becomes `Fetching` and the caller must fetch.
    pub(super) fn is_due(&mut self, now: Instant) -> bool {
        if self.stage != Stage::Idle {
            return false;
        }
        let is_stretch = self.stretch_left.is_some();
        if !is_stretch && self.fetched >= JUDGED_AFTER && self.answered * LOOKUPS_PER_ANSWER_MAX < self.lookups {
            self.gives_up(now);
            return false;
        }
        let per_lookup = if is_stretch { STRETCH_ENTRIES_PER_LOOKUP } else { ENTRIES_PER_LOOKUP };
        let is_due = self.lookups >= LOOKUPS_MIN && self.fetched <= per_lookup * self.lookups;
        if is_due {
            self.stage = Stage::Fetching;
        }
        is_due
    }

    /// The time of the last lookup, if the walk has paused since and nothing is being fetched.
    pub(super) fn paused_since(&self, now: Instant) -> Option<Instant> {
        (self.stage != Stage::Fetching && now.saturating_duration_since(self.last) > PACE).then_some(self.last)
    }

    /// Whether the directory is still worth remembering.
    pub(super) fn is_remembered(&self, now: Instant, believed_for: Duration) -> bool {
        match self.stage {
            Stage::Fetching => true,
            Stage::Useless(since) => now.saturating_duration_since(since) < USELESS_FOR,
            Stage::Idle | Stage::Listed(_) => now.saturating_duration_since(self.last) < believed_for.max(PACE),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_directory_is_fetched_once_at_a_time_and_again_when_it_is_old() {
        let start = Instant::now();
        let mut pace = Pace::new(start);
        assert_eq!(
            [pace.missed(start, SECOND), pace.missed(start, SECOND), pace.missed(start, SECOND)],
            [false, true, false]
        );
        pace.stage = Stage::Listed(start);
        assert!(!pace.missed(start + SECOND / 10, SECOND));
        assert!((0..LOOKUPS_MIN).any(|_| pace.missed(start + SECOND, SECOND)));
    }

    #[test]
    fn a_directory_is_forgotten_when_nobody_goes_on() {
        let start = Instant::now();
        let mut pace = Pace::new(start);
        assert_eq!([start, start + SECOND].map(|now| pace.is_remembered(now, SECOND)), [true, false]);
        assert!(pace.is_remembered(start + PACE / 2, Duration::ZERO));
        pace.stage = Stage::Fetching;
        assert!(pace.is_remembered(start + SECOND, SECOND));
        pace.stage = Stage::Useless(start);
        assert_eq!([start + SECOND, start + USELESS_FOR].map(|now| pace.is_remembered(now, SECOND)), [true, false]);
    }
}
