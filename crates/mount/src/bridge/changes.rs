//! What each request changes. Prefetched entries are checked against these changes before the kernel gets them.

use mortar_logic::changes::Change;
use mortar_types::Gfid;
use mortar_types::open_flags::O_TRUNC;

use crate::kernel::request::Operation;
use crate::nodes::{NameInDirectory, NodeId};

/// The name that an operation on `parent` creates, if any.
pub(super) fn made_by(parent: NodeId, operation: &Operation) -> Option<NameInDirectory> {
    match operation {
        Operation::Create { name, .. }
        | Operation::Mknod { name, .. }
        | Operation::Mkdir { name, .. }
        | Operation::Symlink { name, .. }
        | Operation::Link { name, .. } => Some(NameInDirectory { parent, name: name.clone() }),
        Operation::Rename { new_parent, new_name, .. } => {
            Some(NameInDirectory { parent: NodeId(*new_parent), name: new_name.clone() })
        }
        _ => None,
    }
}

/// The names and attributes that an operation on `node` changes; `None` if it changes none, or a directory of it is
/// unknown. `gfid` maps a node id to its gfid.
pub(super) fn change_by(node: u64, operation: &Operation, gfid: impl Fn(u64) -> Option<Gfid>) -> Option<Change> {
    let inode = |gfid: Option<Gfid>| Some(Change { inodes: [gfid, None, None], ..Change::default() });
    let own = || gfid(node);
    match operation {
        Operation::Setattr(_)
        | Operation::Write { .. }
        | Operation::Fallocate { .. }
        | Operation::Setxattr { .. }
        | Operation::Removexattr { .. } => inode(own()),
        Operation::Open { flags, .. } if flags & O_TRUNC != 0 => inode(own()),
        Operation::CopyFileRange { node_out, .. } => inode(gfid(*node_out)),
        Operation::Create { name, .. }
        | Operation::Mknod { name, .. }
        | Operation::Mkdir { name, .. }
        | Operation::Symlink { name, .. }
        | Operation::Unlink { name }
        | Operation::Rmdir { name } => {
            let parent = own()?;
            let names = [Some((parent, name.clone())), None];
            // A file that loses a name, or that CREATE found and truncated, may be listed under another name.
            Some(Change { inodes: [Some(parent), None, None], names, links: true })
        }
        Operation::Link { old_node, name } => {
            let parent = own()?;
            let names = [Some((parent, name.clone())), None];
            Some(Change { inodes: [Some(parent), gfid(*old_node), None], names, links: false })
        }
        Operation::Rename { new_parent, name, new_name, .. } => {
            let (old, new) = (own()?, gfid(*new_parent)?);
            let names = [Some((old, name.clone())), Some((new, new_name.clone()))];
            Some(Change { inodes: [Some(old), Some(new), None], names, links: true })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const NAME: Bytes = Bytes::from_static(b"a");

    /// Nodes up to 9 are known, each with its number as its gfid.
    fn gfid(node: u64) -> Option<Gfid> {
        (node < 10).then_some(Gfid(u128::from(node).to_be_bytes()))
    }

    fn changed(operation: &Operation) -> Option<Change> {
        change_by(2, operation, gfid)
    }

    #[test]
    fn what_only_looks_changes_nothing() {
        assert_eq!(changed(&Operation::Lookup { name: NAME }), None);
        assert_eq!(changed(&Operation::Open { flags: 0, open_flags: 0 }), None);
        let truncated = changed(&Operation::Open { flags: O_TRUNC, open_flags: 0 });
        assert_eq!(truncated, Some(Change { inodes: [gfid(2), None, None], ..Change::default() }));
    }

    #[test]
    fn a_removed_name_may_belong_to_a_file_with_others() {
        let change = changed(&Operation::Unlink { name: NAME }).unwrap();
        assert_eq!((change.inodes, change.links), ([gfid(2), None, None], true));
        assert_eq!(change.names, [Some((gfid(2).unwrap(), NAME)), None]);
    }

    #[test]
    fn a_rename_changes_two_directories_and_needs_to_know_both() {
        let rename = |new_parent| Operation::Rename { new_parent, flags: 0, name: NAME, new_name: NAME };
        let change = changed(&rename(3)).unwrap();
        assert_eq!(change.inodes, [gfid(2), gfid(3), None]);
        assert_eq!(change.names, [Some((gfid(2).unwrap(), NAME)), Some((gfid(3).unwrap(), NAME))]);
        assert_eq!(changed(&rename(10)), None);
    }
}
