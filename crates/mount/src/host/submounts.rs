//! Finds what is mounted below a volume, in any mount namespace.
//!
//! When the kernel drops a name, it takes away all mounts on it and below it (`d_invalidate` in Linux's `fs/dcache.c`).

use std::collections::{HashMap, HashSet};
use std::fs;
use std::sync::Arc;
use std::time::Instant;

use mortar_sys::mount_table;
use parking_lot::Mutex;

use crate::host::mount_table::is_own_kind;

/// The mount tables are cached for this many times as long as reading them took. Reading is slow on a host with
/// hundreds of containers.
const REST_FACTOR: u32 = 20;

pub(crate) type MountPathNames = HashSet<Vec<u8>>;

#[derive(Debug, Default)]
pub(crate) struct Submounts {
    /// The names that were last read, and when they expire.
    read: Mutex<Option<(Arc<MountPathNames>, Instant)>>,
}

impl Submounts {
    /// The names in volumes that lead to a mount point. Reads files, so not for the thread that answers the kernel.
    pub(crate) fn names(&self) -> Arc<MountPathNames> {
        let (mut read, began) = (self.read.lock(), Instant::now());
        if let Some((names, _)) = read.as_ref().filter(|(_, until)| began < *until) {
            return Arc::clone(names);
        }
        let names = Arc::new(read_all());
        *read = Some((Arc::clone(&names), began + began.elapsed() * REST_FACTOR));
        names
    }
}

fn read_all() -> MountPathNames {
    let (mut namespaces, mut names) = (HashSet::new(), MountPathNames::new());
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Ok(namespace) = fs::read_link(process.path().join("ns/mnt")) else { continue };
        if namespaces.insert(namespace)
            && let Ok(table) = fs::read(process.path().join("mountinfo"))
        {
            names.extend(names_in(&table));
        }
    }
    names
}

fn names_in(table: &[u8]) -> MountPathNames {
    let mounts = mount_table::parse(table);
    let volumes: HashMap<_, _> =
        mounts.iter().filter(|mount| is_own_kind(&mount.kind)).map(|mount| (mount.id, mount)).collect();
    let paths = mounts.iter().filter_map(|mount| {
        let volume = volumes.get(&mount.parent)?;
        Some([volume.root.as_path(), mount.point.strip_prefix(&volume.point).ok()?])
    });
    paths.flatten().flatten().filter(|name| *name != "/").map(|name| name.as_encoded_bytes().to_vec()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_names_from_a_volumes_root_to_a_mount_point_count_and_no_others() {
        let table = br"20 1 8:0 / / rw - ext4 /dev/root rw
21 20 0:5 / /proc rw - proc proc rw
35 20 0:40 /site /mnt/v rw shared:3 - fuse.glusterfs gfs1:/v rw
36 35 8:0 /etc/x /mnt/v/etc/my\040notes.conf rw,noatime master:1 - ext4 /dev/root rw
37 20 0:41 /other /mnt/w rw - fuse.mortar gfs1:/w rw
";
        let expected = ["site", "etc", "my notes.conf"].map(|name| name.as_bytes().to_vec());
        assert_eq!(names_in(table), MountPathNames::from(expected));
    }
}
