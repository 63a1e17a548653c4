//! Making, opening and closing files.
//!
//! The base of a sharded file is opened without `O_APPEND` and `O_TRUNC`: a brick would apply them to the base alone.

use std::sync::Arc;

use mortar_types::fop::{Create, CreateReply, Mknod, Open, Release};
use mortar_types::open_flags::{O_ACCMODE, O_APPEND, O_CREAT, O_EXCL, O_TRUNC};
use mortar_types::{Along, Context, Fd, FileType, Gfid, Outcome, Remarks, Reply, Value, keys};

use super::truncate::truncate;
use crate::format::{self, BLOCK_BYTES, Totals};
use crate::geometry::Geometry;
use crate::layer::{Layer, as_root};
use crate::state::fds::OpenFile;
use crate::state::file::{Base, File};
use crate::steps::base::{self, Target};
use crate::steps::{markers, sweep};

pub(super) async fn create(layer: &Arc<Layer>, ctx: &Context, mut request: Create) -> Outcome<Reply> {
    let (flags, block_bytes) = (request.flags, layer.options.block_bytes);
    debug_assert_eq!(flags & O_TRUNC, 0, "the mount truncates a file that was there by a request of its own");
    request.flags &= !O_APPEND;
    let xdata = request.xdata.get_or_insert_default();
    let gfid = xdata.get_gfid(keys::GFID_REQ).unwrap_or_else(Gfid::random);
    xdata.set(keys::GFID_REQ, Value::Gfid(gfid));
    let totals = first_totals(&mut request.along, block_bytes.get());
    format::give(xdata, block_bytes, totals);
    let sent = layer.files.sent();
    let reply = layer.child.fop(ctx, request).await?;
    if reply.stat.gfid != gfid {
        let opened = (reply.stat.gfid, reply.fd);
        return or_close(layer, ctx, opened, adopt_existing(layer, ctx, reply, flags).await).await;
    }
    let (file, fd) = (layer.files.sharded(gfid, Geometry(block_bytes)), reply.fd);
    file.memory.lock().made = Some(tokio::time::Instant::now());
    // No brick recalls what a lead has replied.
    if !Remarks::of(reply.xdata.as_ref()).is_led {
        layer.files.learn(&file, Base { stat: reply.stat, totals }, sent);
    }
    if totals.size > 0 && !reply.done.has_contents {
        // The contents stayed behind and come in a write of their own.
        let target = Target { layer, ctx, file: &file, fd };
        let emptied = target.until_turn_holds(|| async { target.size_turn().await?.truncate_to(0).await });
        or_close(layer, ctx, (gfid, fd), emptied.await).await?;
    }
    if !reply.done.is_closed {
        layer.fds.insert(fd, OpenFile { file: Some(file), flags });
    }
    Ok(reply.into())
}

/// The size that a new file has with the contents that its CREATE carries. Contents that do not fit into the base are
/// taken out, and the caller writes them separately.
fn first_totals(along: &mut Along, block_bytes: u64) -> Totals {
    let Along { contents, closes } = along;
    let bytes = contents.as_ref().map_or(0, |contents| contents.data.len() as u64);
    if bytes <= block_bytes {
        return Totals { size: bytes.cast_signed(), blocks: bytes.div_ceil(BLOCK_BYTES).cast_signed() };
    }
    (*contents, *closes) = (None, false);
    Totals::default()
}

/// A CREATE has opened a file that was there, and has left `O_APPEND` out.
async fn adopt_existing(layer: &Arc<Layer>, ctx: &Context, mut reply: CreateReply, flags: u32) -> Outcome<Reply> {
    let (gfid, fd) = (reply.stat.gfid, reply.fd);
    let file = base::sharded(layer, ctx, gfid, fd).await?;
    if let Some(file) = &file {
        let target = Target { layer, ctx, file, fd };
        target.check_unpromised().await;
        reply.stat = target.whole(&target.base().await?);
    } else if flags & O_APPEND != 0 {
        let flags = flags & !(O_CREAT | O_EXCL);
        reply.fd = layer.child.fop(ctx, Open { gfid, flags, xdata: None }).await?.fd;
        close(layer, ctx, (gfid, fd)).await;
    }
    layer.fds.insert(reply.fd, OpenFile { file, flags });
    Ok(reply.into())
}

pub(super) async fn mknod(layer: &Layer, ctx: &Context, mut request: Mknod) -> Outcome<Reply> {
    // As for mknod(2), a mode without a type stands for a regular file.
    if FileType::from_mode(request.mode).is_none_or(|kind| kind == FileType::Regular) {
        format::give(request.xdata.get_or_insert_default(), layer.options.block_bytes, Totals::default());
    }
    layer.child.call(ctx, request.into()).await
}

pub(super) async fn open(layer: &Arc<Layer>, ctx: &Context, mut request: Open) -> Outcome<Reply> {
    let (gfid, flags) = (request.gfid, request.flags);
    let file = base::sharded(layer, ctx, gfid, Fd::ANONYMOUS).await?;
    if file.is_some() {
        request.flags &= !(O_APPEND | O_TRUNC);
    }
    let reply = layer.child.fop(ctx, request).await?;
    if let Some(file) = &file {
        let begun = begin_use(Target { layer, ctx, file, fd: reply.fd }, flags).await;
        or_close(layer, ctx, (gfid, reply.fd), begun).await?;
    }
    layer.fds.insert(reply.fd, OpenFile { file, flags });
    Ok(reply.into())
}

/// What follows the OPEN of a base.
async fn begin_use(target: Target<'_>, flags: u32) -> Outcome<()> {
    target.check_unpromised().await;
    if flags & O_TRUNC == 0 {
        return Ok(());
    }
    // An fd for reading cannot truncate. Without an fd, the caller's right to write is checked.
    let fd = if flags & O_ACCMODE == 0 { Fd::ANONYMOUS } else { target.fd };
    truncate(Target { fd, ..target }, 0).await.map(drop)
}

pub(super) async fn release(layer: &Arc<Layer>, ctx: &Context, request: Release) -> Outcome<Reply> {
    let is_removed = match layer.fds.remove(request.fd) {
        Some(file) => end_use(layer, ctx, &file, request.fd).await,
        None => false,
    };
    let outcome = layer.child.call(ctx, request.into()).await;
    if is_removed {
        sweep::wake(layer);
    }
    outcome
}

/// What precedes the last close of a file. Returns whether it has pieces and no name. It may have had a single piece
/// when it was removed, and so no marker.
async fn end_use(layer: &Arc<Layer>, ctx: &Context, file: &Arc<File>, fd: Fd) -> bool {
    let target = Target { layer, ctx, file, fd };
    target.pay().await;
    if !file.memory.lock().may_have_pieces(file.geometry) {
        return false;
    }
    let Ok(base) = target.base().await else { return false };
    let is_removed = base.stat.nlink == 0 && file.geometry.count(base.size()) > 1;
    if is_removed {
        markers::leave(layer, &as_root(ctx), file, base.size()).await;
    } else if !base.totals.is_possible() && !std::mem::replace(&mut file.memory.lock().is_recounted, true) {
        // A client that may only read leaves the count to others.
        let _ = target.recount().await;
    }
    is_removed
}

/// Closes the file if `outcome`, a later step of opening it, has failed: the caller will never get its fd.
async fn or_close<T>(layer: &Layer, ctx: &Context, opened: (Gfid, Fd), outcome: Outcome<T>) -> Outcome<T> {
    if outcome.is_err() {
        close(layer, ctx, opened).await;
    }
    outcome
}

async fn close(layer: &Layer, ctx: &Context, (gfid, fd): (Gfid, Fd)) {
    // If this fails, the bricks close the file with the connection.
    let _ = layer.child.fop(ctx, Release { gfid, fd, xdata: None }).await;
}
