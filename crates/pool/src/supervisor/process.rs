//! One supervised process: found or started, watched, started again, stopped.
//!
//! A brick that was shut down cleanly (SIGTERM, to exchange its disk) stays down until the volume is started with
//! force, as in GlusterFS. A brick that died is restarted.

use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use mortar_api::process::{AskStatus, Request, StatusReply};
use mortar_rpc::control::Client;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use uuid::Uuid;

use super::Ports;
use crate::clients::portmap::{Portmap, Registration};
use crate::paths::replace_file;

/// How a process is started and where it is found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Spec {
    /// The process's name in logs and messages.
    pub name: String,
    pub executable: PathBuf,
    pub arguments: Vec<String>,
    pub volfile: Option<PathBuf>,
    pub control: PathBuf,
    pub pid_file: PathBuf,
    pub log: PathBuf,
    pub brick: Option<Brick>,
    /// Whether the process is asked to finish its current work before it is terminated.
    pub finishes: bool,
}

/// What is particular to a brick's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Brick {
    pub volume: String,
    pub volume_id: Uuid,
    pub path: String,
}

/// A process that answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Running {
    pub pid: u32,
    pub port: Option<u16>,
}

/// A new process must open its control socket within this time.
const START_TIMEOUT: Duration = Duration::from_secs(15);
const START_POLL: Duration = Duration::from_millis(20);
const CONTROL_TIMEOUT: Duration = Duration::from_secs(3);
/// The wait between Terminate, SIGTERM and SIGKILL.
const STOP_PATIENCE: Duration = Duration::from_secs(5);
/// The pause before a restart doubles from the start of this range up to its end.
const BACKOFF: std::ops::Range<Duration> = Duration::from_millis(100)..Duration::from_secs(10);
/// How much of a log's end is searched for the reason of a failed start.
const LAST_WORDS_BYTES: usize = 4096;
/// How often a start is repeated because another program took the port between its choice and its use.
const PORT_ATTEMPTS: u32 = 5;
/// After a process has run for this long, the pause before a restart is reset.
const STEADY: Duration = Duration::from_secs(10);

/// Sends one request to a control socket; `None` on failure or timeout.
async fn ask(control: &Path, request: &Request) -> Option<mortar_api::process::Reply> {
    let asked = async {
        let client = Client::connect(control).await.ok()?;
        client.request(request).await.ok()
    };
    tokio::time::timeout(CONTROL_TIMEOUT, asked).await.ok().flatten()
}

/// Whether a process listens on a control socket.
pub(super) async fn answers(control: &Path) -> bool {
    tokio::net::UnixStream::connect(control).await.is_ok()
}

/// Tells a process that its configuration has changed, until it answers or is stopped. A process that is starting may have
/// read the old one without listening yet.
pub(super) async fn reload(control: PathBuf, mut stopped: watch::Receiver<bool>) {
    let mut pause = START_POLL;
    while ask(&control, &Request::Reload).await.is_none() {
        if tokio::time::timeout(pause, told_to_stop(&mut stopped)).await.is_ok() {
            return;
        }
        pause = (pause * 2).min(CONTROL_TIMEOUT);
    }
}

/// Returns when the process must stop, or when the supervisor is gone.
async fn told_to_stop(stopped: &mut watch::Receiver<bool>) {
    let _ = stopped.wait_for(|stop| *stop).await;
}

/// Decides whether a brick may serve what it holds.
#[async_trait]
pub(crate) trait Admission: Send + Sync {
    async fn admit(&self, volume: Uuid, path: &str) -> Result<(), Refused>;
}

/// Why a brick is not started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Refused {
    /// Not yet: the supervisor asks again soon.
    Now(String),
    /// Not before an admin has acted.
    Never(String),
}

/// The task that keeps one process running.
pub(super) struct Keeper {
    spec: Spec,
    ports: Arc<Ports>,
    portmap: Arc<Portmap>,
    admission: Option<Arc<dyn Admission>>,
    report: watch::Sender<Report>,
    stopped: watch::Receiver<bool>,
}

/// The state of a process, as its keeper reports it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum Report {
    /// The process is being started or restarted.
    #[default]
    Unknown,
    Running(Running),
    /// The process exited during its start, with this message.
    Failed(String),
    /// The process was shut down cleanly from outside, and is not restarted.
    AtRest,
}

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    InOrder,
    /// The process died, or never came up.
    Otherwise,
}

impl Report {
    pub(super) fn running(&self) -> Option<&Running> {
        match self {
            Self::Running(running) => Some(running),
            Self::Unknown | Self::Failed(_) | Self::AtRest => None,
        }
    }
}

impl Keeper {
    pub(super) const fn new(
        spec: Spec,
        ports: Arc<Ports>,
        portmap: Arc<Portmap>,
        admission: Option<Arc<dyn Admission>>,
        report: watch::Sender<Report>,
        stopped: watch::Receiver<bool>,
    ) -> Self {
        Self { spec, ports, portmap, admission, report, stopped }
    }

    /// Keeps the process running until the supervisor orders a stop.
    pub(super) async fn keep(mut self) {
        let mut pause = BACKOFF.start;
        while !*self.stopped.borrow() {
            let begun = Instant::now();
            let end = self.run_once().await;
            if *self.stopped.borrow() {
                return;
            }
            if end == End::InOrder && self.spec.brick.is_some() {
                tracing::info!(process = %self.spec.name, "ended on purpose; it runs again after 'volume start VOLUME force'");
                self.report.send_replace(Report::AtRest);
                return told_to_stop(&mut self.stopped).await;
            }
            if begun.elapsed() > STEADY {
                pause = BACKOFF.start;
            }
            tracing::warn!(process = %self.spec.name, pause_ms = pause.as_millis(), "not running, starting it again");
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = told_to_stop(&mut self.stopped) => return,
            }
            pause = (pause * 2).min(BACKOFF.end);
        }
    }

    /// Adopts or starts the process, and waits until it dies or is stopped.
    async fn run_once(&mut self) -> End {
        let (watched, status, mut child) = match self.adopt().await {
            Some((watched, status)) => (watched, status, None),
            None if !self.is_admitted().await => return End::Otherwise,
            None => {
                self.set_starting(true);
                let started = self.start().await;
                self.set_starting(false);
                let Some((watched, status, child)) = started else { return End::Otherwise };
                (watched, status, Some(child))
            }
        };
        let running = Running { pid: status.pid, port: status.port };
        tracing::info!(process = %self.spec.name, pid = running.pid, port = running.port, adopted = child.is_none(), "running");
        self.publish(&running);
        tokio::select! {
            () = watched.ended() => tracing::warn!(process = %self.spec.name, pid = running.pid, "has ended"),
            () = told_to_stop(&mut self.stopped) => stop(&self.spec, &watched, running.pid).await,
        }
        self.withdraw(&running);
        match &mut child {
            // Reap the child: it has exited or is about to.
            Some(child) => match tokio::time::timeout(STOP_PATIENCE, child.wait()).await {
                Ok(Ok(status)) if status.success() || status.signal() == Some(Signal::TERM.as_raw()) => End::InOrder,
                _ => End::Otherwise,
            },
            // An adopted process has no exit status here. Only a clean shutdown removes its socket.
            None if !self.spec.control.exists() => End::InOrder,
            None => End::Otherwise,
        }
    }

    async fn is_admitted(&mut self) -> bool {
        let (Some(admission), Some(Brick { path, volume_id, .. })) = (&self.admission, &self.spec.brick) else {
            return true;
        };
        let admitted = tokio::select! {
            admitted = admission.admit(*volume_id, path) => admitted,
            () = told_to_stop(&mut self.stopped) => return false,
        };
        let Err(refused) = admitted else { return true };
        match refused {
            Refused::Now(reason) => tracing::warn!(process = %self.spec.name, reason, "does not start yet"),
            Refused::Never(reason) => {
                tracing::error!(process = %self.spec.name, reason, "does not start");
                self.report.send_replace(Report::Failed(reason));
            }
        }
        false
    }

    fn set_starting(&self, is_starting: bool) {
        if let Some(Brick { path, .. }) = &self.spec.brick {
            self.portmap.set_starting(path, is_starting);
        }
    }

    fn publish(&self, running: &Running) {
        debug_assert!(
            self.report.borrow().running().is_none(),
            "a process is withdrawn before its successor is published"
        );
        if let (Some(Brick { path, .. }), Some(port)) = (&self.spec.brick, running.port) {
            self.portmap.register(path, Registration { port, pid: running.pid, by: None });
        }
        self.report.send_replace(Report::Running(running.clone()));
    }

    fn withdraw(&self, running: &Running) {
        if let (Some(Brick { path, .. }), Some(port)) = (&self.spec.brick, running.port) {
            self.portmap.forget(path, port);
        }
        self.report.send_replace(Report::Unknown);
    }

    /// Adopts a process that an earlier run of this daemon started. `None`: there is none, or it did not match the spec
    /// and was stopped.
    async fn adopt(&self) -> Option<(Client, StatusReply)> {
        let (watched, status) = contact(&self.spec.control).await?;
        let fits = match &self.spec.brick {
            Some(Brick { path, volume_id, .. }) => {
                status.brick_path.as_deref() == Some(Path::new(path))
                    && status.volume_id.is_none_or(|id| id == *volume_id)
            }
            // Which volumes a heald was started for is not in its status, but in what was noted when it was started.
            None => self.noted_words().is_some_and(|words| words == self.spec.arguments),
        };
        if fits {
            // The volfile may have changed while no daemon ran.
            if ask(&self.spec.control, &Request::Reload).await.is_none() {
                tokio::spawn(reload(self.spec.control.clone(), self.stopped.clone()));
            }
            return Some((watched, status));
        }
        stop(&self.spec, &watched, status.pid).await;
        None
    }

    fn words_file(&self) -> PathBuf {
        self.spec.control.with_extension("words")
    }

    /// The saved command line of the process that an earlier run of this daemon started.
    fn noted_words(&self) -> Option<Vec<String>> {
        serde_json::from_slice(&std::fs::read(self.words_file()).ok()?).ok()
    }

    async fn start(&self) -> Option<(Client, StatusReply, Child)> {
        for _ in 0..PORT_ATTEMPTS {
            let port = self.spec.brick.as_ref().map(|brick| self.ports.for_start(&brick.volume, &brick.path));
            match self.start_at(port).await {
                Ok(started) => return started,
                // Another program took the port: try again with a new one.
                Err(_) if port.is_some_and(|port| !self.ports.is_free(port)) => {}
                Err(why) => {
                    tracing::error!(process = %self.spec.name, why, log = %self.spec.log.display(), "ended at its start");
                    self.report.send_replace(Report::Failed(why));
                    return None;
                }
            }
        }
        self.report.send_replace(Report::Failed("other programs take every port that is chosen for it".to_owned()));
        None
    }

    /// Starts the process. `None`: it did not come up in time. An error says why it exited.
    async fn start_at(&self, port: Option<u16>) -> Result<Option<(Client, StatusReply, Child)>, String> {
        let mut child = self.spawn(port).map_err(|error| format!("it cannot be started: {error}"))?;
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            if let Ok(Some(_)) = child.try_wait() {
                return Err(self.last_words());
            }
            if let Some((watched, status)) = contact(&self.spec.control).await {
                return Ok(Some((watched, status, child)));
            }
            if *self.stopped.borrow() {
                break;
            }
            tokio::time::sleep(START_POLL).await;
        }
        tracing::error!(process = %self.spec.name, "did not come up in time");
        // A process that does not answer is of no use and holds the port.
        let _ = child.kill().await;
        Ok(None)
    }

    /// The last line of the log, which says why a process has just exited.
    fn last_words(&self) -> String {
        let log = std::fs::read(&self.spec.log).unwrap_or_default();
        let end = log.get(log.len().saturating_sub(LAST_WORDS_BYTES)..).unwrap_or_default();
        let text = String::from_utf8_lossy(end);
        let line = text.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("it ended without a word");
        line.trim_start_matches("mortar brick: ").to_owned()
    }

    fn spawn(&self, port: Option<u16>) -> std::io::Result<Child> {
        for file in [&self.spec.pid_file, &self.spec.log] {
            if let Some(dir) = file.parent() {
                std::fs::create_dir_all(dir)?;
            }
        }
        // Without the saved arguments the next daemon only restarts the process, so a full disk must not prevent this
        // start.
        if let Err(error) = replace_file(&self.words_file(), &serde_json::to_vec(&self.spec.arguments)?) {
            tracing::warn!(process = %self.spec.name, %error, "the command line of the process could not be saved");
        }
        let log = std::fs::OpenOptions::new().create(true).append(true).mode(0o640).open(&self.spec.log)?;
        Command::new(&self.spec.executable)
            .args(&self.spec.arguments)
            .args(port.iter().flat_map(|port| ["--port".to_owned(), port.to_string()]))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Its own process group: the process outlives this daemon, and does not get a Ctrl-C meant for the daemon.
            .process_group(0)
            .kill_on_drop(false)
            .spawn()
    }
}

/// Connects to the process and asks for its status. The connection is kept, to notice when the process exits.
async fn contact(control: &Path) -> Option<(Client, StatusReply)> {
    let contacted = async {
        let watched = Client::connect(control).await.ok()?;
        let status = watched.ask(AskStatus { detail: false, clients: false }).await.ok()?;
        Some((watched, status))
    };
    tokio::time::timeout(CONTROL_TIMEOUT, contacted).await.ok().flatten()
}

/// Stops a process that an earlier run of this daemon has left, unless it `is_wanted`.
pub(super) async fn stop_stray(control: &Path, is_wanted: impl Fn() -> bool) {
    if let Some((watched, status)) = contact(control).await.filter(|_| !is_wanted()) {
        tracing::info!(pid = status.pid, brick = ?status.brick_path, "stopping a process that is no longer wanted");
        terminate(&control.display().to_string(), control, &watched, status.pid).await;
    }
}

/// Stops a process: by requests on its control socket, then by SIGTERM, then by SIGKILL.
async fn stop(spec: &Spec, watched: &Client, pid: u32) {
    let ended = || tokio::time::timeout(STOP_PATIENCE, watched.ended());
    let finish = Request::RebalanceControl { control: mortar_api::rebalance::Control::Stop };
    if spec.finishes && ask(&spec.control, &finish).await.is_some() && ended().await.is_ok() {
        return;
    }
    terminate(&spec.name, &spec.control, watched, pid).await;
}

async fn terminate(name: &str, control: &Path, watched: &Client, pid: u32) {
    let ended = || tokio::time::timeout(STOP_PATIENCE, watched.ended());
    if ask(control, &Request::Terminate).await.is_some() && ended().await.is_ok() {
        return;
    }
    for signal in [Signal::TERM, Signal::KILL] {
        let Some(target) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return };
        // Signal only while the control connection is open. Afterwards the pid may belong to another process.
        if tokio::time::timeout(Duration::ZERO, watched.ended()).await.is_ok() {
            return;
        }
        tracing::warn!(process = %name, pid, ?signal, "does not end, sending it a signal");
        if kill_process(target, signal).is_err() || ended().await.is_ok() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use mortar_api::process::Reply;
    use mortar_rpc::control::{Handler, serve};

    use super::*;

    struct Reloading(AtomicBool);

    #[async_trait]
    impl Handler for Reloading {
        async fn request(&self, request: Request) -> Reply {
            self.0.fetch_or(matches!(request, Request::Reload), Ordering::Relaxed);
            Reply::Ok
        }
    }

    #[tokio::test]
    async fn a_process_that_does_not_listen_yet_is_told_to_reload_when_it_does() {
        let dir = tempfile::tempdir().unwrap();
        let (control, stop) = (dir.path().join("control"), watch::Sender::new(false));
        let told = tokio::spawn(reload(control.clone(), stop.subscribe()));
        tokio::time::sleep(3 * START_POLL).await;
        let process = Arc::new(Reloading(AtomicBool::new(false)));
        let _server = serve(&control, Arc::clone(&process) as Arc<dyn Handler>).unwrap();
        told.await.unwrap();
        assert!(process.0.load(Ordering::Relaxed));
    }
}
