//! Detects whether a file system may have lost unsynced changes through a reboot or a remount. A restart of the brick's
//! process alone loses nothing, so it keeps the session and the brick is not accused.

use std::ffi::OsString;
use std::os::fd::AsRawFd as _;
use std::os::linux::fs::MetadataExt as _;
use std::path::Path;

/// File systems that have a directory for each mounted disk in sysfs.
const KINDS: [&str; 3] = ["ext4", "xfs", "f2fs"];

/// An id of the current mount of `path`'s file system: the kernel's boot id, and a number that changes with each
/// mount. Where sysfs and `/proc` show none, a remount without a reboot is not noticed. `None` if the boot id cannot be
/// read.
pub fn of(path: &Path) -> Option<String> {
    let mount = mounted(path).or_else(|| pool_opened(path)).map_or_else(|| "-".to_owned(), |number| number.to_string());
    Some(format!("{}/{mount}", boot()?))
}

/// The kernel's boot id, which all containers of a machine share.
pub(crate) fn boot() -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(boot.trim().to_owned())
}

/// The number for a file system over several disks, whose files name none of them.
fn pool_opened(path: &Path) -> Option<u64> {
    let open = std::fs::File::open(path).ok()?;
    let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", open.as_raw_fd())).ok()?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse::<u64>().ok()?;
    let mount = crate::mount_table::read().ok()?.into_iter().find(|mount| mount.id == id)?;
    match (mount.kind.as_str(), mount.source.as_str()) {
        ("btrfs", device) => {
            let disk = disk_name(std::fs::metadata(device).ok()?.st_rdev())?;
            let mut all = std::fs::read_dir("/sys/fs/btrfs").ok()?.flatten();
            Some(all.find(|one| one.path().join("devices").join(&disk).exists())?.metadata().ok()?.st_ino())
        }
        ("zfs", dataset) => {
            // The sixth field is when these counters were made: at the pool's import.
            let counters = format!("/proc/spl/kstat/zfs/{}/iostats", dataset.split('/').next()?);
            std::fs::read_to_string(counters).ok()?.split(' ').nth(5)?.parse().ok()
        }
        _ => None,
    }
}

/// The inode number of the disk's directory in sysfs.
fn mounted(path: &Path) -> Option<u64> {
    let disk = disk_name(std::fs::metadata(path).ok()?.st_dev())?;
    KINDS.iter().find_map(|kind| {
        let directory = Path::new("/sys/fs").join(kind).join(&disk);
        std::fs::metadata(directory).ok().map(|directory| directory.st_ino())
    })
}

/// The kernel's name of a block device (`sda1`, `dm-0`), by which sysfs and `/proc/fs` know its file system.
pub(crate) fn disk_name(device: u64) -> Option<OsString> {
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let link = std::fs::read_link(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    link.file_name().map(ToOwned::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_lasts_and_another_file_system_has_another() {
        let root = of(Path::new("/"));
        assert!(root.is_some());
        assert_eq!(root, of(Path::new("/")));
        assert_ne!(root, of(Path::new("/proc")));
    }
}
