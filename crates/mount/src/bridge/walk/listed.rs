//! The stretches of large directories that applications have just listed without attributes.
//!
//! `find`, `du` and `rm -r` read up to 100,000 names and then look them up in the order of their inode numbers. A prefetch
//! that keeps only a little ahead of such lookups answers almost none of them, so the whole stretch is fetched.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use mortar_types::Gfid;

/// Directories remembered at most.
const DIRECTORIES_MAX: usize = 64;

/// Entries that follow one another in a listing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::bridge) struct Stretch {
    /// The directory offset at which the entries begin.
    pub(in crate::bridge) from: u64,
    /// The directory offset at which the listing continues.
    pub(in crate::bridge) until: u64,
    pub(in crate::bridge) entries: u64,
}

/// The latest stretch of each directory, and when it last grew.
#[derive(Debug, Default)]
pub(super) struct Stretches(HashMap<Gfid, (Stretch, Instant)>);

impl Stretches {
    /// Adds a page of a listing to the directory's stretch, or begins a new stretch with it.
    pub(super) fn note(&mut self, dir: Gfid, page: Stretch, now: Instant) {
        match self.0.get_mut(&dir) {
            Some((stretch, at)) if stretch.until == page.from => {
                (stretch.until, stretch.entries, *at) = (page.until, stretch.entries + page.entries, now);
            }
            Some(known) => *known = (page, now),
            None => {
                if self.0.len() >= DIRECTORIES_MAX
                    && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, (_, at))| *at)
                {
                    self.0.remove(&oldest);
                }
                self.0.insert(dir, (page, now));
            }
        }
    }

    /// Takes the directory's stretch, unless it is older than `age_max`.
    pub(super) fn take(&mut self, dir: Gfid, now: Instant, age_max: Duration) -> Option<Stretch> {
        let (stretch, at) = self.0.remove(&dir)?;
        (now.saturating_duration_since(at) < age_max).then_some(stretch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: Gfid = Gfid([1; 16]);
    const SECOND: Duration = Duration::from_secs(1);

    const fn page(from: u64) -> Stretch {
        Stretch { from, until: from + 10, entries: 10 }
    }

    #[test]
    fn pages_that_follow_one_another_make_one_stretch_and_a_seek_begins_another() {
        let (mut stretches, now) = (Stretches::default(), Instant::now());
        for from in [70, 10, 20, 30] {
            stretches.note(DIR, page(from), now);
        }
        assert_eq!(stretches.take(DIR, now, SECOND), Some(Stretch { from: 10, until: 40, entries: 30 }));
        assert_eq!(stretches.take(DIR, now, SECOND), None);
        stretches.note(DIR, page(40), now);
        assert_eq!(stretches.take(DIR, now + SECOND, SECOND), None, "it is too old");
    }

    #[test]
    fn the_directory_that_was_listed_longest_ago_makes_room() {
        let (mut stretches, now) = (Stretches::default(), Instant::now());
        stretches.note(DIR, page(0), now);
        for number in 0..DIRECTORIES_MAX as u128 {
            stretches.note(Gfid(number.to_be_bytes()), page(0), now + SECOND);
        }
        assert_eq!(stretches.0.len(), DIRECTORIES_MAX);
        assert!(!stretches.0.contains_key(&DIR));
    }
}
