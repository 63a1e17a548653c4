//! Appends whose size a power cut has kept without their bytes.
//!
//! The size is an xattr, which reaches the disk sooner than contents do. Bytes that no piece has read as zeros, and the
//! application lives on and would append after them. So a client that has lost a brick checks its unsynced appends, and
//! takes the size back to the last byte that is stored. That removes no byte from any piece.

use mortar_types::Outcome;

use super::leftovers::excess;
use crate::state::file::Appended;
use crate::steps::base::Target;
use crate::steps::size::SizeTurn;

/// The unsynced appends, if a brick was lost since they were last checked.
fn unchecked(target: Target<'_>) -> Option<Appended> {
    target.file.memory.lock().appended.filter(|appended| target.layer.files.was_all_recalled_after(appended.checked))
}

pub(super) async fn mend(target: Target<'_>) -> Outcome<()> {
    if unchecked(target).is_none() {
        return Ok(());
    }
    let _contents = target.file.contents.read().await;
    target.until_turn_holds(|| async { mend_in_turn(target, &mut target.size_turn().await?).await }).await
}

pub(super) async fn mend_in_turn(target: Target<'_>, turn: &mut SizeTurn<'_>) -> Outcome<()> {
    let Some(Appended { from, to, .. }) = unchecked(target) else { return Ok(()) };
    let (checked, size) = (target.layer.files.tick(), turn.base.size());
    // A size that another client has set may end in a hole.
    let is_own = from < size && size <= to && turn.base.stat.mtime <= target.file.memory.lock().known_mtime;
    if is_own {
        let stored = excess(target, &(from..size)).await?.last().map_or(from, |last| last.end);
        if stored < size {
            tracing::info!(gfid = %target.file.gfid, size, stored, "a power cut has taken the end of a sharded file");
            target.file.memory.lock().is_torn = true;
            turn.truncate_to(stored).await?;
            target.recall_contents();
        }
    }
    if let Some(appended) = &mut target.file.memory.lock().appended {
        appended.checked = checked;
    }
    Ok(())
}
