//! Which snapshot a brick copies next from another brick of its replica set (ADR 34).

use std::collections::BTreeSet;

/// What a brick that lacks snapshots does next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PastStep {
    /// `source` is a place in the set, and `until` the next snapshot that both hold.
    Copy { source: usize, number: u64, until: u64 },
    /// The bricks hold no later snapshot in common, so one must be taken.
    Cut,
}

/// The step of the brick at `sink`; `None` if it lacks nothing that another has.
///
/// `wanted`: the snapshots that the set should hold, the oldest first. `held`: what each brick holds, if it answers.
/// The newest is copied first, so that each copy has only the records of one epoch.
pub fn next_step(wanted: &[u64], held: &[Option<&BTreeSet<u64>>], sink: usize) -> Option<PastStep> {
    let own = held[sink]?;
    let mut step = None;
    for number in wanted.iter().rev().copied().filter(|number| !own.contains(number)) {
        let sources = held.iter().enumerate().filter_map(|(at, held)| Some((at, (*held)?)));
        for (source, theirs) in sources.filter(|(_, theirs)| theirs.contains(&number)) {
            match theirs.range(number..).find(|later| own.contains(later)) {
                Some(&until) => return Some(PastStep::Copy { source, number, until }),
                None => step = Some(PastStep::Cut),
            }
        }
    }
    step
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(own: &[u64], theirs: Option<&[u64]>) -> Option<PastStep> {
        let (own, theirs) = (own.iter().copied().collect(), theirs.map(|it| it.iter().copied().collect()));
        next_step(&[1, 2, 3], &[Some(&own), theirs.as_ref()], 0)
    }

    #[test]
    fn the_newest_is_copied_first_and_needs_a_later_one_that_both_hold() {
        let copy = |number, until| Some(PastStep::Copy { source: 1, number, until });
        assert_eq!(step(&[], Some(&[1, 2, 3])), Some(PastStep::Cut));
        assert_eq!(step(&[9], Some(&[1, 2, 3, 9])), copy(3, 9));
        assert_eq!(step(&[3], Some(&[1, 2, 3])), copy(2, 3));
        assert_eq!(step(&[2], Some(&[1, 2, 3])), copy(1, 2));
        assert_eq!(step(&[2, 9], Some(&[1, 9])), copy(1, 9));
    }

    #[test]
    fn what_is_lost_deleted_or_out_of_reach_is_left() {
        assert_eq!([step(&[1], Some(&[1, 7])), step(&[], None)], [None, None]);
    }
}
