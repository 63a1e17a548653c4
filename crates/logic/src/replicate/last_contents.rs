//! Removals of a name that would destroy the only good contents of a file that lives on.
//!
//! After a power cut, two copies may have different names of a file although neither is accused of that. If the copy
//! with fewer names has the newer contents, they would go with its last name, and a heal would then spread the older
//! contents under the names that are left.

use mortar_types::{ChildSet, Gfid, SubvolMap};

use super::changelog::{Counters, Slot};

/// The regular file that a name leads to on one copy.
#[derive(Clone, Debug)]
pub struct NamedFile {
    pub gfid: Gfid,
    pub links: u32,
    pub counters: Counters,
}

/// The copies that must keep the name for now: it is their last one, and they accuse every copy that has another name
/// of missing contents.
pub fn must_keep_name(copies: &SubvolMap<Option<NamedFile>>) -> ChildSet {
    copies.select(|_, copy| {
        let Some(last) = copy.as_ref().filter(|file| file.links == 1) else { return false };
        let with_more =
            copies.select(|_, other| other.as_ref().is_some_and(|other| other.gfid == last.gfid && other.links > 1));
        !with_more.is_empty() && with_more.iter().all(|other| last.counters.accuses(other, Slot::Data))
    })
}

#[cfg(test)]
mod tests {
    use mortar_types::SubvolId;

    use super::*;
    use crate::replicate::changelog::Changelog;

    /// A copy of the file `gfid` that accuses all copies of missing contents, or none.
    fn file(gfid: u8, links: u32, accuses: bool) -> Option<NamedFile> {
        let pending = SubvolMap::filled(2, Changelog::in_slot(Slot::Data, accuses.into()));
        Some(NamedFile { gfid: Gfid([gfid; 16]), links, counters: Counters { pending, dirty: Changelog::CLEAN } })
    }

    fn keepers(copies: [Option<NamedFile>; 2]) -> Vec<SubvolId> {
        must_keep_name(&Vec::from(copies).into()).iter().collect()
    }

    #[test]
    fn the_last_name_of_the_only_good_contents_stays() {
        let first = SubvolMap::filled(2, ()).ids().take(1).collect::<Vec<_>>();
        assert_eq!(keepers([file(1, 1, true), file(1, 2, false)]), first);
    }

    #[test]
    fn a_name_goes_if_no_contents_are_lost_with_it() {
        assert_eq!(keepers([file(1, 1, false), file(1, 2, false)]), [], "the other copy is as good");
        assert_eq!(keepers([file(1, 1, true), file(1, 1, false)]), [], "the file ends everywhere");
        assert_eq!(keepers([file(1, 2, true), file(1, 3, false)]), [], "the good copy has another name");
        assert_eq!(keepers([file(1, 1, true), file(2, 2, false)]), [], "the other copy has another file");
        assert_eq!(keepers([file(1, 1, true), None]), []);
    }
}
