//! New files whose CREATE has not been sent yet. The CREATE waits briefly for the first write, and carries its
//! contents.

use std::collections::HashMap;
use std::time::Duration;

use mortar_types::{Fd, Gfid};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::numbers::ChangeNumber;

/// After this long without a write, the application counts as paused, and the CREATE is sent.
const PAUSE: Duration = Duration::from_millis(1);
/// The longest that a CREATE waits for contents. The changes queued behind it wait too.
const HELD_FOR: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct NewFiles(HashMap<Gfid, NewFile>);

struct NewFile {
    /// The number of the CREATE.
    made: ChangeNumber,
    /// The fd that the CREATE gave to the application.
    fd: Fd,
    begun: Instant,
    /// The number of the WRITE at offset 0, if that is the file's next change after the CREATE.
    write: Option<ChangeNumber>,
    changed: Instant,
    /// The file was closed or synced, so the CREATE waits for no more contents.
    is_complete: bool,
    is_closed: bool,
    /// The fsync calls that wait. When the CREATE is done, each receives whether the bricks synced the file.
    syncs: Vec<oneshot::Sender<bool>>,
}

/// What a CREATE carries in addition to the request itself.
pub(super) struct CreatePayload {
    /// The change that writes the first contents.
    pub(super) write: Option<ChangeNumber>,
    /// The application has closed the file, and no other change of it is queued.
    pub(super) is_closed: bool,
    /// The fsync calls that the CREATE answers.
    pub(super) syncs: Vec<oneshot::Sender<bool>>,
}

impl NewFiles {
    pub(super) fn made(&mut self, gfid: Gfid, fd: Fd, change: ChangeNumber, now: Instant) {
        self.0.insert(
            gfid,
            NewFile {
                made: change,
                fd,
                begun: now,
                write: None,
                changed: now,
                is_complete: false,
                is_closed: false,
                syncs: Vec::new(),
            },
        );
    }

    /// Records the time of a write to the file.
    pub(super) fn written(&mut self, gfid: Gfid, now: Instant) {
        if let Some(file) = self.0.get_mut(&gfid) {
            file.changed = now;
        }
    }

    /// Records a queued WRITE at offset 0. `before` is the file's previous change. The CREATE may carry the WRITE only
    /// if no other change of the file lies between them, because the WRITE would overtake that change.
    pub(super) fn begins(&mut self, gfid: Gfid, before: Option<ChangeNumber>, change: ChangeNumber) {
        if let Some(file) = self.0.get_mut(&gfid).filter(|file| before == Some(file.made)) {
            debug_assert!(file.made < change, "the first contents follow the CREATE");
            file.write = Some(change);
        }
    }

    pub(super) fn closed(&mut self, gfid: Gfid, fd: Fd) {
        if let Some(file) = self.0.get_mut(&gfid).filter(|file| file.fd == fd) {
            (file.is_complete, file.is_closed) = (true, true);
        }
    }

    /// Attaches an fsync to the CREATE if that carries everything written so far; `last` is the file's last change.
    /// Returns a channel that tells whether the file was synced, or `None` if the fsync must be sent separately.
    pub(super) fn sync(&mut self, gfid: Gfid, last: Option<ChangeNumber>) -> Option<oneshot::Receiver<bool>> {
        let file = self.0.get_mut(&gfid)?;
        file.is_complete = true;
        file.write.filter(|write| last == Some(*write))?;
        let (tell, told) = oneshot::channel();
        file.syncs.push(tell);
        Some(told)
    }

    /// Whether more contents are likely to come very soon.
    pub(super) fn is_growing(&self, gfid: Gfid, now: Instant) -> bool {
        let is_recent = |then, time| now.saturating_duration_since(then) < time;
        let file = self.0.get(&gfid);
        file.is_some_and(|file| !file.is_complete && is_recent(file.changed, PAUSE) && is_recent(file.begun, HELD_FOR))
    }

    /// Removes the file because its CREATE is sent now, and returns what the CREATE carries. `last` is the file's last
    /// change.
    pub(super) fn sent(&mut self, gfid: Gfid, last: Option<ChangeNumber>) -> Option<CreatePayload> {
        let NewFile { made, write, is_closed, syncs, .. } = self.0.remove(&gfid)?;
        Some(CreatePayload { write, is_closed: is_closed && last == write.or(Some(made)), syncs })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Gfid = Gfid([7; 16]);
    const FD: Fd = Fd(1);

    #[test]
    fn a_file_grows_until_it_is_closed_or_its_writer_pauses() {
        let (mut files, start) = (NewFiles::default(), Instant::now());
        files.made(FILE, FD, ChangeNumber(4), start);
        files.written(FILE, start + PAUSE / 2);
        assert!(files.is_growing(FILE, start + PAUSE) && !files.is_growing(FILE, start + 2 * PAUSE));
        files.written(FILE, start + 2 * PAUSE);
        assert!(files.is_growing(FILE, start + 2 * PAUSE));
        files.written(FILE, start + HELD_FOR);
        assert!(!files.is_growing(FILE, start + HELD_FOR), "for how long, nobody knows");
        files.closed(FILE, Fd(2));
        assert!(files.is_growing(FILE, start + 2 * PAUSE), "by another one");
        files.closed(FILE, FD);
        assert!(!files.is_growing(FILE, start + 2 * PAUSE));
    }

    #[test]
    fn the_write_that_follows_at_once_goes_along() {
        let (mut files, now) = (NewFiles::default(), Instant::now());
        files.made(FILE, FD, ChangeNumber(4), now);
        files.begins(FILE, Some(ChangeNumber(4)), ChangeNumber(5));
        files.begins(FILE, Some(ChangeNumber(5)), ChangeNumber(6));
        assert!(files.sync(FILE, Some(ChangeNumber(6))).is_none(), "more has changed");
        assert!(files.sync(FILE, Some(ChangeNumber(5))).is_some());
        let sent = files.sent(FILE, Some(ChangeNumber(5))).map(|sent| (sent.write, sent.is_closed, sent.syncs.len()));
        assert_eq!(
            (sent, files.sent(FILE, Some(ChangeNumber(5))).is_none()),
            (Some((Some(ChangeNumber(5)), false, 1)), true)
        );
        files.written(FILE, now);
        assert!(!files.is_growing(FILE, now), "the bricks have heard of it");
        files.made(FILE, FD, ChangeNumber(7), now);
        files.begins(FILE, Some(ChangeNumber(8)), ChangeNumber(9));
        assert!(files.sent(FILE, Some(ChangeNumber(9))).unwrap().write.is_none(), "another change came first");
    }

    #[test]
    fn a_file_that_is_closed_again_stays_so_unless_more_is_to_be_done() {
        let (mut files, now) = (NewFiles::default(), Instant::now());
        let mut is_closed = |write: Option<ChangeNumber>, last| {
            files.made(FILE, FD, ChangeNumber(4), now);
            write.into_iter().for_each(|write| files.begins(FILE, Some(ChangeNumber(4)), write));
            files.closed(FILE, FD);
            files.sent(FILE, Some(last)).unwrap().is_closed
        };
        assert_eq!([is_closed(None, ChangeNumber(4)), is_closed(None, ChangeNumber(5))], [true, false]);
        assert_eq!(
            [is_closed(Some(ChangeNumber(5)), ChangeNumber(5)), is_closed(Some(ChangeNumber(5)), ChangeNumber(6))],
            [true, false]
        );
    }
}
