//! The gfids of what lies below `.snaps`.
//!
//! An inode has another one for each snapshot, and for each `.snaps` that leads to it: a kernel gives a directory one name.
//! They are hashes, so they stay the same on every mount. One that is no longer remembered is stale, and is looked up
//! again by its path.

use mortar_logic::recent::RecentMap;
use mortar_types::Gfid;
use xxhash_rust::xxh64::xxh64;

/// How many inodes are remembered at least.
const REMEMBERED: usize = 1 << 18;
/// Lies over the version of a UUID, so no random gfid has it.
const MARK: [u8; 4] = *b"snap";
const MARK_AT: std::ops::Range<usize> = 4..8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SnapsNode {
    /// The volume's directory whose `.snaps` has led here.
    pub(super) entry: Gfid,
    /// The snapshot's number, and the inode's gfid in it. `None` for `.snaps` itself.
    pub(super) within: Option<(u64, Gfid)>,
}

pub(super) fn is_virtual(gfid: Gfid) -> bool {
    gfid.0[MARK_AT] == MARK
}

#[derive(Default)]
pub(super) struct SnapsNodes(RecentMap<Gfid, SnapsNode, REMEMBERED>);

impl SnapsNodes {
    pub(super) fn get(&self, gfid: Gfid) -> Option<SnapsNode> {
        self.0.get(&gfid)
    }

    /// Remembers the node, and returns its gfid.
    pub(super) fn add(&self, node: SnapsNode) -> Gfid {
        let (number, inode) = node.within.unwrap_or_default();
        let bytes = [node.entry.0, inode.0];
        let [high, low] = [!number, number].map(|seed| u128::from(xxh64(bytes.as_flattened(), seed)));
        let mut gfid = Gfid((high << 64 | low).to_be_bytes());
        gfid.0[MARK_AT].copy_from_slice(&MARK);
        self.0.insert(gfid, node);
        gfid
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn each_way_to_an_inode_has_its_own_number() {
        let (nodes, dir) = (SnapsNodes::default(), Gfid::random());
        let ways = [(dir, None), (dir, Some((1, dir))), (dir, Some((2, dir))), (Gfid::ROOT, Some((1, dir)))];
        let ways = ways.map(|(entry, within)| SnapsNode { entry, within });
        let gfids = ways.map(|node| nodes.add(node));
        assert_eq!(gfids.map(|gfid| nodes.get(gfid)), ways.map(Some));
        assert_eq!(gfids.iter().map(Gfid::ino).collect::<HashSet<_>>().len(), 4);
        assert!(gfids.into_iter().all(is_virtual) && !is_virtual(dir));
    }
}
