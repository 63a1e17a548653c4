//! What a brick's file system can do, and what it keeps in order.

use std::os::fd::BorrowedFd;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use crate::disk_session::disk_name;
use crate::{Loc, Result, change_time, errno};

/// `statfs` magic numbers (`linux/magic.h`).
const EXT4: u64 = 0xEF53;
const XFS: u64 = 0x5846_5342;
const BTRFS: u64 = 0x9123_683E;
const ZFS: u64 = 0x2FC1_2FC1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileSystemKind {
    Ext4,
    Xfs,
    Btrfs,
    Zfs,
    Other,
}

impl FileSystemKind {
    pub fn of(dir: BorrowedFd<'_>) -> Result<Self> {
        Ok(match u64::try_from(rustix::fs::fstatfs(dir).map_err(errno)?.f_type) {
            Ok(EXT4) => Self::Ext4,
            Ok(XFS) => Self::Xfs,
            Ok(BTRFS) => Self::Btrfs,
            Ok(ZFS) => Self::Zfs,
            _ => Self::Other,
        })
    }
}

/// In which order changes of names and xattrs reach the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    /// A change that survives a power cut proves that all earlier ones have, and contents come before their names.
    Kept,
    /// An ext4 without a journal, with `data=writeback`, or whose superblock cannot be read.
    Unproven,
    /// A sync may store its inode ahead of earlier changes of others: btrfs, ZFS, ext4 with `fast_commit`, and any
    /// file system that is not known.
    ByInode,
}

impl Order {
    pub fn of(dir: BorrowedFd<'_>) -> Result<Self> {
        Ok(match FileSystemKind::of(dir)? {
            FileSystemKind::Xfs => Self::Kept,
            FileSystemKind::Ext4 => ext4_order(Loc::Fd(dir).stat()?.st_dev),
            FileSystemKind::Btrfs | FileSystemKind::Zfs | FileSystemKind::Other => Self::ByInode,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileSystem {
    pub order: Order,
    /// See [`change_time::is_exact`].
    pub has_exact_change_times: bool,
    /// Linking an unnamed file, and seeking a hole in a changed one, wait until the whole pool has synced.
    pub waits_for_pool: bool,
    /// A sync may store a new directory without the names that were made elsewhere at the same time. ZFS logs all
    /// changes of names in their order.
    pub reorders_names: bool,
}

impl FileSystem {
    /// The file system of a directory.
    pub fn of(dir: BorrowedFd<'_>) -> Result<Self> {
        let (order, is_zfs) = (Order::of(dir)?, FileSystemKind::of(dir)? == FileSystemKind::Zfs);
        let has_exact_change_times = change_time::is_exact(dir).unwrap_or(false);
        let reorders_names = order == Order::ByInode && !is_zfs;
        Ok(Self { order, has_exact_change_times, waits_for_pool: is_zfs, reorders_names })
    }
}

fn ext4_order(device: u64) -> Order {
    match has_fast_commits(device) {
        Some(true) => Order::ByInode,
        Some(false) if ext4_options(device).is_some_and(|options| is_ordered(&options)) => Order::Kept,
        _ => Order::Unproven,
    }
}

fn ext4_options(device: u64) -> Option<String> {
    std::fs::read_to_string(Path::new("/proc/fs/ext4").join(disk_name(device)?).join("options")).ok()
}

/// Whether the journal is ordered. `options` is the text of `/proc/fs/ext4/DISK/options`, one option per line.
fn is_ordered(options: &str) -> bool {
    let has = |wanted: &str| options.lines().any(|option| option == wanted);
    has("data=ordered") || has("data=journal")
}

/// Whether an ext4 has the feature `fast_commit`. The kernel does not report it, so this reads the superblock; `None`
/// if that fails.
fn has_fast_commits(device: u64) -> Option<bool> {
    let name = disk_name(device)?;
    // In names of sysfs an exclamation mark stands for a slash.
    let file = std::fs::File::open(Path::new("/dev").join(name.to_string_lossy().replace('!', "/"))).ok()?;
    if file.metadata().ok()?.rdev() != device {
        return None;
    }
    let mut superblock = [0; 1024];
    file.read_exact_at(&mut superblock, 1024).ok()?;
    fast_commits_in(&superblock)
}

/// Whether the superblock has `fast_commit`; `None` if it is not ext4's. Layout: Linux
/// `Documentation/filesystems/ext4/super.rst`.
fn fast_commits_in(superblock: &[u8; 1024]) -> Option<bool> {
    const FAST_COMMIT: u32 = 0x400;
    let magic = u16::from_le_bytes([superblock[0x38], superblock[0x39]]);
    let features = u32::from_le_bytes(*superblock[0x5c..].first_chunk()?);
    (u64::from(magic) == EXT4).then_some(features & FAST_COMMIT != 0)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn a_journal_in_order_is_asked_for() {
        assert!(is_ordered("rw\ndelalloc\ndata=ordered\n"));
        assert!(!is_ordered("rw\ndata=writeback\n"));
        assert!(!is_ordered("rw\nbsddf\n"), "no journal");
    }

    #[test]
    fn the_superblock_tells_of_fast_commits() {
        let mut superblock = [0; 1024];
        assert_eq!(fast_commits_in(&superblock), None);
        superblock[0x38..0x3a].copy_from_slice(&[0x53, 0xef]);
        // The default features of mke2fs.
        superblock[0x5c..0x60].copy_from_slice(&0x103c_u32.to_le_bytes());
        assert_eq!(fast_commits_in(&superblock), Some(false));
        superblock[0x5d] |= 4;
        assert_eq!(fast_commits_in(&superblock), Some(true));
    }

    #[test]
    fn other_file_systems_promise_nothing() {
        let file = std::fs::File::open("/proc").expect("Linux has it");
        assert_eq!(FileSystem::of(file.as_fd()).map(|found| found.order), Ok(Order::ByInode));
    }
}
