//! A pool with many volumes and many mounts: what they cost while idle, and how soon a change reaches every mount.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::{Host, Lab};

use crate::report::median;
use crate::system::{self, SPOOL, System};
use crate::usage::{self, Usage};

const MOUNTS: &str = "/run/mounts";
/// How long idle processes are watched.
const WATCHED: Duration = Duration::from_secs(20);
/// The time for processes to finish their start.
const SETTLE: Duration = Duration::from_secs(5);
const APPENDS: usize = 15;
/// How long a mount may take to see a change.
const SPREAD_MAX: Duration = Duration::from_secs(60);

/// What to measure.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ManyOptions {
    /// Volumes of two replicas
    #[arg(long, default_value_t = 30)]
    volumes: u32,
    /// Mounts, all of the first volume, so that each change concerns them all
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    mounts: u32,
}

/// Measures and prints.
pub(crate) fn run(options: &ManyOptions, systems: &[System], mortar: &Path, own: &Path) -> Result<()> {
    for system in systems.iter().filter(|system| system.has_bricks()) {
        println!("{}", system.name());
        measure(options, &system.lab(4, mortar)?, own).with_context(|| system.name())?;
    }
    Ok(())
}

fn measure(options: &ManyOptions, lab: &Lab, own: &Path) -> Result<()> {
    let [gfs1, kolab] = ["gfs1", "kolab"].map(|name| lab.host(name));
    system::cluster(lab)?;
    kolab.ok(&format!("umount {SPOOL}"))?;
    for host in ["gfs3", "gfs4"] {
        system::join(lab, host)?;
    }
    for number in 1..options.volumes {
        let bricks = format!("gfs1:/srv/gfs/v{number} gfs2:/srv/gfs/v{number}");
        gfs1.ok(&format!("gluster --mode=script volume create v{number} replica 2 {bricks}"))?;
        gfs1.ok(&format!("gluster volume start v{number}"))?;
    }
    println!("  {} volumes, no mount", options.volumes);
    show_idle(gfs1, kolab);
    for number in 0..options.mounts {
        kolab.ok(&format!("mkdir -p {MOUNTS}/{number} && mount -t glusterfs gfs1:/imap0 {MOUNTS}/{number}"))?;
    }
    kolab.ok(&format!("ls {MOUNTS}/*"))?;
    println!("  {} mounts", options.mounts);
    show_idle(gfs1, kolab);
    print!("{}", kolab.ok(&format!("{} spread-appends {}", own.display(), options.mounts))?);
    println!("  new bricks are known to every mount {:.2} s after the command began", grow(gfs1, kolab)?.as_secs_f64());
    kolab.run(&format!("umount -l {MOUNTS}/*")).map(drop)
}

/// Prints the memory and the share of a processor that each kind of process uses while nothing is done.
fn show_idle(server: &Host, client: &Host) {
    let is_daemon = |line: &str| line.split(' ').next().is_some_and(|program| program.ends_with("glusterd"));
    let is_mounted_brick = |line: &str| line.contains("brick") && line.contains("imap0") && !line.contains("shd");
    let read = || {
        [
            ("the daemon", usage::of_processes(server, is_daemon)),
            ("the first volume's brick", usage::of_processes(server, is_mounted_brick)),
            ("the whole server", usage::of_processes(server, |_| true)),
            ("all mounts", usage::of_processes(client, |line| line.contains(MOUNTS))),
        ]
    };
    thread::sleep(SETTLE);
    let before = read();
    thread::sleep(WATCHED);
    for ((name, before), (_, after)) in before.into_iter().zip(read()) {
        let (processes, before, after) = (after.len(), Usage::sum(before), Usage::sum(after));
        let percent = after.busy.saturating_sub(before.busy).as_secs_f64() * 100.0 / WATCHED.as_secs_f64();
        let mib = after.kib as f64 / 1024.0;
        println!("    {name:<26}{processes:>3} processes {mib:>8.1} MiB {percent:>6.2} % of a processor");
    }
}

/// Adds two bricks, and returns the time until `df` shows them on every mount.
fn grow(server: &Host, client: &Host) -> Result<Duration> {
    let sizes = || client.ok(&format!("stat -f -c %b {MOUNTS}/*"));
    let (before, begun) = (sizes()?, Instant::now());
    server.ok("gluster --mode=script volume add-brick imap0 gfs3:/srv/gfs/brick gfs4:/srv/gfs/brick")?;
    while sizes()?.lines().zip(before.lines()).any(|(now, before)| now == before) {
        ensure!(begun.elapsed() < SPREAD_MAX, "a mount does not learn of the new bricks");
    }
    Ok(begun.elapsed())
}

/// Appends to a file that every mount has just read, and prints how long that takes and when the last mount shows it.
pub(crate) fn spread_appends(mounts: usize) -> Result<()> {
    let paths: Vec<PathBuf> = (0..mounts).map(|number| format!("{MOUNTS}/{number}/file").into()).collect();
    let first = paths.first().context("there is no mount")?;
    fs::write(first, "")?;
    let (mut written, mut seen) = (Vec::new(), Vec::new());
    for size in 1..=APPENDS as u64 {
        paths.iter().try_for_each(|path| fs::read(path).map(drop))?;
        let begun = Instant::now();
        OpenOptions::new().append(true).open(first)?.write_all(b"x")?;
        written.push(begun.elapsed().as_secs_f64() * 1e3);
        for path in &paths {
            while fs::metadata(path)?.len() != size {
                ensure!(begun.elapsed() < SPREAD_MAX, "{} keeps its old size", path.display());
                thread::sleep(Duration::from_millis(1));
            }
        }
        seen.push(begun.elapsed().as_secs_f64() * 1e3);
    }
    let [written, seen] = [written, seen].map(|times| median(times).unwrap_or(f64::NAN));
    println!("  an append takes {written:.1} ms; stat(2) on one mount after the other has shown it after {seen:.1} ms");
    Ok(())
}
