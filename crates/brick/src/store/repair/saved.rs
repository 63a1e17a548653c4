//! Repairs what only snapshots have, from the same snapshot on another brick ([`crate::tree::past::SavedFile`]).
//!
//! A block gets a new sum, because the part of it that no snapshot shows cannot be fetched.

use std::ops::Range;
use std::os::fd::AsFd as _;
use std::sync::Arc;

use mortar_logic::snapshot::diff::escaped;
use mortar_sys::Result;
use mortar_sys::at::OpenFlags;
use mortar_sys::clock::now_ms;
use mortar_types::keys::DAMAGED;
use mortar_types::{Errno, Gfid, Outcome, Reply, Request};

use super::read_range;
use crate::store::brick::StoreParts;
use crate::tree::past::{Moment, SavedFile};
use crate::tree::sums::{BLOCK_BYTES, Damage, ROW_BYTES, ReadFrom, SummedFile, parts};

impl StoreParts {
    /// As [`Self::perform_repairing`], for a read of a snapshot.
    pub(in crate::store) async fn read_snapshot_repairing<F: Future<Output = Outcome<Reply>>>(
        self: &Arc<Self>,
        request: Request,
        perform: impl Fn(Request) -> F,
    ) -> Outcome<Reply> {
        // Two bricks with the same damage would ask each other without end.
        let is_for_repair = request.xdata().is_some_and(|xdata| xdata.contains(DAMAGED));
        let outcome = self.perform_repairing(request.clone(), &perform).await;
        match (&outcome, read_range(&request)) {
            (Err(failure), Some((gfid, range))) if failure.errno == Errno::EIO && !is_for_repair => {
                Box::pin(self.repair_saved(gfid, range, ReadFrom::Cache)).await?;
                perform(request).await
            }
            _ => outcome,
        }
    }

    /// Repairs the range in all saved files of the inode, and notes what is left.
    pub(super) async fn repair_saved(self: &Arc<Self>, gfid: Gfid, range: Range<u64>, from: ReadFrom) -> Result<()> {
        let blocks = range.start - range.start % BLOCK_BYTES..range.end.next_multiple_of(BLOCK_BYTES);
        let (mut left, mut repaired, mut newest) = (Vec::new(), 0, None);
        for saved in self.blocking(move |brick| brick.tree.past.saved_files(gfid)).await? {
            for (_, part) in parts(blocks.clone(), ROW_BYTES) {
                let Some(found) = self.blocking(move |brick| brick.find_saved_damage(gfid, saved, &part, from)).await?
                else {
                    break;
                };
                let known = left.len();
                left.extend(found.end);
                for block in
                    found.blocks.into_iter().flat_map(|blocks| parts(blocks, BLOCK_BYTES)).map(|(_, block)| block)
                {
                    match self.fetch_saved(gfid, saved, block.start).await {
                        true => repaired += 1,
                        false => left.push(block),
                    }
                }
                newest = if left.len() > known { Some(saved.number) } else { newest };
            }
        }
        if repaired > 0 {
            self.repairs.record.lock().note_repair(repaired, now_ms());
            tracing::warn!(%gfid, ?range, repaired, "blocks of a snapshot did not fit their checksums, and are repaired");
        }
        let known = self.repairs.record.lock().damaged_saved.name_of(gfid);
        let name = match newest.filter(|number| known.as_ref().is_none_or(|(_, known)| *known != Some(*number))) {
            Some(number) => {
                let path = self.blocking(move |brick| Moment { tree: &brick.tree, number }.path(gfid)).await;
                let path = path.ok().flatten().map(|path| escaped(&path)).unwrap_or_default();
                tracing::error!(%gfid, path, number, ?left, "a snapshot's file does not fit its checksums, and no other copy does");
                (path, newest)
            }
            None => known.unwrap_or_default(),
        };
        self.repairs.record.lock().damaged_saved.note(gfid, name, blocks, left);
        Ok(())
    }

    /// `None` if the file is gone, or has nothing from this part on.
    fn find_saved_damage(
        &self,
        gfid: Gfid,
        saved: SavedFile,
        part: &Range<u64>,
        from: ReadFrom,
    ) -> Result<Option<Damage>> {
        let open = |flags| self.tree.past.open_saved(gfid, saved, flags);
        let flags = if from == ReadFrom::Disk { OpenFlags::DIRECT } else { OpenFlags::RDONLY };
        let opened = match open(flags).or_else(|_| open(OpenFlags::RDONLY)) {
            Err(Errno::ENOENT) => return Ok(None),
            opened => opened?,
        };
        let file = SummedFile { gfid, fd: opened.as_fd() };
        let covered = self.tree.sums.coverage(file)?;
        (part.start < covered.until.max(covered.size)).then(|| self.tree.sums.find_damage(file, part, from)).transpose()
    }

    /// Whether another brick has given the block at `offset`, and it is written.
    async fn fetch_saved(self: &Arc<Self>, gfid: Gfid, saved: SavedFile, offset: u64) -> bool {
        let (settings, block) = (Arc::clone(&self.tree.settings.get()), offset..offset + BLOCK_BYTES);
        for id in settings.sums.iter().flat_map(|sums| &sums.other_copies) {
            let fetching = async {
                let bytes = self.repairs.copies.read((id, Some(saved.number)), gfid, &block).await?.bytes.to_vec();
                let _pass = Arc::clone(&self.tree.barrier).read_owned().await;
                self.blocking(move |brick| brick.tree.rewrite_saved(gfid, saved, offset, bytes)).await
            };
            match fetching.await {
                Ok(()) => return true,
                Err(errno) => tracing::debug!(%gfid, %errno, id, "another brick's snapshot does not repair a block"),
            }
        }
        false
    }
}
