//! The three processes, from their options to their end. Each ends on SIGTERM or SIGINT.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mortar_mount::options::source::{Source, SourceError};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};

use crate::controller::Controller;
use crate::controller::volumes::Volumes;
use crate::grpc::{self, Service};
use crate::host::launcher::Launcher;
use crate::keeper::Keeper;
use crate::node::Node;
use crate::node::notes::Notes;
use crate::rules::ids::is_volume_name;
use crate::rules::topology::DriverName;
use crate::spec::NodeGetInfoResponse;

/// How often a keeper that is told to end looks whether its mounts are gone.
const ENDING_POLL: Duration = Duration::from_millis(200);

/// What the controller and the nodes have in common.
#[derive(Clone, Debug)]
pub struct DriverOptions {
    /// `unix:///PATH`, or the path alone.
    pub endpoint: Option<String>,
    pub servers: Vec<String>,
    pub name: String,
    pub state_dir: PathBuf,
}

#[derive(Clone, Debug)]
pub struct ControllerOptions {
    pub driver: DriverOptions,
    /// The default first.
    pub volumes: Vec<String>,
    /// How much of a volume's size all claims may add up to.
    pub claim_percent: u32,
}

#[derive(Clone, Debug)]
pub struct NodeOptions {
    pub driver: DriverOptions,
    pub node_id: String,
    /// What the names of bricks call this node, if not `node_id`.
    pub brick_host: Option<String>,
    /// The keeper's socket.
    pub keeper: PathBuf,
    /// The least time between two counts of a folder; zero for no counts.
    pub count_every: Duration,
}

/// Why a process does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("no socket is named; give --endpoint or CSI_ENDPOINT as unix:///PATH")]
    Endpoint,
    #[error("{0:?} cannot be a driver's name; give a domain name of at most 63 small letters")]
    Name(String),
    #[error("--servers is wrong: {0}")]
    Servers(#[from] SourceError),
    #[error("{0:?} cannot be served; name each volume once, with at most 63 letters, digits, '.', '_' and '-'")]
    Volume(String),
    #[error("--node-id must have 1 to 256 bytes")]
    NodeId,
    #[error("cannot use the folder {}: {error}", path.display())]
    Folder { path: PathBuf, error: io::Error },
    #[error("cannot listen on {}: {error}; does another process listen there?", path.display())]
    Listen { path: PathBuf, error: io::Error },
    #[error("cannot handle signals: {0}")]
    Signals(io::Error),
}

pub async fn controller(options: ControllerOptions) -> Result<(), StartError> {
    let ControllerOptions { driver, volumes: names, claim_percent } = options;
    let (name, socket) = driver.checked()?;
    let is_wrong = |(at, name): &(usize, &String)| !is_volume_name(name) || names[..*at].contains(name);
    if let Some((_, wrong)) = names.iter().enumerate().find(is_wrong) {
        return Err(StartError::Volume(wrong.clone()));
    }
    let directory = made_folder(&driver.state_dir.join("volumes"))?;
    let (launcher, runtime) = (Launcher::new(), Handle::current());
    let volumes = Arc::new(Volumes { names, servers: driver.servers, directory, launcher, runtime });
    let start = || Arc::new(Controller::start(name, Arc::clone(&volumes), claim_percent)) as Arc<dyn Service>;
    serve(&socket, start, async { volumes.close() }).await
}

pub async fn node(options: NodeOptions) -> Result<(), StartError> {
    let NodeOptions { driver, node_id, brick_host, keeper, count_every } = options;
    let (name, socket) = driver.checked()?;
    if !(1..=256).contains(&node_id.len()) {
        return Err(StartError::NodeId);
    }
    let accessible_topology = Some(name.topology(brick_host.as_ref().unwrap_or(&node_id)));
    let notes = Notes { directory: made_folder(&driver.state_dir.join("notes"))? };
    let keeper = Keeper { socket: keeper, runtime: Handle::current() };
    let info = NodeGetInfoResponse { node_id, accessible_topology };
    serve(&socket, || Node::start(name, info, driver.servers, keeper, notes, count_every), async {}).await
}

/// After a signal the keeper stays until its last mount has gone, because its container ends with it.
pub async fn keeper(socket: &Path) -> Result<(), StartError> {
    let launcher = Arc::new(Launcher::new());
    let ending = async {
        launcher.close();
        tracing::info!(mounts = launcher.process_count(), "the keeper ends with its last mount");
        while launcher.process_count() > 0 {
            tokio::time::sleep(ENDING_POLL).await;
        }
    };
    serve(socket, || Arc::clone(&launcher) as Arc<dyn Service>, ending).await
}

impl DriverOptions {
    /// The driver's name and the path of its socket.
    fn checked(&self) -> Result<(DriverName, PathBuf), StartError> {
        let name = DriverName::parse(&self.name).ok_or_else(|| StartError::Name(self.name.clone()))?;
        Source::parse(&format!("{}:/VOLUME", self.servers.join(",")))?;
        let path = self.endpoint.as_deref().map(|text| text.strip_prefix("unix://").unwrap_or(text));
        Ok((name, path.filter(|path| path.starts_with('/')).ok_or(StartError::Endpoint)?.into()))
    }
}

/// Answers calls until a signal has come and `ending` is done. The service starts only once the socket is this
/// process's: a second process must not touch the mounts of the first.
async fn serve(
    socket: &Path,
    start: impl FnOnce() -> Arc<dyn Service>,
    ending: impl Future<Output = ()>,
) -> Result<(), StartError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(StartError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(StartError::Signals)?;
    socket.parent().map(made_folder).transpose()?;
    let listen = || {
        let listener = mortar_rpc::server::bind_unix_socket(socket)?;
        // Whoever may call can mount anything anywhere.
        fs::set_permissions(socket, Permissions::from_mode(0o600)).map(|()| listener)
    };
    let listener = listen().map_err(|error| StartError::Listen { path: socket.to_owned(), error })?;
    tracing::info!(socket = %socket.display(), "listening");
    let ended = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        ending.await;
        // The next process replaces a socket that is left.
        let _ = fs::remove_file(socket);
    };
    tokio::select! {
        never = grpc::serve(listener, start()) => match never {},
        () = ended => Ok(()),
    }
}

/// Makes a folder if it is missing, and returns its path without links.
fn made_folder(path: &Path) -> Result<PathBuf, StartError> {
    let made = fs::create_dir_all(path).and_then(|()| Path::new(".").join(path).canonicalize());
    made.map_err(|error| StartError::Folder { path: path.to_owned(), error })
}
