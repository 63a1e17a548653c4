//! Finds mounted volumes in the kernel's table of mounts.

use std::path::Path;

use mortar_sys::mount_table::{self, Mount};

/// Whether a volume is mounted on the directory.
pub fn is_own_mount(directory: &Path) -> bool {
    mounted_source(directory).is_some()
}

/// The source of the volume that is mounted on the directory.
pub fn mounted_source(directory: &Path) -> Option<String> {
    mount_in(mount_table::read().ok()?, directory)
}

/// Whether a file system of this type, as mount tables name it, is a volume.
pub(crate) fn is_own_kind(kind: &str) -> bool {
    matches!(kind, "fuse.glusterfs" | "fuse.mortar")
}

fn mount_in(mounts: Vec<Mount>, directory: &Path) -> Option<String> {
    mounts.into_iter().rfind(|mount| is_own_kind(&mount.kind) && mount.point == directory).map(|mount| mount.source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_found_beside_a_mount_whose_name_is_no_utf8() {
        let table = b"1 0 8:1 / / rw - ext4 /dev/sda rw\n2 1 8:2 / /m\xfcller rw - vfat /dev/sdb rw\n\
            3 1 0:9 / /mnt/my\\040data rw - fuse.glusterfs gfs1:/v rw\n";
        let source = |path| mount_in(mount_table::parse(table), Path::new(path));
        assert_eq!(["/mnt/my data", "/"].map(source), [Some("gfs1:/v".to_owned()), None]);
    }
}
