//! Looking at inodes on one subvolume or on all of them.

use std::sync::Arc;

use bytes::Bytes;
use mortar_types::fop::{DirentPlus, Lookup, LookupReply, Opendir, Readdirp, Releasedir};
use mortar_types::{Context, Dict, Errno, Failure, Gfid, Outcome, Remarks, SubvolId, Value, keys};

use crate::state::subvols::{Replies, Subvol, Subvols};
use crate::steps::replaced;

/// The reply size of one READDIRP of an emptiness check, in bytes.
pub(crate) const LIST_BYTES: u32 = 64 * 1024;

/// Adds the keys that this layer needs to a lookup's xdata. Removes the gfid proposed for an inode without one: only a
/// heal may assign it.
pub(crate) fn ask(xdata: Option<Dict>) -> Option<Dict> {
    let mut xdata = xdata.unwrap_or_default();
    xdata.remove(keys::GFID_REQ);
    xdata.set(keys::XATTR_DHT_LINKTO, Value::Uint(256));
    xdata.set(replaced::XATTR, Value::Uint(1024));
    xdata.set(keys::XATTR_DHT, Value::Uint(16));
    xdata.set(keys::XATTR_DHT_MDS, Value::Uint(4));
    xdata.set(keys::XATTR_DHT_CRASHED, Value::Uint(1));
    xdata.set(keys::OPEN_FD_COUNT, Value::Uint(4));
    xdata.set(keys::XATTR_ACL_ACCESS, Value::Uint(4096));
    xdata.set(keys::XATTR_ACL_DEFAULT, Value::Uint(4096));
    Some(xdata)
}

pub(crate) fn nameless(gfid: Gfid) -> Lookup {
    Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None }
}

/// Looks up a gfid on one subvolume.
pub(crate) async fn look_at(root: &Context, at: &Arc<Subvol>, gfid: Gfid) -> Outcome<mortar_types::fop::LookupReply> {
    at.fop(root, Lookup { xdata: ask(None), ..nameless(gfid) }).await
}

/// The inode that has a name on one subvolume.
pub(crate) async fn gfid_of(root: &Context, at: &Arc<Subvol>, (parent, name): &(Gfid, Bytes)) -> Outcome<Option<Gfid>> {
    match at.fop(root, Lookup { parent: *parent, name: name.clone(), ..nameless(Gfid::NULL) }).await {
        Err(failure) if failure.errno == Errno::ENOENT => Ok(None),
        found => Ok(Some(found?.stat.gfid)),
    }
}

/// Whether a name leads to `gfid` on so many copies of a subvolume that no heal will take it back.
pub(crate) async fn surely_leads_to(root: &Context, at: &Subvol, name: &(Gfid, Bytes), gfid: Gfid) -> Outcome<bool> {
    match at.fop(root, Lookup { parent: name.0, name: name.1.clone(), ..nameless(Gfid::NULL) }).await {
        Err(failure) if failure.errno == Errno::ENOENT => Ok(false),
        found => found.map(|found| found.stat.gfid == gfid && !lacks_quorum(&found)),
    }
}

/// See [`Remarks::lacks_quorum`].
pub(crate) fn lacks_quorum(reply: &LookupReply) -> bool {
    Remarks::of(reply.xdata.as_ref()).lacks_quorum
}

/// Whether a subvolume lacks an inode that an absent copy may yet bring back ([`Remarks::is_unconfirmed`]).
pub(crate) fn is_any_unconfirmed(replies: &Replies<LookupReply>) -> bool {
    let is_unconfirmed = |failure: &Failure| Remarks::of(failure.xdata.as_ref()).is_unconfirmed;
    replies.iter().any(|(_, reply)| matches!(reply, Some(Err(failure)) if is_unconfirmed(failure)))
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

/// The first entries that a subvolume lists in a directory; none where the directory is missing.
pub(crate) async fn first_page(root: &Context, at: &Arc<Subvol>, gfid: Gfid) -> Outcome<Vec<DirentPlus>> {
    let fd = match at.fop(root, Opendir { gfid, xdata: None }).await {
        Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => return Ok(Vec::new()),
        opened => opened?.fd,
    };
    let xdata = Some(Dict::new().with(keys::XATTR_DHT_LINKTO, Value::Uint(256)));
    let page = at.fop(root, Readdirp { gfid, fd, offset: 0, size: LIST_BYTES, xdata }).await;
    drop(at.fop(root, Releasedir { gfid, fd, xdata: None }).await);
    let mut entries = page?.entries;
    entries.retain(|entry| !matches!(&entry.entry.name[..], b"." | b".."));
    Ok(entries)
}
