//! Which fsyncs may travel with the last WRITEs ([`mortar_types::ThenSync`]). Bricks count no FSYNC for it.
//!
//! The write stays queued until the disks have it, and requests and recalls that need the file wait as long. So only a
//! sync that is likely to be quick goes along: that of a small file, or of few bytes since the last sync.

use std::collections::HashMap;
use std::time::Duration;

use mortar_types::fop::{Fsync, Write};
use mortar_types::{Fd, Gfid};
use tokio::time::Instant;

/// The most unsynced bytes of a file whose sync goes along.
const UNSYNCED_BYTES_MAX: u64 = 256 << 10;
/// Beside a sync that takes this long, a round trip does not count.
const SLOW: Duration = Duration::from_millis(100);
/// After a slow sync, syncs are sent separately for this many times as long.
const RESTS_TIMES: u32 = 10;

#[derive(Default)]
pub(super) struct SyncedFiles {
    /// The open files that were synced: the fd of the last fsync, and the bytes that were written since.
    files: HashMap<Gfid, (Fd, u64)>,
    rests_until: Option<Instant>,
}

impl SyncedFiles {
    /// Records a write, whether it is answered early or not.
    pub(super) fn written(&mut self, write: &Write) {
        if let Some((_, bytes)) = self.files.get_mut(&write.gfid) {
            *bytes += write.data.len() as u64;
        }
    }

    /// Records an fsync, and returns whether it may go along. `size`: that of the file, if it is known.
    pub(super) fn synced(&mut self, fsync: &Fsync, size: Option<u64>, now: Instant) -> bool {
        // The anonymous fd is never closed, so its entry would stay.
        if fsync.fd.is_anonymous() {
            return false;
        }
        let written = self.files.insert(fsync.gfid, (fsync.fd, 0)).map(|(_, bytes)| bytes);
        let is_small = written.or(size).is_some_and(|bytes| bytes <= UNSYNCED_BYTES_MAX);
        is_small && self.rests_until.is_none_or(|until| until <= now)
    }

    /// Records the end of a write that carried a sync.
    pub(super) fn carried(&mut self, sent: Instant, now: Instant) {
        let took = now.saturating_duration_since(sent);
        if took >= SLOW {
            self.rests_until = Some(now + took * RESTS_TIMES);
        }
    }

    /// Forgets the file if `fd` is the one that has synced it last.
    pub(super) fn closed(&mut self, gfid: Gfid, fd: Fd) {
        if self.files.get(&gfid).is_some_and(|(last, _)| *last == fd) {
            self.files.remove(&gfid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Gfid = Gfid([7; 16]);
    const FSYNC: Fsync = Fsync { gfid: FILE, fd: Fd(1), datasync: 0, xdata: None };

    #[test]
    fn only_a_sync_of_few_bytes_goes_along() {
        let (mut files, now) = (SyncedFiles::default(), Instant::now());
        assert!(!files.synced(&FSYNC, None, now), "nobody knows what was written before");
        for (bytes, goes_along) in [(UNSYNCED_BYTES_MAX, true), (UNSYNCED_BYTES_MAX + 1, false), (1, true)] {
            files.written(&Write::new(FILE, Fd(2), 0, vec![0; bytes as usize]));
            assert_eq!(files.synced(&FSYNC, Some(u64::MAX), now), goes_along);
        }
        files.closed(FILE, FSYNC.fd);
        assert!(files.files.is_empty());
        assert!(files.synced(&FSYNC, Some(UNSYNCED_BYTES_MAX), now));
    }

    #[test]
    fn a_slow_sync_is_followed_by_a_rest() {
        for (took, rests) in [(SLOW / 2, false), (SLOW, true)] {
            let (mut files, now) = (SyncedFiles::default(), Instant::now());
            files.carried(now, now + took);
            assert_eq!(files.synced(&FSYNC, Some(0), now + took), !rests);
            assert!(files.synced(&FSYNC, Some(0), now + took + took * RESTS_TIMES));
        }
    }
}
