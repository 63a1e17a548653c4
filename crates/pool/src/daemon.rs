//! The daemon as a whole: what listens, what runs beside it, and how it ends.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mortar_rpc::server::{Listener, Server};
use tokio::task::JoinSet;
use uuid::Uuid;

use crate::admin::{self, PeerListener};
use crate::bricks::ages;
use crate::clients::gluster_quorum::GlusterClients;
use crate::clients::thin_arbiter::ThinArbiter;
use crate::clients::volfile_server::{self, Front, VolfileServer};
use crate::members::node::StartError;
use crate::members::{membership, peers};
use crate::mortard::Mortard;
use crate::options::Options;
use crate::supervisor::rebalance_reports;
use crate::{observe, web};

/// Forming a pool of one takes a few writes to disk.
const FORM_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a shutdown may take. Every committed change is on disk already, so it need not wait for a write that hangs.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A running daemon. Dropped, it stops listening but leaves its processes running.
#[derive(Debug)]
pub struct Daemon {
    mortard: Arc<Mortard>,
    /// The RPC servers for volfiles and ports: on 24007, and on the Unix socket.
    servers: [Server; 2],
    tasks: JoinSet<()>,
}

impl Daemon {
    /// Starts everything; when this returns, all ports listen and the stored configuration is served.
    ///
    /// # Errors
    /// When the data directory is unusable or an address is taken.
    pub async fn start(options: Options) -> Result<Self, StartError> {
        let bind = |what: &str, port: u16| {
            let address = SocketAddr::new(options.listen, port);
            (address, format!("listening on {address} ({what})"))
        };
        let io = |what: String| move |error: io::Error| StartError::Io { what, error };
        let (address, what) = bind("volfile server", options.port);
        let volfiles = Listener::bind_tcp(address).map_err(io(what))?;
        let (address, what) = bind("pool", options.peer_port);
        let members = PeerListener::bind(address).map_err(io(what))?;

        let mortard = Mortard::start(options).await?;
        let node = Arc::clone(&mortard.node);
        let socket = node.paths.api_socket();
        let (rpc, local_volfiles) = Listener::handed();
        let local = admin::serve_unix(&socket, admin::local_router(Arc::clone(&mortard)), rpc)
            .map_err(io(format!("the API socket {}", socket.display())))?;

        let mut tasks = JoinSet::new();
        tasks.spawn(local);
        tasks.spawn(admin::serve_peers(members, Arc::clone(&node), admin::peer_router(Arc::clone(&mortard))));
        keep_in_touch(&mortard, &mut tasks);
        keep_processes(&mortard, &mut tasks);
        let unaware = Arc::new(GlusterClients::new(Arc::clone(&node)));
        tasks.spawn(Arc::clone(&unaware).keep());
        let observed = Arc::clone(&mortard);
        tasks.spawn(async move {
            observe::follow(&observed.node, &observed.observer, &observed.supervisor, &observed.rebalances).await;
        });
        if let Some(address) = node.options.web_address() {
            tasks.spawn(web::serve(address, Arc::clone(&mortard)));
        }
        tasks.spawn(admin::keep_doors(Arc::clone(&node)));
        tasks.spawn(admin::keep_keys(Arc::clone(&node)));
        let (portmap, waiting) = (Arc::clone(&mortard.portmap), Arc::clone(&mortard.waiting));
        let arbiter = ThinArbiter::new(Arc::clone(&node), mortard.supervisor.ports());
        let rounds = Arc::clone(&mortard.rounds);
        let volfile_server = VolfileServer::new(Arc::clone(&node), portmap, waiting, unaware, arbiter, rounds);
        let serve = |listener: Listener| {
            listener.serve(Arc::new(Front(Arc::clone(&volfile_server))), volfile_server::options())
        };
        let servers = [volfiles, local_volfiles].map(serve);
        tasks.spawn(Arc::clone(&volfile_server).announce_cuts());
        tasks.spawn(volfile_server.announce_changes());
        let forming = Arc::clone(&node);
        let formed = tokio::spawn(async move {
            if let Err(error) = forming.form_if_new().await {
                tracing::warn!(%error, "the pool of this node alone is not formed yet");
            }
        });
        if node.view().state.pool_id.is_nil() {
            // Wait, so that a new node is a member of its own pool before the first request. A node that has joined a
            // pool and has no configuration yet does not wait: it gets the configuration from the other members.
            let _ = tokio::time::timeout(FORM_TIMEOUT, formed).await;
        }
        tracing::info!(node = %node.uuid(), "the daemon runs");
        Ok(Self { mortard, servers, tasks })
    }

    /// This node's uuid.
    pub fn uuid(&self) -> Uuid {
        self.mortard.node.uuid()
    }

    /// Ends the daemon; bricks and heald go on.
    pub async fn stop(mut self) {
        self.mortard.supervisor.abandon();
        self.tasks.shutdown().await;
        for server in self.servers {
            server.shutdown().await;
        }
        self.mortard.node.stop().await;
    }

    /// Ends the daemon and its processes.
    pub async fn stop_with_processes(self) {
        self.mortard.supervisor.stop_all().await;
        self.stop().await;
    }
}

/// Starts the heartbeats to the other members, and the task that keeps the consensus's members as the configuration has them.
fn keep_in_touch(mortard: &Mortard, tasks: &mut JoinSet<()>) {
    let node = &mortard.node;
    let hears = Arc::clone(node);
    let on_standing = move |from: Uuid, answer| membership::hear_standing(&hears, from, &answer);
    tasks.spawn(peers::maintain(
        Arc::clone(&node.peers),
        node.options.peer_port,
        node.watch_view(),
        Arc::new(on_standing),
    ));
    tasks.spawn(membership::keep_membership(Arc::clone(node)));
}

/// Starts the supervisor, and the tasks that look after the ages of bricks, quota, snapshots, mirrors, spares, growths and rebalances.
fn keep_processes(mortard: &Arc<Mortard>, tasks: &mut JoinSet<()>) {
    let supervisor = &mortard.supervisor;
    supervisor.ask_before_bricks_start(Arc::new(ages::Gate(Arc::downgrade(&mortard.ages))));
    tasks.spawn(Arc::clone(supervisor).follow());
    tasks.spawn(Arc::clone(supervisor).stop_strays());
    tasks.spawn(ages::keep(Arc::clone(&mortard.ages), Arc::clone(supervisor)));
    tasks.spawn(Arc::clone(&mortard.rounds).keep(Arc::clone(&mortard.node)));
    tasks.spawn(crate::snapshots::keep(Arc::clone(mortard)));
    tasks.spawn(crate::mirror::keep(Arc::clone(mortard)));
    tasks.spawn(admin::keep_replacing(Arc::clone(mortard)));
    tasks.spawn(admin::keep_growing(Arc::clone(mortard)));
    let mortard = Arc::clone(mortard);
    tasks
        .spawn(async move { rebalance_reports::follow(&mortard.node, &mortard.supervisor, &mortard.rebalances).await });
}

/// Runs the daemon until SIGTERM or SIGINT; its bricks and heald go on, and are found again by the next one. `ready` is
/// called once all ports listen.
///
/// # Errors
/// When it cannot start.
pub async fn run(options: Options, ready: impl FnOnce() + Send) -> Result<(), StartError> {
    use tokio::signal::unix::{SignalKind, signal};
    let io = |error| StartError::Io { what: "waiting for signals".to_owned(), error };
    let mut terminate = signal(SignalKind::terminate()).map_err(io)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(io)?;
    tokio::spawn(mortar_observe::follow_signals().map_err(io)?);
    let daemon = Daemon::start(options).await?;
    ready();
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    tracing::info!("ending");
    if tokio::time::timeout(STOP_TIMEOUT, daemon.stop()).await.is_err() {
        tracing::warn!("the daemon ends without waiting for the pool's log: does the disk of its data directory hang?");
    }
    Ok(())
}
