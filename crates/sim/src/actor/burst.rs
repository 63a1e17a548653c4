//! An application that writes many files in a row, like one that unpacks an archive or marks all mails as read.

use mortar_fakes::disk::BLOCK_BYTES;
use mortar_types::fop::{Open, Write};
use mortar_types::open_flags::O_RDWR;

use super::{Actor, BLOCKS, NAMES};
use crate::history::{Register, Value};

/// Writes per burst: enough that a mount begins to batch them.
const WRITES: u64 = 24;

impl Actor {
    pub(super) async fn burst_step(&mut self) -> &'static str {
        match self.rng.below(100) {
            0..30 => self.create().await,
            30..75 => self.burst().await,
            75..90 => self.fsync().await,
            _ => self.read().await,
        }
    }

    async fn burst(&mut self) -> &'static str {
        let mut open = Vec::new();
        for name in NAMES {
            if let Some(stat) = self.look_up(self.dirs[0], name.as_bytes().into()).await
                && let Ok(reply) =
                    self.fops.fop(&self.ctx(), Open { gfid: stat.gfid, flags: O_RDWR, xdata: None }).await
            {
                open.push((stat.gfid, reply.fd));
            }
        }
        for _ in 0..WRITES {
            let Some((gfid, fd)) = self.rng.pick(&open).copied() else { break };
            self.number += 1;
            let (block, number) = (self.rng.below(BLOCKS), self.number);
            let writes = vec![(Register::Block(gfid, block), Value::Number(number))];
            let begun = self.begin(|| format!("write {gfid} {block} {number}"), writes);
            let (offset, data) = (block * BLOCK_BYTES as u64, number.to_le_bytes().to_vec());
            let outcome = self.write_all(Write::new(gfid, fd, offset, data)).await;
            self.end(begun, &outcome, |()| None);
        }
        for (gfid, fd) in open {
            self.release(gfid, fd).await;
        }
        "burst"
    }
}
