//! What a mover leaves at the source when it dies after the file has arrived at the target.

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_types::fop::{Lookup, LookupReply};
use mortar_types::{Context, Dict, Errno, Gfid, Iatt, Outcome, SubvolId};

use crate::state::subvols::{Replies, Subvols};
use crate::steps::ask::{ask, nameless};
use crate::steps::own_requests::internal;

/// The target of the move, if the inode of `stat` is still marked as being copied but the target has already become the
/// file, as after the death of a mover. Otherwise `None`.
pub(crate) async fn has_come_to(root: &Context, set: &Subvols, stat: &Iatt, xdata: Option<&Dict>) -> Option<SubvolId> {
    let target = linkto::copied_to(stat, xdata).and_then(|name| set.by_name(name))?;
    let copy = set.get(target).fop(root, Lookup { xdata: ask(None), ..nameless(stat.gfid) }).await.ok()?;
    has_arrived(&copy).then_some(target)
}

/// Whether the copy at the target of a move has become the file, and is not moving on.
pub(crate) fn has_arrived(copy: &LookupReply) -> bool {
    let xdata = copy.xdata.as_ref();
    let is_on_its_way = linkto::target(&copy.stat, xdata).is_some() || linkto::copied_to(&copy.stat, xdata).is_some();
    copy.stat.is_regular() && !is_on_its_way
}

/// Whether the name `at` is only a leftover of a dead mover: the file is on the target now, and no longer has this name
/// there because a client has renamed it.
pub(crate) async fn is_former_name(
    ctx: &Context,
    set: &Subvols,
    at: (Gfid, &Bytes),
    stat: &Iatt,
    xdata: Option<&Dict>,
) -> bool {
    if stat.nlink > 1 {
        // A file with several names may lose them one by one, so a missing name at the target proves nothing.
        return false;
    }
    let root = internal(ctx);
    let Some(target) = has_come_to(&root, set, stat, xdata).await else { return false };
    // The mover may still be at work, and the caller may have looked at the target before the file arrived there.
    let (parent, name) = (at.0, at.1.clone());
    let asked = Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None };
    match set.get(target).fop(&root, asked).await {
        Ok(named) => named.stat.gfid != stat.gfid,
        Err(failure) => failure.errno == Errno::ENOENT,
    }
}

/// Replaces the only reply with a file by ENOENT if its name is a leftover of a move ([`is_former_name`]).
pub(crate) async fn without_former_names(
    ctx: &Context,
    set: &Subvols,
    at: (Gfid, &Bytes),
    mut replies: Replies<LookupReply>,
) -> Replies<LookupReply> {
    let is_file = |reply: &Option<Outcome<LookupReply>>| matches!(reply, Some(Ok(reply)) if !reply.stat.is_dir());
    if replies.iter().filter(|(_, reply)| is_file(reply)).count() != 1 {
        return replies;
    }
    for (_, reply) in replies.iter_mut() {
        if let Some(Ok(found)) = reply
            && is_former_name(ctx, set, at, &found.stat, found.xdata.as_ref()).await
        {
            *reply = Some(Err(Errno::ENOENT.into()));
        }
    }
    replies
}
