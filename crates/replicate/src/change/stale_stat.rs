//! The mode and the link count in the reply to a change.
//!
//! They tell distribute that the file is moving or has moved. A copy that was away during the move has good contents and
//! shows neither, so a write that it answered would never reach the file's new place.

use std::sync::Arc;

use mortar_set::all_children::Replies;
use mortar_set::locks::is_gone;
use mortar_types::{ChildSet, Context, Iatt, Outcome, Reply};

use crate::inode::Inode;
use crate::read::copies::Copies;
use crate::read::link_count;

/// Gives all replies the mode and link count of a copy that has missed neither. Asks the bricks only if the replies
/// differ, or if some copies are `lacking` the file.
pub(super) async fn correct(
    copies: &Copies,
    ctx: &Context,
    inode: &Arc<Inode>,
    replies: &mut Replies,
    lacking: ChildSet,
) -> Outcome<()> {
    let mut told = replies.iter_mut().filter_map(|(_, reply)| facts(reply));
    let Some(first) = told.next() else { return Ok(()) };
    let are_equal = told.all(|other| other == first);
    drop(told);
    if are_equal && lacking.is_empty() {
        return Ok(());
    }
    let right = match Box::pin(copies.refresh(ctx, inode, None)).await {
        Ok(known) => {
            let good = known.readable.metadata;
            let mut right =
                good.and(known.readable.latest).iter().chain(good.iter()).find_map(|id| facts(&mut replies[id]));
            if let (Some((_, shown)), Some(links)) = (&mut right, known.links) {
                links.correct(shown);
            }
            right
        }
        Err(failure) if is_gone(failure.errno) => Some((first.0, 0)),
        Err(failure) => return Err(failure),
    };
    let Some(right) = right else { return Ok(()) };
    if right != first {
        cov_mark::hit!(stale_mode_is_corrected);
    }
    for stat in replies.iter_mut().filter_map(|(_, reply)| stats(reply)).flatten() {
        (stat.mode, stat.nlink) = right;
    }
    Ok(())
}

/// As [`correct`], for the link count alone, in the replies to a change of names or attributes.
pub(super) async fn correct_link_counts(copies: &Copies, ctx: &Context, replies: &mut Replies) -> Outcome<()> {
    let mut stats: Vec<_> =
        replies.iter_mut().filter_map(|(_, reply)| link_count::shown_in(reply.as_mut()?.as_mut().ok()?)).collect();
    let Some((gfid, first)) = stats.first().map(|stat| (stat.gfid, stat.nlink)) else { return Ok(()) };
    stats.retain(|stat| stat.gfid == gfid);
    if stats.iter().any(|stat| stat.nlink != first)
        && let Some(links) = copies.link_count(ctx, &copies.inodes.get(gfid), None).await?
    {
        for stat in stats {
            links.correct(&mut stat.nlink);
        }
    }
    Ok(())
}

fn facts(reply: &mut Option<Outcome<Reply>>) -> Option<(u32, u32)> {
    stats(reply).map(|[_, post]| (post.mode, post.nlink))
}

/// The attributes before and after the change. A brick may leave them empty.
fn stats(reply: &mut Option<Outcome<Reply>>) -> Option<[&mut Iatt; 2]> {
    let [pre, post] = match reply {
        Some(Ok(Reply::WriteReply(reply))) => [&mut reply.pre, &mut reply.post],
        Some(Ok(Reply::ChangeReply(reply))) => [&mut reply.pre, &mut reply.post],
        _ => return None,
    };
    (pre.is_regular() && post.is_regular()).then_some([pre, post])
}
