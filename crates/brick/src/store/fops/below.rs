//! Whether inodes lie below a directory ([`keys::IPC_BELOW`]), by the handles of directories and the notes of names.
//!
//! Nothing is remembered: another client may move a file or one of its directories at any moment.

use mortar_sys::Result;
use mortar_types::fop::{AckReply, Ipc};
use mortar_types::{Dict, Errno, Gfid, Value, keys};

use crate::index::Index;
use crate::tree::resolve::InodePath;
use crate::tree::{Tree, gfid2path};

/// The most directories that are followed upwards. It also stops loops of damaged handles.
const DEPTH_MAX: usize = 16_384;

/// Where an inode is, as seen from a directory. The number is the byte in the reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Whereabouts {
    Outside = 0,
    /// The directory itself, or an inode with a name below it.
    Inside = 1,
    /// The brick has no such inode.
    Absent = 2,
    /// The brick cannot tell: not all of the inode's names are noted, or it is being renamed.
    Unclear = 3,
}

impl Whereabouts {
    pub(crate) const fn of_byte(byte: u8) -> Self {
        match byte {
            1 => Self::Inside,
            2 => Self::Absent,
            3 => Self::Unclear,
            _ => Self::Outside,
        }
    }
}

/// Performs [`keys::IPC_BELOW`].
pub(crate) fn locate_all(tree: &Tree, index: &Index, request: &Ipc) -> Result<AckReply> {
    let gfids = request.xdata.as_ref().and_then(|xdata| xdata.get_bytes(keys::BELOW)).ok_or(Errno::EINVAL)?;
    let (folder, inodes) = gfids.as_chunks().0.split_first().ok_or(Errno::EINVAL)?;
    let locate = |gfid: Gfid| match index.virtual_dir(gfid) {
        Some(_) => Whereabouts::Outside,
        None => locate(tree, Gfid(*folder), gfid).unwrap_or(Whereabouts::Unclear),
    };
    let found: Vec<u8> = inodes.iter().map(|gfid| locate(Gfid(*gfid)) as u8).collect();
    Ok(AckReply { xdata: Some(Dict::new().with(keys::BELOW, Value::ptr(found))) })
}

fn locate(tree: &Tree, folder: Gfid, gfid: Gfid) -> Result<Whereabouts> {
    if gfid == folder {
        return Ok(Whereabouts::Inside);
    }
    let (node, stat) = match tree.find_with_stat(gfid) {
        Err(Errno::ENOENT) if tree.removed.get(gfid).is_none() => return Ok(Whereabouts::Absent),
        found => found?,
    };
    if node.is_dir() {
        return locate_dir(tree, folder, gfid);
    }
    // A file that has lost its last name keeps the note of it.
    let is_nameless = matches!(node.place, InodePath::Unlinked(_));
    let mut outside = 0;
    for (parent, name) in gfid2path::list(node.loc())? {
        if is_nameless || tree.notes().leads_to(parent, &name, gfid) {
            match locate_dir(tree, folder, parent)? {
                Whereabouts::Inside => return Ok(Whereabouts::Inside),
                _ => outside += 1,
            }
        }
    }
    // One of the links is the handle.
    let is_all_seen = outside > 0 && stat.is_some_and(|stat| outside + 1 >= stat.st_nlink);
    Ok(if is_all_seen { Whereabouts::Outside } else { Whereabouts::Unclear })
}

fn locate_dir(tree: &Tree, folder: Gfid, mut dir: Gfid) -> Result<Whereabouts> {
    for _ in 0..DEPTH_MAX {
        if dir == folder {
            return Ok(Whereabouts::Inside);
        }
        if dir.is_root() {
            return Ok(Whereabouts::Outside);
        }
        dir = tree.dir_handle(dir)?.parent;
    }
    Err(Errno::ELOOP)
}
