//! Directories that a host opens at the start and uses once, later, through the descriptor. As for a working directory,
//! nothing looks up their names, so whatever a lookup would repair after an event is still undone.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;

use anyhow::{Context, Result};

use super::Work;
use super::files::{change_names, create_synced, page, registers, value_of};
use crate::clock::Seconds;
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "idle-dirs",
    about: "New files in directories that have been open and idle since before the events",
    share: 0.3,
    traits: &[],
    prepare,
    run,
    audit,
};

/// With [`PAUSE`], enough to last through both events.
const DIRECTORIES: u64 = 24;
const PAUSE: Seconds = 0.8;

fn path(number: u64) -> String {
    format!("{number}/idle")
}

fn prepare(_: &Worker) -> Result<()> {
    for number in 1..=DIRECTORIES {
        fs::create_dir_all(path(number))?;
        File::open(number.to_string())?.sync_all()?;
    }
    Ok(())
}

fn run(worker: &Worker) {
    let mut opened: Vec<_> = (1..=DIRECTORIES).map(|number| (number, File::open(path(number)))).collect();
    // Each host begins elsewhere, or the first one would repair a directory for the others.
    let place = worker.job.hosts.iter().position(|host| *host == worker.job.host).unwrap_or(0);
    opened.rotate_left(place * DIRECTORIES as usize / worker.job.hosts.len());
    worker.repeat(0, PAUSE, |_, _| {
        let Some((number, directory)) = opened.pop() else { return };
        let key = format!("{}-{number}", worker.job.host);
        worker.ledger.record(Call::Write(key.clone(), 1), || fill(&directory.context("open")?, &key));
    });
}

/// Makes a subdirectory with a file. The file gets its name when it is whole.
fn fill(directory: &File, key: &str) -> Result<Answer> {
    let here = format!("/proc/self/fd/{}", directory.as_raw_fd());
    let (draft, below) = (format!("{here}/{key}.draft"), format!("{here}/{key}"));
    create_synced(&draft, &page(key, 1))?;
    change_names(&[&here], || fs::create_dir(&below).context("mkdir"))?;
    change_names(&[&below, &here], || fs::rename(&draft, format!("{below}/file")).context("rename"))
}

fn audit(worker: &Worker) -> Result<Answer> {
    let mut reads = Vec::new();
    for (host, number) in worker.job.hosts.iter().flat_map(|host| (1..=DIRECTORIES).map(move |number| (host, number))) {
        let key = format!("{host}-{number}");
        match fs::read(format!("{}/{key}/file", path(number))) {
            Ok(bytes) => reads.push((key.clone(), value_of(&key, &bytes))),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("read {key}")),
        }
    }
    Ok(registers(reads))
}
