//! What a file costs as the volume grows: the same steps with more and more files, each size on a fresh volume.

pub(crate) mod files;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::num::NonZeroUsize;
use std::path::Path;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum as _;
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::wait;

use crate::system::{self, BRICK, PATIENCE, SPOOL, System};
use crate::{rebalance, usage};

const CLIENTS: [&str; 3] = ["kolab", "kolab2", "kolab3"];
const SERVERS: [&str; 4] = ["gfs1", "gfs2", "gfs3", "gfs4"];
/// The most names that [`Step::LookUp`] asks for.
const LOOKED_UP_MAX: usize = 10_000;
/// The files that are made while a server is away.
const MISSED: usize = 1000;
/// The longest wait for the heal of these files.
const HEALED_WITHIN: Duration = Duration::from_secs(600);
/// The interval between two questions about a heal.
const LOOK: Duration = Duration::from_millis(250);
/// The interval between two readings of the memory, which take processor time from the step.
const WEIGHED_EVERY: Duration = Duration::from_secs(2);

/// What to measure.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct GrowthOptions {
    /// The numbers of empty files
    #[arg(long, value_delimiter = ',', default_value = "10000,100000,1000000")]
    sizes: Vec<NonZeroUsize>,
    /// Files in each folder [default: all in one]
    #[arg(long)]
    per_folder: Option<NonZeroUsize>,
    /// Store the files on the bricks directly, which is quicker; `create` then says nothing about the system
    #[arg(long)]
    on_bricks: bool,
    /// Other systems than Mortar skip larger sizes; GlusterFS would take hours for a million files
    #[arg(long, default_value_t = 100_000)]
    others_up_to: usize,
    /// A rebalance is watched for at most so many seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The steps after `create` [default: all but `rebalance`, which changes what `remove` costs]
    #[arg(long, value_delimiter = ',')]
    steps: Vec<Step>,
}

/// The steps, in the order in which they are run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
enum Step {
    /// Until the bricks have all files
    Create,
    /// `ls -f` on a fresh mount
    List,
    /// `ls -l` on a fresh mount
    ListLong,
    /// stat(2) of scattered names on a fresh mount
    LookUp,
    /// `find -size` on a fresh mount
    Find,
    /// `du` on the same mount: the second walk
    Du,
    /// `find -size` on three hosts at the same moment
    ThreeHosts,
    /// `heal full` with nothing to heal
    HealFull,
    /// From the return of a server that has missed 1000 files until nothing is pending
    Outage,
    /// The volume doubles; counted for each file that has moved
    Rebalance,
    /// `rm -rf`
    Remove,
}

impl Step {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    const fn needs_servers(self) -> bool {
        matches!(self, Self::ThreeHosts | Self::HealFull | Self::Outage | Self::Rebalance)
    }
}

/// What a step has cost.
struct Cost {
    micros_a_file: f64,
    /// The most memory that a mount had in use, and the most of any process on a server.
    peaks_kib: [u64; 2],
}

/// Measures and prints.
pub(crate) fn run(options: &GrowthOptions, systems: &[System], mortar: &Path, own: &Path) -> Result<()> {
    let mut costs = BTreeMap::new();
    for files in options.sizes.iter().map(|size| size.get()) {
        for &system in systems.iter().filter(|system| **system == System::Mortar || files <= options.others_up_to) {
            let volume = Volume { lab: start(system, mortar, files)?, system, own, files, options };
            let is_wanted = |step: &&Step| {
                let is_usual = options.steps.is_empty() && **step != Step::Rebalance;
                (is_usual || **step == Step::Create || options.steps.contains(step))
                    && (system.has_bricks() || !step.needs_servers())
            };
            for &step in Step::value_variants().iter().filter(is_wanted) {
                let what = format!("{}, {files} files, {}", system.name(), step.name());
                // Later steps build on this one, but other systems and sizes do not.
                let Ok(cost) = volume.measure(step).inspect_err(|error| eprintln!("{what}: {error:#}")) else { break };
                let [mount, server] = cost.peaks_kib.map(|kib| kib >> 10);
                eprintln!("{what}: {:.1} µs a file; mount {mount} MiB, server {server} MiB", cost.micros_a_file);
                costs.insert((step, system, files), cost);
            }
        }
    }
    print!("{}", table(&costs, &options.sizes));
    Ok(())
}

fn table(costs: &BTreeMap<(Step, System, usize), Cost>, sizes: &[NonZeroUsize]) -> String {
    let mut text = format!("{:<24}", "µs a file");
    text.extend(sizes.iter().map(|size| format!("{size:>10}")));
    let mut rows: Vec<_> = costs.keys().map(|(step, system, _)| (*step, *system)).collect();
    rows.dedup();
    for (step, system) in rows {
        let _ = write!(text, "\n{:<13}{:<11}", step.name(), system.name());
        for size in sizes {
            let cost = costs.get(&(step, system, size.get()));
            let _ = write!(
                text,
                "{:>10}",
                cost.map_or_else(|| "-".to_owned(), |cost| format!("{:.1}", cost.micros_a_file))
            );
        }
    }
    text + "\n"
}

/// A system whose disks have room for `files`, and for their xattrs inside the inodes.
fn start(system: System, mortar: &Path, files: usize) -> Result<Lab> {
    let mut options = system.lab_options(SERVERS.len(), mortar);
    options.hosts.extend(CLIENTS[1..].iter().map(|name| (*name).to_owned()));
    options.disk_bytes += (files as u64) << 14;
    options.inode_bytes = 512;
    let lab = Lab::start(&options)?;
    system.set_up(&lab)?;
    if system.has_bricks() {
        // A new volume admits hosts only for an hour, and a large size takes longer.
        for host in CLIENTS[1..].iter().map(|name| lab.host(name)) {
            system.mount_anew(host)?;
            host.ok(&format!("umount {SPOOL}"))?;
        }
    }
    Ok(lab)
}

/// A system that is up, with one size.
struct Volume<'a> {
    lab: Lab,
    system: System,
    own: &'a Path,
    files: usize,
    options: &'a GrowthOptions,
}

impl Volume<'_> {
    fn measure(&self, step: Step) -> Result<Cost> {
        self.prepare(step)?;
        thread::scope(|scope| {
            let work = scope.spawn(|| self.perform(step));
            let mut peaks_kib = [0; 2];
            let mut is_over = false;
            while !is_over {
                is_over = wait::until(WEIGHED_EVERY, || work.is_finished());
                let now = [self.largest(&CLIENTS, SPOOL), self.largest(&SERVERS, "")];
                peaks_kib = [0, 1].map(|at| peaks_kib[at].max(now[at]));
            }
            let (files, time) = work.join().ok().context("the step has panicked")??;
            Ok(Cost { micros_a_file: time.as_secs_f64() * 1e6 / files as f64, peaks_kib })
        })
    }

    /// The memory of the largest process on these hosts that has `word` in its command line.
    fn largest(&self, hosts: &[&str], word: &str) -> u64 {
        let all = hosts.iter().flat_map(|host| usage::of_processes(self.lab.host(host), |line| line.contains(word)));
        all.map(|usage| usage.kib).max().unwrap_or(0)
    }

    fn prepare(&self, step: Step) -> Result<()> {
        let [kolab, gfs2] = ["kolab", "gfs2"].map(|name| self.lab.host(name));
        match step {
            Step::Create => kolab.ok(&format!("mkdir -p {}/files", self.system.folder())).map(drop),
            Step::List | Step::ListLong | Step::LookUp | Step::Find => self.system.mount_anew(kolab),
            Step::ThreeHosts => CLIENTS.iter().try_for_each(|name| self.system.mount_anew(self.lab.host(name))),
            Step::Outage => {
                gfs2.kill_all();
                self.in_folder(kolab, &format!("touch 0/missed{{1..{MISSED}}} && sync 0"))
            }
            Step::Du | Step::HealFull | Step::Rebalance | Step::Remove => Ok(()),
        }
    }

    /// Returns the number of files that the step has dealt with, and its time.
    fn perform(&self, step: Step) -> Result<(usize, Duration)> {
        let [kolab, gfs1] = ["kolab", "gfs1"].map(|name| self.lab.host(name));
        let (files, per_folder) = (self.files, self.options.per_folder.map_or(self.files, NonZeroUsize::get));
        let own = |work: &str| format!("{} {work} {files} {per_folder}", self.own.display());
        // Each walk must have seen every file: the missed ones do not exist yet.
        let counted = |line: &str| format!("test $({line} | grep -c file) = {files}");
        let find = counted("find . -size -1");
        let begun = Instant::now();
        match step {
            Step::Create if self.options.on_bricks && self.system.has_bricks() => {
                self.in_folder(kolab, &format!("seq 0 {} | xargs mkdir && sync .", (files - 1) / per_folder))?;
                let line = format!("cd {BRICK}/files && {}", own("make-on-brick"));
                self.at_once(&SERVERS[..2], |server| run_to_end(server, &line))?;
            }
            Step::Create => self.in_folder(kolab, &own("make-empty"))?,
            Step::List => self.in_folder(kolab, &counted("ls -f *"))?,
            Step::ListLong => self.in_folder(kolab, &counted("ls -l *"))?,
            Step::LookUp => self.in_folder(kolab, &own("look-up"))?,
            Step::Find => self.in_folder(kolab, &find)?,
            Step::Du => self.in_folder(kolab, &counted("du -a"))?,
            Step::ThreeHosts => self.at_once(&CLIENTS, |client| self.in_folder(client, &find))?,
            Step::HealFull => heal_all(gfs1)?,
            Step::Outage => {
                system::start_daemon(self.lab.host("gfs2"))?;
                await_heal(gfs1)?;
                self.lab.host("gfs2").ok(&format!("ls {BRICK}/files/0/missed{{1..{MISSED}}}"))?;
            }
            Step::Rebalance => {
                let spread = rebalance::spread(&self.lab, Duration::from_secs(self.options.seconds))?;
                rebalance::stop(gfs1, &spread)?;
                return Ok((usize::try_from(spread.files)?, spread.time));
            }
            Step::Remove => self.in_folder(kolab, "rm -rf ./* && sync .")?,
        }
        let time = begun.elapsed();
        if step == Step::ThreeHosts {
            CLIENTS[1..].iter().try_for_each(|name| self.lab.host(name).ok(&format!("umount {SPOOL}")).map(drop))?;
        }
        let count = match step {
            Step::LookUp => files.min(LOOKED_UP_MAX),
            Step::Outage => MISSED,
            _ => files,
        };
        Ok((count, time))
    }

    /// Runs a line in the folder of the files.
    fn in_folder(&self, host: &Host, line: &str) -> Result<()> {
        run_to_end(host, &format!("cd {}/files && export LC_ALL=C && {line}", self.system.folder()))
    }

    fn at_once(&self, hosts: &[&str], work: impl Fn(&Host) -> Result<()> + Sync) -> Result<()> {
        thread::scope(|scope| {
            let threads: Vec<_> = hosts.iter().map(|name| scope.spawn(|| work(self.lab.host(name)))).collect();
            threads.into_iter().try_for_each(|thread| thread.join().ok().context("a host's work has panicked")?)
        })
    }
}

/// Runs a line for as long as it takes.
fn run_to_end(host: &Host, line: &str) -> Result<()> {
    let status = host.command("bash").args(["-c", line]).stdin(Stdio::null()).status()?;
    ensure!(status.success(), "{}# {line}: {status}", host.name());
    Ok(())
}

/// Starts `heal full`, and waits until the crawls have ended.
fn heal_all(server: &Host) -> Result<()> {
    server.ok("gluster volume heal imap0 full")?;
    let crawls = || server.ok("gluster volume heal imap0 statistics");
    ensure!(wait::until(PATIENCE, || crawls().is_ok_and(|text| text.contains("FULL"))), "no full heal has begun");
    while crawls()?.contains("Crawl is in progress\nType of crawl: FULL") {
        thread::sleep(LOOK);
    }
    Ok(())
}

/// Waits until both bricks answer and list nothing.
fn await_heal(server: &Host) -> Result<()> {
    let counts = || server.ok("gluster volume heal imap0 statistics heal-count");
    let is_healed = || counts().is_ok_and(|text| text.matches("Number of entries: 0\n").count() == 2);
    ensure!(wait::until(HEALED_WITHIN, is_healed), "something is still pending after {HEALED_WITHIN:?}");
    Ok(())
}
