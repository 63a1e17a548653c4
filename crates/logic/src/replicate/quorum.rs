//! Client quorum (`afr/afr-common.c` afr_has_quorum): which sets of children may serve.

use mortar_types::{ChildSet, Errno, SubvolId};

/// `cluster.quorum-type` and `cluster.quorum-count`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Quorum {
    /// Any one child will do. The default of two replicas.
    None,
    /// More than half, or exactly half with child 0 among them. The default from three replicas on.
    Auto,
    /// At least this many children.
    Fixed(usize),
}

impl Quorum {
    /// The failure that a caller sees when quorum is lost (`afr_quorum_errno`).
    pub const ERRNO: Errno = Errno::ENOTCONN;

    /// The default for this number of children (set in `init` of `afr/afr.c`, not in the volfile).
    pub const fn default_for(children: usize) -> Self {
        if children >= 3 { Self::Auto } else { Self::None }
    }

    /// Whether `members` may serve, of a replica set with `children`. Without quorum at least one child is still needed.
    pub fn is_met(self, members: ChildSet, children: usize) -> bool {
        let count = members.len();
        match self {
            Self::None => count > 0,
            Self::Auto => {
                let doubled = count * 2;
                doubled > children || (doubled == children && count > 0 && members[SubvolId(0)])
            }
            // A count above the number of children would make the volume unusable for ever; AFR caps it too.
            Self::Fixed(needed) => count > 0 && count >= needed.min(children),
        }
    }

    /// Whether two groups of children that have none in common may both serve.
    pub const fn can_split(self, children: usize) -> bool {
        match self {
            Self::None => true,
            Self::Auto => false,
            Self::Fixed(needed) => needed.saturating_mul(2) <= children,
        }
    }

    pub const fn is_configured(self) -> bool {
        !matches!(self, Self::None)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn set(members: &[u8]) -> ChildSet {
        members.iter().map(|member| *member == 1).collect()
    }

    #[test]
    fn auto_needs_more_than_half_or_half_with_child_zero() {
        let check = |members: &[u8]| Quorum::Auto.is_met(set(members), members.len());
        assert!(check(&[1, 0]) && !check(&[0, 1]));
        assert!(check(&[1, 1, 0]) && check(&[0, 1, 1]) && !check(&[1, 0, 0]));
        assert!(check(&[1, 0, 0, 1]) && !check(&[0, 1, 1, 0]));
        assert!(check(&[1]) && !check(&[0]));
    }

    #[test]
    fn none_needs_one_and_fixed_needs_its_count() {
        assert!(Quorum::None.is_met(set(&[0, 1]), 2) && !Quorum::None.is_met(set(&[0, 0]), 2));
        assert!(!Quorum::Fixed(2).is_met(set(&[1, 0]), 2) && Quorum::Fixed(2).is_met(set(&[1, 1]), 2));
        assert!(Quorum::Fixed(9).is_met(set(&[1, 1]), 2) && !Quorum::Fixed(0).is_met(set(&[0, 0]), 2));
    }

    #[test]
    fn defaults_follow_the_replica_count() {
        assert_eq!([1, 2, 3, 4].map(Quorum::default_for), [Quorum::None, Quorum::None, Quorum::Auto, Quorum::Auto]);
    }

    #[test]
    fn a_set_can_split_if_some_children_and_the_rest_may_both_serve() {
        for children in 2..6 {
            for quorum in (0..7).map(Quorum::Fixed).chain([Quorum::None, Quorum::Auto]) {
                let both_serve = |first: usize| {
                    let some: ChildSet = (0..children).map(|child| child < first).collect();
                    quorum.is_met(some, children) && quorum.is_met(ChildSet::all(children).minus(some), children)
                };
                assert_eq!(quorum.can_split(children), (1..children).any(both_serve), "{quorum:?} of {children}");
            }
        }
    }

    proptest! {
        /// Two disjoint sets can never both have quorum: that is what quorum is for.
        #[test]
        fn auto_never_serves_two_disjoint_sets(owners in proptest::collection::vec(0u8..3, 1..8)) {
            let serves = |which: u8| Quorum::Auto.is_met(owners.iter().map(|o| *o == which).collect(), owners.len());
            prop_assert!(!(serves(0) && serves(1)));
        }
    }
}
