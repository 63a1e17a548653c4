//! Listings that begin before or during the events, and end after them. Their directory does not change.

use std::collections::BTreeMap;
use std::fs::{self, DirEntry};
use std::io;

use anyhow::{Context, Result};

use super::files::create_synced;
use super::{Trait, Work};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "listings",
    about: "Listings that last through both events",
    share: 0.4,
    traits: &[Trait::Lingers],
    prepare: |_| names().try_for_each(|name| create_synced(&name, b"")),
    run,
    audit: |_| Ok(damage(fs::read_dir(".")?)?.unwrap_or(Answer::Registers(BTreeMap::new()))),
};

/// In order, and so long that a listing takes several requests.
fn names() -> impl Iterator<Item = String> {
    (0..24).map(|number| format!("{number:0200}"))
}

fn run(worker: &Worker) {
    worker.ledger.record(Call::Read("listings".to_owned()), || {
        // The first listing then begins in the kernel's cache.
        let mut found = damage(fs::read_dir(".")?)?;
        let mut begun = Vec::new();
        worker.repeat(0, 3.0, |_, _| begun.extend(fs::read_dir(".").map(|mut rest| (rest.next(), rest))));
        for (first, rest) in begun {
            found = found.or(damage(first.into_iter().chain(rest))?);
        }
        Ok(found.unwrap_or(Answer::Done))
    });
}

fn damage(listing: impl Iterator<Item = io::Result<DirEntry>>) -> Result<Option<Answer>> {
    let name = |entry: DirEntry| entry.file_name().to_string_lossy().into_owned();
    let mut listed = listing.map(|entry| entry.map(name)).collect::<io::Result<Vec<_>>>().context("list")?;
    listed.sort_unstable();
    let short: Vec<_> = listed.iter().map(|name| name.trim_start_matches('0')).collect();
    Ok(names().ne(listed.iter().cloned()).then(|| Answer::Damaged(format!("a listing has {short:?}"))))
}
