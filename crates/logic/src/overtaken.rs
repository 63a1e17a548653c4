//! The recent changes on a brick, to detect that a late change was overtaken by another client's.
//!
//! A sole client answers changes before the brick has them. The brick recalls those changes before it serves another
//! client, but cannot while the sole client is silent or disconnected. If that client sends its changes later, they
//! must not overwrite newer changes of other clients.
//!
//! The memory is bounded. What was forgotten counts as changed. What happened before the brick's start, or on another
//! brick, shows only in the times that clients have given the file ([`ChangedPart::is_newer`]).

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use mortar_types::{Gfid, Iatt, Timespec};

/// A mount's own changes of a file overtake an answered one only if they follow it within this time.
pub const OWN_WITHIN: Duration = Duration::from_millis(500);

/// Limits the remembered changes, to about 12 MB.
const NOTED_MAX: usize = 131_072;

/// Something that a change replaces as a whole.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ChangedPart<'a> {
    Contents(Gfid),
    Attributes(Gfid),
    /// Which names an inode has. No late change replaces that, but it explains a newer ctime.
    Links(Gfid),
    /// Where a name in a directory leads.
    Name(Gfid, &'a [u8]),
}

impl ChangedPart<'_> {
    /// Whether the times allow that another client has changed this part of `inode` after a change that was answered at
    /// `time`. For a name, `inode` is what it leads to. A directory's times move with its names too, so they tell
    /// nothing of its attributes.
    ///
    /// Only the ctime is reliable: `cp -p` writes and sets the mtime back, and a write hides a chmod before it. So a
    /// newer ctime counts against every part, unless it `is_explained` by a change that the brick remembers.
    pub fn is_newer(self, inode: &Iatt, time: Timespec, is_explained: bool) -> bool {
        is_later(inode.ctime, time)
            && match self {
                Self::Contents(_) => !is_explained || is_later(inode.mtime, time),
                Self::Attributes(_) => !inode.is_dir() && (!is_explained || inode.mtime != inode.ctime),
                Self::Links(_) | Self::Name(..) => true,
            }
    }
}

/// Whether `stored` is too late to come from the mount that has answered a change at `time`.
pub fn is_later(stored: Timespec, time: Timespec) -> bool {
    let nanos = |time: Timespec| i128::from(time.sec) * 1_000_000_000 + i128::from(time.nsec);
    nanos(stored) - nanos(time) > OWN_WITHIN.as_nanos().cast_signed()
}

/// The last change of one part: its client and its number.
#[derive(Clone, Copy)]
struct Last {
    by: u64,
    number: u64,
    /// The number of the last change by any other client.
    by_others: u64,
}

/// The changes of a brick, numbered since its start.
pub struct Overtaken {
    last: HashMap<u64, Last>,
    /// Each change with the hash of its part, oldest first.
    order: VecDeque<(u64, u64)>,
    done: u64,
    /// Changes up to this one may have been forgotten.
    forgotten: u64,
    noted_max: usize,
    hasher: RandomState,
}

impl Default for Overtaken {
    fn default() -> Self {
        Self::new(NOTED_MAX)
    }
}

impl Overtaken {
    pub fn new(noted_max: usize) -> Self {
        let (last, order, hasher) = (HashMap::new(), VecDeque::new(), RandomState::new());
        Self { last, order, done: 0, forgotten: 0, noted_max, hasher }
    }

    /// How many changes were noted so far.
    pub const fn done(&self) -> u64 {
        self.done
    }

    /// Skips a number, so that [`Self::done`] returns a value that it has never returned before.
    pub const fn skip(&mut self) {
        self.done += 1;
    }

    /// Records that the client `by` has changed `part`.
    pub fn note(&mut self, part: ChangedPart<'_>, by: u64) {
        self.done += 1;
        let (key, number) = (self.hasher.hash_one(part), self.done);
        let last = self.last.entry(key).or_insert(Last { by, number, by_others: self.forgotten });
        if last.by != by {
            last.by_others = last.number;
        }
        (last.by, last.number) = (by, number);
        self.order.push_back((number, key));
        while self.order.len() > self.noted_max {
            let Some((number, key)) = self.order.pop_front() else { break };
            // A part that has changed again is remembered by its later change.
            if self.last.get(&key).is_some_and(|last| last.number == number) {
                self.last.remove(&key);
                self.forgotten = number;
            }
        }
        debug_assert!(self.last.len() <= self.order.len(), "each part is remembered by a change in the order");
    }

    /// Whether a client other than `by` may have changed `part` after the first `since` changes.
    pub fn is_overtaken(&self, part: ChangedPart<'_>, by: u64, since: u64) -> bool {
        match self.last.get(&self.hasher.hash_one(part)) {
            Some(last) if last.by == by => last.by_others > since,
            Some(last) => last.number > since,
            None => self.forgotten > since,
        }
    }

    /// Whether a client other than `by` may have changed any part of an inode after the first `since` changes.
    pub fn is_touched(&self, gfid: Gfid, by: u64, since: u64) -> bool {
        let parts = [ChangedPart::Contents(gfid), ChangedPart::Attributes(gfid), ChangedPart::Links(gfid)];
        parts.into_iter().any(|part| self.is_overtaken(part, by, since))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FILE: ChangedPart<'_> = ChangedPart::Contents(Gfid([7; 16]));

    #[test]
    fn only_later_changes_of_others_overtake() {
        let mut changes = Overtaken::default();
        changes.note(FILE, 2);
        let since = changes.done();
        assert!(!changes.is_overtaken(FILE, 1, since) && changes.is_overtaken(FILE, 1, 0));
        changes.note(FILE, 1);
        assert!(!changes.is_overtaken(FILE, 1, since), "by the client itself");
        changes.note(ChangedPart::Attributes(Gfid([7; 16])), 2);
        changes.note(ChangedPart::Name(Gfid([7; 16]), b"a"), 2);
        assert!(!changes.is_overtaken(FILE, 1, since), "something else of the file");
        assert!(changes.is_touched(Gfid([7; 16]), 1, since) && !changes.is_touched(Gfid::ROOT, 1, since));
        changes.note(FILE, 2);
        changes.note(FILE, 1);
        assert!(changes.is_overtaken(FILE, 1, since), "another one came in between");
    }

    #[test]
    fn times_show_a_later_change_of_the_same_part() {
        let (gfid, at) = (Gfid([7; 16]), |ms: u32| Timespec::new(i64::from(ms / 1000), ms % 1000 * 1_000_000));
        let parts = |mode, mtime, ctime, is_explained| {
            let file = Iatt { mode, mtime: at(mtime), ctime: at(ctime), ..Iatt::default() };
            [FILE, ChangedPart::Attributes(gfid), ChangedPart::Name(gfid, b"a")]
                .map(|part| part.is_newer(&file, at(1800), is_explained))
        };
        let (file, directory) = (0o100_644, 0o040_755);
        assert_eq!(parts(file, 2300, 2300, false), [false; 3], "the mount's own next write");
        assert_eq!(parts(file, 9000, 1000, false), [false; 3], "utimes(2) has set a future time");
        assert_eq!(parts(file, 2301, 2301, true), [true, false, true], "written");
        assert_eq!(parts(file, 1000, 2301, true), [false, true, true], "renamed, or given another mode");
        assert_eq!(parts(file, 1000, 2301, false), [true; 3], "perhaps written, with the time set back");
        assert_eq!(parts(file, 2301, 2301, false), [true; 3], "perhaps given another mode before the write");
        assert_eq!(parts(directory, 2301, 2302, false)[1..], [false, true], "a directory");
    }

    proptest! {
        /// Compares with a list of all changes: no overtaking is missed, and none is invented while all is remembered.
        #[test]
        fn no_overtaking_is_missed(
            changes in proptest::collection::vec((0..4_u8, 1..4_u64), 0..60), since in 0..60_u64, noted_max in 1..80_usize,
        ) {
            let mut noted = Overtaken::new(noted_max);
            changes.iter().for_each(|(file, by)| noted.note(ChangedPart::Contents(Gfid([*file; 16])), *by));
            for (file, by) in (0..4).flat_map(|file| (1..4).map(move |by| (file, by))) {
                let mut later = changes.iter().zip(1..).filter(|(_, number)| *number > since);
                let is = later.any(|((changed, other), _)| *changed == file && *other != by);
                let said = noted.is_overtaken(ChangedPart::Contents(Gfid([file; 16])), by, since);
                prop_assert!(said || !is);
                prop_assert!(said == is || changes.len() > noted_max);
            }
        }
    }
}
