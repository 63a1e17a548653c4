//! An application that appends lines to a log which the applications of all hosts share.

use std::sync::Arc;

use bytes::Bytes;
use mortar_fakes::disk::BLOCK_BYTES;
use mortar_fakes::rng::Rng;
use mortar_types::fop::{Create, Fsync, Fsyncdir, Lookup, Open, Opendir, Read, Releasedir, Write};
use mortar_types::open_flags::{O_APPEND, O_CREAT, O_RDWR};
use mortar_types::{Along, Dict, Errno, Fd, Fops, Gfid, Value as Xvalue, keys};

use super::{Actor, Stage};
use crate::history::{Register, Value};

const NAME: &[u8] = b"log";
/// The size of a read of the log: more than any run writes.
const READ_BYTES: u32 = 1 << 20;

/// The log, open for appending.
#[derive(Clone, Copy)]
pub(super) struct Log {
    gfid: Gfid,
    fd: Fd,
    /// The end of the log as this actor last saw it. A kernel sends this offset with each write; the brick appends at
    /// the real end.
    end: u64,
}

impl Actor {
    pub(super) async fn log_step(&mut self) -> &'static str {
        let Some(log) = self.log else { return self.open_log().await };
        match self.rng.below(100) {
            0..65 => self.append(log).await,
            65..80 => self.sync_log(log).await,
            80..90 => self.read_log(log).await,
            90..95 => self.sync_dir(self.dirs[0]).await,
            _ => {
                self.log = None;
                self.release(log.gfid, log.fd).await;
                "close"
            }
        }
    }

    /// As `open(O_CREAT | O_APPEND)` does.
    async fn open_log(&mut self) -> &'static str {
        let (parent, name) = (self.dirs[0], Bytes::from_static(NAME));
        let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
        if let Ok(found) = self.fops.fop(&self.ctx(), lookup).await {
            let (gfid, end) = (found.stat.gfid, found.stat.size);
            let open = Open { gfid, flags: O_RDWR | O_APPEND, xdata: None };
            if let Ok(reply) = self.fops.fop(&self.ctx(), open).await {
                self.log = Some(Log { gfid, fd: reply.fd, end });
            }
            return "open";
        }
        let gfid = self.rng.gfid();
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Xvalue::Gfid(gfid)));
        let create = Create {
            parent,
            flags: O_RDWR | O_APPEND | O_CREAT,
            mode: 0o644,
            umask: 0,
            name: name.clone(),
            along: Along::NOTHING,
            xdata,
        };
        let begun =
            self.begin(|| format!("create the log {gfid}"), vec![(self.name_in(parent, name), Value::Inode(gfid))]);
        let outcome = self.fops.fop(&self.ctx(), create).await;
        let found = outcome.as_ref().ok().map(|reply| (reply.stat.gfid, reply.fd));
        if found.is_none_or(|(found, _)| found == gfid) {
            self.end(begun, &outcome, |_| None);
        } else {
            // Another actor created the log first, so this CREATE only opened it.
            self.stage.history.refuse(begun);
        }
        self.log = found.map(|(gfid, fd)| Log { gfid, fd, end: 0 });
        "create"
    }

    async fn append(&mut self, log: Log) -> &'static str {
        let (mut data, mut writes) = (Vec::new(), Vec::new());
        for _ in 0..self.rng.between(1, 3) {
            self.number += 1;
            data.extend_from_slice(&self.number.to_le_bytes());
            writes.push((Register::Line(log.gfid, self.number), Value::Number(1)));
        }
        let length = data.len() as u64;
        let begun = self.begin(|| format!("append {writes:?}"), writes.clone());
        let request = Write::new(log.gfid, log.fd, log.end, data);
        let outcome = self.write_all(request).await;
        if self.end(begun, &outcome, |()| None) {
            self.log = Some(Log { end: log.end + length, ..log });
        }
        "append"
    }

    async fn sync_log(&mut self, log: Log) -> &'static str {
        self.sync(log.gfid, Fsync { gfid: log.gfid, fd: log.fd, datasync: 0, xdata: None }.into()).await;
        "fsync"
    }

    async fn read_log(&mut self, log: Log) -> &'static str {
        let began = self.stage.history.tick();
        let read = Read { gfid: log.gfid, fd: log.fd, offset: 0, size: READ_BYTES, flags: 0, xdata: None };
        if let Ok(reply) = self.fops.fop(&self.ctx(), read).await {
            self.log = Some(Log { end: reply.data.len() as u64, ..log });
            self.stage.trace.step(&[35, reply.data.len() as u64], || {
                format!("{:>7} {}: reads {} bytes of the log", self.stage.net.now_ms(), self.name, reply.data.len())
            });
            self.stage.history.read_log(&self.name, log.gfid, &reply.data, began);
        }
        "read"
    }

    /// An actor that finds out at the end of a run what became of its client's changes.
    pub(crate) fn who_asks(client: usize, volume: Arc<dyn Fops>, stage: &Stage) -> Self {
        Self::new(format!("c{client}.end"), volume, Rng::new(0), stage.clone(), 0)
    }

    /// Syncs everything that the actor's client has changed, so that failed changes are reported.
    pub(crate) async fn sync_everything(&mut self) {
        let client = self.name.split('.').next().unwrap_or_default();
        for (gfid, is_dir) in self.stage.history.unsynced(client) {
            let gfid = if gfid == self.home { Gfid::ROOT } else { gfid };
            if is_dir {
                self.sync_dir(gfid).await;
            } else if let Ok(reply) = self.fops.fop(&self.ctx(), Open { gfid, flags: O_RDWR, xdata: None }).await {
                self.sync(gfid, Fsync { gfid, fd: reply.fd, datasync: 0, xdata: None }.into()).await;
                self.release(gfid, reply.fd).await;
            } else if self.has_refused_change(gfid).await {
                cov_mark::hit!(removed_file_reports_its_refused_change);
                self.stage.history.failed(&self.name, self.place(gfid));
            }
        }
    }

    /// Whether the mount still has to report a disk's error for a file that can no longer be opened.
    async fn has_refused_change(&self, gfid: Gfid) -> bool {
        let sync = Fsync { gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
        self.fops.fop(&self.ctx(), sync).await.is_err_and(|failure| matches!(failure.errno, Errno::ENOSPC | Errno::EIO))
    }

    /// fsync(2) of a directory.
    pub(super) async fn sync_dir(&mut self, gfid: Gfid) -> &'static str {
        let opened = match self.fops.fop(&self.ctx(), Opendir { gfid, xdata: None }).await {
            Ok(opened) => opened,
            Err(failure) => {
                if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) {
                    // The directory is gone, so no fsync can report failed changes in it. Assume that they may have
                    // failed.
                    self.stage.history.failed(&self.name, self.place(gfid));
                }
                return "opendir";
            }
        };
        self.sync(gfid, Fsyncdir { gfid, fd: opened.fd, datasync: 0, xdata: None }.into()).await;
        drop(self.fops.fop(&self.ctx(), Releasedir { gfid, fd: opened.fd, xdata: None }).await);
        "fsync of a directory"
    }
}

/// The lines of a log, each a number of eight bytes.
pub(crate) fn lines(data: &[u8]) -> impl Iterator<Item = u64> {
    data.chunks(BLOCK_BYTES).map(|line| {
        let mut bytes = [0; BLOCK_BYTES];
        bytes[..line.len()].copy_from_slice(line);
        u64::from_le_bytes(bytes)
    })
}
