//! Looking at inodes on one subvolume or on all of them.

use std::sync::Arc;

use mortar_types::fop::{Lookup, LookupReply};
use mortar_types::{Context, Gfid, Outcome, SubvolId};

use crate::namespace::directory::{ask, nameless};
use crate::state::subvols::{Replies, Subvol, Subvols};

/// A nameless look at one subvolume.
pub(crate) async fn look_at(root: &Context, at: &Arc<Subvol>, gfid: Gfid) -> Outcome<mortar_types::fop::LookupReply> {
    at.fop(root, Lookup { xdata: ask(None), ..nameless(gfid) }).await
}

/// A lookup at every subvolume of which `known` has no reply yet.
pub(crate) async fn look_everywhere(
    ctx: &Context,
    set: &Subvols,
    lookup: &Lookup,
    known: Option<(SubvolId, Outcome<LookupReply>)>,
) -> Replies<LookupReply> {
    let skip = known.as_ref().map(|(id, _)| *id);
    let lookup = Lookup { xdata: ask(lookup.xdata.clone()), ..lookup.clone() };
    let mut replies = set.broadcast(ctx, |id| Some(id) != skip, &lookup).await;
    if let Some((id, reply)) = known {
        replies[id] = Some(reply);
    }
    replies
}
