//! Which bricks the marks of an earlier volume accuse, when its bricks come into a volume under new numbers.
//!
//! A mark names a brick by its number in the earlier volume, and nothing on the bricks shows which of them had that
//! number. But a brick never accuses itself. So a number stands for one of the bricks that do not use it. Where several
//! are left, each of them is accused. That costs a comparison, and an old copy never passes for a good one.
//! Where that guess could leave no good copy at all, the marks cannot be placed ([`unplaced`]).

use std::collections::{BTreeMap, BTreeSet};

/// By brick of one replica set: the old number's xattr, and the new numbers that take its place.
pub type Renamed = Vec<BTreeMap<String, Vec<String>>>;

/// Maps the old ids in each brick's marks to new ones. `accused`: the ids that each brick's marks name. `ids`: the new
/// ids of the bricks.
pub fn rename(accused: &[BTreeSet<String>], ids: &[String]) -> Renamed {
    let meant = meant(accused, ids.len());
    // With two bricks, and whenever all marks agree, the numbers may be the same as before.
    let is_unchanged = meant.iter().all(|(id, bricks)| matches!(bricks[..], [only] if ids.get(only) == Some(*id)));
    if is_unchanged {
        return vec![BTreeMap::new(); accused.len()];
    }
    let new_names = |id: &String| meant[id].iter().map(|brick| ids[*brick].clone()).collect();
    accused.iter().map(|accused| accused.iter().map(|id| (id.clone(), new_names(id))).collect()).collect()
}

/// An old id whose brick can only be guessed, where the guess may accuse the only good copy. That is so unless one of
/// the bricks that name the id holds contents and is itself accused by none. `arbiter`: the brick without contents.
pub fn unplaced(accused: &[BTreeSet<String>], arbiter: Option<usize>) -> Option<&String> {
    let meant = meant(accused, accused.len());
    let is_trusted = |brick: usize| Some(brick) != arbiter && !meant.values().any(|bricks| bricks.contains(&brick));
    // Of two ids that fit only the same brick, one stands for a brick that has left the set.
    let is_guess = |bricks: &Vec<usize>| {
        bricks.len() > 1 || (bricks.len() == 1 && meant.values().filter(|others| *others == bricks).count() > 1)
    };
    let has_source = |id: &String| (0..accused.len()).any(|brick| accused[brick].contains(id) && is_trusted(brick));
    meant.iter().find(|(id, bricks)| is_guess(bricks) && !has_source(id)).map(|(id, _)| *id)
}

/// For each old id, those of the `count` bricks that it may stand for.
fn meant(accused: &[BTreeSet<String>], count: usize) -> BTreeMap<&String, Vec<usize>> {
    let candidates = |id: &String| -> Vec<usize> {
        let accuses = |brick: &usize| accused.get(*brick).is_some_and(|accused| accused.contains(id));
        (0..count).filter(|brick| !accuses(brick)).collect()
    };
    accused.iter().flatten().map(|id| (id, candidates(id))).collect()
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

    fn unplaced_of(accused: &[&[u32]], arbiter: Option<usize>) -> Option<String> {
        let accused: Vec<BTreeSet<String>> = accused.iter().map(|numbers| ids(numbers).into_iter().collect()).collect();
        unplaced(&accused, arbiter).cloned()
    }

    #[test]
    fn marks_are_placed_when_they_fit_one_brick_or_leave_a_good_copy() {
        assert_eq!(unplaced_of(&[&[], &[]], None), None);
        assert_eq!(unplaced_of(&[&[1], &[0]], None), None);
        assert_eq!(unplaced_of(&[&[1, 2], &[]], None), None);
        assert_eq!(unplaced_of(&[&[2], &[], &[]], Some(2)), None);
        assert_eq!(unplaced_of(&[&[1], &[], &[1]], Some(2)), None);
        assert_eq!(unplaced_of(&[&[7], &[7]], None), None);
    }

    #[test]
    fn a_guess_that_may_accuse_every_copy_is_not_made() {
        assert_eq!(unplaced_of(&[&[], &[], &[4]], Some(2)).as_deref(), Some("v-client-4"));
        assert_eq!(unplaced_of(&[&[2], &[5], &[]], None).as_deref(), Some("v-client-2"));
        assert_eq!(unplaced_of(&[&[1, 2], &[0]], None).as_deref(), Some("v-client-1"));
    }

    #[test]
    fn a_brick_that_nobody_can_be_is_forgotten() {
        check(&[&[7], &[7]], &[&[(7, &[])], &[(7, &[])]]);
    }
}
