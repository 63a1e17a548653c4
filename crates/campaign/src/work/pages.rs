//! Each host writes and syncs pages of its sparse image, and reads the images of all hosts. A page is a register.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use anyhow::Result;
use rand::RngExt as _;

use super::files::{KeptOpen, create_images, open, page, read_at_once, read_page, registers, write_synced};
use super::{Trait, Work};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "pages",
    about: "Synced pages of images, which other hosts read",
    share: 0.9,
    traits: &[Trait::Glusterfs],
    prepare: |worker| create_images(&worker.job.hosts, PAGES * STRIDE),
    run,
    audit,
};

const PAGES: u64 = 90;
const STRIDE: u64 = 256 << 10;

fn run(worker: &Worker) {
    let own = worker.job.host.as_str();
    let mut images: BTreeMap<&str, KeptOpen> = BTreeMap::new();
    worker.repeat(0, 0.08, |version, chance| {
        // The written part grows slowly, so that holes which others have read are filled during the events.
        let at = chance.random_range(0..PAGES.min(8 + version / 2));
        let key = format!("{own}:{at}");
        worker.ledger.record(Call::Write(key.clone(), version), || {
            images
                .entry(own)
                .or_default()
                .with(|| open(own), |file| write_synced(file, &page(&key, version), at * STRIDE))
        });
        let (image, at) = (worker.any_host(chance), chance.random_range(0..PAGES));
        let key = format!("{image}:{at}");
        worker.ledger.record(Call::Read(key.clone()), || {
            images.entry(image).or_default().with(|| open(image), |file| read_page(file, &key, at * STRIDE))
        });
    });
}

fn audit(worker: &Worker) -> Result<Answer> {
    let mut reads = Vec::new();
    for image in &worker.job.hosts {
        let file = open(image)?;
        let stat = file.metadata()?;
        let pages = (0..PAGES).map(|at| (format!("{image}:{at}"), at * STRIDE));
        for (key, answer) in read_at_once(&file, pages, Duration::ZERO)? {
            // `tar --sparse` takes a file without blocks for a hole.
            if stat.len() != PAGES * STRIDE || (stat.blocks() == 0 && answer != Answer::Value(0)) {
                return Ok(Answer::Damaged(format!("{image} has {} bytes in {} blocks", stat.len(), stat.blocks())));
            }
            reads.push((key, answer));
        }
    }
    Ok(registers(reads))
}
