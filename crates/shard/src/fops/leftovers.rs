//! *Leftovers* are bytes that pieces have beyond the size of their file. A change that fails half-way leaves them, and so
//! do a dead client, a power cut and a split-brain. They must not appear when the file grows over them.
//!
//! A write that makes a file longer looks the same until it has stored the size, and it takes no lock before that. Three
//! rules keep it safe:
//!
//! - Nothing is removed while another client has the file open: GlusterFS's clients do not know the last rule.
//! - Bytes count as leftovers only after they have stayed unchanged beyond the size for [`LEFT_AFTER`].
//! - A client that removes them keeps the size locked for [`SLOW_AFTER`]. So a change whose bytes were removed has taken
//!   at least that long, and such a change is made a second time.

use std::ops::Range;
use std::time::Duration;

use mortar_types::fop::Getxattr;
use mortar_types::{Gfid, Iatt, Outcome, Timespec, keys};
use tokio::time::Instant;

use super::truncate::cut;
use crate::layer::as_root;
use crate::state::file::{Base, File};
use crate::steps::base::Target;
use crate::steps::pieces;

const LEFT_AFTER: Duration = Duration::from_secs(2);
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// The first pause between two looks at the size. It doubles.
const PAUSE_FIRST: Duration = Duration::from_millis(1);

/// Runs `change`, which fills `range` and then makes the file long enough for it.
pub(super) async fn extending<T, F: Future<Output = Outcome<T>>>(
    target: Target<'_>,
    range: Range<u64>,
    change: impl Fn() -> F,
) -> Outcome<T> {
    let size = target.base().await?.size();
    if range.end <= size {
        return change().await;
    }
    clear_gap(target, size..range.start).await?;
    let (_extension, began) = (Extension::to(target.file, range.end), Instant::now());
    let done = change().await?;
    if began.elapsed() < SLOW_AFTER { Ok(done) } else { change().await }
}

/// Makes sure that no leftovers lie in `gap`, which begins at the end of the file.
pub(super) async fn clear_gap(target: Target<'_>, mut gap: Range<u64>) -> Outcome<()> {
    {
        let memory = target.file.memory.lock();
        gap.start = memory.extensions.iter().copied().fold(gap.start, u64::max);
        if gap.is_empty() || memory.made.is_some_and(|made| made.elapsed() < LEFT_AFTER) {
            return Ok(());
        }
    }
    let mut found = excess(target, &gap).await?;
    while let Some(last) = found.last() {
        if is_reached_soon(target, last.end).await? || is_open_elsewhere(target).await? {
            break;
        }
        let _contents = target.file.contents.write().await;
        let changed = target.until_turn_holds(|| remove_unchanged(target, &gap, &found)).await?;
        found = changed;
    }
    Ok(())
}

/// A piece that has bytes in a gap.
#[derive(PartialEq, Eq)]
pub(super) struct Excess {
    piece: Gfid,
    mtime: Timespec,
    /// Where these bytes end in the file.
    pub(super) end: u64,
}

pub(super) async fn excess(target: Target<'_>, gap: &Range<u64>) -> Outcome<Vec<Excess>> {
    let Target { layer, ctx, file, .. } = target;
    let mut stored = pieces::existing(layer, &as_root(ctx), file.gfid, file.geometry.pieces(gap)).await?;
    if file.geometry.span_in(0, gap).is_some() {
        let Base { stat, .. } = target.fresh_base().await?;
        stored.insert(0, (0, stat));
    }
    let of_piece = |(index, stat): (u64, Iatt)| {
        let span = file.geometry.span_in(index, gap).filter(|span| stat.size > span.offset)?;
        Some(Excess { piece: stat.gfid, mtime: stat.mtime, end: span.start + span.bytes.min(stat.size - span.offset) })
    };
    Ok(stored.into_iter().filter_map(of_piece).collect())
}

/// Whether the file grows to `end` within [`LEFT_AFTER`].
async fn is_reached_soon(target: Target<'_>, end: u64) -> Outcome<bool> {
    let (deadline, mut pause) = (Instant::now() + LEFT_AFTER, PAUSE_FIRST);
    while target.fresh_base().await?.size() < end {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        tokio::time::sleep_until(deadline.min(Instant::now() + pause)).await;
        pause *= 2;
    }
    Ok(true)
}

async fn is_open_elsewhere(target: Target<'_>) -> Outcome<bool> {
    let request = Getxattr { gfid: target.file.gfid, name: Some(keys::OPEN_FD_COUNT.into()), xdata: None };
    let reply = target.layer.child.fop(&as_root(target.ctx), request).await?;
    let opens = reply.dict.and_then(|dict| dict.get_u64(keys::OPEN_FD_COUNT)).unwrap_or(0);
    Ok(opens > target.file.memory.lock().opens as u64)
}

/// Removes all that lies beyond the size, if the last piece in the gap is still as in `seen`. Returns what is there now.
async fn remove_unchanged(target: Target<'_>, gap: &Range<u64>, seen: &[Excess]) -> Outcome<Vec<Excess>> {
    let turn = target.size_turn().await?;
    let size = turn.base.size();
    let found = excess(target, &(gap.start.max(size)..gap.end)).await?;
    if found.last() != seen.last() {
        return Ok(found);
    }
    tracing::warn!(gfid = %target.file.gfid, size, "bytes beyond the end of a sharded file are removed before it grows");
    let owed = target.file.memory.lock().owed.blocks;
    let removed = cut(turn.target(), size, gap.end).await;
    // The blocks of leftovers are not in the count.
    target.file.memory.lock().owed.blocks = owed;
    tokio::time::sleep(SLOW_AFTER).await;
    removed.map(|()| Vec::new())
}

/// A write of this client that is making the file longer. Writes that follow it leave no gap.
struct Extension<'a> {
    file: &'a File,
    end: u64,
}

impl<'a> Extension<'a> {
    fn to(file: &'a File, end: u64) -> Self {
        file.memory.lock().extensions.push(end);
        Self { file, end }
    }
}

impl Drop for Extension<'_> {
    fn drop(&mut self) {
        let ends = &mut self.file.memory.lock().extensions;
        ends.iter().position(|end| *end == self.end).map(|at| ends.swap_remove(at));
    }
}
