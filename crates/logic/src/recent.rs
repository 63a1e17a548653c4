//! Bounded tables that keep what was used lately.
//!
//! A table has two generations. When the young one is full it becomes the old one, and the entries of the former old one are
//! dropped. So a table holds twice `GENERATION` entries at most, and needs no list in the order of use.

use std::collections::HashMap;
use std::hash::Hash;

use bytes::Bytes;
use mortar_types::Gfid;
use parking_lot::Mutex;

/// A map that drops the entries that were not used for two generations.
pub struct RecentMap<K, V, const GENERATION: usize> {
    generations: Mutex<Generations<K, V>>,
}

struct Generations<K, V> {
    young: HashMap<K, V>,
    old: HashMap<K, V>,
}

impl<K: Hash + Eq, V> Generations<K, V> {
    fn insert<const GENERATION: usize>(&mut self, key: K, value: V) {
        self.young.insert(key, value);
        if self.young.len() >= GENERATION {
            self.old = std::mem::take(&mut self.young);
        }
    }
}

impl<K, V, const GENERATION: usize> Default for RecentMap<K, V, GENERATION> {
    fn default() -> Self {
        Self { generations: Mutex::new(Generations { young: HashMap::new(), old: HashMap::new() }) }
    }
}

impl<K: Hash + Eq, V: Clone, const GENERATION: usize> RecentMap<K, V, GENERATION> {
    /// Counts as a use: the entry moves to the young generation.
    pub fn get(&self, key: &K) -> Option<V> {
        let mut generations = self.generations.lock();
        if let Some(value) = generations.young.get(key) {
            return Some(value.clone());
        }
        let (key, value) = generations.old.remove_entry(key)?;
        generations.insert::<GENERATION>(key, value.clone());
        Some(value)
    }

    pub fn insert(&self, key: K, value: V) {
        self.generations.lock().insert::<GENERATION>(key, value);
    }

    pub fn remove(&self, key: &K) {
        let mut generations = self.generations.lock();
        generations.young.remove(key);
        generations.old.remove(key);
    }

    /// Calls `keep` once for each key, in any order, and removes the entries that it rejects. Does not count as a use.
    pub fn retain(&self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        let Generations { young, old } = &mut *self.generations.lock();
        old.retain(|key, value| !young.contains_key(key) && keep(key, value));
        young.retain(keep);
    }
}

/// A [`RecentMap`] whose keys are names in directories.
pub struct RecentNames<V, const GENERATION: usize>(RecentMap<(Gfid, Bytes), V, GENERATION>);

impl<V, const GENERATION: usize> Default for RecentNames<V, GENERATION> {
    fn default() -> Self {
        Self(RecentMap::default())
    }
}

impl<V: Clone, const GENERATION: usize> RecentNames<V, GENERATION> {
    pub fn note(&self, parent: Gfid, name: &Bytes, value: V) {
        // The name may be a slice of a whole record: keep only its own bytes alive.
        self.0.insert((parent, Bytes::copy_from_slice(name)), value);
    }

    pub fn get(&self, parent: Gfid, name: &Bytes) -> Option<V> {
        self.0.get(&(parent, name.clone()))
    }

    pub fn forget(&self, parent: Gfid, name: &Bytes) {
        self.0.remove(&(parent, name.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_entries_are_dropped_and_used_ones_stay() {
        let map = RecentMap::<usize, usize, 100>::default();
        map.insert(0, 7);
        for at in 1..300 {
            map.insert(at, at);
            assert!(at % 10 != 0 || map.get(&0) == Some(7));
        }
        assert_eq!((map.get(&1), map.get(&299)), (None, Some(299)));
    }

    #[test]
    fn the_bound_holds_when_every_entry_is_used_again_and_again() {
        let map = RecentMap::<usize, (), 10>::default();
        for at in 0..100 {
            map.insert(at, ());
            (0..at).for_each(|earlier| map.get(&earlier).unwrap_or_default());
        }
        let generations = map.generations.lock();
        assert!(generations.young.len() + generations.old.len() <= 20);
    }

    #[test]
    fn of_a_key_in_both_generations_the_later_value_decides() {
        let map = RecentMap::<u8, &str, 2>::default();
        [(1, "early"), (2, "other"), (1, "late")].into_iter().for_each(|(key, value)| map.insert(key, value));
        map.retain(|_, value| *value != "late");
        assert_eq!((map.get(&1), map.get(&2)), (None, Some("other")));
    }

    #[test]
    fn a_forgotten_name_is_gone_from_both_generations() {
        let names = RecentNames::<u8, 2>::default();
        let (a, b) = (Bytes::from_static(b"a"), Bytes::from_static(b"b"));
        names.note(Gfid::ROOT, &a, 1);
        names.note(Gfid::ROOT, &b, 2);
        names.note(Gfid::ROOT, &a, 3);
        assert_eq!(names.get(Gfid::ROOT, &a), Some(3));
        names.forget(Gfid::ROOT, &a);
        assert_eq!((names.get(Gfid::ROOT, &a), names.get(Gfid::ROOT, &b)), (None, Some(2)));
    }
}
