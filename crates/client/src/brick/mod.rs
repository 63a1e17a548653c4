//! One brick as a layer. The modules below add one job each to [`Shared`].

mod files;
mod own_reads;
mod reconnect;
mod requests;
mod shared;
mod upcalls;

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use mortar_types::{Abilities, Context, Exclusivity, Fops, Gfid, Outcome, Reply, Request, Upcall, UpcallSink};
use tokio::sync::watch;
use uuid::Uuid;

use self::reconnect::keep_connected;
use self::shared::Shared;
use crate::absence::RESTARTS_WITHIN;
use crate::connect::ConnectError;
use crate::options::Options;
use crate::sole;
use crate::state::ConnectionState;

/// One brick. Connects by itself from the moment it is made; dropping it ends the connection.
pub struct BrickClient {
    shared: Arc<Shared>,
    task: tokio::task::JoinHandle<()>,
}

impl std::fmt::Debug for BrickClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BrickClient").field("name", &self.shared.name).finish_non_exhaustive()
    }
}

impl BrickClient {
    /// Must be called within a tokio runtime.
    pub fn new(options: Options) -> Arc<Self> {
        Self::of_volume(options, None)
    }

    /// A client that refuses a brick of another volume than `volume_id`. Without an id, the brick's first answer counts.
    pub fn of_volume(options: Options, volume_id: Option<Uuid>) -> Arc<Self> {
        let shared = Arc::new(Shared::new(options));
        *shared.volume_id.lock() = volume_id;
        let task = tokio::spawn(keep_connected(Arc::clone(&shared)));
        Arc::new(Self { shared, task })
    }

    /// `HOST:PATH`.
    pub fn place(&self) -> String {
        self.shared.place()
    }

    /// Watches the state of the connection.
    pub fn state(&self) -> watch::Receiver<ConnectionState> {
        self.shared.state.subscribe()
    }

    /// Why the brick is down; `None` if it is up, or before the first attempt has ended.
    pub fn last_error(&self) -> Option<ConnectError> {
        match &*self.shared.state.borrow() {
            ConnectionState::Down(error) => Some(error.clone()),
            ConnectionState::Connecting | ConnectionState::Up => None,
        }
    }

    /// The id of the brick's volume; `None` until the brick has reported it.
    pub fn volume_id(&self) -> Option<Uuid> {
        *self.shared.volume_id.lock()
    }

    /// Whether `options` name the same host, brick and subdirectory as this connection, and it is not retired.
    pub fn leads_to(&self, options: &Options) -> bool {
        let own = self.shared.options.load();
        !self.task.is_finished()
            && (&own.host, &own.subvolume, &own.subdir) == (&options.host, &options.subvolume, &options.subdir)
    }

    /// How long the brick may be silent; zero means for ever.
    pub fn ping_timeout(&self) -> Duration {
        self.shared.options.load().ping_timeout
    }

    /// How long a request waits for a silent brick if there is no other copy.
    pub fn patience(&self) -> Duration {
        self.shared.options.load().patience
    }

    /// Whether a request that has lacked a brick for `waited` should go on waiting for this one.
    pub fn is_awaited(&self, waited: Duration) -> bool {
        let patience = self.patience();
        let is_absent =
            || self.shared.absence.lock().is_some_and(|absence| absence.is_awaited(patience, Instant::now()));
        waited < patience && (self.is_ending() || is_absent())
    }

    /// Calls fail a moment before the end of their connection is noted.
    fn is_ending(&self) -> bool {
        self.shared.link.load().as_ref().is_some_and(|link| link.connection.is_closed())
    }

    /// As [`Fops::is_up`], but false as soon as a call has failed for lack of the connection.
    pub fn is_connected(&self) -> bool {
        !self.is_ending() && self.is_up()
    }

    /// Whether the brick has never been up, or only so briefly that the layers above may not use it yet.
    pub fn is_new(&self) -> bool {
        self.shared.first_up.get().is_none_or(|at| at.elapsed() < RESTARTS_WITHIN)
    }

    /// Takes new options. The ping timeout applies immediately, and the others from the next connection on. If the
    /// brick's address or path has changed, or its key no longer counts, the client reconnects.
    pub fn reconfigure(&self, mut options: Options) {
        // By the identity, a brick knows which connection a new one replaces.
        options.identity.clone_from(&self.shared.options.load().identity);
        let old = self.shared.options.swap(Arc::new(options));
        let new = self.shared.options.load();
        let way = |options: &Options| {
            let Options { host, subvolume, port, glusterd_port, .. } = options;
            (host.clone(), subvolume.clone(), *port, *glusterd_port)
        };
        let link = self.shared.link.load_full();
        if way(&old) != way(&new) || link.as_ref().is_some_and(|link| link.is_distrusted(&new)) {
            self.reconnect();
        } else if old.ping_timeout != new.ping_timeout
            && let Some(link) = link
        {
            link.connection.set_ping_timeout(new.ping_timeout);
        }
        self.shared.hurry.notify_one();
    }

    /// Tells the brick the roster of the newest options. Call it once the layers above use all bricks of that roster.
    pub fn adopt_roster(&self) {
        let newest = &self.shared.options.load().roster;
        self.shared.roster.send_if_modified(|roster| std::mem::replace(roster, newest.clone()) != *newest);
    }

    /// Whether the connection is plain although its volume has been secured since, or has keys that are about to end.
    /// The caller picks the moment to [`Self::renew`], because running operations fail.
    pub fn awaits_keys(&self) -> bool {
        self.shared.link.load().as_ref().is_some_and(|link| link.awaits_keys(&self.shared.options.load()))
    }

    /// Ends the connection, if there is one, and makes it anew. It is down when this returns.
    pub fn reconnect(&self) {
        if let Some(link) = self.shared.link.load_full() {
            self.shared.close(&link);
        }
    }

    /// Ends the connection for good, also for layers and healers that still hold this client.
    pub fn retire(&self) {
        self.task.abort();
        self.reconnect();
    }

    /// Replaces the connection by a new one that inherits its POSIX locks. Running operations fail as at
    /// [`Self::reconnect`]. Returns when the brick is up again.
    pub async fn renew(&self) {
        let Some(link) = self.shared.link.load_full() else { return };
        let mut state = self.state();
        link.renewal.notify_one();
        while self.shared.is_current(link.generation) || !self.is_up() {
            // The sender lives as long as `self`.
            let _ = state.changed().await;
        }
    }

    /// Tries to connect now instead of waiting for the next attempt's time.
    pub fn hurry(&self) {
        self.shared.hurry.notify_one();
    }
}

impl Drop for BrickClient {
    fn drop(&mut self) {
        self.task.abort();
        if let Some(link) = self.shared.link.load_full() {
            link.connection.close();
        }
    }
}

#[async_trait]
impl Fops for BrickClient {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        self.shared.call(ctx, request).await
    }

    /// Immediately tells the new sink whether the brick is up or down, if that is known.
    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        let mut slot = self.shared.sink.lock();
        let state = self.shared.state.borrow().clone();
        match state {
            ConnectionState::Up => sink.upcall(Upcall::Up),
            ConnectionState::Down(_) => sink.upcall(Upcall::Down),
            ConnectionState::Connecting => {}
        }
        *slot = Some(sink);
    }

    fn is_up(&self) -> bool {
        *self.shared.state.borrow() == ConnectionState::Up
    }

    fn abilities(&self) -> Abilities {
        self.shared.link.load().as_ref().map_or_else(|| self.shared.last_abilities.lock().away(), |link| link.abilities)
    }

    fn sole(&self) -> Exclusivity {
        self.shared.link.load_full().map_or(Exclusivity::Nowhere, |link| link.sole())
    }

    async fn claim(&self, inodes: Arc<[Gfid]>) -> Vec<bool> {
        let Some(link) = self.shared.link.load_full() else { return vec![false; inodes.len()] };
        sole::given(inodes.len(), &link.call(&Context::default(), &sole::claim(&inodes)).await)
    }

    fn connection(&self) -> u64 {
        self.shared.link.load().as_ref().map_or(0, |link| link.generation.0)
    }

    fn silent_ago(&self) -> Option<Duration> {
        self.shared.silent.lock().map(|at| at.elapsed())
    }

    fn unproven_for(&self) -> Duration {
        let alive_at = self.shared.link.load().as_ref().and_then(|link| link.connection.alive_at());
        alive_at
            .or_else(|| Some(self.shared.absence.lock().as_ref()?.alive_at))
            .map_or(Duration::ZERO, |at| at.elapsed())
    }

    fn is_stopped(&self) -> bool {
        // A refused connection proves nothing, because firewalls refuse too.
        matches!(*self.shared.state.borrow(), ConnectionState::Down(ConnectError::NotRunning { .. }))
    }

    fn name(&self) -> &str {
        &self.shared.name
    }
}
