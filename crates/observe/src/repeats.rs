//! Which log messages are repetitions: a message is written once, then counted for a while, then written with its count.
//!
//! Pure: the time is an argument. A message that keeps coming is written after a minute, then at growing intervals of
//! up to an hour, so that a night without a peer costs a few lines.

use std::collections::VecDeque;
use std::time::{Duration, Instant, SystemTime};

/// For how long a message is only counted after it was written for the first time.
const FIRST_SILENCE: Duration = Duration::from_secs(60);
const LONGEST_SILENCE: Duration = Duration::from_secs(3600);
/// The factor by which each silence is longer than the previous one.
const GROWTH: u32 = 4;
/// How many messages are remembered. A further one evicts the oldest, which counts as new when it comes again.
const REMEMBERED_MAX: usize = 64;

/// When a message came: the monotonic clock measures silences, the wall clock is for readers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) instant: Instant,
    pub(crate) wall: SystemTime,
}

impl Moment {
    pub(crate) fn now() -> Self {
        Self { instant: Instant::now(), wall: SystemTime::now() }
    }
}

/// A message that was counted instead of written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Repeated {
    pub(crate) text: Box<str>,
    pub(crate) times: u64,
    pub(crate) last: SystemTime,
}

/// A message that was written.
#[derive(Debug)]
struct Written {
    text: Box<str>,
    silence: Duration,
    until: Instant,
    /// How often the message has come since it was last written.
    times: u64,
    last: SystemTime,
}

impl Written {
    fn repeated(&self) -> Option<Repeated> {
        (self.times > 0).then(|| Repeated { text: self.text.clone(), times: self.times, last: self.last })
    }
}

/// The messages written lately, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Repeats {
    written: VecDeque<Written>,
}

impl Repeats {
    /// Takes a message. Answers the counts that are due, to be written before it, and whether to write the message itself.
    pub(crate) fn take(&mut self, text: &str, now: Moment) -> (Vec<Repeated>, bool) {
        let mut due = self.due(now.instant);
        if let Some(written) = self.written.iter_mut().find(|written| *written.text == *text) {
            written.times += 1;
            written.last = now.wall;
            return (due, false);
        }
        if self.written.len() >= REMEMBERED_MAX {
            due.extend(self.written.pop_front().and_then(|oldest| oldest.repeated()));
        }
        let until = now.instant + FIRST_SILENCE;
        let written = Written { text: text.into(), silence: FIRST_SILENCE, until, times: 0, last: now.wall };
        self.written.push_back(written);
        (due, true)
    }

    /// All counts, due or not: the log is about to end or to be rotated.
    pub(crate) fn drain(&mut self) -> Vec<Repeated> {
        self.written.drain(..).filter_map(|written| written.repeated()).collect()
    }

    /// The counts of messages whose silence has ended. A message that was repeated starts a longer silence; the others
    /// are forgotten.
    fn due(&mut self, now: Instant) -> Vec<Repeated> {
        let mut due = Vec::new();
        self.written.retain_mut(|written| {
            if now < written.until {
                return true;
            }
            let Some(repeated) = written.repeated() else { return false };
            due.push(repeated);
            written.times = 0;
            written.silence = (written.silence * GROWTH).min(LONGEST_SILENCE);
            written.until = now + written.silence;
            true
        });
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A clock that starts at zero.
    struct Clock(Moment);

    impl Clock {
        fn at(&self, seconds: u64) -> Moment {
            let past = Duration::from_secs(seconds);
            Moment { instant: self.0.instant + past, wall: self.0.wall + past }
        }

        fn repeated(&self, text: &str, times: u64, last: u64) -> Repeated {
            Repeated { text: text.into(), times, last: self.at(last).wall }
        }
    }

    #[test]
    fn a_repeated_message_is_counted_and_the_count_written_with_the_next_message() {
        let (mut repeats, clock) = (Repeats::default(), Clock(Moment::now()));
        assert_eq!(repeats.take("gone", clock.at(0)), (vec![], true));
        assert_eq!(repeats.take("gone", clock.at(3)), (vec![], false));
        assert_eq!(repeats.take("gone", clock.at(6)), (vec![], false));
        assert_eq!(repeats.take("back", clock.at(70)), (vec![clock.repeated("gone", 2, 6)], true));
    }

    #[test]
    fn messages_that_take_turns_are_told_apart() {
        let (mut repeats, clock) = (Repeats::default(), Clock(Moment::now()));
        for second in 0..50 {
            let written = [repeats.take("a", clock.at(second)).1, repeats.take("b", clock.at(second)).1];
            assert_eq!(written, [second == 0; 2], "{second}");
        }
    }

    #[test]
    fn a_message_that_comes_again_after_a_minute_is_news() {
        let (mut repeats, clock) = (Repeats::default(), Clock(Moment::now()));
        for minute in 0..5 {
            assert_eq!(repeats.take("hourly", clock.at(minute * 61)), (vec![], true));
        }
    }

    #[test]
    fn twelve_hours_of_a_dead_peer_are_a_few_lines() {
        let (mut repeats, clock) = (Repeats::default(), Clock(Moment::now()));
        let lines = |second: u64| repeats.take("cannot reach gfs2", clock.at(second));
        let lines: usize =
            (0..12 * 3600).step_by(3).map(lines).map(|(counts, written)| counts.len() + usize::from(written)).sum();
        assert!((12..20).contains(&lines), "{lines}");
    }

    #[test]
    fn no_count_is_lost_when_too_many_messages_are_remembered() {
        let (mut repeats, clock) = (Repeats::default(), Clock(Moment::now()));
        let mut lines = 0;
        for round in 0..2 {
            for message in 0..REMEMBERED_MAX * 2 {
                let (counts, written) = repeats.take(&message.to_string(), clock.at(round));
                lines += usize::from(written)
                    + counts.iter().map(|count| usize::try_from(count.times).unwrap()).sum::<usize>();
            }
        }
        assert_eq!(lines, REMEMBERED_MAX * 4);
        assert!(repeats.written.len() <= REMEMBERED_MAX);
    }
}
