//! Syncs a quickly growing file in the background, so that the disk works while the next bytes arrive.
//!
//! The kernel would keep gigabytes in memory, and the writer would stand still during the sync that follows: its own, or
//! the one with which replication clears its dirty mark.

use std::os::fd::AsFd as _;
use std::sync::Arc;

use mortar_sys::at::{self, OpenFlags};
use mortar_sys::file;

use crate::store::upkeep::fsync::latch_failure;
use crate::tree::Tree;
use crate::tree::handle_path::HandlePath;
use crate::tree::inode::Inode;

/// The growth after which a sync begins. Each one commits the file system's journal.
const SYNCED_EVERY_BYTES: u64 = 16 << 20;

/// Notes that a write has taken new blocks of 512 bytes. Overwrites do not count: the same pages may change again.
pub(crate) fn note_growth(tree: &Tree, inode: &Arc<Inode>, blocks: u64) {
    {
        let mut memory = inode.memory();
        memory.grown_bytes = memory.grown_bytes.saturating_add(blocks.saturating_mul(512));
        if memory.grown_bytes < SYNCED_EVERY_BYTES || memory.is_syncing_growth {
            return;
        }
        (memory.grown_bytes, memory.is_syncing_growth) = (0, true);
    }
    let sync = GrowthSync(Arc::clone(inode));
    // The kernel reports a failure once per descriptor, so a client's descriptor must not be used.
    let Ok(opened) = at::open(tree.root_fd(), HandlePath::new(inode.gfid).as_bytes(), OpenFlags::RDONLY, 0) else {
        return;
    };
    // Best effort: nothing is promised of this sync.
    let _ = std::thread::Builder::new().name("stream".to_owned()).spawn(move || {
        if let Err(errno) = file::fdatasync(opened.as_fd()) {
            latch_failure(&sync.0, errno);
        }
        drop(sync);
    });
}

/// Allows the file's next sync when it is dropped.
struct GrowthSync(Arc<Inode>);

impl Drop for GrowthSync {
    fn drop(&mut self) {
        self.0.memory().is_syncing_growth = false;
    }
}
