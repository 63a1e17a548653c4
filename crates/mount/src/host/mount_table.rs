//! Finds mounted volumes in the kernel's table of mounts.

use std::path::Path;

use mortar_sys::mount_table::unescape;

/// Whether a volume is mounted on the directory.
pub fn is_own_mount(directory: &Path) -> bool {
    mounted_source(directory).is_some()
}

/// The source of the volume that is mounted on the directory.
pub fn mounted_source(directory: &Path) -> Option<String> {
    let table = std::fs::read_to_string("/proc/self/mounts").ok()?;
    mount_in(&table, directory)
}

/// Whether a file system of this type, as mount tables name it, is a volume.
pub(crate) fn is_own_kind(kind: &str) -> bool {
    matches!(kind, "fuse.glusterfs" | "fuse.mortar")
}

fn mount_in(table: &str, directory: &Path) -> Option<String> {
    table
        .lines()
        .filter_map(|line| {
            let mut fields = line.split(' ');
            let (source, target, kind) = (fields.next()?, fields.next()?, fields.next()?);
            (is_own_kind(kind) && Path::new(&unescaped(target)) == directory).then(|| unescaped(source))
        })
        .next_back()
}

fn unescaped(field: &str) -> String {
    String::from_utf8_lossy(&unescape(field.as_bytes())).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_found_under_its_escaped_name() {
        let table = "gfs1:/v /mnt/my\\040data fuse.glusterfs rw 0 0\n/dev/sda / ext4 rw 0 0\n";
        assert_eq!(mount_in(table, Path::new("/mnt/my data")).as_deref(), Some("gfs1:/v"));
        assert_eq!(mount_in(table, Path::new("/")), None);
    }
}
