//! Each host replaces its file by rename(2), and reads those of all hosts. A file is a register.

use std::fs;

use anyhow::{Context, Result};

use super::Work;
use super::files::{change_names, create_synced, page, registers, value_of};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "replace",
    about: "Files that are replaced while other hosts read them",
    share: 0.5,
    traits: &[],
    prepare,
    run,
    audit,
};

fn prepare(worker: &Worker) -> Result<()> {
    worker.job.hosts.iter().try_for_each(|host| create_synced(host, &page(host, 0)))
}

fn run(worker: &Worker) {
    let own = &worker.job.host;
    worker.repeat(0, 0.25, |version, chance| {
        worker.ledger.record(Call::Write(own.clone(), version), || {
            let draft = format!("{own}.{version}");
            create_synced(&draft, &page(own, version))?;
            change_names(&["."], || fs::rename(&draft, own).context("rename"))
        });
        let name = worker.any_host(chance);
        worker.ledger.record(Call::Read(name.to_owned()), || read(name));
    });
}

fn read(name: &str) -> Result<Answer> {
    Ok(value_of(name, &fs::read(name).with_context(|| format!("read {name}"))?))
}

fn audit(worker: &Worker) -> Result<Answer> {
    worker.job.hosts.iter().map(|host| Ok((host.clone(), read(host)?))).collect::<Result<_>>().map(registers)
}
