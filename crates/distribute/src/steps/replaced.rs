//! The marks by which any client can finish a rename that replaces a file on another subvolume.
//!
//! Such a rename takes effect at the name's hashed subvolume, and then removes the old file. If it ends in between, two
//! files have the name. So it first gives the same [`XATTR`] to the old file, where it only raises a
//! doubt, and to the inode that gets the name at the hashed subvolume, where it is the proof. The mark stays, because a
//! power cut can undo the removal later.

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_types::fop::{LookupReply, Setxattr};
use mortar_types::{Context, Dict, Gfid, SubvolId, Value};

use crate::state::subvols::{Replies, Subvol};
use crate::steps::own_requests::internal_xdata;

/// Holds the gfid of the old file, the gfid of its directory, and its name.
pub(crate) const XATTR: &str = "trusted.glusterfs.dht.replaced";

/// Notes on the inode `gfid` that the file `old` is about to lose the name `place`.
pub(crate) async fn mark(root: &Context, at: &Subvol, gfid: Gfid, old: Gfid, place: (Gfid, &Bytes)) {
    let dict = Some(Dict::new().with(XATTR, Value::ptr([&old.0[..], &place.0.0, place.1].concat())));
    // An inode without room for another xattr must still be renamed.
    drop(at.fop(root, Setxattr { gfid, flags: 0, dict, xdata: internal_xdata() }).await);
}

/// The old file that the mark of an inode names, if the mark is about `place`.
pub(crate) fn marked(xdata: Option<&Dict>, place: (Gfid, &Bytes)) -> Option<Gfid> {
    let (old, rest) = xdata?.get_bytes(XATTR)?.split_first_chunk()?;
    (rest.strip_prefix(&place.0.0)? == place.1).then_some(Gfid(*old))
}

/// The subvolume on which a replaced file still has the name.
pub(crate) fn left_at(replies: &Replies<LookupReply>, place: (Gfid, &Bytes)) -> Option<SubvolId> {
    let found = || replies.iter().filter_map(|(id, reply)| Some((id, reply.as_ref()?.as_ref().ok()?)));
    let is_file =
        |reply: &LookupReply| !reply.stat.is_dir() && linkto::target(&reply.stat, reply.xdata.as_ref()).is_none();
    let file = |gfid| found().find(|(_, reply)| reply.stat.gfid == gfid && is_file(reply)).map(|(id, _)| id);
    let mut proven = found().filter_map(|(_, new)| {
        let old = marked(new.xdata.as_ref(), place).filter(|old| *old != new.stat.gfid)?;
        file(new.stat.gfid).and_then(|_| file(old))
    });
    // Two files that have each replaced the other prove nothing.
    proven.next().filter(|first| proven.all(|other| other == *first))
}
