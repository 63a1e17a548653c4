//! The space that snapshots take, and what deleting each would free: the records that [`super::merging`] would drop.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mortar_sys::Result;
use mortar_types::Gfid;
use parking_lot::Mutex;

use super::Standing;
use super::epoch::{Epoch, RecordKind};
use crate::tree::Tree;

/// Unasked measurements take no more than this part of the time.
const TIME_PART: u32 = 50;
const MEASURED_EVERY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct SpaceBook {
    /// By epoch. Locked during a measurement.
    known: Mutex<HashMap<u64, EpochSpace>>,
    bytes: AtomicU64,
    /// No unasked measurement begins before then.
    due: Mutex<Option<Instant>>,
}

#[derive(Clone, Copy, Default)]
struct EpochSpace {
    /// The epoch's changes, and the number and changes of the one before it, at the measurement.
    as_of: [u64; 3],
    bytes: u64,
    frees: u64,
}

/// Each snapshot's number with the bytes that deleting it would free. Reads only the epochs that have changed.
pub(crate) fn measure(tree: &Tree) -> Result<Vec<(u64, u64)>> {
    let (book, mut earlier) = (&tree.past.space, None::<&Epoch>);
    let (mut known, chain, mut measured) = (book.known.lock(), tree.past.chain.load_full(), HashMap::new());
    for (epoch, _) in chain.epochs.iter().filter(|(_, standing)| *standing == Standing::Held) {
        let as_of = [epoch.changes(), earlier.map_or(0, |it| it.number), earlier.map_or(0, Epoch::changes)];
        let mut space = known.get(&epoch.number).copied();
        if space.is_none_or(|known| known.as_of != as_of) {
            let add = |sum: EpochSpace, gfid| -> Result<_> {
                let (bytes, frees) = of_inode(tree, gfid, epoch, earlier)?;
                Ok(EpochSpace { as_of, bytes: sum.bytes + bytes, frees: sum.frees + frees })
            };
            space = Some(epoch.gfids()?.into_iter().try_fold(EpochSpace { as_of, bytes: 0, frees: 0 }, add)?);
        }
        measured.extend(space.map(|space| (epoch.number, space)));
        earlier = Some(epoch);
    }
    *known = measured;
    book.bytes.store(known.values().map(|space| space.bytes).sum(), Ordering::Relaxed);
    Ok(known.iter().map(|(number, space)| (*number, space.frees)).collect())
}

/// The space of all snapshots at the last measurement. Begins another in the background if one is due.
pub(crate) fn measured_bytes(tree: &Arc<Tree>) -> u64 {
    let (book, began) = (&tree.past.space, Instant::now());
    if !tree.past.is_saving() {
        return 0;
    }
    let mut due = book.due.lock();
    if due.is_none_or(|due| due <= began) && !book.known.is_locked() {
        *due = Some(began + MEASURED_EVERY);
        let tree = Arc::clone(tree);
        let measuring = move || {
            // The figure stays as it was.
            let _ = measure(&tree);
            *tree.past.space.due.lock() = Some(began + MEASURED_EVERY.max(began.elapsed() * TIME_PART));
        };
        drop(std::thread::Builder::new().name("space".to_owned()).spawn(measuring));
    }
    book.bytes.load(Ordering::Relaxed)
}

/// The bytes of an inode's records, and how many of them `earlier` would not take over.
fn of_inode(tree: &Tree, gfid: Gfid, epoch: &Epoch, earlier: Option<&Epoch>) -> Result<(u64, u64)> {
    let [inode, names, ranges, end] = RecordKind::ALL.map(|kind| epoch.bytes(kind, gfid));
    let (inode, ranges) = (inode?, ranges?);
    let bytes = inode + names? + ranges + end?;
    let Some(earlier) = earlier else { return Ok((bytes, bytes)) };
    if bytes == 0 || !earlier.has(RecordKind::Inode, gfid)? {
        return Ok((bytes, 0));
    }
    let Some(former) = earlier.inode(gfid)?.flatten().filter(|_| earlier.has(RecordKind::End, gfid) == Ok(false))
    else {
        return Ok((bytes, bytes));
    };
    if ranges == 0 {
        return Ok((bytes, inode));
    }
    // Reading a map puts it into the epoch's memory.
    let locked = tree.inodes.get(gfid);
    let (_records, own, known) = (locked.past(), epoch.ranges(gfid)?, earlier.ranges(gfid)?);
    let needed = own.iter().map(|range| range.start..range.end.min(former.size)).filter(|range| !range.is_empty());
    let moved: u64 = needed.map(|range| known.gaps(&range).map(|gap| gap.end - gap.start).sum::<u64>()).sum();
    Ok((bytes, inode + ranges.saturating_sub(moved)))
}
