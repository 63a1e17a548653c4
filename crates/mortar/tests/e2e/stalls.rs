//! How long a writer and a reader stand still when something fails and when it returns.
//!
//! Both work every 5 ms: the writer appends and syncs, the reader opens and reads. A fault hits `gfs2`, later it is taken
//! back; the longest single operation in the time after each is what an application felt. Prints a table.
//! `MORTAR_STALLS_ROUNDS` rounds of each fault (1), `MORTAR_STALLS_FAULTS=kill,cut,stop,host` for some of them only;
//! `MORTAR_STALLS_MARGIN_MS` is what the machine may add to the limits in the table: little if it does nothing else, as
//! in `.ci/run`. The ignored test measures GlusterFS.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::{needs, wait};
use rustix::process::Signal;

use crate::cluster::{self, SPOOL, System, Systems};

const PERIOD: Duration = Duration::from_millis(5);
/// Number of files that the reader reads in turn.
const FILES: usize = 20;
/// The margin beside other tests: enough for a busy machine, and still far below GlusterFS's 42 s.
const BUSY_MARGIN: Duration = Duration::from_secs(15);
/// How long an operation may hang before it counts as lost; for GlusterFS its ping timeout and what follows it.
const HANG: Duration = Duration::from_secs(60);
const THEIR_HANG: Duration = Duration::from_secs(100);
/// How long each fault lasts, and how long its return is watched: connections are back after a few hundred milliseconds,
/// a host's processes after a second or two, and then heal runs.
const FAULT: Duration = Duration::from_secs(3);
const RETURN: Duration = Duration::from_secs(5);
/// Timeout for the heal after a round. GlusterFS can take longer after a SIGSTOP; the next round then gets a new
/// cluster.
const HEALED: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillBrick,
    CutLink,
    StopBrick,
    KillHost,
}

impl Fault {
    const ALL: [Self; 4] = [Self::KillBrick, Self::CutLink, Self::StopBrick, Self::KillHost];

    /// Those that `MORTAR_STALLS_FAULTS` names.
    fn wanted() -> Vec<Self> {
        let wanted = std::env::var("MORTAR_STALLS_FAULTS").ok();
        let is_wanted =
            |fault: &Self| wanted.as_ref().is_none_or(|list| list.split(',').any(|name| name == fault.name()));
        Self::ALL.into_iter().filter(is_wanted).collect()
    }

    const fn name(self) -> &'static str {
        match self {
            Self::KillBrick => "kill",
            Self::CutLink => "cut",
            Self::StopBrick => "stop",
            Self::KillHost => "host",
        }
    }

    const fn words(self) -> &'static str {
        match self {
            Self::KillBrick => "kill -9 of a brick",
            Self::CutLink => "link of a host cut",
            Self::StopBrick => "SIGSTOP of a brick",
            Self::KillHost => "host killed",
        }
    }

    /// The longest stall that is allowed when the fault happens.
    const fn limit(self) -> Duration {
        match self {
            Self::KillBrick => Duration::from_millis(100),
            Self::CutLink | Self::StopBrick | Self::KillHost => Duration::from_millis(1500),
        }
    }

    fn happen(self, host: &Host) -> Result<()> {
        match self {
            Self::KillBrick => signal_brick(host, Signal::KILL),
            Self::CutLink => host.link(false),
            Self::StopBrick => signal_brick(host, Signal::STOP),
            Self::KillHost => {
                // Cut the link first, or the kernel would close the connections and the peers would notice immediately.
                host.link(false)?;
                host.kill_all();
                Ok(())
            }
        }
    }

    fn be_taken_back(self, host: &Host, system: System) -> Result<()> {
        match self {
            Self::KillBrick if system == System::Mortar => Ok(()),
            Self::KillBrick => host.ok("gluster volume start imap0 force").map(drop),
            Self::CutLink => host.link(true),
            Self::StopBrick => signal_brick(host, Signal::CONT),
            Self::KillHost => {
                host.link(true)?;
                cluster::start_daemon(host)
            }
        }
    }
}

const RETURN_LIMIT: Duration = Duration::from_millis(100);

pub(crate) fn signal_brick(host: &Host, signal: Signal) -> Result<()> {
    let is_brick = |words: &str| {
        let mut words = words.split_whitespace();
        words.next().is_some_and(|program| program.ends_with("glusterfsd")) || words.next() == Some("brick")
    };
    let bricks: Vec<u32> =
        host.processes().into_iter().filter(|(_, words)| is_brick(words)).map(|(pid, _)| pid).collect();
    ensure!(bricks.len() == 1, "{}: bricks {bricks:?} of {:?}", host.name(), host.processes());
    let pid = i32::try_from(bricks[0]).ok().and_then(rustix::process::Pid::from_raw).context("a pid")?;
    Ok(rustix::process::kill_process(pid, signal)?)
}

/// The longest operation of one worker since the last `take`.
#[derive(Default)]
struct Longest {
    micros: AtomicU64,
    /// When the current operation began, in microseconds since the start; 0 if none is running.
    began: AtomicU64,
}

impl Longest {
    fn measure<T>(&self, start: Instant, operation: impl FnOnce() -> T) -> T {
        let since_start = || u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX);
        let began = since_start().max(1);
        self.began.store(began, Ordering::SeqCst);
        let result = operation();
        self.began.store(0, Ordering::SeqCst);
        self.micros.fetch_max(since_start() - began, Ordering::SeqCst);
        result
    }

    fn take(&self) -> Duration {
        Duration::from_micros(self.micros.swap(0, Ordering::SeqCst))
    }

    fn is_stuck(&self, start: Instant) -> bool {
        let began = self.began.load(Ordering::SeqCst);
        began != 0 && start.elapsed() > Duration::from_micros(began) + 4 * PERIOD
    }
}

struct Load {
    start: Instant,
    stop: Arc<AtomicBool>,
    writer: Arc<Longest>,
    reader: Arc<Longest>,
    threads: Vec<JoinHandle<Result<()>>>,
}

impl Load {
    fn begin(directory: PathBuf) -> Result<Self> {
        fs::create_dir_all(&directory)?;
        for number in 0..FILES {
            fs::write(directory.join(format!("read-{number}")), vec![b'x'; 8192])?;
        }
        let (stop, writer, reader) = (Arc::new(AtomicBool::new(false)), Arc::default(), Arc::default());
        let start = Instant::now();
        let mut load = Self { start, stop, writer, reader, threads: Vec::new() };
        let file = OpenOptions::new().create(true).append(true).open(directory.join("written"))?;
        load.every_period(Arc::clone(&load.writer), move |_| append(&file));
        load.every_period(Arc::clone(&load.reader), move |round| read(&directory, round));
        Ok(load)
    }

    fn every_period(&mut self, longest: Arc<Longest>, operation: impl Fn(usize) -> Result<()> + Send + 'static) {
        let (stop, start) = (Arc::clone(&self.stop), self.start);
        self.threads.push(std::thread::spawn(move || {
            for round in 0.. {
                if stop.load(Ordering::SeqCst) {
                    break;
                }
                longest.measure(start, || operation(round))?;
                std::thread::sleep(PERIOD);
            }
            Ok(())
        }));
    }

    /// Waits for `window`, then until no operation hangs, and returns the longest operations of the writer and the
    /// reader.
    fn watch(&self, window: Duration, at_most: Duration) -> Result<Felt> {
        std::thread::sleep(window);
        let going = wait::until(at_most, || ![&self.writer, &self.reader].iter().any(|one| one.is_stuck(self.start)));
        ensure!(going, "an operation hangs");
        Ok((self.writer.take(), self.reader.take()))
    }

    /// Fails with the reason when one of the workers has ended.
    fn going_on(self) -> Result<Self> {
        if self.threads.iter().any(JoinHandle::is_finished) {
            self.end()?;
            bail!("a worker has ended");
        }
        Ok(self)
    }

    fn forget(&self) {
        self.writer.take();
        self.reader.take();
    }

    fn end(self) -> Result<()> {
        self.stop.store(true, Ordering::SeqCst);
        for thread in self.threads {
            thread.join().map_err(|_| anyhow::anyhow!("a worker panicked"))??;
        }
        Ok(())
    }
}

fn append(mut file: &File) -> Result<()> {
    file.write_all(&[b'w'; 512]).context("append")?;
    file.sync_data().context("sync")
}

fn read(directory: &Path, round: usize) -> Result<()> {
    let found = fs::read(directory.join(format!("read-{}", round % FILES))).context("read")?;
    ensure!(found.len() == 8192, "{} bytes read", found.len());
    Ok(())
}

/// The longest operation of the writer and of the reader.
type Felt = (Duration, Duration);

#[derive(Default)]
struct Row {
    fault: Felt,
    back: Felt,
    /// Rounds after which heal did not end in [`HEALED`].
    unhealed: usize,
}

impl Row {
    fn take_longer(&mut self, fault: Felt, back: Felt) {
        self.fault = (self.fault.0.max(fault.0), self.fault.1.max(fault.1));
        self.back = (self.back.0.max(back.0), self.back.1.max(back.1));
    }
}

fn cluster_of(systems: Systems) -> Result<Lab> {
    let lab = cluster::imap0_of(systems)?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    Ok(lab)
}

fn measure(systems: Systems, rounds: usize) -> Result<Vec<(Fault, Row)>> {
    let mut lab = cluster_of(systems)?;
    let mut rows = Vec::new();
    for fault in Fault::wanted() {
        let mut row = Row::default();
        for number in 0..rounds {
            let felt = round(&lab, systems.servers, fault, number);
            let (felt, back) =
                felt.with_context(|| fault.words()).map_err(|error| error.context(cluster::logs(lab.host("kolab"))))?;
            row.take_longer(felt, back);
            match cluster::healed(&lab, HEALED) {
                Ok(()) => {}
                Err(_) if systems.servers == System::Glusterfs => {
                    row.unhealed += 1;
                    drop(lab);
                    lab = cluster_of(systems)?;
                }
                Err(error) => return Err(error.context(fault.words())),
            }
        }
        rows.push((fault, row));
    }
    Ok(rows)
}

/// The longest operations (of the writer and of the reader) when the fault happens, and when it is taken back.
fn round(lab: &Lab, system: System, fault: Fault, number: usize) -> Result<(Felt, Felt)> {
    let (host, at_most) = (lab.host("gfs2"), if system == System::Mortar { HANG } else { THEIR_HANG });
    let folder = format!("stalls-{}-{number}", fault.name());
    let load = Load::begin(cluster::seen_from_outside(lab, "kolab", SPOOL).join(folder))?;
    std::thread::sleep(Duration::from_secs(1));
    load.forget();
    fault.happen(host)?;
    let felt = load.watch(FAULT, at_most)?;
    let load = load.going_on()?;
    fault.be_taken_back(host, system)?;
    let back = load.watch(RETURN, at_most).context("when it was taken back")?;
    load.end()?;
    Ok((felt, back))
}

fn print(name: &str, rounds: usize, rows: &[(Fault, Row)]) {
    println!("longest stall of a writer / a reader, ms, {rounds} rounds, {name}");
    println!("{:<22} {:>17} {:>17}", "", "when it happens", "when it is back");
    let cell = |(writer, reader): Felt| format!("{} / {}", writer.as_millis(), reader.as_millis());
    for (fault, row) in rows {
        let unhealed = match row.unhealed {
            0 => String::new(),
            count => format!("  not healed after {HEALED:?} in {count} rounds"),
        };
        println!("{:<22} {:>17} {:>17}{unhealed}", fault.words(), cell(row.fault), cell(row.back));
    }
}

fn stalls(systems: Systems) -> Result<()> {
    let rounds = std::env::var("MORTAR_STALLS_ROUNDS").ok().and_then(|rounds| rounds.parse().ok()).unwrap_or(1);
    let margin = std::env::var("MORTAR_STALLS_MARGIN_MS").ok().and_then(|margin| margin.parse().ok());
    let margin = margin.map_or(BUSY_MARGIN, Duration::from_millis);
    let rows = measure(systems, rounds)?;
    print(if systems.servers == System::Mortar { "Mortar" } else { "GlusterFS" }, rounds, &rows);
    if systems != Systems::OURS {
        return Ok(());
    }
    for (fault, row) in rows {
        for (what, (writer, reader), limit) in
            [("happens", row.fault, fault.limit()), ("is taken back", row.back, RETURN_LIMIT)]
        {
            let limit = limit + margin;
            let longest = writer.max(reader);
            ensure!(longest <= limit, "{}: {longest:?} when it {what}, at most {limit:?}", fault.words());
        }
    }
    Ok(())
}

#[test]
fn a_failure_is_a_hiccup() {
    if needs::met("a_failure_is_a_hiccup", &needs::LAB) {
        cluster::must(stalls(Systems::OURS));
    }
}

#[test]
#[ignore = "GlusterFS itself, which proves the scenario: cargo test -p mortar --test e2e -- --ignored"]
fn a_failure_is_no_hiccup_on_glusterfs() {
    if needs::met("a_failure_is_no_hiccup_on_glusterfs", &cluster::with_glusterfs(&needs::LAB)) {
        cluster::must(stalls(Systems::GLUSTERFS));
    }
}
