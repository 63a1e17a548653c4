//! Makes the inodes of a restore, and gives them their contents and attributes.

use std::ops::Range;

use bytes::Bytes;
use mortar_api::snapshot::CopyProgress;
use mortar_types::fop::setattr_valid::{ATIME, GID, MODE, MTIME, UID};
use mortar_types::fop::{
    Create, Discard, Flush, Ftruncate, Mkdir, Mknod, Open, Release, Removexattr, Setattr, Setxattr, Stat, Symlink,
    Write,
};
use mortar_types::iatt::S_IFMT;
use mortar_types::open_flags::{O_CREAT, O_EXCL, O_RDWR};
use mortar_types::{Along, Dict, Errno, Fd, FileType, FirstAttributes, FirstContents, Gfid, Iatt, Value, key, keys};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::all;
use super::patches::{self, FileChunks, Patch};
use super::source::SourceTree;
use super::tree::{Name, Tree};

/// The most bytes that all files together have asked for and not written yet.
pub(super) const BYTES_AT_ONCE: usize = 32 << 20;
/// The most chunks of one file that are asked for together.
const CHUNKS_AT_ONCE: usize = 32;
/// The most that a CREATE takes along.
const SMALL_BYTES_MAX: u64 = 128 << 10;

#[derive(Clone, Copy)]
pub(super) struct Copier<'a> {
    pub(super) old: SourceTree<'a>,
    pub(super) new: Tree<'a>,
    pub(super) progress: &'a Mutex<CopyProgress>,
    /// Has [`BYTES_AT_ONCE`] permits.
    pub(super) room: &'a Semaphore,
    /// A copy gets the gfid of its original, which the volume must not have.
    pub(super) keeps_gfids: bool,
}

/// What the copy of one chunk has found.
#[derive(Clone, Copy, Default)]
struct CopiedChunk {
    /// The end of the last write.
    written_end: u64,
    /// Both files have only zeros from the chunk's start up to here.
    hole_end: Option<u64>,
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
        let wanted = if self.keeps_gfids { old.gfid } else { Gfid::random() };
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(wanted)));
        let gfid = match old.file_type().ok_or(Errno::EIO)? {
            FileType::Directory => {
                return Ok(self.new.ask(Mkdir { parent, mode: 0o700, umask, name, xdata }).await?.stat.gfid);
            }
            FileType::Regular => {
                let (flags, along) = (O_RDWR | O_CREAT | O_EXCL, Along::NOTHING);
                return self.make_file(old, Create { parent, flags, mode: 0o600, umask, name, along, xdata }).await;
            }
            FileType::Symlink => {
                let target = self.old.link_target(old.gfid).await?;
                self.new.ask(Symlink { parent, name, umask, target, xdata }).await?.stat.gfid
            }
            _ => {
                let (dev, mode) = (old.encoded_rdev().into(), old.mode & S_IFMT | 0o600);
                self.new.ask(Mknod { parent, dev, mode, umask, name, xdata }).await?.stat.gfid
            }
        };
        self.set_attributes(old, gfid).await.map(|()| gfid)
    }

    async fn make_file(self, old: &Iatt, mut request: Create) -> Result<Gfid, Errno> {
        let (contents, xattrs) = futures::try_join!(self.small_contents(old), self.old.xattrs(old.gfid))?;
        // Nobody can open a secondary's file before it has its ACL.
        let stat = Iatt { ctime: std::time::SystemTime::now().into(), ..*old };
        let attributes =
            self.keeps_gfids.then(|| Box::new(FirstAttributes { stat, valid: UID | GID | MODE | ATIME | MTIME }));
        let contents = contents.map(|data| FirstContents { data, attributes, ..FirstContents::default() });
        request.along = Along { closes: contents.is_some(), contents };
        let made = self.new.ask(request).await?;
        let (gfid, fd, whole) = (made.stat.gfid, made.fd, 0..old.size);
        if made.done.has_contents {
            self.new.ask(Release { gfid, fd, xdata: None }).await?;
            let mut progress = self.progress.lock();
            progress.bytes += old.size;
            progress.bytes_compared += old.size;
        } else {
            self.fill(old, Written { gfid, fd, is_new: true }, vec![whole]).await?;
        }
        self.give_attributes(old, gfid, xattrs).await.map(|()| gfid)
    }

    /// The contents of a file that has no hole, and can be made with one request.
    async fn small_contents(self, old: &Iatt) -> Result<Option<Bytes>, Errno> {
        match old.size {
            0 => Ok(Some(Bytes::new())),
            1..=SMALL_BYTES_MAX => {
                match <[_; 1]>::try_from(self.old.contents(old.gfid, 0..old.size, Vec::new()).await?.0) {
                    Ok([Patch::Data { bytes, .. }]) if bytes.len() as u64 == old.size => Ok(Some(bytes.into())),
                    _ => Ok(None),
                }
            }
            _ => Ok(None),
        }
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
            size = size.max(self.copy(old.gfid, file, FileChunks::of(ranges, old.size)).await?);
            if size != old.size {
                self.new.ask(Ftruncate { gfid, fd, offset: old.size, xdata: None }).await?;
            }
            self.new.ask(Flush { gfid, fd, xdata: None }).await
        };
        let filled = filling.await;
        filled.and(self.new.ask(Release { gfid, fd, xdata: None }).await).map(drop)
    }

    /// Writes what differs, and so leaves holes. Returns the end of the last write.
    async fn copy(self, from: Gfid, to: Written, mut chunks: FileChunks) -> Result<u64, Errno> {
        let (mut written_end, mut at_once, mut left) = (0, 2, chunks.bytes_left());
        self.count_left(left, 0);
        while left > 0 {
            let copy = |chunk: Range<u64>| async move { Ok((chunk.start, self.copy_chunk(from, to, chunk).await?)) };
            let copied: Result<Vec<_>, Errno> = all(chunks.by_ref().take(at_once).map(copy).collect()).await;
            let copied = copied?;
            written_end = copied.iter().map(|(_, it)| it.written_end).fold(written_end, u64::max);
            let hole_end = copied.iter().max_by_key(|(start, _)| *start).and_then(|(_, last)| last.hole_end);
            let unskipped = chunks.bytes_left();
            chunks.skip_to(hole_end.unwrap_or(0));
            left = chunks.bytes_left();
            self.count_left(0, unskipped - left);
            // Chunks in a hole are read for nothing.
            at_once = if left < unskipped { 2 } else { (2 * at_once).min(CHUNKS_AT_ONCE) };
        }
        Ok(written_end)
    }

    async fn copy_chunk(self, from: Gfid, to: Written, chunk: Range<u64>) -> Result<CopiedChunk, Errno> {
        let (Range { start, end }, mut copied) = (chunk.clone(), CopiedChunk::default());
        let _room = self.room.acquire_many((end - start) as u32).await;
        let known: patches::PageHashes =
            if to.is_new { Vec::new() } else { patches::hashes(&self.new.read(to.gfid, to.fd, start..end).await?) };
        let is_empty = known.is_empty();
        let (patches, hole_end) = self.old.contents(from, chunk, known).await?;
        for patch in patches {
            let (offset, bytes) = match patch {
                Patch::Data { offset, bytes } => (offset, bytes),
                Patch::Hole { offset, length: size } => {
                    match self.new.ask(Discard { gfid: to.gfid, fd: to.fd, offset, size, xdata: None }).await {
                        Err(Errno::EOPNOTSUPP) => (offset, vec![0; size as usize]),
                        Err(errno) => return Err(errno),
                        Ok(_) => continue,
                    }
                }
            };
            let length = bytes.len() as u64;
            // A short write is a full disk.
            if u64::from(self.new.ask(Write::new(to.gfid, to.fd, offset, Bytes::from(bytes))).await?.written) != length
            {
                return Err(Errno::ENOSPC);
            }
            self.progress.lock().bytes += length;
            copied.written_end = copied.written_end.max(offset + length);
        }
        if let Some(hole_end) = hole_end.filter(|_| is_empty) {
            let own = if to.is_new { u64::MAX } else { self.new.hole_end(to.gfid, to.fd, end).await };
            copied.hole_end = Some(own.min(hole_end));
        }
        self.progress.lock().bytes_compared += end - start;
        self.count_left(0, end - start);
        Ok(copied)
    }

    /// Sparse files may have exabytes each.
    fn count_left(self, more: u64, less: u64) {
        let left = &mut self.progress.lock().bytes_left;
        *left = left.saturating_add(more).saturating_sub(less);
    }

    pub(super) async fn set_attributes(self, old: &Iatt, gfid: Gfid) -> Result<(), Errno> {
        self.give_attributes(old, gfid, self.old.xattrs(old.gfid).await?).await
    }

    /// In this order, because a new owner removes capabilities and set-ID bits, and an ACL changes the mode.
    async fn give_attributes(self, old: &Iatt, gfid: Gfid, mut wanted: Dict) -> Result<(), Errno> {
        let (mut now, set) = (self.stat(gfid).await?, |valid| Setattr { gfid, stat: *old, valid, xdata: None });
        if (now.uid, now.gid) != (old.uid, old.gid) {
            now = self.new.ask(set(UID | GID)).await?.post;
        }
        let there = self.new.xattrs(gfid).await?;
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
