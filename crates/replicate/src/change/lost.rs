//! Acknowledged changes that a power cut may have taken from every copy, until a sync has reported them.
//!
//! On a single host the application dies with the power. A client lives on, and its next fsync would vouch for data
//! that no disk has. So that fsync fails, by the rules of Linux for late errors: once for each fd that was open, and
//! for a later fd if nobody has been told. Names can be looked up, so they count as lost only if they are wrong.

use std::collections::HashMap;

use bytes::Bytes;
use mortar_types::{Fd, Gfid};
use parking_lot::Mutex;

/// Limits the inodes whose loss is remembered. Beyond it, those that were reported make room.
const INODES_MAX: usize = 131_072;

/// A changed name, and the inode that it must lead to; `None` if it was removed.
pub(crate) type NameResult = (Bytes, Option<Gfid>);

/// What an inode may have lost.
pub(crate) struct Loss {
    /// `None` if anything was lost that a lookup cannot check.
    pub(crate) names: Option<Vec<NameResult>>,
    /// False while a copy that is away may still have the changes.
    pub(crate) is_everywhere: bool,
    /// Fds from this one on were opened after the loss.
    pub(crate) next_fd: Fd,
}

struct Record {
    loss: Loss,
    told: Vec<Fd>,
}

impl Record {
    fn concerns(&self, fd: Fd) -> bool {
        let was_open = !fd.is_anonymous() && fd.0 < self.loss.next_fd.0;
        let is_something = self.loss.names.as_ref().is_none_or(|names| !names.is_empty());
        is_something && (self.told.is_empty() || was_open && !self.told.contains(&fd))
    }
}

#[derive(Default)]
pub(crate) struct Losses(Mutex<HashMap<Gfid, Record>>);

impl Losses {
    pub(crate) fn note(&self, gfid: Gfid, mut loss: Loss) {
        let mut records = self.0.lock();
        if records.len() >= INODES_MAX {
            records.retain(|_, record| record.told.is_empty());
        }
        match records.remove(&gfid) {
            Some(Record { loss: earlier, told }) if told.is_empty() => {
                loss.is_everywhere |= earlier.is_everywhere;
                loss.names = loss.names.zip(earlier.names).map(|(mut names, mut earlier)| {
                    earlier.retain(|(name, _)| names.iter().all(|(newer, _)| newer != name));
                    names.extend(earlier);
                    names
                });
            }
            None if records.len() >= INODES_MAX => return,
            _ => {}
        }
        records.insert(gfid, Record { loss, told: Vec::new() });
    }

    /// A copy that was away has come back with the changes.
    pub(crate) fn note_kept(&self, gfid: Gfid) {
        let mut records = self.0.lock();
        if records.get(&gfid).is_some_and(|record| !record.loss.is_everywhere) {
            records.remove(&gfid);
        }
    }

    /// The name was found right, or has been changed again.
    pub(crate) fn forget_name(&self, dir: Gfid, name: &Bytes) {
        if let Some(names) = self.0.lock().get_mut(&dir).and_then(|record| record.loss.names.as_mut()) {
            names.retain(|(lost, _)| lost != name);
        }
    }

    /// The names to look up before a sync through `fd`.
    pub(crate) fn names(&self, dir: Gfid, fd: Fd) -> Vec<NameResult> {
        let records = self.0.lock();
        records
            .get(&dir)
            .filter(|record| record.concerns(fd))
            .and_then(|record| record.loss.names.clone())
            .unwrap_or_default()
    }

    /// Whether a sync through `fd` would have to fail.
    pub(crate) fn concerns(&self, gfid: Gfid, fd: Fd) -> bool {
        self.0.lock().get(&gfid).is_some_and(|record| record.concerns(fd))
    }

    /// Whether this sync must fail. It does so once.
    pub(crate) fn tell(&self, gfid: Gfid, fd: Fd) -> bool {
        let mut records = self.0.lock();
        let Some(record) = records.get_mut(&gfid).filter(|record| record.concerns(fd)) else { return false };
        record.told.push(fd);
        true
    }
}
