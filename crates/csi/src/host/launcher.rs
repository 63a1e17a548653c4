//! Starts the processes that serve mounts, as children of this one.
//!
//! Only the parent of such a process knows for sure that it has died: the kernel answers ENOTCONN for a dead mount, and
//! so does a living one whose bricks are away.

use std::collections::HashMap;
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::mount_process::EXIT_NOT_FOUND;
use super::mount_table::MountTable;
use super::mounted;
use crate::error::{Error, Result, cannot};
use crate::turns::Turns;

/// A process that has neither mounted nor given up by then is killed. Its own limits for servers and bricks are shorter.
const START_LIMIT: Duration = Duration::from_secs(100);
const START_POLL: Duration = Duration::from_millis(25);

pub(crate) struct Launcher {
    /// By directory.
    turns: Turns,
    /// The directory of each process that has not ended, by process id. One that has been unmounted may linger.
    processes: Arc<Mutex<HashMap<u32, Option<PathBuf>>>>,
    is_closed: AtomicBool,
}

impl Launcher {
    pub(crate) fn new() -> Self {
        Self { turns: Turns::new(START_LIMIT), processes: Arc::default(), is_closed: AtomicBool::new(false) }
    }

    /// Makes sure that a living process serves `directory`. A mount of Mortar's without one is replaced, so the caller
    /// must know that no other volume is there.
    pub(crate) fn ensure(&self, source: &str, directory: &Path, options: &[String]) -> Result<()> {
        let _turn = self.turns.take(&[&directory.to_string_lossy()])?;
        let is_mounted = MountTable::read()?.source(directory).is_some();
        let serves = |served: &Option<PathBuf>| served.as_deref() == Some(directory);
        if is_mounted && self.processes.lock().values().any(serves) {
            return Ok(());
        }
        if self.is_closed.load(Ordering::SeqCst) {
            return Err(Error::Ending);
        }
        self.processes.lock().values_mut().filter(|served| serves(served)).for_each(|served| *served = None);
        while MountTable::read()?.source(directory).is_some() {
            tracing::warn!(directory = %directory.display(), "a mount has lost its process, and is replaced");
            mounted::detach(directory)?;
        }
        let mut child = Command::new("/proc/self/exe")
            .arg0("mortar")
            .args(["csi", "mount", "--", source])
            .arg(directory)
            .args(options)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(cannot("start a process for", directory))?;
        self.processes.lock().insert(child.id(), Some(directory.to_owned()));
        if let Err(error) = wait_until_mounted(&mut child, source, directory) {
            // It may have ended already.
            let _ = child.kill();
            let _ = child.wait();
            self.processes.lock().remove(&child.id());
            return Err(error);
        }
        self.reap(child);
        Ok(())
    }

    /// Waits for a mount that is being made at `directory`.
    pub(crate) fn settle(&self, directory: &Path) -> Result<()> {
        self.turns.take(&[&directory.to_string_lossy()]).map(drop)
    }

    /// Refuses new mounts from now on.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }

    pub(crate) fn process_count(&self) -> usize {
        self.processes.lock().len()
    }

    pub(crate) fn directories(&self) -> Vec<PathBuf> {
        self.processes.lock().values().flatten().cloned().collect()
    }

    fn reap(&self, mut child: Child) {
        drop(child.stdout.take());
        let processes = Arc::clone(&self.processes);
        std::thread::spawn(move || {
            let status = child.wait();
            let directory = processes.lock().remove(&child.id()).flatten();
            if !status.as_ref().is_ok_and(std::process::ExitStatus::success) {
                tracing::error!(
                    ?directory,
                    ?status,
                    "a mount's process has died; the containers that use it must restart"
                );
            }
        });
    }
}

fn wait_until_mounted(child: &mut Child, source: &str, directory: &Path) -> Result<()> {
    let (deadline, what) = (Instant::now() + START_LIMIT, source.to_owned());
    loop {
        if let Some(status) = child.try_wait().map_err(cannot("wait for the process of", directory))? {
            let mut said = String::new();
            // Without its words, the status must do.
            let _ = child.stdout.take().map(|mut stdout| stdout.read_to_string(&mut said));
            let why = if said.is_empty() { status.to_string() } else { said.trim_end().to_owned() };
            let is_not_found = status.code() == Some(EXIT_NOT_FOUND.into());
            return Err(if is_not_found {
                Error::NothingToMount { what, why }
            } else {
                Error::MountFailed { what, why }
            });
        }
        if MountTable::read()?.source(directory).is_some() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Error::MountFailed { what, why: format!("nothing has happened in {START_LIMIT:?}") });
        }
        std::thread::sleep(START_POLL);
    }
}
