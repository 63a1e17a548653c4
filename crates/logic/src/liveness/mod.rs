//! Whether the peer of a connection still lives, judged by what it sends while it owes an answer.
//!
//! A peer that owes nothing is not asked. One that owes an answer is pinged when it has been quiet for a quarter of the
//! time that it may be silent. It counts as dead when it has been quiet for all of that time and has not answered a ping
//! either. Any byte counts as a sign of life, so a peer that is busy with long calls lives as long as it answers pings.
//! Time during which this process did not run does not count. Pure: the time is an argument, measured from any fixed
//! moment.

mod latency;

use std::time::Duration;

pub use latency::Latency;

/// How often the peer is checked within the time that it may be silent.
const TICKS_PER_SILENCE: u32 = 8;
/// A gap of more than this many periods between two ticks shows that this process did not run.
const LATE_TICKS: u32 = 3;

/// What a tick asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LivenessVerdict {
    Alive,
    /// Send a ping; [`Liveness::pinged`] follows.
    Ping,
    /// The peer is silent: close the connection.
    Dead,
}

#[derive(Clone, Debug)]
pub struct Liveness {
    /// How long the peer may be silent. Zero: for ever.
    silence: Duration,
    /// When the peer last sent anything.
    heard: Duration,
    /// Since when the peer has owed a reply.
    owing: Option<Duration>,
    /// When the unanswered ping was sent.
    pinged: Option<Duration>,
    ticked: Duration,
}

impl Liveness {
    pub const fn new(silence: Duration, now: Duration) -> Self {
        Self { silence, heard: now, owing: None, pinged: None, ticked: now }
    }

    /// How often to tick; `None`: never needed.
    pub fn period(&self) -> Option<Duration> {
        (!self.silence.is_zero()).then(|| (self.silence / TICKS_PER_SILENCE).max(Duration::from_millis(1)))
    }

    /// Records that bytes arrived from the peer.
    pub fn heard(&mut self, now: Duration) {
        self.heard = self.heard.max(now);
    }

    /// A ping was sent.
    pub fn pinged(&mut self, now: Duration) {
        self.pinged = Some(now);
    }

    /// The ping was answered.
    pub const fn ponged(&mut self) {
        self.pinged = None;
    }

    /// Checks the peer. `owes`: calls are waiting for its replies.
    pub fn tick(&mut self, now: Duration, owes: bool) -> LivenessVerdict {
        let Some(period) = self.period() else { return LivenessVerdict::Alive };
        let gap = now.saturating_sub(self.ticked);
        self.ticked = now;
        if gap > period * LATE_TICKS {
            // This process did not run, so anything that the peer sent meanwhile has not been read yet.
            self.forgive(gap - period, now);
        }
        if !owes {
            self.owing = None;
        } else if self.owing.is_none() {
            self.owing = Some(now);
        }
        let Some(quiet) = self.quiet() else { return LivenessVerdict::Alive };
        match self.pinged {
            // A ping gets at least half of the timeout for its reply, whenever it was sent.
            Some(sent) if quiet >= self.silence && now.saturating_sub(sent) >= self.silence / 2 => {
                LivenessVerdict::Dead
            }
            None if quiet >= self.silence / 4 => LivenessVerdict::Ping,
            _ => LivenessVerdict::Alive,
        }
    }

    /// Whether the peer had been quiet for half of the timeout at the last tick.
    pub fn is_silent(&self) -> bool {
        !self.silence.is_zero() && self.quiet().is_some_and(|quiet| quiet >= self.silence / 2)
    }

    /// How long the peer had owed a reply and sent nothing at the last tick. `None`: it owes nothing.
    fn quiet(&self) -> Option<Duration> {
        Some(self.ticked.saturating_sub(self.heard.max(self.owing.or(self.pinged)?)))
    }

    fn forgive(&mut self, by: Duration, now: Duration) {
        for time in [Some(&mut self.heard), self.owing.as_mut(), self.pinged.as_mut()].into_iter().flatten() {
            *time = (*time + by).min(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Ticks from `from` to `to`. Returns the first verdict other than [`LivenessVerdict::Alive`], with its time.
    fn run(liveness: &mut Liveness, from: u64, to: u64, owes: bool) -> Option<(u64, LivenessVerdict)> {
        (from..=to).step_by(125).find_map(|at| match liveness.tick(ms(at), owes) {
            LivenessVerdict::Alive => None,
            verdict => Some((at, verdict)),
        })
    }

    #[test]
    fn a_silent_peer_is_pinged_after_a_quarter_and_dead_after_the_whole() {
        let mut liveness = Liveness::new(SECOND, ms(0));
        assert_eq!(run(&mut liveness, 0, 5000, true), Some((250, LivenessVerdict::Ping)));
        liveness.pinged(ms(250));
        assert_eq!(run(&mut liveness, 375, 5000, true), Some((1000, LivenessVerdict::Dead)));
    }

    #[test]
    fn a_peer_is_silent_from_half_of_the_time_until_it_is_heard() {
        let mut liveness = Liveness::new(SECOND, ms(0));
        let silent = [0, 125, 250, 375, 500].map(|at| (liveness.tick(ms(at), true), liveness.is_silent()).1);
        assert_eq!(silent, [false, false, false, false, true]);
        liveness.heard(ms(510));
        assert!(!liveness.is_silent());
    }

    #[test]
    fn a_busy_peer_that_answers_pings_lives() {
        let mut liveness = Liveness::new(SECOND, ms(0));
        let mut at = 0;
        while at < 60_000 {
            let (when, verdict) = run(&mut liveness, at, at + 1000, true).expect("a ping");
            assert_eq!(verdict, LivenessVerdict::Ping);
            liveness.pinged(ms(when));
            at = when + 375;
            assert_eq!(run(&mut liveness, when + 125, at, true), None);
            liveness.heard(ms(at));
            liveness.ponged();
            at += 125;
        }
    }

    #[test]
    fn who_owes_nothing_is_not_asked() {
        let mut liveness = Liveness::new(SECOND, ms(0));
        assert_eq!(run(&mut liveness, 0, 10_000, false), None);
        // The time before the call does not count.
        assert_eq!(run(&mut liveness, 10_125, 20_000, true), Some((10_375, LivenessVerdict::Ping)));
    }

    #[test]
    fn time_in_which_we_did_not_run_is_not_its_silence() {
        let mut liveness = Liveness::new(SECOND, ms(0));
        assert_eq!(run(&mut liveness, 0, 500, true), Some((250, LivenessVerdict::Ping)));
        liveness.pinged(ms(250));
        assert_eq!(liveness.tick(ms(375), true), LivenessVerdict::Alive);
        assert_eq!(liveness.tick(ms(60_000), true), LivenessVerdict::Alive);
        assert_eq!(run(&mut liveness, 60_125, 70_000, true), Some((60_500, LivenessVerdict::Dead)));
    }

    #[test]
    fn zero_is_for_ever() {
        let mut liveness = Liveness::new(Duration::ZERO, ms(0));
        assert_eq!((liveness.period(), run(&mut liveness, 0, 100_000, true)), (None, None));
    }

    proptest! {
        /// A peer that was heard within the time never counts as dead, and a silent one counts as dead soon after it.
        #[test]
        fn dead_is_who_was_silent_and_only_he(events in prop::collection::vec((0_u8..4, 1_u64..130), 1..400)) {
            let mut liveness = Liveness::new(SECOND, ms(0));
            let (mut now, mut last_heard, mut owing) = (0, 0, None);
            for (event, step) in events {
                now += step;
                match event {
                    0 => {
                        liveness.heard(ms(now));
                        last_heard = now;
                    }
                    1 => liveness.ponged(),
                    _ => {}
                }
                let owes = event != 3;
                let first_owing = if owes { Some(owing.unwrap_or(now)) } else { None };
                owing = first_owing;
                let silent_for = now - last_heard.max(owing.unwrap_or(now));
                match liveness.tick(ms(now), owes) {
                    LivenessVerdict::Dead => prop_assert!(now - last_heard >= 1000),
                    LivenessVerdict::Ping => liveness.pinged(ms(now)),
                    LivenessVerdict::Alive => {}
                }
                // This test can answer a ping without sending a byte, which a real peer cannot. That restarts the wait.
                if event != 1 && silent_for > 2500 {
                    prop_assert_eq!(liveness.tick(ms(now), true), LivenessVerdict::Dead);
                }
                if event == 1 {
                    last_heard = now;
                    liveness.heard(ms(now));
                }
            }
        }
    }
}
