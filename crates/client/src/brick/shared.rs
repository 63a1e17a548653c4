//! What the callers of a brick and the task that connects to it share.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use arc_swap::{ArcSwap, ArcSwapOption};
use mortar_types::Abilities;
use mortar_types::UpcallSink;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use uuid::Uuid;

use crate::absence::Absence;
use crate::evictions::Losses;
use crate::fds::{Fds, Generation};
use crate::link::Link;
use crate::options::Options;
use crate::state::ConnectionState;
use crate::unsynced::Unsynced;

pub(super) struct Shared {
    pub(super) name: String,
    pub(super) options: ArcSwap<Options>,
    /// The roster of the graph in use. `options` may have that of the next graph.
    pub(super) roster: watch::Sender<Option<String>>,
    /// The connection in use. Set after SETVOLUME and the reopening of files, and cleared when it ends.
    pub(super) link: ArcSwapOption<Link>,
    pub(super) fds: Mutex<Fds>,
    /// When the brick was first up.
    pub(super) first_up: OnceLock<Instant>,
    /// `None` until a connection has ended.
    pub(super) absence: Mutex<Option<Absence>>,
    /// The brick's process on the last connection.
    pub(super) process: Mutex<Option<String>>,
    pub(super) unsynced: Mutex<Unsynced>,
    /// The layer above. The mutex is held while Up or Down is delivered, so that they arrive in order.
    pub(super) sink: Mutex<Option<Arc<dyn UpcallSink>>>,
    pub(super) state: watch::Sender<ConnectionState>,
    pub(super) volume_id: Mutex<Option<Uuid>>,
    /// What the brick said at the last connection.
    pub(super) last_abilities: Mutex<Abilities>,
    /// When the brick was last silent, on any connection.
    pub(super) silent: Mutex<Option<Instant>>,
    pub(super) generations: AtomicU64,
    /// Ends the wait before the next attempt.
    pub(super) hurry: Notify,
    pub(super) losses: Arc<Losses>,
}

impl Shared {
    pub(super) fn new(options: Options) -> Self {
        Self {
            name: options.name.clone(),
            roster: watch::Sender::new(options.roster.clone()),
            options: ArcSwap::from_pointee(options),
            link: ArcSwapOption::empty(),
            fds: Mutex::new(Fds::default()),
            first_up: OnceLock::new(),
            absence: Mutex::default(),
            process: Mutex::default(),
            unsynced: Mutex::default(),
            sink: Mutex::new(None),
            state: watch::Sender::new(ConnectionState::Connecting),
            volume_id: Mutex::new(None),
            last_abilities: Mutex::new(Abilities::NONE),
            silent: Mutex::default(),
            generations: AtomicU64::new(0),
            hurry: Notify::new(),
            losses: Arc::default(),
        }
    }

    /// `HOST:PATH`.
    pub(super) fn place(&self) -> String {
        let options = self.options.load();
        format!("{}:{}", options.host, options.subvolume)
    }

    /// Whether requests go to the connection `generation` now.
    pub(super) fn is_current(&self, generation: Generation) -> bool {
        self.link.load().as_ref().is_some_and(|link| link.generation == generation)
    }
}
