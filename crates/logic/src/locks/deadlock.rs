//! Owners of POSIX locks that wait for each other in a circle.

use std::collections::HashSet;

use super::Holder;

/// Whether `asker` would wait for itself if it waited for the holders `in_way`. `waits_for` gives the holders that
/// another one is waiting for.
pub fn is_deadlock(asker: &Holder, mut in_way: Vec<Holder>, waits_for: impl Fn(&Holder) -> Vec<Holder>) -> bool {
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
