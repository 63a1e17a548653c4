//! What a restore learns from how its snapshot and the volume differ.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use bytes::Bytes;
use mortar_logic::snapshot::diff::{DiffSide, VolumeDiff};
use mortar_logic::snapshot::past::InodeDiff;
use mortar_types::Gfid;
use parking_lot::Mutex;

use super::tree::Name;

/// What has changed since a moment that the snapshot and the volume have in common.
#[derive(Default, Debug)]
pub struct Divergence {
    /// Empty if the snapshot is that moment.
    pub of_snapshot: VolumeDiff,
    pub of_volume: VolumeDiff,
}

#[derive(Default)]
pub(super) struct Guide<'a> {
    divergence: Option<&'a Divergence>,
    /// For each directory, the names that differ, or that lead down to something that does.
    names: HashMap<Gfid, BTreeSet<Bytes>>,
    /// A present name of each inode that is below the folder on both sides. What has left the folder stays where it is.
    places: Mutex<HashMap<Gfid, Name>>,
}

impl<'a> Guide<'a> {
    /// `folder` has no slash at its end.
    pub(super) fn of(divergence: Option<&'a Divergence>, folder: &[u8]) -> Self {
        let Some(Divergence { of_snapshot, of_volume }) = divergence else { return Self::default() };
        let mut guide = Self { divergence, ..Self::default() };
        let is_below = |path: &[u8]| path.strip_prefix(folder).is_some_and(|rest| rest.starts_with(b"/"));
        for gfid in of_snapshot.inodes.keys().chain(of_volume.inodes.keys()) {
            // An inode that has not changed on one side is there as it was before the other side changed it.
            let [wanted, now] = [(of_snapshot, of_volume), (of_volume, of_snapshot)].map(|(own, other)| {
                match own.inodes.contains_key(gfid) {
                    true => own.paths(*gfid, DiffSide::After),
                    false => other.paths(*gfid, DiffSide::Before),
                }
            });
            for (link, _) in wanted.iter().chain(&now) {
                guide.names.entry(link.parent).or_default().insert(link.name.clone().into());
            }
            let place = now.iter().find(|(_, path)| is_below(path));
            if let Some((link, _)) = place.filter(|_| wanted.iter().any(|(_, path)| is_below(path))) {
                guide.places.get_mut().insert(*gfid, (link.parent, link.name.clone().into()));
            }
        }
        guide
    }

    /// Of a directory that both sides have. `None`: all must be compared.
    pub(super) fn names(&self, dir: Gfid) -> Option<BTreeSet<Bytes>> {
        self.divergence.map(|_| self.names.get(&dir).cloned().unwrap_or_default())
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
        let Some(Divergence { of_snapshot, of_volume }) = self.divergence else { return vec![whole] };
        [of_snapshot, of_volume].iter().filter_map(|it| it.inodes.get(&gfid)).flat_map(InodeDiff::differing).collect()
    }
}
