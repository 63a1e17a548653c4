//! All hosts commit to one SQLite database, whose rows are a set.

use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use super::files::create_synced;
use super::{Trait, Work};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "sqlite",
    about: "Commits to a shared SQLite database",
    share: 0.5,
    traits: &[Trait::Locks],
    prepare,
    run,
    audit,
};

const DATABASE: &str = "database";

/// Runs statements, and makes an answer of the lines that they print.
fn sql(statements: &str, answer: impl FnOnce(Vec<String>) -> Answer) -> Result<Answer> {
    // SQLite needs the whole path, and would not say why it cannot get it.
    std::env::current_dir().context("getcwd")?;
    // Only EXTRA syncs the removal of the journal, which is the commit.
    let statements = format!("PRAGMA synchronous = EXTRA; {statements}");
    let output = Command::new("sqlite3")
        .args(["-init", "/dev/null", "-bail", DATABASE, ".timeout 2000", &statements])
        .output()?;
    match String::from_utf8_lossy(&output.stderr).trim() {
        _ if output.status.success() => {
            Ok(answer(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()))
        }
        error if error.contains("database is locked") => Ok(Answer::Busy),
        // "Malformed" is no proof of damage: SQLite also says it when a read fails with EIO.
        error => bail!("{error}"),
    }
}

fn prepare(_: &Worker) -> Result<()> {
    // SQLite would make a file that only its owner may write.
    create_synced(DATABASE, b"")?;
    let answer = sql("CREATE TABLE items (name TEXT PRIMARY KEY, filling BLOB)", |_| Answer::Done)?;
    ensure!(answer == Answer::Done, "a new database is locked");
    Ok(())
}

fn run(worker: &Worker) {
    worker.repeat(0, 0.4, |number, _| {
        let name = format!("{}-{number}", worker.job.host);
        let insert = format!("INSERT INTO items VALUES ('{name}', randomblob(1500))");
        worker.ledger.record(Call::Add(name), || sql(&insert, |_| Answer::Done));
    });
}

fn audit(_: &Worker) -> Result<Answer> {
    sql("PRAGMA busy_timeout = 60000; PRAGMA integrity_check; SELECT name FROM items", |lines| match &lines[..] {
        [_timeout, check, names @ ..] if check == "ok" => Answer::Items(names.to_vec()),
        _ => Answer::Damaged(lines.join("; ")),
    })
}
