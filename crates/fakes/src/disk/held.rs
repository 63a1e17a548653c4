//! Removed files that the disk keeps, because a client may be about to open them.

use std::time::Duration;

use async_trait::async_trait;
use mortar_brick::store::HoldsFiles;
use mortar_types::fop::Ipc;
use mortar_types::{Context, Errno, Fops as _, Gfid};
use tokio::time::Instant;

use super::{Disk, DiskState, Tree};

#[async_trait]
impl HoldsFiles for Disk {
    async fn hold(&self, files: &[Gfid], time: Duration) {
        // An empty request waits for a slow disk, and shows whether the process has ended meanwhile.
        let waited = self.call(&Context::default(), Ipc { op: 0, xdata: None }.into()).await;
        if !waited.is_err_and(|failure| failure.errno == Errno::ENOTCONN) {
            self.state.lock().hold(files, time);
        }
    }
}

impl DiskState {
    pub(super) fn hold(&mut self, files: &[Gfid], time: Duration) {
        let until = Instant::now() + time;
        for gfid in files.iter().filter(|gfid| self.tree.is_file(**gfid)) {
            self.held.entry(*gfid).and_modify(|held| *held = until.max(*held)).or_insert(until);
        }
    }

    /// Lets go of the files whose time is over.
    pub(super) fn let_go(&mut self) {
        let now = Instant::now();
        let over: Vec<Gfid> = self.held.iter().filter(|(_, until)| **until <= now).map(|(gfid, _)| *gfid).collect();
        self.held.retain(|_, until| *until > now);
        self.forget(&over);
    }

    pub(super) fn without_held(&self) -> Tree {
        let mut tree = self.tree.clone();
        tree.nodes.retain(|gfid, node| node.nlink > 0 || !self.held.contains_key(gfid) || self.open_count(*gfid) > 0);
        tree
    }
}
