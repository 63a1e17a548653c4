//! Starts the workers of a round and collects their ledgers.

use std::fs::{self, File};
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};
use mortar_testkit::{program, wait};

use crate::clock::{Clock, Seconds};
use crate::cluster::{Cluster, MOUNT_POINT};
use crate::judge::registers;
use crate::ledger::{self, Entry};
use crate::plan::Plan;
use crate::work::Work;
use crate::worker::{JOB_VARIABLE, Job, Phase};

pub(crate) struct Crew<'a> {
    cluster: &'a Cluster,
    plan: Plan,
    pub(crate) clock: Clock,
    /// When all good copies of a subvolume may have been without power.
    pub(crate) blackouts: Vec<Range<Seconds>>,
    folder: PathBuf,
    /// Each running worker, and the path of its ledger.
    running: Vec<(Child, PathBuf)>,
    /// Every ledger so far, with the name of its work.
    ledgers: Vec<(&'static str, PathBuf)>,
}

impl<'a> Crew<'a> {
    pub(crate) fn new(cluster: &'a Cluster, plan: &Plan) -> Result<Self> {
        let folder = cluster.records().join(format!("round{}", plan.round));
        fs::create_dir(&folder)?;
        Ok(Self {
            cluster,
            plan: plan.clone(),
            clock: Clock::start(),
            blackouts: Vec::new(),
            folder,
            running: Vec::new(),
            ledgers: Vec::new(),
        })
    }

    /// The round's directory, from the volume's root.
    pub(crate) fn folder_in_volume(&self) -> String {
        format!("/round{}", self.plan.round)
    }

    /// The round's directory on a mount.
    pub(crate) fn directory(&self) -> String {
        format!("{MOUNT_POINT}{}", self.folder_in_volume())
    }

    /// Starts a phase of each work on each of `hosts` that can do it.
    pub(crate) fn start(&mut self, phase: Phase, hosts: &[&str]) -> Result<()> {
        for work in self.plan.works.clone() {
            for host in hosts.iter().filter(|host| self.plan.takes_part(host, work)) {
                let ledger = self.folder.join(format!("{}-{host}-{phase:?}-{}.jsonl", work.name, self.ledgers.len()));
                let errors = File::create(ledger.with_extension("stderr"))?;
                let child = self.command(work, phase, host, ledger.clone())?.stderr(errors).spawn()?;
                self.running.push((child, ledger.clone()));
                self.ledgers.push((work.name, ledger));
            }
        }
        Ok(())
    }

    fn command(&self, work: &Work, phase: Phase, host: &str, ledger: PathBuf) -> Result<Command> {
        let job = Job {
            work: work.name.to_owned(),
            phase,
            host: host.to_owned(),
            hosts: self
                .plan
                .hosts
                .iter()
                .filter(|host| self.plan.takes_part(host, work))
                .map(|host| (*host).to_owned())
                .collect(),
            directory: PathBuf::from(self.directory()).join(work.name),
            ledger,
            stop: self.folder.join("stop"),
            seed: self.plan.seed ^ ((self.ledgers.len() as u64) << 32),
            clock: self.clock,
        };
        // This path also leads to the running program after a build has replaced its file.
        let mut command = self.cluster.host(host).command(&format!("/proc/{}/exe", std::process::id()));
        command.args(&self.cluster.settings.worker_arguments).env(JOB_VARIABLE, serde_json::to_string(&job)?);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        Ok(command)
    }

    /// Waits until each running worker has begun an operation.
    pub(crate) fn await_start(&self) -> Result<()> {
        let all_begun = || self.running.iter().all(|(_, ledger)| ledger.metadata().is_ok_and(|file| file.len() > 0));
        ensure!(wait::until(self.cluster.settings.patience(), all_begun), "a worker does not begin");
        Ok(())
    }

    /// Tells the workers to end after their present operation, and waits for them.
    pub(crate) fn stop(&mut self) -> Result<()> {
        fs::write(self.folder.join("stop"), "")?;
        self.finish()
    }

    /// Waits for the workers. Fails if one hangs or gives up.
    pub(crate) fn finish(&mut self) -> Result<()> {
        let all_ended = || self.running.iter_mut().all(|(child, _)| !matches!(child.try_wait(), Ok(None)));
        wait::until(self.cluster.settings.patience(), all_ended);
        let mut troubles = Vec::new();
        for (mut child, ledger) in self.running.drain(..) {
            let (name, errors) = (ledger.file_stem().unwrap_or_default().display(), ledger.with_extension("stderr"));
            match child.try_wait()? {
                Some(status) if status.success() => fs::remove_file(errors)?,
                Some(status) => troubles.push(format!("{name}: {} ({status})", fs::read_to_string(errors)?.trim())),
                None => troubles.push(format!("{name} does not end")),
            }
            program::abandon(child);
        }
        ensure!(troubles.is_empty(), "{}", troubles.join("; "));
        Ok(())
    }

    /// For each work, the operations of all hosts in the order of their beginning.
    pub(crate) fn histories(&self) -> Result<Vec<(&'static Work, Vec<Entry>)>> {
        let history = |work: &&'static Work| {
            let mut entries = Vec::new();
            for (_, path) in self.ledgers.iter().filter(|(name, _)| *name == work.name) {
                entries.extend(ledger::read(path)?);
            }
            entries.sort_by(|left, right| left.began.total_cmp(&right.began));
            entries.extend(registers::unreported_losses(&entries, &self.blackouts));
            Ok((*work, entries))
        };
        self.plan.works.iter().map(history).collect()
    }
}

impl Drop for Crew<'_> {
    fn drop(&mut self) {
        self.running.drain(..).for_each(|(child, _)| program::abandon(child));
    }
}
