//! Which bricks the marks of an earlier volume accuse, when a volume is created anew over its bricks.
//!
//! A mark names a brick by its number in the earlier volume, and nothing on the bricks shows which of them had that
//! number. But a brick never accuses itself. So a number stands for one of the bricks that do not use it. Where several
//! are left, each of them is accused. That costs a comparison, and an old copy never passes for a good one.

use std::collections::{BTreeMap, BTreeSet};

/// By brick of one replica set: the old number's xattr, and the new numbers that take its place.
pub type Renamed = Vec<BTreeMap<String, Vec<String>>>;

/// Maps the old ids in each brick's marks to new ones. `accused`: the ids that each brick's marks name. `ids`: the new
/// ids of the bricks.
pub fn rename(accused: &[BTreeSet<String>], ids: &[String]) -> Renamed {
    let old: BTreeSet<&String> = accused.iter().flatten().collect();
    let meant = |id: &String| -> Vec<usize> {
        let accuses = |brick: &usize| accused.get(*brick).is_some_and(|accused| accused.contains(id));
        (0..ids.len()).filter(|brick| !accuses(brick)).collect()
    };
    let meant: BTreeMap<&String, Vec<usize>> = old.into_iter().map(|id| (id, meant(id))).collect();
    // With two bricks, and whenever all marks agree, the numbers may be the same as before.
    let is_unchanged = meant.iter().all(|(id, bricks)| matches!(bricks[..], [only] if ids.get(only) == Some(*id)));
    if is_unchanged {
        return vec![BTreeMap::new(); accused.len()];
    }
    let new_names = |id: &String| meant[id].iter().map(|brick| ids[*brick].clone()).collect();
    accused.iter().map(|accused| accused.iter().map(|id| (id.clone(), new_names(id))).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(numbers: &[u32]) -> Vec<String> {
        numbers.iter().map(|number| format!("v-client-{number}")).collect()
    }

    fn check(accused: &[&[u32]], expected: &[&[(u32, &[u32])]]) {
        let accused: Vec<BTreeSet<String>> = accused.iter().map(|numbers| ids(numbers).into_iter().collect()).collect();
        let pair = |(old, new): &(u32, &[u32])| (ids(&[*old]).remove(0), ids(new));
        let expected: Renamed = expected.iter().map(|renamed| renamed.iter().map(pair).collect()).collect();
        let now: Vec<String> = ids(&(0..accused.len() as u32).collect::<Vec<_>>());
        assert_eq!(rename(&accused, &now), expected);
    }

    #[test]
    fn numbers_that_are_as_they_were_stay() {
        check(&[&[], &[]], &[&[], &[]]);
        check(&[&[1], &[]], &[&[], &[]]);
        check(&[&[1], &[0]], &[&[], &[]]);
        check(&[&[2], &[2], &[]], &[&[], &[], &[]]);
    }

    #[test]
    fn of_two_bricks_the_other_one_is_meant_whatever_its_number_was() {
        // The first was once removed and added again, as number 2.
        check(&[&[], &[2]], &[&[], &[(2, &[0])]]);
        // They are named in another order now.
        check(&[&[0], &[]], &[&[(0, &[1])], &[]]);
    }

    #[test]
    fn where_two_may_be_meant_both_are_accused() {
        check(&[&[2], &[], &[]], &[&[(2, &[1, 2])], &[], &[]]);
        check(&[&[5], &[5], &[]], &[&[(5, &[2])], &[(5, &[2])], &[]]);
    }

    #[test]
    fn a_brick_that_nobody_can_be_is_forgotten() {
        check(&[&[7], &[7]], &[&[(7, &[])], &[(7, &[])]]);
    }
}
