//! Retries of an operation that lost a race with another client.

use std::time::Duration;

use mortar_types::Failure;
use tokio::time::Instant;

use crate::steps::own_requests::has_other_layout;

/// An operation fails when it has used up both these attempts and [`HEALS_WITHIN`]. A retry usually means that another
/// client has succeeded; only heavy contention on the same names gets this far.
const ATTEMPTS: u32 = 64;
/// The time for a heal, which retries wait for while copies differ in a layout or a name.
const HEALS_WITHIN: Duration = Duration::from_secs(11);

/// From this attempt on, the operation waits first, longer each time, so that clients do not all retry at once.
const PATIENT_FROM: u32 = 4;
const PATIENCE: Duration = Duration::from_millis(1);

/// The most attempts to make a name whose directory seems gone, or whose subvolume is full.
const NEW_NAME_ATTEMPTS_MAX: u32 = 3;

/// Counts the attempts of an operation that can lose races with other clients.
#[derive(Default)]
pub(crate) struct Attempts {
    made: u32,
    waits_since: Option<Instant>,
}

impl Attempts {
    /// The number of the attempt that begins now, from 0; `None` when it is time to give up.
    pub(crate) async fn next(&mut self) -> Option<u32> {
        let attempt = self.made;
        if attempt >= PATIENT_FROM {
            let waited = self.waits_since.get_or_insert_with(Instant::now).elapsed();
            if attempt >= ATTEMPTS && waited >= HEALS_WITHIN {
                return None;
            }
            tokio::time::sleep(PATIENCE * attempt).await;
        }
        self.made += 1;
        Some(attempt)
    }

    /// As [`Self::next`], for a new name after the failure `last`. Only a changing layout is waited for: its copies
    /// refuse every name until the slowest one has it.
    pub(crate) async fn next_for_name(&mut self, last: &Failure) -> Option<usize> {
        if self.made >= NEW_NAME_ATTEMPTS_MAX && !has_other_layout(last) {
            return None;
        }
        self.next().await.map(|attempt| attempt as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_first_attempts_are_at_once_and_the_others_outlast_a_heal() {
        let (mut attempts, begun) = (Attempts::default(), Instant::now());
        for number in 0..PATIENT_FROM {
            assert_eq!(attempts.next().await, Some(number));
        }
        assert!(begun.elapsed().is_zero());
        while attempts.next().await.is_some() {}
        assert_eq!(begun.elapsed().as_secs(), HEALS_WITHIN.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_attempts_end_by_their_count() {
        let mut attempts = Attempts::default();
        while attempts.next().await.is_some() {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        assert_eq!(attempts.made, ATTEMPTS);
    }
}
