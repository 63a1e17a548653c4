//! Inode attributes as bricks report them.

use crate::Gfid;

/// The bits of a mode that give the [`FileType`].
pub const S_IFMT: u32 = 0o170_000;

/// Seconds and nanoseconds since the epoch; `nsec` is below 1 000 000 000 in anything Mortar makes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Debug, serde::Serialize, serde::Deserialize)]
pub struct Timespec {
    pub sec: i64,
    pub nsec: u32,
}

impl Timespec {
    pub const fn new(sec: i64, nsec: u32) -> Self {
        Self { sec, nsec }
    }

    /// The nanosecond after.
    #[must_use]
    pub const fn next(self) -> Self {
        if self.nsec < 999_999_999 {
            Self::new(self.sec, self.nsec + 1)
        } else {
            Self::new(self.sec.saturating_add(1), 0)
        }
    }
}

#[allow(clippy::disallowed_types, reason = "converts a time that the caller has read, and reads no clock")]
impl From<std::time::SystemTime> for Timespec {
    /// A time before 1970 counts as 1970. Linux does not let its clock be set to one.
    fn from(time: std::time::SystemTime) -> Self {
        let since = time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Self::new(i64::try_from(since.as_secs()).unwrap_or(i64::MAX), since.subsec_nanos())
    }
}

/// What kind of object an inode is (`S_IFMT` of the mode).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum FileType {
    Regular,
    Directory,
    Symlink,
    BlockDevice,
    CharDevice,
    Fifo,
    Socket,
}

impl FileType {
    /// `None` when the type bits name no known type (0 in a zeroed iatt).
    pub const fn from_mode(mode: u32) -> Option<Self> {
        match mode & S_IFMT {
            0o100_000 => Some(Self::Regular),
            0o040_000 => Some(Self::Directory),
            0o120_000 => Some(Self::Symlink),
            0o060_000 => Some(Self::BlockDevice),
            0o020_000 => Some(Self::CharDevice),
            0o010_000 => Some(Self::Fifo),
            0o140_000 => Some(Self::Socket),
            _ => None,
        }
    }

    /// The `S_IF*` bits.
    pub const fn mode_bits(self) -> u32 {
        match self {
            Self::Regular => 0o100_000,
            Self::Directory => 0o040_000,
            Self::Symlink => 0o120_000,
            Self::BlockDevice => 0o060_000,
            Self::CharDevice => 0o020_000,
            Self::Fifo => 0o010_000,
            Self::Socket => 0o140_000,
        }
    }

    /// `DT_*` as in readdir(3).
    pub const fn dirent_type(self) -> u32 {
        self.mode_bits() >> 12
    }

    pub const fn from_dirent_type(dirent_type: u32) -> Option<Self> {
        if dirent_type > 0o17 {
            return None;
        }
        Self::from_mode(dirent_type << 12)
    }
}

/// Which fields of an [`Iatt`] are filled (GlusterFS `IATT_*`, `libglusterfs/src/glusterfs/iatt.h`).
pub mod iatt_flags {
    /// What a brick's posix answer carries: everything but the birth time.
    pub const POSIX: u64 = 0x17ff;
}

/// GlusterFS's `struct iatt`; every v4 fop speaks it (`gfx_iattx`). All zero means "no data".
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Iatt {
    pub gfid: Gfid,
    /// Validity bits, see [`iatt_flags`].
    pub flags: u64,
    /// Derived from the gfid by [`Gfid::ino`].
    pub ino: u64,
    /// The brick's `st_dev`; clients replace it.
    pub dev: u64,
    /// `major << 32 | minor` of a device node (GlusterFS `ia_makedev`).
    pub rdev: u64,
    /// Bytes.
    pub size: u64,
    /// 512-byte blocks, at most `ceil(size / 512)`.
    pub blocks: u64,
    pub attributes: u64,
    pub attributes_mask: u64,
    pub atime: Timespec,
    pub mtime: Timespec,
    pub ctime: Timespec,
    pub btime: Timespec,
    /// Links that clients see: the brick's handle is not counted.
    pub nlink: u32,
    pub uid: u32,
    pub gid: u32,
    pub blksize: u32,
    /// Type and permission bits, as `st_mode`.
    pub mode: u32,
}

impl Iatt {
    /// Copies the fields of `wanted` that `valid` selects, as a SETATTR does. The file type stays.
    pub const fn set_fields(&mut self, wanted: &Self, valid: i32) {
        use crate::fop::setattr_valid::{ATIME, GID, MODE, MTIME, UID};
        if valid & MODE != 0 {
            self.mode = self.mode & S_IFMT | wanted.mode & !S_IFMT;
        }
        if valid & UID != 0 {
            self.uid = wanted.uid;
        }
        if valid & GID != 0 {
            self.gid = wanted.gid;
        }
        if valid & ATIME != 0 {
            self.atime = wanted.atime;
        }
        if valid & MTIME != 0 {
            self.mtime = wanted.mtime;
        }
    }

    /// `None` for a zeroed iatt.
    pub const fn file_type(&self) -> Option<FileType> {
        FileType::from_mode(self.mode)
    }

    pub const fn is_dir(&self) -> bool {
        self.mode & S_IFMT == 0o040_000
    }

    pub const fn is_regular(&self) -> bool {
        self.mode & S_IFMT == 0o100_000
    }

    /// [`Self::rdev`] as MKNOD and FUSE carry it (Linux's `new_encode_dev`): 12 bits of major and 20 of minor.
    pub const fn encoded_rdev(&self) -> u32 {
        let (major, minor) = ((self.rdev >> 32) as u32 & 0xfff, (self.rdev & 0xf_ffff) as u32);
        (minor & 0xff) | (major << 8) | ((minor & !0xff) << 12)
    }

    /// Whether it carries nothing (the reply's "no data").
    pub const fn is_empty(&self) -> bool {
        self.mode == 0 && self.gfid.is_null()
    }
}

/// Times of an inode in a dict value (GlusterFS `struct mdata_iatt`).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Mdata {
    pub atime: Timespec,
    pub mtime: Timespec,
    pub ctime: Timespec,
}

/// `statfs` of a volume or brick, in the units of statvfs(3).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Statvfs {
    pub bsize: u64,
    pub frsize: u64,
    pub blocks: u64,
    pub bfree: u64,
    pub bavail: u64,
    pub files: u64,
    pub ffree: u64,
    pub favail: u64,
    pub fsid: u64,
    pub flag: u64,
    pub namemax: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_numbers_are_encoded_as_the_kernel_does() {
        let encoded = |rdev| Iatt { rdev, ..Iatt::default() }.encoded_rdev();
        assert_eq!([(7 << 32) | 3, (8 << 32) | 0x112].map(encoded), [0x703, 0x10_0812]);
    }

    #[test]
    fn file_types_round_trip_through_mode_and_dirent() {
        for kind in [
            FileType::Regular,
            FileType::Directory,
            FileType::Symlink,
            FileType::BlockDevice,
            FileType::CharDevice,
            FileType::Fifo,
            FileType::Socket,
        ] {
            assert_eq!(FileType::from_mode(kind.mode_bits() | 0o644), Some(kind));
            assert_eq!(FileType::from_dirent_type(kind.dirent_type()), Some(kind));
        }
        assert_eq!(FileType::from_mode(0o644), None);
        assert_eq!(FileType::from_dirent_type(99), None);
    }
}
