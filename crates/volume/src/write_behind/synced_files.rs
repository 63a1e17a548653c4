//! Open files that their application syncs after each write, as databases and mail indexes are. The WRITE waits briefly
//! for its fsync, and both travel in one message ([`mortar_types::ThenSync`]). Bricks count no FSYNC for it.
//!
//! The write stays queued until the disks have it, and requests and recalls that need the file wait as long. So only a
//! sync that is likely to be quick goes along: that of one small write since the last sync.

use std::collections::HashMap;
use std::time::Duration;

use mortar_types::fop::{Fsync, Write};
use mortar_types::{Fd, Gfid};
use tokio::time::Instant;

/// The longest that a write waits for its fsync.
const HELD_FOR: Duration = Duration::from_millis(1);
/// The largest write that carries a sync.
const WRITE_BYTES_MAX: usize = 128 << 10;
/// Beside a sync that takes this long, a round trip does not count.
const SLOW: Duration = Duration::from_millis(50);
/// How long a file's syncs are sent separately after one was slow, or was not done with its write.
const RESTS_FOR: Duration = Duration::from_secs(2);

/// The files that were synced and not closed since.
#[derive(Default)]
pub(super) struct SyncedFiles(HashMap<Gfid, SyncedFile>);

struct SyncedFile {
    /// The fd of the last fsync, and when it was called.
    fd: Fd,
    synced: Instant,
    since: WrittenSince,
    /// The last fsync followed a single write, so the next one is expected to.
    is_regular: bool,
    rests_until: Option<Instant>,
}

/// What was written to a file since its last fsync.
#[derive(Clone, Copy)]
enum WrittenSince {
    Nothing,
    /// One small write through the fd of that fsync, at this time.
    OneWrite(Instant),
    More,
}

impl SyncedFile {
    /// The time of the one write since the last fsync, if that write may carry a sync.
    fn carrier(&self, now: Instant) -> Option<Instant> {
        let WrittenSince::OneWrite(at) = self.since else { return None };
        self.rests_until.is_none_or(|until| until <= now).then_some(at)
    }
}

impl SyncedFiles {
    /// Records a write, whether it is answered early or not.
    pub(super) fn written(&mut self, write: &Write, now: Instant) {
        if let Some(file) = self.0.get_mut(&write.gfid) {
            let fits = write.fd == file.fd && write.data.len() <= WRITE_BYTES_MAX;
            file.since = match file.since {
                WrittenSince::Nothing if fits => WrittenSince::OneWrite(now),
                _ => WrittenSince::More,
            };
        }
    }

    /// Whether an fsync of the file is likely to come very soon.
    pub(super) fn expects_fsync(&self, gfid: Gfid, now: Instant) -> bool {
        let written = self.0.get(&gfid).filter(|file| file.is_regular).and_then(|file| file.carrier(now));
        written.is_some_and(|at| now.saturating_duration_since(at) < HELD_FOR)
    }

    /// Records an fsync. Returns whether the write before it may carry it. Both must use one fd, because bricks report
    /// the failure of a sync through the fd.
    pub(super) fn synced(&mut self, fsync: &Fsync, now: Instant) -> bool {
        // The anonymous fd is never closed, so its entry would stay.
        if fsync.fd.is_anonymous() {
            return false;
        }
        let before = self.0.get(&fsync.gfid).filter(|file| file.fd == fsync.fd);
        let may_carry = before.is_some_and(|file| file.carrier(now).is_some());
        let file = SyncedFile {
            fd: fsync.fd,
            synced: now,
            since: WrittenSince::Nothing,
            is_regular: before.is_some_and(|file| matches!(file.since, WrittenSince::OneWrite(_))),
            rests_until: before.and_then(|file| file.rests_until),
        };
        self.0.insert(fsync.gfid, file);
        may_carry
    }

    /// Records the end of a write that carried a sync. `is_synced`: the bricks have done the sync.
    pub(super) fn carried(&mut self, gfid: Gfid, is_synced: bool, now: Instant) {
        if let Some(file) = self.0.get_mut(&gfid)
            && (!is_synced || now.saturating_duration_since(file.synced) >= SLOW)
        {
            file.rests_until = Some(now + RESTS_FOR);
        }
    }

    /// Forgets the file if `fd` is the one that has synced it last.
    pub(super) fn closed(&mut self, gfid: Gfid, fd: Fd) {
        if self.0.get(&gfid).is_some_and(|file| file.fd == fd) {
            self.0.remove(&gfid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Gfid = Gfid([7; 16]);
    const FD: Fd = Fd(1);

    /// Writes once through each of `fds`. Returns whether an fsync is expected then, and whether it may go along.
    fn round(files: &mut SyncedFiles, fds: &[Fd], now: Instant) -> (bool, bool) {
        for fd in fds {
            files.written(&Write::new(FILE, *fd, 0, "x"), now);
        }
        assert!(!files.expects_fsync(FILE, now + HELD_FOR), "a write waits only briefly");
        (files.expects_fsync(FILE, now), files.synced(&Fsync { gfid: FILE, fd: FD, datasync: 0, xdata: None }, now))
    }

    #[test]
    fn only_a_single_write_between_two_fsyncs_of_its_fd_carries_one() {
        let (mut files, now) = (SyncedFiles::default(), Instant::now());
        let rounds: [&[Fd]; 6] = [&[FD], &[FD], &[FD], &[FD, FD], &[FD], &[Fd(2)]];
        assert_eq!(
            rounds.map(|fds| round(&mut files, fds, now)),
            [(false, false), (false, true), (true, true), (false, false), (false, true), (false, false)]
        );
        files.closed(FILE, FD);
        assert!(files.0.is_empty());
    }

    #[test]
    fn a_sync_that_was_slow_or_not_done_is_followed_by_a_rest() {
        for (is_synced, took, rests) in [(true, SLOW / 2, false), (true, SLOW, true), (false, Duration::ZERO, true)] {
            let (mut files, now) = (SyncedFiles::default(), Instant::now());
            round(&mut files, &[FD], now);
            round(&mut files, &[FD], now);
            files.carried(FILE, is_synced, now + took);
            assert_eq!(round(&mut files, &[FD], now + took), (!rests, !rests));
            assert_eq!(round(&mut files, &[FD], now + took + RESTS_FOR), (true, true));
        }
    }
}
