//! One look at this node: its bricks, their disks, its heal daemon, its parts of rebalances, the mounts of this machine.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use mortar_api::metrics::{Counted, OperationCounts, percentile_us};
use mortar_api::spares::SpareReport;
use mortar_api::status::{
    BrickProcess, BrickReport, HealReport, MOUNTS_DIR, NodeReport, Observe, Observed, Rates, RefusedClient,
};
use mortar_logic::pool::spares::Spare;
use mortar_logic::pool::{Brick, Volume, VolumeState};
use mortar_observe::metrics::names;
use mortar_rpc::control::{Client, Error};
use mortar_sys::brick_state;

use super::disks::Disks;
use super::waiting::{self, Waiting};
use crate::members::node::Node;
use crate::supervisor::rebalance_reports::Jobs;
use crate::supervisor::{Key, ProcessState, Supervisor, heals};

/// The bricks of a volume that has just been started take a moment, and a daemon that has just started has to find those that outlived
/// its predecessor. Until then they are not down.
const COMES_UP_WITHIN: Duration = Duration::from_secs(4);
/// A process that has not answered by then is asked again at the next look.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);
/// A disk that keeps a call waiting for this long counts as silent, not merely as slow.
const HELD_UP_MS: u64 = 2000;
/// A process counts as silent after this many unanswered samples. One alone may fall into a busy moment.
const MISSES_MAX: u32 = 2;
/// Rates are averaged over this many samples.
const LOOKS: usize = 5;
/// How long an I/O error is reported.
const ERRORS_FOR: Duration = Duration::from_secs(60);
/// How often the disk of a spare is written, as a brick's health check does.
const PROBED_EVERY: Duration = Duration::from_secs(30);

/// One sample of this node.
#[derive(Default)]
pub(super) struct Sample {
    pub(super) report: NodeReport,
    pub(super) processes: Vec<Process>,
}

/// A process of this machine that belongs to Mortar.
pub(super) struct Process {
    /// As metrics call it: `heald`, a brick as `HOST:PATH`, a mount's directory.
    pub(super) name: String,
    pub(super) volume: String,
    pub(super) kind: Kind,
    pub(super) pid: Option<u32>,
    pub(super) observed: Observed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Brick,
    Healer,
    Rebalance,
    Mount,
}

/// Takes samples, and keeps what the next sample needs of the earlier ones.
#[derive(Default)]
pub(super) struct Sampler {
    disks: Disks,
    bricks: HashMap<(String, String), BrickSampler>,
    healer_misses: u32,
    /// By the path of a spare: when its disk was last written, and whether that has failed.
    probes: HashMap<String, (Instant, bool)>,
}

/// What is kept of a brick's earlier samples.
#[derive(Default)]
struct BrickSampler {
    /// By refused address: the attempts that the audit log has.
    audited: HashMap<String, u64>,
    /// When the brick was first sampled.
    first: Option<Instant>,
    /// The pid of the brick's process, and when that process was first seen.
    running: Option<(u32, Instant)>,
    misses: u32,
    counted: VecDeque<(Instant, Counted)>,
    errors: VecDeque<(Instant, u64)>,
    waiting: Waiting,
}

impl Sampler {
    pub(super) async fn take(&mut self, node: &Node, supervisor: &Supervisor, jobs: &Jobs) -> Sample {
        let view = node.view();
        let started: Vec<&Volume> =
            view.state.volumes.values().filter(|volume| volume.state == VolumeState::Started).collect();
        let mut sample = Sample::default();
        sample.report.outdated = supervisor.outdated();
        sample.report.heals = self.healer(node, supervisor, &started, &mut sample.processes).await;
        self.disks.begin();
        let mut known = HashMap::new();
        for volume in &started {
            let heal_runs = sample.report.heals.iter().any(|heal| heal.volume == volume.name && heal.runs);
            for brick in volume.bricks.iter().filter(|brick| brick.node == node.uuid() && !brick.reset) {
                let key = (volume.name.clone(), brick.path.clone());
                let mut before = self.bricks.remove(&key).unwrap_or_default();
                let (mut report, process) = before.look(node, supervisor, volume, brick).await;
                report.disk = self.disks.look(&brick.path, volume.option("storage.reserve")).await;
                if let Some(disk) = &mut report.disk {
                    // A file system may answer statvfs while it blocks every change.
                    disk.silent |= process.observed.held_up_ms >= HELD_UP_MS;
                    // Each try on a disk that hangs would block one more thread.
                    let is_idle = before.running.is_none() && !disk.silent;
                    disk.errors = before.recent_errors()
                        + u64::from(is_idle && cannot_write(Path::new(&brick.path).join(".glusterfs")).await);
                    // Do not read the index from a disk that hangs.
                    if !disk.silent && volume.layout.heals() && !heal_runs {
                        report.waiting = before.waiting.look(Path::new(&brick.path));
                    }
                    if !disk.silent && volume.layout.heals() {
                        report.accuses = read_within_a_second(&brick.path, waiting::is_any).await;
                    }
                    report.is_whole = !disk.silent && read_within_a_second(&brick.path, brick_state::is_whole).await;
                    if !disk.silent && volume.layout.set_len() > 2 {
                        report.doubts = read_within_a_second(&brick.path, doubts_of).await;
                    }
                }
                let is_new = before.first.get_or_insert_with(Instant::now).elapsed() < COMES_UP_WITHIN;
                if !is_new || report.process != BrickProcess::Starting {
                    sample.report.bricks.push(report);
                }
                sample.processes.push(process);
                known.insert(key, before);
            }
            if let Some(task) = &volume.task
                && let Some(progress) = jobs.progress(node, &volume.name, task.id).await
            {
                sample.report.jobs.insert(volume.name.clone(), progress);
            }
        }
        self.bricks = known;
        sample.report.spares = self.spares(node, &view.state.spares.folders).await;
        sample.processes.extend(rebalances(supervisor, &started));
        sample.processes.extend(mounts().await);
        sample
    }

    async fn spares(&mut self, node: &Node, spares: &[Spare]) -> Vec<SpareReport> {
        let (before, mut reports) = (std::mem::take(&mut self.probes), Vec::new());
        for Spare { path, .. } in spares.iter().filter(|spare| spare.node == node.uuid()) {
            let mut disk = self.disks.look(path, None).await;
            if let Some(disk) = disk.as_mut().filter(|disk| !disk.silent) {
                let (at, has_failed) = match before.get(path).filter(|(at, _)| at.elapsed() < PROBED_EVERY) {
                    Some(probe) => *probe,
                    None => (Instant::now(), cannot_write(path.into()).await),
                };
                self.probes.insert(path.clone(), (at, has_failed));
                disk.errors = u64::from(has_failed);
            }
            reports.push(SpareReport { path: path.clone(), disk });
        }
        reports
    }

    async fn healer(
        &mut self,
        node: &Node,
        supervisor: &Supervisor,
        started: &[&Volume],
        processes: &mut Vec<Process>,
    ) -> Vec<HealReport> {
        let healed: Vec<&&Volume> = started.iter().filter(|volume| heals(volume)).collect();
        if healed.is_empty() {
            return Vec::new();
        }
        let running = supervisor.running(&Key::Heald);
        let observed = match &running {
            Some(_) => observe(&node.paths.heald_control()).await,
            None => None,
        };
        self.healer_misses = if observed.is_some() { 0 } else { self.healer_misses + 1 };
        let runs = self.healer_misses < MISSES_MAX;
        let observed = observed.unwrap_or_default();
        let of = |volume: &&&Volume| {
            let told = observed.heals.iter().find(|heal| heal.volume == volume.name).cloned();
            HealReport { runs, volume: volume.name.clone(), ..told.unwrap_or_default() }
        };
        let reports = healed.iter().map(of).collect();
        processes.push(Process {
            name: "heald".to_owned(),
            volume: String::new(),
            kind: Kind::Healer,
            pid: running.map(|running| running.pid),
            observed,
        });
        reports
    }
}

impl BrickSampler {
    async fn look(
        &mut self,
        node: &Node,
        supervisor: &Supervisor,
        volume: &Volume,
        brick: &Brick,
    ) -> (BrickReport, Process) {
        let key = Key::Brick { volume: volume.name.clone(), path: brick.path.clone() };
        let state = supervisor.state(&key);
        let mut observed = Observed::default();
        let process = match state {
            ProcessState::Running(pid) => {
                let since = match self.running {
                    Some((known, since)) if known == pid => since,
                    _ => Instant::now(),
                };
                self.running = Some((pid, since));
                match observe(&node.paths.brick_control(&volume.name, &brick.path)).await {
                    Some(told) => {
                        self.misses = 0;
                        observed = told;
                    }
                    None => self.misses += 1,
                }
                let for_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
                if self.misses < MISSES_MAX { BrickProcess::Running { for_ms } } else { BrickProcess::Silent }
            }
            ProcessState::Starting => BrickProcess::Starting,
            ProcessState::Failed(why) => BrickProcess::Failed { why },
            ProcessState::AtRest => BrickProcess::AtRest,
        };
        if !matches!(process, BrickProcess::Running { .. } | BrickProcess::Silent) {
            self.running = None;
            self.counted.clear();
        }
        self.audit_refusals(node, volume, brick, &observed);
        let rates = self.rates(&observed.counted);
        let report = BrickReport {
            volume: volume.name.clone(),
            path: brick.path.clone(),
            process,
            disk: None,
            clients: observed.clients.clone(),
            refused: observed.refused.clone(),
            rates,
            waiting: 0,
            doubts: Vec::new(),
            accuses: false,
            is_whole: false,
            has_ended_clean: self.running.is_none()
                && brick_state::clean_end_file(&node.paths.brick_control(&volume.name, &brick.path)).exists(),
            filling: observed.filling.clone(),
            past: observed.past.clone(),
            damage: observed.damage,
        };
        let name = format!("{}:{}", brick.host, brick.path);
        let pid = self.running.map(|(pid, _)| pid);
        (report, Process { name, volume: volume.name.clone(), kind: Kind::Brick, pid, observed })
    }

    /// Writes the addresses that the brick has refused into the audit log: each when its attempts have doubled, because
    /// a mount tries again and again.
    fn audit_refusals(&mut self, node: &Node, volume: &Volume, brick: &Brick, observed: &Observed) {
        let audited = std::mem::take(&mut self.audited);
        for RefusedClient { address, attempts, .. } in &observed.refused {
            let known = audited.get(address).copied().filter(|known| (*known..2 * known).contains(attempts));
            if known.is_none() {
                let what = format!("refuse at the brick {} of {} (attempt {attempts})", brick.path, volume.name);
                node.audit.record_refusal(address.clone(), what);
            }
            self.audited.insert(address.clone(), known.unwrap_or(*attempts));
        }
    }

    fn rates(&mut self, counted: &Counted) -> Rates {
        let now = Instant::now();
        let errors = counted.values.iter().find(|value| value.metric == names::BRICK_IO_ERRORS.name);
        self.errors.push_back((now, errors.map_or(0, |errors| errors.value as u64)));
        while self.errors.front().is_some_and(|(at, _)| now.duration_since(*at) > ERRORS_FOR) {
            self.errors.pop_front();
        }
        self.counted.push_back((now, counted.clone()));
        if self.counted.len() > LOOKS {
            self.counted.pop_front();
        }
        match self.counted.front() {
            Some((then, before)) => rates(before, counted, now.duration_since(*then)),
            None => Rates::default(),
        }
    }

    /// The I/O errors within `ERRORS_FOR`. Only increases count, because a restarted process counts from zero.
    fn recent_errors(&self) -> u64 {
        let counts = self.errors.iter().map(|(_, count)| *count);
        counts.clone().zip(counts.skip(1)).map(|(before, after)| after.saturating_sub(before)).sum()
    }
}

/// The rates per second between two samples that are `time` apart.
pub(super) fn rates(before: &Counted, now: &Counted, time: Duration) -> Rates {
    let seconds = time.as_secs_f64();
    if seconds <= 0.0 {
        return Rates::default();
    }
    let operations = since(before, now);
    let count: u64 = operations.iter().map(|operation| operation.count).sum();
    let per_s = |now: u64, before: u64| now.saturating_sub(before) as f64 / seconds;
    Rates {
        operations_per_s: count as f64 / seconds,
        read_bytes_per_s: per_s(now.bytes_read, before.bytes_read),
        written_bytes_per_s: per_s(now.bytes_written, before.bytes_written),
        p99_us: percentile_us(operations.iter(), 0.99),
    }
}

/// Operations between two looks, without those that wait for other clients' locks.
fn since(before: &Counted, now: &Counted) -> Vec<OperationCounts> {
    const LOCKS: [&str; 5] = ["LK", "INODELK", "FINODELK", "ENTRYLK", "FENTRYLK"];
    let earlier = |kind: &str| before.operations.iter().find(|operation| operation.kind == kind);
    let operations = now.operations.iter().filter(|operation| !LOCKS.contains(&&*operation.kind));
    operations
        .map(|operation| earlier(&operation.kind).map_or_else(|| operation.clone(), |before| operation.since(before)))
        .collect()
}

/// Asks a process for its counters; `None` if it does not answer. A process that is too old to know the request is
/// alive, and gets an empty report.
async fn observe(control: &Path) -> Option<Observed> {
    let asking = async {
        let client = Client::connect(control).await.ok()?;
        match client.ask(Observe).await {
            Err(Error::Refused(_)) => Some(Observed::default()),
            answer => answer.ok(),
        }
    };
    tokio::time::timeout(ANSWER_TIMEOUT, asking).await.ok().flatten()
}

/// What `read` finds in the brick at `path`, or the default if its disk is too slow.
async fn read_within_a_second<T: Default + Send + 'static>(path: &str, read: fn(&Path) -> T) -> T {
    let brick = PathBuf::from(path);
    let told = tokio::time::timeout(Duration::from_secs(1), tokio::task::spawn_blocking(move || read(&brick))).await;
    told.ok().and_then(Result::ok).unwrap_or_default()
}

/// The bricks that this one doubts.
fn doubts_of(brick: &Path) -> Vec<String> {
    if brick_state::is_whole(brick) { Vec::new() } else { brick_state::doubts(brick).unwrap_or_default() }
}

/// Whether a write in the folder fails with an I/O error. Asked only while no process of a brick tests the disk.
async fn cannot_write(folder: PathBuf) -> bool {
    const EIO: i32 = 5;
    let trying = tokio::task::spawn_blocking(move || {
        use rustix::fs::{Mode, OFlags, open};
        use std::io::Write as _;
        // The file has no name, so the brick stays as it is. In particular, a newer `health_check` would tell the brick
        // that another program has served it, and it would drop its intent log.
        let opened = open(&folder, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR);
        let written = opened.map(std::fs::File::from).map_err(std::io::Error::from).and_then(|mut file| {
            file.write_all(b"probe")?;
            file.sync_data()
        });
        written.is_err_and(|error| error.raw_os_error() == Some(EIO))
    });
    tokio::time::timeout(ANSWER_TIMEOUT, trying).await.is_ok_and(|tried| tried.unwrap_or(false))
}

fn rebalances(supervisor: &Supervisor, started: &[&Volume]) -> Vec<Process> {
    let of = |volume: &&Volume| {
        let running = supervisor.running(&Key::Rebalance { volume: volume.name.clone() })?;
        let (name, observed) = (format!("rebalance of {}", volume.name), Observed::default());
        Some(Process { name, volume: volume.name.clone(), kind: Kind::Rebalance, pid: Some(running.pid), observed })
    };
    started.iter().filter_map(of).collect()
}

/// Removes the socket if no process listens on it, as after a mount was killed. Returns whether it was removed.
fn is_left(socket: &Path) -> bool {
    let connected = std::os::unix::net::UnixStream::connect(socket);
    let is_left = connected.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused);
    // Another daemon of this machine may have removed the socket already.
    is_left && std::fs::remove_file(socket).is_ok()
}

/// The mounts of this machine.
async fn mounts() -> Vec<Process> {
    let sockets = std::fs::read_dir(MOUNTS_DIR).into_iter().flatten().flatten().map(|entry| entry.path());
    let sockets: Vec<_> =
        sockets.filter(|path| path.extension().is_some_and(|end| end == "ctl") && !is_left(path)).collect();
    let told = futures::future::join_all(sockets.iter().map(|socket| observe(socket))).await;
    let mut by_name = BTreeMap::new();
    for observed in told.into_iter().flatten() {
        let Some(mount) = observed.mount.clone() else { continue };
        // Containers may each have a mount in the same place.
        let name = match by_name.contains_key(&mount.directory) {
            true => format!("{} ({})", mount.directory, mount.pid),
            false => mount.directory,
        };
        let (volume, pid) = (mount.volume, Some(mount.pid));
        by_name.insert(name.clone(), Process { name, volume, kind: Kind::Mount, pid, observed });
    }
    by_name.into_values().collect()
}

#[cfg(test)]
mod tests {
    use mortar_api::metrics::SLOTS_US;

    use super::*;

    fn counted(count: u64, bytes: u64) -> Counted {
        let mut slots = vec![0; SLOTS_US.len() + 1];
        slots[1] = count;
        let operation = |kind: &str| OperationCounts {
            kind: kind.to_owned(),
            count,
            slots: slots.clone(),
            ..OperationCounts::default()
        };
        Counted { operations: vec![operation("READ"), operation("INODELK")], bytes_read: bytes, ..Counted::default() }
    }

    #[test]
    fn rates_are_differences_and_locks_are_no_work() {
        let rates = rates(&counted(10, 100), &counted(30, 300), Duration::from_secs(2));
        assert_eq!((rates.operations_per_s, rates.read_bytes_per_s, rates.p99_us), (10.0, 100.0, Some(100)));
    }

    #[test]
    fn errors_of_an_earlier_process_are_not_forgotten_by_a_new_one() {
        let now = Instant::now();
        let errors = [0, 2, 0, 1].into_iter().map(|count| (now, count)).collect();
        assert_eq!(BrickSampler { errors, ..BrickSampler::default() }.recent_errors(), 3);
    }
}
