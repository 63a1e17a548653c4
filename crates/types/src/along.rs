//! Work that travels along with a request, and saves a message. Each reply says how much of it was done; the caller
//! sends the rest by itself.
//!
//! A layer that splits or encodes requests takes these apart without `..`, so that it must decide about a new field.

use bytes::Bytes;

use crate::{Iatt, Timespec};

/// What a CREATE brings along.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Along {
    /// They travel in the message that makes the file, so that no crash of the client leaves the file without them.
    pub contents: Option<FirstContents>,
    /// Close the file at the end. Only bricks that take compounds are asked for this.
    pub closes: bool,
}

impl Along {
    pub const NOTHING: Self = Self { contents: None, closes: false };
}

/// What an application has written into a new file before the bricks have made it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FirstContents {
    pub data: Bytes,
    /// The time of the write, which differs from that of the CREATE.
    pub written_at: Option<Timespec>,
    /// They are set after the write. Bricks that cannot do this get no contents either.
    pub attributes: Option<Box<FirstAttributes>>,
    /// Bring the file to the disk.
    pub syncs: bool,
}

/// What an application has set on a new file before the bricks have made it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct FirstAttributes {
    /// Its `ctime` is the time of the change.
    pub stat: Iatt,
    /// The fields to set, as in a SETATTR.
    pub valid: i32,
}

/// How much of an [`Along`] was done.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DoneAlong {
    pub has_contents: bool,
    pub is_synced: bool,
    /// The file has no fd on the bricks.
    pub is_closed: bool,
}

impl DoneAlong {
    pub const NOTHING: Self = Self { has_contents: false, is_synced: false, is_closed: false };
}

/// The sync that follows a WRITE with an open fd.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ThenSync {
    /// As fdatasync(2).
    Data,
    /// As fsync(2).
    All,
}

impl ThenSync {
    /// From FSYNC's `datasync`.
    pub const fn of(datasync: u64) -> Self {
        if datasync == 0 { Self::All } else { Self::Data }
    }
}
