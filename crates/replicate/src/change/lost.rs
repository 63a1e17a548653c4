//! Acknowledged changes that a power cut may have taken from every copy, until a sync has reported them.
//!
//! On a single host the application dies with the power. A client lives on, and its next fsync would vouch for data
//! that no disk has. So that fsync fails with a [`LateError`]. Names can be looked up, so they count as lost only if
//! they are wrong.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mortar_logic::late_error::LateError;
use mortar_logic::replicate::unsynced::{Forgotten, Lost};
use mortar_types::{ChildSet, Fd, Gfid};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Stands for the inodes for which there was no room. Their loss concerns the sync of every file.
pub(super) const ANY_INODE: Gfid = Gfid::NULL;

/// Limits the inodes whose loss is remembered. Beyond it, those that were reported make room.
const INODES_MAX: usize = 131_072;

/// A changed name, and the inode that it must lead to; `None` if it was removed.
pub(crate) type NameResult = (Bytes, Option<Gfid>);

/// What an inode may have lost.
pub(crate) struct Loss {
    /// `None` if anything was lost that a lookup cannot check.
    pub(crate) names: Option<Vec<NameResult>>,
    /// False while a copy that is away may still have the changes.
    pub(crate) is_everywhere: bool,
    /// Contents or attributes are lost, which also concerns the file after a move to another replica set.
    pub(crate) is_of_inode: bool,
    /// Fds from this one on were opened after the loss.
    pub(crate) next_fd: Fd,
}

/// How far the copies that have kept changes have made up for one that forgot them.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rescue {
    #[default]
    None,
    /// They accuse it.
    Accused,
    /// The changes and the accusation are on their disks, so their own power cut loses nothing.
    Synced,
}

/// What speaks against the loss of changes that no copy is known to have kept.
#[derive(Default)]
pub(super) struct Evidence {
    /// The results of the changes of names, oldest first, for a lookup to confirm.
    pub(super) names: Vec<NameResult>,
    pub(super) rescue: Rescue,
    /// The directory was removed, so no copy may be accused of lacking it. A power cut may still bring it back with old
    /// names.
    pub(super) is_removed: bool,
}

impl Evidence {
    /// The loss, if some change is on none of the `witnesses`. An arbiter keeps no name, because the heal removes a file
    /// that no other copy has. `next_fd`: see [`Loss::next_fd`].
    pub(super) fn loss(
        &self,
        forgotten: &Forgotten,
        (witnesses, arbiters): (ChildSet, ChildSet),
        next_fd: Fd,
    ) -> Option<Loss> {
        let is_lost = |lost: &&Lost| !lost.by.is_empty() && lost.kept.and(witnesses).is_empty();
        let of_name = |lost: &Lost| Lost { kept: lost.kept.minus(arbiters), ..*lost };
        let unnamed = [&forgotten.contents, &forgotten.attributes, &of_name(&forgotten.more_names)];
        let unnamed: Vec<&Lost> = unnamed.into_iter().filter(is_lost).collect();
        let named = forgotten.names.iter().map(|(name, lost)| (name, of_name(lost)));
        let named: Vec<_> = named.filter(|(_, lost)| is_lost(&lost)).collect();
        if self.rescue == Rescue::Synced || unnamed.is_empty() && named.is_empty() {
            return None;
        }
        let is_everywhere =
            unnamed.iter().copied().chain(named.iter().map(|(_, lost)| lost)).any(|lost| lost.kept.is_empty());
        let result = |name: &Bytes| self.names.iter().rfind(|(changed, _)| changed == name).cloned();
        let names: Option<Vec<NameResult>> = named.iter().map(|(name, _)| result(name)).collect();
        Some(Loss {
            names: names.filter(|_| unnamed.is_empty()),
            is_everywhere,
            is_of_inode: is_lost(&&forgotten.contents) || is_lost(&&forgotten.attributes),
            next_fd,
        })
    }
}

struct Record {
    loss: Loss,
    at: Instant,
    reports: LateError,
}

impl Record {
    fn concerns(&self, fd: Fd) -> bool {
        let was_open = fd.0 < self.loss.next_fd.0;
        let is_something = self.loss.names.as_ref().is_none_or(|names| !names.is_empty());
        is_something && self.reports.is_due(if was_open { fd } else { Fd::ANONYMOUS })
    }
}

/// The name that a link or a rename has given a file, or that of a new file which was synced without some copy.
struct NewName {
    dir: Gfid,
    name: Bytes,
    at: Instant,
    /// Another replica set or a replaced layer has doubted it, and the directory's loss may have stayed there.
    is_taken_over: bool,
    /// Another replica set has taken it over. It stays here too, because this set may have the file's link file.
    is_handed_on: bool,
}

impl NewName {
    fn is_doubted(&self, gfid: Gfid, records: &HashMap<Gfid, Record>) -> bool {
        let is_among = |names: &Vec<NameResult>| names.contains(&(self.name.clone(), Some(gfid)));
        let is_in = |record: &Record| self.at <= record.at && record.loss.names.as_ref().is_none_or(is_among);
        self.is_taken_over || records.get(&self.dir).is_some_and(is_in)
    }
}

#[derive(Default)]
pub(crate) struct Losses {
    records: Mutex<HashMap<Gfid, Record>>,
    /// The new names of files that have not been synced since. Lock this after `records`.
    places: Mutex<HashMap<Gfid, NewName>>,
    /// A loss has been reported since a full table was last searched for such records. Changed under the lock.
    has_told: AtomicBool,
    /// The losses of the volume's other replica sets, from which a rebalance may bring files here.
    siblings: Mutex<Vec<Weak<Self>>>,
}

impl Losses {
    pub(crate) fn note(&self, mut gfid: Gfid, mut loss: Loss) {
        let mut records = self.records.lock();
        if records.len() >= INODES_MAX && self.has_told.swap(false, Ordering::Relaxed) {
            records.retain(|_, record| !record.reports.is_reported());
        }
        match records.remove(&gfid) {
            Some(Record { loss: earlier, reports, .. }) if !reports.is_reported() => {
                loss.is_everywhere |= earlier.is_everywhere;
                loss.is_of_inode |= earlier.is_of_inode;
                loss.names = loss.names.zip(earlier.names).map(|(mut names, mut earlier)| {
                    earlier.retain(|(name, _)| names.iter().all(|(newer, _)| newer != name));
                    names.extend(earlier);
                    names
                });
            }
            None if records.len() >= INODES_MAX => (gfid, loss.names) = (ANY_INODE, None),
            _ => {}
        }
        records.insert(gfid, Record { loss, at: Instant::now(), reports: LateError::default() });
    }

    pub(super) fn note_place(&self, gfid: Gfid, dir: Gfid, name: &Bytes, committed_after: Duration) {
        let (records, mut places, at) = (self.records.lock(), self.places.lock(), Instant::now());
        if places.len() == places.capacity() {
            places.retain(|gfid, place| at < place.at + committed_after || place.is_doubted(*gfid, &records));
            let left = places.len();
            places.reserve(left);
        }
        places.insert(gfid, NewName { dir, name: name.clone(), at, is_taken_over: false, is_handed_on: false });
    }

    /// Takes over the unreported losses of a replaced layer. Files have other fds now, so the first sync reports each.
    pub(crate) fn inherit(&self, before: &Self) {
        self.siblings.lock().clone_from(&before.siblings.lock());
        let records = std::mem::take(&mut *before.records.lock());
        let mut places = std::mem::take(&mut *before.places.lock());
        places.iter_mut().for_each(|(gfid, place)| place.is_taken_over = place.is_doubted(*gfid, &records));
        *self.places.lock() = places;
        for (gfid, record) in records.into_iter().filter(|(_, record)| !record.reports.is_reported()) {
            self.note(gfid, Loss { next_fd: Fd(0), ..record.loss });
        }
    }

    /// Also takes over from the replica sets that have left the volume, whose files have all moved.
    pub(crate) fn set_siblings(&self, siblings: &[Weak<Self>]) {
        let before = std::mem::replace(&mut *self.siblings.lock(), siblings.to_vec());
        let left = before.iter().filter(|old| !siblings.iter().any(|new| new.ptr_eq(old)));
        for set in left.filter_map(Weak::upgrade) {
            let mut files: Vec<Gfid> = set.places.lock().keys().copied().collect();
            files.extend(set.records.lock().keys());
            files.into_iter().for_each(|gfid| self.take_from(&set, gfid));
            let directories = std::mem::take(&mut *set.records.lock());
            for (gfid, record) in directories.into_iter().filter(|(_, record)| record.concerns(Fd::ANONYMOUS)) {
                cov_mark::hit!(lost_names_outlive_their_replica_set);
                // The names may be on any replica set by now, so no lookup on this one can confirm them.
                self.note(gfid, Loss { names: None, is_everywhere: true, next_fd: Fd(0), ..record.loss });
            }
        }
    }

    /// Takes over the unreported loss and the doubted name of a file that has moved here since.
    pub(crate) fn follow_move(&self, gfid: Gfid) {
        for sibling in self.siblings.lock().iter().filter_map(Weak::upgrade) {
            self.take_from(&sibling, gfid);
        }
    }

    fn take_from(&self, sibling: &Self, gfid: Gfid) {
        if let Some(place) = sibling.hand_on_place(gfid) {
            self.places.lock().entry(gfid).or_insert(place);
        }
        let record = match sibling.records.lock().entry(gfid) {
            Entry::Occupied(found) if !found.get().reports.is_reported() && found.get().loss.is_of_inode => {
                found.remove()
            }
            _ => return,
        };
        cov_mark::hit!(loss_follows_its_file);
        self.note(gfid, Loss { next_fd: Fd(0), ..record.loss });
    }

    fn hand_on_place(&self, gfid: Gfid) -> Option<NewName> {
        let (records, mut places) = (self.records.lock(), self.places.lock());
        let place = places.get_mut(&gfid).filter(|place| !place.is_handed_on && place.is_doubted(gfid, &records))?;
        let taken = NewName { name: place.name.clone(), is_taken_over: true, ..*place };
        place.is_handed_on = true;
        Some(taken)
    }

    /// A copy that was away has come back with the changes.
    pub(crate) fn note_kept(&self, gfid: Gfid) {
        let mut records = self.records.lock();
        if records.get(&gfid).is_some_and(|record| !record.loss.is_everywhere) {
            records.remove(&gfid);
        }
    }

    /// The inode has been changed without the absent copy that may have its lost changes. That copy is now accused.
    pub(crate) fn note_changed(&self, gfid: Gfid) {
        if let Some(record) = self.records.lock().get_mut(&gfid).filter(|record| record.loss.is_of_inode) {
            cov_mark::hit!(later_change_makes_a_loss_final);
            record.loss.is_everywhere = true;
        }
    }

    /// The name was found right, or has been changed again.
    pub(crate) fn forget_name(&self, dir: Gfid, name: &Bytes) {
        if let Some(names) = self.records.lock().get_mut(&dir).and_then(|record| record.loss.names.as_mut()) {
            names.retain(|(lost, _)| lost != name);
        }
    }

    /// The names to look up before a sync through `fd`.
    pub(crate) fn names(&self, dir: Gfid, fd: Fd) -> Vec<NameResult> {
        let records = self.records.lock();
        records
            .get(&dir)
            .filter(|record| record.concerns(fd))
            .and_then(|record| record.loss.names.clone())
            .unwrap_or_default()
    }

    /// The directory and the name to look up before a sync of the file.
    pub(crate) fn place(&self, gfid: Gfid) -> Option<(Gfid, Bytes)> {
        let (records, places) = (self.records.lock(), self.places.lock());
        let place = places.get(&gfid).filter(|place| place.is_doubted(gfid, &records))?;
        Some((place.dir, place.name.clone()))
    }

    /// The directory of the file's new name.
    pub(super) fn directory_of(&self, gfid: Gfid) -> Option<Gfid> {
        self.places.lock().get(&gfid).map(|place| place.dir)
    }

    /// Forgets a name that the file has got by `until`. A sync does not cover one that came while it was under way.
    pub(crate) fn forget_place(&self, gfid: Gfid, until: Instant) {
        let mut places = self.places.lock();
        if places.get(&gfid).is_some_and(|place| place.at <= until) {
            places.remove(&gfid);
        }
    }

    /// Whether a sync through `fd` would have to fail.
    pub(crate) fn concerns(&self, gfid: Gfid, fd: Fd) -> bool {
        let is_concerned = |gfid| self.records.lock().get(&gfid).is_some_and(|record| record.concerns(fd));
        self.place(gfid).is_some() || is_concerned(gfid) || is_concerned(ANY_INODE)
    }

    /// Whether this sync must fail. It does so once.
    pub(crate) fn tell(&self, gfid: Gfid, fd: Fd) -> bool {
        self.tell_of(gfid, fd) | self.tell_of(ANY_INODE, fd)
    }

    fn tell_of(&self, gfid: Gfid, fd: Fd) -> bool {
        let mut records = self.records.lock();
        let Some(record) = records.get_mut(&gfid).filter(|record| record.concerns(fd)) else { return false };
        self.has_told.store(true, Ordering::Relaxed);
        record.reports.report(fd)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_sync_does_not_cover_a_rename_that_came_after_its_beginning() {
        let (losses, file, began) = (Losses::default(), Gfid([7; 16]), Instant::now());
        tokio::time::advance(std::time::Duration::from_millis(1)).await;
        losses.note_place(file, Gfid::ROOT, &"new".into(), mortar_types::COMMITTED_AFTER);
        losses.forget_place(file, began);
        losses.note(Gfid::ROOT, Loss { names: None, is_everywhere: true, is_of_inode: false, next_fd: Fd(0) });
        assert_eq!(losses.place(file), Some((Gfid::ROOT, "new".into())));
    }

    #[test]
    fn a_new_layer_doubts_a_name_whose_directory_has_reported_its_loss() {
        let (before, after, file) = (Losses::default(), Losses::default(), Gfid([7; 16]));
        before.note_place(file, Gfid::ROOT, &"new".into(), mortar_types::COMMITTED_AFTER);
        before.note(Gfid::ROOT, Loss { names: None, is_everywhere: true, is_of_inode: false, next_fd: Fd(0) });
        assert!(before.tell(Gfid::ROOT, Fd(0)));
        after.inherit(&before);
        assert_eq!(after.place(file), Some((Gfid::ROOT, "new".into())));
    }

    #[test]
    fn a_full_table_keeps_what_is_unreported_and_makes_room_from_what_was_reported() {
        let (losses, fd) = (Losses::default(), Fd(0));
        let gfid = |number: usize| Gfid((number as u128 + 1).to_be_bytes());
        let note = |number| {
            losses.note(gfid(number), Loss { names: None, is_everywhere: true, is_of_inode: false, next_fd: Fd(0) });
        };
        // A search of the table for each loss beyond the limit would take minutes.
        (0..2 * INODES_MAX).for_each(note);
        assert_eq!(losses.records.lock().len(), INODES_MAX + 1);
        assert!(losses.tell(gfid(INODES_MAX), fd), "a loss without a record of its own");
        assert!(losses.tell(gfid(0), fd));
        note(INODES_MAX);
        assert!(losses.concerns(gfid(1), fd) && losses.concerns(gfid(INODES_MAX), fd));
    }
}
