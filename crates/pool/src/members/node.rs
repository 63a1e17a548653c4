//! The node: its identity and its share of the consensus, from its start through every change of pool.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use mortar_api::{Error, ErrorKind, Freshness};
use mortar_logic::guard::Opening;
use mortar_logic::pool::version::NEWEST;
use mortar_logic::pool::{Command, Member, PoolConfig, Refusal, RefusalKind};
use mortar_rpc::tls::HostKey;
use openraft::BasicNode;
use parking_lot::RwLock;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use uuid::Uuid;

use crate::audit::AuditLog;
use crate::members::glusterfs_hosts::take_out_glusterfs_peers;
use crate::members::identity::{Authority, Identity, IdentityError, Origin};
use crate::members::peers::{Channel, Peers};
use crate::members::raft::{self, Database, DatabaseError, Metrics, Network, Raft, View};
use crate::members::resolve::host_port;
use crate::members::tls::{Tls, TlsError};
use crate::options::Options;
use crate::paths::Paths;

/// How long to wait for the previous daemon process to close the database.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const OPEN_RETRY: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("the pool's consensus: {0}")]
    Raft(#[from] openraft::error::Fatal<Uuid>),
    #[error("{what}: {error}")]
    Io { what: String, error: std::io::Error },
}

/// One run of the consensus, from a start of the daemon or a change of pool to the next.
struct Life {
    raft: Raft,
    database: Database,
}

impl Life {
    async fn begin(
        uuid: Uuid,
        database: &Database,
        peers: &Arc<Peers>,
        view: &watch::Sender<Arc<View>>,
    ) -> Result<Self, openraft::error::Fatal<Uuid>> {
        let database = database.life();
        let raft = raft::start(uuid, &database, Network::new(Arc::clone(peers)), view.clone()).await?;
        Ok(Self { raft, database })
    }
}

/// One member of the pool: its identity, its share of the consensus, and the way to the other members.
pub(crate) struct Node {
    /// A random id that distinguishes this process from one that runs on a copy of its disk.
    pub instance: Uuid,
    pub options: Options,
    pub paths: Paths,
    pub audit: AuditLog,
    /// Who may take this node into a pool while it is fresh; `None`: nobody.
    pub claims: RwLock<Option<Opening>>,
    pub tls: Arc<Tls>,
    pub peers: Arc<Peers>,
    identity: RwLock<Identity>,
    database: Database,
    raft: RwLock<Life>,
    view: watch::Sender<Arc<View>>,
    /// Held by the task that adds or removes a member or moves this node to another pool, so that only one runs at a
    /// time.
    pub membership: Semaphore,
    /// Set while this node is being given back to GlusterFS, so that it does not ask for its vote again.
    pub(super) leaving: AtomicBool,
    pub started: Instant,
}

impl Node {
    /// Reads what is stored and starts the consensus. Nothing listens yet.
    ///
    /// # Errors
    /// When the data directory is unusable.
    pub(crate) async fn start(options: Options) -> Result<Arc<Self>, StartError> {
        let paths = options.paths();
        paths
            .prepare()
            .map_err(|error| StartError::Io { what: "making the daemon's directories".to_owned(), error })?;
        let stored = Identity::load_or_create(&paths.identity())?;
        let database = open_database(&paths.database()).await?;
        let (identity, key) = stored.clone().with_host_key(&paths.host_key())?;
        if identity != stored {
            identity.save(&paths.identity())?;
        }
        // The database's pool differs from the identity's only after a crash between the two steps of joining, leaving
        // or recovering a pool.
        database.belong_to(identity.pool_id, identity.recovered_from)?;
        let tls = Arc::new(Tls::new(&identity)?);
        let view = watch::Sender::new(Arc::new(raft::stored_view(&database)?));
        let peers = Peers::new(identity.uuid, identity.pool_id, key, Arc::clone(&tls), view.subscribe());
        let life = Life::begin(identity.uuid, &database, &peers, &view).await?;
        Ok(Arc::new(Self {
            instance: Uuid::new_v4(),
            audit: AuditLog::new(options.own_name(), &paths.log),
            claims: RwLock::new(options.door.opening()),
            options,
            paths,
            tls,
            peers,
            identity: RwLock::new(identity),
            database,
            raft: RwLock::new(life),
            view,
            membership: Semaphore::new(1),
            leaving: AtomicBool::new(false),
            started: Instant::now(),
        }))
    }

    pub(crate) fn uuid(&self) -> Uuid {
        self.peers.local()
    }

    pub(crate) fn identity(&self) -> Identity {
        self.identity.read().clone()
    }

    pub(crate) fn raft(&self) -> Raft {
        self.raft.read().raft.clone()
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    pub(crate) fn watch_view(&self) -> watch::Receiver<Arc<View>> {
        self.view.subscribe()
    }

    pub(crate) fn metrics(&self) -> Metrics {
        self.raft().metrics().borrow().clone()
    }

    pub(crate) fn channel(&self, target: Uuid) -> Channel {
        self.peers.channel(target)
    }

    /// This node as a member.
    pub(crate) fn own_member(&self) -> Member {
        Member {
            uuid: self.uuid(),
            hostname: self.options.own_name(),
            other_names: Vec::new(),
            peer_port: self.options.peer_port,
            port: self.options.port,
        }
    }

    /// Whether this node can join another pool without loss: it is alone in its own pool and has no volumes.
    pub(crate) fn is_fresh(&self) -> bool {
        let view = self.view();
        view.state.members.len() <= 1 && view.state.volumes.is_empty() && self.identity.read().origin == Origin::Formed
    }

    /// Makes a pool of this node, when it is new; otherwise does nothing.
    ///
    /// # Errors
    /// When the consensus does not work.
    pub(crate) async fn form_if_new(&self) -> Result<(), Error> {
        let identity = self.identity();
        if identity.origin == Origin::Joined {
            return Ok(());
        }
        let raft = self.raft();
        if !raft.is_initialized().await.map_err(Error::internal)? {
            let own = self.own_member();
            let address = BasicNode::new(host_port(&own.hostname, own.peer_port));
            let members = BTreeMap::from([(identity.uuid, address)]);
            raft.initialize(members).await.map_err(Error::internal)?;
        } else if self.voters().len() == 1 {
            // This node is the only voter, so it need not wait for an election timeout.
            raft.trigger().elect().await.map_err(Error::internal)?;
        }
        let mut state = self.view().state.clone();
        if state.pool_id.is_nil() {
            let (pool_id, member) = (identity.pool_id, self.own_member());
            self.write(Command::Form { pool_id, member, born: NEWEST }).await?;
        } else if state.pool_id != identity.pool_id {
            let spared = take_out_glusterfs_peers(&mut state, identity.uuid);
            let (survivor, pool_id, state) = (identity.uuid, identity.pool_id, Box::new(state));
            self.write(Command::Recover { survivor, pool_id, state }).await?;
            // A crash here forgets these hosts. They have no bricks, and come back by `peer probe`.
            for member in spared {
                self.write(Command::AddMember { member }).await?;
            }
        }
        Ok(())
    }

    /// Leaves the current pool for the one that the identity names. The old configuration is forgotten.
    ///
    /// # Errors
    /// When the new identity cannot be stored; the node stays as it is then.
    pub(crate) async fn enter(&self, identity: Identity) -> Result<(), Error> {
        let (identity, key) = identity.with_host_key(&self.paths.host_key()).map_err(Error::internal)?;
        // Once the identity is saved, a crash ends in the new pool: the next start adapts the database to the identity.
        identity.save(&self.paths.identity()).map_err(Error::internal)?;
        self.end_life().await;
        self.database.belong_to(identity.pool_id, identity.recovered_from).map_err(Error::internal)?;
        let view = raft::stored_view(&self.database).map_err(Error::internal)?;
        self.restart(identity, key, view).await
    }

    /// Shows the key that its file has now, on all new connections.
    ///
    /// # Errors
    /// When the identity with that key cannot be stored; the node stays as it is then.
    pub(super) fn take_up_key(&self) -> Result<(), Error> {
        let (identity, key) = self.identity().with_host_key(&self.paths.host_key()).map_err(Error::internal)?;
        identity.save(&self.paths.identity()).map_err(Error::internal)?;
        self.tls.renew(&identity).map_err(Error::internal)?;
        self.peers.set_own_key(key);
        *self.identity.write() = identity;
        Ok(())
    }

    /// Becomes the whole pool, keeping the configuration.
    ///
    /// # Errors
    /// As [`Self::enter`].
    pub(crate) async fn recover(&self) -> Result<(), Error> {
        let old = self.identity();
        let recovered_from = Some(old.pool_id);
        self.enter(Identity { pool_id: Uuid::new_v4(), origin: Origin::Formed, recovered_from, ..old }).await
    }

    /// Why this node cannot write the pool's log, usually a full disk; `None` if it can.
    pub(crate) fn out_of_log(&self) -> Option<String> {
        match self.metrics().running_state {
            // `Stopped`: this daemon ended the consensus, to move to another pool or to shut down.
            Ok(()) | Err(openraft::error::Fatal::Stopped) => None,
            Err(fatal) => Some(fatal.to_string()),
        }
    }

    /// The message for the admin when this node cannot write the pool's log, with the remedy.
    pub(crate) fn without_log(&self, reason: &str) -> String {
        format!(
            "This node cannot write the pool's log: {reason}. Make room in {} (df shows how full it is); it takes part again by \
             itself. Until then change the configuration on another member. Data is served all the same.",
            self.paths.data.display()
        )
    }

    /// Begins to take part in the pool's log again after it could not be written.
    ///
    /// # Errors
    /// When the log still cannot be written.
    pub(crate) async fn rejoin_log(&self) -> Result<(), StartError> {
        self.end_life().await;
        let database = self.database.clone();
        let reopened = tokio::task::spawn_blocking(move || database.reopen()).await;
        reopened
            .map_err(|error| StartError::Io { what: "reopening the database".to_owned(), error: error.into() })??;
        let life = Life::begin(self.uuid(), &self.database, &self.peers, &self.view).await?;
        *self.raft.write() = life;
        Ok(())
    }

    async fn end_life(&self) {
        let (raft, database) = {
            let life = self.raft.read();
            (life.raft.clone(), life.database.clone())
        };
        // A failed shutdown only means that the consensus has ended by itself. Some of its tasks may still run.
        let _ = raft.shutdown().await;
        database.end();
    }

    async fn restart(&self, identity: Identity, key: HostKey, view: View) -> Result<(), Error> {
        self.tls.replace(&identity).map_err(Error::internal)?;
        self.peers.enter_pool(identity.pool_id, identity.uuid, key);
        self.view.send_replace(Arc::new(view));
        let life =
            Life::begin(identity.uuid, &self.database, &self.peers, &self.view).await.map_err(Error::internal)?;
        *self.raft.write() = life;
        *self.identity.write() = identity;
        self.form_if_new().await
    }

    /// Leaves the current pool and forms a new one of this node alone.
    ///
    /// # Errors
    /// As [`Self::enter`].
    pub(crate) async fn become_fresh(&self) -> Result<(), Error> {
        let identity = Identity::fresh(self.uuid()).map_err(Error::internal)?;
        *self.claims.write() = self.options.door.opening();
        self.enter(identity).await
    }

    /// Joins a pool by its authority, as this member; the log comes from its leader.
    ///
    /// # Errors
    /// As [`Self::enter`].
    pub(crate) async fn join(&self, pool_id: Uuid, authority: Authority, uuid: Uuid) -> Result<(), Error> {
        let identity = Identity::of(uuid, pool_id, Origin::Joined, authority)
            .map_err(|error| Error::new(ErrorKind::Invalid, error.to_string()))?;
        self.enter(identity).await
    }

    pub(crate) fn voters(&self) -> Vec<Uuid> {
        self.metrics().membership_config.membership().voter_ids().collect()
    }

    /// The number of voters that answer and can write the log, and the number of all voters.
    fn answering(&self) -> (usize, usize) {
        let voters = self.voters();
        let is_there = |voter: &&Uuid| match **voter == self.uuid() {
            true => self.out_of_log().is_none(),
            false => self.peers.takes_part(**voter),
        };
        (voters.iter().filter(is_there).count(), voters.len())
    }

    pub(super) fn has_majority(&self) -> bool {
        let (answering, voters) = self.answering();
        answering * 2 > voters
    }

    /// Whether the members that do not answer are a majority.
    pub(crate) fn may_be_outvoted(&self) -> bool {
        let (answering, voters) = self.answering();
        answering * 2 < voters
    }

    /// Whether this node reaches no leader, although the others are enough to have one.
    pub(crate) fn may_miss_leader(&self) -> bool {
        self.answering().1 > 2 && self.metrics().current_leader.is_none_or(|leader| !self.peers.is_connected(leader))
    }

    pub(crate) fn freshness(&self) -> Freshness {
        let metrics = self.metrics();
        Freshness {
            quorum: metrics.current_leader.is_some() && self.has_majority(),
            applied_index: self.view().applied_index,
        }
    }

    /// The refusal when no majority answers, or when this node cannot write the log itself.
    pub(crate) fn no_quorum(&self) -> Error {
        if let Some(reason) = self.out_of_log() {
            return Error::new(ErrorKind::NoQuorum, self.without_log(&reason));
        }
        let (answering, voters) = self.answering();
        if answering * 2 > voters {
            let message = format!(
                "The pool's leader does not answer, although {answering} of {voters} voting members do. Data is served \
                 all the same. Check the links between the members, or use another member."
            );
            return Error::new(ErrorKind::NoQuorum, message);
        }
        let verb = if answering == 1 { "answers" } else { "answer" };
        Error::new(
            ErrorKind::NoQuorum,
            format!(
                "The pool has no quorum: {answering} of {voters} voting members {verb}, so its configuration cannot be \
                 changed. Data is served all the same. Two ways out: add a third member when all are back (it needs no \
                 brick), or, if the missing members are lost for good, 'mortar pool recover' on one that stays."
            ),
        )
    }

    pub(crate) fn find_volume<'a>(state: &'a PoolConfig, name: &str) -> Result<&'a mortar_logic::pool::Volume, Error> {
        state.volumes.get(name).ok_or_else(|| refusal_error(&Refusal::NoSuchVolume(name.to_owned())))
    }

    /// Ends the consensus. The database is closed when its last handle is dropped.
    pub(crate) async fn stop(&self) {
        self.end_life().await;
    }

    /// The daemon's data directory.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.paths.data.clone()
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("options", &self.options).field("uuid", &self.uuid()).finish_non_exhaustive()
    }
}

/// Opens the database. Retries for a while, because a daemon that is shutting down may still have the file open.
async fn open_database(path: &std::path::Path) -> Result<Database, DatabaseError> {
    let deadline = Instant::now() + OPEN_TIMEOUT;
    loop {
        match Database::open(path) {
            Err(DatabaseError::Storage(redb::Error::DatabaseAlreadyOpen)) if Instant::now() < deadline => {
                tokio::time::sleep(OPEN_RETRY).await;
            }
            opened => return opened,
        }
    }
}

/// A refusal as the API answers it.
pub(crate) fn refusal_error(refusal: &Refusal) -> Error {
    let kind = match refusal.kind() {
        RefusalKind::Invalid => ErrorKind::Invalid,
        RefusalKind::NotFound => ErrorKind::NotFound,
        RefusalKind::Conflict => ErrorKind::Conflict,
    };
    Error::new(kind, refusal.to_string())
}
