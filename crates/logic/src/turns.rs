//! Orders operations that use the same things: conflicting operations run in the order of their arrival.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::Hash;

/// How an operation uses a thing. Two uses are compatible if they are equal and not [`Use::Alone`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    Alone,
    /// Reads the thing.
    Reads,
    /// Writes contents of the file.
    Writes,
    /// Changes names in the directory.
    Names,
}

impl Use {
    fn goes_with(self, other: Self) -> bool {
        self == other && self != Self::Alone
    }
}

/// What operations use, and whose turn it is. Their caller numbers them in the order of their arrival.
#[derive(Debug)]
pub struct Turns<T> {
    /// For each thing in use: the group whose turn it is, followed by the waiting groups.
    lines: HashMap<T, VecDeque<Group>>,
    operations: HashMap<u64, Operation<T>>,
}

/// Operations with compatible uses of one thing.
#[derive(Debug)]
struct Group {
    usage: Use,
    /// The operations of the group that have not ended, in the order of their arrival.
    members: VecDeque<u64>,
}

#[derive(Debug)]
struct Operation<T> {
    things: Vec<(T, Use)>,
    /// How many of the things an earlier operation still blocks.
    busy: usize,
}

impl<T> Default for Turns<T> {
    fn default() -> Self {
        Self { lines: HashMap::new(), operations: HashMap::new() }
    }
}

impl<T: Clone + Eq + Hash> Turns<T> {
    /// Whether an operation with these uses could run immediately.
    pub fn are_free(&self, uses: &[(T, Use)]) -> bool {
        uses.iter().all(|(thing, usage)| {
            let line = self.lines.get(thing);
            line.is_none_or(|line| line.len() == 1 && line.iter().all(|group| group.takes(*usage)))
        })
    }

    /// Whether an operation that has not ended uses the thing.
    pub fn is_used(&self, thing: &T) -> bool {
        self.lines.contains_key(thing)
    }

    /// The operations that use a thing and have not ended, in the order of their arrival.
    pub fn users(&self, thing: &T) -> impl DoubleEndedIterator<Item = u64> + use<'_, T> {
        self.lines.get(thing).into_iter().flatten().flat_map(|group| &group.members).copied()
    }

    /// The operations that use the thing together with `operation`, and that one itself.
    pub fn beside(&self, operation: u64, thing: &T) -> impl DoubleEndedIterator<Item = u64> + use<'_, T> {
        let group = self.lines.get(thing).and_then(|line| line.get(group_of(line, operation)));
        group.into_iter().flat_map(|group| &group.members).copied()
    }

    /// The operations that `operation` waits for directly. None if it can run.
    pub fn blockers(&self, operation: u64) -> impl Iterator<Item = u64> {
        let things = self.operations.get(&operation).into_iter().flat_map(|operation| &operation.things);
        let lines = things.filter_map(|(thing, _)| self.lines.get(thing));
        let before = lines.filter_map(move |line| line.get(group_of(line, operation).checked_sub(1)?));
        before.flat_map(|group| &group.members).copied()
    }

    /// The `stuck` operations, and all that cannot run before one of them has ended. Scans all operations.
    pub fn held_up_by(&self, stuck: impl Fn(u64) -> bool) -> HashSet<u64> {
        let mut operations: Vec<_> = self.operations.iter().collect();
        operations.sort_unstable_by_key(|(number, _)| **number);
        let (mut held_up, mut used) = (HashSet::new(), HashMap::<&T, Vec<Use>>::new());
        for (number, operation) in operations {
            let is_behind = operation.things.iter().any(|(thing, usage)| {
                used.get(thing).is_some_and(|uses| uses.iter().any(|other| !other.goes_with(*usage)))
            });
            if !is_behind && !stuck(*number) {
                continue;
            }
            held_up.insert(*number);
            for (thing, usage) in &operation.things {
                let uses = used.entry(thing).or_default();
                if !uses.contains(usage) {
                    uses.push(*usage);
                }
            }
        }
        held_up
    }

    /// Registers an operation. Returns true if it can run now. If a thing is named twice, the first use counts.
    pub fn begin(&mut self, operation: u64, uses: &[(T, Use)]) -> bool {
        let mut things: Vec<(T, Use)> = Vec::with_capacity(uses.len());
        let mut busy = 0;
        for (thing, usage) in uses {
            if things.iter().any(|(known, _)| known == thing) {
                continue;
            }
            let line = self.lines.entry(thing.clone()).or_default();
            if !line.back().is_some_and(|group| group.takes(*usage)) {
                line.push_back(Group { usage: *usage, members: VecDeque::new() });
            }
            busy += usize::from(line.len() > 1);
            if let Some(group) = line.back_mut() {
                debug_assert!(group.members.back() < Some(&operation), "numbers grow");
                group.members.push_back(operation);
            }
            things.push((thing.clone(), *usage));
        }
        let earlier = self.operations.insert(operation, Operation { things, busy });
        debug_assert!(earlier.is_none(), "no two operations under way have the same number");
        busy == 0
    }

    /// Ends an operation that had its turn. Returns the operations that can run now, in the order of their arrival.
    pub fn end(&mut self, operation: u64) -> Vec<u64> {
        let Some(Operation { things, busy }) = self.operations.remove(&operation) else { return Vec::new() };
        debug_assert!(busy == 0, "only an operation that has had its turn ends");
        let mut next = Vec::new();
        for (thing, usage) in things {
            let Some(line) = self.lines.get_mut(&thing) else { continue };
            if let Some(group) = line.front_mut() {
                let member = group.members.binary_search(&operation).ok().and_then(|at| group.members.remove(at));
                debug_assert!(member.is_some() && group.usage == usage, "an operation that ends is in the first group");
                if !group.members.is_empty() {
                    continue;
                }
            }
            line.pop_front();
            for &operation in line.front().into_iter().flat_map(|group| &group.members) {
                if let Some(waiting) = self.operations.get_mut(&operation) {
                    waiting.busy -= 1;
                    if waiting.busy == 0 {
                        next.push(operation);
                    }
                }
            }
            if line.is_empty() {
                self.lines.remove(&thing);
            }
        }
        next.sort_unstable();
        next
    }
}

/// The position of the group that has `operation`, which must be in the line.
fn group_of(line: &VecDeque<Group>, operation: u64) -> usize {
    line.partition_point(|group| group.members.back() < Some(&operation))
}

impl Group {
    fn takes(&self, usage: Use) -> bool {
        self.usage.goes_with(usage)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// The rule itself: an operation waits for each earlier one that has not ended and uses one of its things in another way.
    #[derive(Default)]
    struct Plain(BTreeMap<u64, Vec<(u8, Use)>>);

    impl Plain {
        fn may_run(&self, operation: u64) -> bool {
            let goes_together =
                |one: &(u8, Use), other: &(u8, Use)| one.0 != other.0 || one.1 == other.1 && one.1 != Use::Alone;
            let uses = &self.0[&operation];
            let mut earlier = self.0.range(..operation);
            earlier.all(|(_, others)| others.iter().all(|other| uses.iter().all(|own| goes_together(own, other))))
        }

        fn running(&self) -> Vec<u64> {
            self.0.keys().copied().filter(|operation| self.may_run(*operation)).collect()
        }
    }

    fn usage() -> impl Strategy<Value = Use> {
        prop_oneof![Just(Use::Alone), Just(Use::Reads), Just(Use::Writes), Just(Use::Names)]
    }

    proptest! {
        #[test]
        fn everybody_has_a_turn_and_nobody_too_early(
            operations in prop::collection::vec(prop::collection::btree_map(0..4_u8, usage(), 1..4), 1..30),
            ends in prop::collection::vec(any::<prop::sample::Index>(), 60),
        ) {
            let (mut turns, mut plain, mut running) = (Turns::default(), Plain::default(), Vec::new());
            let mut ends = ends.into_iter();
            let mut coming = (1..).zip(operations).peekable();
            while coming.peek().is_some() || !running.is_empty() {
                // One operation ends for every two that arrive.
                for (number, uses) in coming.by_ref().take(2) {
                    let uses: Vec<(u8, Use)> = uses.into_iter().collect();
                    plain.0.insert(number, uses.clone());
                    prop_assert_eq!(turns.are_free(&uses), plain.may_run(number));
                    if turns.begin(number, &uses) {
                        running.push(number);
                    }
                }
                let at = ends.next().map_or(0, |end| end.index(running.len()));
                let ended = running.swap_remove(at);
                plain.0.remove(&ended);
                running.extend(turns.end(ended));
                running.sort_unstable();
                prop_assert_eq!(&running, &plain.running());
                for number in plain.0.keys() {
                    prop_assert_eq!(turns.blockers(*number).next().is_none(), plain.may_run(*number));
                    prop_assert!(turns.blockers(*number).all(|other| other < *number && plain.0.contains_key(&other)));
                }
            }
            prop_assert!(turns.lines.is_empty() && turns.operations.is_empty());
        }
    }

    #[test]
    fn who_waits_for_a_stuck_operation_is_held_up_with_it() {
        let mut turns = Turns::default();
        turns.begin(1, &[('a', Use::Writes)]);
        turns.begin(2, &[('a', Use::Writes), ('d', Use::Names)]);
        turns.begin(3, &[('a', Use::Reads), ('b', Use::Alone)]);
        turns.begin(4, &[('b', Use::Reads)]);
        turns.begin(5, &[('d', Use::Names)]);
        assert_eq!(turns.held_up_by(|number| number == 1), HashSet::from([1, 3, 4]));
        assert_eq!(turns.held_up_by(|number| number == 5), HashSet::from([5]));
        assert!(turns.users(&'d').eq([2, 5]) && turns.beside(2, &'a').eq([1, 2]) && turns.blockers(3).eq([1, 2]));
    }

    #[test]
    fn a_thing_named_twice_is_used_once() {
        let mut turns = Turns::default();
        assert!(turns.begin(1, &[('d', Use::Names), ('d', Use::Names)]));
        assert!(!turns.begin(2, &[('d', Use::Reads)]) && turns.is_used(&'d'));
        assert_eq!(turns.end(1), [2]);
        assert!(turns.end(2).is_empty());
        assert!(!turns.is_used(&'d'));
    }
}
