//! Wakes processes that wait for a lock file which another client removes.
//!
//! Programs such as Dovecot wait for `NAME.lock` with inotify, and look again only after 100 to 200 ms if no event
//! comes. The kernel raises `IN_DELETE_SELF` only for a removal that it makes itself or is told of. To tell it costs a
//! lookup and the directory's lock, and the mount cannot see which files are watched. So it tells of lock files only,
//! and no recall waits for that.

use std::sync::Arc;
use std::time::Duration;

use mortar_types::Gfid;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::bridge::Bridge;
use crate::kernel::device::Device;

const SUFFIX: &[u8] = b".lock";
/// The most removals that are followed at a time. The waiters for further lock files look again by themselves.
const FOLLOWED_MAX: usize = 64;
/// The pauses before each check that the file is gone. The recall comes from one copy, and the others may not have
/// removed the file yet.
const PAUSES_MS: [u64; 5] = [0, 2, 20, 200, 1000];

pub(super) struct LockFiles {
    device: Arc<Device>,
    followed: Arc<Semaphore>,
    runtime: Handle,
}

impl LockFiles {
    pub(super) fn new(device: Arc<Device>, runtime: Handle) -> Self {
        Self { device, followed: Arc::new(Semaphore::new(FOLLOWED_MAX)), runtime }
    }

    /// To be called when another client has changed the link count of an inode. If the kernel knows it as a lock file
    /// and it has no name left, tells the kernel in the background.
    pub(super) fn follow(&self, bridge: &Arc<Bridge>, gfid: Gfid) {
        let Some((node, places)) = bridge.nodes().names_if_one_ends_in(gfid, SUFFIX) else { return };
        let Ok(permit) = Arc::clone(&self.followed).try_acquire_owned() else { return };
        let (bridge, device) = (Arc::clone(bridge), Arc::clone(&self.device));
        self.runtime.spawn(async move {
            if goes(&bridge, gfid).await {
                tokio::task::spawn_blocking(move || {
                    // The kernel raises the event only when it has no name of the inode left, not even an expired one.
                    // It answers ENOENT if it has dropped a name, or knows another file under it.
                    for place in places {
                        let _ = device.delete_entry(place.parent.0, node.0, &place.name);
                    }
                    drop(permit);
                });
            }
        });
    }
}

/// Whether the inode loses its last name within [`PAUSES_MS`]. The kernel sets the link count to 0 when it is told, so a
/// file that has only lost one of its names, or has moved to another brick, must not be reported.
async fn goes(bridge: &Bridge, gfid: Gfid) -> bool {
    for pause in PAUSES_MS.map(Duration::from_millis) {
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        if bridge.is_removed(gfid).await {
            return true;
        }
    }
    false
}
