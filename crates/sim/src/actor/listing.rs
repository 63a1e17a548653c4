//! Listing a directory to its end.

use std::collections::BTreeSet;

use bytes::Bytes;
use mortar_types::fop::{DirentPlus, Opendir, Readdirp, Releasedir};
use mortar_types::{Errno, Gfid};

use super::Actor;
use crate::history::Value;

/// A listing with more pages than this counts as endless.
const PAGES_MAX: usize = 200;

impl Actor {
    /// Lists a directory and records each entry as a read. If all bricks were reachable throughout, also records the
    /// names that are not listed as absent.
    pub(super) async fn list(&mut self) -> &'static str {
        let gfid = self.dir();
        let steadiness = || self.steadiness.as_ref().and_then(|steadiness| steadiness());
        let (steady, began) = (steadiness(), self.stage.history.tick());
        let Ok(entries) = self.pages(gfid).await else { return "list" };
        let complete = steady.is_some() && steady == steadiness();
        let read = |name: Bytes, value| {
            self.stage.history.read(&self.name, self.name_in(gfid, name), value, began);
        };
        let mut names = BTreeSet::new();
        for entry in entries {
            let name = entry.entry.name;
            if !names.insert(name.clone()) {
                // No write matches `Value::Twice`, so the check of the history fails.
                self.stage.history.read("a listing with a name twice", self.name_in(gfid, name), Value::Twice, began);
            } else if !entry.stat.gfid.is_null() {
                read(name, Value::Inode(entry.stat.gfid));
            }
        }
        self.stage.trace.step(&[34, names.len() as u64], || {
            format!("{:>7} {}: lists {gfid} complete={complete} {names:?}", self.stage.net.now_ms(), self.name)
        });
        if complete {
            for name in self.stage.history.names_in(self.place(gfid)).into_iter().filter(|name| !names.contains(name)) {
                self.stage.history.miss(&self.name, self.name_in(gfid, name), began);
            }
        }
        "list"
    }

    /// All entries, or why the end was not reached.
    pub(super) async fn pages(&self, gfid: Gfid) -> Result<Vec<DirentPlus>, Errno> {
        let ctx = self.ctx();
        let fd = self.fops.fop(&ctx, Opendir { gfid, xdata: None }).await.map_err(|failure| failure.errno)?.fd;
        let (mut entries, mut offset, mut outcome) = (Vec::new(), 0, Err(Errno::EIO));
        for _ in 0..PAGES_MAX {
            let request = Readdirp { gfid, fd, offset, size: 65_536, xdata: None };
            let reply = match self.fops.fop(&ctx, request).await {
                Ok(reply) => reply,
                Err(failure) => {
                    outcome = Err(failure.errno);
                    break;
                }
            };
            let last = reply.entries.last().map(|entry| entry.entry.offset);
            entries.extend(reply.entries);
            match last {
                Some(last) if !reply.eof => offset = last,
                _ => {
                    outcome = Ok(());
                    break;
                }
            }
        }
        drop(self.fops.fop(&ctx, Releasedir { gfid, fd, xdata: None }).await);
        outcome.map(|()| entries)
    }
}
