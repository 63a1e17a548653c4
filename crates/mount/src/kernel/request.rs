//! Requests of the kernel, parsed: header and operation, names and payloads as slices of the message they came in.

use bytes::Bytes;
use mortar_types::LkOwner;

/// `fuse_in_header`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    pub opcode: u32,
    /// Names the request in replies and interrupts.
    pub unique: u64,
    /// The node that the operation is about; for operations with a name, the directory.
    pub node: u64,
    pub uid: u32,
    pub gid: u32,
    /// 0 when the caller lives in a pid namespace that we do not see, and for write-back of the kernel itself.
    pub pid: u32,
}

/// The number by which the kernel names an open file or directory (`fh`). The mount chooses it, beginning with 1.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct HandleId(pub u64);

/// The number by which the kernel names the owner of locks: a table of file descriptors, or an open file.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct OwnerId(pub u64);

impl From<OwnerId> for LkOwner {
    fn from(owner: OwnerId) -> Self {
        Self::from_u64(owner.0)
    }
}

/// Byte range lock as the kernel says it: `end` is inclusive, `i64::MAX` for "to the end".
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lock {
    pub fh: HandleId,
    pub owner: OwnerId,
    pub start: u64,
    pub end: u64,
    /// `F_RDLCK` 0, `F_WRLCK` 1, `F_UNLCK` 2.
    pub kind: u32,
    pub pid: u32,
    /// A flock(2) lock rather than an fcntl(2) one.
    pub flock: bool,
}

/// `fuse_setattr_in`; `valid` holds [`super::abi::fattr`] bits.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Setattr {
    pub valid: u32,
    pub fh: HandleId,
    pub size: u64,
    pub lock_owner: OwnerId,
    pub atime: (i64, u32),
    pub mtime: (i64, u32),
    pub ctime: (i64, u32),
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

/// What the kernel asks. Names are single components without NUL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    Lookup {
        name: Bytes,
    },
    Forget {
        lookups: u64,
    },
    BatchForget {
        nodes: Vec<(u64, u64)>,
    },
    Getattr {
        fh: Option<HandleId>,
    },
    Setattr(Setattr),
    Readlink,
    Symlink {
        name: Bytes,
        target: Bytes,
    },
    Mknod {
        mode: u32,
        rdev: u32,
        umask: u32,
        name: Bytes,
    },
    Mkdir {
        mode: u32,
        umask: u32,
        name: Bytes,
    },
    Unlink {
        name: Bytes,
    },
    Rmdir {
        name: Bytes,
    },
    Rename {
        new_parent: u64,
        flags: u32,
        name: Bytes,
        new_name: Bytes,
    },
    Link {
        old_node: u64,
        name: Bytes,
    },
    Open {
        flags: u32,
        open_flags: u32,
    },
    Create {
        flags: u32,
        mode: u32,
        umask: u32,
        open_flags: u32,
        name: Bytes,
    },
    Read {
        fh: HandleId,
        offset: u64,
        size: u32,
        lock_owner: Option<OwnerId>,
        /// The file's open(2) flags.
        flags: u32,
    },
    Write {
        fh: HandleId,
        offset: u64,
        write_flags: u32,
        /// The file's open(2) flags.
        flags: u32,
        lock_owner: Option<OwnerId>,
        data: Bytes,
    },
    Statfs,
    Release {
        fh: HandleId,
        release_flags: u32,
        lock_owner: OwnerId,
    },
    Flush {
        fh: HandleId,
        lock_owner: OwnerId,
    },
    Fsync {
        fh: HandleId,
        datasync: bool,
    },
    Opendir,
    Readdir {
        fh: HandleId,
        offset: u64,
        size: u32,
        plus: bool,
    },
    Releasedir {
        fh: HandleId,
    },
    Fsyncdir {
        fh: HandleId,
        datasync: bool,
    },
    Setxattr {
        flags: u32,
        kill_sgid: bool,
        name: Bytes,
        value: Bytes,
    },
    Getxattr {
        size: u32,
        name: Bytes,
    },
    Listxattr {
        size: u32,
    },
    Removexattr {
        name: Bytes,
    },
    Access {
        mask: u32,
    },
    Getlk(Lock),
    Setlk {
        lock: Lock,
        wait: bool,
    },
    Interrupt {
        unique: u64,
    },
    Fallocate {
        fh: HandleId,
        offset: u64,
        length: u64,
        mode: u32,
    },
    Lseek {
        fh: HandleId,
        offset: u64,
        whence: u32,
    },
    CopyFileRange {
        fh_in: HandleId,
        offset_in: u64,
        node_out: u64,
        fh_out: HandleId,
        offset_out: u64,
        length: u64,
        flags: u64,
    },
    Ioctl,
    Bmap,
    Syncfs,
    Destroy,
    /// An opcode that we do not know: answered ENOSYS, and the kernel does without.
    Unknown,
}

impl Operation {
    /// The name in the request's directory that the operation is about, if any.
    pub const fn name(&self) -> Option<&Bytes> {
        match self {
            Self::Lookup { name }
            | Self::Symlink { name, .. }
            | Self::Mknod { name, .. }
            | Self::Mkdir { name, .. }
            | Self::Unlink { name }
            | Self::Rmdir { name }
            | Self::Rename { name, .. }
            | Self::Link { name, .. }
            | Self::Create { name, .. } => Some(name),
            _ => None,
        }
    }
}

/// A request of the kernel.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    pub header: Header,
    pub operation: Operation,
}

/// The message is not what its header says.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed FUSE request (opcode {opcode}, {length} bytes)")]
pub struct Malformed {
    pub opcode: u32,
    pub length: usize,
    /// 0 when not even the header was there: nothing can be answered.
    pub unique: u64,
}
