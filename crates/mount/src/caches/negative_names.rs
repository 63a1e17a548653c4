//! The names that the kernel has cached as missing.
//!
//! A brick reports only the first name that appears in a directory. All missing names of that directory must then be
//! invalidated, as when a brick forgets the directory or all its promises. The kernel cannot list them, so the mount
//! does.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::nodes::{NameInDirectory, NodeId};

/// The most names that the kernel may cache as missing. Further names get a plain ENOENT, which is not cached.
const NAMES_MAX: usize = 8192;

/// The names that the kernel may still have cached as missing.
#[derive(Debug, Default)]
pub struct Missing {
    told: Mutex<MissingTable>,
}

#[derive(Debug, Default)]
struct MissingTable {
    /// When each name was last reported as missing.
    names: HashMap<NameInDirectory, Instant>,
    /// The reports, oldest first. A name appears once for each report.
    order: VecDeque<(Instant, NameInDirectory)>,
}

impl MissingTable {
    fn drop_older(&mut self, now: Instant, believed_for: Duration) {
        while self.order.front().is_some_and(|(at, _)| now.saturating_duration_since(*at) > believed_for) {
            if let Some((at, place)) = self.order.pop_front()
                && self.names.get(&place) == Some(&at)
            {
                self.names.remove(&place);
            }
        }
    }
}

impl Missing {
    /// Records that the kernel is about to cache the name as missing for `believed_for`. Returns false if the table is
    /// full; the kernel must not cache the name then.
    pub fn tell(&self, parent: NodeId, name: &Bytes, now: Instant, believed_for: Duration) -> bool {
        let mut told = self.told.lock();
        told.drop_older(now, believed_for);
        let has_room = told.order.len() < NAMES_MAX;
        if has_room {
            let place = NameInDirectory { parent, name: name.clone() };
            told.order.push_back((now, place.clone()));
            told.names.insert(place, now);
        }
        has_room
    }

    /// Whether the kernel may have cached the name as missing.
    pub fn contains(&self, place: &NameInDirectory) -> bool {
        self.told.lock().names.contains_key(place)
    }

    /// Removes and returns all names. The caller invalidates them in the kernel.
    pub fn take(&self) -> impl Iterator<Item = (NodeId, Bytes)> {
        std::mem::take(&mut *self.told.lock()).names.into_keys().map(|place| (place.parent, place.name))
    }

    /// The names in one directory. They stay in the table, so that a recall of one of them waits while the kernel is
    /// invalidating them.
    pub fn names_in(&self, parent: NodeId) -> Vec<Bytes> {
        let told = self.told.lock();
        told.names.keys().filter(|place| place.parent == parent).map(|place| place.name.clone()).collect()
    }

    /// Removes a name that this mount has created.
    pub fn made(&self, place: &NameInDirectory) {
        self.told.lock().names.remove(place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_remembered_for_as_long_as_they_are_believed_and_never_too_many() {
        let (missing, now, long) = (Missing::default(), Instant::now(), Duration::from_secs(5));
        let name = |number: usize| Bytes::from(number.to_string());
        let tell = |number, now| missing.tell(NodeId::ROOT, &name(number), now, long);
        assert!((0..NAMES_MAX).all(|number| tell(number, now)));
        assert!(!tell(0, now + long));
        assert!(tell(1, now + long * 2));
        assert_eq!(missing.take().collect::<Vec<_>>(), [(NodeId::ROOT, name(1))]);
        assert_eq!(missing.take().count(), 0);
        assert!(missing.tell(NodeId(7), &name(2), now, long) && missing.tell(NodeId::ROOT, &name(3), now, long));
        assert_eq!(missing.names_in(NodeId(7)), [name(2)]);
        missing.made(&NameInDirectory { parent: NodeId(7), name: name(2) });
        assert_eq!(missing.take().collect::<Vec<_>>(), [(NodeId::ROOT, name(3))]);
    }
}
