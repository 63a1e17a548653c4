//! A checksum for each block of each file (ADR 35).
//!
//! ```text
//! blocks       the sums of one file, and how a change moves them (no I/O)
//! table        the stored sums
//! overwrites   the files whose stored sums a crash would leave outdated
//! ledger       those three together, for all files
//! checks       compares contents with their sums
//! carrying     sums of what snapshots have saved
//! ```
//!
//! This file turns the ledger on and off, and has the steps around a change.
//!
//! Invariants:
//! * A sum is never outdated, also after a power cut: it is stored after its contents are on the disk, and its file is in
//!   the list of overwrites before they change again.
//! * A ledger that fails is discarded, and no request fails with it.
//! * A file's sums are locked after its inode and its records in the past, and never together with another file's.

mod blocks;
mod carrying;
mod checks;
mod ledger;
mod overwrites;
mod table;

use std::ops::Range;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwapOption;
use mortar_sys::{Loc, Result, at, file};
use mortar_types::{Errno, Gfid};
use parking_lot::Mutex;
use rustix::fs::Stat;

use blocks::{FileSums, KeptParts, StoredRows};
use ledger::{Ledger, SealedFiles};
use table::FileKey;

use crate::tree::resolve::is_regular;

pub(crate) use blocks::{BLOCK_BYTES, ROW_BYTES, parts, within};
pub(crate) use checks::{Damage, OtherCopy, ReadFrom};

/// Below the brick.
pub(crate) const FOLDER: &[u8] = b".glusterfs/mortar/sums";
/// Sums that take more memory than this should be stored now.
const GROWN_BYTES_MAX: u64 = 32 << 20;

/// An open regular file.
#[derive(Clone, Copy)]
pub(crate) struct SummedFile<'a> {
    pub(crate) gfid: Gfid,
    pub(crate) fd: BorrowedFd<'a>,
}

impl SummedFile<'_> {
    /// With the file's size.
    fn key(self) -> Result<(FileKey, u64)> {
        let stat = Loc::Fd(self.fd).stat()?;
        Ok((FileKey { ino: stat.st_ino, gfid: self.gfid }, stat.st_size.unsigned_abs()))
    }
}

/// What a change puts into its range.
#[derive(Clone, Copy)]
pub(crate) enum NewContents<'a> {
    Bytes(&'a [u8]),
    Zeros,
    /// They must be read afterwards.
    Unknown,
}

/// A change of contents that is about to be made.
pub(crate) struct SummedChange<'a> {
    pub(crate) file: SummedFile<'a>,
    pub(crate) range: Range<u64>,
    pub(crate) new: NewContents<'a>,
    /// Reads the file, whose descriptor may be for writing only.
    pub(crate) read: &'a dyn Fn(&Range<u64>) -> Result<Vec<u8>>,
}

/// Sums that wait until their contents are on the disk. There is one at a time.
pub(crate) struct SealedSums {
    ledger: Arc<Ledger>,
    files: SealedFiles,
    _turn: tokio::sync::OwnedMutexGuard<()>,
}

pub(crate) struct Sums {
    root: Arc<OwnedFd>,
    ledger: ArcSwapOption<Ledger>,
    /// Held while the ledger is opened or discarded.
    switching: Mutex<()>,
    storing: Arc<tokio::sync::Mutex<()>>,
    /// A ledger that is not in use is still on the disk, so no file may change.
    is_left_over: AtomicBool,
    /// Files may lack sums. The scrub resets it.
    pub(crate) has_gaps: AtomicBool,
}

/// Removes the ledger of a brick, for good.
pub(crate) fn discard(root: BorrowedFd<'_>) -> Result<()> {
    let folder = match at::open_dir(root, FOLDER) {
        Err(Errno::ENOENT) => return Ok(()),
        folder => folder?,
    };
    for name in [ledger::TABLE_NAME, ledger::LIST_NAME] {
        match at::unlink(folder.as_fd(), name) {
            Err(Errno::ENOENT) => {}
            removed => removed?,
        }
    }
    file::fsync(folder.as_fd())
}

impl Sums {
    pub(crate) fn new(root: Arc<OwnedFd>) -> Self {
        let (ledger, switching, storing, is_left_over, has_gaps) = Default::default();
        Self { root, ledger, switching, storing, is_left_over, has_gaps }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.ledger.load().is_some()
    }

    /// Opens the ledger, or makes one. Without room for that it stays off.
    pub(crate) fn turn_on(&self) {
        let _switching = self.switching.lock();
        let open = || {
            self.discard_left_over()?;
            match at::mkdir(self.root.as_fd(), FOLDER, 0o700) {
                Err(Errno::EEXIST) => {}
                made => made?,
            }
            let opened = at::open_dir(self.root.as_fd(), FOLDER).and_then(|folder| Ledger::open(folder.as_fd()));
            opened.inspect_err(|_| self.is_left_over.store(true, Ordering::SeqCst))
        };
        match (!self.is_on()).then(|| open().or_else(|_| open())) {
            Some(Ok((ledger, has_gaps))) => {
                self.has_gaps.fetch_or(has_gaps, Ordering::Relaxed);
                self.ledger.store(Some(Arc::new(ledger)));
            }
            Some(Err(errno)) => tracing::warn!(%errno, "the brick keeps no checksums for now"),
            None => {}
        }
    }

    /// Discards all sums.
    pub(crate) fn turn_off(&self) {
        let _switching = self.switching.lock();
        self.is_left_over.store(true, Ordering::SeqCst);
        self.ledger.store(None);
        // The next change tries again.
        let _ = self.discard_left_over();
    }

    /// The caller holds `switching`.
    fn discard_left_over(&self) -> Result<()> {
        if self.is_left_over.load(Ordering::SeqCst) {
            discard(self.root.as_fd())?;
            self.is_left_over.store(false, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Calls `work` with the ledger. `None` if there is none, or if it fails.
    fn using<T>(&self, work: impl FnOnce(&Arc<Ledger>) -> Result<T>) -> Option<T> {
        let ledger = self.ledger.load_full()?;
        work(&ledger).inspect_err(|errno| self.give_up(&ledger, *errno)).ok()
    }

    fn give_up(&self, ledger: &Arc<Ledger>, errno: Errno) {
        if self.ledger.load().as_ref().is_some_and(|current| Arc::ptr_eq(current, ledger)) {
            tracing::error!(%errno, "the brick's checksums are lost, and will be made again from its files");
            self.turn_off();
        }
    }

    /// The step before a change that no ledger follows.
    fn go_without(&self) -> Result<()> {
        if !self.is_left_over.load(Ordering::SeqCst) {
            return Ok(());
        }
        let _switching = self.switching.lock();
        self.discard_left_over()
    }

    /// Makes a change by `make`, which returns the bytes that it has written, and has the sums follow. The caller holds
    /// the inode's lock.
    pub(crate) fn change(&self, change: &SummedChange<'_>, make: impl FnOnce() -> Result<usize>) -> Result<usize> {
        let (mut make, mut made) = (Some(make), None);
        if let Some(ledger) = self.ledger.load_full() {
            let (key, size) = change.file.key()?;
            let followed = ledger.changing(key, |entry, stored| {
                ledger.announce(key, entry, change.range.start.min(size))?;
                let size = change.put_size_right(&mut entry.sums, size, stored)?;
                let kept = change.before(&mut entry.sums, stored)?;
                let outcome = *made.insert(make.take().map_or(Err(Errno::EIO), |make| make()));
                ledger.grown_bytes.fetch_add(outcome.unwrap_or(0) as u64 / 1024 + 64, Ordering::Relaxed);
                change.after(&mut entry.sums, (size, kept), outcome, stored)
            });
            followed.unwrap_or_else(|errno| self.give_up(&ledger, errno));
        }
        made.unwrap_or_else(|| self.go_without().and_then(|()| make.map_or(Err(Errno::EIO), |make| make())))
    }

    /// Whether a change from this offset on would wait for the disk or for another user of the file.
    pub(crate) fn may_wait(&self, file: SummedFile<'_>, offset: u64) -> bool {
        let Ok((key, size)) = file.key() else { return false };
        let waits = |ledger: &Arc<Ledger>| {
            let must_list = ledger.peek(key, |entry, _| Ok(entry.must_list(offset.min(size))))?;
            Ok(must_list != Some(false) || ledger.overwrites.is_at_rest())
        };
        self.using(waits) == Some(true)
    }

    /// The size that a file should have. Clients must see no other, because they append there, and heal to the largest copy.
    pub(crate) fn right_size(&self, gfid: Gfid, stat: &Stat) -> u64 {
        let (key, size) = (FileKey { ino: stat.st_ino, gfid }, stat.st_size.unsigned_abs());
        let reach = (self.is_on() && is_regular(stat)).then(|| self.using(|ledger| ledger.reach(key))?).flatten();
        reach.filter(|reach| reach.contradicts(size)).map_or(size, |reach| reach.until)
    }

    /// The step before a new inode gets its gfid. A removed file may have had that, and the inode's number too.
    pub(crate) fn begin_file(&self, gfid: Gfid, loc: Loc<'_>) -> Result<()> {
        if let Some((key, size)) = self.key_at(gfid, loc)? {
            self.using(|ledger| {
                ledger.changing(key, |entry, stored| {
                    ledger.announce(key, entry, 0)?;
                    entry.sums.cut(0, stored).map(|()| entry.sums.extend(0, size))
                })
            });
        }
        self.go_without()
    }

    /// The step before an inode loses its last link.
    pub(crate) fn end_file(&self, gfid: Gfid, loc: Loc<'_>) {
        // After an error the removal will fail too, and say why.
        if let Ok(Some((key, _))) = self.key_at(gfid, loc) {
            self.using(|ledger| ledger.with(key, |entry, stored| entry.sums.cut(0, stored)));
        }
    }

    /// With the file's size. `None` without a ledger, and for what is no regular file.
    fn key_at(&self, gfid: Gfid, loc: Loc<'_>) -> Result<Option<(FileKey, u64)>> {
        let stat = self.is_on().then(|| loc.stat()).transpose()?.filter(is_regular);
        Ok(stat.map(|stat| (FileKey { ino: stat.st_ino, gfid }, stat.st_size.unsigned_abs())))
    }

    pub(crate) fn should_store(&self) -> bool {
        self.ledger.load().as_ref().is_some_and(|it| it.grown_bytes.load(Ordering::Relaxed) > GROWN_BYTES_MAX)
    }

    /// The step before the file system is synced. `None` if there is nothing to store, or that is under way.
    pub(crate) fn seal(&self) -> Option<SealedSums> {
        let _turn = Arc::clone(&self.storing).try_lock_owned().ok()?;
        let (ledger, (files, _)) = self.using(|ledger| Ok((Arc::clone(ledger), ledger.seal()?)))?;
        if files.is_empty() {
            ledger.grown_bytes.store(0, Ordering::Relaxed);
        }
        (!files.is_empty()).then_some(SealedSums { ledger, files, _turn })
    }

    /// The step after that sync.
    pub(crate) fn store(&self, SealedSums { ledger, files, _turn }: SealedSums) {
        if let Err(errno) = ledger.store(&files, self.root.as_fd()) {
            self.give_up(&ledger, errno);
        }
    }

    /// Stores everything, so that the next start loses no sum. Clients change nothing meanwhile, but the scrub and the merge
    /// of a deleted snapshot may.
    pub(crate) fn rest(&self, sync_all: impl Fn() -> Result<()>) {
        let _turn = self.storing.blocking_lock();
        let is_idle = |(files, is_partial): &(SealedFiles, bool)| files.is_empty() && !is_partial;
        self.using(|ledger| {
            // A file may have an earlier seal, and changes after that.
            for _ in 0..4 {
                let sealed = ledger.seal()?;
                if is_idle(&sealed) {
                    ledger.overwrites.rest()?;
                    return if is_idle(&ledger.seal()?) { Ok(()) } else { ledger.overwrites.wake() };
                }
                if sync_all().is_ok() {
                    ledger.store(&sealed.0, self.root.as_fd())?;
                }
            }
            Ok(())
        });
    }
}

/// These fail only if the ledger does. Where the file cannot be read, its sums end.
impl SummedChange<'_> {
    /// Gives the file the size that clients have been told, and returns that. What it has lost is repaired when it is read.
    #[expect(clippy::disallowed_methods, reason = "for applications and snapshots nothing changes")]
    fn put_size_right(&self, sums: &mut FileSums, size: u64, stored: StoredRows<'_>) -> Result<u64> {
        // A repair may have come first.
        let size = if sums.has_wrong_size(size) { self.file.key().map_or(size, |(_, size)| size) } else { size };
        if !sums.has_wrong_size(size) {
            return Ok(size);
        }
        let right = sums.reach.until;
        tracing::warn!(gfid = %self.file.gfid, size, right, "a file's size was changed behind the brick, and is set back");
        match file::truncate(self.file.fd, right) {
            Ok(()) => Ok(right),
            Err(_) => sums.cut(size, stored).map(|()| size),
        }
    }

    fn before(&self, sums: &mut FileSums, stored: StoredRows<'_>) -> Result<KeptParts> {
        let mut kept = KeptParts::new();
        for edge in sums.edges(&self.range) {
            match (self.read)(&edge) {
                Ok(old) => kept.push(sums.kept(edge.start, &old, stored)?),
                Err(_) => return sums.cut(edge.start, stored).map(|()| kept),
            }
        }
        Ok(kept)
    }

    fn after(
        &self,
        sums: &mut FileSums,
        (old_size, kept): (u64, KeptParts),
        outcome: Result<usize>,
        stored: StoredRows<'_>,
    ) -> Result<()> {
        let start = self.range.start;
        let Ok((_, size)) = self.file.key() else { return sums.cut(start, stored) };
        let new = match (self.new, outcome) {
            (NewContents::Bytes(_), Err(_)) if size == old_size => return Ok(()),
            (_, Err(_)) => return sums.cut(start, stored),
            (NewContents::Bytes(bytes), Ok(written)) if written < bytes.len() => NewContents::Unknown,
            (new, Ok(_)) => new,
        };
        let added = sums.clear((self.range.clone(), kept), (old_size, size), stored)?;
        match new {
            NewContents::Bytes(bytes) if !added.is_empty() => sums.add(start, within(bytes, start, &added), stored),
            NewContents::Bytes(_) | NewContents::Zeros => Ok(()),
            NewContents::Unknown => {
                for (_, part) in parts(added, ROW_BYTES) {
                    let Ok(bytes) = (self.read)(&part) else { return sums.cut(part.start, stored) };
                    sums.add(part.start, &bytes, stored)?;
                }
                Ok(())
            }
        }
    }
}
