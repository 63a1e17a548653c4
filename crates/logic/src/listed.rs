//! Continues a directory listing whose offsets have lost their meaning: it begins again, and skips the names that its
//! reader has. So a name that exists throughout is listed once, wherever its file moves.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

use mortar_types::fop::Dirent;
use mortar_types::{Reply, Request};

/// The most names remembered of one listing, 16 bytes each. A longer one may repeat the others when it begins again.
const NAMES_MAX: usize = 1 << 20;

/// The entries that a reader has been given.
#[derive(Clone, Default, Debug)]
pub struct Listed {
    /// The offset behind each entry, and the hash of its name.
    entries: Vec<(u64, u64)>,
    /// So many of the first entries have offsets at which the listing cannot go on.
    outdated: usize,
    /// Nor can it go on at an offset that is not in `entries`.
    must_restart: bool,
    skipped: HashSet<u64>,
    /// There was no room for some entries.
    has_gap: bool,
    /// A collision would hide a name, so the key is random.
    hasher: RandomState,
}

impl Listed {
    /// Where to read for a reader that goes on at `offset`. It gets all later entries again.
    pub fn resume(&mut self, offset: u64) -> u64 {
        let before = if offset == 0 { Some(0) } else { self.entries_up_to(offset) };
        self.has_gap &= offset != 0;
        self.entries.truncate(before.unwrap_or(usize::MAX));
        if !std::mem::take(&mut self.must_restart) && before.is_none_or(|count| count > self.outdated) {
            return offset;
        }
        self.outdated = self.entries.len();
        self.skipped = self.entries.iter().map(|(_, name)| *name).collect();
        0
    }

    /// Declares all offsets so far as invalid.
    pub const fn outdate(&mut self) {
        self.must_restart = !self.entries.is_empty();
    }

    /// Whether the listing can begin again without repeating a name.
    pub const fn is_whole(&self) -> bool {
        !self.has_gap
    }

    pub fn has_offset(&self, offset: u64) -> bool {
        self.entries_up_to(offset).is_some()
    }

    /// Whether the reader got the name before the listing began again.
    pub fn skips(&self, name: &[u8]) -> bool {
        !self.skipped.is_empty() && self.skipped.contains(&self.hasher.hash_one(name))
    }

    /// Records that the reader gets the entry.
    pub fn note(&mut self, entry: &Dirent) {
        if self.entries.len() == NAMES_MAX {
            // The latest entries stay, because the reader goes on after one of them.
            self.entries.drain(NAMES_MAX / 2..NAMES_MAX / 4 * 3);
            self.outdated = self.outdated.min(NAMES_MAX / 2);
            self.has_gap = true;
        }
        self.entries.push((entry.offset, self.hasher.hash_one(&entry.name[..])));
    }

    /// Whether the reader lacks the entry, which it then gets.
    pub fn is_new(&mut self, entry: &Dirent) -> bool {
        let is_new = !self.skips(&entry.name);
        if is_new {
            self.note(entry);
        }
        is_new
    }

    fn entries_up_to(&self, offset: u64) -> Option<usize> {
        self.entries.iter().rposition(|(behind, _)| *behind == offset).map(|at| at + 1)
    }
}

/// Drops the entries of a page that are not `shown`. If that leaves none before the end of the directory, returns the
/// offset to go on at: a reader would take an empty page for the end.
pub fn retain(page: &mut Reply, mut shown: impl FnMut(&Dirent) -> bool) -> Option<u64> {
    let mut last = None;
    let mut keep = |entry: &Dirent| {
        last = Some(entry.offset);
        shown(entry)
    };
    let looks_like_the_end = match page {
        Reply::ReaddirReply(page) => {
            page.entries.retain(keep);
            page.entries.is_empty() && !page.eof
        }
        Reply::ReaddirpReply(page) => {
            page.entries.retain(|entry| keep(&entry.entry));
            page.entries.is_empty() && !page.eof
        }
        _ => false,
    };
    last.filter(|_| looks_like_the_end)
}

/// Moves a READDIR or READDIRP to `offset`.
pub const fn set_offset(request: &mut Request, offset: u64) {
    match request {
        Request::Readdir(request) => request.offset = offset,
        Request::Readdirp(request) => request.offset = offset,
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_beyond_the_limit_is_not_whole_until_it_is_read_from_its_start() {
        let mut listed = Listed::default();
        let entry = |offset| Dirent { ino: 1, offset, kind: 0, name: "a".into() };
        (1..=NAMES_MAX as u64).for_each(|offset| listed.note(&entry(offset)));
        assert!(listed.is_whole());
        listed.note(&entry(u64::MAX));
        assert_eq!((listed.resume(u64::MAX), listed.is_whole()), (u64::MAX, false));
        assert_eq!((listed.resume(0), listed.is_whole()), (0, true));
    }

    proptest::proptest! {
        /// Each step may turn the directory, fetches some entries, and takes some of them.
        #[test]
        fn each_name_is_read_once(steps in proptest::collection::vec((0..40usize, 0..5usize, 0..5usize), 0..30)) {
            let (mut names, mut listed): (Vec<u8>, _) = ((0..20).collect(), Listed::default());
            let (mut read, mut offset, mut base) = (Vec::new(), 0, 0);
            for (turn, fetched, taken) in steps.into_iter().chain([(20, 20, 20)]) {
                if turn < names.len() {
                    names.rotate_left(turn);
                    base += 100;
                    listed.outdate();
                }
                let from = listed.resume(offset);
                let all = (base + 1..).zip(&names).map(|(offset, name)| Dirent { ino: 1, offset, kind: 0, name: vec![*name].into() });
                let page: Vec<_> = all.filter(|it| it.offset > from && !listed.skips(&it.name)).take(fetched).collect();
                page.iter().for_each(|entry| listed.note(entry));
                for entry in page.iter().take(taken) {
                    read.push(entry.name[0]);
                    offset = entry.offset;
                }
            }
            read.sort_unstable();
            assert_eq!(read, (0..20).collect::<Vec<_>>());
        }
    }
}
