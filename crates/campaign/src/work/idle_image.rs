//! An image of many pieces that no host uses during the events, so that the audit makes the first lookup of each piece.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use anyhow::{Context, Result};

use super::files::{open, page, read_at_once, read_page};
use super::{Trait, Work};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "idle-image",
    about: "An image that lies idle while its pieces move, on sharded volumes",
    share: 0.4,
    traits: &[Trait::Sharded],
    prepare,
    run,
    audit,
};

const IMAGE: &str = "image";
const PIECES: u64 = 32;
const PIECE_BYTES: u64 = 4 << 20;
const PAGES_PER_PIECE: u64 = 16;
/// Between the reads of one piece. Some of them then come while the first one repairs the piece's link file.
const GAP: Duration = Duration::from_micros(400);

/// The key and the offset of each written page of a piece.
fn pages_of(piece: u64) -> impl Iterator<Item = (String, u64)> {
    let offsets = (0..PAGES_PER_PIECE).map(move |at| piece * PIECE_BYTES + at * (PIECE_BYTES / PAGES_PER_PIECE));
    offsets.map(|offset| (format!("{IMAGE}:{offset}"), offset))
}

fn prepare(_: &Worker) -> Result<()> {
    let file = File::create_new(IMAGE).context("create")?;
    for (key, offset) in (1..=PIECES).flat_map(pages_of) {
        file.write_all_at(&page(&key, 1), offset).context("write")?;
    }
    file.sync_all().context("fsync")
}

/// Reads the first page, which lies in a hole and in no piece.
fn run(worker: &Worker) {
    worker.ledger.record(Call::Read(IMAGE.to_owned()), || read_page(&open(IMAGE)?, IMAGE, 0));
}

fn audit(_: &Worker) -> Result<Answer> {
    let file = open(IMAGE)?;
    for piece in 1..=PIECES {
        let reads = read_at_once(&file, pages_of(piece), GAP)?;
        if let Some((key, answer)) = reads.iter().find(|(_, answer)| *answer != Answer::Value(1)) {
            return Ok(Answer::Damaged(format!("{key} of piece {piece} reads as {answer:?}")));
        }
    }
    Ok(Answer::Registers(BTreeMap::new()))
}
