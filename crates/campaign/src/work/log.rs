//! All hosts append to one log, whose lines are a set. If each host repeats one line, their numbers are registers.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context, Result};

use super::Work;
use super::files::{KeptOpen, change_names, create_synced};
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

pub(super) const EQUAL_LINES: Work = Work {
    name: "equal-lines",
    about: "A shared log to which each host appends the same line again and again",
    share: 0.3,
    run: run_equal,
    audit: audit_equal,
    ..WORK
};

pub(super) const NEW_LOGS: Work = Work {
    name: "new-logs",
    about: "Synced appends to a log that gets a new name twice a second, and that the first host creates",
    share: 0.4,
    prepare: |_| Ok(()),
    run: run_new,
    audit: audit_new,
    ..WORK
};

const LOG: &str = "log";

fn run(worker: &Worker) {
    let mut log = KeptOpen::default();
    worker.repeat(0, 0.06, |number, _| {
        let line = format!("{}-{number}", worker.job.host);
        worker.ledger.record(Call::Add(line.clone()), || log.with(open, |file| append(file, &line)));
    });
}

fn run_equal(worker: &Worker) {
    let (host, mut log, mut knows_count) = (&worker.job.host, KeptOpen::default(), true);
    worker.repeat(0, 0.06, |count, _| {
        if knows_count {
            let appended = || log.with(open, |file| append(file, host)).inspect_err(|_| knows_count = false);
            worker.ledger.record(Call::Write(host.clone(), count), appended);
        }
    });
}

fn run_new(worker: &Worker) {
    let (mut name, mut log) = (String::new(), KeptOpen::default());
    worker.repeat(0, 0.06, |number, _| {
        let (line, now) = (format!("{}-{number}", worker.job.host), format!("{:.0}", 2.0 * worker.job.clock.now()));
        if name != now {
            (name, log) = (now, KeptOpen::default());
        }
        let create = || File::options().create(true).append(true).open(&name).context("create");
        // Another host may have made the name, so the file's sync need not cover it.
        let appended = || change_names(&["."], || log.with(create, |file| append(file, &line)).map(drop));
        worker.ledger.record(Call::Add(line.clone()), appended);
    });
}

fn open() -> Result<File> {
    File::options().append(true).open(LOG).context("open")
}

fn append(mut file: &File, line: &str) -> Result<Answer> {
    file.write_all(format!("{line}\n").as_bytes()).context("write")?;
    file.sync_all().context("fsync")?;
    Ok(Answer::Done)
}

fn audit(_: &Worker) -> Result<Answer> {
    lines(LOG).map(Answer::Items)
}

fn audit_equal(_: &Worker) -> Result<Answer> {
    let mut counts = BTreeMap::new();
    lines(LOG)?.into_iter().for_each(|host| *counts.entry(host).or_default() += 1);
    Ok(Answer::Registers(counts))
}

fn audit_new(_: &Worker) -> Result<Answer> {
    let logs = fs::read_dir(".").context("list")?.map(|entry| lines(entry?.path()));
    Ok(Answer::Items(logs.collect::<Result<Vec<_>>>()?.concat()))
}

fn lines(log: impl AsRef<Path>) -> Result<Vec<String>> {
    // A power cut may leave zeros in the place of an append that was not synced.
    let text = String::from_utf8_lossy(&fs::read(log).context("read")?).replace('\0', "");
    Ok(text.lines().map(str::to_owned).collect())
}
