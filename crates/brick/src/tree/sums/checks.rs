//! Compares contents with their sums, writes right bytes over damaged ones, and sums what has no sums.
//!
//! A comparison first runs without the file's lock. Only a difference is looked at again under it.

use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use mortar_sys::xattr::{self, SetMode};
use mortar_sys::{Loc, Result, at, file};
use mortar_types::Errno;
use rustix::fs::{Timespec, Timestamps};

use super::blocks::{BLOCK_BYTES, FileSums, ROW_BYTES, StoredRows, parts, within};
use super::{SummedFile, Sums};

/// The kernel removes it from a file that is written.
const CAPABILITY: &[u8] = b"security.capability";

/// Where contents are read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadFrom {
    /// As for a client.
    Cache,
    /// The descriptor has `O_DIRECT`.
    Disk,
}

/// What does not fit the sums in a part of a file.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Damage {
    pub(crate) blocks: Vec<Range<u64>>,
    /// What the file has lost or gained at its end.
    pub(crate) end: Option<Range<u64>>,
}

impl Damage {
    pub(crate) const fn is_none(&self) -> bool {
        self.blocks.is_empty() && self.end.is_none()
    }
}

/// How much of a file has sums.
#[derive(Clone, Copy)]
pub(crate) struct Coverage {
    pub(crate) until: u64,
    pub(crate) size: u64,
    /// The sums are known to end with the file, so that a change of its size shows.
    pub(crate) is_whole: bool,
    pub(crate) has_wrong_size: bool,
}

impl Coverage {
    const fn of(sums: &FileSums, size: u64) -> Self {
        let has_wrong_size = sums.has_wrong_size(size);
        Self { until: sums.reach.until, size, is_whole: sums.reach.is_end || has_wrong_size, has_wrong_size }
    }
}

/// A part of the file as another brick has it.
#[derive(Clone)]
pub(crate) struct OtherCopy {
    pub(crate) offset: u64,
    pub(crate) bytes: Bytes,
    /// Of that brick's file. `None` for this brick's own page cache.
    pub(crate) size: Option<u64>,
    /// These bytes fit that brick's own sums.
    pub(crate) is_vouched: bool,
}

pub(super) const fn widened(range: &Range<u64>) -> Range<u64> {
    range.start - range.start % BLOCK_BYTES..range.end.next_multiple_of(BLOCK_BYTES)
}

/// Holes are not read.
pub(super) fn read(fd: BorrowedFd<'_>, range: &Range<u64>, from: ReadFrom) -> Result<Vec<u8>> {
    let length = (range.end - range.start) as usize;
    if file::seek_data(fd, range.start).map_or_else(|errno| errno == Errno::ENXIO, |data| data >= range.end) {
        return Ok(Vec::new());
    }
    if from == ReadFrom::Cache {
        return file::read_at(fd, range.start, length);
    }
    let mut buffer = vec![0; length + BLOCK_BYTES as usize];
    let start = buffer.as_ptr().align_offset(BLOCK_BYTES as usize);
    let count = rustix::io::pread(fd, &mut buffer[start..start + length], range.start).map_err(mortar_sys::errno)?;
    buffer.truncate(start + count);
    buffer.drain(..start);
    Ok(buffer)
}

/// Whether bytes that were read at `offset`, of a file of this size, are right.
fn fit(
    sums: &FileSums,
    (fd, size): (BorrowedFd<'_>, u64),
    offset: u64,
    bytes: &[u8],
    stored: StoredRows<'_>,
) -> Result<bool> {
    let range = offset..offset.saturating_add(bytes.len() as u64).min(sums.reach.until);
    if range.is_empty() || sums.has_wrong_size(size) {
        return Ok(!sums.has_wrong_size(size));
    }
    let blocks = widened(&range);
    if range == (blocks.start..blocks.end.min(sums.reach.until)) {
        return Ok(sums.unfit(blocks, bytes, stored)?.is_empty());
    }
    let Ok(around) = file::read_at(fd, blocks.start, (blocks.end - blocks.start) as usize) else { return Ok(false) };
    let are_these = within(&around, blocks.start, &range) == within(bytes, offset, &range);
    Ok(are_these && sums.unfit(blocks, &around, stored)?.is_empty())
}

fn damage(
    sums: &FileSums,
    (fd, size): (BorrowedFd<'_>, u64),
    (blocks, bytes): (&Range<u64>, Result<Vec<u8>>),
    from: ReadFrom,
    stored: StoredRows<'_>,
) -> Result<Damage> {
    let until = sums.reach.until;
    let end = sums.has_wrong_size(size).then(|| size.min(until)..size.max(until));
    if let Ok(bytes) = bytes {
        return Ok(Damage { blocks: sums.unfit(blocks.clone(), &bytes, stored)?, end });
    }
    let mut unfit = Vec::new();
    for (_, block) in parts(blocks.start..blocks.end.min(until), BLOCK_BYTES) {
        match read(fd, &widened(&block), from) {
            Ok(bytes) => unfit.extend(sums.unfit(widened(&block), &bytes, stored)?),
            Err(_) => unfit.push(block),
        }
    }
    Ok(Damage { blocks: unfit, end })
}

impl Sums {
    /// Whether bytes that were just read are known to be right, or have no sums. Never waits for a change.
    pub(crate) fn fit(&self, file: SummedFile<'_>, offset: u64, bytes: &[u8]) -> bool {
        self.vouch(file, offset, bytes).is_some()
    }

    /// `None` if the bytes may be wrong. Otherwise, whether sums cover all of them.
    pub(crate) fn vouch(&self, file: SummedFile<'_>, offset: u64, bytes: &[u8]) -> Option<bool> {
        if !self.is_on() {
            return Some(false);
        }
        let ((key, size), end) = (file.key().ok()?, offset.saturating_add(bytes.len() as u64));
        let judge = |sums: &FileSums, stored: StoredRows<'_>| {
            Ok(fit(sums, (file.fd, size), offset, bytes, stored)?.then_some(end <= sums.reach.until))
        };
        self.using(|ledger| ledger.peek(key, |entry, stored| judge(&entry.sums, stored)))
            .map_or(Some(false), Option::flatten)
    }

    /// Gives what `read` reads at `offset`. EIO if that is damaged.
    pub(crate) fn checked(
        &self,
        file: SummedFile<'_>,
        offset: u64,
        read: impl Fn() -> Result<Vec<u8>>,
    ) -> Result<Vec<u8>> {
        let bytes = read()?;
        if self.fit(file, offset, &bytes) {
            return Ok(bytes);
        }
        let again = self.locked(file, |sums, size, stored| match read() {
            Ok(bytes) if !fit(sums, (file.fd, size), offset, &bytes, stored)? => Ok(Err(Errno::EIO)),
            read => Ok(read),
        });
        again.unwrap_or(Ok(Ok(bytes)))?
    }

    /// Calls `work` with the file's sums and size, under its lock. `None` without a ledger.
    fn locked<T>(
        &self,
        file: SummedFile<'_>,
        work: impl FnOnce(&mut FileSums, u64, StoredRows<'_>) -> Result<T>,
    ) -> Option<Result<T>> {
        let sized = |sums: &mut FileSums, stored: StoredRows<'_>| match file.key() {
            Ok((_, size)) => work(sums, size, stored).map(Ok),
            Err(errno) => Ok(Err(errno)),
        };
        match file.key() {
            Ok((key, _)) => self.using(|ledger| ledger.with(key, |entry, stored| sized(&mut entry.sums, stored))),
            Err(errno) => Some(Err(errno)),
        }
    }

    pub(crate) fn coverage(&self, file: SummedFile<'_>) -> Result<Coverage> {
        let ((key, size), of) = (file.key()?, |sums: &FileSums, size| Ok(Coverage::of(sums, size)));
        match self.using(|ledger| ledger.peek(key, |entry, _| of(&entry.sums, size))) {
            Some(Some(coverage)) => Ok(coverage),
            _ => self.locked(file, |sums, size, _| of(sums, size)).unwrap_or_else(|| of(&FileSums::default(), size)),
        }
    }

    /// Reads the blocks around a range, which is no longer than a row.
    pub(crate) fn find_damage(&self, file: SummedFile<'_>, range: &Range<u64>, from: ReadFrom) -> Result<Damage> {
        let ((key, size), blocks) = (file.key()?, widened(range));
        let look = |sums: &FileSums, size, bytes, stored: StoredRows<'_>| {
            damage(sums, (file.fd, size), (&blocks, bytes), from, stored)
        };
        if let bytes @ Ok(_) = read(file.fd, &blocks, from) {
            let seen = self.using(|ledger| ledger.peek(key, |entry, stored| look(&entry.sums, size, bytes, stored)));
            if seen.flatten().is_some_and(|damage| damage.is_none()) {
                return Ok(Damage::default());
            }
        }
        let seen = self.locked(file, |sums, size, stored| look(sums, size, read(file.fd, &blocks, from), stored));
        seen.unwrap_or_else(|| Ok(Damage::default()))
    }

    /// Takes from another copy what fits this brick's sums, whatever else that copy lacks. Returns the damage that is left.
    pub(crate) fn mend(&self, file: SummedFile<'_>, damage: &Damage, other: &OtherCopy) -> Result<Damage> {
        let mended = self.locked(file, |sums, size, stored| {
            let (mut left, mut writes, reach) = (Damage::default(), Vec::new(), sums.reach);
            let is_confirmed = other.size.is_some_and(|size| !reach.contradicts(size));
            let right_size = (sums.has_wrong_size(size) && is_confirmed).then_some(reach.until);
            left.end = damage.end.clone().filter(|_| sums.has_wrong_size(size) && !is_confirmed);
            for block in damage.blocks.iter().filter(|block| block.start < reach.until) {
                let block = block.start..widened(block).end.min(reach.until);
                let bytes = within(&other.bytes, other.offset, &block);
                if bytes.len() as u64 == block.end - block.start
                    && sums.unfit(widened(&block), bytes, stored)?.is_empty()
                {
                    writes.push((block.start, bytes));
                } else {
                    left.blocks.push(block);
                }
            }
            let is_unchanged = right_size.is_none() && writes.is_empty();
            Ok(if is_unchanged { Ok(left) } else { rewrite(file.fd, right_size, &writes).map(|()| left) })
        });
        mended.unwrap_or_else(|| Ok(Ok(Damage::default())))?
    }

    /// Replaces the sums of blocks whose bytes all `others` have too, and vouch for. Returns the damage that is left.
    pub(crate) fn outvote(&self, file: SummedFile<'_>, damage: &Damage, others: &[OtherCopy]) -> Result<Damage> {
        let left = self.locked(file, |sums, _, stored| {
            let mut left = Damage { blocks: Vec::new(), end: damage.end.clone() };
            for block in &damage.blocks {
                let block = block.start..widened(block).end.min(sums.reach.until).max(block.start);
                let own = file::read_at(file.fd, block.start, (block.end - block.start) as usize).ok();
                let agrees = |other: &OtherCopy| own.as_deref() == Some(within(&other.bytes, other.offset, &block));
                match &own {
                    Some(own) if others.iter().all(agrees) && others.iter().any(|other| other.is_vouched) => {
                        sums.zero(block.clone(), stored)?;
                        sums.add(block.start, own, stored)?;
                    }
                    _ => left.blocks.push(block),
                }
            }
            Ok(left)
        });
        left.unwrap_or_else(|| Ok(Damage::default()))
    }

    /// Sums up to a row more of a file, from what it holds. The caller holds the inode's lock, so no change
    /// from before the ledger is under way.
    pub(crate) fn extend(&self, file: SummedFile<'_>) -> Result<Coverage> {
        self.using(|ledger| ledger.overwrites.wake());
        let extended = self.locked(file, |sums, size, stored| {
            let start = sums.reach.until;
            if !Coverage::of(sums, size).is_whole {
                let part = start..size.min((start / ROW_BYTES + 1) * ROW_BYTES);
                let bytes = match read(file.fd, &part, ReadFrom::Cache) {
                    Ok(bytes) => bytes,
                    Err(errno) => return Ok(Err(errno)),
                };
                sums.add(start, &bytes, stored)?;
                sums.extend(part.end, size);
                self.ledger
                    .load()
                    .iter()
                    .for_each(|it| _ = it.grown_bytes.fetch_add(bytes.len() as u64 / 1024, Ordering::Relaxed));
            }
            Ok(Ok(Coverage::of(sums, size)))
        });
        extended.unwrap_or(Err(Errno::ECANCELED))?
    }
}

/// Leaves the file's times and capabilities as they are, because it only gets back what it should have had.
#[expect(clippy::disallowed_methods, reason = "for applications and snapshots nothing changes")]
fn rewrite(fd: BorrowedFd<'_>, size: Option<u64>, writes: &[(u64, &[u8])]) -> Result<()> {
    let loc = Loc::Fd(fd);
    let (stat, capability) = (loc.stat()?, xattr::get(loc, CAPABILITY)?);
    size.map_or(Ok(()), |size| file::truncate(fd, size))?;
    for (offset, bytes) in writes {
        (file::write_at(fd, *offset, bytes)? == bytes.len()).then_some(()).ok_or(Errno::ENOSPC)?;
    }
    capability.map_or(Ok(()), |value| xattr::set(loc, CAPABILITY, &value, SetMode::Any))?;
    let time = |tv_sec, nsec: u64| Timespec { tv_sec, tv_nsec: nsec.cast_signed() };
    let (last_access, last_modification) =
        (time(stat.st_atime, stat.st_atime_nsec), time(stat.st_mtime, stat.st_mtime_nsec));
    at::set_times(loc, &Timestamps { last_access, last_modification })
}
