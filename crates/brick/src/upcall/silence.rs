//! How a brick finds silent clients that no recall has asked, and how bricks share what they have found.
//!
//! A client that stands still has promises and locks at many bricks. If each of them waited for its own
//! [`PATIENCE`](super::recalls::PATIENCE), another client would be delayed once for each brick. Bricks have no
//! connections to all other bricks, but mounts do. So the first brick tells its mounts, and they tell the others.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use mortar_types::{ClientId, Context, Errno, Outcome, Reply, Request, Upcall};

use super::recalls::Recall;
use super::{Client, PromiseLayer};

/// When a request has waited this long for a lock, the brick checks whether the holder is silent.
const SUSPICIOUS_AFTER: Duration = Duration::from_millis(100);
/// How often the check for silent clients is repeated while a request waits for a lock: the holder may fall silent
/// later.
const SUSPICIOUS_EVERY: Duration = Duration::from_secs(1);
/// How long a client has to answer after another brick has found it silent. A client that only that brick cannot reach
/// answers in this time, and keeps what it has here.
const PATIENCE_WITH_REPORTED: Duration = Duration::from_millis(250);

impl PromiseLayer {
    /// Evicts a client that has not answered in time, and reports it to the other mounts.
    pub(super) fn evict_and_report(&self, silent: ClientId) {
        let known = self.clients.read().get(&silent).cloned();
        if let Some(process) = known.filter(is_in_touch).and_then(|client| client.process) {
            let process = Bytes::copy_from_slice(process.as_bytes());
            for (_, other) in self.clients.read().iter().filter(|(id, other)| **id != silent && is_in_touch(other)) {
                other.sink.upcall(Upcall::Silent { process: process.clone() });
            }
        }
        self.evict(silent);
    }

    /// Checks a report of a silent process in a task that outlives the request, for the same reason as [`Self::probe`].
    pub(super) async fn heed_report(&self, process: Bytes) {
        let Some(layer) = self.me.upgrade() else { return };
        if let Err(error) = tokio::spawn(async move { layer.check_reported(&process).await }).await {
            tracing::debug!(%error, "a report of a silent client was not checked");
        }
    }

    /// Asks the clients of a process that another brick has found silent, and evicts those that do not answer.
    async fn check_reported(&self, process: &[u8]) {
        let is_reported = |client: &Client| client.process.as_deref().is_some_and(|own| own.as_bytes() == process);
        let reported: Vec<ClientId> = {
            let clients = self.clients.read();
            clients.iter().filter(|(_, client)| is_reported(client) && is_in_touch(client)).map(|(id, _)| *id).collect()
        };
        let greetings: Vec<Recall> = reported.into_iter().filter_map(|client| self.greet(client)).collect();
        for mut greeting in greetings {
            let by = greeting.told + PATIENCE_WITH_REPORTED;
            if !self.recalls.is_answered(&mut greeting, by).await {
                cov_mark::hit!(reported_client_is_evicted);
                self.evict(greeting.client);
            }
            self.recalls.forget(&greeting);
        }
    }

    /// Performs a request that may wait for a lock. While it waits, the other clients are probed, to find silent ones.
    pub(super) async fn lock_inode(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let outcome = self.probing(ctx, self.watched(ctx, request, true)).await;
        if outcome.as_ref().is_err_and(|failure| failure.errno == Errno::EAGAIN) {
            self.probe(ctx.client);
        }
        outcome
    }

    /// Runs a call, and probes the other clients for as long as it takes.
    pub(super) async fn probing<T>(&self, ctx: &Context, call: impl Future<Output = T>) -> T {
        let mut call = std::pin::pin!(call);
        // Most requests are done at once, and need neither the clock nor a timer.
        let mut polled = poll_fn(|cx| Poll::Ready(call.as_mut().poll(cx))).await;
        let mut patience = SUSPICIOUS_AFTER;
        loop {
            if let Poll::Ready(outcome) = polled {
                break outcome;
            }
            polled = tokio::time::timeout(patience, &mut call).await.map_or(Poll::Pending, Poll::Ready);
            if polled.is_pending() {
                self.probe(ctx.client);
                patience = SUSPICIOUS_EVERY;
            }
        }
    }

    /// Looks for silent clients in a task that outlives the request. A probe that ended with the request could leave a
    /// client evicted without telling it, and each later request would begin the wait for a silent client anew.
    fn probe(&self, but: ClientId) {
        if let Some(layer) = self.me.upgrade() {
            tokio::spawn(async move { layer.look_for_silent(but).await });
        }
    }

    /// Sends an empty recall to all clients but one, and evicts those that do not answer.
    async fn look_for_silent(&self, but: ClientId) {
        // Another task is already probing the clients.
        let Ok(_asking) = self.evictions.asking.try_lock() else { return };
        let clients: Vec<ClientId> = {
            let clients = self.clients.read();
            let others = clients.iter().filter(|(id, client)| **id != but && client.may_be_given_up());
            others.map(|(id, _)| *id).collect()
        };
        self.tell_clients(&clients, &[]).await;
    }
}

/// Whether the client may be given up, and has not been.
fn is_in_touch(client: &Client) -> bool {
    client.may_be_given_up() && !client.touch.is_evicted()
}
