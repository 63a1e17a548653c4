//! Owners of POSIX locks that wait for each other in a circle.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::hash::Hash;

/// One owner waits for another. A brick knows only the waits for its own files, so a client collects those of all bricks.
/// The kernel scrambles an owner's number with a key for each mount, so it is unique among hosts.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LockWait {
    /// When the wait began, by the waiter's clock.
    pub since: u64,
    pub waiter: u64,
    pub holder: u64,
}

impl LockWait {
    pub fn to_bytes(self) -> impl Iterator<Item = u8> {
        [self.since, self.waiter, self.holder].into_iter().flat_map(u64::to_be_bytes)
    }

    pub fn parse_all(bytes: &[u8]) -> HashSet<Self> {
        let numbers = bytes.as_chunks::<8>().0.as_chunks::<3>().0.iter().map(|wait| wait.map(u64::from_be_bytes));
        numbers.map(|[since, waiter, holder]| Self { since, waiter, holder }).collect()
    }

    /// Whether a wait closes a circle of older ones. Of each circle, that is true of exactly one wait.
    pub fn closes_circle(waits: &HashSet<Self>, waiter: u64, since: u64) -> bool {
        let (mut in_way, mut older) = (Vec::new(), HashMap::<u64, Vec<u64>>::new());
        for wait in waits {
            match (wait.since, wait.waiter).cmp(&(since, waiter)) {
                Ordering::Less => older.entry(wait.waiter).or_default().push(wait.holder),
                Ordering::Equal => in_way.push(wait.holder),
                Ordering::Greater => {}
            }
        }
        is_deadlock(&waiter, in_way, |holder| older.get(holder).cloned().unwrap_or_default())
    }
}

/// Whether `asker` would wait for itself if it waited for the holders `in_way`. `waits_for` gives the holders that
/// another one is waiting for.
pub fn is_deadlock<H: Eq + Hash>(asker: &H, mut in_way: Vec<H>, waits_for: impl Fn(&H) -> Vec<H>) -> bool {
    let mut seen = HashSet::new();
    while let Some(holder) = in_way.pop() {
        if holder == *asker {
            return true;
        }
        if !seen.contains(&holder) {
            in_way.extend(waits_for(&holder));
            seen.insert(holder);
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use mortar_types::{ClientId, LkOwner};

    use super::*;
    use crate::locks::Holder;

    #[test]
    fn only_the_latest_wait_of_a_circle_closes_it() {
        let waits = [(5, 1, 2), (7, 2, 3), (7, 3, 1), (9, 4, 1)].map(|(since, waiter, holder)| LockWait {
            since,
            waiter,
            holder,
        });
        let sent = LockWait::parse_all(&waits.into_iter().flat_map(LockWait::to_bytes).collect::<Vec<_>>());
        assert_eq!(
            waits.map(|wait| LockWait::closes_circle(&sent, wait.waiter, wait.since)),
            [false, false, true, false]
        );
    }

    #[test]
    fn only_a_circle_through_the_asker_counts() {
        let holder = |client| Holder { client: ClientId(client), owner: LkOwner::from_u64(1) };
        let with = |waits: &[(u64, u64)]| {
            let waits_for =
                |of: &Holder| waits.iter().filter(|wait| wait.0 == of.client.0).map(|wait| holder(wait.1)).collect();
            is_deadlock(&holder(0), vec![holder(1)], waits_for)
        };
        assert!(with(&[(1, 0)]) && with(&[(1, 3), (1, 2), (2, 0)]));
        assert!(!with(&[(2, 0)]) && !with(&[(1, 2), (2, 1)]));
    }
}
