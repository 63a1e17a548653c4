//! Measures how fast a replica is healed after an outage, and the latencies of a client during the heal.
//!
//! One server dies; a client then creates, appends to, renames and deletes a quarter of the files each; the server returns.
//! Progress is read from the returned brick itself: a file counts when it is in its expected state. The rate is
//! measured from the first healed file on, so it does not include the time that daemons take to start (which has its
//! own column).

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::{tree, wait};

use crate::system::{SPOOL, System, start_daemon};
use crate::work::deliver;

const SMALL_BYTES: usize = 4096;
const FILES_PER_FOLDER: usize = 100;
/// The client's pause after each round of one delivery and one read.
const PERIOD: Duration = Duration::from_millis(5);
/// How long the client is measured on a healthy volume: before the failure and again after the heal, since the machine
/// and its file systems change meanwhile. Long enough that the slowest 1 % is more than a few operations.
const QUIET: Duration = Duration::from_secs(24);
/// Every this many files, one is checked to detect the start of a heal. That is one per folder, since any folder may be
/// healed first.
const EVERY: usize = 99;

#[derive(clap::Args)]
pub(crate) struct HealOptions {
    /// A quarter of them each created, appended to, renamed, deleted
    #[arg(long, default_value_t = 10_000)]
    files: usize,
    /// Seconds after which a system's rate is taken although it is not done
    #[arg(long, default_value_t = 60)]
    limit: u64,
    /// With no client at work: Mortar's heals make room for clients
    #[arg(long)]
    alone: bool,
}

/// The result of one heal.
#[derive(Clone, Debug)]
pub(crate) struct Healed {
    /// From the return of the server's daemon to the first file healed.
    begun_after: Duration,
    /// Number of files healed; `took` is the time since the first one.
    files: usize,
    took: Duration,
    /// Whether all files were healed and nothing is pending.
    pub(crate) complete: bool,
    /// The client's latencies without and during the heal; `None` if no client ran.
    felt: Option<[ClientLatency; 2]>,
}

/// 99th percentiles of a client's operations.
#[derive(Clone, Copy, Debug, Default)]
struct ClientLatency {
    delivery: Duration,
    read: Duration,
    deliveries_per_s: f64,
    /// Percentage of processor time taken by other virtual machines. When it is high, the latencies are unreliable.
    stolen: f64,
}

/// The duration of each of a client's operations in one period.
struct ClientSamples {
    deliveries: Vec<Duration>,
    reads: Vec<Duration>,
    took: Duration,
    stolen: f64,
}

impl ClientSamples {
    fn and(mut self, other: Self) -> Self {
        self.deliveries.extend(other.deliveries);
        self.reads.extend(other.reads);
        Self { took: self.took + other.took, stolen: self.stolen.max(other.stolen), ..self }
    }

    fn felt(self) -> ClientLatency {
        let deliveries_per_s = self.deliveries.len() as f64 / self.took.as_secs_f64();
        ClientLatency { delivery: p99(self.deliveries), read: p99(self.reads), deliveries_per_s, stolen: self.stolen }
    }
}

impl Healed {
    pub(crate) fn files_per_s(&self) -> f64 {
        self.files as f64 / self.took.as_secs_f64().max(0.001)
    }
}

/// Prints how each system heals; a bare directory heals nothing.
pub(crate) fn compare(options: &HealOptions, systems: &[System], mortar: &Path) -> Result<()> {
    let mut results = Vec::new();
    for system in systems.iter().copied().filter(|system| *system != System::Local) {
        let healed = measure(options, system, mortar).with_context(|| system.name().to_owned())?;
        results.push((system, healed));
        // Print after each system, so that an interrupted run still shows results.
        print!("{}", table(&results));
    }
    Ok(())
}

fn measure(options: &HealOptions, system: System, mortar: &Path) -> Result<Healed> {
    let lab = system.start(mortar)?;
    let spool = seen_from_outside(lab.host("kolab"), SPOOL);
    let work = Work { folder: spool.join("work"), files: options.files, every: 1 };
    // Without a sync, the client would wait for the disk to write back the files that are prepared here.
    let settle = || lab.host("gfs1").run("sync");
    work.before()?;
    settle()?;
    let begin_client = |folder| (!options.alone).then(|| Client::begin(spool.join(folder))).transpose();
    let watch_quiet = |folder| -> Result<Option<ClientSamples>> {
        let Some(client) = begin_client(folder)? else { return Ok(None) };
        std::thread::sleep(QUIET);
        client.end().map(Some)
    };
    let mut quiet = watch_quiet("quiet")?;

    lab.host("gfs2").kill_all();
    work.while_away()?;
    settle()?;
    let client = begin_client("healing")?;
    start_daemon(lab.host("gfs2"))?;
    let returned = Instant::now();
    eprintln!("{}: the server has returned", system.name());
    let progress = watch(&lab, &work, returned, Duration::from_secs(options.limit))?;
    let during = client.map(Client::end).transpose()?;
    if progress.complete {
        quiet = quiet.zip(watch_quiet("quiet again")?).map(|(before, after)| before.and(after));
    }
    // GlusterFS's heal may leave second names of healed files behind.
    if progress.complete && system == System::Mortar {
        ensure_identical(&lab)?;
    }
    lab.host("kolab").run(&format!("umount -l {SPOOL}"))?;
    Ok(Healed { felt: quiet.zip(during).map(|(quiet, during)| [quiet.felt(), during.felt()]), ..progress })
}

/// Polls the indexes until nothing is pending, and only then counts the correct files on the returned brick: counting
/// would take processor time from the heal.
fn watch(lab: &Lab, work: &Work, returned: Instant, limit: Duration) -> Result<Healed> {
    let brick =
        Work { folder: seen_from_outside(lab.host("gfs2"), "/srv/gfs/brick/work"), files: work.files, every: 1 };
    let few = Work { folder: brick.folder.clone(), files: work.files, every: EVERY };
    let indexes = ["gfs1", "gfs2"].map(|name| seen_from_outside(lab.host(name), INDEX));
    let before = brick.count_right();
    let begins = wait::until(limit, || few.count_right() > 0);
    let began = Instant::now();
    ensure!(begins, "nothing is healed after {limit:?}");
    let complete = wait::until(limit, || indexes.iter().all(|index| is_empty(index)));
    let took = began.elapsed();
    let right = brick.count_right();
    ensure!(!complete || right == work.files, "nothing is pending, but {right} of {} files are right", work.files);
    Ok(Healed { begun_after: began - returned, files: right - before, took, complete, felt: None })
}

/// The brick's index of pending heals: one name per inode, plus the base file `xattrop-…`.
const INDEX: &str = "/srv/gfs/brick/.glusterfs/indices/xattrop";

fn is_empty(index: &Path) -> bool {
    let Ok(mut names) = fs::read_dir(index) else { return false };
    names.all(|name| name.is_ok_and(|name| name.file_name().to_string_lossy().starts_with("xattrop-")))
}

fn ensure_identical(lab: &Lab) -> Result<()> {
    let counts = |name: &str| !name.starts_with("trusted.afr.") && name != "trusted.glusterfs.mdata";
    let walk = |host: &str| -> Result<BTreeMap<PathBuf, tree::Facts>> {
        let mut tree = tree::walk(&seen_from_outside(lab.host(host), "/srv/gfs/brick"), &[".glusterfs"], &counts)?;
        tree.retain(|path, _| !path.to_string_lossy().starts_with(".glusterfs-anonymous-inode-"));
        Ok(tree)
    };
    let mut differences = Vec::new();
    // The client has ended, but its last dirty marks may not have been cleared yet.
    let same = wait::until(Duration::from_secs(10), || {
        differences = match (walk("gfs1"), walk("gfs2")) {
            (Ok(one), Ok(two)) => tree::differences(&one, &two),
            (Err(error), _) | (_, Err(error)) => vec![error.to_string()],
        };
        differences.is_empty()
    });
    ensure!(same, "the bricks differ after the heal:\n{}", differences.join("\n"));
    Ok(())
}

fn seen_from_outside(host: &Host, path: &str) -> PathBuf {
    Path::new("/proc").join(host.holder_pid().to_string()).join("root").join(path.trim_start_matches('/'))
}

/// The files, as a client or a brick sees them.
struct Work {
    folder: PathBuf,
    files: usize,
    /// `count_right` checks one file in this many.
    every: usize,
}

/// What happens to a file while the server is away.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Create,
    Append,
    Rename,
    Delete,
}

impl Change {
    const fn of(number: usize) -> Self {
        match number % 4 {
            0 => Self::Create,
            1 => Self::Append,
            2 => Self::Rename,
            _ => Self::Delete,
        }
    }
}

impl Work {
    fn path(&self, number: usize) -> PathBuf {
        self.folder.join(format!("{}", number / FILES_PER_FOLDER)).join(format!("file{number}"))
    }

    fn renamed(&self, number: usize) -> PathBuf {
        self.path(number).with_extension("renamed")
    }

    fn before(&self) -> Result<()> {
        fs::create_dir(&self.folder)?;
        for number in 0..self.files {
            if number % FILES_PER_FOLDER == 0 {
                fs::create_dir(self.folder.join(format!("{}", number / FILES_PER_FOLDER)))?;
            }
            if Change::of(number) != Change::Create {
                fs::write(self.path(number), [b'x'; SMALL_BYTES])?;
            }
        }
        Ok(())
    }

    fn while_away(&self) -> Result<()> {
        for number in 0..self.files {
            let path = self.path(number);
            match Change::of(number) {
                Change::Create => fs::write(path, [b'n'; SMALL_BYTES])?,
                Change::Append => OpenOptions::new().append(true).open(path)?.write_all(&[b'a'; 128])?,
                Change::Rename => fs::rename(path, self.renamed(number))?,
                Change::Delete => fs::remove_file(path)?,
            }
        }
        Ok(())
    }

    /// How many files are as [`Self::while_away`] left them.
    fn count_right(&self) -> usize {
        let size = |path: PathBuf| fs::symlink_metadata(path).map(|meta| meta.len() as usize).ok();
        let is_right = |number: &usize| {
            let path = self.path(*number);
            match Change::of(*number) {
                Change::Create => size(path) == Some(SMALL_BYTES),
                Change::Append => size(path) == Some(SMALL_BYTES + 128),
                Change::Rename => size(path).is_none() && size(self.renamed(*number)) == Some(SMALL_BYTES),
                Change::Delete => size(path).is_none(),
            }
        };
        (0..self.files).step_by(self.every).filter(is_right).count()
    }
}

/// A thread that delivers and reads mail on the mount, concurrently with the heal.
struct Client {
    stop: Arc<AtomicBool>,
    began: Instant,
    processors: ProcessorTime,
    thread: JoinHandle<Result<(Vec<Duration>, Vec<Duration>)>>,
}

impl Client {
    fn begin(folder: PathBuf) -> Result<Self> {
        fs::create_dir(&folder)?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let (mut deliveries, mut reads) = (Vec::new(), Vec::new());
            for number in 0.. {
                if stopped.load(Ordering::Relaxed) {
                    break;
                }
                let path = folder.join(format!("m{number}"));
                deliveries.push(timed(|| deliver(&path.with_extension("new"), &path))?);
                reads.push(timed(|| fs::read(folder.join(format!("m{}", number / 2))).map(drop).map_err(Into::into))?);
                std::thread::sleep(PERIOD);
            }
            Ok((deliveries, reads))
        });
        Ok(Self { stop, began: Instant::now(), processors: ProcessorTime::now()?, thread })
    }

    fn end(self) -> Result<ClientSamples> {
        self.stop.store(true, Ordering::Relaxed);
        let took = self.began.elapsed();
        let stolen = ProcessorTime::now()?.stolen_since(self.processors);
        let (deliveries, reads) = self.thread.join().map_err(|_| anyhow::anyhow!("the client panicked"))??;
        Ok(ClientSamples { deliveries, reads, took, stolen })
    }
}

/// The first line of `/proc/stat`, in ticks (proc(5)).
#[derive(Clone, Copy)]
struct ProcessorTime {
    total: u64,
    stolen: u64,
}

impl ProcessorTime {
    fn now() -> Result<Self> {
        let text = fs::read_to_string("/proc/stat")?;
        // user, nice, system, idle, iowait, irq, softirq, steal; what follows is part of user and nice.
        let ticks = text.split_whitespace().skip(1).take(8).map(str::parse).collect::<Result<Vec<u64>, _>>()?;
        Ok(Self { total: ticks.iter().sum(), stolen: ticks.last().copied().unwrap_or(0) })
    }

    fn stolen_since(self, earlier: Self) -> f64 {
        100.0 * self.stolen.saturating_sub(earlier.stolen) as f64
            / self.total.saturating_sub(earlier.total).max(1) as f64
    }
}

fn timed(work: impl FnOnce() -> Result<()>) -> Result<Duration> {
    let start = Instant::now();
    work()?;
    Ok(start.elapsed())
}

fn p99(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times.get(times.len().saturating_sub(1) * 99 / 100).copied().unwrap_or_default()
}

/// One line per system, and the ratios that count.
fn table(results: &[(System, Healed)]) -> String {
    use std::fmt::Write as _;
    let mut text = format!(
        "{:<12}{:>10}{:>10}{:>10}{:>12}{:>22}{:>22}{:>18}{:>14}\n",
        "heal", "begins s", "files", "took s", "files/s", "p99 delivery ms", "p99 read ms", "deliveries/s", "stolen %"
    );
    for (system, healed) in results {
        let felt = |digits: usize, what: fn(&ClientLatency) -> f64| {
            let both = healed.felt.as_ref().map(|felt| felt.each_ref().map(what));
            both.map_or_else(|| "-".to_owned(), |[quiet, during]| format!("{quiet:.digits$} > {during:.digits$}"))
        };
        let _ = writeln!(
            text,
            "{:<12}{:>10.1}{:>10}{:>10.1}{:>12.0}{:>22}{:>22}{:>18}{:>14}{}",
            system.name(),
            healed.begun_after.as_secs_f64(),
            healed.files,
            healed.took.as_secs_f64(),
            healed.files_per_s(),
            felt(1, |felt| felt.delivery.as_secs_f64() * 1e3),
            felt(1, |felt| felt.read.as_secs_f64() * 1e3),
            felt(0, |felt| felt.deliveries_per_s),
            felt(0, |felt| felt.stolen),
            if healed.complete { "" } else { "  (not finished)" },
        );
    }
    let rate = |wanted| results.iter().find(|(system, _)| *system == wanted).map(|(_, healed)| healed.files_per_s());
    if let (Some(ours), Some(theirs)) = (rate(System::Mortar), rate(System::Glusterfs)) {
        let _ = writeln!(text, "mortar:glusterfs {:.1}", ours / theirs);
    }
    text.push_str("quiet, before and after > during the heal\n");
    text
}
