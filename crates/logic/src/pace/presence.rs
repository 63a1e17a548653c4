//! Whether applications are using the volume, judged by the idle times that bricks report.

/// An application counts as active for this long after its last request, so that one with rare requests also gets quick
/// replies.
const LINGERS_MS: u64 = 10_000;
/// Replaces [`LINGERS_MS`] if the last request came before the background work began: the application has most likely
/// ended.
const GONE_MS: u64 = 250;

/// The idle times that the bricks have reported through [`Self::hear`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Presence {
    /// For each brick: how long it had had no request from an application, and when it reported that.
    idle: Vec<Option<Idle>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Idle {
    said_ms: u64,
    for_ms: u64,
}

impl Presence {
    pub fn new(bricks: usize) -> Self {
        Self { idle: vec![None; bricks] }
    }

    /// Records a brick's report at `now_ms` that no application has sent a request for `idle_ms`. `None`: the brick
    /// does not report it, and does not count as idle.
    pub fn hear(&mut self, now_ms: u64, brick: usize, idle_ms: Option<u64>) {
        if let Some(idle) = self.idle.get_mut(brick) {
            *idle = idle_ms.map(|for_ms| Idle { said_ms: now_ms, for_ms });
        }
    }

    /// Whether no application would notice a busy volume. `now_ms` counts from when the work in the background began.
    pub fn is_alone(&self, now_ms: u64) -> bool {
        self.idle.iter().all(|idle| {
            idle.is_some_and(|Idle { said_ms, for_ms }| {
                let asked_since = for_ms < said_ms;
                let silence = for_ms.saturating_add(now_ms.saturating_sub(said_ms));
                silence >= if asked_since { LINGERS_MS } else { GONE_MS }
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_must_last_before_it_counts() {
        let mut presence = Presence::new(2);
        presence.hear(0, 0, Some(100));
        assert!(!presence.is_alone(2000), "one brick has not been heard");
        presence.hear(0, 1, Some(u64::MAX));
        assert!(!presence.is_alone(149) && presence.is_alone(150));
        presence.hear(3000, 0, Some(2000));
        assert!(!presence.is_alone(10_999) && presence.is_alone(11_000), "somebody was there meanwhile");
    }

    #[test]
    fn who_does_not_say_is_not_silent() {
        let mut presence = Presence::new(1);
        for now in 0..100 {
            presence.hear(now * 1000, 0, None);
            assert!(!presence.is_alone(now * 1000));
        }
    }
}
