//! The list of files whose stored sums a crash would leave outdated.
//!
//! It is a file of slots that is written in place, so its sync needs neither room nor the file system's journal.
#![expect(clippy::disallowed_methods, reason = "the file is the brick's own")]

use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};

use mortar_sys::{Loc, Result, file};
use mortar_types::{Errno, Gfid};
use parking_lot::Mutex;

use super::table::FileKey;

const SLOT_BYTES: usize = 32;
/// The slots that the file has from the start. More are appended when they are needed.
const SLOTS: u64 = 4096;
/// The first slot has the format, and says whether the ledger has every change.
const AT_REST: &[u8; SLOT_BYTES] = b"mortar sums 1: at rest         \n";
const IN_USE: &[u8; SLOT_BYTES] = b"mortar sums 1: in use          \n";

pub(super) struct Overwrites {
    file: OwnedFd,
    is_at_rest: AtomicBool,
    /// Held while the first slot is written.
    turning: Mutex<()>,
    /// The free slots, and the number of all.
    slots: Mutex<(Vec<u64>, u64)>,
}

impl Overwrites {
    /// The listed files; `None` if the ledger was left at rest. EINVAL for another format.
    pub(super) fn read(opened: &OwnedFd) -> Result<Option<Vec<FileKey>>> {
        let bytes = file::read_at(opened.as_fd(), 0, Loc::Fd(opened.as_fd()).stat()?.st_size as usize)?;
        let key = |slot: &[u8; SLOT_BYTES]| {
            let (ino, rest) = slot.split_first_chunk()?;
            Some(FileKey { ino: u64::from_be_bytes(*ino), gfid: Gfid(*rest.first_chunk()?) }).filter(|it| it.ino != 0)
        };
        match bytes.as_chunks().0.split_first() {
            Some((AT_REST, _)) => Ok(None),
            Some((IN_USE, slots)) => Ok(Some(slots.iter().filter_map(key).collect())),
            _ => Err(Errno::EINVAL),
        }
    }

    /// Empties the list. No file in it may have stored sums that are outdated.
    pub(super) fn begin(file: OwnedFd) -> Result<Self> {
        let slots = Mutex::new(((1..SLOTS).rev().collect(), SLOTS));
        let list = Self { file, is_at_rest: AtomicBool::new(true), turning: Mutex::default(), slots };
        list.write(0, &[&AT_REST[..], &vec![0; SLOT_BYTES * (SLOTS as usize - 1)]].concat())?;
        file::truncate(list.file.as_fd(), SLOTS * SLOT_BYTES as u64)?;
        file::fdatasync(list.file.as_fd()).map(|()| list)
    }

    fn write(&self, slot: u64, bytes: &[u8]) -> Result<()> {
        let written = file::write_at(self.file.as_fd(), slot * SLOT_BYTES as u64, bytes)?;
        if written == bytes.len() { Ok(()) } else { Err(Errno::ENOSPC) }
    }

    fn write_synced(&self, slot: u64, bytes: &[u8]) -> Result<()> {
        self.write(slot, bytes).and_then(|()| file::fdatasync(self.file.as_fd()))
    }

    pub(super) fn is_at_rest(&self) -> bool {
        self.is_at_rest.load(Ordering::Acquire)
    }

    /// The step before any change.
    pub(super) fn wake(&self) -> Result<()> {
        if let Some(_turning) = self.is_at_rest().then(|| self.turning.lock()).filter(|_| self.is_at_rest()) {
            self.write_synced(0, IN_USE)?;
            self.is_at_rest.store(false, Ordering::Release);
        }
        Ok(())
    }

    /// The ledger has every change.
    pub(super) fn rest(&self) -> Result<()> {
        let _turning = self.turning.lock();
        self.is_at_rest.store(true, Ordering::Release);
        self.write_synced(0, AT_REST)
    }

    /// Returns the file's slot, once that is on the disk.
    pub(super) fn add(&self, key: FileKey) -> Result<u64> {
        let slot = {
            let (free, count) = &mut *self.slots.lock();
            free.pop().unwrap_or_else(|| std::mem::replace(count, *count + 1))
        };
        self.write_synced(slot, &[&key.ino.to_be_bytes()[..], &key.gfid.0, &[0; 8]].concat()).map(|()| slot)
    }

    pub(super) fn remove(&self, slot: u64) -> Result<()> {
        self.write(slot, &[0; SLOT_BYTES]).map(|()| self.slots.lock().0.push(slot))
    }

    /// Whether files should leave the list as soon as they can.
    pub(super) fn is_crowded(&self) -> bool {
        let (free, count) = &*self.slots.lock();
        count - free.len() as u64 > SLOTS / 2
    }
}
