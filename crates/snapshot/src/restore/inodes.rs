//! Makes the inodes of a restore, and gives them their contents and attributes.

use std::ops::Range;

use bytes::Bytes;
use mortar_api::snapshot::CopyProgress;
use mortar_logic::snapshot::past::is_application_xattr;
use mortar_types::fop::setattr_valid::{ATIME, GID, MODE, MTIME, UID};
use mortar_types::fop::{
    Create, Flush, Ftruncate, Getxattr, Mkdir, Mknod, Open, Read, Readlink, Release, Removexattr, Seek, SeekWhat,
    Setattr, Setxattr, Stat, Symlink, Write,
};
use mortar_types::iatt::S_IFMT;
use mortar_types::open_flags::{O_CREAT, O_EXCL, O_RDWR};
use mortar_types::{Along, Dict, Errno, Fd, FileType, Gfid, Iatt, Value, key, keys};
use parking_lot::Mutex;

use super::tree::{Name, Tree};

const CHUNK_BYTES: u64 = 1 << 20;
const LINK_BYTES_MAX: u32 = 4096;

#[derive(Clone, Copy)]
pub(super) struct Copier<'a> {
    pub(super) old: Tree<'a>,
    pub(super) new: Tree<'a>,
    pub(super) progress: &'a Mutex<CopyProgress>,
}

/// An open file of the volume.
#[derive(Clone, Copy)]
struct Written {
    gfid: Gfid,
    fd: Fd,
    /// It is empty, so nothing need be compared.
    is_new: bool,
}

impl Copier<'_> {
    /// Makes a copy of an inode. Only root may use it until it is whole. A directory is left so, and empty.
    pub(super) async fn make(self, old: &Iatt, (parent, name): &Name) -> Result<Gfid, Errno> {
        let (parent, name, umask) = (*parent, name.clone(), 0);
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())));
        let gfid = match old.file_type().ok_or(Errno::EIO)? {
            FileType::Directory => {
                return Ok(self.new.ask(Mkdir { parent, mode: 0o700, umask, name, xdata }).await?.stat.gfid);
            }
            FileType::Regular => {
                let (flags, along) = (O_RDWR | O_CREAT | O_EXCL, Along::NOTHING);
                let made = self.new.ask(Create { parent, flags, mode: 0o600, umask, name, along, xdata }).await?;
                let whole = 0..old.size;
                self.fill(old, Written { gfid: made.stat.gfid, fd: made.fd, is_new: true }, vec![whole]).await?;
                made.stat.gfid
            }
            FileType::Symlink => {
                let target = self.old.ask(Readlink { gfid: old.gfid, size: LINK_BYTES_MAX, xdata: None }).await?.target;
                self.new.ask(Symlink { parent, name, umask, target, xdata }).await?.stat.gfid
            }
            _ => {
                let (dev, mode) = (old.encoded_rdev().into(), old.mode & S_IFMT | 0o600);
                self.new.ask(Mknod { parent, dev, mode, umask, name, xdata }).await?.stat.gfid
            }
        };
        self.set_attributes(old, gfid).await.map(|()| gfid)
    }

    /// Sets an inode back that the volume still has. Its contents are equal outside `differing`.
    pub(super) async fn mend(self, old: &Iatt, differing: Vec<Range<u64>>) -> Result<(), Errno> {
        let gfid = old.gfid;
        if old.is_regular() && (!differing.is_empty() || self.stat(gfid).await?.size != old.size) {
            let fd = self.new.ask(Open { gfid, flags: O_RDWR, xdata: None }).await?.fd;
            self.fill(old, Written { gfid, fd, is_new: false }, differing).await?;
        }
        self.set_attributes(old, gfid).await
    }

    async fn stat(self, gfid: Gfid) -> Result<Iatt, Errno> {
        Ok(self.new.ask(Stat { gfid, xdata: None }).await?.stat)
    }

    /// Closes the file.
    async fn fill(self, old: &Iatt, file: Written, ranges: Vec<Range<u64>>) -> Result<(), Errno> {
        let Written { gfid, fd, is_new } = file;
        let filling = async {
            let mut size = if is_new { 0 } else { self.stat(gfid).await?.size };
            for range in ranges {
                size = size.max(self.copy(old.gfid, file, range.start..range.end.min(old.size)).await?);
            }
            if size != old.size {
                self.new.ask(Ftruncate { gfid, fd, offset: old.size, xdata: None }).await?;
            }
            self.new.ask(Flush { gfid, fd, xdata: None }).await
        };
        let filled = filling.await;
        filled.and(self.new.ask(Release { gfid, fd, xdata: None }).await).map(drop)
    }

    /// Writes what differs in a range, and so leaves holes. Returns the end of the last write.
    async fn copy(self, from: Gfid, to: Written, Range { start: mut at, end }: Range<u64>) -> Result<u64, Errno> {
        let mut written_end = 0;
        while at < end {
            let wanted = read(self.old, from, Fd::ANONYMOUS, at..end.min(at + CHUNK_BYTES)).await?;
            if wanted.is_empty() {
                return Err(Errno::EIO);
            }
            let next = at + wanted.len() as u64;
            let there = if to.is_new { Bytes::new() } else { read(self.new, to.gfid, to.fd, at..next).await? };
            let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
            if !wanted.strip_prefix(&there[..]).is_some_and(is_zero) {
                let length = wanted.len();
                // A short write is a full disk.
                if self.new.ask(Write::new(to.gfid, to.fd, at, wanted)).await?.written as usize != length {
                    return Err(Errno::ENOSPC);
                }
                self.progress.lock().bytes += length as u64;
                (at, written_end) = (next, next);
            } else if is_zero(&there) && next < end {
                let own = if to.is_new { u64::MAX } else { hole_end(self.new, to.gfid, to.fd, next).await };
                at = own.min(hole_end(self.old, from, Fd::ANONYMOUS, next).await);
            } else {
                at = next;
            }
        }
        Ok(written_end)
    }

    /// In this order, because a new owner removes capabilities and set-ID bits, and an ACL changes the mode.
    pub(super) async fn set_attributes(self, old: &Iatt, gfid: Gfid) -> Result<(), Errno> {
        let (mut now, set) = (self.stat(gfid).await?, |valid| Setattr { gfid, stat: *old, valid, xdata: None });
        if (now.uid, now.gid) != (old.uid, old.gid) {
            now = self.new.ask(set(UID | GID)).await?.post;
        }
        let (mut wanted, there) = futures::try_join!(xattrs(self.old, old.gfid), xattrs(self.new, gfid))?;
        let surplus: Vec<Bytes> = there
            .keys()
            .filter(|name| !wanted.contains(name))
            .map(|name| key::to_bytes(name).to_vec().into())
            .collect();
        wanted.retain(|name, value| there.get_bytes(name) != value.as_bytes());
        let is_equal = surplus.is_empty() && wanted.is_empty() && (now.mode, now.mtime) == (old.mode, old.mtime);
        for name in surplus {
            self.new.ask(Removexattr { gfid, name, xdata: None }).await?;
        }
        if !wanted.is_empty() {
            self.new.ask(Setxattr { gfid, flags: 0, dict: Some(wanted), xdata: None }).await?;
        }
        if !is_equal {
            let mode = if old.file_type() == Some(FileType::Symlink) { 0 } else { MODE };
            self.new.ask(set(mode | ATIME | MTIME)).await?;
        }
        Ok(())
    }
}

async fn read(tree: Tree<'_>, gfid: Gfid, fd: Fd, range: Range<u64>) -> Result<Bytes, Errno> {
    let size = (range.end - range.start) as u32;
    Ok(tree.ask(Read { gfid, fd, offset: range.start, size, flags: 0, xdata: None }).await?.data)
}

/// Where the hole at `offset` ends: there, if there is none or the bricks cannot tell.
async fn hole_end(tree: Tree<'_>, gfid: Gfid, fd: Fd, offset: u64) -> u64 {
    match tree.ask(Seek { gfid, fd, offset, what: SeekWhat::Data, xdata: None }).await {
        Ok(found) => found.offset.max(offset),
        Err(Errno::ENXIO) => u64::MAX,
        Err(_) => offset,
    }
}

/// Those of applications, by the names under which they are set.
async fn xattrs(tree: Tree<'_>, gfid: Gfid) -> Result<Dict, Errno> {
    let mut dict = tree.ask(Getxattr { gfid, name: None, xdata: None }).await?.dict.unwrap_or_default();
    dict.retain(|name, _| is_application_xattr(name.as_bytes()) && name != keys::XATTR_SELINUX);
    dict.remove(keys::XATTR_SELINUX_KEPT).into_iter().for_each(|label| dict.set(keys::XATTR_SELINUX, label));
    Ok(dict)
}
