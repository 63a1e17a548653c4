//! New files of which no brick has heard yet. Their CREATE waits a moment for what the application writes first, and takes it along.

use std::collections::HashMap;
use std::time::Duration;

use mortar_types::{Fd, Gfid};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::numbers::ChangeNumber;

/// An application that has written nothing more for so long has paused.
const PAUSE: Duration = Duration::from_millis(1);
/// One that goes on and on is not waited for any longer: others may wait for what comes behind its file.
const HELD_FOR: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct NewFiles(HashMap<Gfid, NewFile>);

struct NewFile {
    /// The number of the change that makes it, and when that came.
    made: ChangeNumber,
    /// As what it was open then.
    fd: Fd,
    begun: Instant,
    /// The number of the one that writes its first contents, if that is the next change of the file.
    write: Option<ChangeNumber>,
    changed: Instant,
    /// No more contents are waited for.
    is_complete: bool,
    is_closed: bool,
    /// Those who wait for the file to be on the disks. They are told whether it is, when its CREATE is done.
    syncs: Vec<oneshot::Sender<bool>>,
}

/// What goes along with a CREATE.
pub(super) struct Sent {
    /// The change that writes the first contents.
    pub(super) write: Option<ChangeNumber>,
    /// The application has closed the file, and nothing else is to be done with it.
    pub(super) is_closed: bool,
    /// Those who wait for the file to be on the disks.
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

    /// Contents have come.
    pub(super) fn written(&mut self, gfid: Gfid, now: Instant) {
        if let Some(file) = self.0.get_mut(&gfid) {
            file.changed = now;
        }
    }

    /// They are a change of their own, from the beginning of the file. `before`: the last change of the file before that. Only what follows
    /// the making of the file at once may go along with it, or it would overtake what lies in between.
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

    /// An fsync comes, and `last` is the last change of the file: if its CREATE can take along all that was written, it can have that synced,
    /// too.
    pub(super) fn sync(&mut self, gfid: Gfid, last: Option<ChangeNumber>) -> Option<oneshot::Receiver<bool>> {
        let file = self.0.get_mut(&gfid)?;
        file.is_complete = true;
        file.write.filter(|write| last == Some(*write))?;
        let (tell, told) = oneshot::channel();
        file.syncs.push(tell);
        Some(told)
    }

    /// Whether more contents are likely to come at once.
    pub(super) fn is_growing(&self, gfid: Gfid, now: Instant) -> bool {
        let is_recent = |then, time| now.saturating_duration_since(then) < time;
        let file = self.0.get(&gfid);
        file.is_some_and(|file| !file.is_complete && is_recent(file.changed, PAUSE) && is_recent(file.begun, HELD_FOR))
    }

    /// Its CREATE is sent now. `last`: the last change of the file.
    pub(super) fn sent(&mut self, gfid: Gfid, last: Option<ChangeNumber>) -> Option<Sent> {
        let NewFile { made, write, is_closed, syncs, .. } = self.0.remove(&gfid)?;
        Some(Sent { write, is_closed: is_closed && last == write.or(Some(made)), syncs })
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
