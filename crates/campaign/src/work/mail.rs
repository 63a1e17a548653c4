//! Maildirs that all hosts share. A mail is a register whose value says where it lies.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, bail, ensure};
use rand::RngExt as _;
use rustix::fs::OFlags;

use super::files::{change_names, create_synced_with, page};
use super::{Trait, Work};
use crate::ledger::{Answer, Call};
use crate::setup::GLUSTERFS_CLIENT;
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "mail",
    about: "Deliveries, renames and removals in shared folders",
    share: 1.0,
    traits: &[Trait::Glusterfs],
    prepare,
    run,
    audit,
};

const BOXES: u64 = 3;
/// The bits of a mail's value.
const IN_NEW: u64 = 1;
const IN_CUR: u64 = 2;

fn prepare(_: &Worker) -> Result<()> {
    for mailbox in 0..BOXES {
        for folder in ["tmp", "new", "cur"] {
            fs::create_dir(format!("{folder}{mailbox}"))?;
        }
    }
    Ok(())
}

fn run(worker: &Worker) {
    worker.lanes(BOXES, |mailbox| {
        // A mail whose last change has failed is left alone.
        let mut mails: Vec<(String, u64)> = Vec::new();
        worker.repeat(mailbox, 0.2, |number, chance| {
            let (name, value) = if mails.is_empty() || chance.random_bool(0.5) {
                (format!("{}-{mailbox}-{number}", worker.job.host), IN_NEW)
            } else {
                let (name, value) = mails.swap_remove(chance.random_range(0..mails.len()));
                (name, if value == IN_NEW { IN_CUR } else { 0 })
            };
            let done = worker.ledger.record(Call::Write(name.clone(), value), || change(worker, mailbox, &name, value));
            if done && value != 0 {
                mails.push((name, value));
            } else if value == IN_CUR {
                worker
                    .ledger
                    .record(Call::Write(name, IN_NEW | IN_CUR), || bail!("a failed rename may leave both names"));
            }
        });
    });
}

fn change(worker: &Worker, mailbox: u64, name: &str, value: u64) -> Result<Answer> {
    let [tmp, new, cur] = ["tmp", "new", "cur"].map(|folder| format!("{folder}{mailbox}"));
    let path = |folder: &str| format!("{folder}/{name}");
    let take = |from: &str, to: Option<&str>| {
        match to {
            Some(to) => fs::rename(path(from), path(to)).context("rename")?,
            None => fs::remove_file(path(from)).context("unlink")?,
        }
        // While GlusterFS's client changes its graph, it may log "resolution failed", send nothing, and report success.
        ensure!(worker.job.host != GLUSTERFS_CLIENT || !fs::exists(path(from))?, "the old name is still there");
        Ok(())
    };
    match value {
        IN_NEW => {
            // GlusterFS's client does not notice a blackout between a write and its fsync.
            let flags = if worker.job.host == GLUSTERFS_CLIENT { OFlags::DSYNC } else { OFlags::empty() };
            create_synced_with(&path(&tmp), &page(name, 1), flags)?;
            change_names(&[&new], || take(&tmp, Some(&new)))
        }
        IN_CUR => change_names(&[&cur, &new], || take(&new, Some(&cur))),
        _ => change_names(&[&cur], || take(&cur, None)),
    }
}

fn audit(_: &Worker) -> Result<Answer> {
    let mut mails = BTreeMap::new();
    for (folder, bit) in (0..BOXES).flat_map(|at| [(format!("new{at}"), IN_NEW), (format!("cur{at}"), IN_CUR)]) {
        for entry in fs::read_dir(&folder).with_context(|| format!("list {folder}"))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let path = format!("{folder}/{name}");
            let bytes = fs::read(&path).with_context(|| format!("read {path}"))?;
            if bytes != page(&name, 1) {
                return Ok(Answer::Damaged(format!("{path} has {} bytes that are not the mail", bytes.len())));
            }
            let value = mails.entry(name).or_insert(0);
            if *value & bit != 0 {
                return Ok(Answer::Damaged(format!("{path} is listed twice")));
            }
            *value |= bit;
        }
    }
    Ok(Answer::Registers(mails))
}
