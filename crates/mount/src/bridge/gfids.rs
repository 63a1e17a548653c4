//! Identities for new inodes.
//!
//! A brick keeps a handle of every inode at `.glusterfs/XX/YY/GFID`, where XX and YY are the gfid's first two bytes. With
//! random ones nearly every new file needs a folder that is not there yet, or that must be read from disk first, and so does
//! its removal. Gfids made in succession therefore share these bytes, and their handles a folder. The 106 random bits that
//! are left keep them apart.

use std::sync::atomic::{AtomicU32, Ordering};

use mortar_types::Gfid;

/// How many gfids share a folder: many files need few folders, and no folder is so large that it gets slow.
const FOLDER_ENTRIES: u32 = 1024;

/// Generates the gfids of one mount.
#[derive(Debug)]
pub struct Gfids {
    /// High 16 bits: the current folder's two bytes. Low 16 bits: how many gfids were generated for it.
    folder: AtomicU32,
}

impl Default for Gfids {
    fn default() -> Self {
        Self { folder: AtomicU32::new(new_folder()) }
    }
}

fn new_folder() -> u32 {
    let [first, second, ..] = Gfid::random().0;
    u32::from(u16::from_be_bytes([first, second])) << 16
}

impl Gfids {
    /// A new, unique gfid.
    pub fn fresh(&self) -> Gfid {
        let folder = self.folder.fetch_add(1, Ordering::Relaxed);
        if folder & 0xffff >= FOLDER_ENTRIES {
            self.folder.store(new_folder(), Ordering::Relaxed);
        }
        let mut gfid = Gfid::random();
        gfid.0[..2].copy_from_slice(&folder.to_be_bytes()[..2]);
        gfid
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{HashMap, HashSet};

    use super::*;

    #[test]
    fn gfids_differ_and_share_folders_of_bounded_size() {
        let gfids = Gfids::default();
        let made: HashSet<Gfid> = (0..10 * FOLDER_ENTRIES).map(|_| gfids.fresh()).collect();
        assert_eq!(made.len(), 10 * FOLDER_ENTRIES as usize);
        let mut folders: HashMap<[u8; 2], u32> = HashMap::new();
        for gfid in &made {
            *folders.entry([gfid.0[0], gfid.0[1]]).or_default() += 1;
        }
        // Two folders may be the same one by chance.
        assert!((5..=11).contains(&folders.len()), "{folders:?}");
    }

    #[test]
    fn they_are_uuids_of_version_4() {
        let gfid = Gfids::default().fresh();
        assert_eq!((gfid.0[6] >> 4, gfid.0[8] >> 6), (4, 2));
    }
}
