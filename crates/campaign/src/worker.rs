//! The process that does one kind of work on one host.
//!
//! Workers are processes because fcntl locks belong to a process, and because a mount that hangs must not hold the
//! campaign itself.

use std::path::PathBuf;

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use crate::clock::{self, Clock, Seconds};
use crate::ledger::{Call, Ledger};
use crate::work::WORKS;

/// The environment variable that holds a worker's [`Job`].
pub(crate) const JOB_VARIABLE: &str = "MORTAR_CAMPAIGN_JOB";

/// How long a host works at most. Movers yield to applications, so a job may not end while they work.
const WORK_LIMIT: Seconds = 90.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Prepare,
    Run,
    Audit,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) work: String,
    pub(crate) phase: Phase,
    pub(crate) host: String,
    /// All hosts that do this work.
    pub(crate) hosts: Vec<String>,
    /// The work's directory in the volume.
    pub(crate) directory: PathBuf,
    pub(crate) ledger: PathBuf,
    /// The work ends when this file exists.
    pub(crate) stop: PathBuf,
    pub(crate) seed: u64,
    pub(crate) clock: Clock,
}

pub(crate) struct Worker {
    pub(crate) job: Job,
    pub(crate) ledger: Ledger,
    age: Clock,
}

impl Worker {
    pub(crate) fn must_stop(&self) -> bool {
        self.job.stop.exists() || self.age.now() > WORK_LIMIT
    }

    /// Calls `step` with 1, 2, 3 and so on until the work must stop, with a mean pause of `pause`. Each `lane` draws
    /// its own numbers.
    pub(crate) fn repeat(&self, lane: u64, pause: Seconds, mut step: impl FnMut(u64, &mut StdRng)) {
        let mut chance = StdRng::seed_from_u64(self.job.seed ^ lane);
        for number in (1..).take_while(|_| !self.must_stop()) {
            step(number, &mut chance);
            clock::sleep(chance.random_range(0.0..2.0 * pause));
        }
    }

    /// Runs `count` threads, and waits for them.
    pub(crate) fn lanes(&self, count: u64, run: impl Fn(u64) + Sync) {
        std::thread::scope(|scope| {
            for lane in 0..count {
                let run = &run;
                scope.spawn(move || run(lane));
            }
        });
    }

    pub(crate) fn any_host(&self, chance: &mut StdRng) -> &str {
        &self.job.hosts[chance.random_range(0..self.job.hosts.len())]
    }
}

/// If a campaign has started this process as a worker, does the job and exits. A program calls this before
/// [`crate::run`], which starts the same program again for each worker.
pub fn work_if_asked() {
    let Ok(job) = std::env::var(JOB_VARIABLE) else { return };
    let outcome = perform(&job).inspect_err(|error| eprintln!("{error:#}"));
    std::process::exit(outcome.is_err().into());
}

fn perform(job: &str) -> Result<()> {
    let job: Job = serde_json::from_str(job)?;
    let work = WORKS.iter().find(|work| work.name == job.work).context("no such work")?;
    let worker = Worker { ledger: Ledger::create(&job.ledger, &job.host, job.clock)?, job, age: Clock::start() };
    // Every user may change the files, so that the work goes on when users are squashed.
    rustix::process::umask(rustix::fs::Mode::empty());
    if worker.job.phase == Phase::Prepare {
        std::fs::create_dir_all(&worker.job.directory).context("make the work's directory")?;
    }
    // With relative paths, a worker whose mount is killed gets errors, and never sees the empty mount point.
    std::env::set_current_dir(&worker.job.directory).context("enter the work's directory")?;
    match worker.job.phase {
        Phase::Prepare => {
            // The volume's root may still have to report what a power cut of an earlier round has taken.
            drop(std::fs::File::open("../..")?.sync_all());
            (work.prepare)(&worker)?;
            for directory in [".", "..", "../.."] {
                std::fs::File::open(directory)?.sync_all()?;
            }
        }
        Phase::Run => (work.run)(&worker),
        Phase::Audit => _ = worker.ledger.record(Call::Audit, || (work.audit)(&worker)),
    }
    Ok(())
}
