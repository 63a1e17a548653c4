//! Caches the names of shared directories, which other clients change too.
//!
//! The kernel caches none of these names, because it would need the directory's lock to invalidate one. So it looks up
//! each component of every path, and the mount answers from this cache, where a recall takes effect immediately. Bricks
//! recall a name together with its inode.

use std::collections::HashMap;
use std::time::Instant;

use bytes::Bytes;
use mortar_logic::changes::Change;
use mortar_types::{Gfid, Iatt};
use parking_lot::Mutex;

/// The most names cached. At this limit the cache is cleared.
const NAMES_MAX: usize = 8192;

type Name = (Gfid, Bytes);

#[derive(Debug, Default)]
pub(crate) struct SharedNames(Mutex<Tables>);

/// Each inode has one name here, and the two tables agree about it.
#[derive(Debug, Default)]
struct Tables {
    by_name: HashMap<Name, Slot>,
    by_inode: HashMap<Gfid, (Name, Sighting)>,
    lookups: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Slot {
    /// A lookup is in flight. Holds the number of the latest one.
    Asking(u64),
    Leads(Gfid),
}

/// What a lookup has found.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sighting {
    pub stat: Iatt,
    pub asked: Instant,
    /// The attributes have not changed since.
    pub is_current: bool,
}

/// A lookup under way.
pub(crate) struct Ticket(Name, u64);

impl SharedNames {
    pub(crate) fn find(&self, parent: Gfid, name: &Bytes) -> Option<Sighting> {
        let tables = self.0.lock();
        let Slot::Leads(gfid) = tables.by_name.get(&(parent, name.clone()))? else { return None };
        debug_assert!(tables.by_inode.contains_key(gfid), "a name leads to an inode of the table");
        tables.by_inode.get(gfid).map(|(_, sighting)| *sighting)
    }

    /// Records that a lookup of the name is about to be sent.
    pub(crate) fn ask(&self, parent: Gfid, name: &[u8]) -> Ticket {
        let (tables, name) = (&mut *self.0.lock(), (parent, Bytes::copy_from_slice(name)));
        if tables.by_name.len() >= NAMES_MAX {
            tables.clear();
        }
        tables.forget_name(&name);
        tables.lookups += 1;
        tables.by_name.insert(name.clone(), Slot::Asking(tables.lookups));
        Ticket(name, tables.lookups)
    }

    /// Caches the result of a lookup. If two lookups of a name overlap, either may have the newer result, so neither is
    /// cached. Nor is a file with several names: this mount could remove another of its names without knowing which
    /// inode that affects.
    pub(crate) fn learn(&self, Ticket(name, number): Ticket, found: Option<&Iatt>, asked: Instant) {
        let mut tables = self.0.lock();
        let was_alone = tables.forget_name(&name) == Some(Slot::Asking(number));
        let Some(stat) = found else { return };
        tables.forget_inode(stat.gfid);
        if was_alone && (stat.is_dir() || stat.nlink == 1) {
            tables.by_name.insert(name.clone(), Slot::Leads(stat.gfid));
            tables.by_inode.insert(stat.gfid, (name, Sighting { stat: *stat, asked, is_current: true }));
        }
    }

    /// Invalidates what a change affects. A directory keeps its name, owner and mode while names in it change, so only
    /// its attributes are marked as stale. After any other change an inode is looked up again.
    pub(crate) fn changed(&self, change: &Change) {
        let mut tables = self.0.lock();
        for name in change.names.iter().flatten() {
            tables.forget_name(name);
        }
        for gfid in change.inodes.iter().flatten() {
            if change.names.iter().all(Option::is_none) {
                tables.forget_inode(*gfid);
            } else if let Some((_, sighting)) = tables.by_inode.get_mut(gfid) {
                sighting.is_current = false;
            }
        }
    }

    /// Drops the name of an inode that may have lost it.
    pub(crate) fn forget(&self, gfid: Gfid) {
        self.0.lock().forget_inode(gfid);
    }

    pub(crate) fn forget_all(&self) {
        self.0.lock().clear();
    }
}

impl Tables {
    fn forget_name(&mut self, name: &Name) -> Option<Slot> {
        let slot = self.by_name.remove(name)?;
        if let Slot::Leads(gfid) = slot {
            self.by_inode.remove(&gfid);
        }
        Some(slot)
    }

    fn forget_inode(&mut self, gfid: Gfid) {
        if let Some((name, _)) = self.by_inode.remove(&gfid) {
            self.by_name.remove(&name);
        }
    }

    fn clear(&mut self) {
        self.by_name.clear();
        self.by_inode.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INODE: Gfid = Gfid([1; 16]);

    fn answer(names: &SharedNames, ticket: Ticket, gfid: Gfid) {
        names.learn(ticket, Some(&Iatt { gfid, nlink: 1, ..Iatt::default() }), Instant::now());
    }

    fn is_current(names: &SharedNames, name: &'static str) -> Option<bool> {
        names.find(Gfid::ROOT, &name.into()).map(|sighting| sighting.is_current)
    }

    #[test]
    fn a_name_outlives_changes_of_the_names_below_it_and_no_others() {
        let names = SharedNames::default();
        answer(&names, names.ask(Gfid::ROOT, b"a"), INODE);
        assert_eq!(is_current(&names, "a"), Some(true));
        let change = Change { inodes: [Some(INODE), None, None], ..Change::default() };
        names.changed(&Change { names: [Some((INODE, "inner".into())), None], ..change });
        assert_eq!(is_current(&names, "a"), Some(false));
        answer(&names, names.ask(Gfid::ROOT, b"b"), INODE);
        assert_eq!([is_current(&names, "a"), is_current(&names, "b")], [None, Some(true)]);
        names.changed(&change);
        assert_eq!(is_current(&names, "b"), None);
    }

    #[test]
    fn a_lookup_beside_another_one_or_beside_a_change_is_not_kept() {
        let names = SharedNames::default();
        let [first, second] = [(); 2].map(|()| names.ask(Gfid::ROOT, b"a"));
        answer(&names, second, INODE);
        answer(&names, first, Gfid([2; 16]));
        assert_eq!(is_current(&names, "a"), None);
        let ticket = names.ask(Gfid::ROOT, b"a");
        names.changed(&Change { names: [Some((Gfid::ROOT, "a".into())), None], ..Change::default() });
        answer(&names, ticket, INODE);
        assert_eq!(is_current(&names, "a"), None);
    }
}
