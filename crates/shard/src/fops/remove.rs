//! UNLINK, and RENAME onto a file.
//!
//! Before a file with several pieces loses its last name, it gets a marker, and its pieces are removed in the
//! background ([`crate::steps::sweep`]). If the client dies before the name is gone, the sweep finds the base and removes
//! only the marker. The marker is locked until then, so that no sweep takes a removal under way for a failed one.

use std::sync::Arc;

use bytes::Bytes;
use mortar_types::fop::{EntrylkCmd, Lookup};
use mortar_types::{Context, Errno, Failure, Fd, Gfid, Iatt, Outcome, Reply, Request};

use super::attributes::resized;
use crate::format;
use crate::layer::{Layer, as_root};
use crate::state::file::{Base, File};
use crate::steps::base::{self, Target};
use crate::steps::directories::Directory;
use crate::steps::locks::HeldLock;
use crate::steps::markers::{self, Marker};
use crate::steps::sweep;

pub(super) async fn remove(layer: &Arc<Layer>, ctx: &Context, request: Request) -> Outcome<Reply> {
    let (parent, name) = match &request {
        Request::Unlink(r) => (r.parent, r.name.clone()),
        Request::Rename(r) => (r.new_parent, r.new_name.clone()),
        _ => return Err(Errno::EINVAL.into()),
    };
    let victim = victim(layer, ctx, parent, name).await?;
    let outcome = match &victim {
        Some((file, base)) if file.geometry.count(base.size()) > 1 => {
            with_marker(Target { layer, ctx, file, fd: Fd::ANONYMOUS }, base, request).await
        }
        _ => layer.child.call(ctx, request).await,
    };
    if let Some((file, _)) = victim {
        layer.files.forget(file.gfid);
    }
    let mut reply = outcome?;
    if let Reply::RenameReply(reply) = &mut reply
        && reply.stat.is_regular()
    {
        // The rename is done, so a failure only leaves the caller without attributes.
        reply.stat = resized(layer, ctx, reply.stat, Fd::ANONYMOUS).await.unwrap_or_else(|_| Iatt::default());
    }
    Ok(reply)
}

/// The sharded file that a name leads to.
async fn victim(layer: &Layer, ctx: &Context, parent: Gfid, name: Bytes) -> Outcome<Option<(Arc<File>, Base)>> {
    let (sent, mut xdata) = (layer.files.sent(), None);
    format::ask(&mut xdata);
    match layer.child.fop(ctx, Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata }).await {
        Ok(reply) => Ok(base::learn(layer, &reply.stat, reply.xdata.as_ref(), sent)),
        Err(failure) if failure.errno == Errno::ENOENT => Ok(None),
        Err(failure) => Err(failure),
    }
}

async fn with_marker(target: Target<'_>, seen: &Base, request: Request) -> Outcome<Reply> {
    let Target { layer, ctx, file, .. } = target;
    let root = as_root(ctx);
    let marker = |base: &Base| Marker { base: file.gfid, geometry: file.geometry, size: base.size() };
    let lock = match layer.directories.ensure(&root, Directory::Markers).await {
        Ok(()) => Some(HeldLock::of_marker(layer, ctx, file.gfid, EntrylkCmd::Lock).await?),
        Err(failure) if may_go_unmarked(&failure) => None,
        Err(failure) => return Err(failure),
    };
    let removal = async {
        // Two clients may each remove one of the last two names. The second to get the lock sees that it is the last.
        let base = if seen.stat.nlink > 1 { target.fresh_base().await? } else { *seen };
        if base.stat.nlink > 1 {
            return layer.child.call(ctx, request).await;
        }
        let is_marked = match markers::write(layer, &root, marker(&base)).await {
            Err(failure) if !may_go_unmarked(&failure) => return Err(failure),
            written => written.is_ok(),
        };
        let outcome = layer.child.call(ctx, request).await;
        if !is_marked {
            layer.sweeper.remember(marker(&base));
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

/// Whether a file is removed although its marker could not be written. A full volume must let files go.
const fn may_go_unmarked(failure: &Failure) -> bool {
    matches!(failure.errno, Errno::ENOSPC | Errno::EDQUOT | Errno::EOPNOTSUPP)
}
