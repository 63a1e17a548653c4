//! The mount's metrics: the kernel's requests by kind, their latencies, and the bytes read and written.

use std::time::Instant;

use mortar_api::metrics::Counted;
use mortar_observe::metrics::{CACHE, Traffic, names};

use crate::kernel::abi::opcode;
use crate::kernel::reply::Answer;

#[derive(Default, Debug)]
pub(crate) struct Counters {
    traffic: Traffic,
}

impl Counters {
    /// Counts a request that has been answered.
    pub(crate) fn count(&self, opcode: u32, began: Option<Instant>, answer: &Answer) {
        if let (opcode::READ, Answer::Data(data)) = (opcode, answer) {
            self.traffic.reads.count(data.len());
        }
        self.traffic.operations.end(opcode, began, matches!(answer, Answer::Error(_)));
    }

    pub(crate) fn written(&self, bytes: usize) {
        self.traffic.writes.count(bytes);
    }

    /// The current values. `inodes`: how many inodes the kernel knows.
    pub(crate) fn read(&self, inodes: usize) -> Counted {
        let values = vec![
            names::MOUNT_INODES.value(inodes as u64),
            names::MOUNT_CACHE_HITS.value(CACHE.hits()),
            names::MOUNT_CACHE_MISSES.value(CACHE.misses()),
        ];
        self.traffic.read(label, values)
    }
}

/// The kernel's name of an operation.
pub(crate) const fn label(code: u32) -> &'static str {
    match code {
        opcode::LOOKUP => "LOOKUP",
        opcode::GETATTR => "GETATTR",
        opcode::SETATTR => "SETATTR",
        opcode::READLINK => "READLINK",
        opcode::SYMLINK => "SYMLINK",
        opcode::MKNOD => "MKNOD",
        opcode::MKDIR => "MKDIR",
        opcode::UNLINK => "UNLINK",
        opcode::RMDIR => "RMDIR",
        opcode::RENAME | opcode::RENAME2 => "RENAME",
        opcode::LINK => "LINK",
        opcode::OPEN => "OPEN",
        opcode::READ => "READ",
        opcode::WRITE => "WRITE",
        opcode::STATFS => "STATFS",
        opcode::RELEASE => "RELEASE",
        opcode::FSYNC => "FSYNC",
        opcode::SETXATTR => "SETXATTR",
        opcode::GETXATTR => "GETXATTR",
        opcode::LISTXATTR => "LISTXATTR",
        opcode::REMOVEXATTR => "REMOVEXATTR",
        opcode::FLUSH => "FLUSH",
        opcode::OPENDIR => "OPENDIR",
        opcode::READDIR => "READDIR",
        opcode::RELEASEDIR => "RELEASEDIR",
        opcode::FSYNCDIR => "FSYNCDIR",
        opcode::SYNCFS => "SYNCFS",
        opcode::GETLK => "GETLK",
        opcode::SETLK => "SETLK",
        opcode::SETLKW => "SETLKW",
        opcode::ACCESS => "ACCESS",
        opcode::CREATE => "CREATE",
        opcode::FALLOCATE => "FALLOCATE",
        opcode::READDIRPLUS => "READDIRPLUS",
        opcode::LSEEK => "LSEEK",
        opcode::COPY_FILE_RANGE => "COPY_FILE_RANGE",
        _ => "OTHER",
    }
}
