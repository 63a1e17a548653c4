//! The file system below a brick, for `volume status detail`.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use mortar_api::volume::BrickDetail;
use mortar_sys::mount_table;

/// Describes the file system at `path`. `None` when it cannot be asked.
pub(super) fn detail(path: &Path) -> Option<BrickDetail> {
    let statvfs = rustix::fs::statvfs(path).ok()?;
    let mount = mount_table::holding(path)?;
    Some(BrickDetail {
        inode_size: inode_size(Path::new(&mount.source)).unwrap_or(0),
        file_system: mount.kind,
        device: mount.source,
        mount_options: mount.options.join(","),
        bytes_free: statvfs.f_bfree.saturating_mul(statvfs.f_frsize),
        bytes_total: statvfs.f_blocks.saturating_mul(statvfs.f_frsize),
        block_size: statvfs.f_bsize,
        inodes_total: statvfs.f_files,
        inodes_free: statvfs.f_ffree,
    })
}

/// The kernel does not report the inode size, so it is read from the superblock.
fn inode_size(device: &Path) -> Option<u64> {
    let mut start = [0; 2048];
    std::fs::File::open(device).and_then(|device| device.read_exact_at(&mut start, 0)).ok()?;
    inode_size_in(&start)
}

/// From the first 2 KiB of a file system: `s_inode_size` of ext2 to ext4, `sb_inodesize` of XFS.
fn inode_size_in(start: &[u8; 2048]) -> Option<u64> {
    const EXT_MAGIC: [u8; 2] = [0x53, 0xef];
    let pair = |at: usize| [start[at], start[at + 1]];
    if start.starts_with(b"XFSB") {
        return Some(u16::from_be_bytes(pair(104)).into());
    }
    (pair(1024 + 56) == EXT_MAGIC).then(|| u16::from_le_bytes(pair(1024 + 88)).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn superblocks_tell_the_size_of_inodes() {
        let mut ext4 = [0; 2048];
        ext4[1024 + 56..1024 + 58].copy_from_slice(&[0x53, 0xef]);
        ext4[1024 + 88..1024 + 90].copy_from_slice(&256_u16.to_le_bytes());
        let mut xfs = [0; 2048];
        xfs[..4].copy_from_slice(b"XFSB");
        xfs[104..106].copy_from_slice(&512_u16.to_be_bytes());
        assert_eq!([ext4, xfs, [0; 2048]].each_ref().map(inode_size_in), [Some(256), Some(512), None]);
    }

    #[test]
    fn the_running_system_can_be_asked() {
        assert!(detail(Path::new("/")).is_some_and(|detail| detail.bytes_total > 0));
    }
}
