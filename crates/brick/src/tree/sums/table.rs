//! The stored sums: one table of a redb database. Whatever goes wrong with it is an error, also a panic over a damaged page.

use std::os::fd::OwnedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use arc_swap::ArcSwap;
use mortar_sys::Result;
use mortar_types::{Errno, Gfid};
use redb::backends::FileBackend;
use redb::{Database, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _, TableDefinition};

use super::blocks::{Reach, Row, RowChanges};

/// Inode number, gfid, and 0 for the reach or a row's number plus 1.
type TableKey = (u64, u128, u64);
const TABLE: TableDefinition<'_, TableKey, &[u8]> = TableDefinition::new("sums");
/// Holds the number of the ledger's *life*, which every crash ends.
const LIFE: TableKey = (0, 0, 0);
const CACHE_BYTES: usize = 32 << 20;

/// The inode number comes first, because files that are made together have numbers close to each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct FileKey {
    pub(super) ino: u64,
    pub(super) gfid: Gfid,
}

impl FileKey {
    const fn with(self, part: u64) -> TableKey {
        (self.ino, u128::from_be_bytes(self.gfid.0), part)
    }
}

pub(super) struct SumsTable {
    /// As of the last commit. It is dropped before the database.
    reading: ArcSwap<ReadOnlyTable<TableKey, &'static [u8]>>,
    database: Database,
    life: u32,
}

fn guarded<T>(work: impl FnOnce() -> std::result::Result<T, redb::Error>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|_| Errno::EIO)?.map_err(|error| {
        tracing::warn!(%error, "the ledger of checksums fails");
        Errno::EIO
    })
}

/// A value is numbers of 32 bits. The last one guards the others, and the key.
fn check(key: TableKey, bytes: &[u8]) -> [u8; 4] {
    let mut crc = crc32fast::Hasher::new();
    [&key.0.to_be_bytes()[..], &key.1.to_be_bytes(), &key.2.to_be_bytes(), bytes].iter().for_each(|it| crc.update(it));
    crc.finalize().to_be_bytes()
}

fn encode(key: TableKey, numbers: &[u32]) -> Vec<u8> {
    let mut bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
    bytes.extend(check(key, &bytes));
    bytes
}

fn decode(key: TableKey, value: &[u8]) -> std::result::Result<Vec<u32>, redb::Error> {
    match value.split_last_chunk() {
        Some((bytes, last)) if *last == check(key, bytes) => {
            Ok(bytes.as_chunks().0.iter().copied().map(u32::from_be_bytes).collect())
        }
        _ => Err(redb::Error::Corrupted("a value does not fit its check".to_owned())),
    }
}

impl SumsTable {
    /// Opens or makes it. `void`: after a crash, the files whose sums may be outdated.
    pub(super) fn open(file: OwnedFd, void: Option<&[FileKey]>) -> Result<Self> {
        guarded(|| {
            let database =
                Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(FileBackend::new(file.into())?)?;
            let mut writing = database.begin_write()?;
            let mut table = writing.open_table(TABLE)?;
            let last = table.get(LIFE)?.map(|value| decode(LIFE, value.value())).transpose()?;
            let last = last.and_then(|numbers| numbers.first().copied());
            let life = last.map_or(1, |last| last + u32::from(void.is_some()));
            if last == Some(life) {
                drop(table);
                writing.abort()?;
            } else {
                table.insert(LIFE, &encode(LIFE, &[life])[..])?;
                void.into_iter()
                    .flatten()
                    .try_for_each(|file| remove(&mut table, file.with(0)..file.with(u64::MAX)))?;
                drop(table);
                writing.set_quick_repair(true);
                writing.commit()?;
            }
            Ok(Self { reading: ArcSwap::from_pointee(database.begin_read()?.open_table(TABLE)?), database, life })
        })
    }

    /// Empty if there is none.
    fn get(&self, key: TableKey) -> Result<Vec<u32>> {
        guarded(|| self.reading.load().get(key)?.map_or(Ok(Vec::new()), |value| decode(key, value.value())))
    }

    pub(super) fn reach(&self, file: FileKey) -> Result<Reach> {
        Ok(match self.get(file.with(0))?[..] {
            [high, low, life] => Reach { until: u64::from(high) << 32 | u64::from(low), is_end: life == self.life },
            _ => Reach::default(),
        })
    }

    pub(super) fn row(&self, file: FileKey, number: u64) -> Result<Row> {
        self.get(file.with(number + 1))
    }

    /// Returns when it is on the disk.
    pub(super) fn store(&self, files: &[(FileKey, Arc<(Reach, RowChanges)>)]) -> Result<()> {
        guarded(|| {
            let mut writing = self.database.begin_write()?;
            // Otherwise the start after a crash would read the whole database.
            writing.set_quick_repair(true);
            let mut table = writing.open_table(TABLE)?;
            for (file, sealed) in files {
                let (Reach { until, is_end }, RowChanges { rows, emptied }) = &**sealed;
                emptied.iter().try_for_each(|it| remove(&mut table, file.with(it.start + 1)..file.with(it.end + 1)))?;
                let reach = vec![(until >> 32) as u32, *until as u32, if *is_end { self.life } else { 0 }];
                for (part, numbers) in rows.iter().map(|(number, row)| (number + 1, row)).chain([(0, &reach)]) {
                    if numbers.iter().all(|number| *number == 0) {
                        table.remove(file.with(part))?;
                    } else {
                        table.insert(file.with(part), &encode(file.with(part), numbers)[..])?;
                    }
                }
            }
            drop(table);
            writing.commit()?;
            self.reading.store(Arc::new(self.database.begin_read()?.open_table(TABLE)?));
            Ok(())
        })
    }
}

fn remove(
    table: &mut redb::Table<'_, TableKey, &[u8]>,
    keys: std::ops::Range<TableKey>,
) -> std::result::Result<(), redb::StorageError> {
    let found = table.range(keys)?.map(|pair| Ok(pair?.0.value()));
    let found = found.collect::<std::result::Result<Vec<_>, redb::StorageError>>()?;
    found.into_iter().try_for_each(|key| table.remove(key).map(drop))
}
