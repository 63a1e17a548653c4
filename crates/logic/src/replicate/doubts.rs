//! Quorums with a brick that has joined the set empty.
//!
//! Any two quorums share a brick, which accuses the copies that have missed a change. An exchanged disk has forgotten
//! its accusations, so beside it a stale copy would pass for a good one. Until it is filled, a new brick therefore
//! *doubts* the bricks that were not known to have everything when it joined.

use mortar_types::ChildSet;

/// Whether `members` know of every acknowledged change, given that they are a quorum. `filling`: the bricks of `all`
/// that are known to be new. `doubted`: the bricks that the new ones among `members` doubt.
pub fn know_enough(members: ChildSet, all: ChildSet, filling: ChildSet, doubted: ChildSet) -> bool {
    let whole = all.minus(filling);
    doubted.is_empty() || !members.and(whole).minus(doubted).is_empty() || whole.minus(members).is_empty()
}

#[cfg(test)]
mod tests {
    use mortar_types::SubvolId;

    use super::*;

    fn judged(members: &[usize], filling: &[usize], doubted: &[usize]) -> bool {
        let set = |ids: &[usize]| ids.iter().copied().map(SubvolId).collect();
        know_enough(set(members), ChildSet::all(3), set(filling), set(doubted))
    }

    #[test]
    fn a_new_brick_serves_only_beside_one_that_it_does_not_doubt() {
        assert!(judged(&[1, 2], &[2], &[]));
        assert!(judged(&[0, 2], &[2], &[1]));
        assert!(!judged(&[1, 2], &[2], &[1]));
    }

    #[test]
    fn doubted_bricks_serve_when_no_other_could_know_more() {
        assert!(!judged(&[0, 2], &[2], &[0, 1]));
        assert!(judged(&[0, 1, 2], &[2], &[0, 1]));
        assert!(judged(&[1, 2], &[0, 2], &[1]));
    }
}
