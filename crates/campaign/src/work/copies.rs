//! Each host overwrites its file, and reads those of all hosts by copying them as cp(1) does. A file is a register.

use std::fs::{self, File};
use std::io;

use anyhow::{Context, Result};

use super::Work;
use super::files::{create_synced, open, page, read_page, registers, value_of, write_synced};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "copies",
    about: "Files that are overwritten while other hosts copy them by copy_file_range(2)",
    share: 0.3,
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
        worker.ledger.record(Call::Write(own.clone(), version), || write_synced(&open(own)?, &page(own, version), 0));
        let name = worker.any_host(chance);
        worker.ledger.record(Call::Read(name.to_owned()), || read_copy(name, &format!("{own}.{version}")));
    });
}

/// The copy stays, so that the bricks are compared in it.
fn read_copy(name: &str, copy: &str) -> Result<Answer> {
    let mut copy = File::create_new(copy).context("create")?;
    // Between two files, this uses copy_file_range(2).
    io::copy(&mut open(name)?, &mut copy).context("copy")?;
    copy.sync_all().context("fsync")?;
    read_page(&copy, name, 0)
}

fn audit(worker: &Worker) -> Result<Answer> {
    let read = |host: &String| Ok((host.clone(), value_of(host, &fs::read(host).context("read")?)));
    worker.job.hosts.iter().map(read).collect::<Result<_>>().map(registers)
}
