//! Removed files that clients may open yet.
//!
//! * A client whose connection ends may have been cut off only, and then opens its files again by their gfids.
//! * What a client has opened without the bricks' knowing, it opens when a brick tells it that the file is about to lose a name. While it is
//!   cut off it does not hear that. And it may have heard of the file from the listing of another replica alone, which tells it while this
//!   one removes the file.
//! * A process that has found a file by its name opens it a moment later. If the file was replaced meanwhile, the kernel tries again only once, also on
//!   the host that replaces it.
//!
//! In all these cases the store keeps the files for some time.

use std::time::Duration;

use mortar_types::fop::Ipc;
use mortar_types::{ClientId, Context, Dict, Gfid, Pid, Request, Value, keys};

use super::CacheInvalidation;
use super::memory::Interest;
use super::recalls::PATIENCE;

/// A switch that starts anew takes less. Until then the space of such files is missing from the disk.
const BACK_WITHIN: Duration = Duration::from_secs(60);
/// The replicas begin to remove a file at the same moment, and none waits longer for its clients.
const TOLD_WITHIN: Duration = PATIENCE.saturating_mul(2);

impl CacheInvalidation {
    /// Keeps the files of a client that may be back: those that have lost their last name, and those that lose it in the next time.
    pub async fn hold_for_return(&self, files: &[Gfid]) {
        self.hold(files, BACK_WITHIN).await;
    }

    /// The client was cut off. To be called before [`Self::disconnect`].
    pub fn lose(&self, client: ClientId) {
        self.memory.lock().lose_client(client, self.started.elapsed());
    }

    /// Keeps a file that a request is about to take a name from, if somebody may have it open without this brick's knowing.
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
        self.hold(&[victim], time).await;
    }

    async fn hold(&self, files: &[Gfid], time: Duration) {
        if files.is_empty() {
            return;
        }
        let gfids: Vec<u8> = files.iter().flat_map(|gfid| gfid.0).collect();
        let time = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let xdata = Dict::new().with(keys::HELD, Value::Ptr(gfids.into())).with(keys::HELD_MS, Value::Uint(time));
        let request = Ipc { op: keys::IPC_HOLD, xdata: Some(xdata) };
        // Stores that keep nothing say so.
        let _ = self.inner.fop(&Context::internal(Pid(0)), request).await;
    }
}
