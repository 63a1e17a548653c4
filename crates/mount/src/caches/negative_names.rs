//! Names that the kernel was told are not there.
//!
//! A brick tells of the first name that appears in a directory, and not of the next ones. Then all such names of the directory have to go, as when a
//! brick forgets the directory or all its promises, and the kernel has no list of them.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::nodes::{NodeId, Place};

/// Names believed at once. More are answered, and looked up again the next time.
const NAMES_MAX: usize = 8192;

/// What the kernel may still believe.
#[derive(Debug, Default)]
pub struct Missing {
    told: Mutex<Told>,
}

#[derive(Debug, Default)]
struct Told {
    /// When it heard of each for the last time.
    names: HashMap<Place, Instant>,
    /// The same, oldest first. Some may have been told again since.
    order: VecDeque<(Instant, Place)>,
}

impl Told {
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
    /// The kernel is about to be told that there is no such name, and to believe that for `believed_for`. `false`: it must not.
    pub fn tell(&self, parent: NodeId, name: &Bytes, now: Instant, believed_for: Duration) -> bool {
        let mut told = self.told.lock();
        told.drop_older(now, believed_for);
        let has_room = told.order.len() < NAMES_MAX;
        if has_room {
            let place = Place { parent, name: name.clone() };
            told.order.push_back((now, place.clone()));
            told.names.insert(place, now);
        }
        has_room
    }

    /// Whether the kernel may believe that there is no such name.
    pub fn contains(&self, place: &Place) -> bool {
        self.told.lock().names.contains_key(place)
    }

    /// The names, which the kernel is about to forget.
    pub fn take(&self) -> impl Iterator<Item = (NodeId, Bytes)> {
        std::mem::take(&mut *self.told.lock()).names.into_keys().map(|place| (place.parent, place.name))
    }

    /// The names in one directory. They stay here, so that a recall of one of them waits while the kernel is forgetting them.
    pub fn names_in(&self, parent: NodeId) -> Vec<Bytes> {
        let told = self.told.lock();
        told.names.keys().filter(|place| place.parent == parent).map(|place| place.name.clone()).collect()
    }

    /// The kernel has made the name itself.
    pub fn made(&self, place: &Place) {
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
        missing.made(&Place { parent: NodeId(7), name: name(2) });
        assert_eq!(missing.take().collect::<Vec<_>>(), [(NodeId::ROOT, name(3))]);
    }
}
