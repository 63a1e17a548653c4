//! Each host writes single pages into a huge thin image, and discards the regions around them. A region is a register.

use std::fs::File;

use anyhow::{Context, Result};
use rand::RngExt as _;
use rustix::fs::{FallocateFlags, fallocate};

use super::files::{create_images, open, page, read_page, registers, write_synced};
use super::{Trait, Work};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "thin",
    about: "Writes and discards in thin images of 4 TiB, on sharded volumes",
    share: 0.3,
    traits: &[Trait::Sharded],
    prepare: |worker| create_images(&worker.job.hosts, REGIONS * REGION_BYTES),
    run,
    audit,
};

const REGIONS: u64 = 16;
const REGION_BYTES: u64 = 256 << 30;

fn middle(region: u64) -> u64 {
    region * REGION_BYTES + REGION_BYTES / 2
}

fn run(worker: &Worker) {
    let own = &worker.job.host;
    worker.repeat(0, 0.4, |version, chance| {
        let region = chance.random_range(0..REGIONS);
        let (key, value) = (format!("{own}:{region}"), if chance.random_bool(0.3) { 0 } else { version });
        worker.ledger.record(Call::Write(key.clone(), value), || match value {
            0 => discard(&open(own)?, region),
            _ => write_synced(&open(own)?, &page(&key, value), middle(region)),
        });
        worker.ledger.record(Call::Read(key.clone()), || read_page(&open(own)?, &key, middle(region)));
    });
}

fn discard(file: &File, region: u64) -> Result<Answer> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    fallocate(file, flags, region * REGION_BYTES, REGION_BYTES).context("discard")?;
    file.sync_all().context("fsync")?;
    Ok(Answer::Done)
}

fn audit(worker: &Worker) -> Result<Answer> {
    let mut reads = Vec::new();
    for image in &worker.job.hosts {
        let file = open(image)?;
        for region in 0..REGIONS {
            let key = format!("{image}:{region}");
            reads.push((key.clone(), read_page(&file, &key, middle(region))?));
        }
    }
    Ok(registers(reads))
}
