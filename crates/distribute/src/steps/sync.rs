//! Syncs of directories that no application has asked for.

use mortar_types::fop::Fsyncdir;
use mortar_types::{Context, Errno, Fd, Gfid, Outcome};

use crate::state::subvols::{Subvol, Subvols};
use crate::steps::own_requests::internal_xdata;

pub(crate) async fn sync_directory(root: &Context, at: &Subvol, gfid: Gfid) -> Outcome<()> {
    match at.fop(root, Fsyncdir { gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: internal_xdata() }).await {
        Err(failure) if matches!(failure.errno, Errno::ENOTCONN | Errno::EIO | Errno::ENOSPC | Errno::EROFS) => {
            Err(failure)
        }
        // The subvolume lacks the directory, or has GlusterFS's bricks, which sync no directory.
        _ => Ok(()),
    }
}

pub(crate) async fn sync_everywhere(root: &Context, set: &Subvols, gfid: Gfid) -> Outcome<()> {
    let syncs = set.iter().map(|(_, subvol)| sync_directory(root, subvol, gfid));
    futures::future::join_all(syncs).await.into_iter().collect()
}
