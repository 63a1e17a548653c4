//! The path of a brick's file by its gfid, and the attributes that clients see for it.
//!
//! Used by the brick, and by a client on the same machine that reads the brick's files directly.

use mortar_types::iatt::S_IFMT;
use mortar_types::iatt::iatt_flags;
use mortar_types::{Gfid, Iatt, Mdata, Timespec};
use rustix::fs::Stat;

const S_IFDIR: u32 = 0o040_000;
/// Bytes of the blocks that `st_blocks` counts.
const BLOCK_BYTES: u64 = 512;

/// `.glusterfs/xx/yy/GFID`, relative to the brick's root. Kept on the stack: every fop makes one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HandlePath([u8; Self::LEN]);

impl HandlePath {
    const LEN: usize = 11 + 3 + 3 + 36;

    pub fn new(gfid: Gfid) -> Self {
        let mut path = [0; Self::LEN];
        let text = gfid_text(gfid);
        path[..11].copy_from_slice(b".glusterfs/");
        path[11..13].copy_from_slice(&text[..2]);
        path[13] = b'/';
        path[14..16].copy_from_slice(&text[2..4]);
        path[16] = b'/';
        path[17..].copy_from_slice(&text);
        Self(path)
    }

    pub const fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// `.glusterfs/xx`.
    pub fn first_level(&self) -> &[u8] {
        &self.0[..13]
    }

    /// `.glusterfs/xx/yy`.
    pub fn second_level(&self) -> &[u8] {
        &self.0[..16]
    }
}

/// The 36 characters of a gfid.
pub fn gfid_text(gfid: Gfid) -> [u8; 36] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut text = [b'-'; 36];
    let mut at = 0;
    for (index, byte) in gfid.0.iter().enumerate() {
        if matches!(index, 4 | 6 | 8 | 10) {
            at += 1;
        }
        text[at] = DIGITS[usize::from(byte >> 4)];
        text[at + 1] = DIGITS[usize::from(byte & 15)];
        at += 2;
    }
    text
}

/// Converts the file system's `stat` to GlusterFS's form (`posix-helpers.c: posix_istat`).
pub fn backend_iatt(gfid: Gfid, stat: &Stat) -> Iatt {
    let size = u64::try_from(stat.st_size).unwrap_or(0);
    let nlink = u32::try_from(stat.st_nlink).unwrap_or(u32::MAX);
    Iatt {
        gfid,
        flags: iatt_flags::POSIX,
        ino: gfid.ino(),
        dev: stat.st_dev,
        rdev: u64::from(rustix::fs::major(stat.st_rdev)) << 32 | u64::from(rustix::fs::minor(stat.st_rdev)),
        size,
        // XFS allocates ahead of appends; clients must not see more than the size needs.
        blocks: u64::try_from(stat.st_blocks).unwrap_or(0).min(size.div_ceil(BLOCK_BYTES)),
        atime: timespec(stat.st_atime, stat.st_atime_nsec),
        mtime: timespec(stat.st_mtime, stat.st_mtime_nsec),
        ctime: timespec(stat.st_ctime, stat.st_ctime_nsec),
        nlink: if stat.st_mode & S_IFMT == S_IFDIR { nlink } else { nlink.saturating_sub(1) },
        uid: stat.st_uid,
        gid: stat.st_gid,
        blksize: u32::try_from(stat.st_blksize).unwrap_or(4096),
        mode: stat.st_mode,
        ..Iatt::default()
    }
}

/// Replaces the file system's times by those from the inode's mdata xattr.
pub const fn apply(iatt: &mut Iatt, times: &Mdata) {
    iatt.atime = times.atime;
    iatt.mtime = times.mtime;
    iatt.ctime = times.ctime;
}

/// A time of the file system.
pub fn timespec(sec: i64, nsec: u64) -> Timespec {
    Timespec::new(sec, u32::try_from(nsec).unwrap_or(0))
}

/// The length of `trusted.glusterfs.mdata`: u8 version (1), then big-endian u64 flags (0), and ctime, mtime, atime, each as u64 seconds and
/// u64 nanoseconds. Source: GlusterFS `posix/posix-metadata.c`, `posix/posix-metadata-disk.h`.
pub const MDATA_BYTES: usize = 1 + 8 + 3 * 16;
const MDATA_VERSION: u8 = 1;

/// The xattr's value.
pub fn encode_mdata(mdata: &Mdata) -> [u8; MDATA_BYTES] {
    let mut bytes = [0; MDATA_BYTES];
    bytes[0] = MDATA_VERSION;
    for (slot, time) in bytes[9..].chunks_exact_mut(16).zip([mdata.ctime, mdata.mtime, mdata.atime]) {
        slot[..8].copy_from_slice(&time.sec.to_be_bytes());
        slot[8..].copy_from_slice(&u64::from(time.nsec).to_be_bytes());
    }
    bytes
}

/// Decodes the xattr's value; `None` for another length or version, or invalid nanoseconds.
pub fn decode_mdata(bytes: &[u8]) -> Option<Mdata> {
    let bytes: &[u8; MDATA_BYTES] = bytes.try_into().ok()?;
    if bytes[0] != MDATA_VERSION {
        return None;
    }
    let time = |at: usize| {
        let sec = i64::from_be_bytes(bytes[at..at + 8].try_into().ok()?);
        let nsec = u64::from_be_bytes(bytes[at + 8..at + 16].try_into().ok()?);
        Some(Timespec::new(sec, u32::try_from(nsec).ok().filter(|nsec| *nsec < 1_000_000_000)?))
    };
    Some(Mdata { ctime: time(9)?, mtime: time(25)?, atime: time(41)? })
}
