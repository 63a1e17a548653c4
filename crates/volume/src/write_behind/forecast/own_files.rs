//! The inodes that this client has made, with their attributes after all changes that it has answered.

use std::collections::HashMap;

use mortar_types::{Gfid, Iatt, PROMISED_FOR};
use tokio::time::Instant;

/// The most entries in each of the two tables. A full table is cleared, and the bricks are asked again.
const KNOWN_MAX: usize = 65_536;

#[derive(Default)]
pub(super) struct Made {
    /// The attributes of each file, and when its last change was sent or answered.
    files: HashMap<Gfid, (Iatt, Instant)>,
    /// A separate table, so that many new files do not evict the directory that they are in. Only the bricks know a
    /// directory's size, so its changes do not renew its entry.
    directories: HashMap<Gfid, (Iatt, Instant)>,
}

impl Made {
    pub(super) fn insert(&mut self, stat: Iatt, now: Instant) {
        let same = if stat.is_dir() { &mut self.directories } else { &mut self.files };
        if same.len() >= KNOWN_MAX {
            same.clear();
        }
        same.insert(stat.gfid, (stat, now));
    }

    pub(super) fn contains(&self, gfid: Gfid) -> bool {
        self.files.contains_key(&gfid) || self.directories.contains_key(&gfid)
    }

    pub(super) fn file(&self, gfid: Gfid) -> Option<Iatt> {
        self.files.get(&gfid).map(|(stat, _)| *stat)
    }

    /// The inode's attributes, but only while the bricks still promise to recall them.
    pub(super) fn promised(&self, gfid: Gfid, now: Instant) -> Option<Iatt> {
        let (stat, changed) = self.files.get(&gfid).or_else(|| self.directories.get(&gfid))?;
        (now.saturating_duration_since(*changed) < PROMISED_FOR).then_some(*stat)
    }

    /// Renews the promise for the file, because a change of it is about to be sent.
    pub(super) fn renew(&mut self, gfid: Gfid, now: Instant) {
        if let Some((_, changed)) = self.files.get_mut(&gfid) {
            *changed = now;
        }
    }

    pub(super) fn get(&self, gfid: Gfid) -> Option<&Iatt> {
        self.files.get(&gfid).or_else(|| self.directories.get(&gfid)).map(|(stat, _)| stat)
    }

    pub(super) fn get_mut(&mut self, gfid: Gfid) -> Option<&mut Iatt> {
        self.files.get_mut(&gfid).or_else(|| self.directories.get_mut(&gfid)).map(|(stat, _)| stat)
    }

    pub(super) fn remove(&mut self, gfid: Gfid) {
        if self.files.remove(&gfid).is_none() {
            self.directories.remove(&gfid);
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_files_do_not_displace_their_directory() {
        let stat = |number: usize, mode| Iatt { gfid: Gfid((number as u128).to_be_bytes()), mode, ..Iatt::default() };
        let (mut made, directory) = (Made::default(), stat(0, 0o040_755));
        made.insert(directory, Instant::now());
        (1..=KNOWN_MAX + 1).for_each(|number| made.insert(stat(number, 0o100_644), Instant::now()));
        assert!(made.contains(directory.gfid) && made.contains(stat(KNOWN_MAX + 1, 0).gfid));
        assert!(!made.contains(stat(1, 0).gfid) && made.files.len() == 1);
        made.remove(directory.gfid);
        assert!(!made.contains(directory.gfid));
    }
}
