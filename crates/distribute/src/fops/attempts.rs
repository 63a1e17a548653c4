//! Retries of an operation that lost a race with another client.

use std::time::Duration;

use mortar_types::Failure;

use crate::steps::own_requests::has_other_layout;

/// These attempts take 11 s, which is time for a heal if copies differ in a layout or a name. Otherwise each retry means
/// that another client has succeeded.
const ATTEMPTS_MAX: u32 = 150;

/// From this attempt on, the operation waits first, longer each time, so that clients do not all retry at once.
const PATIENT_FROM: u32 = 4;
const PATIENCE: Duration = Duration::from_millis(1);

/// The most attempts to make a name whose directory seems gone, or whose subvolume is full.
const NEW_NAME_ATTEMPTS_MAX: u32 = 3;

/// Counts the attempts of an operation that can lose races with other clients.
#[derive(Default)]
pub(crate) struct Attempts(u32);

impl Attempts {
    /// The number of the attempt that begins now, from 0; `None` when it is time to give up.
    pub(crate) async fn next(&mut self) -> Option<u32> {
        self.next_of(ATTEMPTS_MAX).await
    }

    async fn next_of(&mut self, most: u32) -> Option<u32> {
        let attempt = self.0;
        if attempt >= most {
            return None;
        }
        self.0 += 1;
        if attempt >= PATIENT_FROM {
            tokio::time::sleep(PATIENCE * attempt).await;
        }
        Some(attempt)
    }

    /// As [`Self::next`], for a new name after the failure `last`. Only a changing layout is waited for: its copies
    /// refuse every name until the slowest one has it.
    pub(crate) async fn next_for_name(&mut self, last: &Failure) -> Option<usize> {
        let most = if has_other_layout(last) { ATTEMPTS_MAX } else { NEW_NAME_ATTEMPTS_MAX };
        self.next_of(most).await.map(|attempt| attempt as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_first_attempts_are_at_once_and_there_is_an_end() {
        let (mut attempts, begun) = (Attempts::default(), tokio::time::Instant::now());
        for number in 0..PATIENT_FROM {
            assert_eq!(attempts.next().await, Some(number));
        }
        assert!(begun.elapsed().is_zero());
        let mut more = 0;
        while attempts.next().await.is_some() {
            more += 1;
        }
        assert_eq!(more, ATTEMPTS_MAX - PATIENT_FROM);
        assert!(begun.elapsed() > Duration::from_secs(10) && begun.elapsed() < Duration::from_secs(12));
    }
}
