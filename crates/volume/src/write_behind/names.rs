//! The directory entries that this client knows, including names that do not exist.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use mortar_types::{Gfid, PROMISED_FOR};
use tokio::time::Instant;

/// The most names that are remembered, about 30 MB. Beyond that, all are forgotten. Directories that this client made
/// keep hashes of their names, so that other names are still known not to exist.
const NAMES_MAX: usize = 262_144;
/// The most hashes that are remembered, about 30 MB. Beyond that, the whole table is cleared.
const HASHES_MAX: usize = 2_097_152;
const DIRECTORIES_MAX: usize = 65_536;

/// Where a name leads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NameTarget {
    Nowhere,
    ToDirectory(Gfid),
    To(Gfid),
    /// To a file whose times lie ahead of this host's clock. Changes of the name wait for the bricks.
    ToFileAhead(Gfid),
}

#[derive(Default)]
pub(super) struct Names {
    directories: HashMap<Gfid, DirectoryNames>,
    /// The number of names in all directories.
    len: usize,
    hashes: usize,
    hasher: RandomState,
}

#[derive(Default)]
struct DirectoryNames {
    /// Where each name leads, and when that was learned.
    names: HashMap<Bytes, (NameTarget, Instant)>,
    /// When this client made the directory, if it did. The directory then has no names except those in `names` and
    /// those whose hashes are in `forgotten`.
    whole_since: Option<Instant>,
    forgotten: HashSet<u64>,
    /// When a name was last learned. Each time a request goes to the bricks, which renews their promise.
    learned: Option<Instant>,
}

impl Names {
    /// Where a name leads; `None` if that is not known. `alone_since` is when this client became the sole client of the
    /// directory. A name learned before then counts only if the bricks' promise for it still held at that time.
    pub(super) fn leads(&self, parent: Gfid, name: &Bytes, alone_since: Instant) -> Option<NameTarget> {
        let directory = self.directories.get(&parent)?;
        match directory.names.get(name) {
            Some((leads, learned)) => {
                (alone_since.saturating_duration_since(*learned) < PROMISED_FOR).then_some(*leads)
            }
            None => {
                let is_whole = directory.whole_since.is_some_and(|since| alone_since <= since);
                let may_be_there = || directory.forgotten.contains(&self.hasher.hash_one(name));
                (is_whole && !may_be_there()).then_some(NameTarget::Nowhere)
            }
        }
    }

    /// Records a new, empty directory that this client has made.
    pub(super) fn begin(&mut self, directory: Gfid, now: Instant) {
        if self.directories.len() >= DIRECTORIES_MAX {
            *self = Self::default();
        }
        let directory = self.directories.entry(directory).or_default();
        (directory.whole_since, directory.learned) = (Some(now), Some(now));
    }

    /// Whether the bricks still promise to recall the names of the directory.
    pub(super) fn is_promised(&self, directory: Gfid, now: Instant) -> bool {
        let learned = self.directories.get(&directory).and_then(|directory| directory.learned);
        learned.is_some_and(|learned| now.saturating_duration_since(learned) < PROMISED_FOR)
    }

    /// Whether this client made the directory and knows that it is empty.
    pub(super) fn is_empty(&self, directory: Gfid, alone_since: Instant) -> bool {
        self.directories.get(&directory).is_some_and(|directory| {
            directory.whole_since.is_some_and(|since| alone_since <= since)
                && directory.forgotten.is_empty()
                && directory.names.values().all(|(leads, _)| *leads == NameTarget::Nowhere)
        })
    }

    pub(super) fn learn(&mut self, parent: Gfid, name: &Bytes, leads: NameTarget, now: Instant) {
        if self.len >= NAMES_MAX {
            self.make_room();
        }
        let DirectoryNames { names, learned, .. } = self.directories.entry(parent).or_default();
        *learned = Some(now);
        if let Some(known) = names.get_mut(name) {
            *known = (leads, now);
            return;
        }
        // Copy the name: a slice would keep its whole message in memory.
        names.insert(Bytes::copy_from_slice(name), (leads, now));
        self.len += 1;
    }

    fn make_room(&mut self) {
        self.directories.retain(|_, directory| directory.whole_since.is_some());
        for directory in self.directories.values_mut() {
            let names = std::mem::take(&mut directory.names).into_iter();
            let there = names.filter(|(_, (leads, _))| *leads != NameTarget::Nowhere);
            directory.forgotten.extend(there.map(|(name, _)| self.hasher.hash_one(&name)));
        }
        self.len = 0;
        self.hashes = self.directories.values().map(|directory| directory.forgotten.len()).sum();
        self.limit_hashes();
    }

    fn limit_hashes(&mut self) {
        if self.hashes > HASHES_MAX {
            *self = Self::default();
        }
    }

    /// Forgets a name. Returns where it led, if that was known.
    pub(super) fn forget(&mut self, parent: Gfid, name: &Bytes) -> Option<NameTarget> {
        let directory = self.directories.get_mut(&parent)?;
        let known = directory.names.remove(name).map(|(leads, _)| leads);
        self.len -= usize::from(known.is_some());
        if directory.whole_since.is_some() && directory.forgotten.insert(self.hasher.hash_one(name)) {
            self.hashes += 1;
            self.limit_hashes();
        }
        known
    }

    pub(super) fn forget_directory(&mut self, directory: Gfid) {
        if let Some(directory) = self.directories.remove(&directory) {
            self.len -= directory.names.len();
            self.hashes -= directory.forgotten.len();
        }
    }

    /// The files that are known to have a name in the directory.
    pub(super) fn files(&self, directory: Gfid) -> impl Iterator<Item = Gfid> {
        let names = self.directories.get(&directory).into_iter().flat_map(|directory| directory.names.values());
        names.filter_map(|(leads, _)| if let NameTarget::To(gfid) = leads { Some(*gfid) } else { None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: Gfid = Gfid([7; 16]);
    const FILE: NameTarget = NameTarget::To(Gfid([8; 16]));

    fn name(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn what_was_heard_long_before_the_directory_was_ours_is_not_believed() {
        let (mut names, start) = (Names::default(), Instant::now());
        names.learn(HERE, &name("a"), FILE, start);
        assert_eq!(names.leads(HERE, &name("a"), start + PROMISED_FOR / 2), Some(FILE));
        assert_eq!(names.leads(HERE, &name("a"), start + PROMISED_FOR), None);
        assert_eq!(names.leads(HERE, &name("b"), start), None);
    }

    #[test]
    fn a_directory_that_was_made_here_has_no_unknown_names_but_forgotten_ones() {
        let (mut names, start) = (Names::default(), Instant::now());
        names.begin(HERE, start);
        names.learn(HERE, &name("a"), FILE, start);
        assert_eq!(names.leads(HERE, &name("b"), start), Some(NameTarget::Nowhere));
        assert_eq!(names.leads(HERE, &name("b"), start + PROMISED_FOR / 2), None, "others may have been there");
        assert!(!names.is_empty(HERE, start));
        names.learn(HERE, &name("a"), NameTarget::Nowhere, start);
        assert!(names.is_empty(HERE, start) && !names.is_empty(HERE, start + PROMISED_FOR));
        assert_eq!((names.forget(HERE, &name("a")), names.len), (Some(NameTarget::Nowhere), 0));
        assert_eq!(names.leads(HERE, &name("a"), start), None);
        assert_eq!(names.leads(HERE, &name("b"), start), Some(NameTarget::Nowhere));
        assert!(!names.is_empty(HERE, start));
    }

    #[test]
    fn with_too_many_forgotten_names_no_directory_is_known_to_be_whole() {
        let (mut names, now) = (Names::default(), Instant::now());
        names.begin(HERE, now);
        names.hashes = HASHES_MAX;
        names.forget(HERE, &name("a"));
        assert_eq!((names.hashes, names.leads(HERE, &name("b"), now)), (0, None));
    }

    #[test]
    fn a_directory_stays_whole_when_it_has_more_names_than_are_remembered() {
        let (mut names, now) = (Names::default(), Instant::now());
        let numbered = |number: usize| Bytes::from(number.to_string());
        names.begin(HERE, now);
        (0..=NAMES_MAX).for_each(|number| names.learn(HERE, &numbered(number), FILE, now));
        assert_eq!((names.len, names.hashes), (1, NAMES_MAX));
        assert_eq!(names.leads(HERE, &numbered(0), now), None);
        assert_eq!(names.leads(HERE, &numbered(NAMES_MAX), now), Some(FILE));
        assert_eq!(names.leads(HERE, &name("new"), now), Some(NameTarget::Nowhere));
        names.forget_directory(HERE);
        assert_eq!((names.len, names.hashes), (0, 0));
        assert_eq!(names.leads(HERE, &name("new"), now), None);
    }
}
