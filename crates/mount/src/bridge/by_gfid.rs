//! The virtual directory `.gfid` in the mount's root (option `aux-gfid-mount`), in which each inode has its gfid as its
//! name. Admins use it to reach what `heal info` lists by gfid alone.
//!
//! Only root may use it, because such a path passes none of the directories above the inode. The kernel gives a directory
//! a single name, so it moves a directory between its two paths, which getcwd(3) shows.

use std::time::{Duration, Instant};

use bytes::Bytes;
use mortar_types::fop::Lookup;
use mortar_types::{Errno, Gfid, Iatt};

use super::attributes;
use super::callers::is_root;
use super::entries::kept_if;
use super::inodes::{Inode, Inodes};
use super::response::{Response, Result};
use super::volume::Call;
use crate::kernel::request::Operation;
use crate::nodes::NodeId;

const NAME: &[u8] = b".gfid";
/// The gfid that GlusterFS reserves for the directory.
const GFID: Gfid = Gfid(13_u128.to_be_bytes());
/// A directory that only its owner, root, can pass.
const MODE: u32 = 0o040_700;

/// Whether the operation is on the virtual directory, its name, or a name in it.
pub(super) fn is_concerned(known: &Inodes, node: NodeId, operation: &Operation) -> bool {
    let is_virtual = |node| known.nodes.gfid(node) == Some(GFID);
    let is_taken = |parent, name: &[u8]| is_virtual(parent) || parent == NodeId::ROOT && name == NAME;
    is_taken(node, operation.name().map_or(&[], |name| name))
        || matches!(operation, Operation::Rename { new_parent, new_name, .. } if is_taken(NodeId(*new_parent), new_name))
}

pub(super) async fn perform(call: Call<'_>, known: &Inodes, node: NodeId, operation: &Operation) -> Result<Response> {
    let own = Iatt { gfid: GFID, ino: 13, mode: MODE, nlink: 2, ..Iatt::default() };
    match operation {
        Operation::Lookup { .. } if node == NodeId::ROOT => entry(known, &own, Instant::now()),
        Operation::Lookup { .. } | Operation::Access { .. } if !is_root(call.ctx) => Err(Errno::EACCES),
        Operation::Lookup { name } => lookup(call, known, name).await,
        Operation::Getattr { .. } => Ok(Inode { node, gfid: GFID, known }.attributes(&own, Duration::ZERO)),
        Operation::Access { .. } => Ok(Response::empty()),
        Operation::Statfs => attributes::statfs(call, known.nodes.gfid(NodeId::ROOT).ok_or(Errno::ESTALE)?).await,
        Operation::Getxattr { .. } => Err(Errno::ENODATA),
        Operation::Opendir | Operation::Listxattr { .. } => Err(Errno::EOPNOTSUPP),
        _ => Err(Errno::EPERM),
    }
}

async fn lookup(call: Call<'_>, known: &Inodes, name: &[u8]) -> Result<Response> {
    let gfid = std::str::from_utf8(name).ok().and_then(|text| text.parse::<Gfid>().ok());
    let gfid = gfid.filter(|gfid| !gfid.is_null()).ok_or(Errno::ENOENT)?;
    if known.nodes.find(gfid) == Some(NodeId::ROOT) {
        // The kernel cannot have the root inside itself.
        return Err(Errno::ELOOP);
    }
    let asked = Instant::now();
    let found = call.ask(Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None }).await;
    entry(known, &found.map_err(|errno| if errno == Errno::ESTALE { Errno::ENOENT } else { errno })?.stat, asked)
}

/// An entry that the kernel does not cache: no brick would recall its name.
fn entry(known: &Inodes, stat: &Iatt, asked: Instant) -> Result<Response> {
    Ok(Response::entry(&kept_if(false, known.entry_at(None, stat, asked)?)))
}
