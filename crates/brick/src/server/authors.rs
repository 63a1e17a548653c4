//! Which inodes the lead changes for more than one client ([`mortar_types::keys::SHARED`]).

use std::time::Duration;

use mortar_types::{ClientId, Gfid};
use parking_lot::Mutex;
use tokio::time::Instant;

/// An inode counts as shared for this long after another client's change.
const SHARED_FOR: Duration = Duration::from_millis(500);
/// The size of the table. Inodes that fall on the same slot replace each other, which only makes a client try the lock
/// itself.
const SLOTS: usize = 1024;

/// The clients that have asked for the last changes of each inode.
pub(super) struct Authors(Mutex<Vec<Option<LastChanges>>>);

#[derive(Clone, Copy)]
struct LastChanges {
    gfid: Gfid,
    author: ClientId,
    at: Instant,
    /// The last change by another client than `author`.
    other_at: Option<Instant>,
}

impl Default for Authors {
    fn default() -> Self {
        Self(Mutex::new(vec![None; SLOTS]))
    }
}

impl Authors {
    /// Records a change, and returns whether another client has lately asked for one of the same inode.
    pub(super) fn note(&self, gfid: Gfid, author: ClientId, at: Instant) -> bool {
        // The last bytes of a gfid are random.
        let slot = &mut self.0.lock()[usize::from(u16::from_be_bytes([gfid.0[14], gfid.0[15]])) % SLOTS];
        let last = slot.filter(|last| last.gfid == gfid);
        let other_at = last.and_then(|last| if last.author == author { last.other_at } else { Some(last.at) });
        *slot = Some(LastChanges { gfid, author, at, other_at });
        other_at.is_some_and(|other_at| at < other_at + SHARED_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inode_is_shared_until_the_other_client_has_left() {
        let (authors, start) = (Authors::default(), Instant::now());
        let note =
            |gfid, client, ms| authors.note(Gfid([gfid; 16]), ClientId(client), start + Duration::from_millis(ms));
        assert_eq!([note(1, 1, 0), note(1, 1, 10), note(2, 2, 20)], [false; 3]);
        assert_eq!([note(1, 2, 30), note(1, 1, 40), note(1, 1, 529)], [true; 3]);
        assert!(!note(1, 1, 530));
    }
}
