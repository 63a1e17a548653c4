//! How long a directory is locked name by name because other clients work there, too.

use std::time::Duration;

use tokio::time::Instant;

/// How long the first contention lasts. It is short because a healer comes only once; another client keeps coming.
const FIRST: Duration = Duration::from_millis(500);

/// The period in which a lock counts as contended. It doubles whenever contention returns soon after its end.
#[derive(Default)]
pub(super) struct Contention {
    until: Option<Instant>,
    lasts: Duration,
    /// The lead's last reply has said that it changes the inode for no other client.
    is_led_alone: bool,
}

impl Contention {
    pub(super) fn is_on(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() < until)
    }

    /// Records that another client wants the lock. The period never exceeds `most`.
    pub(super) fn begin(&mut self, most: Duration) {
        let now = Instant::now();
        self.is_led_alone = false;
        self.lasts = match self.until {
            Some(until) if now < until => self.lasts,
            Some(until) if now < until + 2 * self.lasts => (2 * self.lasts).min(most),
            _ => FIRST.min(most),
        };
        self.until = Some(now + self.lasts);
    }

    /// Records whether the lead works for other clients too. That prolongs the period, but one that has ended does not
    /// begin again.
    pub(super) fn hear_lead(&mut self, is_shared: bool) {
        self.is_led_alone = !is_shared;
        if is_shared && self.is_on() {
            self.until = self.until.max(Some(Instant::now() + FIRST));
        }
    }

    /// Whether the lead holds the lock only for this client's last changes. True once after each reply that says so.
    pub(super) fn take_led_alone(&mut self) -> bool {
        std::mem::take(&mut self.is_led_alone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: Duration = Duration::from_secs(5);

    async fn lasts(contention: &mut Contention) -> u128 {
        contention.begin(MOST);
        let begun = Instant::now();
        while contention.is_on() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        begun.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn who_comes_again_and_again_is_reckoned_with_for_longer() {
        let mut contention = Contention::default();
        assert!(!contention.is_on());
        for expected in [500, 1000, 2000, 4000, 5000, 5000] {
            assert_eq!(lasts(&mut contention).await, expected);
        }
        tokio::time::sleep(3 * MOST).await;
        assert_eq!(lasts(&mut contention).await, 500, "a healer, now and then");
    }

    #[tokio::test(start_paused = true)]
    async fn several_notices_at_a_time_are_one_visit() {
        let mut contention = Contention::default();
        for _ in 0..10 {
            contention.begin(MOST);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(lasts(&mut contention).await, 500);
    }
}
