//! Keeps the node's processes as the configuration wants them: a brick per local brick of a started volume, one heald,
//! a rebalance for each volume that is being rebalanced.
//!
//! They outlive this daemon. At its start it finds them by their control sockets and takes them over; one that has died
//! is started again, with a growing pause when it keeps dying.
//!
//! | module | job |
//! |---|---|
//! | `process` | one process: found or started, watched, started again, stopped |
//! | `wanted` | which bricks and healers are wanted, and their arguments |
//! | `ports` | the ports of bricks |
//! | `rebalance` | which rebalance processes are wanted, and their arguments |
//! | `rebalance_reports` | the progress that these processes report, kept and told to the pool |

mod ports;
mod process;
mod rebalance;
pub(crate) mod rebalance_reports;
mod wanted;

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mortar_api::pool::Outdated;
use mortar_logic::pool::{PoolConfig, VolumeState};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub(crate) use ports::Ports;
pub use ports::RANGE as BRICK_PORTS;
use process::Report;
pub(crate) use process::{Admission, Refused, Running, Spec};
pub(crate) use wanted::heals;

use crate::clients::portmap::Portmap;
use crate::hooks;
use crate::members::peers::Peers;
use crate::members::raft::View;
use crate::paths::{Paths, replace_file};

/// The pause before another attempt to write a volfile.
const WRITE_AGAIN: Duration = Duration::from_secs(2);

/// How long an emptied brick goes on serving after its removal. Mounts need all bricks of their volfile to list, make
/// and sync directories, until they have taken the new volfile.
const REMOVED_BRICK_SERVES: Duration = Duration::from_secs(2);

/// Identifies a supervised process.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Key {
    Brick {
        volume: String,
        path: String,
    },
    Heald,
    /// This node's part of the volume's job.
    Rebalance {
        volume: String,
    },
}

/// Where the processes find this daemon, and what they are started from.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub paths: Paths,
    pub listen: IpAddr,
    pub port: u16,
    pub executable: PathBuf,
}

/// A process that is to run.
struct Entry {
    /// What the process was started with; a change restarts it.
    spec: Spec,
    /// The text of the process's volfile. If only this changes, the process reloads it. `None`: the file could not be
    /// written.
    configuration: Option<String>,
    report: watch::Receiver<Report>,
    stop: watch::Sender<bool>,
    /// Closed when the process that this one replaces has ended.
    predecessor: watch::Receiver<()>,
    task: JoinHandle<()>,
}

/// The state of a supervised process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProcessState {
    /// The process runs with this pid.
    Running(u32),
    /// The process is being started or restarted.
    Starting,
    Failed(String),
    /// The process was stopped on purpose and is not restarted.
    AtRest,
}

/// A process that is not up although it should be.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Missing {
    pub name: String,
    /// The process's message if it exited during its start; `None`: it has not come up yet.
    pub why: Option<String>,
}

/// The table of processes.
pub(crate) struct Supervisor {
    settings: Settings,
    /// The source of this node's uuid.
    peers: Arc<Peers>,
    /// The configuration in force.
    view: watch::Receiver<Arc<View>>,
    ports: Arc<Ports>,
    portmap: Arc<Portmap>,
    entries: Mutex<HashMap<Key, Entry>>,
    /// This node's bricks that were being emptied at the last [`Self::reconcile`].
    decommissioned: Mutex<BTreeSet<Key>>,
    /// The check before a brick starts. While it is unset, bricks start unchecked.
    admission: OnceLock<Arc<dyn Admission>>,
}

impl Supervisor {
    pub(crate) fn new(
        settings: Settings,
        peers: Arc<Peers>,
        view: watch::Receiver<Arc<View>>,
        portmap: Arc<Portmap>,
    ) -> Arc<Self> {
        let ports = Arc::new(Ports::load(settings.paths.ports(), settings.listen));
        let (entries, admission) = (Mutex::new(HashMap::new()), OnceLock::new());
        Arc::new(Self { settings, peers, view, ports, portmap, entries, decommissioned: Mutex::default(), admission })
    }

    /// Sets the check that decides whether a brick's process may start. Only the first call has an effect.
    pub(crate) fn ask_before_bricks_start(&self, admission: Arc<dyn Admission>) {
        let _ = self.admission.set(admission);
    }

    /// Ends a process and starts it again as it was.
    pub(crate) fn restart(&self, key: &Key) {
        let mut entries = self.entries.lock();
        let Some(entry) = entries.remove(key) else { return };
        entry.stop.send_replace(true);
        let again = self.start(entry.spec, entry.configuration, Some(entry.task));
        entries.insert(key.clone(), again);
    }

    /// Waits until the process that [`Self::restart`] was to end is gone.
    pub(crate) async fn predecessor_ended(&self, key: &Key) {
        let Some(mut predecessor) = self.entries.lock().get(key).map(|entry| entry.predecessor.clone()) else { return };
        let _closed = predecessor.changed().await;
    }

    /// Follows the configuration until dropped.
    pub(crate) async fn follow(self: Arc<Self>) {
        let mut view = self.view.clone();
        let mut known: BTreeSet<String> = BTreeSet::new();
        loop {
            let now = view.borrow_and_update().clone();
            let is_written = self.reconcile();
            now.state.volumes.values().for_each(|volume| hooks::describe(&self.settings.paths, volume));
            let names: BTreeSet<String> = now.state.volumes.keys().cloned().collect();
            for gone in known.difference(&names) {
                self.forget_volfiles(gone);
            }
            known = names;
            tokio::select! {
                changed = view.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(WRITE_AGAIN), if !is_written => {}
            }
        }
    }

    /// Stops the processes that an earlier run of this daemon did not live to stop.
    pub(crate) async fn stop_strays(self: Arc<Self>) {
        // The bricks of a node that has lost its configuration go on serving.
        if self.view.borrow().state.volumes.is_empty() {
            return;
        }
        self.reconcile();
        let files = std::fs::read_dir(&self.settings.paths.run).into_iter().flatten().flatten().map(|file| file.path());
        let controls: Vec<PathBuf> = files.filter(|path| path.extension().is_some_and(|end| end == "ctl")).collect();
        let is_wanted = |control: &PathBuf| self.entries.lock().values().any(|entry| entry.spec.control == *control);
        let stopped = controls.iter().map(|control| process::stop_stray(control, || is_wanted(control)));
        futures::future::join_all(stopped).await;
    }

    /// Removes the directory of a deleted volume. Its volfiles were generated and would only confuse.
    fn forget_volfiles(&self, volume: &str) {
        let dir = self.settings.paths.volume_dir(volume);
        if let Err(error) = std::fs::remove_dir_all(&dir)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::info!(dir = %dir.display(), %error, "the deleted volume's volfiles stay");
        }
    }

    /// Starts what is missing, stops what is not wanted, tells the rest when its configuration changed. `false`: a
    /// configuration could not be written.
    pub(crate) fn reconcile(&self) -> bool {
        // Lock before reading the configuration, so that the later of two callers cannot act on an older state.
        let mut entries = self.entries.lock();
        let view = self.view.borrow().clone();
        let wanted = self.wanted(&view.state);
        let emptied = self.emptied_and_removed(&view.state);
        let unwanted: Vec<Key> = entries
            .iter()
            .filter(|(key, entry)| {
                wanted.get(*key).is_none_or(|(spec, _)| *spec != entry.spec) || entry.task.is_finished()
            })
            .map(|(key, _)| key.clone())
            .collect();
        let mut stopping = HashMap::new();
        for key in unwanted {
            if let Some(entry) = entries.remove(&key) {
                if emptied.contains(&key) {
                    tokio::spawn(async move {
                        tokio::time::sleep(REMOVED_BRICK_SERVES).await;
                        entry.stop.send_replace(true);
                    });
                } else {
                    entry.stop.send_replace(true);
                }
                stopping.insert(key, entry.task);
            }
        }
        let (mut is_written, wanted_count) = (true, wanted.len());
        for (key, (spec, configuration)) in wanted {
            let known = entries.get_mut(&key);
            if known.as_ref().is_some_and(|entry| entry.configuration.as_ref() == Some(&configuration)) {
                continue;
            }
            let written = self.write_configuration(&spec, &configuration).then_some(configuration);
            is_written &= written.is_some();
            match known {
                Some(entry) => {
                    if written.is_some() {
                        tokio::spawn(process::reload(spec.control.clone(), entry.stop.subscribe()));
                    }
                    entry.configuration = written;
                }
                None => {
                    let before = stopping.remove(&key);
                    entries.insert(key, self.start(spec, written, before));
                }
            }
        }
        debug_assert_eq!(entries.len(), wanted_count, "the table has one entry for each wanted process, and no other");
        debug_assert!(
            entries.values().all(|entry| !*entry.stop.borrow()),
            "a process that was told to stop has left the table"
        );
        is_written
    }

    /// This node's bricks whose removal from a started volume was committed since the last call.
    fn emptied_and_removed(&self, state: &PoolConfig) -> BTreeSet<Key> {
        let node = self.peers.local();
        let mut now = BTreeSet::new();
        for volume in state.volumes.values() {
            let bricks = volume.bricks.iter().filter(|brick| brick.node == node && brick.decommissioned);
            now.extend(bricks.map(|brick| Key::Brick { volume: volume.name.clone(), path: brick.path.clone() }));
        }
        let mut before = std::mem::replace(&mut *self.decommissioned.lock(), now);
        before.retain(|key| {
            let Key::Brick { volume, path } = key else { return false };
            state.volumes.get(volume).is_some_and(|volume| {
                volume.state == VolumeState::Started
                    && !volume.bricks.iter().any(|brick| brick.node == node && brick.path == *path)
            })
        });
        before
    }

    /// Lets the next [`Self::reconcile`] restart the volume's bricks that were stopped on purpose.
    pub(crate) fn revive(&self, wanted: &str) {
        let is_at_rest = |key: &Key, entry: &Entry| {
            matches!(key, Key::Brick { volume, .. } if volume == wanted) && *entry.report.borrow() == Report::AtRest
        };
        self.entries.lock().retain(|key, entry| {
            let revived = is_at_rest(key, entry);
            if revived {
                entry.stop.send_replace(true);
            }
            !revived
        });
    }

    fn start(&self, spec: Spec, configuration: Option<String>, before: Option<JoinHandle<()>>) -> Entry {
        let (stop, stopped) = watch::channel(false);
        let (report, reported) = watch::channel(Report::Unknown);
        let (ports, portmap) = (Arc::clone(&self.ports), Arc::clone(&self.portmap));
        let admission = self.admission.get().cloned();
        let keeper = process::Keeper::new(spec.clone(), ports, portmap, admission, report, stopped);
        let (is_awaited, predecessor) = watch::channel(());
        let task = tokio::spawn(async move {
            // The predecessor's socket and port must be free first.
            if let Some(before) = before {
                let _ = before.await;
            }
            drop(is_awaited);
            keeper.keep().await;
        });
        Entry { spec, configuration, report: reported, stop, predecessor, task }
    }

    /// Writes the process's volfile, and returns whether it is in place. A file with the same text is not rewritten, so
    /// that a brick can start on a full disk.
    fn write_configuration(&self, spec: &Spec, text: &str) -> bool {
        let Some(file) = &spec.volfile else { return true };
        if std::fs::read(file).is_ok_and(|known| known == text.as_bytes()) {
            return true;
        }
        let written = match file.parent() {
            Some(dir) => std::fs::create_dir_all(dir).and_then(|()| replace_file(file, text.as_bytes())),
            None => Ok(()),
        };
        if let Err(error) = &written {
            tracing::error!(file = %file.display(), %error, "the volfile could not be written; it is tried again");
        }
        written.is_ok()
    }

    /// The process as it runs now; `None` when it is not wanted or not up.
    pub(crate) fn running(&self, key: &Key) -> Option<Running> {
        self.entries.lock().get(key).and_then(|entry| entry.report.borrow().running().cloned())
    }

    /// The ports that this node gives to its bricks.
    pub(crate) fn ports(&self) -> Arc<Ports> {
        Arc::clone(&self.ports)
    }

    /// The state of a process, for status reports.
    pub(crate) fn state(&self, key: &Key) -> ProcessState {
        match self.entries.lock().get(key).map(|entry| entry.report.borrow().clone()) {
            Some(Report::Running(running)) => ProcessState::Running(running.pid),
            Some(Report::Failed(why)) => ProcessState::Failed(why),
            Some(Report::AtRest) => ProcessState::AtRest,
            Some(Report::Unknown) | None => ProcessState::Starting,
        }
    }

    /// Processes that run another program than the installed one, this daemon among them: a newer one was installed since
    /// they were started.
    pub(crate) fn outdated(&self) -> Vec<Outdated> {
        let installed = program_at(&self.settings.executable);
        let is_outdated = |pid: u32| installed.is_some() && program_at(&format!("/proc/{pid}/exe")) != installed;
        let mut outdated = Vec::new();
        if is_outdated(std::process::id()) {
            outdated.push(Outdated { process: "mortard".to_owned(), volume: None });
        }
        let entries = self.entries.lock();
        let mut running: Vec<_> = entries
            .iter()
            .filter(|(_, entry)| entry.report.borrow().running().is_some_and(|running| is_outdated(running.pid)))
            .collect();
        running.sort_by_key(|(key, _)| *key);
        outdated.extend(running.into_iter().map(|(key, entry)| {
            let volume = match key {
                Key::Brick { volume, .. } | Key::Rebalance { volume } => Some(volume.clone()),
                Key::Heald => None,
            };
            Outdated { process: entry.spec.name.clone(), volume }
        }));
        outdated
    }

    /// Restarts the process of this name. Returns false if there is none.
    pub(crate) fn renew(&self, name: &str) -> bool {
        let mut entries = self.entries.lock();
        let Some(key) = entries.iter().find(|(_, entry)| entry.spec.name == name).map(|(key, _)| key.clone()) else {
            return false;
        };
        if let Some(entry) = entries.remove(&key) {
            entry.stop.send_replace(true);
            let renewed = self.start(entry.spec, entry.configuration, Some(entry.task));
            entries.insert(key, renewed);
        }
        true
    }

    /// Waits up to `limit` until the bricks of a volume are up or have failed to start. Returns those that are not up.
    pub(crate) async fn settle(&self, volume: &str, limit: Duration) -> Vec<Missing> {
        let mut missing = Vec::new();
        let deadline = tokio::time::Instant::now() + limit;
        for (name, mut report) in self.bricks_of(volume) {
            let settled = tokio::time::timeout_at(deadline, report.wait_for(|report| *report != Report::Unknown)).await;
            match settled.as_ref().map(|settled| settled.as_deref()) {
                Ok(Ok(Report::Running(_))) => {}
                Ok(Ok(Report::Failed(why))) => missing.push(Missing { name, why: Some(why.clone()) }),
                // The brick was stopped on purpose, not by this change.
                Ok(Ok(Report::AtRest)) => {}
                _ => missing.push(Missing { name, why: None }),
            }
        }
        missing
    }

    fn bricks_of(&self, wanted: &str) -> Vec<(String, watch::Receiver<Report>)> {
        let entries = self.entries.lock();
        let of_volume = entries.iter().filter(|(key, _)| matches!(key, Key::Brick { volume, .. } if volume == wanted));
        of_volume.map(|(_, entry)| (entry.spec.name.clone(), entry.report.clone())).collect()
    }

    /// Waits up to `limit` until the volume's bricks at `paths` have exited.
    pub(crate) async fn settle_stopped(&self, volume: &str, paths: &[String], limit: Duration) {
        let deadline = tokio::time::Instant::now() + limit;
        for path in paths {
            let control = self.settings.paths.brick_control(volume, path);
            while process::answers(&control).await && tokio::time::Instant::now() < deadline {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    /// Ends all processes and waits for that: the node is shut down with its processes (quickstart, tests).
    pub(crate) async fn stop_all(&self) {
        let entries: Vec<Entry> = self.entries.lock().drain().map(|(_, entry)| entry).collect();
        for entry in &entries {
            entry.stop.send_replace(true);
        }
        for entry in entries {
            // A keeper that panicked has nothing to wait for.
            let _ = entry.task.await;
        }
    }

    /// Lets go of all processes without ending them.
    pub(crate) fn abandon(&self) {
        for (_, entry) in self.entries.lock().drain() {
            entry.task.abort();
        }
    }
}

impl std::fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Supervisor").field("settings", &self.settings).finish_non_exhaustive()
    }
}

/// The device and inode of a program file. For `/proc/PID/exe` that is the running file, even if it has been replaced
/// since.
fn program_at(path: &(impl AsRef<std::path::Path> + ?Sized)) -> Option<(u64, u64)> {
    use std::os::unix::fs::MetadataExt as _;
    std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}
