//! How far the listing of an open directory has come, and which names it has given.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use mortar_types::SubvolId;
use mortar_types::fop::Dirent;

use crate::state::memory::Dir;

/// The most names remembered per open directory, 40 bytes each. Beyond that, a file that moves may be listed twice.
const SEEN_MAX: usize = 500_000;

/// The most directory names that are remembered until their hashed subvolumes have been listed.
const AWAITED_MAX: usize = 65_536;

/// Where an open directory's listing stands.
#[derive(Default)]
pub(crate) struct Listing {
    /// The layout and the subvolumes when the listing began: a directory's name must not change its place half-way,
    /// and the offsets of the listing refer to these subvolumes.
    pub(crate) dir: Option<Arc<Dir>>,
    /// The leg (one pass over one subvolume) that listed each name, and its inode number, by the name's hash.
    seen: HashMap<u64, (usize, u64)>,
    /// Names that two legs have given for different inodes.
    pub(crate) shared: Vec<Bytes>,
    /// The keys of `seen` in the order of the listing, each after its offset.
    order: Vec<(u64, u64)>,
    /// Directories that were seen on another subvolume, and not yet on their hashed one.
    awaited: HashMap<u64, Bytes>,
    /// Files outside their hashed subvolume, until their link files are seen. `None`: the link file has been seen.
    unlinked: HashMap<u64, Option<Bytes>>,
    /// The listing began with the first name, and has had room for all that it had to remember.
    pub(crate) is_whole: bool,
    /// The last offset of the leg that has just ended, and the number of the next leg.
    pub(crate) ended: Option<(u64, usize)>,
    /// There is a second round for all subvolumes: files may be moving.
    pub(crate) again: bool,
    /// Subvolumes that did not answer, so that some of their names are not listed yet.
    pub(crate) unlisted: BTreeSet<SubvolId>,
    /// The listing began while there was only one subvolume. It uses that subvolume's offsets until it restarts.
    pub(crate) is_raw: bool,
}

impl Listing {
    pub(crate) fn of_only_subvolume() -> Self {
        Self { is_raw: true, ..Self::default() }
    }

    pub(crate) fn restart(&mut self) {
        *self = Self { is_whole: true, ..Self::default() };
    }

    /// Notes a file outside its hashed subvolume, or a link file there.
    pub(crate) fn note_misplaced(&mut self, name: &Bytes, is_link: bool) {
        if self.unlinked.len() >= SEEN_MAX {
            self.is_whole = false;
        } else if is_link {
            self.unlinked.insert(hash_of(name), None);
        } else {
            self.unlinked.entry(hash_of(name)).or_insert_with(|| Some(Bytes::copy_from_slice(name)));
        }
    }

    /// The files for which no link file was seen, in a fixed order.
    pub(crate) fn take_unlinked(&mut self) -> BTreeSet<Bytes> {
        std::mem::take(&mut self.unlinked).into_values().flatten().filter(|_| self.is_whole).collect()
    }

    /// Notes a directory that was seen outside its hashed subvolume, which is expected to list it.
    pub(crate) fn awaits(&mut self, name: &Bytes) {
        let hash = hash_of(name);
        if !self.seen.contains_key(&hash) && self.awaited.len() < AWAITED_MAX {
            self.awaited.insert(hash, name.clone());
        }
    }

    /// Directories that were not listed although some subvolume has them.
    pub(crate) fn take_missing(&mut self) -> Vec<Bytes> {
        let awaited = std::mem::take(&mut self.awaited);
        self.is_whole &= awaited.len() < AWAITED_MAX && self.seen.len() < SEEN_MAX;
        if self.seen.len() >= SEEN_MAX {
            return Vec::new();
        }
        awaited.into_iter().filter(|(hash, _)| !self.seen.contains_key(hash)).map(|(_, name)| name).collect()
    }

    /// Forgets the names behind `offset`. A caller that goes back there has dropped them, and they may have moved since.
    pub(crate) fn rewind(&mut self, offset: u64) {
        let Some(at) = self.order.iter().rposition(|(behind, _)| *behind == offset) else { return };
        for (_, hash) in self.order.drain(at + 1..) {
            self.seen.remove(&hash);
        }
    }

    /// Whether no other leg has given the name.
    pub(crate) fn is_new(&mut self, leg: usize, entry: &Dirent) -> bool {
        let hash = hash_of(&entry.name);
        match self.seen.get(&hash) {
            Some((first, ino)) => {
                if *first != leg && *ino != entry.ino && self.shared.len() < AWAITED_MAX {
                    self.shared.push(entry.name.clone());
                }
                *first == leg
            }
            None => {
                if self.seen.len() < SEEN_MAX {
                    self.seen.insert(hash, (leg, entry.ino));
                    self.order.push((entry.offset, hash));
                }
                true
            }
        }
    }
}

fn hash_of(name: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish()
}
