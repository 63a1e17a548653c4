//! TRUNCATE and FTRUNCATE.
//!
//! A file that grows only gets its new size. Of a file that shrinks, the pieces are removed and cut first, and the size
//! comes last. If the client dies in between, the file keeps its old size and has zeros at its end. In the other order,
//! the old contents would come back when the file grows again.

use mortar_types::fop::{Access, ChangeReply, Ftruncate, Truncate};
use mortar_types::{Errno, Fd, Iatt, Outcome};

use super::leftovers;
use crate::layer::as_root;
use crate::steps::base::Target;
use crate::steps::directories::Directory;
use crate::steps::pieces::{self, IfMissing};
use crate::steps::timers::time_of;

const W_OK: u32 = 2;

pub(super) async fn truncate(target: Target<'_>, size: u64) -> Outcome<ChangeReply> {
    let Target { layer, ctx, file, fd } = target;
    i64::try_from(size).map_err(|_| Errno::EFBIG)?;
    if fd.is_anonymous() && ctx.uid != 0 {
        layer.child.fop(ctx, Access { gfid: file.gfid, mask: W_OK, xdata: None }).await?;
    }
    leftovers::clear_gap(target, target.base().await?.size()..size).await?;
    let _contents = file.contents.write().await;
    // Recalls another client's claim before the lock is taken: the changes that it has to send may need the lock.
    target.base().await?;
    target.until_turn_holds(|| truncate_in_turn(target, size)).await
}

async fn truncate_in_turn(target: Target<'_>, size: u64) -> Outcome<ChangeReply> {
    let mut turn = target.size_turn().await?;
    let pre = target.whole(&turn.base);
    let cut = if size < pre.size { cut(turn.target(), size, pre.size).await } else { Ok(()) };
    {
        let mut memory = target.file.memory.lock();
        memory.touched(time_of(target.ctx));
        memory.appended = None;
    }
    target.pay_later();
    cut?;
    if size != pre.size {
        turn.truncate_to(size).await?;
    }
    Ok(ChangeReply { pre, post: target.whole(&turn.base), xdata: None })
}

/// Removes everything from `size` on from the pieces of a file that has `size_before` bytes.
pub(super) async fn cut(target: Target<'_>, size: u64, size_before: u64) -> Outcome<()> {
    let Target { layer, ctx, file, .. } = target;
    let (root, (last, offset)) = (as_root(ctx), file.geometry.last(size));
    let doomed = last + 1..file.geometry.count(size_before);
    let removed = |index, stat: &Iatt| {
        layer.files.forget_piece(file, index, stat.gfid);
        let mut memory = file.memory.lock();
        memory.piece_removed(stat.gfid);
        memory.owed.blocks = memory.owed.blocks.saturating_sub_unsigned(stat.blocks);
    };
    // A file that has never left its base is spared the search for pieces beyond its size.
    if size_before > file.geometry.0.get() || file.memory.lock().may_have_pieces(file.geometry) {
        pieces::remove(layer, &root, file.gfid, doomed.clone(), removed).await?;
    }
    // The pieces lie on other bricks than the size, and a power cut there must not bring them back.
    if !doomed.is_empty()
        && let Err(failure) = layer.directories.sync(&root, Directory::Pieces).await
    {
        if failure.errno != Errno::EIO || failure.lacks_a_copy() {
            return Err(failure);
        }
        // A power cut has undone changes of some file's pieces, which the sync reports once.
        pieces::remove(layer, &root, file.gfid, doomed, |_, _| ()).await?;
        layer.directories.sync(&root, Directory::Pieces).await?;
    }
    let build = |gfid, fd: Fd| match fd.is_anonymous() {
        true => Truncate { gfid, offset, xdata: None }.into(),
        false => Ftruncate { gfid, fd, offset, xdata: None }.into(),
    };
    if let Some(found) = target.at_piece(last, IfMissing::Skip, build).await? {
        let ChangeReply { pre, post, .. } = found.reply.try_into()?;
        let blocks = post.blocks.wrapping_sub(pre.blocks).cast_signed();
        file.memory.lock().piece_changed(last, found.piece, blocks, time_of(ctx));
    }
    Ok(())
}
