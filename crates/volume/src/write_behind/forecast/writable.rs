//! Files that take writes and that this client has not made, or no longer knows as its own.
//!
//! Each needs a write of its own that was waited for, because its copies may be in split-brain. A database asks for the
//! attributes after each write, so those of the last reply are kept and follow the answered writes.

use std::collections::HashMap;
use std::ops::Range;

use mortar_types::{Gfid, Iatt, PROMISED_FOR, Timespec};
use tokio::time::Instant;

use super::{KNOWN_MAX, SET_ID_BITS};
use crate::utime;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

#[derive(Default)]
pub(super) struct WritableFiles {
    files: HashMap<Gfid, Writable>,
    /// The attributes of some of them.
    seen: HashMap<Gfid, Iatt>,
}

struct Writable {
    /// When the bricks last accepted a write.
    since: Instant,
    /// The file's size with the writes that were answered since.
    size: u64,
}

impl WritableFiles {
    pub(super) fn takes_writes(&mut self, gfid: Gfid, size: u64, now: Instant) {
        if self.files.len() >= KNOWN_MAX {
            *self = Self::default();
        }
        self.files.insert(gfid, Writable { since: now, size });
    }

    pub(super) fn since(&self, gfid: Gfid) -> Option<Instant> {
        self.files.get(&gfid).map(|file| file.since)
    }

    pub(super) fn size(&self, gfid: Gfid) -> Option<u64> {
        self.files.get(&gfid).map(|file| file.size)
    }

    /// The file's attributes, but only while the bricks still promise to recall them.
    pub(super) fn promised(&self, gfid: Gfid, now: Instant) -> Option<Iatt> {
        // They may come from a cache below, but are newer than the write.
        self.seen.get(&gfid).copied().filter(|_| self.since(gfid).is_some_and(|since| now < since + PROMISED_FOR))
    }

    /// Records attributes that no change of this client has overtaken.
    pub(super) fn see(&mut self, stat: &Iatt) {
        if self.files.contains_key(&stat.gfid) && stat.mode & SET_ID_BITS == 0 {
            self.seen.insert(stat.gfid, *stat);
        }
    }

    /// Records an answered write.
    pub(super) fn written(&mut self, gfid: Gfid, range: Range<u64>, time: Timespec) {
        if let Some(file) = self.files.get_mut(&gfid) {
            file.size = file.size.max(range.end);
        }
        if self.seen.get_mut(&gfid).is_some_and(|stat| write(stat, range, time).is_none()) {
            self.unsee(gfid);
        }
    }

    /// Forgets the file's attributes, but not that it takes writes.
    pub(super) fn unsee(&mut self, gfid: Gfid) {
        self.seen.remove(&gfid);
    }

    pub(super) fn unsee_all(&mut self) {
        self.seen = HashMap::new();
    }

    pub(super) fn forget(&mut self, gfid: Gfid) {
        self.files.remove(&gfid);
        self.unsee(gfid);
    }
}

/// Applies a write to a file's attributes. `None` if they are not certain: only the bricks know the block count of a file
/// with holes.
pub(super) fn write(stat: &mut Iatt, range: Range<u64>, time: Timespec) -> Option<()> {
    if range.start > stat.size || stat.blocks < stat.size / BLOCK_BYTES {
        return None;
    }
    (stat.mtime, stat.ctime) = (utime::stored(stat.mtime, time)?, utime::stored(stat.ctime, time)?);
    stat.size = stat.size.max(range.end);
    stat.blocks = stat.blocks.max(stat.size.div_ceil(BLOCK_BYTES));
    Some(())
}
