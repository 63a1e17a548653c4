//! Removed files that the disk keeps, because a client may be about to open them.

use std::time::Duration;

use mortar_types::{Gfid, Request, keys};
use tokio::time::Instant;

use super::{DiskState, Tree};

/// The store keeps the files of a lost client for a minute. That would only make runs longer.
const HELD_FOR: Duration = Duration::from_secs(2);

impl DiskState {
    /// Lets go of the files whose time is over, and holds those that the request names.
    pub(super) fn hold(&mut self, request: &Request) {
        let now = Instant::now();
        let over: Vec<Gfid> = self.held.iter().filter(|(_, until)| **until <= now).map(|(gfid, _)| *gfid).collect();
        self.held.retain(|_, until| *until > now);
        self.forget(&over);
        if let Request::Ipc(ipc) = request
            && let Some(gfids) = ipc.xdata.as_ref().and_then(|xdata| xdata.get_bytes(keys::HELD))
        {
            let files = gfids.as_chunks().0.iter().map(|gfid| Gfid(*gfid)).filter(|gfid| self.tree.is_file(*gfid));
            self.held.extend(files.map(|gfid| (gfid, now + HELD_FOR)));
        }
    }

    pub(super) fn without_held(&self) -> Tree {
        let mut tree = self.tree.clone();
        tree.nodes.retain(|gfid, node| node.nlink > 0 || !self.held.contains_key(gfid) || self.open_count(*gfid) > 0);
        tree
    }
}
