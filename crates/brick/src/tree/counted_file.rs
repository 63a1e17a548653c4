//! A file's size and names, as quota has counted them.
//!
//! A write and a rename of one file may end in any order. Each is recorded from this state and not from what it saw on
//! the disk, so the sums come out the same. It is read from the disk before the first change, when none is under way.

use std::os::fd::AsFd;

use mortar_logic::quota::{Entry, NameKey, Owner, Tally};
use mortar_logic::shard::Totals;
use mortar_sys::{Loc, at, xattr};
use mortar_types::Gfid;
use mortar_types::keys::{XATTR_DHT_LINKTO, XATTR_SHARD_FILE_SIZE};
use rustix::fs::Stat;

use crate::tree::Tree;
use crate::tree::gfid2path;
use crate::tree::resolve::{has_link_mode, is_regular, link_count};

/// A name: its directory, and its hash.
pub(crate) type NamePlace = (Gfid, NameKey);

#[derive(Debug)]
pub(crate) struct CountedFile {
    /// The period of quota in which it was read.
    pub(crate) period: u64,
    /// The inode's number on the brick's file system; `None` before the file is made.
    pub(crate) number: Option<u64>,
    /// What each name counts.
    pub(crate) worth: Tally,
    /// No xattr has a say in `worth`.
    pub(crate) is_plain: bool,
    pub(crate) owner: Owner,
    pub(crate) names: Vec<NamePlace>,
    /// How many further names it has. Notes give way on a full inode, and old bricks have none.
    pub(crate) unknown_names: u64,
    /// How many changes under way may give it a name.
    pub(crate) coming: u32,
}

impl CountedFile {
    pub(crate) const fn absent(period: u64) -> Self {
        Self {
            period,
            number: None,
            worth: Tally::NOTHING,
            is_plain: false,
            owner: Owner { uid: 0, gid: 0 },
            names: Vec::new(),
            unknown_names: 0,
            coming: 0,
        }
    }

    pub(crate) const fn entry(&self) -> Entry {
        Entry::File(self.worth, self.owner)
    }

    /// Reads the file at `loc`. `found_at`: one of its names, if the caller knows one.
    pub(crate) fn read(tree: &Tree, period: u64, (loc, stat): (Loc<'_>, &Stat), found_at: Option<NamePlace>) -> Self {
        // One link is the handle.
        let count = link_count(stat).saturating_sub(1);
        let mut names: Vec<NamePlace> = found_at.into_iter().collect();
        if (names.len() as u64) < count {
            let noted = gfid2path::list(loc).unwrap_or_default().into_iter().filter(|(parent, name)| {
                let found = tree.open_dir(*parent).and_then(|dir| at::stat(dir.as_fd(), name.as_bytes()));
                found.is_ok_and(|found| found.st_ino == stat.st_ino)
            });
            let noted = noted.map(|(parent, name)| (parent, NameKey::of(name.as_bytes())));
            names.extend(noted.filter(|place| Some(*place) != found_at));
        }
        let unknown_names = count.saturating_sub(names.len() as u64);
        let mut file = Self { number: Some(stat.st_ino), names, unknown_names, ..Self::absent(period) };
        file.update(loc, stat);
        file
    }

    /// Takes the size and the owner from `stat`. Reads no xattr of a plain file.
    pub(crate) fn update(&mut self, loc: Loc<'_>, stat: &Stat) {
        let special = if self.is_plain && !has_link_mode(stat) { None } else { worth_by_xattrs(loc, stat) };
        (self.worth, self.is_plain) = (special.unwrap_or_else(|| plain_worth(stat)), special.is_none());
        self.owner = owner(stat);
    }
}

/// What one name of an inode other than a directory counts.
pub(crate) fn worth(loc: Loc<'_>, stat: &Stat) -> Tally {
    worth_by_xattrs(loc, stat).unwrap_or_else(|| plain_worth(stat))
}

/// A link file stands for a file that counts elsewhere, and the base of a sharded file for all its pieces.
fn worth_by_xattrs(loc: Loc<'_>, stat: &Stat) -> Option<Tally> {
    let has_target = || xattr::get(loc, XATTR_DHT_LINKTO.as_bytes()).is_ok_and(|target| target.is_some());
    if has_link_mode(stat) && has_target() {
        return Some(Tally::NOTHING);
    }
    let of_pieces = || Totals::decode(&xattr::get_array::<32>(loc, XATTR_SHARD_FILE_SIZE.as_bytes()).ok()??);
    is_regular(stat).then(of_pieces)?.map(|totals| Tally::file(totals.bytes()))
}

const fn plain_worth(stat: &Stat) -> Tally {
    Tally::file(if is_regular(stat) { stat.st_size.unsigned_abs() } else { 0 })
}

pub(crate) const fn owner(stat: &Stat) -> Owner {
    Owner { uid: stat.st_uid, gid: stat.st_gid }
}
