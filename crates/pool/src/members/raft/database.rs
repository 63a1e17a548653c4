//! The redb file: the log, the vote, and the applied state. Every write is on disk when its function returns.
//!
//! After a write that failed (a full disk) redb answers everything with an error until the file is opened again.

use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mortar_logic::pool::PoolConfig;
use mortar_logic::pool::version::{FIRST, NEWEST};
use openraft::{BasicNode, Entry, LogId, SnapshotMeta, StoredMembership, Vote};
use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};
use redb::{ReadableDatabase as _, ReadableTable as _, TableDefinition};
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::TypeConfig;
use crate::paths::open_private;

const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

const POOL: &str = "pool";
const VOTE: &str = "vote";
const PURGED: &str = "purged";
const COMMITTED: &str = "committed";
const MACHINE: &str = "machine";
const SNAPSHOT: &str = "snapshot";

/// What can go wrong with the file.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error("the pool's database: {0}")]
    Storage(#[from] redb::Error),
    #[error("an entry of the pool's database is not understood: {0}")]
    Decode(#[from] serde_json::Error),
    #[error("the pool has version {0}, which this program does not know; install the newer Mortar again")]
    Newer(u32),
    /// The handle belongs to a consensus that has ended. Its remaining tasks must not write into its successor's log.
    #[error("this use of the pool's database has ended")]
    Ended,
    /// The file could not be reopened after a failed write.
    #[error("the pool's database is closed")]
    Closed,
}

macro_rules! from_redb {
    ($($error:ident),*) => {
        $(impl From<redb::$error> for DatabaseError {
            fn from(error: redb::$error) -> Self {
                Self::Storage(error.into())
            }
        })*
    };
}
from_redb!(DatabaseError, TransactionError, TableError, StorageError, CommitError);

/// The applied state, and where in the log it stands.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct StoredMachine {
    pub(super) applied: Option<LogId<Uuid>>,
    pub(super) membership: StoredMembership<Uuid, BasicNode>,
    pub(super) state: PoolConfig,
}

impl StoredMachine {
    fn bytes(&self) -> serde_json::Result<Vec<u8>> {
        match self.state.version() {
            FIRST => serde_json::to_vec(self),
            needs => serde_json::to_vec(&Versioned { needs, machine: self }),
        }
    }
}

/// A snapshot as it is stored and sent: the state as JSON.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub(super) struct StoredSnapshot {
    pub(super) meta: SnapshotMeta<Uuid, BasicNode>,
    pub(super) state: PoolConfig,
}

impl StoredSnapshot {
    /// The applied state after this snapshot is installed.
    pub(super) fn machine(&self) -> StoredMachine {
        let membership = self.meta.last_membership.clone();
        StoredMachine { applied: self.meta.last_log_id, membership, state: self.state.clone() }
    }
}

/// The version field of a stored state. A state of a later pool version than the first is wrapped in `Versioned`, so
/// that a program that knows no versions fails to read it and does not start, instead of dropping unknown fields.
#[derive(Default, serde::Deserialize)]
struct Needs {
    #[serde(default)]
    needs: u32,
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Versioned<M> {
    needs: u32,
    machine: M,
}

/// A handle to the database. Clones share the file, and [`Self::end`] ends all of them.
#[derive(Debug, Clone)]
pub(crate) struct Database {
    store: Arc<Store>,
    ended: Arc<AtomicBool>,
}

#[derive(Debug)]
struct Store {
    path: PathBuf,
    /// Read-locked by every use of the file. `None`: the last attempt to open it failed.
    file: RwLock<Option<redb::Database>>,
}

type File<'a> = MappedRwLockReadGuard<'a, redb::Database>;

fn open_file(path: &Path) -> Result<redb::Database, DatabaseError> {
    // Create the file here with a private mode: redb would use the process's default mode.
    drop(open_private(path).map_err(redb::Error::Io)?);
    let file = redb::Database::create(path)?;
    // Only a new file is written to: on a full disk an old one can still be read.
    if file.begin_read()?.open_table(META).is_err() {
        let transaction = file.begin_write()?;
        transaction.open_table(LOG)?;
        transaction.open_table(META)?;
        transaction.commit()?;
    }
    Ok(file)
}

impl Database {
    /// Opens or makes the file, which holds the volumes' passwords and is its owner's alone.
    ///
    /// # Errors
    /// When it cannot be made, is not a redb file, or another process has it open.
    pub(crate) fn open(path: &Path) -> Result<Self, DatabaseError> {
        let file = RwLock::new(Some(open_file(path)?));
        Ok(Self { store: Arc::new(Store { path: path.to_owned(), file }), ended: Arc::default() })
    }

    /// Waits until no thread uses the file, then closes and reopens it. All handles stay valid.
    ///
    /// # Errors
    /// As [`Self::open`]; until a later attempt succeeds every use is an error.
    pub(crate) fn reopen(&self) -> Result<(), DatabaseError> {
        let mut file = self.store.file.write();
        // Close the file first: its lock would block the new open.
        drop(file.take());
        *file = Some(open_file(&self.store.path)?);
        Ok(())
    }

    /// A new handle for one run of the consensus, which can be ended without affecting other handles.
    pub(crate) fn life(&self) -> Self {
        Self { store: Arc::clone(&self.store), ended: Arc::default() }
    }

    /// Makes all further writes through this handle and its clones fail. A write that has begun finishes before the
    /// next write through another handle.
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Release);
    }

    fn file(&self) -> Result<File<'_>, DatabaseError> {
        RwLockReadGuard::try_map(self.store.file.read(), Option::as_ref).map_err(|_| DatabaseError::Closed)
    }

    fn begin_write(&self, file: &File<'_>) -> Result<redb::WriteTransaction, DatabaseError> {
        let transaction = file.begin_write()?;
        // Check while holding the file's only write lock, so that no write begins after `end`.
        if self.ended.load(Ordering::Acquire) {
            transaction.abort()?;
            return Err(DatabaseError::Ended);
        }
        Ok(transaction)
    }

    /// Assigns the database to the pool `pool_id`. Data of another pool is deleted, except for the configuration if
    /// that pool is `recovered_from`.
    ///
    /// # Errors
    /// When the file cannot be read or written; it is as it was then.
    pub(crate) fn belong_to(&self, pool_id: Uuid, recovered_from: Option<Uuid>) -> Result<(), DatabaseError> {
        let found = self.pool_id()?;
        if found == Some(pool_id) {
            return Ok(());
        }
        let goes_on = found.is_some() && found == recovered_from;
        let kept = if goes_on { self.machine()?.map(|stored| stored.state) } else { None };
        let file = self.file()?;
        let transaction = self.begin_write(&file)?;
        transaction.delete_table(LOG)?;
        transaction.delete_table(META)?;
        transaction.open_table(LOG)?;
        {
            let mut meta = transaction.open_table(META)?;
            meta.insert(POOL, serde_json::to_vec(&pool_id)?.as_slice())?;
            if let Some(state) = kept {
                let machine = StoredMachine { state, ..StoredMachine::default() };
                meta.insert(MACHINE, machine.bytes()?.as_slice())?;
            }
        }
        transaction.commit()?;
        Ok(())
    }

    /// Assigns the database to the pool `pool_id`, with this configuration and an empty log.
    ///
    /// # Errors
    /// As [`Self::belong_to`].
    pub(crate) fn begin_with(&self, pool_id: Uuid, state: PoolConfig) -> Result<(), DatabaseError> {
        self.belong_to(pool_id, None)?;
        // Replace the snapshot too: a stored snapshot of the same pool would count as newer than this state.
        self.install_snapshot(&StoredSnapshot { meta: SnapshotMeta::default(), state })
    }

    fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, DatabaseError> {
        let file = self.file()?;
        let transaction = file.begin_read()?;
        let table = transaction.open_table(META)?;
        let Some(bytes) = table.get(key)? else { return Ok(None) };
        Ok(Some(serde_json::from_slice(bytes.value())?))
    }

    fn put<T: Serialize>(&self, key: &str, value: &T) -> Result<(), DatabaseError> {
        self.put_bytes(key, &serde_json::to_vec(value)?)
    }

    fn put_bytes(&self, key: &str, bytes: &[u8]) -> Result<(), DatabaseError> {
        let file = self.file()?;
        let transaction = self.begin_write(&file)?;
        transaction.open_table(META)?.insert(key, bytes)?;
        transaction.commit()?;
        Ok(())
    }

    /// The pool that the content belongs to.
    ///
    /// # Errors
    /// When the file cannot be read.
    fn pool_id(&self) -> Result<Option<Uuid>, DatabaseError> {
        self.get(POOL)
    }

    pub(super) fn vote(&self) -> Result<Option<Vote<Uuid>>, DatabaseError> {
        self.get(VOTE)
    }

    pub(super) fn save_vote(&self, vote: &Vote<Uuid>) -> Result<(), DatabaseError> {
        self.put(VOTE, vote)
    }

    pub(super) fn committed(&self) -> Result<Option<LogId<Uuid>>, DatabaseError> {
        self.get::<Option<LogId<Uuid>>>(COMMITTED).map(Option::flatten)
    }

    pub(super) fn save_committed(&self, committed: Option<LogId<Uuid>>) -> Result<(), DatabaseError> {
        self.put(COMMITTED, &committed)
    }

    /// The applied state. Version 0.1.0 installs a snapshot in two transactions, and may have left one that is ahead of the state.
    pub(super) fn machine(&self) -> Result<Option<StoredMachine>, DatabaseError> {
        let stored: Option<StoredMachine> = match self.get(MACHINE)?.unwrap_or_default() {
            Needs { needs: 0 } => self.get(MACHINE)?,
            Needs { needs } if needs > NEWEST => return Err(DatabaseError::Newer(needs)),
            Needs { .. } => self.get::<Versioned<_>>(MACHINE)?.map(|stored| stored.machine),
        };
        let applied = stored.as_ref().and_then(|machine| machine.applied);
        let ahead = self.snapshot()?.filter(|snapshot| snapshot.meta.last_log_id > applied);
        Ok(ahead.map(|snapshot| snapshot.machine()).or(stored))
    }

    pub(super) fn save_machine(&self, machine: &StoredMachine) -> Result<(), DatabaseError> {
        self.put_bytes(MACHINE, &machine.bytes()?)
    }

    pub(super) fn snapshot(&self) -> Result<Option<StoredSnapshot>, DatabaseError> {
        self.get(SNAPSHOT)
    }

    /// Keeps a snapshot of this node's state, unless a newer one was installed while it was built.
    pub(super) fn save_snapshot(&self, snapshot: &StoredSnapshot) -> Result<(), DatabaseError> {
        let file = self.file()?;
        let transaction = self.begin_write(&file)?;
        {
            let mut meta = transaction.open_table(META)?;
            let known = meta.get(SNAPSHOT)?.map(|bytes| serde_json::from_slice::<StoredSnapshot>(bytes.value()));
            if known.transpose()?.is_none_or(|known| known.meta.last_log_id <= snapshot.meta.last_log_id) {
                meta.insert(SNAPSHOT, serde_json::to_vec(snapshot)?.as_slice())?;
            }
        }
        transaction.commit()?;
        Ok(())
    }

    /// Takes the leader's snapshot as the applied state and drops the log that it covers, all or nothing. openraft never takes
    /// the same snapshot twice, and cannot go on from a state whose next entries are gone.
    pub(super) fn install_snapshot(&self, snapshot: &StoredSnapshot) -> Result<(), DatabaseError> {
        let file = self.file()?;
        let transaction = self.begin_write(&file)?;
        transaction.open_table(META)?.insert(SNAPSHOT, serde_json::to_vec(snapshot)?.as_slice())?;
        transaction.open_table(META)?.insert(MACHINE, snapshot.machine().bytes()?.as_slice())?;
        if let Some(upto) = snapshot.meta.last_log_id {
            purge_in(&transaction, upto)?;
        }
        transaction.commit()?;
        Ok(())
    }

    pub(super) fn purged(&self) -> Result<Option<LogId<Uuid>>, DatabaseError> {
        self.get(PURGED)
    }

    pub(super) fn last_entry(&self) -> Result<Option<Entry<TypeConfig>>, DatabaseError> {
        let file = self.file()?;
        let transaction = file.begin_read()?;
        let table = transaction.open_table(LOG)?;
        let Some((_, bytes)) = table.last()? else { return Ok(None) };
        Ok(Some(serde_json::from_slice(bytes.value())?))
    }

    pub(super) fn entries(&self, range: impl RangeBounds<u64>) -> Result<Vec<Entry<TypeConfig>>, DatabaseError> {
        let file = self.file()?;
        let transaction = file.begin_read()?;
        let table = transaction.open_table(LOG)?;
        let mut entries = Vec::new();
        for found in table.range::<u64>((cloned(range.start_bound()), cloned(range.end_bound())))? {
            entries.push(serde_json::from_slice(found?.1.value())?);
        }
        Ok(entries)
    }

    pub(super) fn append(&self, entries: &[Entry<TypeConfig>]) -> Result<(), DatabaseError> {
        let file = self.file()?;
        let transaction = self.begin_write(&file)?;
        {
            let mut table = transaction.open_table(LOG)?;
            for entry in entries {
                table.insert(entry.log_id.index, serde_json::to_vec(entry)?.as_slice())?;
            }
        }
        transaction.commit()?;
        Ok(())
    }

    /// Drops the entry `from` and all later ones.
    pub(super) fn truncate(&self, from: u64) -> Result<(), DatabaseError> {
        let file = self.file()?;
        let transaction = self.begin_write(&file)?;
        transaction.open_table(LOG)?.retain_in(from.., |_, _| false)?;
        transaction.commit()?;
        Ok(())
    }

    /// Drops the entry and all before it, if it is applied. openraft purges what a snapshot covers without waiting for its
    /// installation (`following_handler: install_full_snapshot`); [`Self::install_snapshot`] does it then.
    pub(super) fn purge(&self, upto: LogId<Uuid>) -> Result<(), DatabaseError> {
        if self.machine()?.and_then(|machine| machine.applied) < Some(upto) {
            return Ok(());
        }
        let file = self.file()?;
        let transaction = self.begin_write(&file)?;
        purge_in(&transaction, upto)?;
        transaction.commit()?;
        Ok(())
    }
}

fn purge_in(transaction: &redb::WriteTransaction, upto: LogId<Uuid>) -> Result<(), DatabaseError> {
    transaction.open_table(META)?.insert(PURGED, serde_json::to_vec(&upto)?.as_slice())?;
    transaction.open_table(LOG)?.retain_in(..=upto.index, |_, _| false)?;
    Ok(())
}

fn cloned(bound: Bound<&u64>) -> Bound<u64> {
    match bound {
        Bound::Included(index) => Bound::Included(*index),
        Bound::Excluded(index) => Bound::Excluded(*index),
        Bound::Unbounded => Bound::Unbounded,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn database() -> (tempfile::TempDir, Database) {
        let folder = tempfile::tempdir().expect("a folder");
        let database = Database::open(&folder.path().join("pool.redb")).expect("opens");
        (folder, database)
    }

    #[test]
    fn a_state_is_stored_so_that_programs_that_do_not_know_its_version_stop() {
        let (_folder, database) = database();
        let mut machine = StoredMachine::default();
        database.save_machine(&machine).expect("writes");
        // Read it as programs do that know no pool versions.
        assert!(database.get::<StoredMachine>(MACHINE).is_ok_and(|stored| stored.is_some()));
        machine.state.version = NEWEST;
        database.save_machine(&machine).expect("writes");
        assert!(database.get::<StoredMachine>(MACHINE).is_err());
        assert_eq!(database.machine().expect("reads").map(|stored| stored.state), Some(machine.state.clone()));
        machine.state.version = NEWEST + 1;
        database.save_machine(&machine).expect("writes");
        assert!(matches!(database.machine(), Err(DatabaseError::Newer(version)) if version == NEWEST + 1));
    }

    fn at(index: u64) -> LogId<Uuid> {
        LogId::new(openraft::CommittedLeaderId::new(1, Uuid::from_u128(1)), index)
    }

    fn snapshot_at(index: u64) -> StoredSnapshot {
        let meta = SnapshotMeta { last_log_id: Some(at(index)), ..SnapshotMeta::default() };
        StoredSnapshot { meta, state: PoolConfig { revision: index, ..PoolConfig::default() } }
    }

    /// A member that has applied the only entry of its log.
    fn far_behind() -> (tempfile::TempDir, Database) {
        let (folder, database) = database();
        database.append(&[Entry { log_id: at(1), payload: openraft::EntryPayload::Blank }]).expect("writes");
        database.save_machine(&snapshot_at(1).machine()).expect("writes");
        (folder, database)
    }

    /// Where the applied state, the snapshot and the purged part of the log end.
    fn places(database: &Database) -> [Option<u64>; 3] {
        let applied = database.machine().expect("reads").and_then(|machine| machine.applied);
        let snapshot = database.snapshot().expect("reads").and_then(|snapshot| snapshot.meta.last_log_id);
        [applied, snapshot, database.purged().expect("reads")].map(|id| id.map(|id| id.index))
    }

    #[test]
    fn a_crash_finds_a_snapshot_installed_as_a_whole_or_not_at_all() {
        let (_folder, database) = far_behind();
        database.purge(at(2000)).expect("comes before the installation");
        assert_eq!(places(&database), [Some(1), None, None]);
        assert_eq!(database.entries(..).expect("reads").len(), 1);
        database.install_snapshot(&snapshot_at(2000)).expect("writes");
        assert_eq!(places(&database), [Some(2000); 3]);
        assert_eq!(database.entries(..).expect("reads").len(), 0);
    }

    #[test]
    fn a_snapshot_that_was_installed_by_half_counts() {
        let (_folder, database) = far_behind();
        database.put(SNAPSHOT, &snapshot_at(2000)).expect("writes");
        database.put(PURGED, &at(2000)).expect("writes");
        assert_eq!(places(&database), [Some(2000); 3]);
        assert_eq!(database.machine().expect("reads").map(|machine| machine.state.revision), Some(2000));
    }

    #[test]
    fn an_own_snapshot_does_not_replace_a_newer_one() {
        let (_folder, database) = far_behind();
        database.install_snapshot(&snapshot_at(2000)).expect("writes");
        database.save_snapshot(&snapshot_at(1)).expect("is late");
        assert_eq!(places(&database), [Some(2000); 3]);
    }

    #[test]
    fn the_file_is_closed_and_opened_again_under_its_users() {
        let (dir, database) = database();
        let path = dir.path().join("pool.redb");
        let life = database.life();
        let vote = Vote::new(3, Uuid::from_u128(1));
        life.save_vote(&vote).expect("writes");
        database.reopen().expect("opens again");
        assert_eq!(life.vote().expect("reads"), Some(vote));

        let away = dir.path().join("away");
        std::fs::rename(&path, &away).expect("moves");
        std::fs::create_dir(&path).expect("makes");
        assert!(database.reopen().is_err());
        assert!(matches!(life.vote(), Err(DatabaseError::Closed)));
        std::fs::remove_dir(&path).expect("removes");
        std::fs::rename(&away, &path).expect("moves back");
        database.reopen().expect("opens again");
        assert_eq!(life.vote().expect("reads"), Some(vote));
    }
}
