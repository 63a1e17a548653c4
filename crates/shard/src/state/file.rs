//! What is remembered of one sharded file.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mortar_types::{Fd, Gfid, Iatt, Timespec};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::files::Tick;
use crate::format::Totals;
use crate::geometry::Geometry;

/// After this time the bricks' file systems have written a change by themselves, so it may be forgotten.
const UNSYNCED_FOR: Duration = Duration::from_secs(120);

pub(crate) struct File {
    pub(crate) gfid: Gfid,
    pub(crate) geometry: Geometry,
    pub(crate) memory: Mutex<FileMemory>,
    /// Shared by writes. A truncation has it alone, so that no write of this client makes a piece behind it.
    pub(crate) contents: tokio::sync::RwLock<()>,
    /// Held while this client changes the size xattr or the times of the base. Taken after `contents`.
    pub(crate) turn: Arc<tokio::sync::Mutex<()>>,
    /// Held while a piece is made, so that writes which need the same one send one request.
    pub(crate) making: tokio::sync::Mutex<()>,
}

impl File {
    pub(crate) fn new(gfid: Gfid, geometry: Geometry) -> Self {
        Self {
            gfid,
            geometry,
            // An earlier change of the size may have been forgotten together with the file.
            memory: Mutex::new(FileMemory { unsynced_size: Some(0), ..FileMemory::default() }),
            contents: tokio::sync::RwLock::default(),
            turn: Arc::default(),
            making: tokio::sync::Mutex::default(),
        }
    }
}

/// A base as the bricks have it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Base {
    pub(crate) stat: Iatt,
    pub(crate) totals: Totals,
}

impl Base {
    pub(crate) fn size(&self) -> u64 {
        self.totals.bytes()
    }
}

/// What changes of pieces mean for the base, and the base has not been told yet.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Owed {
    pub(crate) blocks: i64,
    /// The time of the last change.
    pub(crate) mtime: Option<Timespec>,
}

/// A piece that has changed since its last sync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct UnsyncedPiece {
    pub(crate) index: u64,
    /// The number of its last change.
    pub(crate) change: u64,
    /// This client made it and has not synced it since, so its xattrs must reach the disks too.
    pub(crate) is_new: bool,
    /// Another client has removed it, or a rebalance has moved it. If it is gone, it was not lost.
    pub(crate) has_lost_name: bool,
}

/// The range of a file that holds this client's unsynced appends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Appended {
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// Only the loss of a brick after this can have taken them unnoticed.
    pub(crate) checked: Tick,
}

#[derive(Default)]
pub(crate) struct FileMemory {
    /// The base, and when it was asked for.
    pub(super) base: Option<(Base, Tick, Instant)>,
    /// When the base last changed. Replies to earlier requests are not remembered.
    pub(super) changed: Tick,
    /// The gfids of pieces by their index. An entry may be stale; the request that uses it finds that out.
    pub(super) pieces: BTreeMap<u64, Gfid>,
    pub(crate) opens: usize,
    /// The base was seen with capabilities, and this client has not removed them since.
    pub(crate) is_capable: bool,
    pub(crate) owed: Owed,
    /// A timer will pay what is owed.
    pub(crate) is_payment_due: bool,
    /// The caches above may hold contents of pieces, and a timer will recall them.
    pub(crate) is_shown: bool,
    /// The last change of the size has failed. It may have reached only the copy that this client reads.
    pub(crate) is_size_in_doubt: bool,
    /// This client has tried to correct the count of blocks.
    pub(crate) is_recounted: bool,
    /// When this client made the file, if none of its changes has failed since.
    pub(crate) made: Option<Instant>,
    /// The ends of the changes that are making the file longer.
    pub(crate) extensions: Vec<u64>,
    /// The ends of the writes that wait for the file to grow.
    pub(crate) wanted_ends: Vec<u64>,
    pub(crate) appended: Option<Appended>,
    /// The newest mtime that this client has caused, or has found when it appended.
    pub(crate) known_mtime: Timespec,
    /// Appends were lost, and no fsync has said so. Their pieces now lie beyond the size, where a sync misses none.
    pub(crate) is_torn: bool,
    unsynced_pieces: BTreeMap<Gfid, UnsyncedPiece>,
    /// The number of the last change of the size, if no sync has followed.
    unsynced_size: Option<u64>,
    /// The number of the last change of the base's contents.
    base_change: u64,
    /// The fd of the base's last sync, and the change that the sync has covered.
    base_synced: Option<(Fd, u64)>,
    changes: u64,
    last_change: Option<Instant>,
}

/// What one fsync has to cover.
pub(crate) struct SyncPlan {
    pub(crate) pieces: Vec<(Gfid, UnsyncedPiece)>,
    pub(crate) size: Option<u64>,
    pub(crate) base_change: u64,
    pub(crate) appended: Option<Appended>,
}

impl FileMemory {
    /// Records a change of a piece that has been answered. Index 0 is the base.
    pub(crate) fn piece_changed(&mut self, index: u64, piece: Gfid, blocks: i64, time: Timespec) {
        self.owed.blocks = self.owed.blocks.saturating_add(blocks);
        self.known_mtime = self.known_mtime.max(time);
        // A change of the base moves its time by itself, but a time that is still owed must not move it back.
        if index > 0 || self.owed.mtime.is_some() {
            self.touched(time);
        }
        let change = self.next_change();
        if index == 0 {
            self.base_change = change;
        } else {
            self.unsynced_pieces
                .entry(piece)
                .or_insert(UnsyncedPiece { index, change, is_new: false, has_lost_name: false })
                .change = change;
        }
    }

    pub(crate) fn touched(&mut self, time: Timespec) {
        self.owed.mtime = self.owed.mtime.max(Some(time));
    }

    pub(crate) fn piece_made(&mut self, index: u64, piece: Gfid) {
        let change = self.next_change();
        self.unsynced_pieces.insert(piece, UnsyncedPiece { index, change, is_new: true, has_lost_name: false });
    }

    /// Records that a brick has recalled the name of a piece. It still needs its sync, because it may only have moved.
    pub(crate) fn lost_name(&mut self, piece: Gfid) {
        if let Some(piece) = self.unsynced_pieces.get_mut(&piece) {
            piece.has_lost_name = true;
        }
    }

    pub(crate) fn piece_removed(&mut self, piece: Gfid) {
        self.unsynced_pieces.remove(&piece);
    }

    /// `mtime`: that of the base before the append.
    pub(crate) fn note_append(&mut self, append: Appended, mtime: Timespec) {
        self.known_mtime = self.known_mtime.max(mtime);
        // Unless the file was cut meanwhile, the earlier appends lie before this one.
        let earlier = self.appended.filter(|earlier| earlier.from <= append.from);
        self.appended = Some(Appended { to: append.to, ..earlier.unwrap_or(append) });
    }

    pub(crate) fn size_changed(&mut self) {
        self.unsynced_size = Some(self.next_change());
    }

    pub(crate) const fn unsynced_size(&self) -> Option<u64> {
        self.unsynced_size
    }

    pub(crate) fn sync_plan(&self) -> SyncPlan {
        let pieces = self.unsynced_pieces.iter().map(|(gfid, piece)| (*gfid, *piece)).collect();
        SyncPlan { pieces, size: self.unsynced_size, base_change: self.base_change, appended: self.appended }
    }

    /// Whether an fdatasync has anything to do for the base. Each fd syncs it once after a change, because each must
    /// learn if the bricks have lost that change.
    pub(crate) fn is_base_unsynced(&self, fd: Fd) -> bool {
        self.unsynced_size.is_some() || self.base_synced != Some((fd, self.base_change))
    }

    pub(crate) const fn base_synced(&mut self, fd: Fd, planned: u64) {
        self.base_synced = Some((fd, planned));
    }

    /// Records the sync of a piece. A change that came after the plan was made stays unsynced.
    pub(crate) fn piece_synced(&mut self, gfid: Gfid, planned: UnsyncedPiece) {
        match self.unsynced_pieces.get_mut(&gfid) {
            Some(piece) if piece.change == planned.change => drop(self.unsynced_pieces.remove(&gfid)),
            Some(piece) => piece.is_new = false,
            None => {}
        }
    }

    pub(crate) fn size_synced(&mut self, planned: Option<u64>) {
        self.unsynced_size.take_if(|change| Some(*change) == planned);
    }

    /// The attributes of the whole file, with what this client still owes the base.
    pub(crate) fn whole(&self, base: &Base) -> Iatt {
        let mut stat = base.stat;
        Totals { blocks: base.totals.blocks.saturating_add(self.owed.blocks), ..base.totals }.show_in(&mut stat);
        if let Some(time) = self.owed.mtime {
            (stat.mtime, stat.ctime) = (stat.mtime.max(time), stat.ctime.max(time));
        }
        stat
    }

    /// Whether the file may have other pieces than its base, as far as this client has seen.
    pub(crate) fn may_have_pieces(&self, geometry: Geometry) -> bool {
        !self.pieces.is_empty() || self.base.is_none_or(|(base, ..)| geometry.count(base.size()) > 1)
    }

    /// Whether an fsync would still have work to do that only this memory knows of.
    pub(super) fn awaits_sync(&self) -> bool {
        !self.unsynced_pieces.is_empty() && self.last_change.is_some_and(|at| at.elapsed() < UNSYNCED_FOR)
    }

    fn next_change(&mut self) -> u64 {
        self.last_change = Some(Instant::now());
        self.changes += 1;
        self.changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: Gfid = Gfid([7; 16]);

    #[test]
    fn a_change_during_a_sync_needs_another_sync() {
        let mut memory = FileMemory::default();
        memory.piece_made(1, PIECE);
        memory.size_changed();
        let plan = memory.sync_plan();
        memory.piece_changed(1, PIECE, 0, Timespec::default());
        memory.size_changed();
        memory.piece_synced(PIECE, plan.pieces[0].1);
        memory.size_synced(plan.size);
        let again = memory.sync_plan();
        assert!(plan.pieces[0].1.is_new && !again.pieces[0].1.is_new && again.size.is_some());
        memory.piece_synced(PIECE, again.pieces[0].1);
        memory.size_synced(again.size);
        assert!(memory.sync_plan().pieces.is_empty() && memory.sync_plan().size.is_none());
    }

    #[test]
    fn a_piece_that_may_only_have_moved_is_still_synced() {
        let mut memory = FileMemory::default();
        memory.piece_made(1, PIECE);
        memory.lost_name(PIECE);
        assert!(memory.sync_plan().pieces[0].1.has_lost_name);
        memory.piece_removed(PIECE);
        assert!(memory.sync_plan().pieces.is_empty());
    }

    #[test]
    fn an_owed_time_is_never_older_than_a_change_of_the_base() {
        let (mut memory, at) = (FileMemory::default(), |sec| Timespec::new(sec, 0));
        memory.piece_changed(0, PIECE, 8, at(1));
        assert_eq!(memory.owed, Owed { blocks: 8, mtime: None });
        memory.piece_changed(1, PIECE, 0, at(2));
        memory.piece_changed(0, PIECE, -1, at(3));
        assert_eq!(memory.owed, Owed { blocks: 7, mtime: Some(at(3)) });
    }
}
