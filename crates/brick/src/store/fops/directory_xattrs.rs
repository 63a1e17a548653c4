//! SETXATTR that gives a directory the xattrs of another subvolume (`posix-inode-fd-ops.c`, sync_backend_xattrs). Xattrs
//! that were removed there while this brick was away must be removed here, too.

use mortar_sys::{Loc, Result, xattr};
use mortar_types::keys::{SYNC_BACKEND_XATTRS, XATTR_ACL_ACCESS, XATTR_ACL_DEFAULT};
use mortar_types::{Context, Dict, key};

use crate::store::fops::xattrs::Xattrs;
use crate::tree::inode::Inode;

/// What distribute keeps alike on all subvolumes, beside `user.*`. The times are merged.
const SYNCED: [&str; 5] = [
    XATTR_ACL_ACCESS,
    XATTR_ACL_DEFAULT,
    "trusted.glusterfs.quota.limit-set",
    "trusted.glusterfs.quota.limit-objects",
    mortar_types::keys::XATTR_SELINUX_KEPT,
];

impl Xattrs<'_> {
    /// Removes the `user.*` and [`SYNCED`] xattrs that `dict` lacks, if `xdata` says that `dict` is complete.
    pub(super) fn drop_other_xattrs(
        &self,
        ctx: &Context,
        inode: &Inode,
        loc: Loc<'_>,
        dict: &Dict,
        xdata: Option<&Dict>,
    ) -> Result<()> {
        if xdata.and_then(|xdata| xdata.get_i64(SYNC_BACKEND_XATTRS)).unwrap_or(0) == 0 {
            return Ok(());
        }
        for name in xattr::list(loc)?.iter() {
            let key = key::of_bytes(name);
            if (key.starts_with("user.") || SYNCED.contains(&&*key)) && !dict.contains(&key) {
                self.remove_one(ctx, inode, loc, &key)?;
            }
        }
        Ok(())
    }
}
