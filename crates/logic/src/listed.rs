//! Continues a directory listing whose offsets have lost their meaning: it begins again, and skips the names that its
//! reader has. So a name that exists throughout is listed once, wherever its file moves.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

use mortar_types::fop::Dirent;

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
    /// A collision would hide a name, so the key is random.
    hasher: RandomState,
}

impl Listed {
    /// Where to read for a reader that goes on at `offset`. It gets all later entries again.
    pub fn resume(&mut self, offset: u64) -> u64 {
        let before = if offset == 0 { Some(0) } else { self.entries_up_to(offset) };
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
        }
        self.entries.push((entry.offset, self.hasher.hash_one(&entry.name[..])));
    }

    fn entries_up_to(&self, offset: u64) -> Option<usize> {
        self.entries.iter().rposition(|(behind, _)| *behind == offset).map(|at| at + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
