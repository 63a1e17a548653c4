//! An image that loses its size while the volume is stopped ([`crate::offline`]). When it grows again, it must have zeros.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context, Result};

use super::files::{create_synced, open, write_synced};
use super::{Trait, Work};
use crate::ledger::{Answer, Call};
use crate::worker::Worker;

pub(super) const WORK: Work = Work {
    name: "regrow",
    about: "An image that grows over the pieces which a split-brain or a dead client has left, on sharded volumes",
    share: 1.0,
    traits: &[Trait::Sharded],
    prepare,
    run,
    audit,
};

pub(crate) const IMAGE: &str = "shortened";
/// In the second piece.
const LAST_BYTE: u64 = 5 << 20;

fn prepare(_: &Worker) -> Result<()> {
    create_synced(IMAGE, b"")?;
    write_synced(&open(IMAGE)?, b"x", LAST_BYTE).map(drop)
}

/// Reads the first byte, which lies in a hole.
fn run(worker: &Worker) {
    worker.ledger.record(Call::Read(IMAGE.to_owned()), || {
        let mut byte = [0];
        open(IMAGE)?.read_at(&mut byte, 0).context("read")?;
        Ok(Answer::Value(byte[0].into()))
    });
}

fn audit(_: &Worker) -> Result<Answer> {
    let (file, mut byte) = (open(IMAGE)?, [0]);
    if file.metadata().context("stat")?.len() == 0 {
        file.set_len(LAST_BYTE + 1).context("truncate")?;
        file.read_exact_at(&mut byte, LAST_BYTE).context("read")?;
    }
    Ok(if byte == [0] {
        Answer::Registers(BTreeMap::new())
    } else {
        Answer::Damaged("an old piece is back".to_owned())
    })
}
