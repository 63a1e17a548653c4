//! FSYNC: of every piece that this client has changed since its last sync, all at the same time. The base is synced too,
//! except by an fdatasync that follows changes of other pieces only.

use futures::{StreamExt as _, stream};
use mortar_types::fop::{ChangeReply, Fsync};
use mortar_types::{Context, Errno, Fd, Gfid, Outcome, Reply};

use super::torn;
use crate::layer::{as_root, is_gone};
use crate::state::file::UnsyncedPiece;
use crate::steps::base::Target;

/// A guest's flush may follow writes all over its image, and a brick's file system commits concurrent syncs together.
const SYNCED_AT_ONCE: usize = 64;

pub(super) async fn fsync(target: Target<'_>, mut request: Fsync) -> Outcome<Reply> {
    let (datasync, root) = (request.datasync, &as_root(target.ctx));
    torn::mend(target).await?;
    if datasync == 0 {
        target.pay().await;
    }
    let (plan, is_base_unsynced) = {
        let memory = target.file.memory.lock();
        (memory.sync_plan(), memory.is_base_unsynced(target.fd))
    };
    let syncs_base = datasync == 0 || is_base_unsynced || plan.pieces.is_empty();
    if plan.size.is_some() {
        // The size is an xattr, which an fdatasync leaves in memory.
        request.datasync = 0;
    }
    let pieces = stream::iter(plan.pieces).map(|(gfid, piece)| sync_piece(target, root, gfid, piece, datasync));
    // All pieces are synced even if one fails.
    let pieces = pieces.buffer_unordered(SYNCED_AT_ONCE).fold(Ok(()), |all, one| async { worse(all, one) });
    let base = async {
        if syncs_base {
            target.layer.child.fop(target.ctx, request).await?;
            let mut memory = target.file.memory.lock();
            memory.size_synced(plan.size);
            memory.base_synced(target.fd, plan.base_change);
        }
        Outcome::Ok(())
    };
    let (pieces, base) = tokio::join!(pieces, base);
    let is_torn = std::mem::take(&mut target.file.memory.lock().is_torn);
    worse(worse(base, pieces), if is_torn { Err(Errno::EIO.into()) } else { Ok(()) })?;
    target.file.memory.lock().appended.take_if(|appended| Some(*appended) == plan.appended);
    let stat = target.remembered_base().map(|base| target.whole(&base)).unwrap_or_default();
    Ok(ChangeReply { pre: stat, post: stat, xdata: None }.into())
}

/// A loss is reported only once, so it must not hide behind a failure after which the fsync is repeated.
fn worse(one: Outcome<()>, other: Outcome<()>) -> Outcome<()> {
    match &one {
        Err(failure) if failure.lacks_a_brick() => other.and(one),
        _ => one.and(other),
    }
}

async fn sync_piece(
    target: Target<'_>,
    root: &Context,
    gfid: Gfid,
    piece: UnsyncedPiece,
    datasync: u32,
) -> Outcome<()> {
    let datasync = if piece.is_new { 0 } else { datasync };
    let sync = || target.layer.child.fop(root, Fsync { gfid, fd: Fd::ANONYMOUS, datasync, xdata: None });
    let is_lost = match sync().await {
        Ok(_) => false,
        Err(failure) if is_gone(&failure) && piece.has_lost_name => false,
        Err(failure) if is_gone(&failure) => match target.find_piece(root, piece.index).await? {
            // The error was that of a copy which has missed the piece, and nothing is synced yet.
            Some(found) if found == gfid => match sync().await {
                Ok(_) => false,
                Err(failure) if is_gone(&failure) => return Err(Errno::ENOTCONN.into()),
                Err(failure) => return Err(failure),
            },
            _ => is_lost(target, root, piece.index).await?,
        },
        Err(failure) => return Err(failure),
    };
    target.file.memory.lock().piece_synced(gfid, piece);
    if is_lost {
        tracing::warn!(gfid = %target.file.gfid, piece.index, "a sync fails: a shard that was written is gone");
        return Err(Errno::EIO.into());
    }
    Ok(())
}

/// Whether a piece that is gone was lost, as when all its bricks lose power. If another client has truncated the file,
/// it lies beyond the end or has been made again.
async fn is_lost(target: Target<'_>, root: &Context, index: u64) -> Outcome<bool> {
    let size = target.fresh_base().await?.size();
    Ok(index < target.file.geometry.count(size) && target.find_piece(root, index).await?.is_none())
}

#[cfg(test)]
mod tests {
    use mortar_types::Failure;

    use super::*;

    #[test]
    fn the_loss_of_one_piece_is_reported_although_another_waits_for_a_brick() {
        let copy_away = Failure::without_good_copy();
        let loss = || Err(Failure::from(Errno::EIO));
        for waits in [Errno::ENOTCONN.into(), copy_away].map(Err) {
            assert_eq!([worse(waits.clone(), loss()), worse(loss(), waits.clone())], [loss(), loss()]);
            assert_eq!(worse(waits.clone(), Ok(())), waits);
        }
    }
}
