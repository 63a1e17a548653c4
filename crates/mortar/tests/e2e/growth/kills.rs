//! `kill -9` at random moments while a volume grows and shrinks: of a process that moves files, of a brick that files leave
//! or go to, of a whole host. The job completes all the same, and the tree is as it was.
//!
//! `MORTAR_GROWTH_ROUNDS`, `MORTAR_GROWTH_FILES` and `MORTAR_GROWTH_SEED` ask for more, and for other moments.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mortar_testkit::lab::Lab;
use mortar_testkit::{needs, wait};

use super::job::{self, Job, Sides};
use super::tree::Tree;
use super::whole;
use crate::cluster;
use crate::ledger::Ledger;
use crate::stress::Chance;

const PATIENCE: Duration = Duration::from_secs(60);
/// With more files than this, the rebalance runs with the aggressive throttle.
const FILES_TO_WAIT_FOR: usize = 5000;

#[derive(Clone, Copy, Debug)]
enum Victim {
    /// The process that moves a host's share of the files.
    Mover,
    SourceBrick,
    TargetBrick,
    Host,
}

impl Victim {
    const ALL: [Self; 4] = [Self::Mover, Self::SourceBrick, Self::TargetBrick, Self::Host];

    /// Kills a random victim of this kind, and returns a description of it.
    fn dies(self, lab: &Lab, sides: &Sides, chance: &mut Chance) -> Result<String> {
        let one = |names: &[&'static str], chance: &mut Chance| chance.pick(names).context("no host");
        let (name, process) = match self {
            // The host's daemon restarts each of these processes.
            Self::Mover => (one(&sides.sources, chance)?, "rebalance --server"),
            Self::SourceBrick => (one(&sides.sources, chance)?, "brick --volfile"),
            Self::TargetBrick => (one(&sides.targets, chance)?, "brick --volfile"),
            Self::Host => {
                let name = one(&[&sides.sources[..], &sides.targets[..]].concat(), chance)?;
                let host = lab.host(name);
                host.kill_all();
                std::thread::sleep(Duration::from_millis(500 + chance.below(4000) as u64));
                cluster::start_daemon(host)?;
                return Ok(format!("{name} is back"));
            }
        };
        Ok(format!("{} of {process} on {name}", lab.host(name).kill(process)))
    }
}

fn number(name: &str, default: usize) -> usize {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Runs one job and kills a victim at a random moment.
fn round(lab: &Lab, job: &Job, victim: Victim, files: usize, chance: &mut Chance) -> Result<String> {
    job.start(lab)?;
    // About half of the files move, and the status lags, so a later moment could be after the end of the job.
    let moment = chance.below(files / 5) as u64;
    let reached = wait::until(whole(files), || job.progress(lab).is_ok_and(|now| now.files >= moment));
    ensure!(reached, "{moment} files have not moved: {:?}\n{}", job.progress(lab)?, job.reasons(lab)?);
    let when = job.progress(lab)?;
    let died = victim.dies(lab, &job.sides(), chance)?;
    let end = job.completed(lab, whole(files))?;
    ensure!(end.failures == 0, "{end:?}\n{}", job.status(lab)?);
    Ok(format!("{died} after {} files ({}); {} moved, {} skipped", when.files, when.state, end.files, end.skipped))
}

/// Waits until all is healed and all bricks are online, as an admin would before the next risky step.
fn all_is_well(lab: &Lab) -> Result<()> {
    cluster::healed(lab, 2 * PATIENCE)?;
    let (gfs1, mut last) = (lab.host("gfs1"), String::new());
    let served = wait::until(PATIENCE, || {
        last = gfs1.ok("gluster volume status imap0").unwrap_or_else(|error| error.to_string());
        let mut bricks = last.lines().filter(|line| line.starts_with("Brick ")).peekable();
        bricks.peek().is_some() && bricks.all(|line| line.split_whitespace().nth_back(1) == Some("Y"))
    });
    ensure!(served, "not all bricks are online:\n{last}");
    Ok(())
}

fn rounds(count: usize, files: usize, seed: u64) -> Result<()> {
    let lab = cluster::lab(4)?;
    cluster::create_imap0(&lab, cluster::System::Mortar)?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    for host in ["gfs3", "gfs4"] {
        lab.host("gfs1").ok(&format!("gluster peer probe {host}"))?;
    }
    if files > FILES_TO_WAIT_FOR {
        lab.host("gfs1").ok("gluster volume set imap0 cluster.rebal-throttle aggressive")?;
    } else {
        job::work_without_rests(&lab)?;
    }
    let tree = Tree::make(&lab, files)?;
    let ledger = Ledger::start_gently(&lab)?;
    let mut chance = Chance::new(seed);
    for number in 0..count {
        let job = if number % 2 == 0 { Job::Grow } else { Job::Shrink };
        // Use every kind of victim for both growing and shrinking, in a different order for each.
        let victim = Victim::ALL[(number / 2 + usize::from(number % 2 == 1) * 2) % Victim::ALL.len()];
        let what = format!("round {} of {count}, {job:?}, {victim:?} (seed {seed})", number + 1);
        let watch = tree.watch("kolab")?;
        let told = round(&lab, &job, victim, files, &mut chance).with_context(|| what.clone())?;
        let listings = watch.end().with_context(|| what.clone())?;
        println!("{what}: {told}; {}", listings.trim());
        ledger.grows(20, PATIENCE).with_context(|| what.clone())?;
        ledger.held(|| all_is_well(&lab).and_then(|()| tree.check("kolab"))).with_context(|| what.clone())?;
        job.commit(&lab).with_context(|| what.clone())?;
        ledger.held(|| tree.check("kolab")).context(what)?;
    }
    ledger.stopped(PATIENCE)?.kept()
}

#[test]
fn growing_and_shrinking_outlive_any_death() {
    if needs::met("growing_and_shrinking_outlive_any_death", &needs::LAB) {
        let (count, files) = (number("MORTAR_GROWTH_ROUNDS", 2), number("MORTAR_GROWTH_FILES", 300));
        cluster::must(rounds(count, files, number("MORTAR_GROWTH_SEED", 1) as u64));
    }
}
