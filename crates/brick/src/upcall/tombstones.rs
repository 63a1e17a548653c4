//! Inodes that clients have removed while another copy was away ([`keys::TOMBSTONE`]).
//!
//! That copy is accused of the name that was removed. After a power cut of all, it may alone have kept a rename of the
//! inode to another directory, where no mark speaks against it. Its heal would then bring the inode back, with all
//! that was in it.

use mortar_logic::recent::RecentMap;
use mortar_types::{Errno, Failure, Gfid, Request, Value, keys};

/// Half of the inodes that are remembered at most. None outlasts the brick's process.
const GENERATION: usize = 65_536;

#[derive(Default)]
pub(super) struct Tombstones(RecentMap<Gfid, (), GENERATION>);

impl Tombstones {
    /// Whether a removal asks to leave a tombstone, or a lookup asks for one.
    pub(super) fn concern(request: &Request) -> bool {
        request.xdata().is_some_and(|xdata| xdata.contains(keys::TOMBSTONE))
    }

    pub(super) fn leave(&self, gfid: Gfid) {
        self.0.insert(gfid, ());
    }

    /// Says in the failure of a lookup that the inode was removed.
    pub(super) fn explain(&self, gfid: Gfid, mut failure: Failure) -> Failure {
        if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) && self.0.get(&gfid).is_some() {
            failure.xdata.get_or_insert_default().set(keys::TOMBSTONE, Value::Int(1));
        }
        failure
    }
}
