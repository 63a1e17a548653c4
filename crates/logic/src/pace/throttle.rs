//! How hard a job works: as hard as it can while the bricks still answer others quickly.
//!
//! While no application is at work ([`super::presence`]), files are worked on as fast as possible. While one is, they are
//! worked on one at a time with rests in between. Each window of probe latencies gives one p99: while it stays below 1.3
//! times the quiet one, the rests become shorter, down to [`REST_MIN`]; otherwise they become longer. The quiet p99 is
//! measured whenever nothing is worked on; it never counts as less than a noise below which ratios mean nothing
//! ([`PaceLimits`]).

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// What the admin wants: `cluster.rebal-throttle` for a rebalance, `cluster.shd-max-threads` for heals.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Level {
    /// One file at a time, and none while applications are slowed down.
    Lazy,
    #[default]
    Normal,
    /// As many files as possible, whatever the effect on applications.
    Aggressive,
    /// This many files concurrently: GlusterFS's number of threads.
    Fixed(u32),
}

impl Level {
    /// The option's value; a number is a number of threads. `None`: no such level.
    pub fn parse(text: &str) -> Option<Self> {
        match text.to_ascii_lowercase().as_str() {
            "lazy" => Some(Self::Lazy),
            "normal" => Some(Self::Normal),
            "aggressive" => Some(Self::Aggressive),
            number => number.parse().ok().filter(|count| (1..=PARALLEL_MAX).contains(count)).map(Self::Fixed),
        }
    }
}

/// How a kind of work behaves at the normal level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PaceLimits {
    /// How many files are worked on concurrently while no application is active.
    alone: u32,
    /// The first and the longest rest while applications are active, as multiples of the work before the rest.
    rest_first: u32,
    rest_max: u32,
    /// The lower bound of the quiet p99, in microseconds.
    noise_us: u64,
}

impl PaceLimits {
    /// No user waits for a rebalance, so it may add no more than scheduling noise.
    pub const REBALANCE: Self = Self { alone: 48, rest_first: 3, rest_max: 7, noise_us: 400 };
    /// Until a heal is done, another failure may lose data. So a heal rests less, and replies may take as long as a
    /// hard disk's. Mortar's bricks serve heals in the pauses between other requests, but applications would still
    /// notice more than one group of files at a time.
    pub const HEAL: Self = Self { alone: 48, rest_first: 1, rest_max: 3, noise_us: 8000 };

    /// The initial pace while applications are active, before their latencies are known.
    const fn gentle(self) -> Pace {
        Pace { parallel: 1, rest: self.rest_first }
    }
}

/// Limits concurrent files: more would only wait for each other. GlusterFS has the same limit for both options.
pub const PARALLEL_MAX: u32 = 64;

/// The p99 that work in the background may cause, in tenths of the quiet one.
const ALLOWED_TENTHS: u64 = 13;

/// The shortest rest while applications are active, as a multiple of the work before it.
const REST_MIN: u32 = 1;

/// [`Throttle::overlap`] while no application is at work, and its bounds otherwise.
const OVERLAP_ALONE: Duration = Duration::from_millis(5);
const OVERLAP_MIN: Duration = Duration::from_millis(10);
const OVERLAP_MAX: Duration = Duration::from_millis(100);

/// How hard to work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pace {
    /// How many files are worked on concurrently. 0: none for now.
    pub parallel: u32,
    /// After each file, rest this many times as long as it took.
    pub rest: u32,
}

impl Pace {
    pub const fn at_once(parallel: u32) -> Self {
        Self { parallel, rest: 0 }
    }
}

/// Computes the [`Self::pace`] from windows of probe latencies.
#[derive(Clone, PartialEq, Debug)]
pub struct Throttle {
    level: Level,
    limits: PaceLimits,
    quiet_p99_us: Option<u64>,
    last_p99_us: u64,
    pace: Pace,
}

impl Throttle {
    pub const fn new(level: Level, limits: PaceLimits) -> Self {
        let pace = match level {
            Level::Aggressive => Pace::at_once(limits.alone),
            Level::Fixed(count) => Pace::at_once(count),
            Level::Lazy => Pace::at_once(1),
            Level::Normal => limits.gentle(),
        };
        Self { level, limits, quiet_p99_us: None, last_p99_us: 0, pace }
    }

    /// Adapts the pace to whether applications are active, without waiting for the end of a window.
    pub const fn company(&mut self, alone: bool) -> Pace {
        if let Level::Normal = self.level {
            if alone {
                self.pace = Pace::at_once(self.limits.alone);
            } else if self.pace.rest == 0 {
                self.pace = self.limits.gentle();
            }
        }
        self.pace
    }

    /// A window in which nothing was worked on.
    pub fn quiet_window(&mut self, latencies_us: &[u64]) {
        if let Some(p99) = p99(latencies_us) {
            self.quiet_p99_us = Some(p99);
            self.last_p99_us = p99;
        }
    }

    /// A window in which files were worked on.
    pub fn busy_window(&mut self, latencies_us: &[u64]) -> Pace {
        let Some(p99) = p99(latencies_us) else { return self.pace };
        self.last_p99_us = p99;
        match self.level {
            Level::Aggressive => self.pace.parallel = (self.pace.parallel + 4).min(PARALLEL_MAX),
            Level::Fixed(_) => {}
            Level::Lazy => self.pace.parallel = u32::from(!self.is_felt(p99)),
            // No application is active.
            Level::Normal if self.pace.rest == 0 => {}
            Level::Normal if self.is_felt(p99) => self.slow_down(),
            Level::Normal => self.speed_up(),
        }
        self.pace
    }

    fn slow_down(&mut self) {
        self.pace.rest = (self.pace.rest * 2 + 1).min(self.limits.rest_max);
    }

    fn speed_up(&mut self) {
        self.pace.rest = (self.pace.rest / 2).max(REST_MIN);
    }

    fn is_felt(&self, p99: u64) -> bool {
        self.quiet_p99_us.is_some_and(|quiet| p99 * 10 > quiet.max(self.limits.noise_us) * ALLOWED_TENTHS)
    }

    pub const fn pace(&self) -> Pace {
        self.pace
    }

    /// How long a moved file also stays at its old place. GlusterFS's clients ask all subvolumes concurrently for a
    /// name that is not on its hashed subvolume, and do not retry. They miss the file if the new place answers before
    /// it arrives and the old place after it is removed. So the overlap is a multiple of a slow reply's time.
    pub fn overlap(&self) -> Duration {
        // Only the normal level depends on whether applications are at work.
        if self.level == Level::Normal && self.pace.rest == 0 {
            return OVERLAP_ALONE;
        }
        Duration::from_micros(self.last_p99_us * 4).clamp(OVERLAP_MIN, OVERLAP_MAX)
    }

    pub fn quiet_p99_us(&self) -> u64 {
        self.quiet_p99_us.unwrap_or(0)
    }

    pub const fn last_p99_us(&self) -> u64 {
        self.last_p99_us
    }
}

fn p99(latencies: &[u64]) -> Option<u64> {
    let mut latencies = latencies.to_vec();
    latencies.sort_unstable();
    let last = latencies.len().checked_sub(1)?;
    Some(latencies[last * 99 / 100])
}

#[cfg(test)]
mod tests {
    use super::*;

    const GENTLE: Pace = PaceLimits::REBALANCE.gentle();
    const REST_FIRST: u32 = GENTLE.rest;
    const REST_MAX: u32 = PaceLimits::REBALANCE.rest_max;

    fn normal(quiet: u64) -> Throttle {
        let mut throttle = Throttle::new(Level::Normal, PaceLimits::REBALANCE);
        throttle.quiet_window(&[quiet; 20]);
        throttle
    }

    #[test]
    fn alone_it_works_as_fast_as_it_can_and_yields_at_once_to_who_comes() {
        let mut throttle = normal(1000);
        assert_eq!(throttle.pace(), GENTLE, "somebody may be there");
        assert_eq!(throttle.company(true), Pace::at_once(48));
        assert_eq!(throttle.busy_window(&[100_000; 20]), Pace::at_once(48), "nobody feels it");
        assert_eq!(throttle.company(false), GENTLE);
    }

    #[test]
    fn it_rests_longer_when_others_wait_but_never_stops() {
        let mut throttle = normal(1000);
        let steps: Vec<u32> = (0..20).map(|_| throttle.busy_window(&[1400; 20]).rest).collect();
        assert_eq!((steps[0], steps[19]), (2 * REST_FIRST + 1, REST_MAX));
        assert_eq!(throttle.company(false).rest, REST_MAX, "that somebody is still there changes nothing");
        let steps: Vec<u32> = (0..20).map(|_| throttle.busy_window(&[1200; 20]).rest).collect();
        assert_eq!((steps[0], steps[19]), (REST_MAX / 2, REST_MIN));
        assert_eq!(throttle.pace().parallel, 1);
    }

    #[test]
    fn beside_applications_a_heal_rests_longer_while_they_wait_for_their_disk() {
        let mut throttle = Throttle::new(Level::Normal, PaceLimits::HEAL);
        throttle.quiet_window(&[10_000; 20]);
        let mut paces = |answer_us: u64, windows: usize| -> Vec<(u32, u32)> {
            let paces = (0..windows).map(|_| throttle.busy_window(&[answer_us; 20]));
            paces.map(|pace| (pace.parallel, pace.rest)).collect()
        };
        assert_eq!(paces(12_000, 2), [(1, 1), (1, 1)]);
        assert_eq!(paces(14_000, 2), [(1, 3), (1, 3)]);
        assert_eq!(paces(12_000, 1), [(1, 1)]);
    }

    #[test]
    fn a_moved_file_stays_at_its_old_place_for_longer_than_answers_take() {
        let mut throttle = normal(8000);
        assert_eq!(throttle.overlap(), Duration::from_millis(32));
        throttle.busy_window(&[1_000_000; 20]);
        assert_eq!(throttle.overlap(), OVERLAP_MAX, "but not for ever");
        throttle.company(true);
        assert_eq!(throttle.overlap(), OVERLAP_ALONE);
        let mut aggressive = Throttle::new(Level::Aggressive, PaceLimits::REBALANCE);
        assert_eq!(aggressive.overlap(), OVERLAP_MIN, "somebody may be there");
        aggressive.busy_window(&[8000; 20]);
        assert_eq!(aggressive.overlap(), Duration::from_millis(32));
    }

    #[test]
    fn a_lazy_one_waits_for_quiet() {
        let mut throttle = Throttle::new(Level::Lazy, PaceLimits::REBALANCE);
        throttle.quiet_window(&[1000; 10]);
        assert_eq!(throttle.busy_window(&[2000; 10]), Pace::at_once(0));
        assert_eq!(throttle.company(true), Pace::at_once(0));
        assert_eq!(throttle.busy_window(&[1000; 10]), Pace::at_once(1));
    }

    #[test]
    fn noise_is_not_felt() {
        let mut throttle = normal(50);
        assert!(throttle.busy_window(&[500; 10]).rest < REST_FIRST);
    }

    #[test]
    fn an_aggressive_one_never_yields() {
        let mut throttle = Throttle::new(Level::Aggressive, PaceLimits::REBALANCE);
        throttle.quiet_window(&[100; 10]);
        assert!(throttle.busy_window(&[1_000_000; 10]).parallel >= 16);
        assert!(throttle.company(false).parallel >= 16);
    }

    #[test]
    fn a_window_without_samples_changes_nothing() {
        let mut throttle = normal(100);
        assert_eq!(throttle.busy_window(&[]), GENTLE);
    }

    #[test]
    fn levels_are_words_or_numbers() {
        assert_eq!(Level::parse("lazy"), Some(Level::Lazy));
        assert_eq!(Level::parse("4"), Some(Level::Fixed(4)));
        assert_eq!((Level::parse("0"), Level::parse("fast")), (None, None));
    }
}
