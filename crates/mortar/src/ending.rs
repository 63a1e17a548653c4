//! `mortard --end-bricks`: ends the processes that outlive the daemon, before their file systems are unmounted.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use mortar_api::process::Request;
use mortar_rpc::control::Client;

/// How long a process may take to exit. A brick syncs its disk first.
const PATIENCE: Duration = Duration::from_secs(60);

/// Asks every process with a control socket in the run folder to end, and waits until all have.
///
/// # Errors
/// When the daemon is running (it would restart the processes), or a process does not exit.
pub(crate) async fn end_processes(run_dir: &Path) -> Result<usize> {
    let api = run_dir.join(mortar_api::SOCKET_NAME);
    ensure!(
        tokio::net::UnixStream::connect(&api).await.is_err(),
        "the daemon runs and would start its bricks again; stop it first: systemctl stop mortard"
    );
    let ended = join_all(control_sockets(run_dir)?.into_iter().map(end)).await;
    let mut count = 0;
    for (socket, ended) in ended {
        match ended {
            None => {}
            Some(true) => count += 1,
            Some(false) => bail!("the process behind {} does not end", socket.display()),
        }
    }
    Ok(count)
}

fn control_sockets(run_dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(run_dir) {
        Ok(entries) => entries,
        // Nothing was started since the boot.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| run_dir.display().to_string()),
    };
    let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
    Ok(paths.filter(|path| path.extension().is_some_and(|extension| extension == "ctl")).collect())
}

/// Terminates the process behind `socket`. Returns whether it exited in time; `None` if no process was listening.
async fn end(socket: PathBuf) -> (PathBuf, Option<bool>) {
    let Ok(client) = Client::connect(&socket).await else { return (socket, None) };
    let asked = async {
        // A process that exits immediately may not reply.
        let _ = client.request(&Request::Terminate).await;
        client.ended().await;
    };
    let ended = tokio::time::timeout(PATIENCE, asked).await.is_ok();
    (socket, Some(ended))
}
