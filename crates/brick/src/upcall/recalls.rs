//! Recalls that clients have not answered yet.

use std::collections::HashMap;
use std::time::Duration;

use mortar_types::ClientId;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// How long a change waits for a silent client. After that, other clients continue without it and are not delayed
/// again.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);

/// The number of a recall, which the client repeats in its answer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct RecallId(pub(super) u64);

#[derive(Default)]
pub(super) struct Recalls {
    inner: Mutex<RecallTable>,
}

#[derive(Default)]
struct RecallTable {
    last: u64,
    waiting: HashMap<(ClientId, RecallId), oneshot::Sender<()>>,
}

/// One recall, until it is answered.
pub(super) struct Recall {
    pub(super) client: ClientId,
    pub(super) id: RecallId,
    /// When the recall was sent. Timeouts count from here, so several silent clients delay a change no longer than one.
    pub(super) told: Instant,
    answered: oneshot::Receiver<()>,
}

impl Recalls {
    /// To be called before the client is told.
    pub(super) fn begin(&self, client: ClientId) -> Recall {
        let (answer, answered) = oneshot::channel();
        let mut inner = self.inner.lock();
        inner.last += 1;
        let id = RecallId(inner.last);
        let earlier = inner.waiting.insert((client, id), answer);
        debug_assert!(earlier.is_none(), "each recall has a number of its own");
        Recall { client, id, told: Instant::now(), answered }
    }

    pub(super) fn answered(&self, client: ClientId, id: RecallId) {
        if let Some(answer) = self.inner.lock().waiting.remove(&(client, id)) {
            // The change may have stopped waiting for this answer.
            let _ = answer.send(());
        }
    }

    /// Ends all waits for a client that has gone or is evicted.
    pub(super) fn give_up(&self, client: ClientId) {
        self.inner.lock().waiting.retain(|(waiting, _), _| *waiting != client);
    }

    /// Waits until `by`. Returns whether the client has answered or disconnected. After false, it may be called again.
    pub(super) async fn is_answered(&self, recall: &mut Recall, by: Instant) -> bool {
        tokio::time::timeout_at(by, &mut recall.answered).await.is_ok()
    }

    /// As [`Self::is_answered`], but false for a client that was given up.
    pub(super) async fn is_answered_itself(&self, recall: &mut Recall, by: Instant) -> bool {
        tokio::time::timeout_at(by, &mut recall.answered).await.is_ok_and(|answer| answer.is_ok())
    }

    /// Removes a recall whose answer is no longer awaited.
    pub(super) fn forget(&self, recall: &Recall) {
        self.inner.lock().waiting.remove(&(recall.client, recall.id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn two_silent_clients_are_waited_for_at_the_same_time() {
        let recalls = Recalls::default();
        let begun = Instant::now();
        let told = [recalls.begin(ClientId(1)), recalls.begin(ClientId(2))];
        for mut recall in told {
            let by = recall.told + PATIENCE;
            assert!(!recalls.is_answered(&mut recall, by).await);
            recalls.forget(&recall);
        }
        assert!(recalls.inner.lock().waiting.is_empty());
        assert!((PATIENCE..2 * PATIENCE).contains(&begun.elapsed()));
    }
}
