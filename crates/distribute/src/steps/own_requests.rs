//! What the layer puts into the requests that it sends, and takes out of the replies: its identity and its xattrs.

use mortar_types::{Context, Dict, Errno, Failure, Gfid, Moment, SubvolId, Value, keys};

use crate::state::memory::Dir;

/// The context of the layer's own requests, which run as root regardless of the user who caused them.
pub(crate) fn internal(ctx: &Context) -> Context {
    // A step of a change that was answered early must not go to a lead, which would wait for that change.
    let answered = ctx.answered.map(|_| Moment::now());
    Context {
        time: ctx.time,
        time_flags: ctx.time_flags,
        answered,
        is_root_user: ctx.is_root_user,
        internal_locks_at: ctx.internal_locks_at,
        only_reads: ctx.only_reads,
        ..Context::internal(ctx.pid)
    }
}

/// Whether an xattr is the layer's own.
pub(crate) fn is_own_key(key: &str) -> bool {
    key.starts_with(keys::XATTR_DHT)
}

pub(crate) fn strip_own_keys(xdata: &mut Option<Dict>) {
    if let Some(xdata) = xdata {
        xdata.retain(|key, _| !is_own_key(key));
    }
}

/// For changes that are not the user's: they neither count for quotas nor are refused for want of space.
pub(crate) fn internal_xdata() -> Option<Dict> {
    Some(Dict::new().with(keys::INTERNAL_FOP, Value::str("yes")))
}

pub(crate) fn new_directory_xdata(gfid: Gfid) -> Dict {
    Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)).with(keys::INTERNAL_FOP, Value::str("yes"))
}

/// Makes sure that every subvolume gives the new inode the same gfid.
pub(crate) fn require_gfid(xdata: &mut Option<Dict>) -> Gfid {
    let dict = xdata.get_or_insert_default();
    match dict.get_gfid(keys::GFID_REQ).filter(|gfid| !gfid.is_null()) {
        Some(gfid) => gfid,
        None => {
            let gfid = Gfid::random();
            dict.set(keys::GFID_REQ, Value::Gfid(gfid));
            gfid
        }
    }
}

/// Adds the cached layout to a request, so that the brick refuses the request if the parent's layout has changed
/// (`dht_set_parent_layout_in_dict`).
pub(crate) fn guard(xdata: &mut Option<Dict>, dir: &Dir, at: SubvolId) {
    if let Some(part) = dir.layout.part(at) {
        let xdata = xdata.get_or_insert_default();
        xdata.set(keys::PREOP_PARENT_KEY, Value::str(keys::XATTR_DHT));
        xdata.set(keys::XATTR_DHT, Value::ptr(part.encode().to_vec()));
    }
}

/// Whether a change failed because the cached parent directory is stale.
pub(crate) fn outdated(failure: &Failure) -> bool {
    matches!(failure.errno, Errno::ESTALE | Errno::ENODATA | Errno::ENOENT) || has_other_layout(failure)
}

/// Whether a brick has refused a request because of its [`guard`].
pub(crate) fn has_other_layout(failure: &Failure) -> bool {
    failure.errno == Errno::EIO && failure.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::PREOP_CHECK_FAILED))
}
