//! Removed files that clients may still open.
//!
//! * A client whose connection ends may have been cut off only, and then opens its files again by their gfids.
//! * A client may open a file locally, without telling the bricks. It sends the OPEN when a brick tells it that the
//!   file is about to lose a name. A client that is cut off misses that recall. A client may also know the file only
//!   from another replica's listing, and get that replica's recall while this brick already removes the file.
//! * A process that has found a file by its name opens it a moment later. If the file was replaced meanwhile, the kernel
//!   tries again only once, also on the host that replaces it.
//!
//! In all these cases the store keeps the files for some time.

use std::time::Duration;

use mortar_types::{ClientId, Gfid, Request};

use super::PromiseLayer;
use super::memory::Interest;
use super::recalls::PATIENCE;

/// How long files are held for a client that may come back. A network switch reboots in less. Until then such files
/// take up disk space.
pub const BACK_WITHIN: Duration = Duration::from_secs(60);
/// How long a file is held while other replicas may still send recalls for it. All replicas begin the removal at the
/// same moment, and none waits longer than this for its clients.
const TOLD_WITHIN: Duration = PATIENCE.saturating_mul(2);

impl PromiseLayer {
    /// Keeps the files of a client that may be back: those that have lost their last name, and those that lose it
    /// within [`BACK_WITHIN`].
    pub async fn hold_for_return(&self, files: &[Gfid]) {
        if !files.is_empty() {
            self.store.hold(files, BACK_WITHIN).await;
        }
    }

    /// The client was cut off. To be called before [`Self::disconnect`].
    pub fn lose(&self, client: ClientId) {
        self.memory.lock().lose_client(client, self.started.elapsed());
    }

    /// Keeps a file that a request is about to take a name from, if a client may have it open without this brick's
    /// knowing.
    pub(super) async fn hold_victim(&self, by: ClientId, request: &Request, victim: Gfid) {
        let directory = match request {
            Request::Unlink(unlink) => unlink.parent,
            Request::Rename(rename) => rename.new_parent,
            _ => return,
        };
        let time = {
            let (mut memory, now) = (self.memory.lock(), self.started.elapsed());
            if memory.may_be_open(victim, now) {
                BACK_WITHIN
            } else if matches!(request, Request::Rename(_))
                || !memory.others(directory, by, Interest::Uses, now).is_empty()
            {
                TOLD_WITHIN
            } else {
                return;
            }
        };
        self.store.hold(&[victim], time).await;
    }
}
