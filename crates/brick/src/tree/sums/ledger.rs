//! The sums of all files: those that have changed lately in memory, the others in the table.

use std::collections::HashMap;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mortar_sys::at::{self, OpenFlags};
use mortar_sys::{Result, file};
use parking_lot::Mutex;

use super::blocks::{FileSums, Reach, RowChanges, StoredRows};
use super::overwrites::Overwrites;
use super::table::{FileKey, SumsTable};

pub(super) const TABLE_NAME: &[u8] = b"sums.redb";
pub(super) const LIST_NAME: &[u8] = b"overwrites";

/// A file stays in the list of overwrites for so long after the last one, so that the next one waits for no sync.
const LISTED_FOR: Duration = Duration::from_secs(600);
/// A file that is busy for longer is sealed the next time.
const SEAL_WAITS: Duration = Duration::from_millis(50);
/// What storing one row may take on the disk, and what the table may take besides.
const ROW_ROOM_BYTES: u64 = 8 << 10;
const SPARE_ROOM_BYTES: u64 = 8 << 20;

/// A file in memory. Its lock is held from before a change of its contents until its sums have followed.
#[derive(Default)]
pub(super) struct LedgerEntry {
    pub(super) sums: FileSums,
    is_loaded: bool,
    /// Its slot in the list of overwrites, and the time of the last one.
    listed: Option<(u64, Instant)>,
}

impl LedgerEntry {
    /// Whether a change from this offset on must wait for the list of overwrites.
    pub(super) const fn must_list(&self, offset: u64) -> bool {
        self.listed.is_none() && offset < self.sums.stored_until
    }
}

#[derive(Default)]
struct SharedEntry {
    entry: Mutex<LedgerEntry>,
    /// For those who must not wait for `entry`.
    reach: Mutex<ShownReach>,
}

#[derive(Clone, Copy, Default)]
enum ShownReach {
    #[default]
    AsStored,
    Changing,
    Known(Reach),
}

pub(super) type SealedFiles = Vec<(FileKey, Arc<(Reach, RowChanges)>)>;

pub(super) struct Ledger {
    table: SumsTable,
    pub(super) overwrites: Overwrites,
    entries: Mutex<HashMap<FileKey, Arc<SharedEntry>>>,
    /// About the bytes that sums have taken in memory since they were last stored.
    pub(super) grown_bytes: AtomicU64,
}

impl Ledger {
    /// Opens or makes it. Also returns whether files may have lost sums, or never had any.
    pub(super) fn open(folder: BorrowedFd<'_>) -> Result<(Self, bool)> {
        let open = |name| at::open(folder, name, OpenFlags::RDWR | OpenFlags::CREATE, 0o600);
        let (is_new, list) = (at::stat(folder, TABLE_NAME).is_err(), open(LIST_NAME)?);
        let void = if is_new { Some(Vec::new()) } else { Overwrites::read(&list)? };
        let (table, overwrites) = (SumsTable::open(open(TABLE_NAME)?, void.as_deref())?, Overwrites::begin(list)?);
        file::fsync(folder)?;
        Ok((Self { table, overwrites, entries: Mutex::default(), grown_bytes: AtomicU64::new(0) }, void.is_some()))
    }

    /// Calls `work` under the file's lock.
    pub(super) fn with<T>(
        &self,
        key: FileKey,
        work: impl FnOnce(&mut LedgerEntry, StoredRows<'_>) -> Result<T>,
    ) -> Result<T> {
        self.lock(key, false, work)
    }

    /// As [`Self::with`], for a change of the file.
    pub(super) fn changing<T>(
        &self,
        key: FileKey,
        work: impl FnOnce(&mut LedgerEntry, StoredRows<'_>) -> Result<T>,
    ) -> Result<T> {
        self.lock(key, true, work)
    }

    fn lock<T>(
        &self,
        key: FileKey,
        is_change: bool,
        work: impl FnOnce(&mut LedgerEntry, StoredRows<'_>) -> Result<T>,
    ) -> Result<T> {
        let shared = Arc::clone(self.entries.lock().entry(key).or_default());
        let mut entry = shared.entry.lock();
        if !entry.is_loaded {
            (entry.sums, entry.is_loaded) = (FileSums::stored(self.table.reach(key)?), true);
            self.grown_bytes.fetch_add(size_of::<SharedEntry>() as u64 * 4, Ordering::Relaxed);
        }
        if is_change {
            *shared.reach.lock() = ShownReach::Changing;
        }
        let outcome = work(&mut entry, &|number| self.table.row(key, number));
        *shared.reach.lock() = ShownReach::Known(entry.sums.reach);
        outcome
    }

    /// Waits for no lock. `None` while the file changes.
    pub(super) fn reach(&self, key: FileKey) -> Result<Option<Reach>> {
        let shown = self.entries.lock().get(&key).map(|shared| *shared.reach.lock());
        match shown.unwrap_or_default() {
            ShownReach::AsStored => self.table.reach(key).map(Some),
            ShownReach::Changing => Ok(None),
            ShownReach::Known(reach) => Ok(Some(reach)),
        }
    }

    /// As [`Self::with`], but the file may change meanwhile. `None` instead of waiting for a change.
    pub(super) fn peek<T>(
        &self,
        key: FileKey,
        work: impl FnOnce(&LedgerEntry, StoredRows<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        let (shared, stored) = (self.entries.lock().get(&key).cloned(), |number| self.table.row(key, number));
        let Some(shared) = shared else {
            let sums = FileSums::stored(self.table.reach(key)?);
            return work(&LedgerEntry { sums, ..LedgerEntry::default() }, &stored).map(Some);
        };
        shared.entry.try_lock().filter(|entry| entry.is_loaded).map(|entry| work(&entry, &stored)).transpose()
    }

    /// The step before a file changes from `offset` on.
    pub(super) fn announce(&self, key: FileKey, entry: &mut LedgerEntry, offset: u64) -> Result<()> {
        self.overwrites.wake()?;
        if offset < entry.sums.stored_until {
            let slot = entry.listed.map_or_else(|| self.overwrites.add(key), |(slot, _)| Ok(slot))?;
            entry.listed = Some((slot, Instant::now()));
        }
        Ok(())
    }

    /// Seals what has changed, and forgets the files that rest. Also returns whether a busy file was passed over.
    pub(super) fn seal(&self) -> Result<(SealedFiles, bool)> {
        let all: Vec<_> = self.entries.lock().iter().map(|(key, shared)| (*key, Arc::clone(shared))).collect();
        let (mut sealed, mut is_partial) = (Vec::new(), false);
        for (key, shared) in all {
            let Some(mut entry) = shared.entry.try_lock_for(SEAL_WAITS) else {
                is_partial = true;
                continue;
            };
            sealed.extend(entry.sums.seal().map(|changes| (key, changes)));
            self.unlist_if_due(&mut entry)?;
        }
        self.forget_resting();
        sealed.sort_unstable_by_key(|(key, _)| *key);
        Ok((sealed, is_partial))
    }

    fn unlist_if_due(&self, entry: &mut LedgerEntry) -> Result<()> {
        let is_due = |(_, last): &mut (u64, Instant)| last.elapsed() >= LISTED_FOR || self.overwrites.is_crowded();
        let due = entry.listed.take_if(|listed| entry.sums.is_stored() && is_due(listed));
        due.map_or(Ok(()), |(slot, _)| self.overwrites.remove(slot))
    }

    fn forget_resting(&self) {
        // Nobody can take a reference while the table is locked.
        let rests = |entry: &LedgerEntry| entry.sums.is_stored() && entry.listed.is_none();
        self.entries.lock().retain(|_, shared| !Arc::get_mut(shared).is_some_and(|it| rests(it.entry.get_mut())));
    }

    /// Stores sums whose contents are on the disk. Returns false if they must wait for room, because the table would
    /// not outlast ENOSPC.
    pub(super) fn store(&self, sealed: &SealedFiles, folder: BorrowedFd<'_>) -> Result<bool> {
        let rows: usize = sealed.iter().map(|(_, changes)| changes.1.rows.len() + 1).sum();
        let disk = file::statvfs(folder)?;
        if rows > 0 && disk.bfree.saturating_mul(disk.frsize) < rows as u64 * ROW_ROOM_BYTES + SPARE_ROOM_BYTES {
            return Ok(false);
        }
        if rows > 0 {
            self.table.store(sealed)?;
        }
        for (key, _) in sealed {
            self.with(*key, |entry, _| {
                entry.sums.unseal();
                self.unlist_if_due(entry)
            })?;
        }
        self.forget_resting();
        self.grown_bytes.store(0, Ordering::Relaxed);
        Ok(true)
    }
}
