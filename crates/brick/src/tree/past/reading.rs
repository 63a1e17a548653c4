//! Inodes, names and contents as they were at a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use mortar_sys::at::OpenFlags;
use mortar_sys::{Loc, Result, at, dirents, file};
use mortar_types::{EntryName, Errno, Gfid};
use rangemap::RangeSet;

use super::epoch::{Epoch, Former, RecordKind};
use super::record::InodeRecord;
use super::{Standing, unless_missing};
use crate::tree::Tree;
use crate::tree::handle_path::HIDDEN_DIR;
use crate::tree::open_files::open_place;
use crate::tree::resolve::{Node, gfid_of};
use crate::tree::sums::SummedFile;

/// The brick at one of its snapshots. EIO once that is deleted, and where a thing is lost.
#[derive(Clone, Copy)]
pub(crate) struct Moment<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) number: u64,
}

/// The epochs that have something to say about an inode, the oldest first.
struct History {
    epochs: Vec<Arc<Epoch>>,
    /// What they lack is in the brick's tree.
    is_living: bool,
}

/// What the records between two snapshots say of an inode.
#[derive(Default)]
pub(super) struct Trail {
    /// It has left the brick, or has come to it.
    pub(super) is_broken: bool,
    pub(super) ranges: RangeSet<u64>,
}

impl Moment<'_> {
    /// Calls `read` under the inode's lock.
    fn with<T>(self, gfid: Gfid, read: impl FnOnce(History) -> Result<T>) -> Result<T> {
        let (past, inode) = (&self.tree.past, self.tree.inodes.get(gfid));
        let is_since = |(epoch, _): &&(Arc<Epoch>, Standing)| epoch.number >= self.number;
        past.chain.load_full().epochs.iter().filter(is_since).try_for_each(|(epoch, _)| epoch.index())?;
        let (_records, chain) = (inode.past(), past.chain.load_full());
        let mut history = History { epochs: Vec::new(), is_living: true };
        for (epoch, _) in chain.epochs.iter().filter(is_since).filter(|(epoch, _)| epoch.may_have(gfid)) {
            history.epochs.push(Arc::clone(epoch));
            if epoch.has(RecordKind::End, gfid)? || epoch.is_unborn(gfid)? {
                history.is_living = false;
                break;
            }
        }
        let found = read(history);
        if past.holds(self.number) { found } else { Err(Errno::EIO) }
    }

    fn living(self, gfid: Gfid) -> Result<Node> {
        self.tree.find_living(gfid)?.ok_or(Errno::EIO)
    }

    pub(crate) fn inode(self, gfid: Gfid) -> Result<Former<InodeRecord>> {
        self.with(gfid, |history| {
            let first = history.epochs.iter().find_map(|epoch| epoch.inode(gfid).transpose());
            first.unwrap_or_else(|| self.tree.living_record(gfid))
        })
    }

    /// As [`Self::inode`], for the inode that a name has led to. GlusterFS leaves some without a handle, until a lookup.
    pub(crate) fn inode_at(self, parent: Gfid, name: &[u8], gfid: Gfid) -> Result<Former<InodeRecord>> {
        let repair_handle = || {
            let (parent, name) = (self.tree.parent(parent)?, EntryName::new(name.to_vec()).map_err(|_| Errno::EINVAL)?);
            let _entries = parent.inode.read_entries();
            self.tree.handles().identify(&parent, &name, &parent.at(&name).stat()?, None)
        };
        match self.inode(gfid)? {
            None if repair_handle().is_ok() => self.inode(gfid),
            found => Ok(found),
        }
    }

    /// What a name in a directory led to. An inode without a gfid is in no snapshot.
    pub(crate) fn name(self, parent: Gfid, name: &EntryName) -> Result<Former<Gfid>> {
        self.with(parent, |history| {
            match history.epochs.iter().find_map(|epoch| epoch.name(parent, name.as_bytes()).transpose()) {
                Some(former) => former,
                None if history.is_living => {
                    let dir = self.living(parent)?;
                    Ok(unless_missing(gfid_of(Loc::At(dir.dir()?.as_fd(), name.as_bytes())))?.flatten())
                }
                None => Ok(None),
            }
        })
    }

    /// The names in a directory, sorted, so that all holders list them alike.
    pub(crate) fn names(self, parent: Gfid) -> Result<Vec<Vec<u8>>> {
        self.with(parent, |history| {
            let mut was_taken = BTreeMap::new();
            if history.is_living {
                let dir = at::open_dir(self.living(parent)?.dir()?.as_fd(), b".")?;
                was_taken.extend(dirents::names(dir.as_fd())?.into_iter().map(|name| (name, true)));
            }
            for epoch in history.epochs.iter().rev() {
                for name in epoch.names(parent)? {
                    let former = epoch.name(parent, &name)?.flatten();
                    was_taken.insert(name, former.is_some());
                }
            }
            Ok(was_taken.into_iter().filter(|(_, was_taken)| *was_taken).map(|(name, _)| name).collect())
        })
    }

    /// As [`Self::name`], for bytes that may be no name.
    pub(super) fn target(self, parent: Gfid, name: &[u8]) -> Result<Former<Gfid>> {
        let is_own = parent.is_root() && name == HIDDEN_DIR;
        EntryName::new(name.to_vec()).ok().filter(|_| !is_own).map_or(Ok(None), |name| self.name(parent, &name))
    }

    /// Bytes of a file, within its size at the snapshot.
    pub(crate) fn contents(self, gfid: Gfid, wanted: Range<u64>) -> Result<Vec<u8>> {
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        self.with(gfid, |history| {
            let (mut bytes, mut found) = (vec![0; (wanted.end - wanted.start) as usize], RangeSet::new());
            // Returns whether the file has all of the range.
            let mut fill = |fd: BorrowedFd<'_>, range: Range<u64>| {
                let read = || file::read_at(fd, range.start, (range.end - range.start) as usize);
                let part = self.tree.sums.checked(SummedFile { gfid, fd }, range.start, read);
                let part = part.inspect_err(
                    |errno| tracing::warn!(%gfid, self.number, ?range, %errno, "a snapshot's file is damaged"),
                )?;
                bytes[(range.start - wanted.start) as usize..][..part.len()].copy_from_slice(&part);
                Ok::<_, Errno>(part.len() as u64 == range.end - range.start)
            };
            for epoch in &history.epochs {
                let (saved, gaps): (_, Vec<_>) = (epoch.ranges(gfid)?, found.gaps(&wanted).collect());
                for gap in gaps {
                    for range in saved.overlapping(&gap).map(|it| it.start.max(gap.start)..it.end.min(gap.end)) {
                        fill(epoch.data(gfid)?.as_fd(), range.clone())?;
                        found.insert(range);
                    }
                }
            }
            let gaps: Vec<_> = found.gaps(&wanted).collect();
            if !gaps.is_empty() {
                let rest = self.rest(gfid, &history)?;
                for gap in gaps {
                    fill(rest.as_fd(), gap)?.then_some(()).ok_or(Errno::EIO)?;
                }
            }
            Ok(bytes)
        })
    }

    /// The file that has the bytes which no range has saved.
    fn rest(self, gfid: Gfid, history: &History) -> Result<OwnedFd> {
        let open = || open_place(&self.living(gfid)?, OpenFlags::RDONLY);
        match history.epochs.last().filter(|_| !history.is_living) {
            Some(last) => last.ended_file(gfid)?.ok_or(Errno::EIO),
            // The file may be parked between the two steps.
            None => unless_missing(open())?.map_or_else(open, Ok),
        }
    }

    /// An offset in or at the end of `wanted`, before which the file had a hole.
    pub(crate) fn hole_end(self, gfid: Gfid, wanted: Range<u64>) -> Result<u64> {
        self.with(gfid, |history| {
            let (mut end, mut saved) = (wanted.end, RangeSet::new());
            let data_in = |from: OwnedFd, start: u64| match file::seek_data(from.as_fd(), start) {
                Err(Errno::ENXIO) => Ok(u64::MAX),
                found => found,
            };
            for epoch in &history.epochs {
                let ranges = epoch.ranges(gfid)?;
                if let Some(first) = ranges.overlapping(&wanted).next() {
                    end = end.min(data_in(epoch.data(gfid)?, first.start.max(wanted.start))?);
                }
                saved.extend(ranges.overlapping(&(wanted.start..end.max(wanted.start + 1))).cloned());
            }
            match saved.gaps(&wanted).next().filter(|gap| gap.start < end) {
                Some(gap) => Ok(end.min(data_in(self.rest(gfid, &history)?, gap.start)?)),
                None => Ok(end),
            }
        })
    }
}

/// The time until a later snapshot. A merge moves records into earlier epochs, so the later ones are read first.
impl Moment<'_> {
    /// Calls `read` with each epoch until a later snapshot, or without one with all.
    pub(super) fn each_epoch(self, until: Option<u64>, mut read: impl FnMut(&Epoch) -> Result<()>) -> Result<()> {
        let (past, numbers) = (&self.tree.past, self.number..until.unwrap_or(u64::MAX));
        let chain = past.chain.load_full();
        chain.epochs.iter().rev().filter(|(it, _)| numbers.contains(&it.number)).try_for_each(|(it, _)| read(it))?;
        if past.holds(self.number) && until.is_none_or(|until| past.holds(until)) { Ok(()) } else { Err(Errno::EIO) }
    }

    /// At least the inodes that have changed.
    pub(super) fn changed_inodes(self, until: u64) -> Result<BTreeSet<Gfid>> {
        let mut gfids = BTreeSet::new();
        self.each_epoch(Some(until), |epoch| epoch.gfids().map(|more| gfids.extend(more))).map(|()| gfids)
    }

    /// At least the names in a directory that have changed.
    pub(super) fn changed_names(self, parent: Gfid, until: u64) -> Result<BTreeSet<Vec<u8>>> {
        let mut names = BTreeSet::new();
        self.each_epoch(Some(until), |epoch| epoch.names(parent).map(|more| names.extend(more))).map(|()| names)
    }

    pub(super) fn trail(self, gfid: Gfid, until: u64) -> Result<Trail> {
        self.with(gfid, |history| {
            let is_broken = !history.is_living && history.epochs.last().is_some_and(|last| last.number < until);
            let mut ranges = RangeSet::new();
            for epoch in history.epochs.iter().filter(|epoch| epoch.number < until) {
                ranges.extend(epoch.ranges(gfid)?.iter().cloned());
            }
            if self.tree.past.holds(until) { Ok(Trail { is_broken, ranges }) } else { Err(Errno::EIO) }
        })
    }
}
