//! Has mounts pause for the cut of a snapshot ([`Recalled::pause`]).

use std::collections::HashSet;
use std::time::Duration;

use mortar_types::{ClientId, RecallGuard, Recalled, Upcall};

use super::PromiseLayer;

impl PromiseLayer {
    /// Returns those of `mounts` that have paused within `limit`. The others are not evicted: they may wait for a disk.
    pub(crate) async fn pause_mounts(&self, mounts: Vec<ClientId>, cut: u64, limit: Duration) -> HashSet<ClientId> {
        let tell = |client: ClientId| {
            let (sink, recall) = (self.clients.read().get(&client)?.sink.clone(), self.recalls.begin(client));
            let what = [Recalled::pause(cut)].into();
            sink.upcall(Upcall::Recall { id: recall.id.0, what, release: RecallGuard::default() });
            Some(recall)
        };
        let (recalls, mut paused): (Vec<_>, _) = (mounts.into_iter().filter_map(tell).collect(), HashSet::new());
        for mut recall in recalls {
            let by = recall.told + limit;
            if self.recalls.is_answered_itself(&mut recall, by).await {
                paused.insert(recall.client);
            }
            self.recalls.forget(&recall);
        }
        paused
    }

    pub(crate) fn resume_mounts(&self, cut: u64) {
        for client in self.clients.read().values().filter(|client| client.promised.is_some()) {
            let what = [Recalled::resume(cut)].into();
            client.sink.upcall(Upcall::Recall { id: 0, what, release: RecallGuard::default() });
        }
    }
}
