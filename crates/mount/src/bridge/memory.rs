//! What the mount remembers of names and attributes, and has to forget when they change.

use std::sync::Arc;

use mortar_logic::changes::{Change, Changes};
use mortar_types::Recalled;

use crate::caches::directories::Directories;
use crate::caches::late_names::LateNames;
use crate::caches::negative_names::Missing;
use crate::caches::shared_names::SharedNames;
use crate::host::submounts::Submounts;

#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// What entries fetched ahead must be compared with.
    pub(crate) changes: Arc<Changes>,
    /// What is known of directories changed here.
    pub(crate) directories: Directories,
    /// The names that the kernel believes are not there.
    pub(crate) missing: Missing,
    /// The names that the kernel is not to believe.
    pub(crate) shared_names: SharedNames,
    /// The names that the kernel has yet to forget.
    pub(crate) late_names: LateNames,
    /// The names that the kernel must not drop.
    pub(crate) submounts: Submounts,
}

impl Memory {
    /// Another client changes this. Entries fetched ahead are not the kernel's yet, and must not bring back what it is about to
    /// forget.
    pub(crate) fn recall(&self, recalled: &Recalled) {
        if recalled.is_everything() {
            self.changes.note_all();
            self.directories.forget_all();
            self.shared_names.forget_all();
            return;
        }
        self.directories.forget(recalled.gfid);
        let names = [recalled.name.clone().map(|name| (recalled.gfid, name)), None];
        self.changed(&Change { inodes: [Some(recalled.gfid), None, None], names, links: false });
    }

    /// This mount or another client has made a change, or may have.
    pub(crate) fn changed(&self, change: &Change) {
        // In this order: a lookup either sees the change in its watch, or has left its answer where it is dropped next.
        self.changes.note(change.clone());
        self.shared_names.changed(change);
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use bytes::Bytes;
    use mortar_types::{Gfid, Iatt};

    use super::*;

    const DIR: Gfid = Gfid([1; 16]);

    /// Whether the directory's attributes are still known, and whether an entry in it still counts as unchanged.
    fn after(recalled: &Recalled) -> (bool, bool) {
        let (memory, now) = (Memory::default(), Instant::now());
        let stat = Iatt { gfid: DIR, mode: 0o040_755, ..Iatt::default() };
        memory.directories.note(&stat, now, memory.directories.changes());
        let watch = memory.changes.watch();
        memory.recall(recalled);
        let is_known = memory.directories.find(DIR, now, Duration::from_secs(1)).is_some();
        let entry = Iatt { gfid: Gfid([2; 16]), mode: 0o100_644, nlink: 1, ..Iatt::default() };
        let is_stale = watch.look().is_stale(DIR, &Bytes::from_static(b"a"), &entry);
        (is_known, !is_stale)
    }

    #[test]
    fn a_recall_takes_what_it_names_and_no_more() {
        let name = |name| Some(Bytes::from_static(name));
        assert_eq!(after(&Recalled { gfid: DIR, flags: 0, name: name(b"a") }), (false, false));
        assert_eq!(after(&Recalled { gfid: DIR, flags: 0, name: name(b"b") }), (false, true));
        assert_eq!(after(&Recalled { gfid: Gfid([3; 16]), flags: 0, name: None }), (true, true));
        assert_eq!(after(&Recalled::everything()), (false, false));
    }
}
