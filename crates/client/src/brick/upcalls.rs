//! Forwards to the layer above the brick's callbacks, and whether it is up or down.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mortar_rpc::Procedure;
use mortar_rpc::client::{CloseReason, Events};
use mortar_types::{RecallGuard, Recalled, Upcall, UpcallSink};
use mortar_wire::callback::Callback;
use mortar_wire::programs;
use tokio::sync::watch;

use super::shared::Shared;
use crate::absence::Absence;
use crate::connect::ConnectError;
use crate::evictions::Eviction;
use crate::fds::Generation;
use crate::recall_answers::Answers;
use crate::state::ConnectionState;

/// Events of the connection `generation` of one client.
pub(super) struct LinkEvents {
    pub(super) shared: Weak<Shared>,
    pub(super) generation: Generation,
    /// The last eviction that was received on this connection.
    pub(super) eviction: Arc<Eviction>,
    pub(super) answers: Arc<Answers>,
    /// Receives the reason when the connection ends.
    pub(super) ended: watch::Sender<Option<String>>,
}

impl Events for LinkEvents {
    fn callback(&self, procedure: Procedure, body: Bytes) {
        // A NULL callback is only a sign of life, and needs no handling.
        if procedure.program != programs::CALLBACK.number || procedure.number == programs::callback::NULL {
            return;
        }
        let Some(shared) = self.shared.upgrade() else { return };
        match Callback::decode(procedure.number, body) {
            Ok(callback) => shared.callback(self.generation, &self.eviction, &self.answers, callback),
            Err(error) => tracing::debug!(number = procedure.number, %error, "a callback cannot be read"),
        }
    }

    fn silent(&self) {
        if let Some(shared) = self.shared.upgrade() {
            *shared.silent.lock() = Some(Instant::now());
        }
    }

    fn closed(&self, reason: &CloseReason) {
        let silence = match reason {
            CloseReason::PingTimeout(silence) => Some(*silence),
            _ => None,
        };
        let reason = reason.to_string();
        if let Some(shared) = self.shared.upgrade() {
            shared.link_closed(self.generation, &reason, silence);
        }
        self.ended.send_replace(Some(reason));
    }
}

impl Shared {
    fn callback(&self, generation: Generation, eviction: &Eviction, answers: &Arc<Answers>, callback: Callback) {
        let Some(upcall) = callback.into_upcall() else { return };
        self.end_ways(generation, &upcall);
        match upcall {
            // The connection stays, but the brick behind it starts or stops serving.
            Upcall::Up => self.child_up(generation),
            Upcall::Down => self.child_down(generation, ConnectError::ChildDown),
            Upcall::Recall { id, what, .. } if what.iter().any(Recalled::is_evicted) => {
                self.forget_standing(generation);
                // The layers above must drop their caches before any request tells the brick that the eviction has
                // arrived.
                self.tell(Upcall::Recall { id: 0, what, release: RecallGuard::default() });
                self.losses.add(id);
                eviction.hear(id);
            }
            Upcall::Recall { id, what, .. } if id != 0 => {
                if what.iter().any(|recalled| recalled.gfid.is_null()) {
                    self.forget_standing(generation);
                }
                self.tell(Upcall::Recall { id, what, release: answers.guard(id) });
            }
            Upcall::Recall { .. } => {
                self.forget_standing(generation);
                self.tell(upcall);
            }
            Upcall::Backlog { age } => {
                self.unsynced.lock().backlog = mortar_types::Backlog::reported(age, Instant::now());
                self.tell(upcall);
            }
            other => self.tell(other),
        }
    }

    fn forget_standing(&self, generation: Generation) {
        if let Some(link) = self.link.load().as_ref().filter(|link| link.generation == generation) {
            link.standing.recalled();
        }
    }

    fn tell(&self, upcall: Upcall) {
        let sink = self.sink.lock().clone();
        if let Some(sink) = sink {
            sink.upcall(upcall);
        }
    }

    pub(super) fn tell_up(&self, sink: Option<&dyn UpcallSink>) {
        if self.state.send_replace(ConnectionState::Up) != ConnectionState::Up {
            self.first_up.get_or_init(Instant::now);
            tracing::info!(brick = %self.name, "brick is up");
            if let Some(sink) = sink {
                sink.upcall(Upcall::Up);
            }
        }
    }

    /// Reports the brick as down. Also called when the first attempt fails, so that the layer above stops waiting for
    /// it.
    pub(super) fn tell_down(&self, sink: Option<&dyn UpcallSink>, error: ConnectError) {
        let reason = error.to_string();
        let before = self.state.send_replace(ConnectionState::Down(error));
        if !matches!(before, ConnectionState::Down(_)) {
            tracing::info!(brick = %self.name, %reason, "brick is down");
            if let Some(sink) = sink {
                sink.upcall(Upcall::Down);
            }
        }
    }

    fn child_up(&self, generation: Generation) {
        let sink = self.sink.lock();
        if self.is_current(generation) {
            self.tell_up(sink.as_deref());
        }
    }

    fn child_down(&self, generation: Generation, error: ConnectError) {
        let sink = self.sink.lock();
        if self.is_current(generation) {
            self.tell_down(sink.as_deref(), error);
        }
    }

    /// `silence`: for how long the brick had not answered, if that is the reason.
    pub(super) fn link_closed(&self, generation: Generation, reason: &str, silence: Option<Duration>) {
        let sink = self.sink.lock();
        if let Some(link) = self.link.load_full().filter(|link| link.generation == generation) {
            let since = Instant::now() - silence.unwrap_or_default();
            let alive_at = link.connection.alive_at().unwrap_or(since);
            *self.absence.lock() = Some(Absence { since, alive_at, was_silent: silence.is_some(), back: None });
            self.link.store(None);
            if let Some(own) = link.own_brick() {
                own.end_all();
            }
            if link.abilities.promises
                && let Some(sink) = &*sink
            {
                // The brick may forget its promises before the connection is back, so recall everything.
                let what = [Recalled::everything()].into();
                sink.upcall(Upcall::Recall { id: 0, what, release: RecallGuard::default() });
            }
            let broken = ConnectError::Broken { endpoint: link.endpoint.clone(), reason: reason.to_owned() };
            self.tell_down(sink.as_deref(), broken);
        }
    }

    pub(super) fn attempt_failed(&self, error: ConnectError) {
        tracing::debug!(brick = %self.name, %error, "no connection");
        if let Some(absence) = &mut *self.absence.lock() {
            absence.was_silent |= error.is_silence();
        }
        let sink = self.sink.lock();
        self.tell_down(sink.as_deref(), error);
    }
}
