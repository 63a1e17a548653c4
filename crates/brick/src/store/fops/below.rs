//! Whether inodes lie below a directory, by the handles of directories and the notes of names.
//!
//! Nothing is remembered: another client may move a file or one of its directories at any moment.

use mortar_sys::Result;
use mortar_types::{Errno, Gfid};

use crate::index::Index;
use crate::tree::resolve::InodePath;
use crate::tree::{Tree, gfid2path};

/// The most directories that are followed upwards. It also stops loops of damaged handles.
const DEPTH_MAX: usize = 16_384;

/// Where an inode is, as seen from a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Whereabouts {
    Outside,
    /// The directory itself, or an inode with a name below it.
    Inside,
    /// The brick has no such inode.
    Absent,
    /// The brick cannot tell: not all of the inode's names are noted, or it is being renamed.
    Unclear,
}

pub(crate) fn whereabouts(tree: &Tree, index: &Index, folder: Gfid, gfid: Gfid) -> Whereabouts {
    match index.virtual_dir(gfid) {
        Some(_) => Whereabouts::Outside,
        None => locate(tree, folder, gfid).unwrap_or(Whereabouts::Unclear),
    }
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
