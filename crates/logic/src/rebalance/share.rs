//! Which node moves a file: one of those that have a brick of the subvolume where it is (`dht-rebalance.c`
//! gf_defrag_should_i_migrate). All nodes decide alike without talking, and a node that is down leaves its share to another.

use mortar_types::Gfid;
use uuid::Uuid;

/// Whether `node` moves the file. `nodes`: of the subvolume's bricks in order, `None` for a brick that does not answer; the
/// hash is over the gfid's text, as in GlusterFS.
pub fn is_ours(gfid: Gfid, nodes: &[Option<Uuid>], node: Uuid) -> bool {
    if nodes.is_empty() {
        return false;
    }
    let hash = crate::distribute::hash::davies_meyer(gfid.to_string().as_bytes()) as usize;
    let owner = nodes[hash % nodes.len()].or_else(|| nodes.iter().flatten().next().copied());
    owner == Some(node)
}

/// The sort key by which `node` orders directories. Each node has its own order, so that nodes do not meet in one
/// directory and wait for each other's locks.
pub fn turn(directory: Gfid, node: Uuid) -> u32 {
    crate::distribute::hash::davies_meyer(format!("{directory}{node}").as_bytes())
}

/// The node that finishes a directory in which no file has to move: the one with the lowest [`turn`].
pub fn keeper(directory: Gfid, nodes: impl Iterator<Item = Uuid>) -> Option<Uuid> {
    nodes.min_by_key(|node| (turn(directory, *node), *node))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gfid(at: u8) -> Gfid {
        Gfid([at; 16])
    }

    #[test]
    fn every_file_has_exactly_one_mover() {
        let (a, b, c) = (Uuid::from_u128(1), Uuid::from_u128(2), Uuid::from_u128(3));
        for nodes in [vec![Some(a), Some(b)], vec![Some(a), None], vec![None, Some(b), Some(c)], vec![Some(c)]] {
            for at in 0..=255 {
                let movers = [a, b, c].into_iter().filter(|node| is_ours(gfid(at), &nodes, *node)).count();
                assert_eq!(movers, 1, "{nodes:?}");
            }
        }
    }

    #[test]
    fn work_is_shared() {
        let (a, b) = (Uuid::from_u128(1), Uuid::from_u128(2));
        let ours = (0..=255).filter(|at| is_ours(gfid(*at), &[Some(a), Some(b)], a)).count();
        assert!((64..192).contains(&ours), "{ours}");
    }

    #[test]
    fn nodes_begin_at_different_places() {
        let order = |node: u128| {
            let mut directories: Vec<u8> = (0..100).collect();
            directories.sort_by_key(|at| turn(gfid(*at), Uuid::from_u128(node)));
            directories
        };
        let meet = order(1).into_iter().zip(order(2)).filter(|(one, other)| one == other).count();
        assert!(meet < 10, "{meet}");
    }

    #[test]
    fn directories_are_kept_by_all_nodes_alike() {
        let nodes = [1, 2, 3].map(Uuid::from_u128);
        for node in nodes {
            let kept = (0..=255).filter(|at| keeper(gfid(*at), nodes.into_iter()) == Some(node)).count();
            assert!((40..130).contains(&kept), "{kept}");
        }
        assert_eq!(keeper(gfid(1), [].into_iter()), None);
    }

    #[test]
    fn where_nobody_answers_nobody_moves() {
        assert!(!is_ours(gfid(1), &[None, None], Uuid::from_u128(1)));
        assert!(!is_ours(gfid(1), &[], Uuid::from_u128(1)));
    }
}
