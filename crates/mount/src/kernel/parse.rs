//! Parses the kernel's messages.
//!
//! They are not assumed to be well-formed: every field is bounds-checked and a malformed message is an
//! error, never a panic.

use bytes::Bytes;
use mortar_types::open_flags;

use crate::kernel::abi::{self, opcode};
use crate::kernel::request::{HandleId, Header, Lock, Malformed, Operation, OwnerId, Request, Setattr};

impl Request {
    /// Parses one message as read from the device.
    pub fn parse(message: &Bytes) -> Result<Self, Malformed> {
        let mut cursor = Cursor { message, at: 0 };
        let header = header(&mut cursor)
            .filter(|(length, _)| *length as usize == message.len())
            .map(|(_, header)| header)
            .ok_or(Malformed { opcode: 0, length: message.len(), unique: 0 })?;
        let operation = operation(header.opcode, &mut cursor).ok_or(Malformed {
            opcode: header.opcode,
            length: message.len(),
            unique: header.unique,
        })?;
        Ok(Self { header, operation })
    }
}

/// Reads fields in native byte order from the front of a message.
pub(super) struct Cursor<'a> {
    pub(super) message: &'a Bytes,
    pub(super) at: usize,
}

impl Cursor<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let end = self.at.checked_add(N)?;
        let bytes = self.message.get(self.at..end)?.try_into().ok()?;
        self.at = end;
        Some(bytes)
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_ne_bytes)
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_ne_bytes)
    }

    /// The flags of open(2), with the wire's numbers.
    fn open_flags(&mut self) -> Option<u32> {
        self.u32().map(|flags| open_flags::from_kernel(flags, abi::O_DIRECT))
    }

    fn skip(&mut self, bytes: usize) -> Option<()> {
        self.at = self.at.checked_add(bytes).filter(|end| *end <= self.message.len())?;
        Some(())
    }

    /// Bytes up to a NUL, which is consumed too.
    fn name(&mut self) -> Option<Bytes> {
        let rest = self.message.get(self.at..)?;
        let length = rest.iter().position(|byte| *byte == 0)?;
        let name = self.message.slice(self.at..self.at + length);
        self.at += length + 1;
        Some(name)
    }

    fn bytes(&mut self, length: usize) -> Option<Bytes> {
        let end = self.at.checked_add(length).filter(|end| *end <= self.message.len())?;
        let bytes = self.message.slice(self.at..end);
        self.at = end;
        Some(bytes)
    }
}

pub(super) fn header(cursor: &mut Cursor<'_>) -> Option<(u32, Header)> {
    let length = cursor.u32()?;
    let header = Header {
        opcode: cursor.u32()?,
        unique: cursor.u64()?,
        node: cursor.u64()?,
        uid: cursor.u32()?,
        gid: cursor.u32()?,
        pid: cursor.u32()?,
    };
    cursor.skip(4)?;
    Some((length, header))
}

fn operation(code: u32, cursor: &mut Cursor<'_>) -> Option<Operation> {
    Some(match code {
        opcode::LOOKUP => Operation::Lookup { name: cursor.name()? },
        opcode::FORGET => Operation::Forget { lookups: cursor.u64()? },
        opcode::BATCH_FORGET => batch_forget(cursor)?,
        opcode::GETATTR => {
            let flags = cursor.u32()?;
            cursor.skip(4)?;
            let fh = HandleId(cursor.u64()?);
            Operation::Getattr { fh: (flags & abi::GETATTR_FH != 0).then_some(fh) }
        }
        opcode::SETATTR => Operation::Setattr(setattr(cursor)?),
        opcode::READLINK => Operation::Readlink,
        opcode::SYMLINK => Operation::Symlink { name: cursor.name()?, target: cursor.name()? },
        opcode::MKNOD => {
            let (mode, rdev, umask) = (cursor.u32()?, cursor.u32()?, cursor.u32()?);
            cursor.skip(4)?;
            Operation::Mknod { mode, rdev, umask, name: cursor.name()? }
        }
        opcode::MKDIR => Operation::Mkdir { mode: cursor.u32()?, umask: cursor.u32()?, name: cursor.name()? },
        opcode::UNLINK => Operation::Unlink { name: cursor.name()? },
        opcode::RMDIR => Operation::Rmdir { name: cursor.name()? },
        opcode::RENAME => {
            Operation::Rename { new_parent: cursor.u64()?, flags: 0, name: cursor.name()?, new_name: cursor.name()? }
        }
        opcode::RENAME2 => {
            let (new_parent, flags) = (cursor.u64()?, cursor.u32()?);
            cursor.skip(4)?;
            Operation::Rename { new_parent, flags, name: cursor.name()?, new_name: cursor.name()? }
        }
        opcode::LINK => Operation::Link { old_node: cursor.u64()?, name: cursor.name()? },
        opcode::OPEN => Operation::Open { flags: cursor.open_flags()?, open_flags: cursor.u32()? },
        opcode::CREATE => Operation::Create {
            flags: cursor.open_flags()?,
            mode: cursor.u32()?,
            umask: cursor.u32()?,
            open_flags: cursor.u32()?,
            name: cursor.name()?,
        },
        opcode::READ => read(cursor)?,
        opcode::WRITE => write(cursor)?,
        opcode::STATFS => Operation::Statfs,
        opcode::RELEASE => {
            let fh = HandleId(cursor.u64()?);
            cursor.skip(4)?;
            Operation::Release { fh, release_flags: cursor.u32()?, lock_owner: OwnerId(cursor.u64()?) }
        }
        opcode::FLUSH => {
            let fh = HandleId(cursor.u64()?);
            cursor.skip(8)?;
            Operation::Flush { fh, lock_owner: OwnerId(cursor.u64()?) }
        }
        opcode::FSYNC => {
            Operation::Fsync { fh: HandleId(cursor.u64()?), datasync: cursor.u32()? & abi::FSYNC_FDATASYNC != 0 }
        }
        opcode::OPENDIR => Operation::Opendir,
        opcode::READDIR | opcode::READDIRPLUS => Operation::Readdir {
            fh: HandleId(cursor.u64()?),
            offset: cursor.u64()?,
            size: cursor.u32()?,
            plus: code == opcode::READDIRPLUS,
        },
        opcode::RELEASEDIR => Operation::Releasedir { fh: HandleId(cursor.u64()?) },
        opcode::FSYNCDIR => {
            Operation::Fsyncdir { fh: HandleId(cursor.u64()?), datasync: cursor.u32()? & abi::FSYNC_FDATASYNC != 0 }
        }
        opcode::SETXATTR => {
            let (size, flags) = (cursor.u32()?, cursor.u32()?);
            // This field exists because INIT agreed on SETXATTR_EXT.
            let kill_sgid = cursor.u32()? & abi::SETXATTR_ACL_KILL_SGID != 0;
            cursor.skip(4)?;
            Operation::Setxattr { flags, kill_sgid, name: cursor.name()?, value: cursor.bytes(size as usize)? }
        }
        opcode::GETXATTR => {
            let size = cursor.u32()?;
            cursor.skip(4)?;
            Operation::Getxattr { size, name: cursor.name()? }
        }
        opcode::LISTXATTR => Operation::Listxattr { size: cursor.u32()? },
        opcode::REMOVEXATTR => Operation::Removexattr { name: cursor.name()? },
        opcode::ACCESS => Operation::Access { mask: cursor.u32()? },
        opcode::GETLK => Operation::Getlk(lock(cursor)?),
        opcode::SETLK => Operation::Setlk { lock: lock(cursor)?, wait: false },
        opcode::SETLKW => Operation::Setlk { lock: lock(cursor)?, wait: true },
        opcode::INTERRUPT => Operation::Interrupt { unique: cursor.u64()? },
        opcode::FALLOCATE => Operation::Fallocate {
            fh: HandleId(cursor.u64()?),
            offset: cursor.u64()?,
            length: cursor.u64()?,
            mode: cursor.u32()?,
        },
        opcode::LSEEK => Operation::Lseek { fh: HandleId(cursor.u64()?), offset: cursor.u64()?, whence: cursor.u32()? },
        opcode::COPY_FILE_RANGE => Operation::CopyFileRange {
            fh_in: HandleId(cursor.u64()?),
            offset_in: cursor.u64()?,
            node_out: cursor.u64()?,
            fh_out: HandleId(cursor.u64()?),
            offset_out: cursor.u64()?,
            length: cursor.u64()?,
            flags: cursor.u64()?,
        },
        opcode::IOCTL => Operation::Ioctl,
        opcode::BMAP => Operation::Bmap,
        opcode::SYNCFS => Operation::Syncfs,
        opcode::DESTROY => Operation::Destroy,
        _ => Operation::Unknown,
    })
}

fn batch_forget(cursor: &mut Cursor<'_>) -> Option<Operation> {
    let count = cursor.u32()? as usize;
    cursor.skip(4)?;
    // Check the count against the message's length before allocating.
    let present = (cursor.message.len() - cursor.at) / 16;
    if count > present {
        return None;
    }
    let mut nodes = Vec::with_capacity(count);
    for _ in 0..count {
        nodes.push((cursor.u64()?, cursor.u64()?));
    }
    Some(Operation::BatchForget { nodes })
}

fn setattr(cursor: &mut Cursor<'_>) -> Option<Setattr> {
    let valid = cursor.u32()?;
    cursor.skip(4)?;
    let (fh, size, lock_owner) = (HandleId(cursor.u64()?), cursor.u64()?, OwnerId(cursor.u64()?));
    let seconds = [cursor.u64()?, cursor.u64()?, cursor.u64()?].map(u64::cast_signed);
    let nanos = [cursor.u32()?, cursor.u32()?, cursor.u32()?];
    let mode = cursor.u32()?;
    cursor.skip(4)?;
    Some(Setattr {
        valid,
        fh,
        size,
        lock_owner,
        atime: (seconds[0], nanos[0]),
        mtime: (seconds[1], nanos[1]),
        ctime: (seconds[2], nanos[2]),
        mode,
        uid: cursor.u32()?,
        gid: cursor.u32()?,
    })
}

fn read(cursor: &mut Cursor<'_>) -> Option<Operation> {
    let (fh, offset, size, read_flags) = (HandleId(cursor.u64()?), cursor.u64()?, cursor.u32()?, cursor.u32()?);
    let (owner, flags) = (OwnerId(cursor.u64()?), cursor.open_flags()?);
    let lock_owner = (read_flags & abi::READ_LOCKOWNER != 0).then_some(owner);
    Some(Operation::Read { fh, offset, size, lock_owner, flags })
}

fn write(cursor: &mut Cursor<'_>) -> Option<Operation> {
    let (fh, offset, size, write_flags) = (HandleId(cursor.u64()?), cursor.u64()?, cursor.u32()?, cursor.u32()?);
    let (owner, flags) = (OwnerId(cursor.u64()?), cursor.open_flags()?);
    cursor.skip(4)?;
    let data = cursor.bytes(size as usize)?;
    let lock_owner = (write_flags & abi::WRITE_LOCKOWNER != 0).then_some(owner);
    Some(Operation::Write { fh, offset, write_flags, flags, lock_owner, data })
}

fn lock(cursor: &mut Cursor<'_>) -> Option<Lock> {
    Some(Lock {
        fh: HandleId(cursor.u64()?),
        owner: OwnerId(cursor.u64()?),
        start: cursor.u64()?,
        end: cursor.u64()?,
        kind: cursor.u32()?,
        pid: cursor.u32()?,
        flock: cursor.u32()? & abi::LK_FLOCK != 0,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn message(code: u32, body: &[u8]) -> Bytes {
        let mut bytes = Vec::new();
        bytes.extend((40 + body.len() as u32).to_ne_bytes());
        bytes.extend(code.to_ne_bytes());
        bytes.extend(7_u64.to_ne_bytes());
        bytes.extend(3_u64.to_ne_bytes());
        for field in [1000_u32, 100, 42, 0] {
            bytes.extend(field.to_ne_bytes());
        }
        bytes.extend(body);
        Bytes::from(bytes)
    }

    #[test]
    fn header_and_name_of_a_lookup() {
        let request = Request::parse(&message(opcode::LOOKUP, b"file\0")).unwrap();
        let header = Header { opcode: opcode::LOOKUP, unique: 7, node: 3, uid: 1000, gid: 100, pid: 42 };
        assert_eq!(request, Request { header, operation: Operation::Lookup { name: Bytes::from_static(b"file") } });
    }

    #[test]
    fn a_write_keeps_its_payload_in_the_message() {
        let mut body = Vec::new();
        for field in [9_u64, 4096] {
            body.extend(field.to_ne_bytes());
        }
        for field in [4_u32, abi::WRITE_LOCKOWNER] {
            body.extend(field.to_ne_bytes());
        }
        body.extend(77_u64.to_ne_bytes());
        body.extend([0; 8]);
        body.extend(b"data");
        let message = message(opcode::WRITE, &body);
        let Operation::Write { fh, offset, lock_owner, data, .. } = Request::parse(&message).unwrap().operation else {
            panic!("not a write");
        };
        assert_eq!((fh, offset, lock_owner, &data[..]), (HandleId(9), 4096, Some(OwnerId(77)), &b"data"[..]));
        assert_eq!(data.as_ptr(), message[message.len() - 4..].as_ptr());
    }

    #[test]
    fn a_payload_shorter_than_its_size_is_malformed() {
        let mut body = vec![0; 16];
        body.extend(100_u32.to_ne_bytes());
        body.extend([0; 20]);
        body.extend(b"short");
        assert_eq!(Request::parse(&message(opcode::WRITE, &body)).unwrap_err().unique, 7);
    }

    #[test]
    fn a_forget_count_beyond_the_message_is_malformed() {
        let mut body = u32::MAX.to_ne_bytes().to_vec();
        body.extend([0; 20]);
        assert!(Request::parse(&message(opcode::BATCH_FORGET, &body)).is_err());
    }

    #[test]
    fn a_symlink_has_its_name_before_its_target() {
        let request = Request::parse(&message(opcode::SYMLINK, b"name\0to/it\0")).unwrap();
        let (name, target) = (Bytes::from_static(b"name"), Bytes::from_static(b"to/it"));
        assert_eq!(request.operation, Operation::Symlink { name, target });
    }

    #[test]
    fn a_name_without_its_end_is_malformed() {
        assert!(Request::parse(&message(opcode::LOOKUP, b"file")).is_err());
    }

    proptest! {
        #[test]
        fn any_bytes_are_parsed_or_refused(code in 0_u32..60, body in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = Request::parse(&message(code, &body));
        }

        #[test]
        fn any_header_is_parsed_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let _ = Request::parse(&Bytes::from(bytes));
        }
    }
}
