//! The brick process: from a volfile to a listening server and to a clean end.
//!
//! SIGTERM, SIGINT and the control socket's Terminate end it cleanly. SIGHUP and Reload read the volfile again, and
//! SIGHUP also reopens the log. When the disk fails its health check, the clients are told that the brick is down and the
//! process ends.
//!
//! ```text
//! control      answers the node's daemon on the control socket
//! file_system  describes the file system below the brick
//! ```

mod control;
mod file_system;

use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mortar_rpc::Keepalive;
use mortar_rpc::control::serve as serve_control;
use mortar_rpc::server::{Listener, Options as RpcOptions};
use mortar_rpc::tls::CertificateFiles;
use mortar_sys::brick_place::BrickPlace;
use mortar_types::{Errno, Fops, Gfid};
use mortar_wire::record::RECORD_BYTES_MAX;
use mortar_wire::volfile::{ParseError, Volfile};
use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use uuid::Uuid;

use crate::options::{BrickOptions, OptionsError, ServerOptions};
use crate::server::{Brick, BrickService, Stack};
use crate::store::{AtRest, OpenError, Store};
use crate::upcall::RulesChange;
use control::Control;

/// Descriptors that a brick wants: one per cached inode and open file.
const FILES_WANTED: u64 = 1 << 20;
/// How long threads may finish what they do at the end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Threads for calls that block; most calls run on the connections' own threads.
const BLOCKING_THREADS_MAX: usize = 64;
/// Signals waiting to be handled. Several of the same kind have the effect of one.
const EVENTS_MAX: usize = 16;

/// What the command line says.
#[derive(Clone, Debug)]
pub struct Options {
    pub volfile: PathBuf,
    pub listen: IpAddr,
    /// The port to listen on. With 0 the brick picks a free port and prints it.
    pub port: u16,
    pub control: Option<PathBuf>,
    pub pid_file: Option<PathBuf>,
    /// The log file; `None`: log to stderr.
    pub log_file: Option<PathBuf>,
    pub log_level: mortar_observe::Level,
    /// The uuid of the node's daemon, answered for `trusted.glusterfs.node-uuid`.
    pub node_uuid: Option<Uuid>,
    /// Makes the replica set that the brick belongs to, for [`Brick::lead`]. Called in the brick's runtime.
    pub set: Option<MakeSet>,
    pub folders: Option<Arc<dyn crate::server::FolderSource>>,
    pub other_bricks: Option<Arc<dyn crate::server::OtherBricks>>,
}

/// See [`Options::set`].
#[derive(Clone)]
pub struct MakeSet(pub Arc<dyn Fn() -> Arc<dyn Fops> + Send + Sync>);

impl std::fmt::Debug for MakeSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MakeSet")
    }
}

impl Options {
    pub fn new(volfile: impl Into<PathBuf>) -> Self {
        Self {
            volfile: volfile.into(),
            listen: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            port: 0,
            control: None,
            pid_file: None,
            log_file: None,
            log_level: mortar_observe::Level::Info,
            node_uuid: None,
            set: None,
            folders: None,
            other_bricks: None,
        }
    }
}

/// Why a brick did not start or had to end. The admin sees each message as a whole sentence.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("cannot read the volfile {}: {source}", path.display())]
    ReadVolfile { path: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    ParseVolfile { path: PathBuf, source: ParseError },
    #[error("{}: {source}", path.display())]
    Options { path: PathBuf, source: OptionsError },
    #[error("the volfile now describes another brick ({found}, it was {expected}); start a new process for it")]
    OtherBrick { expected: String, found: String },
    #[error("cannot serve the brick: {0}")]
    Open(#[from] OpenError),
    #[error("cannot listen on {address}: {source}; is another brick running there?")]
    Listen { address: SocketAddr, source: io::Error },
    #[error("cannot serve the control socket {}: {source}", path.display())]
    Control { path: PathBuf, source: io::Error },
    #[error("cannot write the pid file {}: {source}", path.display())]
    PidFile { path: PathBuf, source: io::Error },
    #[error("cannot open the log file: {0}")]
    Log(io::Error),
    #[error("cannot start the runtime: {0}")]
    Runtime(io::Error),
    #[error(
        "the brick's disk failed its health check: {0}; check the disk and the file system, then start the brick again"
    )]
    Health(String),
}

/// What ends or changes a running brick.
#[derive(Debug)]
pub(crate) enum Event {
    Terminate,
    Reload,
    HealthFailed(String),
}

/// Runs a brick until it is told to end. Blocks the calling thread.
pub fn run(options: &Options) -> Result<(), RunError> {
    mortar_observe::init(options.log_file.as_deref(), options.log_level).map_err(RunError::Log)?;
    // Clients choose the mode of new files, so no umask may apply.
    rustix::process::umask(rustix::fs::Mode::empty());
    raise_file_limit();
    let brick_options = read_options(options)?;
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(cores.clamp(2, 8))
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_name("brick")
        .enable_all()
        .build()
        .map_err(RunError::Runtime)?;
    // Quick calls run on the threads above, so a frozen disk can block them all. The daemon must still get an answer,
    // to tell a disk that hangs from a process that does.
    let control = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("brick-control")
        .enable_all()
        .build()
        .map_err(RunError::Runtime)?;
    let result = runtime.block_on(serve(options, brick_options, control.handle()));
    control.shutdown_background();
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    if let Err(error) = &result {
        tracing::error!(%error, "the brick ends");
    }
    result
}

fn read_options(options: &Options) -> Result<BrickOptions, RunError> {
    let path = || options.volfile.clone();
    let text =
        std::fs::read_to_string(&options.volfile).map_err(|source| RunError::ReadVolfile { path: path(), source })?;
    let volfile = Volfile::parse(&text).map_err(|source| RunError::ParseVolfile { path: path(), source })?;
    let node_uuid = options.node_uuid.map(|uuid| Gfid(uuid.into_bytes()));
    let read =
        BrickOptions::from_volfile(&volfile, node_uuid).map_err(|source| RunError::Options { path: path(), source })?;
    if let Some(Err(error)) = read.server.certificates.as_ref().map(CertificateFiles::check) {
        tracing::error!(%error, "no client can connect until the files of server.ssl are in place");
    }
    Ok(read)
}

/// `control` is the runtime that serves the control socket.
async fn serve(options: &Options, mut brick_options: BrickOptions, control: &Handle) -> Result<(), RunError> {
    let (events, mut received) = mpsc::channel(EVENTS_MAX);
    watch_signals(&events).map_err(RunError::Runtime)?;
    let health = Mutex::new(Some(events.clone()));
    brick_options.store.on_health_failure = Some(Arc::new(move |failure| {
        if let Some(events) = health.lock().take() {
            // The receiver is gone when the process ends anyway.
            let _ = events.try_send(Event::HealthFailed(failure.to_string()));
        }
    }));

    let running = Running::start(&brick_options)?;
    let clean_end = options.control.as_deref().map(mortar_sys::brick_state::clean_end_file);
    if let Some(path) = &clean_end
        && let Err(source) = std::fs::remove_file(path)
        && source.kind() != io::ErrorKind::NotFound
    {
        return Err(RunError::Control { path: path.clone(), source });
    }
    let brick = Arc::clone(&running.brick);
    tokio::spawn(Arc::clone(&running.store).commit_in_time(move |age| brick.announce_backlog(age)));
    tokio::spawn(running.stack.clone().recall_near_limits());
    if let Some(make) = &options.set {
        running.brick.lead((make.0)());
    }
    if let Some(source) = &options.folders {
        running.brick.fetch_folders_from(Arc::clone(source));
    }
    if let Some(source) = &options.other_bricks {
        running.brick.reach_other_bricks_by(Arc::clone(source));
    }
    tokio::spawn(Arc::clone(&running.store).scrub());
    let address = SocketAddr::new(options.listen, options.port);
    let listener = Listener::bind_tcp(address).map_err(|source| RunError::Listen { address, source })?;
    let port = listener.local_address().map_or(options.port, |address| address.port());
    let _control = match &options.control {
        Some(path) => {
            let handler = Arc::new(Control::new(&brick_options, port, &running, events.clone()));
            let _entered = control.enter();
            let served = serve_control(path, handler);
            Some(served.map_err(|source| RunError::Control { path: path.clone(), source })?)
        }
        None => None,
    };
    let _pid_file = options.pid_file.as_deref().map(PidFile::write).transpose()?;
    let service = Arc::new(BrickService(Arc::clone(&running.brick)));
    let server = listener.serve(service, rpc_options(&brick_options.server));
    announce(port);
    tracing::info!(brick = brick_options.name, port, "the brick serves");

    let mut end = Ok(());
    while let Some(event) = received.recv().await {
        match event {
            Event::Terminate => break,
            Event::Reload => match read_options(options) {
                Ok(changed) => running.reconfigure(&brick_options, &changed).await,
                Err(error) => tracing::error!(%error, "the volfile was not read again, the brick goes on unchanged"),
            },
            Event::HealthFailed(reason) => {
                running.brick.announce_down();
                end = Err(RunError::Health(reason));
                break;
            }
        }
    }
    server.shutdown().await;
    // A change that reached this brick alone was acknowledged only after its entry in the index.
    if let Some(path) = clean_end.filter(|_| end.is_err() && running.store.pending_count() == 0)
        && let Err(error) = std::fs::write(&path, "")
    {
        tracing::warn!(%error, "the daemon is not told that the other bricks have every change");
    }
    // A disk that has failed its check may hang, and the changes under way with it.
    let limit = if end.is_ok() { Duration::MAX } else { SHUTDOWN_TIMEOUT };
    if let Err(errno) = tokio::time::timeout(limit, running.barrier()).await.unwrap_or(Err(Errno::ETIMEDOUT)) {
        tracing::warn!(%errno, "the disk was not synced; the next start of the brick repairs what that leaves");
    }
    tracing::info!(brick = brick_options.name, "the brick has ended");
    end
}

/// The layers of a brick that serves.
struct Running {
    store: Arc<Store>,
    stack: Stack,
    brick: Arc<Brick>,
}

impl Running {
    fn start(options: &BrickOptions) -> Result<Self, RunError> {
        let store = Store::open(options.store.clone())?;
        let label = format!("{}:{}", options.store.hostname, options.store.root.display());
        let stack = Stack::over(Arc::clone(&store), label, options);
        stack.locks.list_losses_in(&options.store.root);
        let session = mortar_sys::disk_session::of(&options.store.root);
        let (name, volume_id) = (options.name.clone(), options.store.volume_id);
        let brick = Brick::new(name, volume_id, session, stack.clone(), options.server.clone());
        // An arbiter's files are empty, and its answer to a read says so.
        if !options.is_arbiter {
            match BrickPlace::prove(&options.store.root) {
                Ok(place) => brick.set_place(place),
                Err(errno) => tracing::warn!(%errno, "clients on this machine will read through the brick"),
            }
        }
        Ok(Self { store, stack, brick })
    }

    /// Brings the brick to rest: mounts send the changes that they have answered early, new changes wait until the
    /// result is dropped, and everything is on the disk.
    async fn barrier(&self) -> mortar_sys::Result<(AtRest, RulesChange<'_>)> {
        let rules = self.stack.upcall.change_rules().await;
        Ok((self.store.come_to_rest().await?, rules))
    }

    /// Takes changed options. Another name, directory or volume id is refused: that needs a new process.
    async fn reconfigure(&self, old: &BrickOptions, new: &BrickOptions) {
        let identity = |options: &BrickOptions| (options.name.clone(), options.store.root.clone());
        if identity(old) != identity(new) || old.store.volume_id != new.store.volume_id {
            let error = RunError::OtherBrick { expected: old.name.clone(), found: new.name.clone() };
            tracing::error!(%error, "the volfile was not applied");
            return;
        }
        let _changing = self.stack.upcall.change_rules().await;
        self.store.reconfigure(new.store.clone());
        self.stack.locks.reconfigure(&new.locks);
        self.stack.upcall.reconfigure(new.upcall);
        self.brick.reconfigure(new.server.clone()).await;
        tracing::info!("the volfile has been read again");
    }
}

fn rpc_options(options: &ServerOptions) -> RpcOptions {
    RpcOptions {
        outstanding_max: options.outstanding_max.unwrap_or(usize::MAX),
        keepalive: Keepalive {
            idle: options.keepalive_idle,
            interval: options.keepalive_interval,
            count: options.keepalive_count,
        },
        user_timeout: options.user_timeout,
        pulse: true,
        record_bytes_max: RECORD_BYTES_MAX,
        ..RpcOptions::default()
    }
}

fn watch_signals(events: &mpsc::Sender<Event>) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::spawn(mortar_observe::follow_signals()?);
    let events = events.clone();
    tokio::spawn(async move {
        loop {
            let event = tokio::select! {
                Some(()) = terminate.recv() => Event::Terminate,
                Some(()) = interrupt.recv() => Event::Terminate,
                Some(()) = hangup.recv() => Event::Reload,
                else => return,
            };
            if events.send(event).await.is_err() {
                return;
            }
        }
    });
    Ok(())
}

/// Reports to the process that started this one that the brick serves. That process may be gone.
fn announce(port: u16) {
    let mut stdout = io::stdout().lock();
    let _ = writeln!(stdout, "ready {port}").and_then(|()| stdout.flush());
}

/// Raises the limit of open files as far as possible, up to [`FILES_WANTED`] or the hard limit. The brick runs with any
/// limit.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = Rlimit { current: Some(FILES_WANTED), maximum: Some(FILES_WANTED) };
    let is_enough = limit.current.is_none_or(|current| current >= FILES_WANTED);
    if is_enough || setrlimit(Resource::Nofile, wanted).is_ok() {
        return;
    }
    let most = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, most) {
        tracing::warn!(%error, "the limit of open files could not be raised");
    }
}

/// Written when the brick serves, removed at its end.
struct PidFile(PathBuf);

impl PidFile {
    fn write(path: &Path) -> Result<Self, RunError> {
        // Scripts signal the process that it names, and this process's umask is 0.
        let mut options = std::fs::OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(0o644).open(path);
        file.and_then(|mut file| writeln!(file, "{}", std::process::id()))
            .map_err(|source| RunError::PidFile { path: path.to_owned(), source })?;
        Ok(Self(path.to_owned()))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // The file may have been removed already, with its directory.
        let _ = std::fs::remove_file(&self.0);
    }
}
