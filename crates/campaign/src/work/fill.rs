//! All hosts keep a folder at its limit. The round sets the limit after [`Work::prepare`].

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use rand::RngExt as _;
use rustix::io::Errno;

use super::files::{change_names, create_synced, page};
use super::{Trait, Work};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(crate) const WORK: Work = Work {
    name: "fill",
    about: "Files and moved directories that fill a folder up to its limit, and some that go when it is full",
    share: 0.8,
    traits: &[Trait::Quota],
    prepare: |_| Ok(()),
    run,
    audit,
};

pub(crate) const LIMIT_BYTES: u64 = 6 << 20;
/// The last change may exceed the limit by 1 MiB, and copies may each make another one last.
const OVER_BYTES_MAX: u64 = 2 << 20;

const WHOLE: &str = "whole-";
const GONE: &str = "gone-";

/// The contents of a file follow from its name, which ends in the number of its pages.
fn contents(key: &str) -> Vec<u8> {
    page(key, 1).repeat(key.rsplit('-').next().and_then(|pages| pages.parse().ok()).unwrap_or(0))
}

fn run(worker: &Worker) {
    let mut own = Vec::new();
    worker.repeat(0, 0.03, |number, chance| {
        let key = format!("{}-{number}-{}", worker.job.host, chance.random_range(1..80));
        // Every fourth file is made in a directory outside the limit, which then moves in.
        let (draft, whole) =
            (if number % 4 == 3 { format!("../fill-{key}") } else { key.clone() }, format!("{WHOLE}{key}"));
        let attempt = || {
            if draft != key {
                fs::create_dir(&draft).context("mkdir")?;
            }
            create_synced(&file_at(&draft), &contents(&key))?;
            let directories: &[&str] = if draft == key { &["."] } else { &[&draft, "..", "."] };
            change_names(directories, || fs::rename(&draft, &whole).context("rename"))
        };
        worker.ledger.record(Call::Attempt(key.clone()), || match attempt() {
            Err(error) if is_refusal(&error) => {
                let victims = own.pop().filter(|_| chance.random_bool(0.5)).into_iter().chain([draft.clone()]);
                victims.for_each(|name| drop(remove(&name, &key)));
                Ok(Answer::Busy)
            }
            outcome => outcome.inspect(|_| own.push(whole.clone())),
        });
    });
}

/// A directory first gets another name, under which it need not be whole.
fn remove(name: &str, spare: &str) -> std::io::Result<()> {
    if !Path::new(name).is_dir() {
        return fs::remove_file(name);
    }
    let spare = Path::new(name).with_file_name(format!("{GONE}{spare}"));
    fs::rename(name, &spare).and_then(|()| fs::remove_dir_all(spare))
}

/// The file of this name, or the one in the directory of this name.
fn file_at(name: &str) -> String {
    if Path::new(name).is_dir() { format!("{name}/file") } else { name.to_owned() }
}

/// GlusterFS's client gets EXDEV for a directory.
fn is_refusal(error: &anyhow::Error) -> bool {
    matches!(error.root_cause().downcast_ref().and_then(Errno::from_io_error), Some(Errno::DQUOT | Errno::XDEV))
}

fn audit(_: &Worker) -> Result<Answer> {
    let mut bytes = 0;
    for entry in fs::read_dir(".")? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let found = match fs::read(file_at(&name)) {
            Err(error) if error.kind() == ErrorKind::NotFound && name.starts_with(GONE) => continue,
            found => found.with_context(|| format!("read {name}"))?,
        };
        if name.strip_prefix(WHOLE).is_some_and(|key| found != contents(key)) {
            return Ok(Answer::Damaged(format!("{name} was synced, and has {} other bytes now", found.len())));
        }
        bytes += found.len() as u64;
    }
    let is_kept = bytes <= LIMIT_BYTES + OVER_BYTES_MAX;
    Ok(if is_kept { Answer::Done } else { Answer::Damaged(format!("{bytes} bytes in a limit of {LIMIT_BYTES}")) })
}
