//! The log's file: two headers that are written in turn, then the ring of records.
//!
//! Records are written in the order of their numbers, and the next ones only when those before are on disk. So after a
//! crash all acknowledged records have consecutive numbers, and the first missing number ends them.
//!
//! A header is `MORTLOGH`, the oldest record's number and offset (8 bytes each, big-endian), the XXH64 of these, and the
//! format's number (4 bytes; 0 counts as 1).
#![expect(clippy::disallowed_methods, reason = "the file is the brick's own")]

use std::collections::HashMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use bytes::Bytes;
use mortar_sys::at::{self, OpenFlags};
use mortar_sys::{Result, file};
use mortar_types::{Errno, Gfid};
use parking_lot::{Condvar, Mutex};
use xxhash_rust::xxh64::xxh64;

use super::NAME;
use super::record::{BLOCK_BYTES, Newer, Record};
use super::ring::{Mark, Ring};

const START: u64 = 2 * BLOCK_BYTES as u64;
const SIZE_MIN: u64 = 8 << 20;
const SIZE_MAX: u64 = 32 << 20;
/// The log takes at most 1/`SHARE` of the file system.
const SHARE: u64 = 64;
/// The gap in record numbers between two starts of the brick: records that were written and never acknowledged must not
/// look like the next ones.
const NUMBERS_BETWEEN_STARTS: u64 = 1 << 32;
const HEADER_MAGIC: &[u8; 8] = b"MORTLOGH";
/// Magic, number, offset, and their XXH64.
const HEADER_SUMMED_BYTES: usize = 32;
const HEADER_BYTES: usize = HEADER_SUMMED_BYTES + 4;
/// Raised when older programs would not understand the log.
const FORMAT: u32 = 1;

/// Why the log of an earlier start cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unreadable {
    /// A newer program wrote the log.
    Newer,
    Failed(Errno),
}

impl From<Errno> for Unreadable {
    fn from(errno: Errno) -> Self {
        Self::Failed(errno)
    }
}

/// Why a record was not written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NotLogged {
    /// The record does not fit, perhaps only until the next checkpoint.
    NoRoom,
    Failed(Errno),
}

/// The number of a record. Numbers grow with each record, also from one start of the brick to the next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct RecordNumber(pub(super) u64);

/// A record that waits to be written.
pub(crate) struct QueuedRecord {
    number: u64,
}

struct LogState {
    ring: Ring,
    /// The last record of each file that would be replayed.
    promised: HashMap<Gfid, u64>,
    waiting: Vec<(u64, Vec<u8>)>,
    is_writing: bool,
    /// All records before this number are on disk.
    written: u64,
    failed: Option<Errno>,
    /// Which header is written next.
    header: u64,
}

/// Whether an application waits for a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Haste {
    Now,
    /// No application waits: the record can go to the disk together with the next ones.
    WithOthers,
}

/// How long a [`Haste::WithOthers`] record waits for other records to be written with.
const OTHERS_COME: Duration = Duration::from_millis(4);

pub(crate) struct Log {
    file: OwnedFd,
    state: Mutex<LogState>,
    progress: Condvar,
}

impl Log {
    /// The log's size on this file system; `None` where that is too small to have one.
    pub(super) fn size_for(root: BorrowedFd<'_>) -> Result<Option<u64>> {
        let figures = file::statvfs(root)?;
        let share = figures.blocks.saturating_mul(figures.frsize) / SHARE;
        Ok((share >= SIZE_MIN).then(|| share.min(SIZE_MAX) / BLOCK_BYTES as u64 * BLOCK_BYTES as u64))
    }

    /// Opens the file, and fills a new one with zeroes: overwriting written blocks changes no metadata. Record numbers
    /// start above `last` and above all numbers in the file.
    pub(super) fn make(folder: BorrowedFd<'_>, size: u64, last: RecordNumber) -> Result<Self> {
        let file = at::open(folder, NAME, OpenFlags::RDWR | OpenFlags::CREATE, 0o600)?;
        let header = read_header(file.as_fd())?;
        let is_whole = u64::try_from(at::stat(folder, NAME)?.st_size) == Ok(size);
        if header.is_none() || !is_whole {
            fill(file.as_fd(), size)?;
        }
        let last = header.map_or(last.0, |mark| mark.number.max(last.0));
        let next = Mark { number: last + NUMBERS_BETWEEN_STARTS, offset: START };
        let state = LogState {
            ring: Ring::new(START, size, next),
            promised: HashMap::new(),
            waiting: Vec::new(),
            is_writing: false,
            written: next.number,
            failed: None,
            header: 0,
        };
        let log = Self { file, state: Mutex::new(state), progress: Condvar::new() };
        // Write both headers: the old ones point at records of an earlier start.
        log.write_header(next)?;
        log.write_header(next)?;
        Ok(log)
    }

    pub(super) fn last_number(&self) -> RecordNumber {
        RecordNumber(self.state.lock().ring.mark().number - 1)
    }

    pub(super) fn holds(&self, gfid: Gfid) -> bool {
        self.state.lock().promised.contains_key(&gfid)
    }

    pub(super) fn is_filling(&self) -> bool {
        self.state.lock().ring.is_filling()
    }

    pub(super) fn is_nearly_full(&self) -> bool {
        self.state.lock().ring.is_nearly_full()
    }

    /// Gives a record its number and its offset. The caller must then call [`Self::write`]: later records wait for this
    /// one.
    pub(super) fn reserve(&self, record: &Record) -> std::result::Result<QueuedRecord, NotLogged> {
        let mut state = self.state.lock();
        if let Some(errno) = state.failed {
            return Err(NotLogged::Failed(errno));
        }
        let number = state.ring.mark().number;
        let bytes = record.encode(number).ok_or(NotLogged::NoRoom)?;
        let slot = state.ring.reserve(bytes.len() as u64).ok_or(NotLogged::NoRoom)?;
        debug_assert!(
            slot.offset.is_multiple_of(BLOCK_BYTES as u64) && bytes.len().is_multiple_of(BLOCK_BYTES),
            "a record fills whole blocks, so that a torn write damages no other record"
        );
        state.waiting.push((slot.offset, bytes));
        match record {
            Record::Synced(_) | Record::Written(_) => state.promised.insert(record.gfid(), number),
            Record::Settled(gfid) => state.promised.remove(gfid),
        };
        Ok(QueuedRecord { number })
    }

    /// Returns when the record is on disk. If no caller is writing, this one writes the records of all that wait.
    pub(super) fn write(&self, place: QueuedRecord, haste: Haste) -> std::result::Result<(), NotLogged> {
        let mut state = self.state.lock();
        let mut has_time = haste == Haste::WithOthers;
        while state.written <= place.number {
            if let Some(errno) = state.failed {
                return Err(NotLogged::Failed(errno));
            }
            if state.is_writing {
                self.progress.wait(&mut state);
                continue;
            }
            if has_time {
                has_time = !self.progress.wait_for(&mut state, OTHERS_COME).timed_out();
                continue;
            }
            state.is_writing = true;
            let batch = std::mem::take(&mut state.waiting);
            let until = state.ring.mark().number;
            debug_assert_eq!(
                state.written + batch.len() as u64,
                until,
                "records are written in the order of their numbers, without a gap"
            );
            drop(state);
            let result = self.write_batch(&batch);
            state = self.state.lock();
            state.is_writing = false;
            match result {
                Ok(()) => state.written = until,
                Err(errno) => state.failed = Some(errno),
            }
            self.progress.notify_all();
        }
        Ok(())
    }

    fn write_batch(&self, batch: &[(u64, Vec<u8>)]) -> Result<()> {
        for (offset, bytes) in batch {
            write_all(self.file.as_fd(), *offset, bytes)?;
        }
        file::fdatasync(self.file.as_fd())
    }

    /// All files that records promise. This includes files whose last record is still being written: an application may
    /// rely on the one before.
    pub(super) fn promised(&self) -> Vec<Gfid> {
        self.state.lock().promised.keys().copied().collect()
    }

    pub(super) fn mark(&self) -> Mark {
        self.state.lock().ring.mark()
    }

    /// Records before the mark are not to be replayed any more.
    pub(super) fn release(&self, mark: Mark) -> Result<()> {
        self.write_header(mark)?;
        let mut state = self.state.lock();
        state.ring.release(mark);
        state.promised.retain(|_, number| *number >= mark.number);
        Ok(())
    }

    fn write_header(&self, mark: Mark) -> Result<()> {
        let turn = {
            let mut state = self.state.lock();
            state.header ^= 1;
            state.header
        };
        write_all(self.file.as_fd(), turn * BLOCK_BYTES as u64, &encode_header(mark))?;
        file::fdatasync(self.file.as_fd())
    }
}

/// Reads the records, with their numbers, that an earlier start of the brick has left. Empty after a clean shutdown,
/// and when there is no log.
pub(super) fn read(folder: BorrowedFd<'_>) -> std::result::Result<Vec<(RecordNumber, Record)>, Unreadable> {
    let file = match at::open(folder, NAME, OpenFlags::RDONLY, 0) {
        Ok(file) => file,
        Err(Errno::ENOENT) => return Ok(Vec::new()),
        Err(error) => return Err(error.into()),
    };
    if format(file.as_fd())? > FORMAT {
        return Err(Unreadable::Newer);
    }
    let Some(mut mark) = read_header(file.as_fd())? else { return Ok(Vec::new()) };
    let mut records = Vec::new();
    while let Some((record, end)) = [mark.offset, START]
        .into_iter()
        .find_map(|offset| read_record(file.as_fd(), offset, mark.number).transpose())
        .transpose()?
    {
        records.push((RecordNumber(mark.number), record));
        mark = Mark { number: mark.number + 1, offset: end };
    }
    Ok(records)
}

/// The record with this number at `offset`, and the offset of its end; `None` if no such record is there.
fn read_record(
    file: BorrowedFd<'_>,
    offset: u64,
    number: u64,
) -> std::result::Result<Option<(Record, u64)>, Unreadable> {
    let head = file::read_at(file, offset, BLOCK_BYTES)?;
    let Some(length) = Record::length(&head) else { return Ok(None) };
    let bytes = if length > head.len() { file::read_at(file, offset, length)? } else { head };
    let record = Record::decode(&Bytes::from(bytes), number).transpose().map_err(|Newer| Unreadable::Newer)?;
    Ok(record.map(|record| (record, offset + length as u64)))
}

fn encode_header(mark: Mark) -> Vec<u8> {
    let mut bytes = [&HEADER_MAGIC[..], &mark.number.to_be_bytes(), &mark.offset.to_be_bytes()].concat();
    let checksum = xxh64(&bytes, 0);
    bytes.extend_from_slice(&checksum.to_be_bytes());
    bytes.extend_from_slice(&FORMAT.to_be_bytes());
    bytes
}

/// The newer one of the two headers' formats.
fn format(file: BorrowedFd<'_>) -> Result<u32> {
    let mut newest = 0;
    for turn in 0..2 {
        let header = file::read_at(file, turn * BLOCK_BYTES as u64, HEADER_BYTES)?;
        if decode_header(&header).is_some()
            && let Some(format) = header.get(HEADER_SUMMED_BYTES..).and_then(|bytes| bytes.try_into().ok())
        {
            newest = newest.max(u32::from_be_bytes(format));
        }
    }
    Ok(newest)
}

fn decode_header(bytes: &[u8]) -> Option<Mark> {
    let number = |at: usize| Some(u64::from_be_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
    let is_whole = bytes.starts_with(HEADER_MAGIC) && number(24)? == xxh64(bytes.get(..24)?, 0);
    is_whole.then_some(Mark { number: number(8)?, offset: number(16)? })
}

/// Where the oldest record begins that may be needed, as the younger of the two headers says.
fn read_header(file: BorrowedFd<'_>) -> Result<Option<Mark>> {
    let read = |turn: u64| file::read_at(file, turn * BLOCK_BYTES as u64, HEADER_BYTES);
    let headers = [decode_header(&read(0)?), decode_header(&read(1)?)];
    Ok(headers.into_iter().flatten().max_by_key(|mark| mark.number))
}

fn fill(file: BorrowedFd<'_>, size: u64) -> Result<()> {
    let zeroes = vec![0; 1 << 20];
    file::truncate(file, size)?;
    let mut offset = 0;
    while offset < size {
        let count = (size - offset).min(zeroes.len() as u64);
        write_all(file, offset, &zeroes[..count as usize])?;
        offset += count;
    }
    file::fsync(file)
}

fn write_all(file: BorrowedFd<'_>, offset: u64, bytes: &[u8]) -> Result<()> {
    if file::write_at(file, offset, bytes)? == bytes.len() { Ok(()) } else { Err(Errno::ENOSPC) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::intents::Synced;
    use crate::intents::record::tests::record;
    use proptest::strategy::{Strategy, ValueTree};
    use proptest::test_runner::TestRunner;

    const SIZE: u64 = 1 << 20;

    fn folder() -> (tempfile::TempDir, OwnedFd) {
        let folder = tempfile::tempdir().expect("the temporary directory is writable");
        let fd = std::fs::File::open(folder.path()).expect("it was just made").into();
        (folder, fd)
    }

    fn records(count: usize) -> Vec<Record> {
        let mut runner = TestRunner::deterministic();
        (0..count).map(|_| record().new_tree(&mut runner).expect("a record").current()).collect()
    }

    fn add(log: &Log, record: &Record) {
        add_with(log, record, Haste::Now);
    }

    fn add_with(log: &Log, record: &Record, haste: Haste) {
        log.reserve(record).and_then(|place| log.write(place, haste)).expect("there is room");
    }

    fn found(fd: &OwnedFd) -> Vec<Record> {
        read(fd.as_fd()).expect("it reads").into_iter().map(|(_, record)| record).collect()
    }

    #[test]
    fn what_was_written_since_the_last_release_is_found() {
        let (_folder, fd) = folder();
        assert_eq!(found(&fd), []);
        let log = Log::make(fd.as_fd(), SIZE, RecordNumber(0)).expect("a log");
        let records = records(400);
        for (at, record) in records.iter().enumerate() {
            let mark = log.mark();
            add(&log, record);
            if at % 7 == 0 {
                log.release(mark).expect("it writes");
            }
            assert_eq!(found(&fd), records[at - at % 7..=at], "{at}");
        }
    }

    #[test]
    fn a_file_is_still_promised_while_its_next_record_is_on_its_way() {
        let (_folder, fd) = folder();
        let log = Log::make(fd.as_fd(), SIZE, RecordNumber(0)).expect("a log");
        let is_promise = |record: &Record| matches!(record, Record::Synced(_));
        let record = records(50).into_iter().find(is_promise).expect("one of many");
        let Record::Synced(Synced { gfid, .. }) = &record else { unreachable!("it was looked for") };
        add(&log, &record);
        let _unwritten = log.reserve(&record).expect("there is room");
        assert_eq!(log.promised(), [*gfid]);
    }

    #[test]
    fn a_new_start_begins_behind_all_that_is_there() {
        let (_folder, fd) = folder();
        let records = records(6);
        let log = Log::make(fd.as_fd(), SIZE, RecordNumber(0)).expect("a log");
        records.iter().for_each(|record| add(&log, record));
        let last = log.last_number();
        drop(log);
        let log = Log::make(fd.as_fd(), SIZE, RecordNumber(0)).expect("a log");
        assert!(log.last_number() > last);
        assert_eq!(found(&fd), []);
        add(&log, &records[0]);
        assert_eq!(found(&fd), records[..1]);
    }

    #[test]
    fn the_log_of_a_newer_program_is_refused() {
        let (_folder, fd) = folder();
        let log = Log::make(fd.as_fd(), SIZE, RecordNumber(0)).expect("a log");
        add(&log, &records(1)[0]);
        let newer = (FORMAT + 1).to_be_bytes();
        write_all(log.file.as_fd(), HEADER_SUMMED_BYTES as u64, &newer).expect("it writes");
        assert_eq!(read(fd.as_fd()), Err(Unreadable::Newer));
    }

    #[test]
    fn a_damaged_record_ends_the_row() {
        let (folder, fd) = folder();
        let log = Log::make(fd.as_fd(), SIZE, RecordNumber(0)).expect("a log");
        let records = records(3);
        add(&log, &records[0]);
        let second = log.mark().offset;
        records[1..].iter().for_each(|record| add(&log, record));
        let name = std::str::from_utf8(NAME).expect("text");
        let file = std::fs::File::options().write(true).open(folder.path().join(name)).expect("it is there");
        write_all(file.as_fd(), second + 30, b"damage").expect("it writes");
        assert_eq!(found(&fd), records[..1]);
    }

    #[test]
    fn a_record_that_no_reader_would_take_does_not_hide_those_after_it() {
        let (_folder, fd) = folder();
        let log = Log::make(fd.as_fd(), 4 * SIZE, RecordNumber(0)).expect("a log");
        let mut records = records(20).into_iter().filter(|record| matches!(record, Record::Synced(_)));
        let (before, after) = (records.next().expect("many are"), records.next().expect("many are"));
        let Record::Synced(mut large) = records.next().expect("many are") else { unreachable!("filtered") };
        large.xattrs = (0..20).map(|_| (Bytes::from_static(b"user.large"), Bytes::from(vec![1; 60_000]))).collect();
        add(&log, &before);
        assert_eq!(log.reserve(&Record::Synced(large)).err(), Some(NotLogged::NoRoom));
        add(&log, &after);
        assert_eq!(found(&fd), [before, after]);
    }

    #[test]
    fn many_writers_share_their_writes_and_all_are_found() {
        let (_folder, fd) = folder();
        let log = Log::make(fd.as_fd(), SIZE, RecordNumber(0)).expect("a log");
        let records = records(40);
        std::thread::scope(|scope| {
            for (part, haste) in records.chunks(10).zip([Haste::Now, Haste::WithOthers].into_iter().cycle()) {
                let log = &log;
                scope.spawn(move || part.iter().for_each(|record| add_with(log, record, haste)));
            }
        });
        let found = found(&fd);
        assert!(found.len() == 40 && records.iter().all(|record| found.contains(record)));
    }
}
