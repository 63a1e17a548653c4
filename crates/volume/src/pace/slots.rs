//! Slots limit how many files are worked on concurrently. The throttle changes their number while they are in use, and
//! may make a slot rest after each use.

use std::sync::Arc;
use std::time::Duration;

use mortar_logic::pace::throttle::{PARALLEL_MAX, Pace};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// A pool of as many slots as the latest [`Pace`] allows.
#[derive(Debug)]
pub struct Slots {
    count: Mutex<Count>,
    changed: Notify,
}

/// The longest rest. A rest grows with the time worked, and a large file may take minutes.
const REST_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct Count {
    taken: u32,
    pace: Pace,
    overlap: Duration,
    /// Whether a slot was taken since the last call of [`Slots::were_used`].
    used: bool,
}

/// Permission to work on one file.
#[derive(Debug)]
pub struct Slot {
    slots: Arc<Slots>,
    /// When the slot was taken, or last rested.
    working_since: Mutex<Instant>,
    waited: Duration,
}

impl Slot {
    /// How long a file that moves stays at both places ([`mortar_logic::pace::throttle::Throttle::overlap`]).
    pub fn overlap(&self) -> Duration {
        self.slots.count.lock().overlap
    }

    /// Rests as a slot does after a file. Call it between the parts of a long job, with no lock held.
    pub async fn pause(&self) {
        let worked = self.working_since.lock().elapsed();
        let factor = self.slots.count.lock().pace.rest;
        if factor > 0 {
            self.slots.rest(worked.saturating_mul(factor).min(REST_MAX)).await;
            *self.working_since.lock() = Instant::now();
        }
    }

    /// Subtracts time spent waiting, so that it earns no rest.
    pub fn waited(&mut self, time: Duration) {
        self.waited += time;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let factor = self.slots.count.lock().pace.rest;
        let rest = self.working_since.lock().elapsed().saturating_sub(self.waited).saturating_mul(factor).min(REST_MAX);
        let slots = Arc::clone(&self.slots);
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) if !rest.is_zero() => drop(runtime.spawn(async move {
                slots.rest(rest).await;
                slots.give_back();
            })),
            _ => slots.give_back(),
        }
    }
}

impl Slots {
    /// The most slots, without rests: for work that disturbs no application.
    pub fn unthrottled() -> Arc<Self> {
        Self::new(Pace::at_once(PARALLEL_MAX), Duration::ZERO)
    }

    /// The most slots, but with rests: for work inside a mount's own client, where an application counts as always
    /// active.
    pub fn beside_an_application() -> Arc<Self> {
        Self::new(Pace { parallel: PARALLEL_MAX, rest: 1 }, Duration::ZERO)
    }

    fn new(pace: Pace, overlap: Duration) -> Arc<Self> {
        Arc::new(Self { count: Mutex::new(Count { taken: 0, pace, overlap, used: false }), changed: Notify::new() })
    }

    /// Sets the pace. If more slots are taken than it allows, they stay taken until their files are done.
    pub fn allow(&self, pace: Pace, overlap: Duration) {
        let was = {
            let mut count = self.count.lock();
            count.overlap = overlap;
            std::mem::replace(&mut count.pace, pace)
        };
        if was != pace {
            self.changed.notify_waiters();
        }
    }

    /// Sleeps for `time`, or until the pace no longer asks for rests.
    async fn rest(&self, time: Duration) {
        let until = Instant::now() + time;
        loop {
            let changed = self.changed.notified();
            if self.count.lock().pace.rest == 0 || tokio::time::timeout_at(until, changed).await.is_err() {
                return;
            }
        }
    }

    fn give_back(&self) {
        self.count.lock().taken -= 1;
        self.changed.notify_waiters();
    }

    /// Whether anything was worked on since the last call.
    pub fn were_used(&self) -> bool {
        let mut count = self.count.lock();
        let used = count.used || count.taken > 0;
        count.used = false;
        used
    }

    /// Whether the pace asks for no rests, so that extra concurrent work would disturb no application.
    pub fn is_alone(&self) -> bool {
        self.count.lock().pace.rest == 0
    }

    /// Waits for a slot.
    pub async fn take(self: &Arc<Self>) -> Slot {
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            if self.try_take() {
                return Slot {
                    slots: Arc::clone(self),
                    working_since: Mutex::new(Instant::now()),
                    waited: Duration::ZERO,
                };
            }
            changed.await;
        }
    }

    fn try_take(&self) -> bool {
        let mut count = self.count.lock();
        let free = count.taken < count.pace.parallel;
        if free {
            count.taken += 1;
            count.used = true;
        }
        free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn pace(parallel: u32, rest: u32) -> Pace {
        Pace { parallel, rest }
    }

    #[tokio::test]
    async fn no_more_are_taken_than_allowed_and_one_given_back_is_taken_by_who_waits() {
        let slots = Slots::new(pace(1, 0), Duration::ZERO);
        assert!(!slots.were_used());
        let first = slots.take().await;
        assert!(tokio::time::timeout(Duration::from_millis(10), slots.take()).await.is_err());
        let (second, ()) = tokio::join!(slots.take(), async {
            tokio::task::yield_now().await;
            drop(first);
        });
        drop(second);
        assert!(slots.were_used());
        slots.allow(pace(2, 0), Duration::ZERO);
        let (_one, _other) = tokio::join!(slots.take(), slots.take());
    }

    #[test]
    fn an_application_s_own_client_is_never_alone() {
        assert!(Slots::unthrottled().is_alone() && !Slots::beside_an_application().is_alone());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slot_rests_after_its_use_until_nobody_needs_that() {
        let slots = Slots::new(pace(1, 1000), Duration::ZERO);
        let slot = slots.take().await;
        tokio::time::advance(Duration::from_millis(2)).await;
        drop(slot);
        let soon = Duration::from_millis(500);
        assert!(tokio::time::timeout(soon, slots.take()).await.is_err());
        slots.allow(pace(1, 0), Duration::ZERO);
        assert!(tokio::time::timeout(soon, slots.take()).await.is_ok());
    }
}
