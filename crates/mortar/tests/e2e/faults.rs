//! Round after round of real faults under load: nothing that was promised is lost, and after each all is healed.
//!
//! `MORTAR_FAULT_ROUNDS` sets the number of rounds (a few by default, 500 for the full proof), `MORTAR_FAULT_SEED` the
//! seed. With `MORTAR_FAULT_POWER=1` hosts also lose power, and with it all data that was not synced.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;
use rustix::process::Signal;

use crate::cluster::{self, SPOOL};
use crate::script::Script;
use crate::stress::Chance;

const ROUNDS: usize = 8;
/// Timeout for a heal, for a process to restart, and for an operation on a mount without any brick.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    KillBrick,
    KillHeald,
    CutLink,
    StopBrick,
    PowerCut,
    PowerCutOfAll,
}

impl Fault {
    /// The faults without a power cut come first.
    const ALL: [Self; 6] =
        [Self::KillBrick, Self::KillHeald, Self::CutLink, Self::StopBrick, Self::PowerCut, Self::PowerCutOfAll];
    const WITHOUT_POWER_CUTS: usize = 4;

    /// Applies the fault to `host` and, unless it is a kill, undoes it after `span`.
    fn pass_over(self, lab: &Lab, host: &Host, span: Duration) -> Result<()> {
        match self {
            Self::KillBrick => signal(host, "brick", Signal::KILL)?,
            Self::KillHeald => signal(host, "heald", Signal::KILL)?,
            Self::CutLink => {
                host.link(false)?;
                std::thread::sleep(span);
                host.link(true)?;
            }
            Self::StopBrick => {
                signal(host, "brick", Signal::STOP)?;
                std::thread::sleep(span);
                signal(host, "brick", Signal::CONT)?;
            }
            Self::PowerCut => {
                host.cut_power()?;
                std::thread::sleep(span);
                host.restore_power()?;
                cluster::start_daemon(host)?;
            }
            Self::PowerCutOfAll => {
                let servers = ["gfs1", "gfs2"].map(|name| lab.host(name));
                // Cut both links first, so that the client loses both servers together. Otherwise, what the last
                // replica acknowledged alone, without a quorum, would be hidden while only the other one is back.
                for server in servers {
                    server.link(false)?;
                }
                for server in servers {
                    server.cut_power()?;
                }
                std::thread::sleep(span);
                for server in servers {
                    server.restore_power()?;
                    cluster::start_daemon(server)?;
                }
            }
        }
        Ok(())
    }
}

/// Sends `signal` to the host's process with that role.
fn signal(host: &Host, role: &str, signal: Signal) -> Result<()> {
    let mut found = Vec::new();
    // A process that was killed in the previous round may not have been restarted yet.
    let there = wait::until(PATIENCE, || {
        let of_role = |words: &str| words.split_whitespace().nth(1) == Some(role);
        found = host.processes().into_iter().filter(|(_, words)| of_role(words)).map(|(pid, _)| pid).collect();
        found.len() == 1
    });
    ensure!(there, "{}: {role} is {found:?} of {:?}", host.name(), host.processes());
    let pid = i32::try_from(found[0]).ok().and_then(rustix::process::Pid::from_raw).context("a pid")?;
    Ok(rustix::process::kill_process(pid, signal)?)
}

/// The load and its ledger (`faults.py`).
struct Load {
    script: Script,
    orders: PathBuf,
}

impl Load {
    fn start(lab: &Lab) -> Result<Self> {
        let orders = lab.dir().join("fault-orders");
        fs::write(&orders, "")?;
        let bricks = ["gfs1", "gfs2"].map(|host| cluster::brick_path(lab, host).display().to_string());
        let args = format!("{SPOOL} {} {}", orders.display(), bricks.join(" "));
        let script = Script::start(lab, "kolab", "faults", include_str!("faults.py"), &args)?;
        let mut load = Self { script, orders };
        load.said("ready\n")?;
        Ok(load)
    }

    /// Gives an order and waits until it is done.
    fn order(&mut self, order: &str) -> Result<()> {
        let line = format!("{order}\n");
        // Renamed into place, so that the script never reads a partial order.
        let new = self.orders.with_extension("new");
        fs::write(&new, &line)?;
        fs::rename(&new, &self.orders)?;
        self.said(&line)
    }

    /// Waits until the script's output ends with `line`.
    fn said(&mut self, line: &str) -> Result<()> {
        let end = Instant::now() + PATIENCE;
        while !self.script.output().ends_with(line) {
            ensure!(self.script.runs(), "{line}{}", self.script.output());
            ensure!(Instant::now() < end, "not after {PATIENCE:?}: {line}{}", self.script.output());
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }
}

fn rounds(count: usize, seed: u64) -> Result<()> {
    let lab = cluster::imap0()?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    let mut load = Load::start(&lab)?;
    let mut chance = Chance::new(seed);
    let kinds = if number("MORTAR_FAULT_POWER", 0) == 1 { Fault::ALL.len() } else { Fault::WITHOUT_POWER_CUTS };
    for number in 1..=count {
        let fault = Fault::ALL[chance.below(kinds)];
        let host = lab.host(["gfs1", "gfs2"][chance.below(2)]);
        let span = Duration::from_millis([50, 400, 1300][chance.below(3)]);
        let what = format!("round {number} (seed {seed}): {fault:?} on {} for {span:?}", host.name());
        let check = if fault == Fault::PowerCutOfAll { "check-power" } else { "check" };
        let began = Instant::now();
        // Vary the point in the load at which the fault hits.
        std::thread::sleep(Duration::from_millis(chance.below(300) as u64));
        let logs = || [lab.host("gfs1"), lab.host("gfs2"), lab.host("kolab")].map(cluster::logs).join("\n");
        fault
            .pass_over(&lab, host, span)
            // The mount reports what a brick may have lost before it uses that brick again. Until then there may be
            // nothing to heal yet.
            .and_then(|()| cluster::both_bricks_written(&lab))
            .and_then(|()| load.order(&format!("hold {number}")))
            .and_then(|()| cluster::healed(&lab, PATIENCE))
            .and_then(|()| load.order(&format!("{check} {number}")))
            .with_context(|| what.clone())
            .map_err(|error| error.context(logs()))?;
        println!("{what}: {:.1} s", began.elapsed().as_secs_f64());
    }
    println!("{}", load.script.output().lines().last().unwrap_or_default());
    Ok(())
}

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

#[test]
fn faults_one_after_another_lose_nothing() {
    if needs::met("faults_one_after_another_lose_nothing", &needs::LAB) {
        let count = usize::try_from(number("MORTAR_FAULT_ROUNDS", ROUNDS as u64)).expect("a count");
        cluster::must(rounds(count, number("MORTAR_FAULT_SEED", 1)));
    }
}

/// Both names are one file. A ledger that took them for two would blame a later round for what is appended to the other.
#[test]
fn the_ledger_reports_a_failed_rename_that_left_both_names() {
    const CHECK: &str = r#"
def link_and_fail(old, new):
    os.link(old, new)
    raise OSError(errno.EIO, "no answer")

folder = Folder("folder")
folder.step()
os.rename = link_and_fail
folder.chance.random = lambda: 0.7  # A rename.
folder.step()
print(*folder.check(lost_power=True), sep="\n")
"#;
    if !needs::met("the_ledger_reports_a_failed_rename_that_left_both_names", &[Need::Program("python3", "python3")]) {
        return;
    }
    let (ledger, _load) = include_str!("faults.py").split_once("threading.excepthook").unwrap();
    let spool = tempfile::tempdir().unwrap();
    let program = format!("{ledger}{CHECK}");
    let output = Command::new("python3").args(["-c", &program]).arg(spool.path()).arg("no-orders").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let said = String::from_utf8_lossy(&output.stdout);
    assert_eq!(said.lines().next(), Some("folder: a failed rename left both of ['r2', 'm1']"));
}
