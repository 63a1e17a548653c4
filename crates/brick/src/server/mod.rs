//! The brick's RPC side: handshake, fd numbers, and fops passed to the stack of layers below.
//!
//! One [`Brick`] per process, one session per connection. A connection serves only DUMP, PING and the handshake until
//! SETVOLUME has succeeded. Edge answers follow a real 10.3 brick (`docs/compat.md`).
//!
//! ```text
//! session          one connection: decodes calls, passes them down, encodes replies
//! handshake        SETVOLUME (refusals remembers clients that were not admitted)
//! connection_name  the parts of the name that a client gives its connection
//! fds              a connection's fd numbers
//! gids             the groups of a user, where the brick looks them up
//! limits           holds a client to its rights
//! moves            the files that a mover has not yet handed over
//! cut              the brick's part in taking a snapshot
//! snapshots        what the daemon asks about snapshots; their heals
//! outdated         accuses the copies that a client has not heard of
//! subdir           mounts of one directory of the volume
//! sequence, lead   requests that carry other requests; changes that this brick makes on all copies
//! authors          the inodes that it changes for several clients
//! sink             upcalls become callbacks on the connection
//! counters         calls by kind, for metrics (file_usage counts them by inode)
//! ```

mod authors;
mod connection_name;
mod counters;
mod cut;
mod fds;
mod file_usage;
mod gids;
mod handshake;
mod lead;
mod limits;
mod moves;
mod outdated;
mod refusals;
mod sequence;
mod session;
mod sink;
mod snapshots;
mod subdir;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mortar_api::access::ServedHost;
use mortar_api::bitrot::DamageSummary;
use mortar_api::metrics::FileCount;
use mortar_api::status::Observed;
use mortar_api::volume::BrickClient;
use mortar_observe::metrics::names;
use mortar_rpc::server::{Connection, Room, Service, Session};
use mortar_rpc::tls::Acceptor;
use mortar_sys::brick_place::BrickPlace;
use mortar_types::{ClientId, Context, Fops, Gfid};
use parking_lot::{Mutex, RwLock};

use crate::arbiter::Arbiter;
use crate::locks::Locks;
use crate::options::{BrickOptions, ServerOptions};
pub use crate::squash::{Squash, SquashWho};
use crate::store::Store;
use crate::upcall::PromiseLayer;

use counters::Counters;
pub use cut::{CutBrick, CutClient, Cuts};
use file_usage::FileUsage;
use gids::Gids;
pub use lead::LeadRole;
use limits::Limits;
use refusals::Refusals;
pub use sequence::perform_all;
use session::ClientSession;
pub use snapshots::OtherBricks;
pub use subdir::{FolderSource, Root, WantedFolder};

/// The layers below the server. `top` is what fops are given to; the others also need to know of clients.
#[derive(Clone)]
pub struct Stack {
    pub top: Arc<dyn Fops>,
    pub locks: Arc<Locks>,
    pub upcall: Arc<PromiseLayer>,
    store: Arc<Store>,
}

impl Stack {
    /// Puts the layers over a brick's store. `label`: `HOST:PATH`.
    pub fn over(store: Arc<Store>, label: String, options: &BrickOptions) -> Self {
        let base = Arc::clone(&store) as Arc<dyn Fops>;
        let base = if options.is_arbiter { Arbiter::new(base) as Arc<dyn Fops> } else { base };
        let locks = Locks::new(base, label, &options.locks);
        let upcall = PromiseLayer::new(&locks, Arc::clone(&store) as _, options.upcall);
        Self { top: Arc::clone(&upcall) as Arc<dyn Fops>, locks, upcall, store }
    }

    /// Has the mounts send what they have answered early, and learn the limits anew, whenever one comes near.
    pub async fn recall_near_limits(self) {
        loop {
            self.store.until_limits_change().await;
            drop(self.upcall.change_rules().await);
        }
    }
}

/// What all connections share.
pub struct Brick {
    /// What clients call the brick (`remote-subvolume`).
    name: String,
    volume_id: Gfid,
    /// Identifies this process to clients.
    process_uuid: String,
    /// See [`mortar_types::keys::DISK_SESSION`].
    disk_session: Option<String>,
    /// See [`mortar_types::keys::PLACE`].
    place: OnceLock<BrickPlace>,
    /// See [`mortar_types::keys::LEAD`].
    lead_role: OnceLock<LeadRole>,
    folders: OnceLock<Arc<dyn FolderSource>>,
    other_bricks: OnceLock<Arc<dyn OtherBricks>>,
    healing: snapshots::RunningHeal,
    stack: Stack,
    options: RwLock<Arc<ServerOptions>>,
    sessions: Mutex<HashMap<ClientId, Arc<ClientSession>>>,
    moves: moves::Moves,
    cuts: Cuts,
    gids: Gids,
    /// Limits the memory that replies to large reads take.
    room: Room,
    began: Instant,
    counters: Counters,
    files: FileUsage,
    refusals: Refusals,
    /// See [`mortar_types::keys::FILLING`]. No heal ends before the first client has connected.
    began_unfilled: tokio::sync::OnceCell<bool>,
}

impl Brick {
    pub fn new(
        name: String,
        volume_id: Gfid,
        disk_session: Option<String>,
        stack: Stack,
        options: ServerOptions,
    ) -> Arc<Self> {
        Arc::new(Self {
            name,
            volume_id,
            process_uuid: Gfid::random().to_string(),
            disk_session,
            place: OnceLock::new(),
            lead_role: OnceLock::new(),
            folders: OnceLock::new(),
            other_bricks: OnceLock::new(),
            healing: Default::default(),
            stack,
            options: RwLock::new(Arc::new(options)),
            sessions: Mutex::new(HashMap::new()),
            moves: moves::Moves::default(),
            cuts: Cuts::default(),
            gids: Gids::default(),
            room: Room::default(),
            began: Instant::now(),
            counters: Counters::default(),
            files: FileUsage::default(),
            refusals: Refusals::default(),
            began_unfilled: tokio::sync::OnceCell::new(),
        })
    }

    /// Lets clients on the same machine read the brick's files themselves. To be called before the first client
    /// connects.
    pub fn set_place(&self, place: BrickPlace) {
        self.place.get_or_init(|| place);
    }

    /// Lets clients have changes made on all copies, by the `set` that the brick belongs to. To be called before the
    /// first client connects.
    pub fn lead(&self, set: Arc<dyn Fops>) {
        self.lead_role.get_or_init(|| LeadRole::new(set));
    }

    /// To be called before the first client connects.
    pub fn fetch_folders_from(&self, source: Arc<dyn FolderSource>) {
        self.folders.get_or_init(|| source);
    }

    /// To be called before the first client connects.
    pub fn reach_other_bricks_by(&self, source: Arc<dyn OtherBricks>) {
        self.stack.store.reach_other_bricks_by(Arc::clone(&source) as _);
        self.other_bricks.get_or_init(|| source);
    }

    /// Takes changed options. Clients that the new rules refuse, or give other rights, are disconnected. With
    /// `server.dynamic-auth off`, that holds for the guard and for `server.ssl` only.
    pub async fn reconfigure(&self, options: ServerOptions) {
        *self.options.write() = Arc::new(options);
        let options = self.options();
        if self.stack.store.is_closed() {
            self.sessions().iter().for_each(|session| session.shut_out());
        }
        // The guard comes first, because it seldom waits for a name server.
        let mut members = None;
        for session in self.sessions() {
            session.guard_again(&options, &mut members).await;
        }
        if options.dynamic_auth {
            let resolved = handshake::resolve(options.auth.host_names()).await;
            self.sessions().iter().for_each(|session| session.judge_again(&options.auth, &resolved));
        }
    }

    /// The hosts of the connected clients.
    pub fn served_hosts(&self) -> Vec<ServedHost> {
        let options = self.options();
        let sessions = self.sessions();
        let hosts: BTreeSet<_> = sessions.iter().filter_map(|session| session.host(options.guard.as_ref())).collect();
        hosts.into_iter().collect()
    }

    /// The connected clients, oldest first.
    pub fn clients(&self) -> Vec<BrickClient> {
        let mut sessions = self.sessions();
        sessions.sort_unstable_by_key(|session| session.id());
        sessions.iter().filter_map(|session| session.describe()).collect()
    }

    /// What the node's daemon shows of this process.
    pub fn observe(&self) -> Observed {
        let sessions = self.sessions();
        let mut counted = self.counters.read();
        let values = [
            (names::BRICK_CLIENTS, sessions.len() as u64),
            (names::BRICK_OPEN_FILES, sessions.iter().map(|session| session.open_files() as u64).sum()),
            (names::BRICK_REFUSED, self.refusals.total()),
            (names::BRICK_LOCKS, self.stack.locks.waiting() as u64),
            (names::BRICK_PROMISES, self.stack.upcall.remembered() as u64),
        ];
        counted.values.extend(values.map(|(metric, value)| metric.value(value)));
        let damage = self.stack.store.damage();
        let of_damage = |it: DamageSummary| {
            [names::BRICK_REPAIRED.value(it.repaired_blocks), names::BRICK_DAMAGED.value(it.damaged_files)]
        };
        counted.values.extend(damage.into_iter().flat_map(of_damage));
        let clients = sessions.iter().filter_map(|session| session.client()).collect();
        let held_up = sessions.iter().map(|session| session.held_up()).max().unwrap_or_default();
        Observed {
            counted,
            age_ms: self.age_ms(),
            clients,
            refused: self.refusals.recent(),
            held_up_ms: u64::try_from(held_up.as_millis()).unwrap_or(u64::MAX),
            filling: self.stack.store.filling_folders(),
            past: Some(self.stack.store.past_report()),
            damage,
            ..Observed::default()
        }
    }

    /// The files and directories that clients use most, at most `limit` by each count.
    pub async fn busiest(&self, limit: usize) -> Vec<FileCount> {
        self.files.busiest(&*self.stack.top, limit).await
    }

    /// Milliseconds since an application's last request, `u64::MAX` if there was none (`keys::APPLICATION_IDLE`).
    fn application_idle_ms(&self) -> u64 {
        let applications = self.sessions().into_iter().filter(|session| session.is_application());
        let asked = applications.filter_map(|session| session.application_asked()).max();
        asked.map_or(u64::MAX, |asked| self.age_ms().saturating_sub(asked))
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Applies squashing and `server.manage-gids` to a caller's ids.
    async fn identify(&self, ctx: &mut Context, limits: Option<&Limits>) {
        let options = self.options();
        options.squash.apply(ctx);
        if let Some(limits) = limits {
            limits.squash(options.squash, ctx);
        }
        if let Some(timeout) = options.manage_gids
            && ctx.uid != 0
            && let Some(groups) = self.gids.of(ctx.uid, timeout).await
        {
            ctx.groups = groups;
        }
    }

    /// Closes the earlier connections of a client that has reconnected. `heir`: the new one, if it gets their POSIX locks.
    fn end_connections_before(&self, new: &handshake::AdmittedClient, heir: Option<ClientId>) {
        self.sessions().iter().for_each(|session| session.end_before(new, heir));
    }

    /// Tells every client that the brick no longer serves.
    pub fn announce_down(&self) {
        for session in self.sessions() {
            session.announce_down();
        }
    }

    /// See [`mortar_types::Upcall::Backlog`].
    pub fn announce_backlog(&self, age: Duration) {
        self.sessions().iter().for_each(|session| session.announce_backlog(age));
    }

    fn options(&self) -> Arc<ServerOptions> {
        Arc::clone(&self.options.read())
    }

    fn sessions(&self) -> Vec<Arc<ClientSession>> {
        self.sessions.lock().values().cloned().collect()
    }
}

/// [`Brick`] as the RPC layer wants it.
pub struct BrickService(pub Arc<Brick>);

impl Service for BrickService {
    fn connected(&self, connection: Arc<Connection>) -> Arc<dyn Session> {
        let session = Arc::new(ClientSession::new(Arc::clone(&self.0), connection));
        self.0.sessions.lock().insert(session.id(), Arc::clone(&session));
        session
    }

    fn acceptor(&self) -> Option<Acceptor> {
        let options = self.0.options();
        options.certificates.clone().map(Acceptor::Certificates).or_else(|| options.key.clone().map(Acceptor::Key))
    }
}
