//! UNLINK, and RENAME onto a file.
//!
//! Before a file with several pieces loses its last name, it gets a marker, and its pieces are removed in the
//! background ([`crate::steps::sweep`]). If the client dies before the name is gone, the sweep finds the base and removes
//! only the marker. The marker is locked until then, so that no sweep takes a removal under way for a failed one.

use std::sync::Arc;

use bytes::Bytes;
use mortar_types::fop::{EntrylkCmd, Lookup, Stat};
use mortar_types::{Context, Errno, Failure, Fd, Gfid, Iatt, Outcome, Reply, Request, Value, keys};

use super::attributes::resized;
use crate::format::{self, Form};
use crate::geometry::Geometry;
use crate::layer::{Layer, as_root, is_gone};
use crate::steps::directories::Directory;
use crate::steps::locks::HeldLock;
use crate::steps::markers::{self, Marker};
use crate::steps::{pieces, sweep};

pub(super) async fn remove(layer: &Arc<Layer>, ctx: &Context, mut request: Request) -> Outcome<Reply> {
    let (parent, name) = match &request {
        Request::Unlink(r) => (r.parent, r.name.clone()),
        Request::Rename(r) => (r.new_parent, r.new_name.clone()),
        _ => return Err(Errno::EINVAL.into()),
    };
    let victim = victim(layer, ctx, parent, name).await?;
    request.xdata_mut().get_or_insert_default().set(keys::IATT_IN_XATTR, Value::Int(1));
    let outcome = match victim {
        Some((stat, Some(marker))) => with_marker(layer, ctx, marker, stat.nlink, request).await,
        _ => layer.child.call(ctx, request).await,
    };
    if let Some((stat, _)) = victim {
        layer.files.forget(stat.gfid);
    }
    let mut reply = outcome?;
    let removed = reply.xdata_mut().as_mut().and_then(|xdata| xdata.remove(keys::IATT_IN_XATTR)?.as_iatt().copied());
    let is_foreseen = |removed: &Iatt| {
        let is_small = removed.size < Geometry(layer.options.block_bytes).start_of(1);
        victim.is_some_and(|(stat, marker)| {
            stat.gfid == removed.gfid && (marker.is_some() || is_small || stat.size == removed.size)
        })
    };
    if let Some(removed) = removed.filter(|removed| removed.is_regular() && !is_foreseen(removed)) {
        sweep_unforeseen(layer, removed.gfid);
    }
    if let Reply::RenameReply(reply) = &mut reply
        && reply.stat.is_regular()
    {
        // The rename is done, so a failure only leaves the caller without attributes.
        let bare = Iatt { gfid: reply.stat.gfid, ..Iatt::default() };
        reply.stat = resized(layer, ctx, reply.stat, Fd::ANONYMOUS).await.unwrap_or(bare);
    }
    Ok(reply)
}

/// For a file that has got the name, or has filled its base, after its lookup. Its size went with the base, so the sweep
/// looks for pieces from the first on.
fn sweep_unforeseen(layer: &Arc<Layer>, base: Gfid) {
    cov_mark::hit!(another_file_was_removed);
    let geometry = Geometry(layer.options.block_bytes);
    layer.files.forget(base);
    layer.sweeper.remember(Marker { base, geometry, size: geometry.start_of(1).saturating_add(1) });
    sweep::wake(layer);
}

/// The base that a name leads to, and its marker if it may have pieces.
async fn victim(layer: &Layer, ctx: &Context, parent: Gfid, name: Bytes) -> Outcome<Option<(Iatt, Option<Marker>)>> {
    let mut xdata = None;
    format::ask(&mut xdata);
    let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata };
    let (stat, form) = match layer.child.fop(ctx, lookup).await {
        Ok(reply) if reply.stat.is_regular() => (reply.stat, Form::of(reply.xdata.as_ref())),
        Err(failure) if failure.errno != Errno::ENOENT => return Err(failure),
        Ok(_) | Err(_) => return Ok(None),
    };
    let (geometry, size) = match form {
        Form::Plain => return Ok(Some((stat, None))),
        Form::Sharded { block_bytes, totals } => (Geometry(block_bytes), totals.bytes().max(stat.size)),
        Form::Damaged => {
            let geometry = Geometry(layer.options.block_bytes);
            let indexes = pieces::listed(layer, &as_root(ctx), stat.gfid, u64::MAX).await?.unwrap_or_default();
            (geometry, indexes.last().map_or(0, |last| geometry.start_of(*last).saturating_add(1)))
        }
    };
    // A full base may be followed by a piece whose writer died before it stored the size.
    Ok(Some((stat, (size >= geometry.0.get()).then_some(Marker { base: stat.gfid, geometry, size }))))
}

/// `names`: how many the base had when it was looked up.
async fn with_marker(
    layer: &Arc<Layer>,
    ctx: &Context,
    marker: Marker,
    names: u32,
    request: Request,
) -> Outcome<Reply> {
    let (root, gfid) = (as_root(ctx), marker.base);
    let lock = match layer.directories.ensure(&root, Directory::Markers).await {
        Ok(()) => Some(HeldLock::of_marker(layer, ctx, gfid, EntrylkCmd::Lock).await?),
        Err(failure) if may_go_unmarked(&failure) => None,
        Err(failure) => return Err(failure),
    };
    let removal = async {
        // Two clients may each remove one of the last two names. The second to get the lock sees that it is the last.
        if names > 1 && has_several_names(layer, &root, gfid).await? {
            return layer.child.call(ctx, request).await;
        }
        let is_marked = match markers::write(layer, &root, marker).await {
            Err(failure) if !may_go_unmarked(&failure) => return Err(failure),
            written => written.is_ok(),
        };
        let outcome = layer.child.call(ctx, request).await;
        if !is_marked {
            layer.sweeper.remember(marker);
        }
        outcome
    };
    let outcome = removal.await;
    if let Some(lock) = lock {
        lock.unlock().await;
    }
    sweep::wake(layer);
    outcome
}

async fn has_several_names(layer: &Layer, root: &Context, gfid: Gfid) -> Outcome<bool> {
    match layer.child.fop(root, Stat { gfid, xdata: None }).await {
        // Another client has removed or replaced the file, which must not fail a rename over its name.
        Err(failure) if is_gone(&failure) => {
            cov_mark::hit!(victim_has_gone);
            Ok(false)
        }
        found => Ok(found?.stat.nlink > 1),
    }
}

/// Whether a file is removed although its marker could not be written. A full volume must let files go.
const fn may_go_unmarked(failure: &Failure) -> bool {
    matches!(failure.errno, Errno::ENOSPC | Errno::EDQUOT | Errno::EOPNOTSUPP)
}
