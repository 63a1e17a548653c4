//! Open files: this layer's fds, and their numbers on the current connection.

use std::collections::HashMap;

use mortar_types::fop::Fd;
use mortar_types::open_flags::O_APPEND;
use mortar_types::{Errno, FopKind, Gfid};

/// Linux open flags that create or truncate: not repeated when a file is opened again.
const CREATING_FLAGS: u32 = 0o100 | 0o200 | 0o1000;

/// Numbers the connections of one client. An fd on the wire is valid on only one of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(super) struct Generation(pub(super) u64);

/// How to open a file again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct OpenFile {
    pub(super) gfid: Gfid,
    /// `None` for a directory.
    pub(super) flags: Option<u32>,
}

impl OpenFile {
    pub(super) const fn file(gfid: Gfid, flags: u32) -> Self {
        Self { gfid, flags: Some(flags & !CREATING_FLAGS) }
    }

    pub(super) const fn directory(gfid: Gfid) -> Self {
        Self { gfid, flags: None }
    }

    /// Whether each write goes to the end of the file.
    pub(super) const fn appends(self) -> bool {
        matches!(self.flags, Some(flags) if flags & O_APPEND != 0)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Slot {
    pub(super) file: OpenFile,
    generation: Generation,
    /// Its number on the connection `generation`; `None` when it could not be opened again there.
    wire: Option<Fd>,
    /// The brick did not have the file when the connection began. A heal may bring it.
    was_missing: bool,
}

impl Slot {
    pub(super) fn on_wire(&self, generation: Generation) -> Option<Fd> {
        if self.generation == generation { self.wire } else { None }
    }
}

/// The connection on which the file was opened has ended, which closed the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Stale;

#[derive(Debug, Default)]
pub(super) struct Fds {
    slots: HashMap<Fd, Slot>,
    last: i64,
    /// The connection on which files are opened now.
    generation: Generation,
    /// Files that were closed here and still need a RELEASE. They wait here while a new connection reopens files,
    /// because no other request can use it then.
    left: Vec<(Generation, OpenFile, Fd)>,
}

impl Fds {
    /// Records a file that was opened on connection `generation`. `wire` is its fd there; `None` if the brick has
    /// closed it already.
    pub(super) fn insert(
        &mut self,
        file: OpenFile,
        generation: Generation,
        wire: impl Into<Option<Fd>>,
    ) -> Result<Fd, Stale> {
        if generation < self.generation {
            return Err(Stale);
        }
        debug_assert_eq!(generation, self.generation, "a connection opens files only after it has begun");
        self.last += 1;
        let fd = Fd(self.last);
        self.slots.insert(fd, Slot { file, generation, wire: wire.into(), was_missing: false });
        Ok(fd)
    }

    /// Forgets a file. The caller of [`Self::take_left`] must close it on the brick.
    pub(super) fn close(&mut self, fd: Fd) {
        if let Some(Slot { file, generation, wire: Some(wire), .. }) = self.slots.remove(&fd) {
            self.left.push((generation, file, wire));
        }
    }

    /// Takes the files to close on connection `generation`. Those of older connections were closed when they ended.
    pub(super) fn take_left(&mut self, generation: Generation) -> Vec<(OpenFile, Fd)> {
        self.left.retain(|(of, ..)| *of >= generation);
        let (now, later) = std::mem::take(&mut self.left).into_iter().partition(|(of, ..)| *of == generation);
        self.left = later;
        let now: Vec<(Generation, OpenFile, Fd)> = now;
        now.into_iter().map(|(_, file, wire)| (file, wire)).collect()
    }

    /// What `fd` is on connection `generation`, when it is open there.
    pub(super) fn on_wire(&self, fd: Fd, generation: Generation) -> Option<Fd> {
        self.slots.get(&fd)?.on_wire(generation)
    }

    /// The file behind `fd`.
    pub(super) fn file(&self, fd: Fd) -> Option<OpenFile> {
        self.slots.get(&fd).map(|slot| slot.file)
    }

    /// All open files and directories.
    pub(super) fn all(&self) -> impl Iterator<Item = (Gfid, Fd)> {
        self.slots.iter().map(|(fd, slot)| (slot.file.gfid, *fd))
    }

    /// Whether the brick did not have the file when the connection began, and has not opened it since.
    pub(super) fn is_missing(&self, fd: Fd) -> bool {
        self.slots.get(&fd).is_some_and(|slot| slot.was_missing && slot.wire.is_none())
    }

    /// Begins a new connection. Returns the files that must be reopened on it.
    pub(super) fn begin(&mut self, generation: Generation) -> Vec<(Fd, OpenFile)> {
        debug_assert!(generation > self.generation, "connections begin in the order of their generations");
        self.generation = generation;
        self.slots.iter().map(|(fd, slot)| (*fd, slot.file)).collect()
    }

    /// Records that a file was opened on a connection that is already in use. `false` if `wire` is not needed: the file
    /// was closed or opened meanwhile, or a newer connection has begun.
    pub(super) fn opened_late(&mut self, fd: Fd, generation: Generation, wire: Fd) -> bool {
        match self.slots.get_mut(&fd) {
            Some(slot) if generation == self.generation && slot.on_wire(generation).is_none() => {
                (slot.generation, slot.wire) = (generation, Some(wire));
                true
            }
            _ => false,
        }
    }

    /// Records that a new connection has opened a file again; `false` when it was closed meanwhile.
    pub(super) fn reopened(&mut self, fd: Fd, generation: Generation, wire: Result<Fd, Errno>) -> bool {
        debug_assert_eq!(generation, self.generation, "only the latest connection opens files again");
        match self.slots.get_mut(&fd) {
            Some(slot) => {
                slot.generation = generation;
                slot.wire = wire.ok();
                slot.was_missing = matches!(wire, Err(Errno::ENOENT | Errno::ESTALE));
                true
            }
            None => false,
        }
    }
}

/// Whether a file that is not open on the brick may be reached by its gfid instead (`client-common.c`: exactly these
/// fall back to the anonymous fd, the others fail with EBADFD).
pub(super) const fn may_be_anonymous(kind: FopKind) -> bool {
    use FopKind as K;
    matches!(kind, K::Read | K::Write | K::Fsync | K::Finodelk | K::Fxattrop | K::CopyFileRange)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Generation = Generation(1);
    const TWO: Generation = Generation(2);

    #[test]
    fn a_number_stays_while_its_wire_number_changes() {
        let mut fds = Fds::default();
        fds.begin(ONE);
        let fd = fds.insert(OpenFile::file(Gfid::ROOT, 0o1102), ONE, Fd(0)).unwrap();
        assert_eq!(fds.on_wire(fd, ONE), Some(Fd(0)));
        assert_eq!(fds.on_wire(fd, TWO), None);
        assert_eq!(fds.begin(TWO), [(fd, OpenFile { gfid: Gfid::ROOT, flags: Some(2) })]);
        assert!(fds.reopened(fd, TWO, Ok(Fd(7))));
        assert_eq!(fds.on_wire(fd, TWO), Some(Fd(7)));
        fds.close(fd);
        assert!(fds.take_left(ONE).is_empty());
        assert_eq!(fds.take_left(TWO), [(OpenFile { gfid: Gfid::ROOT, flags: Some(2) }, Fd(7))]);
        assert!(fds.take_left(TWO).is_empty());
    }

    #[test]
    fn what_was_opened_on_an_older_connection_is_refused_once_the_next_begins() {
        let mut fds = Fds::default();
        fds.begin(ONE);
        fds.begin(TWO);
        assert_eq!(fds.insert(OpenFile::directory(Gfid::ROOT), ONE, Fd(0)), Err(Stale));
    }

    #[test]
    fn closing_while_it_is_opened_again_is_noticed() {
        let mut fds = Fds::default();
        fds.begin(ONE);
        let fd = fds.insert(OpenFile::directory(Gfid::ROOT), ONE, Fd(0)).unwrap();
        fds.begin(TWO);
        fds.close(fd);
        assert!(!fds.reopened(fd, TWO, Ok(Fd(0))));
    }
}
