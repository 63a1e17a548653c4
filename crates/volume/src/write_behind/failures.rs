//! Changes that failed after they were answered: which fds must report the error, and which later changes must not run.
//!
//! An fd reports its [`LateError`] from fsync or close.

use std::collections::HashMap;

use bytes::Bytes;
use mortar_logic::changes::Change;
use mortar_logic::late_error::LateError;
use mortar_types::{Errno, Fd, Gfid};

use super::numbers::{ChangeNumber, FailureNumber};

/// The most inodes whose failure is remembered. Beyond that, reported failures are dropped first, then the oldest.
/// Linux also forgets an error when it evicts the inode.
const INODES_MAX: usize = 16_384;

#[derive(Default)]
pub(super) struct Failures {
    /// The number of the last failure; the first one has 1.
    last: FailureNumber,
    inodes: HashMap<Gfid, Failed>,
    /// Names that a failed change should have created or removed.
    names: HashMap<(Gfid, Bytes), Unchanged>,
}

struct Failed {
    errno: Errno,
    number: FailureNumber,
    reports: LateError,
    /// The file lacks contents that the application believes written.
    lacks_contents: bool,
}

struct Unchanged {
    errno: Errno,
    /// The last change that was answered as if the name had changed.
    until: ChangeNumber,
}

impl Failed {
    /// Whether the file lacks contents and the error has not been reported yet.
    const fn hides(&self) -> bool {
        self.lacks_contents && !self.reports.is_reported()
    }
}

/// What a failed change concerned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FailureKind {
    /// A WRITE, or the CREATE of the file that was to hold the contents.
    Contents,
    Other,
}

impl Failures {
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.inodes.is_empty()
    }

    /// Whether [`Self::of_contents`] returns an error for at least one file.
    pub(super) fn has_of_contents(&self) -> bool {
        self.inodes.values().any(Failed::hides)
    }

    /// Whether [`Self::of_names`] may return an error.
    pub(super) fn has_of_names(&self) -> bool {
        !self.names.is_empty()
    }

    pub(super) fn opened(&mut self, gfid: Gfid, fd: Fd) {
        if let Some(failed) = self.inodes.get_mut(&gfid) {
            failed.reports.opened(fd);
        }
    }

    pub(super) fn closed(&mut self, gfid: Gfid, fd: Fd) {
        if let Some(failed) = self.inodes.get_mut(&gfid) {
            failed.reports.closed(fd);
        }
    }

    /// Records a failed change. `until` is the last change that was answered before the failure became known.
    pub(super) fn note(&mut self, change: &Change, what: FailureKind, errno: Errno, until: ChangeNumber) {
        self.last = self.last.next();
        let of_file = change.inodes[0];
        for gfid in change.inodes.iter().flatten() {
            let lacked = self.inodes.get(gfid).is_some_and(Failed::hides);
            let lacks_contents = lacked || what == FailureKind::Contents && of_file == Some(*gfid);
            self.inodes
                .insert(*gfid, Failed { errno, number: self.last, reports: LateError::default(), lacks_contents });
        }
        for name in change.names.iter().flatten() {
            let before = self.names.insert(name.clone(), Unchanged { errno, until });
            debug_assert!(
                before.is_none_or(|before| before.until <= until),
                "a later failure stops at least the same changes"
            );
        }
        if self.inodes.len() > INODES_MAX {
            self.make_room();
        }
        debug_assert!(self.inodes.len() <= INODES_MAX, "the failures that are remembered are bounded");
    }

    fn make_room(&mut self) {
        self.inodes.retain(|_, failed| !failed.reports.is_reported());
        if self.inodes.len() > INODES_MAX / 2 {
            let mut numbers: Vec<FailureNumber> = self.inodes.values().map(|failed| failed.number).collect();
            numbers.sort_unstable();
            let first = numbers[numbers.len() - INODES_MAX / 2];
            self.inodes.retain(|_, failed| failed.number >= first);
        }
    }

    /// The error that this fd must report now, if any. Marks the error as reported.
    pub(super) fn hear(&mut self, gfid: Gfid, fd: Fd) -> Option<Errno> {
        let failed = self.inodes.get_mut(&gfid)?;
        failed.reports.report(fd).then_some(failed.errno)
    }

    /// The error that forbids renaming or linking the file, if any. A file that lacks contents must not replace a good
    /// file before the error has been reported.
    pub(super) fn of_contents(&self, gfid: Gfid) -> Option<Errno> {
        let failed = self.inodes.get(&gfid)?;
        failed.hides().then_some(failed.errno)
    }

    /// Records that the file was truncated to zero, so it no longer lacks any contents.
    pub(super) fn emptied(&mut self, gfid: Gfid) {
        if let Some(failed) = self.inodes.get_mut(&gfid) {
            failed.lacks_contents = false;
        }
    }

    /// The error that forbids a queued change of names, if any: an earlier change of the same name failed, and this
    /// change was answered before that was known. It might replace the only copy of a file that should have been moved
    /// away.
    pub(super) fn of_names(&self, number: ChangeNumber, change: &Change) -> Option<Errno> {
        if self.names.is_empty() {
            return None;
        }
        let unchanged = change.names.iter().flatten().find_map(|name| self.names.get(name));
        unchanged.filter(|unchanged| number <= unchanged.until).map(|unchanged| unchanged.errno)
    }

    /// Forgets failed names that can stop no more changes, because all changes before `first` are done.
    pub(super) fn done_before(&mut self, first: ChangeNumber) {
        if !self.names.is_empty() {
            self.names.retain(|_, unchanged| unchanged.until >= first);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Gfid = Gfid([7; 16]);
    const DIRECTORY: Gfid = Gfid([8; 16]);

    fn contents() -> Change {
        Change { inodes: [Some(FILE), None, None], ..Change::default() }
    }

    fn name(name: &'static str) -> Change {
        let names = [Some((DIRECTORY, Bytes::from(name))), None];
        Change { inodes: [Some(FILE), Some(DIRECTORY), None], names, links: false }
    }

    #[test]
    fn everybody_who_had_the_file_open_hears_of_a_failure_once() {
        let mut failures = Failures::default();
        failures.opened(FILE, Fd(1));
        failures.opened(FILE, Fd(2));
        failures.note(&contents(), FailureKind::Contents, Errno::EFBIG, ChangeNumber(0));
        assert_eq!([1, 1, 2, 2].map(|fd| failures.hear(FILE, Fd(fd))), [Some(Errno::EFBIG), None].repeat(2)[..]);
        failures.opened(FILE, Fd(3));
        assert_eq!(failures.hear(FILE, Fd(3)), None, "others have heard of it");
        failures.note(&contents(), FailureKind::Contents, Errno::EIO, ChangeNumber(0));
        assert_eq!([1, 3].map(|fd| failures.hear(FILE, Fd(fd))), [Some(Errno::EIO); 2]);
        assert_eq!(failures.hear(DIRECTORY, Fd(4)), None);
    }

    #[test]
    fn who_opens_a_file_next_hears_what_nobody_has_heard() {
        let mut failures = Failures::default();
        failures.note(&name("a"), FailureKind::Contents, Errno::ENOSPC, ChangeNumber(0));
        failures.opened(FILE, Fd(1));
        failures.opened(FILE, Fd(2));
        assert_eq!([1, 2].map(|fd| failures.hear(FILE, Fd(fd))), [Some(Errno::ENOSPC); 2]);
        failures.opened(DIRECTORY, Fd(3));
        assert_eq!(failures.hear(DIRECTORY, Fd(3)), Some(Errno::ENOSPC));
    }

    #[test]
    fn a_file_without_its_contents_gets_no_name_until_somebody_knows() {
        let mut failures = Failures::default();
        failures.note(&contents(), FailureKind::Contents, Errno::EFBIG, ChangeNumber(0));
        failures.note(&contents(), FailureKind::Other, Errno::EPERM, ChangeNumber(0));
        assert_eq!(failures.of_contents(FILE), Some(Errno::EPERM));
        assert_eq!(failures.hear(FILE, Fd(1)), Some(Errno::EPERM));
        assert_eq!(failures.of_contents(FILE), None);
        failures.note(&contents(), FailureKind::Contents, Errno::EFBIG, ChangeNumber(0));
        failures.emptied(FILE);
        assert_eq!(failures.of_contents(FILE), None, "what is written now is another file's");
        failures.note(&contents(), FailureKind::Other, Errno::EPERM, ChangeNumber(0));
        assert_eq!(failures.of_contents(FILE), None);
    }

    #[test]
    fn what_was_answered_after_a_failed_change_of_its_name_is_not_done() {
        let mut failures = Failures::default();
        failures.note(&name("a"), FailureKind::Other, Errno::EDQUOT, ChangeNumber(9));
        assert_eq!(failures.of_names(ChangeNumber(9), &name("a")), Some(Errno::EDQUOT));
        assert_eq!(failures.of_names(ChangeNumber(9), &name("b")), None);
        assert_eq!(failures.of_names(ChangeNumber(10), &name("a")), None, "it was asked for by somebody who knew");
        failures.done_before(ChangeNumber(9));
        assert_eq!(failures.names.len(), 1);
        failures.done_before(ChangeNumber(10));
        assert!(failures.names.is_empty());
    }

    #[test]
    fn so_many_are_remembered() {
        let mut failures = Failures::default();
        let gfid = |number: usize| Gfid((number as u128 + 1).to_be_bytes());
        for number in 0..=INODES_MAX {
            let change = Change { inodes: [Some(gfid(number)), None, None], ..Change::default() };
            failures.note(&change, FailureKind::Other, Errno::EIO, ChangeNumber(0));
            if number == 0 {
                failures.hear(gfid(0), Fd(1));
            }
        }
        assert_eq!(failures.inodes.len(), INODES_MAX / 2);
        assert_eq!(failures.hear(gfid(INODES_MAX), Fd(2)), Some(Errno::EIO));
    }
}
