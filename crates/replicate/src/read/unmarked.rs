//! Finds changes of attributes that have reached only some copies and left no mark.
//!
//! While all copies are up, such a change is marked only after it has failed somewhere. So no index lists it if its client or
//! mover dies in between.

use std::time::Duration;

use mortar_types::{ChildSet, keys};
use tokio::time::Instant;

use super::lookup::LookupReplies;
use crate::inode::Inode;

/// A change that is under way makes the copies differ, too.
const CHANGE_ENDS_WITHIN: Duration = Duration::from_secs(1);

/// Whether the `good` copies have differed in mode, owner or layout for longer than a change takes.
pub(super) fn stay_unequal(inode: &Inode, replies: &LookupReplies, good: ChildSet) -> bool {
    let mut copies = good.iter().filter_map(|id| replies[id].as_ref()?.as_ref().ok()).map(|reply| {
        let layout = reply.xdata.as_ref().and_then(|xdata| xdata.get_bytes(keys::XATTR_DHT));
        (reply.stat.mode, reply.stat.uid, reply.stat.gid, layout)
    });
    let (first, mut since) = (copies.next(), inode.unequal.lock());
    if copies.all(|copy| Some(copy) == first) {
        *since = None;
        return false;
    }
    since.get_or_insert_with(Instant::now).elapsed() >= CHANGE_ENDS_WITHIN
}
