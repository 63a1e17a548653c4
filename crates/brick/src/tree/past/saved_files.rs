//! The files in which epochs keep contents, for scrubs and repairs.
//!
//! Wherever a reader gets to such a file, it has at each offset what its inode had at the epoch's own snapshot. So any
//! brick that holds that snapshot has the bytes, however it has saved them.

use std::collections::BTreeSet;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use mortar_sys::at::OpenFlags;
use mortar_sys::{Loc, Result, file};
use mortar_types::{Errno, Gfid};
use serde::{Deserialize, Serialize};

use super::epoch::{Epoch, RecordKind};
use super::{LinkFinder, Moment, Past, Standing};
use crate::tree::Tree;
use crate::tree::resolve::DEPTH_MAX;
use crate::tree::sums::{BLOCK_BYTES, SummedFile};

/// One of the files that an epoch may have for an inode.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct SavedFile {
    /// Of the epoch.
    pub(crate) number: u64,
    /// The file itself, which has left the brick. Otherwise the saved ranges.
    is_ended: bool,
}

impl SavedFile {
    const fn kind(self) -> RecordKind {
        if self.is_ended { RecordKind::End } else { RecordKind::Ranges }
    }

    /// The next in their order.
    pub(crate) const fn successor(self) -> Self {
        Self { number: self.number + self.is_ended as u64, is_ended: !self.is_ended }
    }
}

impl Past {
    fn held_epochs(&self) -> Vec<Arc<Epoch>> {
        let chain = self.chain.load();
        chain.epochs.iter().filter(|(_, standing)| *standing == Standing::Held).map(|(it, _)| Arc::clone(it)).collect()
    }

    /// At least the inodes that have saved files.
    pub(crate) fn gfids_with_saved_files(&self) -> Result<BTreeSet<Gfid>> {
        let mut gfids = BTreeSet::new();
        for epoch in self.held_epochs() {
            epoch.index()?;
            gfids.extend(epoch.gfids_of(RecordKind::Ranges)?.into_iter().chain(epoch.gfids_of(RecordKind::End)?));
        }
        Ok(gfids)
    }

    /// At least the inode's saved files, in their order.
    pub(crate) fn saved_files(&self, gfid: Gfid) -> Result<Vec<SavedFile>> {
        let mut files = Vec::new();
        for epoch in self.held_epochs().into_iter().filter(|epoch| epoch.may_have(gfid)) {
            for saved in [false, true].map(|is_ended| SavedFile { number: epoch.number, is_ended }) {
                files.extend(epoch.has(saved.kind(), gfid)?.then_some(saved));
            }
        }
        Ok(files)
    }

    fn held_epoch(&self, number: u64) -> Result<Arc<Epoch>> {
        self.held_epochs().into_iter().find(|epoch| epoch.number == number).ok_or(Errno::ENOENT)
    }

    /// ENOENT if there is no such file, or its snapshot is deleted.
    pub(crate) fn open_saved(&self, gfid: Gfid, saved: SavedFile, flags: OpenFlags) -> Result<OwnedFd> {
        self.held_epoch(saved.number)?.open_contents(saved.kind(), gfid, flags)
    }
}

impl Tree {
    /// Replaces the block at `offset`, and its sum. `bytes`: what the file's snapshot has there, which may end early.
    pub(crate) fn rewrite_saved(&self, gfid: Gfid, saved: SavedFile, offset: u64, mut bytes: Vec<u8>) -> Result<()> {
        let (inode, epoch) = (self.inodes.get(gfid), self.past.held_epoch(saved.number)?);
        let _records = inode.past();
        let opened = self.past.open_saved(gfid, saved, OpenFlags::RDWR)?;
        let size = Loc::Fd(opened.as_fd()).stat()?.st_size.unsigned_abs();
        bytes.resize(size.saturating_sub(offset).min(BLOCK_BYTES) as usize, 0);
        epoch.write(SummedFile { gfid, fd: opened.as_fd() }, offset, &bytes)?;
        file::fdatasync(opened.as_fd())
    }
}

impl Moment<'_> {
    /// One of the inode's paths. `None` if it had no name.
    pub(crate) fn path(self, mut gfid: Gfid) -> Result<Option<Vec<u8>>> {
        let (mut finder, mut path) = (LinkFinder::default(), Vec::new());
        for _ in 0..DEPTH_MAX {
            if gfid.is_root() {
                return Ok(Some(path));
            }
            let Some(record) = self.inode(gfid)? else { break };
            let Some(link) = finder.find(self, gfid, &record)?.into_iter().next() else { break };
            (gfid, path) = (link.parent, [b"/", &link.name[..], &path].concat());
        }
        Ok(None)
    }
}
