//! Starting the node's daemon: in the foreground, or in the background once it answers.
//!
//! For the background, the program starts itself again with `MORTAR_DAEMON_DETACHED` set, so that no process with
//! threads is forked. The child's standard output is a pipe to the parent until it writes "ready". It reports a failure
//! to start on standard error, which it shares with the parent until then.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result};

use mortar_adopt::store::DIR as GLUSTERD_DIR;
use mortar_cli::grammar::Daemon;

use crate::glusterd_folder::Folders;
use crate::{ending, runtime, systemd};

/// Set for the background process: it detaches from the terminal and reports on standard output.
const DETACHED: &str = "MORTAR_DAEMON_DETACHED";
const READY: &str = "ready";
/// The run folder of the machine's main daemon. Additional daemons on the same machine use other folders.
const RUN_DIR: &str = "/run/mortar";
/// The data folder of the machine's main daemon.
const DATA_DIR: &str = "/var/lib/mortar";
/// Where libgfapi, qemu and `gluster --glusterd-sock` look for the machine's own daemon.
const GLUSTERD_SOCKET: &str = "/var/run/glusterd.socket";
/// Where scripts look for the pid files of bricks.
const GLUSTERFS_PID_DIR: &str = "/var/run/gluster/vols";

/// Whether this is the process that another one has started in the background.
pub(crate) fn is_background() -> bool {
    std::env::var_os(DETACHED).is_some()
}

/// Runs the daemon as asked.
pub(crate) fn run(options: &Daemon) -> ExitCode {
    let done = if let Some(file) = &options.restore {
        restore(options, file)
    } else if options.end_bricks {
        end_bricks(options)
    } else if options.no_daemon || is_background() {
        foreground(options)
    } else {
        background().map(ExitCode::from)
    };
    done.unwrap_or_else(|error| {
        // Until it is ready, a background process shares standard error with the process that started it.
        eprintln!("mortard: {error:#}");
        ExitCode::FAILURE
    })
}

/// Before the machine's main daemon starts as `glusterd`: makes the node new if GlusterFS's folder was emptied.
pub(crate) fn follow_glusterd_folder(options: &Daemon) -> Result<()> {
    if options.data_dir != Path::new(DATA_DIR) {
        return Ok(());
    }
    let folders = Folders { glusterd: Path::new(GLUSTERD_DIR), data: &options.data_dir };
    if folders.is_emptied() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let failed = || format!("{GLUSTERD_DIR} was emptied, but the node cannot begin anew");
        runtime.block_on(ending::end_processes(&options.run_dir)).with_context(failed)?;
        let aside = folders.set_aside().with_context(failed)?;
        eprintln!(
            "glusterd: {GLUSTERD_DIR} was emptied, so the node begins anew. Its configuration is kept in {}",
            aside.display()
        );
    }
    if let Err(error) = folders.sign_if_new() {
        eprintln!("glusterd: emptying {GLUSTERD_DIR} will not make this node new: {error}");
    }
    Ok(())
}

fn restore(options: &Daemon, file: &Path) -> Result<ExitCode> {
    let restored = mortar_pool::restore(&options.data_dir, file)?;
    println!("restored: members {}; volumes {}", restored.members.join(", "), restored.volumes.join(", "));
    println!(
        "Start the daemon. Members that have their configuration come back by themselves; lost ones: mortar pool replace-node"
    );
    Ok(ExitCode::SUCCESS)
}

fn end_bricks(options: &Daemon) -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended = runtime.block_on(ending::end_processes(&options.run_dir))?;
    println!("{ended} processes ended");
    Ok(ExitCode::SUCCESS)
}

/// Starts this program again without a terminal. Returns the exit code: 0 once the daemon is ready.
fn background() -> Result<u8> {
    let mut words = std::env::args_os();
    let name = words.next().unwrap_or_else(|| "mortard".into());
    let mut child = Command::new(std::env::current_exe()?)
        .arg0(name)
        .args(words)
        .env(DETACHED, "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .current_dir("/")
        .spawn()
        .context("start in the background")?;
    let pipe = child.stdout.take().context("the pipe that was asked for")?;
    for line in BufReader::new(pipe).lines() {
        if line? == READY {
            return Ok(0);
        }
    }
    let status = child.wait()?;
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).filter(|code| *code != 0).unwrap_or(1))
}

fn foreground(options: &Daemon) -> Result<ExitCode> {
    let detached = is_background();
    if detached {
        rustix::process::setsid().context("leave the terminal")?;
    }
    open_log(options)?;
    std::fs::create_dir_all(&options.run_dir)
        .with_context(|| format!("the run folder {} cannot be made", options.run_dir.display()))?;
    let pid_files: Vec<PathBuf> =
        options.pid_file.iter().cloned().chain([options.run_dir.join("mortard.pid")]).collect();
    let api = options.run_dir.join(mortar_api::SOCKET_NAME);
    if let Some(link) = &options.glusterd_sock {
        lead_to(&api, link).with_context(|| format!("the socket {} cannot be made", link.display()))?;
    }
    let usual_link = (options.run_dir == Path::new(RUN_DIR)).then_some(Path::new(GLUSTERD_SOCKET));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build()?;
    let options = mortar_pool::Options {
        data_dir: options.data_dir.clone(),
        run_dir: options.run_dir.clone(),
        log_dir: options.log_dir.clone(),
        listen: options.listen.unwrap_or_else(mortar_pool::everywhere),
        port: options.port,
        peer_port: options.peer_port,
        web: web(options.web.as_deref())?,
        moves_files: true,
        door: options.door.parse().map_err(anyhow::Error::msg)?,
        rotate_every: options.rotate.parse().map_err(anyhow::Error::msg)?,
        ..mortar_pool::Options::default()
    };
    runtime::run(
        runtime,
        mortar_pool::run(options, || {
            // Write the pid files only now: until the ports are bound, they may belong to another running daemon.
            for file in &pid_files {
                if let Err(error) = std::fs::write(file, format!("{}\n", std::process::id())) {
                    tracing::error!(file = %file.display(), %error, "the pid file cannot be written");
                    eprintln!("mortard: {}: {error}", file.display());
                }
            }
            if let Some(link) = usual_link
                && let Err(error) = lead_to(&api, link)
            {
                tracing::warn!(link = %link.display(), %error, "programs that look for GlusterFS's socket will not find this daemon");
            }
            if usual_link.is_some() {
                show_pid_files();
            }
            if let Some(manager) = systemd::Manager::of_environment() {
                if let Err(error) = manager.tell("READY=1") {
                    tracing::warn!(%error, "systemd cannot be told that the daemon serves");
                }
                tokio::spawn(manager.feed_watchdog(api.clone()));
            }
            ready(detached);
        }),
    )?;
    for file in &pid_files {
        // The init script that started the daemon may have removed the file already.
        let _ = std::fs::remove_file(file);
    }
    if let Some(link) = usual_link.filter(|link| std::fs::read_link(link).is_ok_and(|target| target == api)) {
        // A leftover link would keep GlusterFS's daemon from creating its socket.
        let _ = std::fs::remove_file(link);
    }
    Ok(ExitCode::SUCCESS)
}

/// Links GlusterFS's folder of pid files to Mortar's, unless GlusterFS has made it since the last boot. The link stays
/// when the daemon ends, as the bricks do.
fn show_pid_files() {
    let link = Path::new(GLUSTERFS_PID_DIR);
    let made = std::fs::create_dir_all(link.parent().unwrap_or(link))
        .and_then(|()| std::os::unix::fs::symlink(Path::new(RUN_DIR).join("vols"), link));
    if let Some(error) = made.err().filter(|error| error.kind() != std::io::ErrorKind::AlreadyExists) {
        tracing::warn!(link = %link.display(), %error, "scripts for GlusterFS will not find the pid files of bricks");
    }
}

/// Makes `link` a symbolic link to `socket`, replacing what an earlier daemon left there. Fails if another daemon
/// answers at `link`.
fn lead_to(socket: &Path, link: &Path) -> std::io::Result<()> {
    let socket = std::path::absolute(socket)?;
    let is_ours = std::fs::read_link(link).is_ok_and(|target| target == socket);
    if !is_ours && std::os::unix::net::UnixStream::connect(link).is_ok() {
        return Err(std::io::Error::new(std::io::ErrorKind::AddrInUse, "another daemon answers there"));
    }
    // Never remove a regular file: it was not left by a daemon.
    if std::fs::symlink_metadata(link).is_ok_and(|there| !there.is_file()) {
        std::fs::remove_file(link)?;
    }
    std::os::unix::fs::symlink(socket, link)
}

/// Where the console and the metrics are served.
fn web(place: Option<&str>) -> Result<mortar_pool::Web> {
    match place {
        None => Ok(mortar_pool::Web::Loopback),
        Some("off") => Ok(mortar_pool::Web::Off),
        Some(address) => address.parse().map(mortar_pool::Web::At).with_context(|| {
            format!("--web {address}: expected off or ADDRESS:PORT, such as 127.0.0.1:{}", mortar_pool::WEB_PORT)
        }),
    }
}

fn open_log(options: &Daemon) -> Result<()> {
    std::fs::create_dir_all(&options.log_dir)
        .with_context(|| format!("the log folder {} cannot be made", options.log_dir.display()))?;
    let level = options.log_level.parse().map_err(|error| anyhow::anyhow!("{error}"))?;
    let file = options.log_file.clone().unwrap_or_else(|| options.log_dir.join("mortard.log"));
    let to_stderr = file == Path::new("-");
    mortar_observe::init((!to_stderr).then_some(&*file), level)
        .with_context(|| format!("the log {} cannot be written", file.display()))
}

/// Reports "ready" to the parent, then closes the inherited outputs: a caller that reads them to the end must get EOF.
fn ready(detached: bool) {
    if !detached {
        return;
    }
    let _ = writeln!(std::io::stdout(), "{READY}");
    let _ = std::io::stdout().flush();
    if let Ok(null) = std::fs::OpenOptions::new().read(true).write(true).open("/dev/null") {
        let _ = rustix::stdio::dup2_stdout(&null);
        let _ = rustix::stdio::dup2_stderr(&null);
    }
}
