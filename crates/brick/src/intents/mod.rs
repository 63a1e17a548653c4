//! The intent log: small new files and small writes are synced by one write to blocks that are there already, instead of
//! a commit of the file system's journal, which costs several times as much.
//!
//! `.glusterfs/mortar/intents` holds what was promised lately. A record is a whole file, with its name, attributes and
//! xattrs, or one write to a file that is otherwise durable ([`crate::tree::streak`]). When the brick starts, what a
//! power cut has lost is restored from the log (`store::upkeep::replay`). A
//! few seconds after a record was written a *checkpoint* brings what it promised to its place on the disk, and the
//! record is no longer needed.
//!
//! Why a replay never undoes what came after a record (file systems bring changes of names and xattrs to disk in their order,
//! [`mortar_sys::file_system`]; on others there is no log):
//! * *The file was removed.* When a file gets a record, and at the latest before any name is removed, the number of the
//!   last record is set as an xattr of the log's folder, the *witness*. A file that is missing was removed if the witness
//!   has its record's number, and else its creation was lost.
//! * *The file has other contents.* Only a logged write, or appending to a new file, leaves a record valid. Before
//!   anything else changes contents, the file is synced itself, and a record says that the older ones are settled.
//! * *Another inode has the gfid.* A checkpoint comes before its creation.
//! * *Attributes or xattrs were changed.* If the witness has the record's number, all that the record has of them is on
//!   disk. If not, no later change is. Change times could not tell: all changes within a tick of the clock may share one.
//! * *The name was another file's before, or the directory is new, was moved or its parents were.* The record would
//!   depend on changes that may be lost; until those are on disk such files are synced by the file system ([`recent`]).
//! * *Another program served the brick meanwhile* (GlusterFS): its health checks are newer than the log, which is then
//!   dropped.
//!
//! ```text
//! log     the file: headers, and writing records in their order
//! record  a record's form on disk
//! ring    where in the file the next record goes
//! recent  changes of names that may not be on disk yet
//! settle  what a checkpoint syncs
//! alarm   when the next checkpoint is due
//! ```

mod alarm;
mod log;
mod recent;
mod record;
mod ring;
mod settle;

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mortar_sys::file_system::Order;
use mortar_sys::xattr::{self, SetMode};
use mortar_sys::{Loc, Result, at, file};
use mortar_types::{EntryName, Errno, Gfid};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use alarm::Alarm;
use log::{Log, NotLogged, QueuedRecord};
use recent::Recent;

pub(crate) use log::{Haste, RecordNumber, Unreadable};
pub(crate) use recent::Stamp;
pub(crate) use record::{Record, Synced, Written};

/// The log's folder, below the brick, and its name there.
const FOLDER: &[u8] = b".glusterfs/mortar";
pub(crate) const NAME: &[u8] = b"intents";
/// An xattr of the folder: the number of the newest record at the time when it was set; 8 bytes, big-endian.
const WITNESS: &[u8] = b"trusted.mortar.intents";

/// The most contents that a record holds: above it writing them costs more than the journal's commit.
pub(crate) const CONTENTS_BYTES_MAX: u64 = 64 * 1024;
/// The largest write that gets a record, a page of a database. Its bytes go to the disk twice.
pub(crate) const WRITE_BYTES_MAX: usize = 16 * 1024;

/// How long records wait for a checkpoint. Longer would save little and make a replay longer.
const CHECKPOINT_AFTER: Duration = Duration::from_secs(5);
/// The minimum time between two checkpoints, however often one is requested.
const CHECKPOINT_PAUSE: Duration = Duration::from_secs(1);

/// Whether the brick at `root` has a log with records, or one that cannot be read.
pub(crate) fn has_records(root: BorrowedFd<'_>) -> bool {
    at::open_dir(root, FOLDER).is_ok_and(|folder| !log::read(folder.as_fd()).is_ok_and(|found| found.is_empty()))
}

/// A brick's log, and what it must know of the brick's changes.
pub(crate) struct Intents {
    root: Arc<OwnedFd>,
    folder: OwnedFd,
    /// The log's size in bytes; `None` where the file system cannot have a log.
    size: Option<u64>,
    /// Made when a file is synced for the first time.
    log: OnceLock<Log>,
    /// Writing the log has failed, so it takes no further files.
    has_failed: AtomicBool,
    recent: Mutex<Recent>,
    /// Held for reading while a name is removed, for writing while a record gets its number and while a checkpoint
    /// begins.
    removals: RwLock<()>,
    /// The value of the [`WITNESS`] xattr.
    witnessed: Mutex<RecordNumber>,
    /// One checkpoint at a time.
    checkpoint: Mutex<()>,
    alarm: Arc<Alarm>,
}

impl Intents {
    /// Opens what is there; nothing is made until a file is synced.
    pub(crate) fn open(root: Arc<OwnedFd>, order: Order) -> Result<Self> {
        let folder = at::open_dir(root.as_fd(), FOLDER)?;
        let witness = xattr::get_array::<8>(Loc::Fd(folder.as_fd()), WITNESS)?.map_or(0, u64::from_be_bytes);
        let size = if order == Order::Kept { Log::size_for(root.as_fd())? } else { None };
        Ok(Self {
            root,
            folder,
            size,
            log: OnceLock::new(),
            has_failed: AtomicBool::new(false),
            recent: Mutex::default(),
            removals: RwLock::default(),
            witnessed: Mutex::new(RecordNumber(witness)),
            checkpoint: Mutex::default(),
            alarm: Arc::default(),
        })
    }

    /// Bytes of the file system that the log has not taken yet but will. They count as used. Otherwise a brick on which
    /// no file was synced would look emptier than the others, and a rebalance would stop at the difference.
    pub(crate) fn room_to_take(&self) -> u64 {
        let Some(size) = self.size.filter(|_| self.log.get().is_none()) else { return 0 };
        // The file has its full length before it has its blocks.
        let blocks = at::stat(self.folder.as_fd(), NAME).map_or(0, |stat| u64::try_from(stat.st_blocks).unwrap_or(0));
        size.saturating_sub(blocks.saturating_mul(512))
    }

    /// What the log of an earlier start promises, with the records' numbers.
    pub(crate) fn promised(&self) -> std::result::Result<Vec<(RecordNumber, Record)>, Unreadable> {
        log::read(self.folder.as_fd())
    }

    /// Whether all changes of names, attributes and xattrs from before the record have reached the disk.
    pub(crate) fn is_witnessed(&self, number: RecordNumber) -> bool {
        *self.witnessed.lock() >= number
    }

    /// The log, if it can take a record of a new file with this name. `None`: the file system must sync the file.
    pub(crate) fn ready(&self, parent: Gfid, name: &EntryName) -> Option<&Log> {
        self.usable_log().filter(|_| self.recent.lock().is_settled(parent, name))
    }

    fn usable_log(&self) -> Option<&Log> {
        if self.size.is_none() || self.has_failed.load(Ordering::Relaxed) {
            return None;
        }
        let log = self.log.get();
        if log.is_none() {
            // The first checkpoint creates the log.
            self.alarm.set(Instant::now());
        }
        log
    }

    /// The stamp of the latest change of names. Read it before a file is made, and pass it to [`Self::has_synced`].
    pub(crate) fn stamp(&self) -> Stamp {
        self.recent.lock().stamp()
    }

    /// The file system has synced a file that was made after this stamp, and with it all changes before.
    pub(crate) fn has_synced(&self, stamp: Stamp) {
        self.recent.lock().settle(stamp);
    }

    /// Promises a file as the record has it, if `is_there` still holds when the record gets its number. Returns whether the
    /// promise is on disk.
    pub(crate) fn promise(&self, log: &Log, synced: Synced, haste: Haste, is_there: impl FnOnce() -> bool) -> bool {
        let place = {
            let _no_removal = self.removals.write();
            if !is_there() {
                return false;
            }
            log.reserve(&Record::Synced(synced))
        };
        let witnessed = self.bear_witness(log.last_number()).map_err(NotLogged::Failed);
        self.call_for_checkpoint(log);
        self.has_logged(place.and_then(|place| log.write(place, haste)).and(witnessed))
    }

    /// Gives the record of a write its place, if the log can take it. The last quarter of the log is left to new files
    /// and retractions.
    pub(crate) fn queue_write(&self, written: Written) -> Option<Queued<'_>> {
        let log = self.usable_log().filter(|log| !log.is_nearly_full())?;
        let place = log.reserve(&Record::Written(written)).ok()?;
        self.call_for_checkpoint(log);
        Some(Queued { intents: self, log, place })
    }

    fn call_for_checkpoint(&self, log: &Log) {
        let due = if log.is_filling() { Duration::ZERO } else { CHECKPOINT_AFTER };
        self.alarm.set(Instant::now() + due);
    }

    fn has_logged(&self, outcome: std::result::Result<(), NotLogged>) -> bool {
        if let Err(NotLogged::Failed(errno)) = outcome {
            self.give_up(errno);
        }
        outcome.is_ok()
    }

    /// Whether a record of this file would be replayed.
    pub(crate) fn holds(&self, gfid: Gfid) -> bool {
        self.log.get().is_some_and(|log| log.holds(gfid))
    }

    /// The file was synced without the log, so its record must not be replayed any more.
    pub(crate) fn retract(&self, gfid: Gfid) -> Result<()> {
        let Some(log) = self.log.get() else { return Ok(()) };
        match log.reserve(&Record::Settled(gfid)).and_then(|place| log.write(place, Haste::Now)) {
            Ok(()) => Ok(()),
            // Retracts all records.
            Err(_) => self.checkpoint(),
        }
    }

    /// Returns a guard that the caller holds while it removes a name.
    pub(crate) fn removing(&self) -> Result<Removing<'_>> {
        let guard = self.removals.read();
        if let Some(log) = self.log.get() {
            self.bear_witness(log.last_number())?;
        }
        Ok(Removing { intents: self, _guard: guard })
    }

    fn bear_witness(&self, last: RecordNumber) -> Result<()> {
        let mut witnessed = self.witnessed.lock();
        if *witnessed < last {
            xattr::set(Loc::Fd(self.folder.as_fd()), WITNESS, &last.0.to_be_bytes(), SetMode::Any)?;
            *witnessed = last;
        }
        Ok(())
    }

    /// A directory was made.
    pub(crate) fn note_new_directory(&self, gfid: Gfid) {
        if self.log.get().is_some() {
            self.recent.lock().note_directory(gfid);
        }
    }

    /// To be held while a directory, with everything below it, is moved and until its handle names the new place.
    pub(crate) fn moving_directory(&self) -> Moving<'_> {
        self.recent.lock().begin_move();
        Moving(self)
    }

    fn give_up(&self, errno: Errno) {
        if !self.has_failed.swap(true, Ordering::Relaxed) {
            tracing::error!(%errno, "the intent log cannot be written; the file system performs all syncs from now on");
        }
    }

    /// Brings to the disk what is promised, and all changes of names. Records written before are not needed afterwards.
    /// The first checkpoint creates the log instead.
    pub(crate) fn checkpoint(&self) -> Result<()> {
        let Some(size) = self.size else { return Ok(()) };
        let _alone = self.checkpoint.lock();
        let Some(log) = self.log.get() else { return self.make_log(size) };
        let (mark, stamp) = {
            let _no_removal = self.removals.write();
            (log.mark(), self.recent.lock().stamp())
        };
        settle::contents(self.root.as_fd(), &log.promised())?;
        settle::changes_so_far(self.folder.as_fd())?;
        log.release(mark)?;
        self.recent.lock().settle(stamp);
        Ok(())
    }

    fn make_log(&self, size: u64) -> Result<()> {
        let last = *self.witnessed.lock();
        let log = Log::make(self.folder.as_fd(), size, last)?;
        // Allocates the space for the xattr now, so that setting it later cannot fail with ENOSPC.
        self.bear_witness(log.last_number())?;
        // Removals were not noted while there was no log. Wait for those under way, and count them as a change of
        // everything.
        let _no_removal = self.removals.write();
        let is_first = self.log.set(log).is_ok();
        debug_assert!(is_first, "checkpoints are made one at a time");
        self.recent.lock().note_everything();
        Ok(())
    }

    /// After a replay: all that was promised is there, and nothing is to be replayed again.
    pub(crate) fn replayed(&self) -> Result<()> {
        file::sync_file_system(self.root.as_fd())?;
        match self.size {
            Some(size) => self.make_log(size),
            // The brick was copied to a file system that has no log.
            None => at::unlink(self.folder.as_fd(), NAME),
        }
    }

    /// Leaves nothing that needs a replay.
    pub(crate) fn rest(&self) -> Result<()> {
        if self.log.get().is_some() { self.checkpoint() } else { Ok(()) }
    }

    /// Starts the thread that makes checkpoints until [`Keeper`] is dropped.
    pub(crate) fn tend(self: &Arc<Self>) -> Option<Keeper> {
        self.size?;
        let (intents, alarm) = (Arc::downgrade(self), Arc::clone(&self.alarm));
        let tending = move || {
            let mut earliest = Instant::now();
            while alarm.wait(earliest) {
                let Some(intents) = intents.upgrade() else { return };
                if let Err(errno) = intents.checkpoint() {
                    intents.give_up(errno);
                }
                earliest = Instant::now() + CHECKPOINT_PAUSE;
            }
        };
        match std::thread::Builder::new().name("intents".to_owned()).spawn(tending) {
            Ok(thread) => Some(Keeper { alarm: Arc::clone(&self.alarm), thread: Some(thread) }),
            Err(error) => {
                tracing::warn!(%error, "no intent log: its thread cannot be started");
                self.has_failed.store(true, Ordering::Relaxed);
                None
            }
        }
    }
}

/// A record that has its place in the log.
#[must_use]
pub(crate) struct Queued<'a> {
    intents: &'a Intents,
    log: &'a Log,
    place: QueuedRecord,
}

impl Queued<'_> {
    /// Returns whether the record is on the disk.
    pub(crate) fn write(self) -> bool {
        self.intents.has_logged(self.log.write(self.place, Haste::Now))
    }
}

/// See [`Intents::removing`].
pub(crate) struct Removing<'a> {
    intents: &'a Intents,
    _guard: RwLockReadGuard<'a, ()>,
}

impl Removing<'_> {
    /// Notes that the name is removed and another file may get it. Call it only after the removal: otherwise the sync
    /// of a file made in between would mark the removal as on disk too early.
    pub(crate) fn has_freed(self, parent: Gfid, name: &EntryName) {
        if self.intents.log.get().is_some() {
            self.intents.recent.lock().note_freed(parent, name);
        }
    }
}

/// See [`Intents::moving_directory`].
pub(crate) struct Moving<'a>(&'a Intents);

impl Drop for Moving<'_> {
    fn drop(&mut self) {
        self.0.recent.lock().end_move();
    }
}

/// Ends the log's thread when dropped.
pub(crate) struct Keeper {
    alarm: Arc<Alarm>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.alarm.stop();
        // A checkpoint under way would write to a log that another process may open next.
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the intent log's thread has panicked");
        }
    }
}
