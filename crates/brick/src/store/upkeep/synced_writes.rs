//! Writes that ask for their own sync. In a long streak ([`crate::tree::streak`]), a small one goes to the intent log
//! where the file system would have to commit its journal. An overwrite with fdatasync takes one flush anyway, so it
//! gets a record only if its file has records already.

use bytes::Bytes;
use mortar_sys::{Loc, Result};
use mortar_types::Context;
use parking_lot::MutexGuard;

use crate::intents::{Queued, WRITE_BYTES_MAX, Written};
use crate::store::upkeep::fsync::{Syncing, latch_failure};
use crate::tree::fds::OpenFile;
use crate::tree::identities;
use crate::tree::streak::Interrupted;

/// A write that is about to be made.
#[derive(Clone, Copy)]
pub(crate) struct IntendedWrite<'a> {
    pub(crate) offset: u64,
    pub(crate) data: &'a [u8],
    pub(crate) is_append: bool,
    pub(crate) is_synced: bool,
}

/// What [`Syncing::before_write`] has decided.
pub(crate) struct BegunWrite {
    streak: Interrupted,
    /// The file's records were left in force, so the write must get a record too, or they must be retracted.
    is_for_log: bool,
}

/// A write that the file system has in its cache.
pub(crate) struct DoneWrite {
    pub(crate) begun: BegunWrite,
    pub(crate) offset: u64,
    pub(crate) data: Bytes,
    /// No metadata has to be synced.
    pub(crate) data_only: bool,
}

impl Syncing<'_> {
    /// To be called before every write. The caller holds the inode's lock.
    pub(crate) fn before_write(
        &self,
        open: &OpenFile,
        serial: &MutexGuard<'_, ()>,
        write: IntendedWrite<'_>,
    ) -> Result<BegunWrite> {
        let streak = open.inode.streak().interrupt();
        let is_for_log = write.is_synced && write.data.len() <= WRITE_BYTES_MAX && streak.is_long();
        if is_for_log {
            open.inode.memory().fresh = None;
        } else {
            let fresh_size = open.inode.memory().fresh.as_ref().map(|fresh| fresh.size);
            if !write.is_append || fresh_size != Some(write.offset) {
                self.before_rewrite(open, serial)?;
            }
        }
        Ok(BegunWrite { streak, is_for_log })
    }

    /// Brings the write, and all earlier changes of the file, to the disk or into the log.
    pub(crate) fn sync_write(
        &self,
        ctx: &Context,
        open: &OpenFile,
        serial: MutexGuard<'_, ()>,
        write: DoneWrite,
    ) -> Result<()> {
        let DoneWrite { begun: BegunWrite { streak, is_for_log }, offset, data, data_only } = write;
        if is_for_log && (!data_only || self.intents.holds(open.inode.gfid)) {
            if let Some(queued) = self.queue(open, offset, data) {
                // The log keeps its order, so the next write need not wait until this record is on the disk.
                open.inode.streak().extend(&streak);
                drop(serial);
                return if queued.write() { Ok(()) } else { self.sync_instead(open, &open.inode.serialise()) };
            }
            return self.sync_instead(open, &serial);
        }
        let is_promised = self.promise(ctx, open, &serial);
        drop(serial);
        if !is_promised {
            self.sync_file(open, data_only)?;
        }
        if is_promised || !data_only {
            open.inode.streak().extend(&streak);
        }
        Ok(())
    }

    /// `None` if the log has no room, or the file no kept times: a replay could not restore the backend's.
    fn queue(&self, open: &OpenFile, offset: u64, data: Bytes) -> Option<Queued<'_>> {
        let times = self.tree.attributes().mdata(&open.inode, Loc::Fd(open.fd()))?;
        self.intents.queue_write(Written { gfid: open.inode.gfid, logged_at: identities::now(), times, offset, data })
    }

    /// Syncs a write that has got no record, and retracts the earlier records, which a replay would put over it.
    fn sync_instead(&self, open: &OpenFile, _serial: &MutexGuard<'_, ()>) -> Result<()> {
        open.inode.streak().interrupt();
        self.sync_file(open, false)?;
        if !self.intents.holds(open.inode.gfid) {
            return Ok(());
        }
        // The next fsync must fail too: it would sync the file and leave the records.
        self.intents.retract(open.inode.gfid).inspect_err(|errno| latch_failure(&open.inode, *errno))
    }
}
