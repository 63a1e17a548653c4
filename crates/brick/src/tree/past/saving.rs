//! The steps before a change. If one fails, the change is not made.

use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mortar_sys::at::OpenFlags;
use mortar_sys::{Loc, Result, at, dirents};
use mortar_types::{EntryName, Errno, Gfid};

use super::epoch::{Epoch, Former, RecordKind};
use super::record::InodeRecord;
use super::{merging, unless_missing};
use crate::tree::Tree;
use crate::tree::inode::Inode;
use crate::tree::open_files::open_place;
use crate::tree::resolve::{Node, Parent, gfid_of, is_dir, is_regular};

/// Contents are saved in blocks of this size.
const BLOCK_BYTES: u64 = 64 << 10;

/// A directory cannot be opened by its handle while it, or one above it, is renamed.
const FIND_TRIES: u32 = 20;
const MOVES_WITHIN: Duration = Duration::from_secs(30);
const FIND_AGAIN: Duration = Duration::from_millis(5);

/// What an epoch has of an inode.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Saved {
    /// Its number. 0, which no epoch has, makes the next change read the records again.
    epoch: u64,
    /// The inode's size at the epoch's beginning.
    size: Former<u64>,
    has_ended: bool,
}

impl Saved {
    /// The size of an inode whose contents or names must still be saved.
    fn open_size(self) -> Option<u64> {
        self.size.filter(|_| !self.has_ended)
    }
}

/// Saves what is about to change.
#[derive(Clone, Copy)]
pub(crate) struct Saver<'a> {
    tree: &'a Tree,
}

impl Tree {
    pub(crate) const fn saver(&self) -> Saver<'_> {
        Saver { tree: self }
    }

    /// As [`Self::find`], but outlasts a rename. `None` if the brick lacks the inode. EIO if the rename does not end.
    pub(crate) fn find_living(&self, gfid: Gfid) -> Result<Option<Node>> {
        let (mut began, mut tries) = (None, 0);
        while tries < FIND_TRIES {
            match self.find(gfid) {
                Err(Errno::ESTALE) if began.get_or_insert_with(Instant::now).elapsed() > MOVES_WITHIN => {
                    return Err(Errno::EIO);
                }
                Err(Errno::ESTALE) => tries = if self.is_moving(gfid) { 0 } else { tries + 1 },
                found => return unless_missing(found),
            }
            std::thread::sleep(FIND_AGAIN);
        }
        Ok(None)
    }

    /// The inode as it is now. A file may be parked between the two steps.
    pub(super) fn living_record(&self, gfid: Gfid) -> Result<Former<InodeRecord>> {
        let read = || self.find_living(gfid)?.map(|node| InodeRecord::read(self, gfid, node.loc())).transpose();
        unless_missing(read())?.map_or_else(read, Ok)
    }
}

impl Saver<'_> {
    /// Gives the inode its record, and calls `then` under its lock. `dir`: the inode, if it is an open directory. `None`
    /// if the brick has no snapshot.
    fn with<T>(
        self,
        (inode, dir): (&Inode, Option<BorrowedFd<'_>>),
        then: impl FnOnce(&Epoch, &mut Saved) -> Result<T>,
    ) -> Result<Option<T>> {
        if !self.tree.past.is_saving() {
            return Ok(None);
        }
        let (mut known, chain, gfid) = (inode.past(), self.tree.past.chain.load_full(), inode.gfid);
        let Some(at) = chain.current() else { return Ok(None) };
        let (epoch, deleted) = (&*chain.epochs[at].0, &chain.epochs[at + 1..]);
        // These have the older state.
        for (later, _) in deleted.iter().filter(|(later, _)| later.may_have(gfid)) {
            *known = None;
            merging::merge(gfid, later, epoch)?;
        }
        let saved = match known.take().filter(|saved| saved.epoch == epoch.number) {
            Some(saved) => saved,
            None => {
                let (former, has_ended) = match epoch.inode(gfid)? {
                    Some(former) => (former, epoch.has(RecordKind::End, gfid)?),
                    None => {
                        let former = match dir {
                            Some(dir) => Some(InodeRecord::read(self.tree, gfid, Loc::Fd(dir))?),
                            None => self.tree.living_record(gfid)?,
                        };
                        epoch.save_inode(gfid, former.as_ref())?;
                        (former, false)
                    }
                };
                Saved { epoch: epoch.number, size: former.map(|record| record.size), has_ended }
            }
        };
        then(epoch, known.insert(saved)).map(Some)
    }

    /// Before an inode is made, or its attributes, xattrs or number of names change.
    pub(crate) fn inode(self, inode: &Inode) -> Result<()> {
        self.with((inode, None), |_, _| Ok(())).map(drop)
    }

    /// Before a name is made, removed or replaced. The caller holds the directory's entry lock.
    pub(crate) fn name(self, parent: &Parent, name: &EntryName) -> Result<()> {
        if !self.tree.past.is_saving() {
            return Ok(());
        }
        let former = unless_missing(gfid_of(parent.at(name)))?.flatten();
        if let Some(inode) = former.map(|gfid| self.tree.inodes.get(gfid)) {
            self.inode(&inode)?;
        }
        let save = |epoch: &Epoch, saved: &mut Saved| {
            saved.open_size().map_or(Ok(()), |_| epoch.save_name(parent.gfid(), name.as_bytes(), former))
        };
        self.with((&parent.inode, Some(parent.fd.as_fd())), save).map(drop)
    }

    /// After such a change, so that a name which has come and gone leaves nothing.
    pub(crate) fn after_name(self, parent: &Parent, name: &EntryName) {
        if self.tree.past.is_saving() && parent.at(name).stat().is_err_and(|errno| errno == Errno::ENOENT) {
            let forget = |epoch: &Epoch, _: &mut Saved| {
                epoch.forget_free_name(parent.gfid(), name.as_bytes());
                Ok(())
            };
            // A record that stays does no harm.
            let _ = self.with((&parent.inode, Some(parent.fd.as_fd())), forget);
        }
    }

    /// Before a directory is removed, or loses its handle, with all that is below it. The caller has saved its name.
    pub(crate) fn tree(self, dir: BorrowedFd<'_>) -> Result<()> {
        let mut left = vec![(Arc::new(at::open_dir(dir, b".")?), b".".to_vec())];
        while let Some((above, name)) = left.pop() {
            let Some(dir) = unless_missing(at::open_dir(above.as_fd(), &name))?.map(Arc::new) else { continue };
            let Some(gfid) = gfid_of(Loc::Fd(dir.as_fd()))? else { continue };
            // The double of a directory lives on elsewhere.
            let number = |loc: Loc<'_>| loc.stat().map(|stat| stat.st_ino);
            if self.tree.find_living(gfid)?.is_some_and(|living| number(living.loc()) != number(Loc::Fd(dir.as_fd()))) {
                continue;
            }
            let end = |epoch: &Epoch, saved: &mut Saved| {
                let mut entries = Vec::new();
                for name in dirents::names(at::open_dir(dir.as_fd(), b".")?.as_fd())? {
                    let Some(former) = unless_missing(gfid_of(Loc::At(dir.as_fd(), &name)))?.flatten() else {
                        continue;
                    };
                    saved.open_size().map_or(Ok(()), |_| epoch.save_name(gfid, &name, Some(former)))?;
                    entries.push((name, former));
                }
                saved.open_size().map_or(Ok(()), |_| epoch.end(gfid))?;
                saved.has_ended |= saved.size.is_some();
                Ok(entries)
            };
            for (name, child) in self.with((&self.tree.inodes.get(gfid), Some(dir.as_fd())), end)?.unwrap_or_default() {
                if at::stat(dir.as_fd(), &name).is_ok_and(|stat| is_dir(&stat)) {
                    left.push((Arc::clone(&dir), name));
                } else {
                    self.inode(&self.tree.inodes.get(child))?;
                }
            }
        }
        Ok(())
    }

    /// Before a range of the open file changes. ESTALE if the file has left the brick, because it may be in the past now.
    pub(crate) fn contents(self, inode: &Inode, open: BorrowedFd<'_>, range: &Range<u64>) -> Result<()> {
        let save = |epoch: &Epoch, saved: &mut Saved| {
            let new = unsaved(epoch, inode.gfid, *saved, range)?;
            if saved.size.is_some() && !saved.has_ended && new.is_empty() {
                return Ok(());
            }
            let living = self.tree.find(inode.gfid).map_err(|_| Errno::ESTALE)?;
            if living.loc().stat()?.st_ino != Loc::Fd(open).stat()?.st_ino {
                return Err(Errno::ESTALE);
            }
            if new.is_empty() {
                return Ok(());
            }
            // The client's descriptor may be for writing only.
            epoch.save_ranges(inode.gfid, open_place(&living, OpenFlags::RDONLY)?.as_fd(), &new)
        };
        self.with((inode, None), save).map(drop)
    }

    /// Whether [`Self::contents`] may have to wait for the disk.
    pub(crate) fn may_copy(self, gfid: Gfid, range: &Range<u64>) -> bool {
        let chain = self.tree.past.chain.load();
        let Some(epoch) = chain.current().map(|at| &chain.epochs[at].0) else { return false };
        let inode = self.tree.inodes.get(gfid);
        let Some(known) = inode.try_past() else { return true };
        let saved = known.filter(|saved| saved.epoch == epoch.number);
        saved.is_none_or(|saved| !unsaved(epoch, gfid, saved, range).is_ok_and(|new| new.is_empty()))
    }

    /// Removes the last link of an inode, which is below `.glusterfs`. A file that a snapshot has moves into the past.
    pub(crate) fn free(self, inode: &Inode, dir: BorrowedFd<'_>, path: &[u8]) -> Result<()> {
        let unlink = || {
            self.tree.sums.end_file(inode.gfid, Loc::At(dir, path));
            at::unlink(dir, path)
        };
        let free = |epoch: &Epoch, saved: &mut Saved| {
            if saved.open_size().is_some() && is_regular(&at::stat(dir, path)?) {
                saved.epoch = 0;
                return epoch.end_with_file(inode.gfid, dir, path);
            }
            unlink()?;
            if saved.size.is_none() && epoch.forget_unborn(inode.gfid) {
                saved.epoch = 0;
            }
            Ok(())
        };
        self.with((inode, None), free)?.map_or_else(unlink, Ok)
    }
}

/// The blocks around a range that the epoch lacks. Bytes beyond the saved size are in no snapshot, or saved earlier.
fn unsaved(epoch: &Epoch, gfid: Gfid, saved: Saved, range: &Range<u64>) -> Result<Vec<Range<u64>>> {
    let Some(size) = saved.open_size().filter(|size| range.start < range.end.min(*size)) else { return Ok(Vec::new()) };
    let blocks = range.start - range.start % BLOCK_BYTES..range.end.min(size).next_multiple_of(BLOCK_BYTES).min(size);
    Ok(epoch.ranges(gfid)?.gaps(&blocks).collect())
}
