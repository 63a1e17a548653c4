//! Finds what is mounted below a volume, in any mount namespace.
//!
//! When the kernel drops a name, it takes away all mounts on it and below it (`d_invalidate` in Linux's `fs/dcache.c`).

use std::collections::{HashMap, HashSet};
use std::fs;
use std::sync::Arc;
use std::time::Instant;

use mortar_sys::mount_table::unescape;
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

/// A line of proc_pid_mountinfo(5).
struct Line<'a> {
    id: &'a [u8],
    parent: &'a [u8],
    /// The directory of its file system that is mounted.
    root: &'a [u8],
    place: &'a [u8],
    is_volume: bool,
}

impl<'a> Line<'a> {
    fn parse(line: &'a [u8]) -> Option<Self> {
        let mut fields = line.split(|byte| *byte == b' ');
        let (id, parent, root, place) = (fields.next()?, fields.next()?, fields.nth(1)?, fields.next()?);
        let kind = fields.skip_while(|field| *field != b"-").nth(1)?;
        Some(Self { id, parent, root, place, is_volume: str::from_utf8(kind).is_ok_and(is_own_kind) })
    }
}

fn names_in(table: &[u8]) -> MountPathNames {
    let lines: Vec<Line<'_>> = table.split(|byte| *byte == b'\n').filter_map(Line::parse).collect();
    let volumes: HashMap<_, _> = lines.iter().filter(|line| line.is_volume).map(|line| (line.id, line)).collect();
    let paths = lines.iter().filter_map(|line| {
        let volume = volumes.get(line.parent)?;
        Some([volume.root, line.place.strip_prefix(volume.place)?])
    });
    let names = paths.flatten().flat_map(|path| path.split(|byte| *byte == b'/'));
    names.filter(|name| !name.is_empty()).map(unescape).collect()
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
