//! When a follower stands for election.
//!
//! openraft's followers vote for nobody during the leader's lease, and stand only after the lease and a timeout. A
//! change that waits may be a fence, and applications wait with it. So its node stands as soon as the lease has ended.

use std::ops::Range;
use std::time::Duration;

use super::Raft;

/// The range of the timeout; its end is also the lease. A busy two-core machine must not change leaders all the time.
pub(super) const TIMEOUT_MS: Range<u64> = 1000..1200;
/// The other followers may have heard the leader a little later than this one.
const MARGIN: Duration = Duration::from_millis(100);

/// Stands for election if the leader's lease has ended. To be called only if the leader does not answer.
pub(crate) async fn hasten(raft: &Raft) {
    let is_due = raft.with_raft_state(|state| {
        is_due(state.vote_ref().is_committed(), state.vote_last_modified().map(|heard| heard.elapsed()))
    });
    if is_due.await == Ok(true) {
        // Fails only when the consensus has stopped.
        let _ = raft.trigger().elect().await;
    }
}

/// A node stands early only once for each leader. Otherwise a node whose log is too short to win would raise its term
/// faster than the others.
fn is_due(has_leader: bool, silence: Option<Duration>) -> bool {
    has_leader && silence.is_some_and(|silence| silence > Duration::from_millis(TIMEOUT_MS.end) + MARGIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_stands_early_after_the_lease_and_not_during_an_election() {
        let lease = Duration::from_millis(TIMEOUT_MS.end);
        assert!(!is_due(true, Some(lease)));
        assert!(is_due(true, Some(lease + 2 * MARGIN)));
        assert!(!is_due(false, Some(lease + 2 * MARGIN)));
        assert!(!is_due(true, None));
    }
}
