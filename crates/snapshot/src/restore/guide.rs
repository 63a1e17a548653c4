//! What a restore learns from the difference between its snapshot and the volume.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use bytes::Bytes;
use mortar_logic::snapshot::diff::{DiffSide, VolumeDiff};
use mortar_logic::snapshot::past::InodeDiff;
use mortar_types::Gfid;
use parking_lot::Mutex;

use super::tree::Name;

#[derive(Default)]
pub(super) struct Guide<'a> {
    diff: Option<&'a VolumeDiff>,
    /// For each directory, the names that differ, or that lead down to something that does.
    names: HashMap<Gfid, BTreeSet<Bytes>>,
    /// A present name of each inode that is below the folder on both sides. What has left the folder stays where it is.
    places: Mutex<HashMap<Gfid, Name>>,
}

impl<'a> Guide<'a> {
    /// `folder` has no slash at its end.
    pub(super) fn of(diff: Option<&'a VolumeDiff>, folder: &[u8]) -> Self {
        let Some(diff) = diff else { return Self::default() };
        let mut guide = Self { diff: Some(diff), ..Self::default() };
        let is_below = |path: &[u8]| path.strip_prefix(folder).is_some_and(|rest| rest.starts_with(b"/"));
        for gfid in diff.inodes.keys() {
            let [before, after] = [DiffSide::Before, DiffSide::After].map(|side| diff.paths(*gfid, side));
            for (link, _) in before.iter().chain(&after) {
                guide.names.entry(link.parent).or_default().insert(link.name.clone().into());
            }
            let now = after.iter().find(|(_, path)| is_below(path));
            if let Some((link, _)) = now.filter(|_| before.iter().any(|(_, path)| is_below(path))) {
                guide.places.get_mut().insert(*gfid, (link.parent, link.name.clone().into()));
            }
        }
        guide
    }

    /// Of a directory that both sides have. `None`: all must be compared.
    pub(super) fn names(&self, dir: Gfid) -> Option<BTreeSet<Bytes>> {
        self.diff.map(|_| self.names.get(&dir).cloned().unwrap_or_default())
    }

    /// Where the volume has an inode of the snapshot, if that can be taken back.
    pub(super) fn place(&self, gfid: Gfid) -> Option<Name> {
        self.places.lock().get(&gfid).cloned()
    }

    pub(super) fn moved(&self, gfid: Gfid, to: Name) {
        self.places.lock().entry(gfid).and_modify(|place| *place = to);
    }

    /// The ranges in which a file that both sides have may differ.
    pub(super) fn differing(&self, gfid: Gfid) -> Vec<Range<u64>> {
        let whole = 0..u64::MAX;
        self.diff
            .map_or_else(|| vec![whole], |diff| diff.inodes.get(&gfid).map(InodeDiff::differing).unwrap_or_default())
    }
}
