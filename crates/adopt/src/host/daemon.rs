//! Mortar's daemon on this host: asked, started and stopped, through systemd where it runs the daemon.

use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use mortar_api::pool::{Leave, Save};
use mortar_api::rebalance::AdoptRebalance;
use mortar_cli::client::{CallError, Client};
use mortar_logic::pool::{PoolConfig, VolumeState};
use mortar_pool::Options;
use mortar_pool::switch::{NodeFiles, volume_id_of};
use tokio::time::Instant;
use uuid::Uuid;

use super::process::Process;
use crate::Error;

const UNIT: &str = "mortard.service";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// After a power cut, a brick waits a minute for the other one of its pair.
const START_TIMEOUT: Duration = Duration::from_secs(90);
const START_POLL: Duration = Duration::from_millis(100);

pub(crate) fn files() -> NodeFiles {
    NodeFiles::of(&Options::default())
}

pub(crate) fn runs() -> bool {
    UnixStream::connect(socket()).is_ok()
}

/// The pool's configuration as this node has it, whether or not the daemon runs.
pub(crate) async fn configuration() -> Result<PoolConfig, Error> {
    if !runs() {
        return Ok(files().configuration()?);
    }
    let saved = Client::new(&socket(), ANSWER_TIMEOUT).call(&Save {}).await?;
    Ok(serde_json::from_value(saved.state).map_err(|error| CallError::Protocol(error.to_string()))?)
}

/// Gives up this node's vote.
pub(crate) async fn leave() -> Result<(), CallError> {
    Client::new(&socket(), ANSWER_TIMEOUT).call(&Leave {}).await
}

pub(crate) async fn adopt_rebalance(job: &AdoptRebalance) -> Result<(), CallError> {
    Client::new(&socket(), ANSWER_TIMEOUT).call(job).await
}

/// Starts the daemon unless it runs. It answers when this returns.
pub(crate) fn start() -> Result<(), Error> {
    if runs() {
        return Ok(());
    }
    if !has_unit() {
        return run(mortard()?.current_dir("/"), "mortard");
    }
    // The unit has failed, perhaps too often, while GlusterFS had its port. One that is not loaded needs no reset.
    let _ = systemctl("reset-failed");
    systemctl("start")
}

/// Stops the daemon, and keeps systemd from trying to start it.
pub(crate) fn stop() -> Result<(), Error> {
    if has_unit() {
        systemctl("stop")?;
    }
    let Ok(stream) = UnixStream::connect(socket()) else { return Ok(()) };
    let peer = rustix::net::sockopt::socket_peercred(&stream).map_err(|errno| Error::at(&socket())(errno.into()))?;
    Process::end_all(Process::open("mortard", peer.pid)?.as_slice())
}

/// Ends the bricks of the stopped daemon in order, which empties their intent logs, and its healer.
pub(crate) fn end_bricks() -> Result<(), Error> {
    run(mortard()?.arg("--end-bricks"), "mortard --end-bricks")
}

/// Waits until the daemon has the configuration and serves its bricks. Returns what it still lacks after the timeout.
pub(crate) async fn until_it_serves(node: Uuid) -> Result<Vec<String>, Error> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let lacking = lacking(&configuration().await?, node);
        if lacking.is_empty() || Instant::now() >= deadline {
            return Ok(lacking);
        }
        tokio::time::sleep(START_POLL).await;
    }
}

fn lacking(state: &PoolConfig, node: Uuid) -> Vec<String> {
    if !state.members.contains_key(&node) {
        return vec!["It has not got the configuration from the other adopted hosts.".to_owned()];
    }
    let mut lacking = Vec::new();
    for volume in state.volumes.values().filter(|volume| volume.state == VolumeState::Started) {
        let own = volume.bricks.iter().filter(|brick| brick.node == node && !brick.reset);
        let mounted = own.filter(|brick| volume_id_of(Path::new(&brick.path)) == Some(volume.id));
        let down = mounted.filter(|brick| !files().serves(&volume.name, &brick.path));
        lacking.extend(down.map(|brick| format!("Its brick {} does not run.", brick.path)));
    }
    lacking
}

fn socket() -> PathBuf {
    Options::default().run_dir.join(mortar_api::SOCKET_NAME)
}

fn has_unit() -> bool {
    Path::new("/run/systemd/system").is_dir() && systemctl("cat").is_ok()
}

fn systemctl(verb: &str) -> Result<(), Error> {
    run(Command::new("systemctl").args([verb, UNIT]), &format!("systemctl {verb} {UNIT}"))
}

/// This program in the role of the daemon.
fn mortard() -> Result<Command, Error> {
    let mut command = Command::new(std::env::current_exe().map_err(Error::at(Path::new("/proc/self/exe")))?);
    command.arg0("mortard");
    Ok(command)
}

fn run(command: &mut Command, name: &str) -> Result<(), Error> {
    let failed = |said: String| Error::Program { command: name.to_owned(), said };
    let output = command.stdin(Stdio::null()).output().map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    }
}
