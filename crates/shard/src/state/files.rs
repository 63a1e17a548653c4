//! The table of files: which are sharded, what their bases were when last asked, and whose piece an inode is.
//!
//! A reply and a recall can cross. So every request notes the [`Tick`] at which it was sent, and its reply is
//! remembered only if the file has not changed since.
//!
//! Where both are needed, the table's lock is taken before the lock of a file's memory.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mortar_types::Gfid;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::file::{Base, File};
use crate::format::Totals;
use crate::geometry::Geometry;

/// From this many files on, those that are not in use are forgotten. A file takes about 600 bytes.
const FILES_MAX: usize = 32_768;
/// The most pieces of one file whose gfids outlast a recall of its contents: 4 TB at the default block size.
const PIECES_MAX: usize = 65_536;

/// A point in the order of this layer's requests and changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct Tick(u64);

/// When a request was sent.
#[derive(Clone, Copy)]
pub(crate) struct Sent(Tick, Instant);

#[derive(Default)]
pub(crate) struct Files {
    table: Mutex<Table>,
    clock: AtomicU64,
    /// When everything was last recalled.
    all_changed: AtomicU64,
}

#[derive(Default)]
struct Table {
    /// `None` for a plain file.
    files: HashMap<Gfid, Option<Arc<File>>>,
    /// The base of each piece that a file remembers.
    owners: HashMap<Gfid, Gfid>,
    /// When an inode that is not in `files` last changed.
    unknown_changed: Tick,
    /// How many files were in use at the last eviction.
    kept: usize,
}

impl Files {
    pub(crate) fn sent(&self) -> Sent {
        Sent(self.tick(), Instant::now())
    }

    /// `None` if the file is not remembered, `Some(None)` if it is plain.
    pub(crate) fn get(&self, gfid: Gfid) -> Option<Option<Arc<File>>> {
        self.table.lock().files.get(&gfid).cloned()
    }

    pub(crate) fn learn_plain(&self, gfid: Gfid) {
        let mut table = self.table.lock();
        table.make_room(self.tick());
        table.files.entry(gfid).or_insert(None);
    }

    /// Returns the file, which is added to the table if it is new.
    pub(crate) fn sharded(&self, gfid: Gfid, geometry: Geometry) -> Arc<File> {
        let mut table = self.table.lock();
        if let Some(Some(file)) = table.files.get(&gfid) {
            return Arc::clone(file);
        }
        table.make_room(self.tick());
        let file = Arc::new(File::new(gfid, geometry));
        file.memory.lock().changed = table.unknown_changed;
        table.files.insert(gfid, Some(Arc::clone(&file)));
        file
    }

    pub(crate) fn learn(&self, file: &File, base: Base, Sent(tick, asked): Sent) {
        let mut memory = file.memory.lock();
        if memory.changed < tick && memory.base.is_none_or(|(_, known, _)| known < tick) {
            memory.base = Some((base, tick, asked));
        }
    }

    /// The base, if it was asked for within `believed_for` and has not been recalled.
    pub(crate) fn base(&self, file: &File, believed_for: Duration) -> Option<Base> {
        let (base, tick, asked) = file.memory.lock().base?;
        (!self.was_all_recalled_after(tick) && asked.elapsed() < believed_for).then_some(base)
    }

    /// Changes the remembered base as this client has changed the one on the bricks.
    pub(crate) fn amend(&self, file: &File, change: impl FnOnce(&mut Base)) {
        let mut memory = file.memory.lock();
        memory.changed = self.tick();
        if let Some((base, ..)) = &mut memory.base {
            change(base);
        }
    }

    pub(crate) fn stored(&self, file: &File, totals: Totals) {
        self.amend(file, |base| base.totals = totals);
    }

    /// Forgets the base of a file, which has changed or may have.
    pub(crate) fn forget(&self, gfid: Gfid) {
        let mut table = self.table.lock();
        match table.files.get(&gfid) {
            Some(Some(file)) => {
                let mut memory = file.memory.lock();
                (memory.base, memory.changed) = (None, self.tick());
            }
            Some(None) => {}
            None => table.unknown_changed = self.tick(),
        }
    }

    pub(crate) fn forget_all(&self) {
        self.all_changed.fetch_max(self.tick().0, Ordering::SeqCst);
    }

    /// The files whose base is owed something.
    pub(crate) fn owing(&self) -> Vec<Arc<File>> {
        let mut files: Vec<Arc<File>> = self.table.lock().files.values().flatten().cloned().collect();
        files.retain(|file| file.memory.lock().is_payment_due);
        files.sort_by_key(|file| file.gfid);
        files
    }

    pub(crate) fn was_all_recalled_after(&self, tick: Tick) -> bool {
        tick.0 < self.all_changed.load(Ordering::SeqCst)
    }

    /// The file that the inode is a piece of.
    pub(crate) fn owner_of(&self, piece: Gfid) -> Option<Arc<File>> {
        let table = self.table.lock();
        table.files.get(table.owners.get(&piece)?)?.clone()
    }

    pub(crate) fn piece(file: &File, index: u64) -> Option<Gfid> {
        file.memory.lock().pieces.get(&index).copied()
    }

    pub(crate) fn learn_piece(&self, file: &File, index: u64, piece: Gfid) {
        let mut table = self.table.lock();
        if let Some(before) = file.memory.lock().pieces.insert(index, piece) {
            table.owners.remove(&before);
        }
        table.owners.insert(piece, file.gfid);
    }

    /// Forgets a piece that is gone, unless its index already leads to another one.
    pub(crate) fn forget_piece(&self, file: &File, index: u64, piece: Gfid) {
        let (mut table, mut memory) = (self.table.lock(), file.memory.lock());
        if memory.pieces.get(&index) == Some(&piece) {
            memory.pieces.remove(&index);
            table.owners.remove(&piece);
        }
    }

    /// Forgets the pieces of a file that has too many. The caches above must drop the file's contents afterwards:
    /// recalls of these pieces no longer reach them.
    pub(crate) fn limit_pieces(&self, file: &File) {
        let (mut table, mut memory) = (self.table.lock(), file.memory.lock());
        if memory.pieces.len() > PIECES_MAX {
            for piece in std::mem::take(&mut memory.pieces).values() {
                table.owners.remove(piece);
            }
        }
    }

    pub(crate) fn tick(&self) -> Tick {
        Tick(self.clock.fetch_add(1, Ordering::SeqCst) + 1)
    }
}

impl Table {
    /// Forgets the files that no fd, request or timer refers to, if the table is full.
    fn make_room(&mut self, now: Tick) {
        if self.files.len() < FILES_MAX.max(2 * self.kept) {
            return;
        }
        let is_used = |file: &Arc<File>| Arc::strong_count(file) > 1 || file.memory.lock().awaits_sync();
        self.files.retain(|_, file| file.as_ref().is_some_and(is_used));
        self.owners.retain(|_, base| self.files.contains_key(base));
        (self.kept, self.unknown_changed) = (self.files.len(), now);
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use mortar_types::Iatt;

    use super::*;

    const FILE: Gfid = Gfid([7; 16]);
    const GEOMETRY: Geometry = Geometry(NonZeroU64::MIN);
    const LONG: Duration = Duration::from_secs(3600);

    fn base(size: i64) -> Base {
        Base { stat: Iatt::default(), totals: Totals { size, blocks: 0 } }
    }

    #[test]
    fn a_reply_that_a_recall_has_crossed_is_not_remembered() {
        let recalls: [fn(&Files); 2] = [|files| files.forget(FILE), Files::forget_all];
        for (recall, is_in_table) in recalls.into_iter().flat_map(|recall| [(recall, false), (recall, true)]) {
            let files = Files::default();
            let _in_table = is_in_table.then(|| files.sharded(FILE, GEOMETRY));
            let sent = files.sent();
            recall(&files);
            let file = files.sharded(FILE, GEOMETRY);
            files.learn(&file, base(1), sent);
            assert_eq!(files.base(&file, LONG), None);
            files.learn(&file, base(2), files.sent());
            assert_eq!(files.base(&file, LONG), Some(base(2)));
        }
    }

    #[test]
    fn a_late_reply_does_not_undo_an_own_change() {
        let files = Files::default();
        let file = files.sharded(FILE, GEOMETRY);
        files.learn(&file, base(1), files.sent());
        let sent = files.sent();
        files.stored(&file, base(5).totals);
        files.learn(&file, base(1), sent);
        assert_eq!(files.base(&file, LONG), Some(base(5)));
    }

    #[test]
    fn a_full_table_keeps_files_that_are_in_use_or_unsynced() {
        let (files, numbered) = (Files::default(), |number: usize| Gfid((number as u128).to_le_bytes()));
        let _open = files.sharded(numbered(0), GEOMETRY);
        files.sharded(numbered(1), GEOMETRY).memory.lock().piece_made(1, FILE);
        files.learn_piece(&files.sharded(numbered(2), GEOMETRY), 1, FILE);
        (3..FILES_MAX + 3).for_each(|number| files.learn_plain(numbered(number)));
        assert_eq!([0, 1, 2, 3].map(|number| files.get(numbered(number)).is_some()), [true, true, false, false]);
        assert!(files.table.lock().owners.is_empty());
    }
}
