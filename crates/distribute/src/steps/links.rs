//! Link files: empty files that say on which subvolume the real one is.

use std::sync::Arc;

use bytes::Bytes;
use mortar_logic::distribute::linkto::{self, Phase};
use mortar_types::fop::{ChangeReply, Mknod, Setattr, Setxattr, Unlink, setattr_valid};
use mortar_types::{Context, Dict, Errno, Failure, Gfid, Iatt, Outcome, Value, keys};

use crate::state::subvols::Subvol;
use crate::steps::own_requests::{internal_xdata, new_directory_xdata};

/// Guards of an unlink on the brick (`dht-common.h`).
const UNLINK_ONLY_IF_LINKTO: &str = "unlink-only-if-dht-linkto-file";
const DONT_UNLINK_FOR_OPEN_FD: &str = "dont-unlink-for-open-fd";
const FILE_TYPE_REGULAR: u32 = 0o100_000;

/// Makes a link file at `at` that points to the file of `stat` on `target` (`dht-linkfile.c` dht_linkfile_create).
pub(crate) async fn make_link(
    root: &Context,
    at: &Arc<Subvol>,
    name: (Gfid, &Bytes),
    stat: &Iatt,
    target: &Arc<Subvol>,
) -> Outcome<()> {
    make_link_with(root, at, name, stat, target, new_directory_xdata(stat.gfid)).await
}

/// As [`make_link`], for a lookup that has found the link file missing.
///
/// # Errors
/// EBUSY if the file itself has moved to `at` since. It would get the name, which a client may have removed there.
pub(crate) async fn restore_link(
    root: &Context,
    at: &Arc<Subvol>,
    name: (Gfid, &Bytes),
    stat: &Iatt,
    target: &Arc<Subvol>,
) -> Outcome<()> {
    let xdata = new_directory_xdata(stat.gfid).with(keys::INTERNAL_FOP, Value::str(linkto::ONLY_LINK_FILE));
    make_link_with(root, at, name, stat, target, xdata).await
}

async fn make_link_with(
    root: &Context,
    at: &Arc<Subvol>,
    (parent, name): (Gfid, &Bytes),
    stat: &Iatt,
    target: &Arc<Subvol>,
    xdata: Dict,
) -> Outcome<()> {
    let xdata = xdata.with(keys::XATTR_DHT_LINKTO, linkto::value(&target.name));
    let mode = FILE_TYPE_REGULAR | linkto::MODE;
    let mknod = Mknod { parent, dev: 0, mode, umask: 0, name: name.clone(), xdata: Some(xdata) };
    let made = at.fop(root, mknod).await?.stat;
    redirect(root, at, &made, target).await?;
    if (stat.uid, stat.gid) != (0, 0) {
        let valid = setattr_valid::UID | setattr_valid::GID;
        let xdata = internal_xdata();
        // Only quotas look at a link file's owner.
        drop(at.fop(root, Setattr { gfid: stat.gfid, stat: *stat, valid, xdata }).await);
    }
    Ok(())
}

/// Makes sure that the inode `made` is a link file to `target`. If a brick already has an inode of that gfid, MKNOD
/// gives the name to that inode. It may be a link file with other names, which can point elsewhere. Or it may be left
/// from a file that moved away while it was open: a client may have changed its mode, and it would be taken for the
/// real file.
async fn redirect(root: &Context, at: &Arc<Subvol>, made: &Iatt, target: &Arc<Subvol>) -> Outcome<()> {
    let (gfid, is_link) = (made.gfid, linkto::may_be_link(made));
    // The file is at the target already, so a mark that says "being copied" is stale.
    if !is_link && (made.nlink == 1 || linkto::phase(made) == Phase::Copying) {
        cov_mark::hit!(remains_get_the_mode_of_a_link_file);
        make_mode_of_link(root, at, gfid).await?;
    }
    if made.nlink > 1 || made.size > 0 || !is_link {
        point_to(root, at, gfid, target).await?;
    }
    Ok(())
}

/// Gives a link file another target.
pub(crate) async fn point_to(root: &Context, at: &Arc<Subvol>, gfid: Gfid, target: &Arc<Subvol>) -> Outcome<()> {
    let dict = Some(Dict::new().with(keys::XATTR_DHT_LINKTO, linkto::value(&target.name)));
    at.fop(root, Setxattr { gfid, flags: 0, dict, xdata: internal_xdata() }).await.map(drop)
}

/// Sets the mode by which clients recognise a link file.
pub(crate) async fn make_mode_of_link(root: &Context, at: &Arc<Subvol>, gfid: Gfid) -> Outcome<()> {
    set_mode(root, at, gfid, linkto::MODE).await
}

/// Sets exactly this mode, including any marks of a move, by an internal request.
pub(crate) async fn set_mode(root: &Context, at: &Arc<Subvol>, gfid: Gfid, mode: u32) -> Outcome<()> {
    let stat = Iatt { mode, ..Iatt::default() };
    let setattr = Setattr { gfid, stat, valid: setattr_valid::MODE, xdata: internal_xdata() };
    at.fop(root, setattr).await.map(drop)
}

/// As [`make_link`], but replaces a link file that has the name. The caller must hold the name's lock and know that what
/// is there leads to nothing.
pub(crate) async fn force_link(
    root: &Context,
    at: &Arc<Subvol>,
    name: (Gfid, &Bytes),
    stat: &Iatt,
    target: &Arc<Subvol>,
) -> Outcome<()> {
    match make_link(root, at, name, stat, target).await {
        Err(failure) if failure.errno == Errno::EEXIST => {
            unlink_link(root, at, name.0, name.1, false).await?;
            make_link(root, at, name, stat, target).await
        }
        made => made,
    }
}

/// Removes a link file, and nothing else. `closed`: only if no client has it open.
pub(crate) async fn unlink_link(
    root: &Context,
    at: &Arc<Subvol>,
    parent: Gfid,
    name: &Bytes,
    closed: bool,
) -> Outcome<()> {
    let mut xdata = Dict::new()
        .with(UNLINK_ONLY_IF_LINKTO, Value::Int(1))
        .with(keys::INTERNAL_FOP, Value::str("yes"))
        .with("glusters.marker.dont-account", Value::str("yes"));
    if closed {
        xdata.set(DONT_UNLINK_FOR_OPEN_FD, Value::Int(1));
    }
    at.fop(root, Unlink { parent, name: name.clone(), flags: 0, xdata: Some(xdata) }).await?;
    Ok(())
}

/// Removes the link file of a name whose creation failed with `refusal`. Keeps it if the errno leaves open whether the
/// name was made: a link file that leads nowhere is cleaned up later, but a file without one is not found.
pub(crate) async fn take_back(root: &Context, at: &Arc<Subvol>, parent: Gfid, name: &Bytes, refusal: &Failure) {
    if !may_be_made(refusal) {
        drop(unlink_link(root, at, parent, name, false).await);
    }
}

pub(crate) const fn may_be_made(failure: &Failure) -> bool {
    matches!(failure.errno, Errno::ENOTCONN | Errno::EIO | Errno::ETIMEDOUT)
}

/// Removes a name of a real file, as an internal step of a rename or an unlink.
///
/// # Errors
/// ENOENT also if the name leads to another inode than `gfid` by now. Creations and removals take no lock of this layer.
pub(crate) async fn unlink_part(
    root: &Context,
    at: &Arc<Subvol>,
    (parent, name): (Gfid, &Bytes),
    gfid: Gfid,
) -> Outcome<ChangeReply> {
    let xdata = Dict::new()
        .with(keys::INTERNAL_FOP, Value::str("yes"))
        .with("glusters.marker.dont-account", Value::str("yes"))
        .with(keys::ONLY_INODE, Value::Gfid(gfid));
    match at.fop(root, Unlink { parent, name: name.clone(), flags: 0, xdata: Some(xdata) }).await {
        Err(failure) if failure.errno == Errno::EBUSY => {
            cov_mark::hit!(new_file_keeps_a_name_that_was_to_go);
            Err(Errno::ENOENT.into())
        }
        outcome => outcome,
    }
}
