//! All hosts append to one log, whose lines are a set.

use std::fs::{self, File};
use std::io::Write as _;

use anyhow::{Context, Result};

use super::Work;
use super::files::{KeptOpen, create_synced};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "log",
    about: "Synced appends to a shared log",
    share: 0.8,
    traits: &[],
    prepare: |_| create_synced(LOG, b""),
    run,
    audit,
};

const LOG: &str = "log";

fn run(worker: &Worker) {
    let mut log = KeptOpen::default();
    let open = || File::options().append(true).open(LOG).context("open");
    worker.repeat(0, 0.06, |number, _| {
        let line = format!("{}-{number}", worker.job.host);
        worker.ledger.record(Call::Add(line.clone()), || log.with(open, |file| append(file, &line)));
    });
}

fn append(mut file: &File, line: &str) -> Result<Answer> {
    file.write_all(format!("{line}\n").as_bytes()).context("write")?;
    file.sync_all().context("fsync")?;
    Ok(Answer::Done)
}

fn audit(_: &Worker) -> Result<Answer> {
    // A power cut may leave zeros in the place of an append that was not synced.
    let text = String::from_utf8_lossy(&fs::read(LOG).context("read")?).replace('\0', "");
    Ok(Answer::Items(text.lines().map(str::to_owned).collect()))
}
