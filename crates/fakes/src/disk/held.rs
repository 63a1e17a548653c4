//! Removed files that the disk keeps, because a client may be about to open them.

use std::time::Duration;

use async_trait::async_trait;
use mortar_brick::store::HoldsFiles;
use mortar_types::fop::Ipc;
use mortar_types::{Context, Errno, Fops as _, Gfid};
use tokio::time::Instant;

use super::{Disk, DiskState, Tree};

/// The store keeps the files of a lost client for a minute. That would only make runs longer.
const HELD_FOR: Duration = Duration::from_secs(2);

#[async_trait]
impl HoldsFiles for Disk {
    async fn hold(&self, files: &[Gfid], _: Duration) {
        // An empty request waits for a slow disk, and shows whether the process has ended meanwhile.
        let waited = self.call(&Context::default(), Ipc { op: 0, xdata: None }.into()).await;
        if !waited.is_err_and(|failure| failure.errno == Errno::ENOTCONN) {
            let DiskState { tree, held, .. } = &mut *self.state.lock();
            held.extend(
                files.iter().filter(|gfid| tree.is_file(**gfid)).map(|gfid| (*gfid, Instant::now() + HELD_FOR)),
            );
        }
    }
}

impl DiskState {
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
