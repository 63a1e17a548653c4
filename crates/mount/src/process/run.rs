//! The life of a mount's process: it forks into the background, connects to the volume, mounts and serves it, and ends
//! on umount(8) or a signal.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mortar_api::status::Mount;
use mortar_client::getspec::{self, GetspecError, VolfileServer};
use mortar_client::{BrickClient, ConnectError};
use mortar_rpc::Endpoint;
use mortar_snapshot::snaps::{Snaps, SnapsSource};
use mortar_sys::daemon::{Side, fork};
use mortar_types::fop::Lookup;
use mortar_types::{Context, Errno, Fops, Gfid, Pid, keys};
use mortar_volume::graph::{BrickSet, Graph, GraphError, GraphOptions, WaitError};
use mortar_volume::locks::HeldLocks;
use mortar_volume::patience::Patience;
use mortar_volume::switch::{Limits, Switch};
use mortar_volume::write_behind::WriteBehind;
use mortar_wire::volfile::{ParseError, Volfile};
use rustix::mount::{MountFlags, mount_remount};
use tokio::signal::unix::{SignalKind, signal};

use crate::bridge::AnswersEarly;
use crate::host::mountpoint::Attachment;
use crate::host::{mount_table, signals};
use crate::options::source::{PORT, Source};
use crate::options::{Face, Options, TRANSFER_BYTES_MAX};
use crate::process::control::Control;
use crate::process::running::{self, Running};
use crate::process::watchdog::Watchdog;

/// How long a call is repeated that lacks a copy although all bricks are up: a copy that is being healed refuses a change
/// whose lead was late, and a slow call may fail long after a brick's return.
const PASSES_WITHIN: Duration = Duration::from_secs(3);

/// Why a mount did not come up, or ended other than by being unmounted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Getspec(#[from] GetspecError),
    #[error("{} cannot be read: {error}", path.display())]
    ReadVolfile { path: PathBuf, error: io::Error },
    #[error("the volfile cannot be understood: {0}")]
    Volfile(#[from] ParseError),
    #[error(transparent)]
    Graph(Box<GraphError>),
    #[error("volume {volume} is not available: {reason}{}", hint(reason, volume))]
    NotUp { volume: String, reason: Box<WaitError> },
    #[error("volume {volume} has no directory {subdir}")]
    NoSubdir { volume: String, subdir: String },
    #[error("volume {volume} cannot be read: {errno}")]
    Root { volume: String, errno: Errno },
    #[error(transparent)]
    Mount(#[from] running::RunningError),
    #[error("no volume is mounted on {}", .0.display())]
    NotMounted(PathBuf),
    #[error("{} is mounted from {found}, not from {asked}", directory.display())]
    OtherMounted { directory: PathBuf, found: String, asked: String },
    #[error("the kernel refused to change the mount: {0}")]
    Remount(io::Error),
    #[error("the mount does not take up the volume as it is now: {0}; see its log")]
    Refresh(io::Error),
    #[error("cannot {what}: {error}")]
    System { what: &'static str, error: io::Error },
    /// The error that the background process reported before it ended.
    #[error("{0}")]
    Background(String),
}

/// What to do about a volume that did not come up, where that can be said.
fn hint(reason: &WaitError, volume: &str) -> String {
    match reason {
        WaitError::Hopeless(ConnectError::NotRunning { .. }) => {
            format!("; start the volume with: gluster volume start {volume}")
        }
        WaitError::Hopeless(_) | WaitError::Timeout { .. } => String::new(),
    }
}

impl From<GraphError> for Error {
    fn from(error: GraphError) -> Self {
        Self::Graph(Box::new(error))
    }
}

fn system(what: &'static str) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::System { what, error }
}

/// Mounts and serves. In the foreground it returns after the unmount, otherwise as soon as the mount is up: then a
/// background process serves. Must be called while the process has no other threads, by a program that also offers
/// [`watchdog::run`](super::watchdog::run).
pub fn run(options: &Options) -> Result<(), Error> {
    for warning in &options.warnings {
        eprintln!("{warning}");
    }
    if options.remount {
        return remount(options);
    }
    if options.foreground {
        observe(options);
        return serve(options, Ready { parent: None });
    }
    let (reader, writer) = io::pipe().map_err(system("make a pipe"))?;
    match fork().map_err(|errno| Error::System { what: "start a process", error: errno.into() })? {
        Side::Parent(_) => {
            drop(writer);
            wait_for(reader)
        }
        Side::Child => {
            drop(reader);
            background(options, writer)
        }
    }
}

/// What the background process writes to the pipe once the mount is up. Any other line is an error message.
const UP: &str = "up\n";

/// The parent's side: waits for the child's report.
fn wait_for(report: PipeReader) -> Result<(), Error> {
    let mut said = String::new();
    // Read one line, not to the end: the child keeps the pipe open for an error message.
    BufReader::new(report).read_line(&mut said).map_err(system("hear from the mount's process"))?;
    match said.as_str() {
        UP => Ok(()),
        "" => Err(Error::Background("the mount's process ended without a word; see its log".to_owned())),
        said => Err(Error::Background(said.trim_end().to_owned())),
    }
}

/// The child's side. Never returns, because the parent continues the caller's work.
///
/// The child stays in the caller's process group until the volume is mounted: under autofs (`x-systemd.automount`) a
/// process of any other group that looks at the directory waits for this mount.
fn background(options: &Options, report: PipeWriter) -> ! {
    let _ = std::env::set_current_dir("/");
    observe(options);
    let mut words = match report.try_clone() {
        Ok(words) => words,
        Err(_) => std::process::exit(1),
    };
    match serve(options, Ready { parent: Some(report) }) {
        Ok(()) => std::process::exit(0),
        Err(error) => {
            tracing::error!(%error, "the mount ends");
            // If the mount was up, the parent has ended and this write fails.
            let _ = writeln!(words, "{error}");
            std::process::exit(1)
        }
    }
}

/// Tells the parent process that the mount is up.
struct Ready {
    parent: Option<PipeWriter>,
}

impl Ready {
    fn tell(&mut self) {
        let Some(mut parent) = self.parent.take() else { return };
        // Before the parent ends: closing the terminal afterwards must not end the mount.
        let _ = rustix::process::setsid();
        let _ = parent.write_all(UP.as_bytes());
        if let Ok(null) = File::options().read(true).write(true).open("/dev/null") {
            let _ = rustix::stdio::dup2_stdin(&null);
            let _ = rustix::stdio::dup2_stdout(&null);
            let _ = rustix::stdio::dup2_stderr(&null);
        }
    }
}

fn observe(options: &Options) {
    let path = (!options.foreground || options.log_file.is_some()).then(|| options.log_path());
    if let Err(error) = mortar_observe::init(path.as_deref(), options.log_level) {
        eprintln!("no log is written: {error}");
        let _ = mortar_observe::init(None, options.log_level);
    }
}

fn serve(options: &Options, ready: Ready) -> Result<(), Error> {
    if let Some(score) = options.oom_score_adj {
        std::fs::write("/proc/self/oom_score_adj", score.to_string()).map_err(system("set oom_score_adj"))?;
    }
    if let Some(path) = &options.pid_file {
        std::fs::write(path, format!("{}\n", std::process::id())).map_err(system("write the pid file"))?;
    }
    if options.face == Face::Glusterfs {
        // Scripts look for this name with `pidof` and `killall`.
        let _ = rustix::thread::set_name(c"glusterfs");
    }
    // Threads that are started after this inherit the setting.
    if let Err(error) = mortar_sys::daemon::serve_file_system() {
        tracing::debug!(%error, "the kernel is not told that this process serves a file system");
    }
    let runtime = crate::process::runtime::build(options.threads).map_err(system("start threads"))?;
    let ended = runtime.block_on(serve_until_unmounted(options, ready));
    // A lock request that is blocked on a lost volume must not keep the process alive after the unmount.
    runtime.shutdown_timeout(Duration::from_secs(1));
    if let Some(path) = &options.pid_file {
        let _ = std::fs::remove_file(path);
    }
    ended
}

async fn serve_until_unmounted(options: &Options, mut ready: Ready) -> Result<(), Error> {
    // Before anything is mounted: a signal that comes early must not leave a dead mount behind.
    let mut terminate = signal(SignalKind::terminate()).map_err(system("handle signals"))?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(system("handle signals"))?;
    tokio::spawn(mortar_observe::follow_signals().map_err(system("handle signals"))?);
    let volume = OpenedVolume::open(options).await?;
    let switch = Arc::clone(&volume.switch);
    let locks = HeldLocks::new(volume.top());
    let top = WriteBehind::new(Arc::clone(&locks) as Arc<dyn Fops>, move || switch.window_bytes());
    let (attachment, wishes) = (attachment(options), options.wishes());
    let patient =
        Patience::new(Arc::clone(&top) as Arc<dyn Fops>, locks, goes_on_waiting(&volume.switch, options.is_hard));
    let running = Running::start(
        with_snaps(patient, &volume.switch, options),
        Gfid::ROOT,
        &options.directory,
        &attachment,
        options.config.clone(),
        &wishes,
    )
    .await?;
    running.bridge().attach_ahead(Arc::clone(&top) as Arc<dyn AnswersEarly>);
    tracing::info!(source = %options.source_text, directory = %options.directory.display(), "mounted");
    let _watchdog = Watchdog::start(&options.directory)
        .inspect_err(|error| tracing::info!(%error, "no watchdog; if this process is killed, run umount -f"));
    ready.tell();
    let mounted = running.mounted().clone();
    let switch = Arc::clone(&volume.switch);
    let control = Control {
        bridge: Arc::clone(running.bridge()),
        switch: Arc::clone(&switch),
        mount: Mount {
            pid: std::process::id(),
            volume: options.source.volume().to_owned(),
            directory: options.directory.display().to_string(),
        },
    };
    let _control = control.answer();
    let mut ended = std::pin::pin!(running.ended());
    let mut followed = std::pin::pin!(volume.follow());
    tokio::select! {
        result = &mut ended => {
            tracing::info!("unmounted");
            top.all_done().await;
            switch.graph().leave().await;
            return Ok(result?);
        }
        () = &mut followed => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    // If the mount is busy, detach it now; it ends with its last user.
    if mounted.unmount(false).is_err() {
        mounted.unmount(true).map_err(system("unmount"))?;
    }
    let result = ended.await;
    top.all_done().await;
    switch.graph().leave().await;
    Ok(result?)
}

fn endpoint(server: &str, port: u16) -> Endpoint {
    // With `--volfile-server-transport=unix` the server is the path of a socket.
    if server.starts_with('/') {
        Endpoint::Unix(server.into())
    } else {
        Endpoint::Host { host: server.to_owned(), port }
    }
}

/// Adds `.snaps` for the times at which the volume has `features.uss`.
fn with_snaps(volume: Arc<dyn Fops>, switch: &Arc<Switch>, options: &Options) -> Arc<dyn Fops> {
    let Source::Volume { servers, .. } = &options.source else { return volume };
    let (named, port, graphs, switch) = (servers.clone(), options.port, Arc::clone(switch), Arc::clone(switch));
    // The servers that were named may have died since.
    let servers = move || {
        let graph = graphs.graph();
        let hosts = graph.volfile().volumes.iter().filter_map(|section| section.option("remote-host"));
        let hosts: BTreeSet<&str> = hosts.filter(|host| !named.iter().any(|it| it == host)).collect();
        named.iter().map(String::as_str).chain(hosts).map(|server| endpoint(server, port)).collect()
    };
    let graph = switch.graph();
    let name = graph.volfile().top().map(|top| top.name.clone()).unwrap_or_default();
    let source = SnapsSource { volume: name, servers: Box::new(servers), options: graph.options().clone() };
    Snaps::new(volume, source, move || switch.graph().snapshot_directory())
}

/// Whether a caller goes on waiting for bricks. The mount's own requests, which have no pid, do not wait.
fn goes_on_waiting(switch: &Arc<Switch>, is_hard: bool) -> impl Fn(&Context, Duration) -> bool + use<> {
    let switch = Arc::clone(switch);
    move |ctx, waited| {
        let lacks_volfile = switch.is_outdated();
        let is_awaited =
            |brick: &Arc<BrickClient>| brick.is_awaited(waited) || lacks_volfile && waited < brick.patience();
        let may_pass = waited < PASSES_WITHIN && switch.graph().bricks().iter().all(|brick| brick.is_up());
        ctx.pid != Pid::default()
            && (is_hard
                || may_pass
                || switch.awaits_new_brick(waited)
                || switch.graph().bricks().iter().any(is_awaited))
            && !ctx.thread.is_some_and(signals::is_killed)
    }
}

fn attachment(options: &Options) -> Attachment {
    let mut flags = options.flags;
    if options.read_only {
        flags |= MountFlags::RDONLY;
    }
    Attachment {
        // The source as it was typed: `mount -a` compares the texts, and would otherwise mount the volume again.
        source: options.source_text.clone(),
        subtype: options.face.subtype().to_owned(),
        flags,
        allow_other: true,
        // With ACL support the kernel checks the permission bits anyway.
        default_permissions: !options.config.acl,
        max_read: TRANSFER_BYTES_MAX,
        further: options.further.clone(),
    }
}

/// The volume behind a mount, and the server that tells of its changes.
struct OpenedVolume {
    switch: Arc<Switch>,
    server: Option<VolfileServer>,
}

impl OpenedVolume {
    /// Finds the volume's description, connects to its bricks, and makes sure that its root can be read.
    async fn open(options: &Options) -> Result<Self, Error> {
        let begun = Instant::now();
        let process_name =
            options.process_name.as_ref().map_or_else(|| "fuse".to_owned(), |name| format!("fuse.{name}"));
        let (server, text, mut graph_options) = match &options.source {
            Source::Volume { servers, volfile_id, subdir } => {
                let servers = servers.iter().map(|server| endpoint(server, options.port)).collect();
                let asked = getspec::GetspecOptions {
                    timeout: options.wait.min(Duration::from_secs(10)),
                    heartbeat: true,
                    ..getspec::GetspecOptions::new(servers, volfile_id)
                };
                let server = volfile_server(&asked, options, begun).await?;
                let text = Arc::clone(&server.volfile().borrow());
                let graph_options =
                    GraphOptions { subdir: subdir.clone(), ..GraphOptions::new(process_name, volfile_id.as_str()) };
                (Some(server), text, graph_options)
            }
            Source::File(path) => {
                let text =
                    std::fs::read_to_string(path).map_err(|error| Error::ReadVolfile { path: path.clone(), error })?;
                (None, text.into(), GraphOptions::new(process_name, path.to_string_lossy()))
            }
        };
        graph_options.believes = Some(options.config.believes());
        graph_options.layer_options.clone_from(&options.layer_options);
        if options.port != PORT {
            graph_options.glusterd_port = Some(options.port);
        }
        let name = || options.source.volume().to_owned();
        let graph = Graph::build(&Volfile::parse(&text)?, graph_options)?;
        wait_up(&graph, options, begun)
            .await
            .map_err(|reason| Error::NotUp { volume: name(), reason: Box::new(reason) })?;
        let volume = Self { switch: Switch::new(graph, Limits::default(), heal_on_access), server };
        match (volume.check_root().await, &options.source) {
            (Ok(()), _) => Ok(volume),
            (Err(Errno::ENOENT | Errno::ESTALE), Source::Volume { subdir: Some(subdir), .. }) => {
                Err(Error::NoSubdir { volume: name(), subdir: subdir.clone() })
            }
            (Err(errno), _) => Err(Error::Root { volume: name(), errno }),
        }
    }

    fn top(&self) -> Arc<dyn Fops> {
        Arc::clone(&self.switch) as Arc<dyn Fops>
    }

    async fn check_root(&self) -> Result<(), Errno> {
        let lookup = Lookup { gfid: Gfid::ROOT, parent: Gfid::NULL, flags: 0, name: bytes::Bytes::new(), xdata: None };
        self.top().fop(&Context::default(), lookup).await.map(drop).map_err(|failure| failure.errno)
    }

    /// Applies new volfiles for as long as the volume is served. A mount of a volfile on disk gets none.
    async fn follow(self) {
        match self.server {
            Some(server) => self.switch.follow(server).await,
            None => std::future::pending().await,
        }
    }
}

/// Has a client heal the differences that it finds, as far as the volfile lets it.
fn heal_on_access(sets: &[BrickSet]) {
    if let Err(error) = mortar_heal::hook::attach(sets) {
        tracing::warn!(%error, "what this mount finds unequal waits for the healer");
    }
}

/// The pause between two attempts to reach a server.
const FETCH_PAUSE: Duration = Duration::from_secs(1);

/// Fetches the volfile, with as many attempts as the options say. At boot it retries until the mount timeout. A
/// server's refusal is final, except that a host waits for an admin's yes until the mount timeout.
async fn volfile_server(
    asked: &getspec::GetspecOptions,
    options: &Options,
    begun: Instant,
) -> Result<VolfileServer, GetspecError> {
    let (mut attempt, mut has_asked_for_yes) = (1, false);
    loop {
        match VolfileServer::connect(asked.clone()).await {
            Err(error @ GetspecError::AwaitsAdmission { .. }) if begun.elapsed() + FETCH_PAUSE < options.wait => {
                if !std::mem::replace(&mut has_asked_for_yes, true) {
                    eprintln!(
                        "{error}\nWaiting {} s for that. After a later yes, mount again.",
                        options.wait.as_secs()
                    );
                }
            }
            Err(error) if !error.is_an_answer() => {
                let waits = options.at_boot && begun.elapsed() + FETCH_PAUSE < options.wait;
                if !waits && attempt >= options.fetch_attempts {
                    return Err(error);
                }
                if attempt == 1 {
                    eprintln!("{error}; trying again");
                }
            }
            answer => return answer,
        }
        attempt += 1;
        tokio::time::sleep(FETCH_PAUSE).await;
    }
}

/// Waits for the bricks. At boot it also waits for a brick that is not running, which is about to be started.
async fn wait_up(graph: &Graph, options: &Options, begun: Instant) -> Result<(), WaitError> {
    loop {
        let left = options.wait.saturating_sub(begun.elapsed());
        match graph.wait_up(left).await {
            Err(WaitError::Hopeless(ConnectError::NotRunning { .. })) if options.at_boot && !left.is_zero() => {}
            done => return done,
        }
    }
}

/// Changes the read-only state and the kernel's flags of an existing mount, and makes it load the newest volfile. A
/// mount follows changes anyway, but after a remount an admin can rely on the change being in effect.
fn remount(options: &Options) -> Result<(), Error> {
    let directory = options.directory.canonicalize().unwrap_or_else(|_| options.directory.clone());
    let found = mount_table::mounted_source(&directory).ok_or_else(|| Error::NotMounted(directory.clone()))?;
    let same = |left: &str, right: &str| Source::parse(left).ok() == Source::parse(right).ok();
    if found != options.source_text && !same(&found, &options.source_text) {
        return Err(Error::OtherMounted { directory, found, asked: options.source_text.clone() });
    }
    let flags = attachment(options).flags;
    mount_remount(directory.as_path(), flags, c"").map_err(|error| Error::Remount(error.into()))?;
    let mut answer = [0; 16];
    match rustix::fs::getxattr(&directory, keys::REFRESH, &mut answer[..]) {
        // The errors come from a mount of a volfile on disk, which has nothing to refresh.
        Ok(_) | Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NODATA) => Ok(()),
        Err(error) => Err(Error::Refresh(error.into())),
    }
}
