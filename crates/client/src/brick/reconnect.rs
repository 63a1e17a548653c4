//! The task that keeps a brick connected, and puts each new connection into use.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mortar_types::fop::Ipc;
use mortar_types::{Context, Dict, Value, keys};
use tokio::sync::watch;

use super::shared::Shared;
use super::upcalls::LinkEvents;
use crate::backoff::Backoff;
use crate::connect::{self, ConnectError, Ready};
use crate::evictions::Eviction;
use crate::fds::Generation;
use crate::link::{EvictionState, Link};
use crate::recall_answers::Answers;

/// A connection that lasted this long counts as a success: the next attempt after it is immediate.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// Connects, waits for the end, connects again, until the client is dropped.
pub(super) async fn keep_connected(shared: Arc<Shared>) {
    let mut backoff = Backoff::default();
    let mut from_low_port = false;
    // The connection that is being renewed. It stays open until the brick has given its locks to the next one.
    let mut replaced: Option<Arc<Link>> = None;
    loop {
        let generation = Generation(shared.generations.fetch_add(1, Ordering::Relaxed) + 1);
        let (ended_sender, mut ended) = watch::channel(None);
        let mut options = shared.options.load_full();
        let (eviction, losses) = (Arc::<Eviction>::default(), Arc::clone(&shared.losses));
        let touch =
            EvictionState { eviction: Arc::clone(&eviction), losses, resends: !options.is_in_set, saw_restart: false };
        let answers = Arc::<Answers>::default();
        let events = LinkEvents {
            shared: Arc::downgrade(&shared),
            generation,
            eviction,
            answers: Arc::clone(&answers),
            ended: ended_sender,
        };
        if from_low_port && !options.low_port {
            Arc::make_mut(&mut options).low_port = true;
        }
        if replaced.is_some() {
            Arc::make_mut(&mut options).takes_locks_over = true;
        }
        let mut rosters = shared.roster.subscribe();
        Arc::make_mut(&mut options).roster.clone_from(&rosters.borrow_and_update());
        let volume_id = *shared.volume_id.lock();
        let connected = connect::connect(&options, generation.0 - 1, volume_id, Arc::new(events)).await;
        let connected = connected.inspect_err(|_| options.mounted_dir.excuse(&options.name));
        if let Some(link) = replaced.take() {
            shared.close(&link);
        }
        let wait = match connected {
            Ok(ready) => {
                let since = Instant::now();
                replaced = use_connection(&shared, ready, generation, touch, &answers, rosters, &mut ended).await;
                if replaced.is_some() {
                    continue;
                }
                if since.elapsed() >= STABLE_AFTER {
                    backoff.succeeded();
                }
                backoff.next(None)
            }
            Err(error) if error.may_be_for_the_port() && !options.low_port => {
                from_low_port = true;
                continue;
            }
            Err(error) => {
                let wait = backoff.next(Some(&error));
                shared.attempt_failed(error);
                wait
            }
        };
        // A timeout only means that the wait is over.
        let _ = tokio::time::timeout(wait, shared.hurry.notified()).await;
    }
}

/// Returns the connection if it is still open and is to be renewed.
async fn use_connection(
    shared: &Arc<Shared>,
    ready: Ready,
    generation: Generation,
    touch: EvictionState,
    answers: &Answers,
    rosters: watch::Receiver<Option<String>>,
    ended: &mut watch::Receiver<Option<String>>,
) -> Option<Arc<Link>> {
    if let Some(id) = ready.volume_id {
        shared.volume_id.lock().get_or_insert(id);
    }
    let (child_up, place) = (ready.child_up, ready.place.clone());
    let touch = EvictionState { saw_restart: shared.note_return(&ready), ..touch };
    if let Some(since) = ready.since {
        shared.losses.add(since);
    }
    let link = Arc::new(Link::new(ready, generation, shared.place(), touch));
    answers.connect(&link);
    shared.reopen(&link).await;
    if shared.publish(&link, child_up) {
        // A change of the options while the connection was being made has not found it.
        let options = shared.options.load_full();
        if link.is_distrusted(&options) {
            link.connection.close();
        } else if link.awaits_keys(&options) {
            link.renewal.notify_one();
        }
        shared.close_left(&link).await;
        if let Some(place) = place {
            shared.find_own_brick(&link, place);
        }
        tokio::select! {
            // The connection's task holds the sender, and sends the reason before it ends.
            _ = ended.wait_for(Option::is_some) => None,
            () = link.renewal.notified() => Some(Arc::clone(&link)),
            () = tell_rosters(&link, rosters), if link.abilities.compounds => None,
        }
    } else {
        let reason = ended.borrow().clone().unwrap_or_default();
        shared.attempt_failed(ConnectError::Broken { endpoint: link.endpoint.clone(), reason });
        None
    }
}

/// Tells the brick each roster after that of the handshake, for as long as the client exists.
async fn tell_rosters(link: &Link, mut rosters: watch::Receiver<Option<String>>) {
    while rosters.changed().await.is_ok() {
        let xdata =
            rosters.borrow_and_update().clone().map(|roster| Dict::new().with(keys::ROSTER, Value::str(roster)));
        // An older brick refuses. If the connection has ended, the next handshake tells the roster.
        drop(link.call(&Context::default(), &Ipc { op: keys::IPC_ROSTER, xdata }.into()).await);
    }
}

impl Shared {
    /// Ends a connection. If it was in use, the layer above knows that the brick is down when this returns.
    pub(super) fn close(&self, link: &Link) {
        link.connection.close();
        self.link_closed(link.generation, "closed here", None);
    }

    /// Finds out what has happened to the brick since the last connection. Returns whether its process has been started
    /// again without a time in which other clients could reach it and this one could not.
    fn note_return(&self, ready: &Ready) -> bool {
        let process = std::mem::replace(&mut *self.process.lock(), ready.process.clone());
        let session = std::mem::replace(&mut *self.last_abilities.lock(), ready.abilities).disk_session;
        let mut absence = self.absence.lock();
        let Some(absence) = &mut *absence else { return false };
        absence.back = Some(Instant::now());
        let has_booted = session.zip(ready.abilities.disk_session).is_some_and(|(before, now)| before != now);
        if has_booted {
            self.unsynced.lock().power_cut(absence.alive_at, self.fds.lock().all());
        }
        process != ready.process && (has_booted || !absence.was_silent)
    }

    /// Puts the connection into use, and tells the layer above whether the brick is up. Returns false if the connection
    /// has already ended.
    fn publish(&self, link: &Arc<Link>, child_up: bool) -> bool {
        let sink = self.sink.lock();
        if link.connection.is_closed() {
            return false;
        }
        // The option may have changed while the connection was being made.
        link.connection.set_ping_timeout(self.options.load().ping_timeout);
        self.link.store(Some(Arc::clone(link)));
        if child_up {
            self.tell_up(sink.as_deref());
        } else {
            self.tell_down(sink.as_deref(), ConnectError::ChildDown);
        }
        true
    }
}
