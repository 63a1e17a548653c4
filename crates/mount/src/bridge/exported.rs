//! Lookups of inodes that the kernel has forgotten and needs again. The file handles of an NFS server outlive the
//! kernel's cache and the mount. They hold a node's id and generation. The kernel looks up `.` in such a node, and `..`
//! to find the directories above it.

use std::time::Instant;

use bytes::Bytes;
use mortar_types::fop::{Getxattr, Stat};
use mortar_types::{Errno, Gfid, keys};

use super::entries::kept_if;
use super::inodes::Inodes;
use super::response::{Response, Result};
use super::volume::Call;
use crate::nodes::NodeId;

/// Looks up `.` or `..` in `node`. `gfid`: the node's gfid, if it is still in the node table.
pub(super) async fn lookup(
    call: Call<'_>,
    known: &Inodes,
    node: NodeId,
    gfid: Option<Gfid>,
    name: &[u8],
) -> Result<Response> {
    let mut gfid = match gfid {
        Some(gfid) => gfid,
        None => gfid_in(call, Gfid::ROOT, format!("{}{:016x}", keys::INODE_OF_NUMBER, node.0)).await?,
    };
    if name == b".." {
        gfid = gfid_in(call, gfid, keys::PARENT.to_owned()).await?;
    }
    let asked = Instant::now();
    let stat = call.ask(Stat { gfid, xdata: None }).await?.stat;
    // A recall may have come before the node was in the table.
    Ok(Response::entry(&kept_if(false, known.entry_at(None, &stat, asked)?)))
}

/// The gfid that an xattr holds. Bricks of GlusterFS do not have such xattrs.
async fn gfid_in(call: Call<'_>, gfid: Gfid, name: String) -> Result<Gfid> {
    let request = Getxattr { gfid, name: Some(Bytes::from(name.clone())), xdata: None };
    let answer = call.ask(request).await.map_err(|errno| match errno {
        Errno::ENODATA | Errno::ENOENT | Errno::EOPNOTSUPP => Errno::ESTALE,
        errno => errno,
    })?;
    let value = answer.dict.as_ref().and_then(|dict| dict.get_bytes(&name));
    value.and_then(|value| Gfid::from_slice(value)).ok_or(Errno::ESTALE)
}
