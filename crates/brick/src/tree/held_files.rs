//! Files that stay on the disk for a while when they have lost their last name, though no client has them open.
//!
//! A client that was cut off opens its files again by their gfids when it is back, and so does a client that learns of
//! a removal too late. [`HeldFiles`] says which files these are and until when; [`super::handles`] keeps them, and
//! `store::upkeep::hold` removes them in the end.

use std::collections::{BTreeSet, HashMap};
use std::ops::ControlFlow;
use std::time::Instant;

use mortar_types::Gfid;
use parking_lot::Mutex;

/// The most files held at a time, some 100 bytes each. Beyond that, the file whose time ends first is given up.
const HELD_MAX: usize = 65_536;

#[derive(Default)]
pub(crate) struct HeldFiles(Mutex<HeldTable>);

#[derive(Default)]
struct HeldTable {
    until: HashMap<Gfid, Instant>,
    /// The entries of `until`, ordered by the time at which they end.
    order: BTreeSet<(Instant, Gfid)>,
    /// A thread is running that releases files when their time has ended.
    is_tended: bool,
}

impl HeldFiles {
    pub(crate) fn contains(&self, gfid: Gfid) -> bool {
        self.0.lock().until.contains_key(&gfid)
    }

    /// Holds a file at least until this time. Returns the file that is given up to make room for it.
    pub(crate) fn hold(&self, gfid: Gfid, until: Instant) -> Option<Gfid> {
        self.0.lock().hold(gfid, until)
    }

    /// Calls `start` if files are held and no thread lets go of them. `start` returns whether it has started one.
    pub(crate) fn ensure_thread(&self, start: impl FnOnce() -> bool) {
        let mut files = self.0.lock();
        if !files.is_tended && !files.order.is_empty() {
            files.is_tended = start();
        }
    }

    /// For the thread that releases files: the next file whose time has ended, if there is one. `Break` when no file is
    /// held any more: the thread must end then.
    pub(crate) fn next_ended(&self) -> ControlFlow<(), Option<Gfid>> {
        let mut files = self.0.lock();
        let ended = files.end(Instant::now());
        files.is_tended = ended.is_some() || !files.order.is_empty();
        if files.is_tended { ControlFlow::Continue(ended) } else { ControlFlow::Break(()) }
    }
}

impl HeldTable {
    /// Holds a file. Returns the file that is given up to make room for it, if any.
    fn hold(&mut self, gfid: Gfid, until: Instant) -> Option<Gfid> {
        if let Some(known) = self.until.get(&gfid).copied() {
            if known >= until {
                return None;
            }
            self.order.remove(&(known, gfid));
        }
        self.until.insert(gfid, until);
        self.order.insert((until, gfid));
        debug_assert_eq!(self.order.len(), self.until.len(), "each held file has one time at which it ends");
        if self.until.len() > HELD_MAX { self.let_first_go() } else { None }
    }

    /// The next file whose time has ended.
    fn end(&mut self, now: Instant) -> Option<Gfid> {
        let (until, _) = self.order.first()?;
        if *until <= now { self.let_first_go() } else { None }
    }

    fn let_first_go(&mut self) -> Option<Gfid> {
        let (_, gfid) = self.order.pop_first()?;
        self.until.remove(&gfid);
        Some(gfid)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_file_is_held_for_the_longest_time_that_was_asked_for() {
        let (mut files, start, second) = (HeldTable::default(), Instant::now(), Duration::from_secs(1));
        let (one, other) = (Gfid([1; 16]), Gfid([2; 16]));
        for (gfid, seconds) in [(one, 2), (other, 3), (one, 5), (one, 1)] {
            assert_eq!(files.hold(gfid, start + seconds * second), None);
        }
        assert_eq!((files.end(start + 2 * second), files.end(start + 3 * second)), (None, Some(other)));
        assert_eq!((files.end(start + 4 * second), files.end(start + 5 * second)), (None, Some(one)));
        assert!(files.until.is_empty() && files.order.is_empty());
    }

    #[test]
    fn of_too_many_the_one_that_ends_first_is_given_up() {
        let (mut files, start) = (HeldTable::default(), Instant::now());
        let gfid = |number: usize| Gfid((number as u128 + 1).to_be_bytes());
        let until = |number: usize| start + Duration::from_millis(number as u64);
        assert!((0..HELD_MAX).all(|number| files.hold(gfid(number), until(number)).is_none()));
        assert_eq!(files.hold(gfid(HELD_MAX), until(HELD_MAX)), Some(gfid(0)));
    }
}
