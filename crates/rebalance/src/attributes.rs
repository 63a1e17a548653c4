//! Changes of a copy's attributes and xattrs.

use bytes::Bytes;
use mortar_types::fop::setattr_valid::{ATIME, GID, MODE, MTIME, UID};
use mortar_types::fop::{Removexattr, Setattr};
use mortar_types::{Errno, Gfid, Iatt, key};

use super::look::FileState;
use super::own_requests::internal;
use super::{Error, Mover, Subvolume};

impl Mover {
    /// Gives the copy at `target` the attributes in which `new` differs from `old`, unless a client has changed them there.
    /// It sets no others: even the same owner would remove capabilities.
    pub(super) async fn catch_up(&self, target: &Subvolume, old: &FileState, new: &FileState) -> Result<(), Error> {
        let (gfid, stat) = (old.stat.gfid, Iatt { mode: new.mode(), ..new.stat });
        if differences(old, new) == 0 {
            return Ok(());
        }
        let Some(there) = self.look_at_inode(gfid, target).await? else { return Ok(()) };
        let request = |stat, valid| Setattr { gfid, stat, valid, xdata: None };
        match differences(old, new) & !differences(old, &there) {
            0 => Ok(()),
            // A change of owner removes set-ID bits.
            valid if valid & (UID | MODE) == UID => {
                self.must(target, request(Iatt { mode: there.mode(), ..stat }, valid | MODE)).await.map(drop)
            }
            valid => self.must(target, request(stat, valid)).await.map(drop),
        }
    }

    /// An xattr that is already missing is no error.
    pub(super) async fn remove_xattr(&self, at: &Subvolume, gfid: Gfid, key: &str) -> Result<(), Error> {
        let name = Bytes::copy_from_slice(&key::to_bytes(key));
        match self.must(at, Removexattr { gfid, name, xdata: Some(internal()) }).await {
            Err(error) if error.errno() == Some(Errno::ENODATA) => Ok(()),
            outcome => outcome.map(drop),
        }
    }
}

/// The bits of a SETATTR that makes the attributes of `one` those of `other`.
fn differences(one: &FileState, other: &FileState) -> i32 {
    let (was, is) = (&one.stat, &other.stat);
    let fields = [
        (MODE, one.mode() != other.mode()),
        (UID | GID, (was.uid, was.gid) != (is.uid, is.gid)),
        (ATIME, was.atime != is.atime),
        (MTIME, was.mtime != is.mtime),
    ];
    fields.iter().filter(|(_, differs)| *differs).fold(0, |valid, (bits, _)| valid | bits)
}
