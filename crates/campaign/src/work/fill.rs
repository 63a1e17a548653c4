//! All hosts keep a folder at its limit. The round sets the limit after [`Work::prepare`].

use std::fs;

use anyhow::{Context, Result};
use rand::RngExt as _;
use rustix::io::Errno;

use super::files::{change_names, create_synced, page};
use super::{Trait, Work};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(crate) const WORK: Work = Work {
    name: "fill",
    about: "Files that fill a folder up to its limit, and some that go when it is full",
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

/// The contents of a file follow from its name, which ends in the number of its pages.
fn contents(key: &str) -> Vec<u8> {
    page(key, 1).repeat(key.rsplit('-').next().and_then(|pages| pages.parse().ok()).unwrap_or(0))
}

fn run(worker: &Worker) {
    let mut own = Vec::new();
    worker.repeat(0, 0.03, |number, chance| {
        let key = format!("{}-{number}-{}", worker.job.host, chance.random_range(1..80));
        worker.ledger.record(Call::Attempt(key.clone()), || match create_synced(&key, &contents(&key)) {
            Ok(()) => {
                own.push(format!("{WHOLE}{key}"));
                change_names(&["."], || fs::rename(&key, format!("{WHOLE}{key}")).context("rename"))
            }
            Err(error) if is_refusal(&error) => {
                let victims = own.pop().filter(|_| chance.random_bool(0.5)).into_iter().chain([key.clone()]);
                victims.for_each(|name| drop(fs::remove_file(name)));
                Ok(Answer::Busy)
            }
            Err(error) => Err(error),
        });
    });
}

fn is_refusal(error: &anyhow::Error) -> bool {
    error.root_cause().downcast_ref().and_then(Errno::from_io_error) == Some(Errno::DQUOT)
}

fn audit(_: &Worker) -> Result<Answer> {
    let mut bytes = 0;
    for entry in fs::read_dir(".")? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let found = fs::read(&name).with_context(|| format!("read {name}"))?;
        if name.strip_prefix(WHOLE).is_some_and(|key| found != contents(key)) {
            return Ok(Answer::Damaged(format!("{name} was synced, and has {} other bytes now", found.len())));
        }
        bytes += found.len() as u64;
    }
    let is_kept = bytes <= LIMIT_BYTES + OVER_BYTES_MAX;
    Ok(if is_kept { Answer::Done } else { Answer::Damaged(format!("{bytes} bytes in a limit of {LIMIT_BYTES}")) })
}
