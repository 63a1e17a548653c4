//! An actor's operations on the contents and attributes of files.

use mortar_fakes::disk::BLOCK_BYTES;
use mortar_types::fop::{Fsync, Read, Setattr, Setxattr, Truncate, Write, setattr_valid};
use mortar_types::open_flags::O_DSYNC;
use mortar_types::{Dict, Errno, Gfid, Iatt, Outcome, Request, Value as Xvalue};

use super::{Actor, BLOCKS, numbers};
use crate::history::{Register, Value};

impl Actor {
    /// Fails after a short write: a sharded file had no room for a later piece.
    pub(super) async fn write_all(&self, request: Write) -> Outcome<()> {
        let length = request.data.len();
        let reply = self.fops.fop(&self.ctx(), request).await?;
        if (reply.written as usize) < length { Err(Errno::ENOSPC.into()) } else { Ok(()) }
    }

    pub(super) async fn write(&mut self) -> &'static str {
        let Some((gfid, fd)) = self.rng.pick(&self.open).copied() else { return self.lookup().await };
        let first = self.rng.below(BLOCKS);
        let count = if first + 1 < BLOCKS && self.rng.chance(25) { 2 } else { 1 };
        let (mut data, mut writes) = (Vec::new(), Vec::new());
        for block in first..first + count {
            self.number += 1;
            data.extend_from_slice(&self.number.to_le_bytes());
            writes.push((Register::Block(gfid, block), Value::Number(self.number)));
        }
        let flags = if self.rng.chance(10) { O_DSYNC } else { 0 };
        let begun = self.begin(|| format!("write {gfid} {writes:?}"), writes.clone());
        let offset = first * BLOCK_BYTES as u64;
        let request = Write { gfid, fd, offset, flags, data: data.into(), then_sync: None, xdata: None };
        let outcome = self.write_all(request).await;
        self.end(begun, &outcome, |()| None);
        // As on Linux, a synchronous write may report a loss in place of the next fsync.
        if flags == O_DSYNC && outcome.is_err_and(|failure| failure.errno == Errno::EIO) {
            self.stage.history.failed(&self.name, gfid);
        }
        "write"
    }

    pub(super) async fn fsync(&mut self) -> &'static str {
        let Some((gfid, fd)) = self.rng.pick(&self.open).copied() else { return "fsync" };
        self.sync(gfid, Fsync { gfid, fd, datasync: 0, xdata: None }.into()).await;
        "fsync"
    }

    /// Sends an FSYNC or FSYNCDIR, and records in the history whether earlier changes are now durable or may be lost.
    pub(super) async fn sync(&self, gfid: Gfid, request: Request) {
        let began = self.stage.history.tick();
        match self.fops.call(&self.ctx(), request).await {
            Ok(_) => self.stage.history.synced(&self.name, self.place(gfid), began),
            Err(failure) => {
                self.stage.trace.step(&[36], || {
                    format!("{:>7} {}: fsync of {gfid} fails: {}", self.stage.net.now_ms(), self.name, failure.errno)
                });
                self.stage.history.failed(&self.name, self.place(gfid));
            }
        }
    }

    pub(super) async fn read(&mut self) -> &'static str {
        let Some((gfid, fd)) = self.rng.pick(&self.open).copied() else { return "read" };
        let began = self.stage.history.tick();
        let size = (BLOCKS * BLOCK_BYTES as u64) as u32;
        let outcome = self.fops.fop(&self.ctx(), Read { gfid, fd, offset: 0, size, flags: 0, xdata: None }).await;
        // Ignore reads of a file that was migrated and then lost its last name: an open fd still reads the contents
        // from the time of the migration.
        let is_lost = |stat: &Iatt| self.steadiness.is_some() && stat.nlink == 0;
        if let Some(reply) = outcome.ok().filter(|reply| !is_lost(&reply.stat)) {
            self.stage.trace.step(&[33, reply.data.len() as u64], || {
                format!("{:>7} {}: read {gfid} {:?}", self.stage.net.now_ms(), self.name, numbers(&reply.data))
            });
            for (block, number) in (0..).zip(numbers(&reply.data)) {
                let register = Register::Block(gfid, block);
                self.stage.history.read(&self.name, register, Value::Number(number), began);
            }
        }
        "read"
    }

    pub(super) async fn setattr(&mut self) -> &'static str {
        let Some(gfid) = self.rng.pick(&self.files).copied() else { return "setattr" };
        self.number += 1;
        let mode = 0o400 | (self.number as u32 & 0o377);
        let begun =
            self.begin(|| format!("chmod {gfid} {mode:o}"), vec![(Register::Mode(gfid), Value::Number(mode.into()))]);
        let stat = Iatt { mode, ..Iatt::default() };
        let request = Setattr { gfid, stat, valid: setattr_valid::MODE, xdata: None };
        let outcome = self.fops.fop(&self.ctx(), request).await;
        self.end(begun, &outcome, |_| None);
        "setattr"
    }

    pub(super) async fn setxattr(&mut self) -> &'static str {
        let Some(gfid) = self.rng.pick(&self.files).copied() else { return "setxattr" };
        self.number += 1;
        let number = self.number;
        let begun =
            self.begin(|| format!("setxattr {gfid} {number}"), vec![(Register::Xattr(gfid), Value::Number(number))]);
        let dict = Some(Dict::new().with("user.k", Xvalue::ptr(number.to_le_bytes().to_vec())));
        let outcome = self.fops.fop(&self.ctx(), Setxattr { gfid, flags: 0, dict, xdata: None }).await;
        self.end(begun, &outcome, |_| None);
        "setxattr"
    }

    pub(super) async fn truncate(&mut self) -> &'static str {
        let Some(gfid) = self.rng.pick(&self.files).copied() else { return "truncate" };
        let left = self.rng.below(BLOCKS);
        let writes = (left..BLOCKS).map(|block| (Register::Block(gfid, block), Value::Number(0))).collect();
        let begun = self.begin(|| format!("truncate {gfid} to {left} blocks"), writes);
        let request = Truncate { gfid, offset: left * BLOCK_BYTES as u64, xdata: None };
        let outcome = self.fops.fop(&self.ctx(), request).await;
        self.end(begun, &outcome, |_| None);
        "truncate"
    }
}
