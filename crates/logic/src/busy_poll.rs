//! How long a thread that has run out of work polls for more before it sleeps.
//!
//! Waking a thread whose processor has gone idle costs tens of microseconds, more than most requests take to serve. If
//! the next work arrives within that time, polling is cheaper. The polling window adapts to earlier waits, as KVM's
//! does for halted guests (Linux `Documentation/virt/kvm/halt-polling.rst`): it grows when polling a little longer
//! would have avoided a sleep, and shrinks otherwise.
//!
//! A polling thread yields to every runnable thread. On a busy processor that costs it whole time slices and its
//! priority with the scheduler, so there it sleeps instead. Pure: times are arguments.

use std::time::Duration;

/// The shortest window above zero.
const SHORTEST: Duration = Duration::from_micros(25);
/// The longest window: the most processor time that one wait can waste.
const LONGEST: Duration = Duration::from_micros(200);
/// If a yield gives the processor to another thread for longer than this, that thread has real work. The request may
/// depend on it (a brick on the same host), and it finishes sooner if the polling thread sleeps.
const TURN_MAX: Duration = Duration::from_millis(1);
/// How long a thread stops polling after other threads have competed for the processor.
const CLOSED_FOR: Duration = Duration::from_millis(100);

/// How long to poll for work before sleeping. Zero: sleep immediately.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Window {
    length: Duration,
    /// The window stays closed until the thread has waited for at least this long.
    closed: Duration,
}

impl Window {
    pub const fn length(self) -> Duration {
        self.length
    }

    /// The next window after a wait. `turn`: the longest time for which another thread ran after a yield during the
    /// wait.
    #[must_use]
    pub fn after(self, waited: Duration, turn: Duration) -> Self {
        let Self { length, closed } = self;
        if turn > TURN_MAX {
            return Self { length: Duration::ZERO, closed: CLOSED_FOR };
        }
        if !closed.is_zero() {
            return Self { length: Duration::ZERO, closed: closed.saturating_sub(waited) };
        }
        let length = if waited <= length {
            length
        } else if waited <= LONGEST {
            (length * 2).clamp(SHORTEST, LONGEST)
        } else if length / 2 < SHORTEST {
            Duration::ZERO
        } else {
            length / 2
        };
        Self { length, closed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(waits_us: impl IntoIterator<Item = u64>) -> Duration {
        looked(Window::default(), waits_us).length()
    }

    fn looked(window: Window, waits_us: impl IntoIterator<Item = u64>) -> Window {
        let short = Duration::from_micros(70);
        waits_us.into_iter().fold(window, |window, us| window.after(Duration::from_micros(us), short))
    }

    #[test]
    fn a_thread_with_little_to_do_sleeps_at_once() {
        assert_eq!(after([]), Duration::ZERO);
        assert_eq!(after([1000, 300, 20_000]), Duration::ZERO);
    }

    #[test]
    fn the_window_grows_until_it_catches_the_next_work_and_stays() {
        assert_eq!(after([60]), Duration::from_micros(25));
        assert_eq!(after([60; 3]), Duration::from_micros(100));
        assert_eq!(after([60; 100]), Duration::from_micros(100));
        assert_eq!(after([190; 100]), LONGEST);
    }

    #[test]
    fn one_long_wait_halves_it_and_many_close_it() {
        let busy = [190; 5];
        assert_eq!(after(busy.into_iter().chain([900])), LONGEST / 2);
        assert_eq!(after(busy.into_iter().chain([900; 4])), Duration::ZERO);
    }

    #[test]
    fn where_others_want_the_processor_nobody_looks_for_a_while() {
        let slice = Duration::from_millis(3);
        let closed = looked(Window::default(), [190; 5]).after(slice, slice);
        assert_eq!(looked(closed, [190; 500]).length(), Duration::ZERO);
        assert_eq!(looked(closed, [190; 600]).length(), LONGEST);
    }
}
