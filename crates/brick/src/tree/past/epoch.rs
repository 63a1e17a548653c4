//! The folder of one epoch. `docs/stored.md` has the format.
//!
//! Records of inodes and names are metadata, so a journal stores them no later than the change. Saved ranges are data,
//! and are synced before the change.
#![expect(clippy::disallowed_methods, reason = "these are the brick's own files")]

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mortar_sys::at::OpenFlags;
use mortar_sys::file::AllocFlags;
use mortar_sys::file_system::Order;
use mortar_sys::xattr::{self, SetMode};
use mortar_sys::{Loc, Result, at, dirents, file};
use mortar_types::{Errno, Gfid};
use parking_lot::Mutex;
use rangemap::RangeSet;

use super::record::InodeRecord;
use super::{unless_missing, unless_there};
use crate::tree::handle_path::{gfid_text, parse_gfid};
use crate::tree::resolve::{is_regular, is_symlink};
use crate::tree::sums::{NewContents, SummedFile, Sums};

/// The text of a symbolic link that stands for no inode.
const NOTHING: &[u8] = b"-";
const RECORD_XATTR: &[u8] = b"trusted.m";
/// Ends the name of an inode's record while it is written.
const UNFINISHED: &[u8] = b".new";
const DATA: &[u8] = b"data";
const MAP: &[u8] = b"map";
const MAP_ENTRY_BYTES: usize = 16;
/// The most files whose maps an epoch keeps in memory.
const MAPS_MAX: usize = 256;
const COPIED_BYTES_MAX: u64 = 64 << 20;

/// The kinds of records. Each has a folder, with an entry for each gfid.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordKind {
    /// An inode's attributes, or that it did not exist.
    Inode,
    /// What names in a directory led to.
    Names,
    /// Parts of a file's contents.
    Ranges,
    /// The inode has left the brick, so later epochs say nothing about it. For a file this is the file itself.
    End,
}

impl RecordKind {
    pub(super) const ALL: [Self; 4] = [Self::Inode, Self::Names, Self::Ranges, Self::End];

    const fn folder(self) -> &'static [u8] {
        match self {
            Self::Inode => b"inodes",
            Self::Names => b"names",
            Self::Ranges => b"ranges",
            Self::End => b"ends",
        }
    }

    pub(super) fn path(self, gfid: Gfid) -> Vec<u8> {
        [self.folder(), &gfid_text(gfid)].join(&b'/')
    }

    fn path_in(self, gfid: Gfid, name: &[u8]) -> Vec<u8> {
        [self.folder(), &gfid_text(gfid), name].join(&b'/')
    }
}

/// What a record says: `None` if the inode did not exist, or the name was free.
pub(super) type Former<T> = Option<T>;

pub(super) struct Epoch {
    pub(super) number: u64,
    folder: OwnedFd,
    order: Order,
    /// At least the inodes with records, once a reader has listed them. Spares it a system call for each epoch.
    recorded: Mutex<Option<HashSet<Gfid>>>,
    /// Held while they are listed.
    is_listed: Mutex<bool>,
    maps: Mutex<HashMap<Gfid, Arc<RangeSet<u64>>>>,
    /// Counts changes of its records.
    changes: AtomicU64,
    /// Nothing reads it before the file system is synced, so its records need no sync of their own.
    is_incoming: bool,
    sums: Arc<Sums>,
}

impl Epoch {
    pub(super) fn new(number: u64, folder: OwnedFd, order: Order, sums: Arc<Sums>) -> Self {
        let (recorded, is_listed, maps, changes) = Default::default();
        Self { number, folder, order, recorded, is_listed, maps, changes, is_incoming: false, sums }
    }

    /// In an empty folder.
    pub(super) fn make(number: u64, folder: OwnedFd, order: Order, sums: Arc<Sums>) -> Result<Self> {
        RecordKind::ALL.iter().try_for_each(|kind| at::mkdir(folder.as_fd(), kind.folder(), 0o700))?;
        let epoch = Self::new(number, folder, order, sums);
        epoch.settle(b".").map(|()| epoch)
    }

    /// In an empty folder, for a heal.
    pub(super) fn incoming(number: u64, folder: OwnedFd, sums: Arc<Sums>) -> Result<Self> {
        Ok(Self { is_incoming: true, ..Self::make(number, folder, Order::Kept, sums)? })
    }

    pub(super) const fn is_incoming(&self) -> bool {
        self.is_incoming
    }

    fn sync_data(&self, file: BorrowedFd<'_>) -> Result<()> {
        if self.is_incoming { Ok(()) } else { file::fdatasync(file) }
    }

    /// Differs from an earlier result if the records take other space than then.
    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// The space of the inode's records of one kind.
    pub(super) fn bytes(&self, kind: RecordKind, gfid: Gfid) -> Result<u64> {
        let of = |path: &[u8]| Ok(unless_missing(at::stat(self.fd(), path))?.map_or(0, |it| it.st_blocks as u64 * 512));
        let files = if kind == RecordKind::Ranges { &[DATA, MAP][..] } else { &[] };
        files.iter().map(|name| of(&kind.path_in(gfid, name))).chain([of(&kind.path(gfid))]).sum()
    }

    fn fd(&self) -> BorrowedFd<'_> {
        self.folder.as_fd()
    }

    /// Syncs a folder where the file system might store a later change first.
    fn settle(&self, folder: &[u8]) -> Result<()> {
        if self.order == Order::Kept { Ok(()) } else { file::fsync(at::open_dir(self.fd(), folder)?.as_fd()) }
    }

    /// To be called when the inode has got a record.
    fn note(&self, kind: RecordKind, gfid: Gfid) -> Result<()> {
        self.recorded.lock().iter_mut().for_each(|recorded| _ = recorded.insert(gfid));
        self.changes.fetch_add(1, Ordering::Relaxed);
        self.settle(kind.folder())
    }

    fn list(&self, folder: &[u8]) -> Result<Vec<Vec<u8>>> {
        unless_missing(at::open_dir(self.fd(), folder))?.map_or(Ok(Vec::new()), |folder| dirents::names(folder.as_fd()))
    }

    /// The inodes with records of any kind.
    pub(super) fn gfids(&self) -> Result<HashSet<Gfid>> {
        let mut gfids = HashSet::new();
        for kind in RecordKind::ALL {
            gfids.extend(self.gfids_of(kind)?);
        }
        Ok(gfids)
    }

    pub(super) fn gfids_of(&self, kind: RecordKind) -> Result<Vec<Gfid>> {
        Ok(self.list(kind.folder())?.iter().filter_map(|name| parse_gfid(name)).collect())
    }

    /// Prepares [`Self::may_have`]. The caller holds no inode's lock, because this may take seconds.
    pub(super) fn index(&self) -> Result<()> {
        let mut is_listed = self.is_listed.lock();
        if !*is_listed {
            // Records that the listing misses are noted from here on.
            self.recorded.lock().get_or_insert_default();
            let gfids = self.gfids()?;
            self.recorded.lock().get_or_insert_default().extend(gfids);
            *is_listed = true;
        }
        Ok(())
    }

    /// False only if the inode has no record here.
    pub(super) fn may_have(&self, gfid: Gfid) -> bool {
        let is_listed = self.is_listed.try_lock().is_some_and(|is_listed| *is_listed);
        !is_listed || self.recorded.lock().as_ref().is_none_or(|recorded| recorded.contains(&gfid))
    }

    pub(super) fn has(&self, kind: RecordKind, gfid: Gfid) -> Result<bool> {
        Ok(unless_missing(at::stat(self.fd(), &kind.path(gfid)))?.is_some())
    }

    /// Moves the inode's records of one kind into an earlier epoch, which has none.
    pub(super) fn hand_over(&self, kind: RecordKind, gfid: Gfid, to: &Self) -> Result<()> {
        let path = kind.path(gfid);
        for epoch in [self, to] {
            epoch.maps.lock().remove(&gfid);
        }
        unless_missing(at::rename(self.fd(), &path, to.fd(), &path))?.map_or(Ok(()), |()| to.note(kind, gfid))
    }

    /// Opens the file with the contents of an [`RecordKind::End`] or of [`RecordKind::Ranges`]. ENOENT if there is none.
    pub(super) fn open_contents(&self, kind: RecordKind, gfid: Gfid, flags: OpenFlags) -> Result<OwnedFd> {
        let path = if kind == RecordKind::End { kind.path(gfid) } else { kind.path_in(gfid, DATA) };
        if is_regular(&at::stat(self.fd(), &path)?) { at::open(self.fd(), &path, flags, 0) } else { Err(Errno::ENOENT) }
    }

    fn drop_sums(&self, kind: RecordKind, gfid: Gfid) {
        match kind {
            RecordKind::End => self.sums.end_file(gfid, Loc::At(self.fd(), &kind.path(gfid))),
            RecordKind::Ranges => self.sums.end_file(gfid, Loc::At(self.fd(), &kind.path_in(gfid, DATA))),
            RecordKind::Inode | RecordKind::Names => {}
        }
    }

    /// The step before the epoch's folder is removed with all that is in it.
    pub(super) fn drop_all_sums(&self) -> Result<()> {
        for kind in [RecordKind::End, RecordKind::Ranges].into_iter().filter(|_| self.sums.is_on()) {
            self.gfids_of(kind)?.into_iter().for_each(|gfid| self.drop_sums(kind, gfid));
        }
        Ok(())
    }

    /// Removes the inode's records of one kind.
    pub(super) fn drop_records(&self, kind: RecordKind, gfid: Gfid) -> Result<()> {
        let path = kind.path(gfid);
        self.maps.lock().remove(&gfid);
        self.changes.fetch_add(1, Ordering::Relaxed);
        self.drop_sums(kind, gfid);
        let removed = match kind {
            RecordKind::Inode | RecordKind::End => at::unlink(self.fd(), &path),
            RecordKind::Names | RecordKind::Ranges => {
                // No map may outlast its data.
                let mut names = self.list(&path)?;
                names.sort_by_key(|name| name != MAP);
                names.iter().try_for_each(|name| at::unlink(self.fd(), &kind.path_in(gfid, name)))?;
                at::rmdir(self.fd(), &path)
            }
        };
        unless_missing(removed).map(drop)
    }
}

/// Inodes.
impl Epoch {
    pub(super) fn inode(&self, gfid: Gfid) -> Result<Option<Former<InodeRecord>>> {
        let path = RecordKind::Inode.path(gfid);
        let bytes = match unless_missing(at::stat(self.fd(), &path))? {
            None => return Ok(None),
            Some(stat) if is_symlink(&stat) => return Ok(Some(None)),
            Some(stat) if stat.st_size == 0 => {
                xattr::get(Loc::At(self.fd(), &path), RECORD_XATTR)?.ok_or(Errno::EIO)?
            }
            Some(stat) => {
                let opened = at::open(self.fd(), &path, OpenFlags::RDONLY, 0)?;
                file::read_at(opened.as_fd(), 0, stat.st_size as usize)?
            }
        };
        Ok(Some(Some(InodeRecord::decode(bytes.into())?)))
    }

    /// Whether the record says that the inode did not exist.
    pub(super) fn is_unborn(&self, gfid: Gfid) -> Result<bool> {
        Ok(unless_missing(at::stat(self.fd(), &RecordKind::Inode.path(gfid)))?.is_some_and(|stat| is_symlink(&stat)))
    }

    pub(super) fn save_inode(&self, gfid: Gfid, former: Former<&InodeRecord>) -> Result<()> {
        let path = RecordKind::Inode.path(gfid);
        if let Some(record) = former {
            let (unfinished, bytes) = ([&path, UNFINISHED].concat(), record.encode());
            let flags = OpenFlags::WRONLY | OpenFlags::CREATE | OpenFlags::TRUNC;
            let new = at::open(self.fd(), &unfinished, flags, 0o600)?;
            let is_in_xattr = xattr::set(Loc::Fd(new.as_fd()), RECORD_XATTR, &bytes, SetMode::Any).is_ok();
            if !is_in_xattr {
                write_all(new.as_fd(), 0, &bytes)?;
            }
            if !is_in_xattr || self.order != Order::Kept {
                file::fsync(new.as_fd())?;
            }
            at::rename(self.fd(), &unfinished, self.fd(), &path)?;
        } else {
            at::symlink(NOTHING, self.fd(), &path)?;
        }
        self.note(RecordKind::Inode, gfid)
    }

    /// Removes the record of an inode that has come and gone. Returns whether it did.
    pub(super) fn forget_unborn(&self, gfid: Gfid) -> bool {
        let is_gone = self.order == Order::Kept && self.drop_records(RecordKind::Inode, gfid).is_ok();
        // A merge that a crash has interrupted may have left others, which no reader gets to.
        self.recorded.lock().iter_mut().filter(|_| is_gone).for_each(|recorded| _ = recorded.remove(&gfid));
        is_gone
    }

    /// Takes the last link of a file.
    pub(super) fn end_with_file(&self, gfid: Gfid, dir: BorrowedFd<'_>, path: &[u8]) -> Result<()> {
        at::rename(dir, path, self.fd(), &RecordKind::End.path(gfid))?;
        self.note(RecordKind::End, gfid)
    }

    /// Makes the file of an inode that leaves the brick in an incoming epoch, for the caller to fill.
    pub(super) fn end_with_new_file(&self, gfid: Gfid, size: u64) -> Result<OwnedFd> {
        debug_assert!(self.is_incoming, "no reader may see the file before it is filled");
        let new = at::open(self.fd(), &RecordKind::End.path(gfid), OpenFlags::RDWR | OpenFlags::CREATE, 0o600)?;
        let file = SummedFile { gfid, fd: new.as_fd() };
        self.sums.begin_file(gfid, Loc::Fd(file.fd))?;
        self.sums.change_saved(file, (0..size, NewContents::Zeros), || file::truncate(file.fd, size)).map(|()| new)
    }

    /// Says that the records have all there is of the inode.
    pub(super) fn end(&self, gfid: Gfid) -> Result<()> {
        unless_there(at::symlink(NOTHING, self.fd(), &RecordKind::End.path(gfid)))?;
        self.note(RecordKind::End, gfid)
    }

    /// The file that has left the brick in this epoch. EIO if it has left without its contents.
    pub(super) fn ended_file(&self, gfid: Gfid) -> Result<Option<OwnedFd>> {
        let path = RecordKind::End.path(gfid);
        match unless_missing(at::stat(self.fd(), &path))? {
            None => Ok(None),
            Some(stat) if is_regular(&stat) => at::open(self.fd(), &path, OpenFlags::RDONLY, 0).map(Some),
            Some(_) => Err(Errno::EIO),
        }
    }
}

/// Names.
impl Epoch {
    pub(super) fn name(&self, parent: Gfid, name: &[u8]) -> Result<Option<Former<Gfid>>> {
        match unless_missing(at::readlink(self.fd(), &RecordKind::Names.path_in(parent, name)))? {
            None => Ok(None),
            Some(text) if text == NOTHING => Ok(Some(None)),
            Some(text) => Ok(Some(Some(parse_gfid(&text).ok_or(Errno::EIO)?))),
        }
    }

    /// The names of a directory that have records.
    pub(super) fn names(&self, parent: Gfid) -> Result<Vec<Vec<u8>>> {
        self.list(&RecordKind::Names.path(parent))
    }

    /// An earlier record stays.
    pub(super) fn save_name(&self, parent: Gfid, name: &[u8], former: Former<Gfid>) -> Result<()> {
        let (folder, path, text) =
            (RecordKind::Names.path(parent), RecordKind::Names.path_in(parent, name), former.map(gfid_text));
        let link = || at::symlink(text.as_ref().map_or(NOTHING, |text| text), self.fd(), &path);
        match link() {
            Err(Errno::EEXIST) => return Ok(()),
            Err(Errno::ENOENT) => {
                at::mkdir(self.fd(), &folder, 0o700)?;
                self.note(RecordKind::Names, parent)?;
                link()?;
            }
            linked => linked?,
        }
        self.settle(&folder)
    }

    /// Removes the record of a name that is free again, if it says so. A record that stays does no harm.
    pub(super) fn forget_free_name(&self, parent: Gfid, name: &[u8]) {
        if self.order == Order::Kept && self.name(parent, name) == Ok(Some(None)) {
            let _ = at::unlink(self.fd(), &RecordKind::Names.path_in(parent, name));
        }
    }

    /// Moves the record of one name into an earlier epoch, or drops it if that has one.
    pub(super) fn hand_over_name(&self, parent: Gfid, name: &[u8], to: &Self) -> Result<()> {
        let path = RecordKind::Names.path_in(parent, name);
        if to.name(parent, name)?.is_some() {
            return at::unlink(self.fd(), &path);
        }
        at::rename(self.fd(), &path, to.fd(), &path)?;
        to.settle(&RecordKind::Names.path(parent))
    }
}

/// Ranges.
impl Epoch {
    /// The ranges of a file that are saved.
    pub(super) fn ranges(&self, gfid: Gfid) -> Result<Arc<RangeSet<u64>>> {
        if let Some(known) = self.maps.lock().get(&gfid) {
            return Ok(Arc::clone(known));
        }
        let path = RecordKind::Ranges.path_in(gfid, MAP);
        let Some(map) = unless_missing(at::open(self.fd(), &path, OpenFlags::RDONLY, 0))? else {
            return Ok(Arc::default());
        };
        // A process that was killed may have left an entry that is not on the disk.
        self.sync_data(map.as_fd())?;
        let bytes = file::read_at(map.as_fd(), 0, Loc::Fd(map.as_fd()).stat()?.st_size as usize)?;
        let entries = bytes.as_chunks::<MAP_ENTRY_BYTES>().0.iter().map(|entry| u128::from_be_bytes(*entry));
        let ranges = entries.map(|entry| (entry >> 64) as u64..entry as u64).filter(|range| !range.is_empty());
        let ranges = Arc::new(ranges.collect());
        self.remember(gfid, Arc::clone(&ranges));
        Ok(ranges)
    }

    fn remember(&self, gfid: Gfid, ranges: Arc<RangeSet<u64>>) {
        let mut maps = self.maps.lock();
        if let Some(any) = maps.keys().next().copied().filter(|_| maps.len() >= MAPS_MAX) {
            maps.remove(&any);
        }
        maps.insert(gfid, ranges);
    }

    /// The saved ranges, at their offsets. Holes stay holes, also at the end.
    pub(super) fn data(&self, gfid: Gfid) -> Result<OwnedFd> {
        at::open(self.fd(), &RecordKind::Ranges.path_in(gfid, DATA), OpenFlags::RDWR, 0)
    }

    /// Copies ranges from the same offsets of a file.
    pub(super) fn save_ranges(&self, gfid: Gfid, from: BorrowedFd<'_>, new: &[Range<u64>]) -> Result<()> {
        let from = SummedFile { gfid, fd: from };
        self.fill_ranges(gfid, new, |to, range| {
            self.sums.carry((from, to), range, || copy(from.fd, to.fd, range.clone()))
        })
    }

    /// Has `fill` write each range into [`Self::data`]. The data is on the disk before the map names it.
    pub(super) fn fill_ranges(
        &self,
        gfid: Gfid,
        new: &[Range<u64>],
        fill: impl Fn(SummedFile<'_>, &Range<u64>) -> Result<()>,
    ) -> Result<()> {
        self.changes.fetch_add(1, Ordering::Relaxed);
        let (mut ranges, folder) = (self.ranges(gfid)?, RecordKind::Ranges.path(gfid));
        let open = |name| {
            at::open(self.fd(), &RecordKind::Ranges.path_in(gfid, name), OpenFlags::RDWR | OpenFlags::CREATE, 0o600)
        };
        if ranges.is_empty() {
            unless_there(at::mkdir(self.fd(), &folder, 0o700))?;
            self.note(RecordKind::Ranges, gfid)?;
        }
        let (data, map) = (open(DATA)?, open(MAP)?);
        if ranges.is_empty() {
            self.sums.begin_file(gfid, Loc::Fd(data.as_fd()))?;
            self.settle(&folder)?;
        }
        let file = SummedFile { gfid, fd: data.as_fd() };
        let copied = new.iter().try_for_each(|range| fill(file, range));
        // A truncation that fails would otherwise leave the disk full.
        copied.inspect_err(|_| new.iter().for_each(|range| self.punch(file, range)))?;
        self.sync_data(data.as_fd())?;
        self.maps.lock().remove(&gfid);
        let entries: Vec<u8> = new.iter().flat_map(|it| [it.start, it.end]).flat_map(u64::to_be_bytes).collect();
        let length = Loc::Fd(map.as_fd()).stat()?.st_size.unsigned_abs();
        write_all(map.as_fd(), length - length % MAP_ENTRY_BYTES as u64, &entries)?;
        self.sync_data(map.as_fd())?;
        Arc::make_mut(&mut ranges).extend(new.iter().cloned());
        self.remember(gfid, ranges);
        Ok(())
    }

    /// Writes into [`Self::data`], or into the result of [`Self::end_with_new_file`].
    pub(super) fn write(&self, to: SummedFile<'_>, offset: u64, bytes: &[u8]) -> Result<()> {
        let new = (offset..offset + bytes.len() as u64, NewContents::Bytes(bytes));
        self.sums.change_saved(to, new, || write_all(to.fd, offset, bytes))
    }

    /// Frees a range of [`Self::data`] that no reader gets to any more. A file system that cannot frees it with the file.
    pub(super) fn punch(&self, data: SummedFile<'_>, range: &Range<u64>) {
        let flags = AllocFlags::KEEP_SIZE | AllocFlags::PUNCH_HOLE;
        let punch = || file::fallocate(data.fd, flags, range.start, range.end - range.start);
        let _ = self.sums.change_saved(data, (range.clone(), NewContents::Zeros), punch);
    }
}

/// Leaves out holes. XFS and btrfs share the blocks.
fn copy(from: BorrowedFd<'_>, to: BorrowedFd<'_>, Range { mut start, end }: Range<u64>) -> Result<()> {
    while start < end {
        // Seeking a hole takes long in a large file, and waits for the pool on ZFS.
        let (data, hole) = match (end - start > 1 << 20).then(|| file::seek_data(from, start)) {
            None => (start, end),
            Some(Err(Errno::ENXIO)) => break,
            Some(data) => (data?, file::seek_hole(from, data?)?.min(end)),
        };
        start = data;
        while start < hole {
            match file::copy_range(from, start, to, start, (hole - start).min(COPIED_BYTES_MAX) as usize)? {
                0 => return Ok(()),
                copied => start += copied as u64,
            }
        }
    }
    Ok(())
}

fn write_all(to: BorrowedFd<'_>, offset: u64, bytes: &[u8]) -> Result<()> {
    if file::write_at(to, offset, bytes)? < bytes.len() { Err(Errno::ENOSPC) } else { Ok(()) }
}
