//! Frees the space of deleted snapshots. The epoch before a deleted one gets the records that it lacks, and the rest is
//! dropped. Every step leaves all other snapshots readable, so a crash may come between any two.

use std::os::fd::AsFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mortar_sys::Result;
use mortar_types::Gfid;

use super::Standing;
use super::epoch::{Epoch, RecordKind};
use crate::tree::Tree;
use crate::tree::sums::SummedFile;

/// Saved ranges move in pieces of this size, so that a nearly full disk has room for them.
const PIECE_BYTES: u64 = 8 << 20;
const TRY_AGAIN: Duration = Duration::from_secs(5);

/// Has a thread merge all deleted epochs, unless one does already.
pub(crate) fn merge_deleted(tree: &Arc<Tree>) {
    if !has_deleted(tree) || tree.past.is_merging.swap(true, Ordering::SeqCst) {
        return;
    }
    let weak = Arc::downgrade(tree);
    if let Err(error) = std::thread::Builder::new().name("past".to_owned()).spawn(move || work(&weak)) {
        tree.past.is_merging.store(false, Ordering::SeqCst);
        tracing::warn!(%error, "deleted snapshots keep their space until the next is deleted");
    }
}

fn has_deleted(tree: &Tree) -> bool {
    tree.past.chain.load().epochs.iter().any(|(_, standing)| *standing == Standing::Deleted)
}

fn work(weak: &Weak<Tree>) {
    while let Some(tree) = weak.upgrade() {
        let chain = tree.past.chain.load_full();
        // An epoch right after another deleted one waits for that one.
        let is_deleted = |at: usize| chain.epochs[at].1 == Standing::Deleted;
        let due = (0..chain.epochs.len()).filter(|at| is_deleted(*at) && (*at == 0 || !is_deleted(at - 1)));
        let mut outcome = Ok(());
        for at in due {
            let earlier = at.checked_sub(1).map(|at| &*chain.epochs[at].0);
            outcome = merge_epoch(&tree, &chain.epochs[at].0, earlier).and(outcome);
        }
        if let Err(errno) = outcome {
            tracing::warn!(%errno, "cannot free all space of a deleted snapshot; it is tried again");
            drop(tree);
            std::thread::sleep(TRY_AGAIN);
        } else if !has_deleted(&tree) {
            tree.past.is_merging.store(false, Ordering::SeqCst);
            // One may have been deleted just now.
            return merge_deleted(&tree);
        }
    }
}

fn merge_epoch(tree: &Tree, deleted: &Epoch, earlier: Option<&Epoch>) -> Result<()> {
    // A change that began before the deletion may still be saving into it.
    drop(tree.barrier.blocking_write());
    if let Some(earlier) = earlier {
        deleted.index()?;
        let mut outcome = Ok(());
        // What is dropped makes room for what could not be moved.
        for gfid in deleted.gfids()? {
            let inode = tree.inodes.get(gfid);
            let mut saved = inode.past();
            *saved = None;
            outcome = merge(gfid, deleted, earlier).and(outcome);
        }
        outcome?;
    }
    deleted.drop_all_sums()?;
    tree.past.remove(deleted.number, &tree.settings.get().root)
}

/// Leaves `deleted` without records of the inode. The caller holds the inode's lock.
pub(super) fn merge(gfid: Gfid, deleted: &Epoch, earlier: &Epoch) -> Result<()> {
    let former = earlier.inode(gfid)?;
    if former != Some(None) && !earlier.has(RecordKind::End, gfid)? {
        if earlier.has(RecordKind::Names, gfid)? {
            deleted.names(gfid)?.iter().try_for_each(|name| deleted.hand_over_name(gfid, name, earlier))?;
        } else {
            deleted.hand_over(RecordKind::Names, gfid, earlier)?;
        }
        if earlier.has(RecordKind::Ranges, gfid)? {
            merge_ranges(gfid, deleted, earlier, former.iter().flatten().next().map_or(u64::MAX, |it| it.size))?;
        } else {
            deleted.hand_over(RecordKind::Ranges, gfid, earlier)?;
        }
        if former.is_none() {
            deleted.hand_over(RecordKind::Inode, gfid, earlier)?;
        }
        deleted.hand_over(RecordKind::End, gfid, earlier)?;
        if deleted.is_unborn(gfid)? {
            // The inode has left without a trace, and another has got its gfid.
            earlier.end(gfid)?;
        }
    }
    RecordKind::ALL.into_iter().try_for_each(|kind| deleted.drop_records(kind, gfid))
}

/// `size`: of the file at the beginning of `earlier`.
fn merge_ranges(gfid: Gfid, deleted: &Epoch, earlier: &Epoch, size: u64) -> Result<()> {
    let (ranges, known) = (deleted.ranges(gfid)?, earlier.ranges(gfid)?);
    if ranges.is_empty() {
        return Ok(());
    }
    let opened = deleted.data(gfid)?;
    let data = SummedFile { gfid, fd: opened.as_fd() };
    known.iter().for_each(|range| deleted.punch(data, range));
    let needed = ranges.iter().map(|range| range.start..range.end.min(size)).filter(|range| !range.is_empty());
    let gaps: Vec<_> = needed.flat_map(|range| known.gaps(&range).collect::<Vec<_>>()).collect();
    let mut pieces = gaps
        .into_iter()
        .flat_map(|gap| gap.clone().step_by(PIECE_BYTES as usize).map(move |at| at..gap.end.min(at + PIECE_BYTES)))
        .peekable();
    while pieces.peek().is_some() {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(piece) = pieces.next_if(|_| bytes < PIECE_BYTES) {
            bytes += piece.end - piece.start;
            batch.push(piece);
        }
        earlier.save_ranges(gfid, data.fd, &batch)?;
        batch.iter().for_each(|piece| deleted.punch(data, piece));
    }
    Ok(())
}
