//! The mount's caches of names and attributes, and their invalidation.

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
    /// The recent changes that prefetched entries are checked against.
    pub(crate) changes: Arc<Changes>,
    /// The attributes of directories that this mount has changed.
    pub(crate) directories: Directories,
    /// The names that the kernel has cached as missing.
    pub(crate) missing: Missing,
    /// The names in shared directories, which the kernel must not cache.
    pub(crate) shared_names: SharedNames,
    /// The files with a recalled name that the kernel has not dropped yet.
    pub(crate) late_names: LateNames,
    /// The names that lead to mount points, which the kernel must not drop.
    pub(crate) submounts: Submounts,
}

impl Memory {
    /// Invalidates what another client changes. This includes prefetched entries: they would otherwise bring stale data
    /// back into the kernel after its invalidation.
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

    /// Records a change that this mount or another client has made, or may have made.
    pub(crate) fn changed(&self, change: &Change) {
        // The order matters: a concurrent lookup either sees the change in its watch, or has already cached its result
        // in `shared_names`, where the next line drops it.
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
