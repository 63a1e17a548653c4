//! Syncs that no application has asked for.

use mortar_types::fop::{Fsync, Fsyncdir};
use mortar_types::{Context, Errno, Fd, Gfid, Outcome};

use crate::state::subvols::{Subvol, Subvols};
use crate::steps::own_requests::internal_xdata;

pub(crate) async fn sync_directory(root: &Context, at: &Subvol, gfid: Gfid) -> Outcome<()> {
    judge(at.fop(root, Fsyncdir { gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: internal_xdata() }).await)
}

pub(crate) async fn sync_everywhere(root: &Context, set: &Subvols, gfid: Gfid) -> Outcome<()> {
    let syncs = set.iter().map(|(_, subvol)| sync_directory(root, subvol, gfid));
    futures::future::join_all(syncs).await.into_iter().collect()
}

/// Brings a link file that has replaced another file to the disks, before its own file loses the old name. If a power cut
/// undid only the replacement, neither name would lead to the renamed file.
pub(crate) async fn sync_replacement(root: &Context, at: &Subvol, gfid: Gfid) -> Outcome<()> {
    judge(at.fop(root, Fsync { gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: internal_xdata() }).await)
}

/// Fails if something that the subvolume has may not be on its disks.
fn judge<T>(synced: Outcome<T>) -> Outcome<()> {
    match synced {
        Err(failure) if matches!(failure.errno, Errno::ENOTCONN | Errno::EIO | Errno::ENOSPC | Errno::EROFS) => {
            Err(failure)
        }
        // The subvolume lacks the inode, or has GlusterFS's bricks, which sync no directory.
        _ => Ok(()),
    }
}
