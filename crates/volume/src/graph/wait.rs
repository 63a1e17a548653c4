//! Waits for a graph to come up, and gives up early when waiting cannot help.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{join_all, select_all, select_ok};
use mortar_client::{BrickClient, ConnectError, ConnectionState};
use mortar_types::Fops as _;

use super::Graph;

/// A mount does not wait longer than this for bricks whose host says that they do not run.
const NOT_RUNNING_GRACE: Duration = Duration::from_secs(1);

/// How long a brick may take to learn that a host is let in, after its daemon has given that host the volfile.
const NOT_LET_IN_GRACE: Duration = Duration::from_secs(4);

/// Why the top of a graph is not up.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WaitError {
    /// Waiting does not help. Holds the error of one brick.
    #[error("{0}")]
    Hopeless(ConnectError),
    #[error("the bricks did not come up within {waited:?}: {}", last_error.as_ref().map_or_else(|| "no answer yet".to_owned(), ToString::to_string))]
    Timeout { waited: Duration, last_error: Option<ConnectError> },
}

impl Graph {
    /// Waits until the top serves and no brick is still making its first attempt, at most `timeout`.
    pub async fn wait_up(&self, timeout: Duration) -> Result<(), WaitError> {
        let start = Instant::now();
        let mut states: Vec<_> = self.bricks().iter().map(|brick| brick.state()).collect();
        loop {
            let now: Vec<ConnectionState> = states.iter_mut().map(|state| state.borrow_and_update().clone()).collect();
            let is_early = now.iter().filter_map(error_of).any(|error| error.is_not_let_in());
            let connecting = is_early || now.contains(&ConnectionState::Connecting);
            if self.top.is_up() && (!connecting || start.elapsed() >= NOT_RUNNING_GRACE) {
                return Ok(());
            }
            let waited = start.elapsed();
            if let Some(error) = hopeless(&now, waited) {
                return Err(WaitError::Hopeless(error));
            }
            if waited >= timeout {
                let last_error = now.iter().find_map(error_of);
                return Err(WaitError::Timeout { waited, last_error });
            }
            // Check again soon even if no state changes, because the grace period may end. A replica set is up a round
            // trip after its bricks.
            let is_nearly_up = !connecting && self.bricks().iter().any(|brick| brick.is_up());
            let next = (timeout - waited).min(Duration::from_millis(if is_nearly_up { 2 } else { 100 }));
            let changes = states.iter_mut().map(|state| Box::pin(state.changed()));
            let _ = tokio::time::timeout(next, select_all(changes)).await;
        }
    }
}

/// Waits at most `timeout` for one brick of each group, none of which is empty. Returns true if they came up.
pub(super) async fn one_of_each_up(groups: Vec<Vec<&Arc<BrickClient>>>, timeout: Duration) -> bool {
    let up = |brick: &Arc<BrickClient>| {
        let mut state = brick.state();
        Box::pin(async move { state.wait_for(|state| *state == ConnectionState::Up).await.map(drop) })
    };
    let each: Vec<_> = groups.into_iter().map(|group| select_ok(group.into_iter().map(up))).collect();
    tokio::time::timeout(timeout, join_all(each)).await.is_ok_and(|up| up.iter().all(Result::is_ok))
}

fn error_of(state: &ConnectionState) -> Option<ConnectError> {
    match state {
        ConnectionState::Down(error) => Some(error.clone()),
        ConnectionState::Connecting | ConnectionState::Up => None,
    }
}

/// The error of one brick if waiting cannot help: a brick refuses this client, or all have permanent errors.
fn hopeless(states: &[ConnectionState], waited: Duration) -> Option<ConnectError> {
    let lasting = |error: &ConnectError| match error {
        ConnectError::AuthFailed { .. } | ConnectError::OtherVolume { .. } | ConnectError::WrongProgram { .. } => true,
        ConnectError::NotRunning { .. } => waited >= NOT_RUNNING_GRACE,
        _ => false,
    };
    let errors: Vec<ConnectError> = states.iter().filter_map(error_of).collect();
    // One refusal is enough: the others of the volume would refuse as well (GlusterFS's clients exit on the first).
    if let Some(refused) = errors.iter().find(|error| matches!(error, ConnectError::AuthFailed { .. })) {
        return (!refused.is_not_let_in() || waited >= NOT_LET_IN_GRACE).then(|| refused.clone());
    }
    let all = errors.len() == states.len() && errors.iter().all(lasting);
    if all { errors.into_iter().next() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_refusal_is_hopeless_a_brick_that_is_away_is_not() {
        let refused =
            ConnectError::AuthFailed { host: "h".into(), brick: "/b".into(), text: "Authentication failed".into() };
        let away = ConnectError::Timeout { endpoint: "h:1".into() };
        let stopped = ConnectError::NotRunning { host: "h".into(), brick: "/b".into() };
        let down = |error: &ConnectError| ConnectionState::Down(error.clone());
        assert_eq!(hopeless(&[ConnectionState::Connecting, down(&refused)], Duration::ZERO), Some(refused));
        assert_eq!(hopeless(&[down(&away), down(&stopped)], Duration::from_secs(9)), None);
        assert_eq!(hopeless(&[down(&stopped)], Duration::ZERO), None);
        assert_eq!(hopeless(&[down(&stopped)], NOT_RUNNING_GRACE), Some(stopped));
    }
}
