//! Marks that an earlier volume has left on bricks, read and renamed while no brick runs ([`mortar_logic::pool::old_marks`]).
//!
//! Every inode with marks is in the brick's index, so only indexed inodes are examined. The new marks are added before
//! a volume is created, and the old ones are removed afterwards: if the creation fails, the bricks are still valid
//! for the old volume.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mortar_types::{Gfid, keys};
use rustix::fs::{
    XattrFlags, getxattr, lgetxattr, listxattr, llistxattr, lremovexattr, lsetxattr, removexattr, setxattr,
};
use serde::{Deserialize, Serialize};

/// The buffer size for an inode's list of xattr names. No inode has a longer list.
const NAMES_BYTES_MAX: usize = 64 << 10;
/// The buffer size for `PARENT-GFID/NAME`.
const PLACE_BYTES_MAX: usize = 512;
const MARK_BYTES: usize = 12;

/// Which half of a renaming is to be done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Half {
    AddNew,
    DropOld,
}

/// An inode, reached through its handle. The handle of a directory is a symbolic link to it.
pub(super) struct Marked {
    handle: PathBuf,
    is_link: bool,
}

impl Marked {
    /// Finds the inode's handle. `None`: the index lists an inode that no longer exists.
    fn find(brick: &Path, gfid: &str) -> Option<Self> {
        gfid.parse::<Gfid>().ok().filter(|parsed| parsed.to_string() == gfid)?;
        Self::at(brick.join(".glusterfs").join(&gfid[..2]).join(&gfid[2..4]).join(gfid))
    }

    pub(super) fn at(handle: PathBuf) -> Option<Self> {
        let stat = std::fs::symlink_metadata(&handle).ok()?;
        // A symbolic link that a client made has two links: its name and its handle.
        Some(Self { handle, is_link: stat.is_symlink() && stat.nlink() == 1 })
    }

    /// A path of the inode from the brick's root, if the brick can tell one.
    pub(super) fn path(&self, brick: &Path) -> Option<PathBuf> {
        if self.is_link {
            return Some(self.handle.canonicalize().ok()?.strip_prefix(brick.canonicalize().ok()?).ok()?.to_owned());
        }
        let (mut names, mut place) = (vec![0; NAMES_BYTES_MAX], [0; PLACE_BYTES_MAX]);
        let length = llistxattr(&self.handle, &mut names).ok()?;
        let is_place = |name: &&[u8]| name.starts_with(keys::XATTR_GFID2PATH_PREFIX.as_bytes());
        let length =
            lgetxattr(&self.handle, names[..length].split(|byte| *byte == 0).find(is_place)?, &mut place).ok()?;
        let place = Path::new(OsStr::from_bytes(&place[..length]));
        let parent = Self::find(brick, place.parent()?.to_str()?).filter(|parent| parent.is_link)?;
        Some(parent.path(brick)?.join(place.file_name()?))
    }

    /// The marks that are not zero, by the id of the accused brick.
    pub(super) fn marks(&self) -> io::Result<BTreeMap<String, [u8; MARK_BYTES]>> {
        let mut names = vec![0; NAMES_BYTES_MAX];
        let list =
            if self.is_link { listxattr(&self.handle, &mut names) } else { llistxattr(&self.handle, &mut names) };
        names.truncate(list?);
        let mut marks = BTreeMap::new();
        for name in names.split(|byte| *byte == 0).filter_map(|name| std::str::from_utf8(name).ok()) {
            let Some(id) = name.strip_prefix(keys::XATTR_AFR_PREFIX).filter(|_| name != keys::XATTR_AFR_DIRTY) else {
                continue;
            };
            let mut mark = [0; MARK_BYTES];
            let got = if self.is_link {
                getxattr(&self.handle, name, &mut mark)
            } else {
                lgetxattr(&self.handle, name, &mut mark)
            };
            if got? == MARK_BYTES && mark != [0; MARK_BYTES] {
                marks.insert(id.to_owned(), mark);
            }
        }
        Ok(marks)
    }

    fn set(&self, id: &str, mark: &[u8]) -> io::Result<()> {
        let name = format!("{}{id}", keys::XATTR_AFR_PREFIX);
        let flags = XattrFlags::empty();
        let set = if self.is_link {
            setxattr(&self.handle, name, mark, flags)
        } else {
            lsetxattr(&self.handle, name, mark, flags)
        };
        Ok(set?)
    }

    fn remove(&self, id: &str) -> io::Result<()> {
        let name = format!("{}{id}", keys::XATTR_AFR_PREFIX);
        Ok(if self.is_link { removexattr(&self.handle, name) } else { lremovexattr(&self.handle, name) }?)
    }
}

/// The inodes that the brick's index names. A directory that is no brick has none.
pub(super) fn indexed(brick: &Path) -> io::Result<impl Iterator<Item = io::Result<Marked>>> {
    let entries = match std::fs::read_dir(brick.join(".glusterfs/indices/xattrop")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        entries => Some(entries?),
    };
    let find = |entry: std::fs::DirEntry| Marked::find(brick, entry.file_name().to_str()?);
    Ok(entries.into_iter().flatten().filter_map(move |entry| entry.map(find).transpose()))
}

/// The ids of bricks that this one's marks accuse.
///
/// # Errors
/// When the brick cannot be read.
pub(crate) fn accused(brick: &Path) -> io::Result<BTreeSet<String>> {
    let mut accused = BTreeSet::new();
    for inode in indexed(brick)? {
        match inode?.marks() {
            Ok(marks) => accused.extend(marks.into_keys()),
            // A running brick has removed the inode or one of its marks meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_no_data(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(accused)
}

fn is_no_data(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::NODATA.raw_os_error())
}

/// Gives marks the names in `renamed`.
///
/// # Errors
/// When the brick cannot be read or written; what was done can be repeated.
pub(crate) fn rename(brick: &Path, renamed: &BTreeMap<String, Vec<String>>, half: Half) -> io::Result<()> {
    let stays = |id: &String| renamed.values().flatten().any(|new| new == id);
    for inode in indexed(brick)? {
        let inode = inode?;
        let marks = inode.marks()?;
        for (id, mark) in marks.iter().filter(|(id, _)| renamed.contains_key(*id)) {
            match half {
                Half::AddNew => {
                    for new in renamed[id].iter().filter(|new| !marks.contains_key(*new)) {
                        inode.set(new, mark)?;
                    }
                }
                Half::DropOld if !stays(id) => inode.remove(id)?,
                Half::DropOld => {}
            }
        }
    }
    std::fs::File::open(brick)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const FILE: &str = "ab120000-0000-4000-8000-000000000001";
    const DIR: &str = "cd340000-0000-4000-8000-000000000002";

    /// A brick with a file and a directory that accuse number 2.
    fn brick(dir: &Path) -> bool {
        let hidden = dir.join(".glusterfs");
        for folder in ["ab/12", "cd/34", "00/00", "indices/xattrop"] {
            std::fs::create_dir_all(hidden.join(folder)).expect("makes it");
        }
        std::fs::write(dir.join("f"), "").expect("writes");
        std::fs::hard_link(dir.join("f"), hidden.join("ab/12").join(FILE)).expect("links");
        std::fs::create_dir(dir.join("d")).expect("makes it");
        symlink("../../../d", hidden.join("cd/34").join(DIR)).expect("links");
        for gfid in [FILE, DIR, "xattrop-base"] {
            std::fs::write(hidden.join("indices/xattrop").join(gfid), "").expect("writes");
        }
        let mark =
            |name| lsetxattr(dir.join(name), "trusted.afr.v-client-2", &[1; MARK_BYTES], XattrFlags::empty()).is_ok();
        mark("f") && mark("d")
    }

    fn marks(dir: &Path) -> Vec<Vec<String>> {
        ["f", "d"]
            .map(|name| Marked { handle: dir.join(name), is_link: false }.marks().expect("reads").into_keys().collect())
            .into()
    }

    #[test]
    fn marks_on_files_and_directories_get_their_new_names_before_the_old_ones_go() {
        let dir = tempfile::tempdir_in("/var/tmp").expect("a directory");
        if !brick(dir.path()) {
            mortar_testkit::needs::skip("no trusted xattrs here");
            return;
        }
        assert_eq!(accused(dir.path()).expect("reads"), BTreeSet::from(["v-client-2".to_owned()]));
        let renamed = BTreeMap::from([("v-client-2".to_owned(), vec!["v-client-0".to_owned()])]);
        rename(dir.path(), &renamed, Half::AddNew).expect("renames");
        assert_eq!(marks(dir.path()), [["v-client-0", "v-client-2"], ["v-client-0", "v-client-2"]]);
        rename(dir.path(), &renamed, Half::DropOld).expect("renames");
        assert_eq!(marks(dir.path()), [["v-client-0"], ["v-client-0"]]);
        assert!(accused(&dir.path().join("none")).expect("an empty answer").is_empty());
    }
}
