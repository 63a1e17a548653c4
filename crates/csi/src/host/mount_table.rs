//! What is mounted at the paths that the kubelet names, by the kernel's table alone: a mount may hang or be dead.

use std::collections::HashMap;
use std::path::{Component, Path, PathBuf};

use mortar_sys::mount_table::{self, Mount};

use crate::error::{Error, Result, cannot, if_there, required};
use crate::rules::ids::VolumeId;
use crate::rules::publishing::Occupant;

/// The newest mount at each path. That is the topmost one, unless it [is covered](Self::is_covered).
pub(crate) struct MountTable(HashMap<PathBuf, MountEntry>);

struct MountEntry {
    mount: Mount,
    is_covered: bool,
}

impl MountTable {
    pub(crate) fn read() -> Result<Self> {
        Ok(Self::of(mount_table::read().map_err(cannot("read", Path::new(mount_table::PATH)))?))
    }

    fn of(oldest_first: Vec<Mount>) -> Self {
        let mut mounts = HashMap::<PathBuf, MountEntry>::new();
        for mount in oldest_first {
            let is_covered = mounts.get(&mount.point).is_some_and(|older| older.mount.parent == mount.id);
            mounts.insert(mount.point.clone(), MountEntry { mount, is_covered });
        }
        Self(mounts)
    }

    /// Whether the mount at `path` lies beneath an older one, as in the middle of a replacement.
    pub(crate) fn is_covered(&self, path: &Path) -> bool {
        self.0.get(path).is_some_and(|entry| entry.is_covered)
    }

    /// The source of the mount of Mortar's at `path`.
    pub(crate) fn source(&self, path: &Path) -> Option<&str> {
        self.0.get(path).filter(|entry| entry.mount.kind == "fuse.mortar").map(|entry| entry.mount.source.as_str())
    }

    pub(crate) fn occupant(&self, path: &Path, id: &VolumeId) -> Occupant {
        match self.source(path) {
            Some(source) if id.is_shown_by(source) => Occupant::Volume,
            _ if self.0.contains_key(path) => Occupant::Other,
            _ => Occupant::Nothing,
        }
    }

    /// Whether one process serves the mounts at both paths.
    pub(crate) fn is_same_mount(&self, one: &Path, other: &Path) -> bool {
        self.0.get(one).zip(self.0.get(other)).is_some_and(|(one, other)| one.mount.device == other.mount.device)
    }
}

/// The path in a request's `field`, as the table would have it. Its last name is not looked at: a dead mount may be there.
pub(crate) fn mount_point(field: &'static str, text: &str) -> Result<PathBuf> {
    let path = Path::new(required(field, text)?);
    let is_plain =
        path.is_absolute() && !text.contains('\0') && path.components().all(|name| name != Component::ParentDir);
    let Some((parent, name)) = path.parent().zip(path.file_name()).filter(|_| is_plain) else {
        return Err(Error::Invalid { field, why: "it must be an absolute path below the root, without .." });
    };
    let real = if_there(parent.canonicalize()).map_err(cannot("resolve", parent))?;
    Ok(real.as_deref().unwrap_or(parent).join(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_beneath_an_older_one_is_covered() {
        let table = MountTable::of(mount_table::parse(
            b"7 9 0:1 / /beneath rw - fuse.mortar v rw\n9 1 0:2 / /beneath rw - fuse.mortar v rw\n\
          3 1 0:1 / /above rw - fuse.mortar v rw\n4 3 0:2 / /above rw - fuse.mortar v rw\n",
        ));
        assert_eq!(["/beneath", "/above", "/none"].map(|path| table.is_covered(Path::new(path))), [true, false, false]);
    }

    #[test]
    fn the_topmost_mount_at_a_path_counts() {
        let table = MountTable::of(mount_table::parse(
            br"35 20 0:40 / /my\040stage rw shared:3 master:1 - fuse.mortar a,b:/v/csi/volumes/f rw
36 20 0:40 / /pod ro - fuse.mortar a,b:/v/csi/volumes/f rw
37 20 0:39 / /old rw - fuse.mortar a:/v/csi/volumes/f rw
38 20 0:40 / /covered rw - fuse.mortar a:/v/csi/volumes/f rw
39 38 0:41 / /covered rw - nfs a:/v/csi/volumes/f rw
",
        ));
        let occupant = |path: &str, id| table.occupant(path.as_ref(), &VolumeId::parse(id).unwrap());
        assert_eq!(occupant("/my stage", "v/f"), Occupant::Volume);
        assert_eq!([occupant("/pod", "v/g"), occupant("/covered", "v/f")], [Occupant::Other; 2]);
        assert_eq!(occupant("/my", "v/f"), Occupant::Nothing);
        let shows_stage = |path: &str| table.is_same_mount("/my stage".as_ref(), path.as_ref());
        assert!(shows_stage("/pod") && !shows_stage("/old") && !shows_stage("/none"));
    }

    #[test]
    fn links_are_followed_up_to_the_last_name() {
        let temporary = tempfile::tempdir().unwrap();
        let real = temporary.path().canonicalize().unwrap();
        std::os::unix::fs::symlink(&real, real.join("link")).unwrap();
        assert_eq!(mount_point("path", &format!("{}/link/link/", real.display())).unwrap(), real.join("link"));
        for wrong in ["", "/", "a/b", "/a/../b", "/a\0"] {
            assert!(mount_point("path", wrong).is_err(), "{wrong:?}");
        }
    }
}
