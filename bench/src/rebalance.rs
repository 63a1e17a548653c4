//! How fast a volume that has doubled is spread over its new bricks, and what applications feel meanwhile.
//!
//! Two hosts have a filled volume, and two more join. Speed is measured on an otherwise idle volume, as when an admin
//! rebalances at night. Latencies are measured with a working client, before and during the rebalance.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::{Host, Lab};

use crate::foreground::Latencies;
use crate::system::{self, BRICK, SPOOL, System};

const FILES_PER_FOLDER: usize = 100;
const FILE_BYTES: usize = 8192;
/// Interval between two polls of the rebalance status.
const LOOK: Duration = Duration::from_millis(500);
/// How long applications are watched before the volume grows.
const QUIET: Duration = Duration::from_secs(12);

/// What to measure.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct RebalanceOptions {
    /// Files of 8 KiB on the volume when it doubles
    #[arg(long, default_value_t = 20_000)]
    files: usize,
    /// Files on GlusterFS's volume, which would take an hour for as many; its rate is that of the first minute
    #[arg(long, default_value_t = 3000)]
    glusterfs_files: usize,
    /// A rebalance is watched for at most so many seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Only these parts
    #[arg(long, value_delimiter = ',', default_value = "speed,foreground")]
    parts: Vec<Part>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum Part {
    /// Files moved per second, nobody else being there
    Speed,
    /// Latencies of a client at work, quiet and during a rebalance
    Foreground,
}

/// How far a rebalance got.
pub(crate) struct Spread {
    pub(crate) files: u64,
    pub(crate) time: Duration,
    completed: bool,
}

impl Spread {
    fn files_per_s(&self) -> f64 {
        self.files as f64 / self.time.as_secs_f64()
    }
}

/// Measures and prints.
pub(crate) fn run(options: &RebalanceOptions, systems: &[System], mortar: &Path, own: &Path) -> Result<()> {
    let mut rates = Vec::new();
    for system in [System::Glusterfs, System::Mortar].into_iter().filter(|system| systems.contains(system)) {
        for part in &options.parts {
            let text = match part {
                Part::Speed => {
                    let spread = speed(options, system, mortar, own).with_context(|| system.name())?;
                    rates.push(spread.files_per_s());
                    said(&spread)
                }
                Part::Foreground => felt(options, system, mortar, own).with_context(|| system.name())?,
            };
            println!("{}: {text}", system.name());
        }
    }
    if let [glusterfs, mortar] = rates[..] {
        println!("mortar:glusterfs {:.1}", mortar / glusterfs);
    }
    Ok(())
}

fn said(spread: &Spread) -> String {
    let end = if spread.completed { "completed" } else { "still running" };
    let (files, seconds) = (spread.files, spread.time.as_secs_f64());
    format!("{files} files moved in {seconds:.1} s ({end}): {:.1} files/s", spread.files_per_s())
}

fn speed(options: &RebalanceOptions, system: System, mortar: &Path, own: &Path) -> Result<Spread> {
    let lab = filled(options, system, mortar, own)?;
    let spread = spread(&lab, Duration::from_secs(options.seconds))?;
    lab.host("kolab").run(&format!("umount -l {SPOOL}"))?;
    Ok(spread)
}

/// Runs a rebalance with a working client, and returns a table of the client's latencies before and during it.
fn felt(options: &RebalanceOptions, system: System, mortar: &Path, own: &Path) -> Result<String> {
    let lab = filled(options, system, mortar, own)?;
    let quiet = watch(&lab, own, "quiet")?;
    std::thread::sleep(QUIET);
    let quiet = quiet.end()?;
    let busy = watch(&lab, own, "busy")?;
    let spread = spread(&lab, Duration::from_secs(options.seconds))?;
    let busy = busy.end()?;
    lab.host("kolab").run(&format!("umount -l {SPOOL}"))?;
    let mut text = said(&spread) + " beside a client\n";
    let _ = writeln!(
        text,
        "{:<14}{:>10}{:>12}{:>12}{:>12}{:>12}{:>8}",
        "us", "count", "quiet p50", "busy p50", "quiet p99", "busy p99", "ratio"
    );
    for (operation, before) in &quiet.0 {
        let Some(during) = busy.0.get(operation) else { continue };
        let ratio = during.p99_us as f64 / before.p99_us as f64;
        let _ = writeln!(
            text,
            "{operation:<14}{:>10}{:>12}{:>12}{:>12}{:>12}{ratio:>8.2}",
            during.count, before.p50_us, during.p50_us, before.p99_us, during.p99_us
        );
    }
    Ok(text)
}

/// A client process that works until `end` is called.
struct Watch<'a> {
    lab: &'a Lab,
    name: &'static str,
    process: Child,
}

fn watch<'a>(lab: &'a Lab, own: &Path, name: &'static str) -> Result<Watch<'a>> {
    let dir = lab.dir().display();
    let line = format!("{} foreground {SPOOL}/{name} {dir}/{name}.stop > {dir}/{name}.json", own.display());
    Ok(Watch { lab, name, process: lab.host("kolab").spawn(&line)? })
}

impl Watch<'_> {
    fn end(mut self) -> Result<Latencies> {
        let dir = self.lab.dir();
        std::fs::write(dir.join(format!("{}.stop", self.name)), "")?;
        ensure!(self.process.wait()?.success(), "the client has failed");
        Ok(serde_json::from_str(&std::fs::read_to_string(dir.join(format!("{}.json", self.name)))?)?)
    }
}

/// Starts a lab with a filled volume on two hosts, and two more hosts that have not joined yet.
fn filled(options: &RebalanceOptions, system: System, mortar: &Path, own: &Path) -> Result<Lab> {
    let lab = system.lab(4, mortar)?;
    system::cluster(&lab)?;
    let files = if system == System::Glusterfs { options.glusterfs_files } else { options.files };
    lab.host("kolab").ok(&format!("{} fill {SPOOL}/user {files}", own.display()))?;
    Ok(lab)
}

/// Adds the other two hosts and lets the files spread, for at most `limit`.
pub(crate) fn spread(lab: &Lab, limit: Duration) -> Result<Spread> {
    for host in ["gfs3", "gfs4"] {
        system::join(lab, host)?;
    }
    let gfs1 = lab.host("gfs1");
    gfs1.ok(&format!("gluster --mode=script volume add-brick imap0 gfs3:{BRICK} gfs4:{BRICK}"))?;
    gfs1.ok("gluster --mode=script volume rebalance imap0 start")?;
    let start = Instant::now();
    loop {
        std::thread::sleep(LOOK);
        let document = match gfs1.ok("gluster --xml volume rebalance imap0 status") {
            Ok(document) => document,
            // Real glusterd may not have reached its new peers' processes yet.
            Err(_) if start.elapsed() < system::PATIENCE => continue,
            Err(error) => return Err(error),
        };
        let time = start.elapsed();
        let (files, state) = total(&document).with_context(|| document.clone())?;
        ensure!(state != "failed", "the rebalance has failed:\n{document}");
        let completed = state == "completed";
        if completed || time > limit {
            return Ok(Spread { files, time, completed });
        }
    }
}

/// Ends a rebalance that is still running.
pub(crate) fn stop(server: &Host, spread: &Spread) -> Result<()> {
    if !spread.completed {
        // The command fails if the rebalance has just completed.
        server.run("gluster --mode=script volume rebalance imap0 stop")?;
    }
    Ok(())
}

/// Files moved and the state over all nodes, from the command's XML.
fn total(document: &str) -> Option<(u64, &str)> {
    let (_, total) = document.split_once("<aggregate>")?;
    let leaf = |name: &str| {
        let (_, rest) = total.split_once(&format!("<{name}>"))?;
        rest.split_once('<').map(|(value, _)| value)
    };
    Some((leaf("files")?.parse().ok()?, leaf("statusStr")?))
}

/// Files of 8 KiB below `folder`, as mailboxes have them.
pub(crate) fn fill(folder: &Path, files: usize) -> Result<()> {
    let content = vec![b'm'; FILE_BYTES];
    for number in 0..files {
        let mailbox = folder.join((number / FILES_PER_FOLDER).to_string());
        if number % FILES_PER_FOLDER == 0 {
            std::fs::create_dir_all(&mailbox)?;
        }
        std::fs::write(mailbox.join(format!("{number}.mail")), &content)?;
    }
    Ok(())
}
