//! Requests whose replies have the attributes of a base. Callers get those of the whole file.

use std::sync::Arc;

use mortar_types::fop::{Link, setattr_valid};
use mortar_types::{Context, Dict, Errno, Fd, Gfid, Iatt, Outcome, Reply, Request, keys};

use crate::format::{self, Form};
use crate::layer::{Layer, as_root};
use crate::state::file::Base;
use crate::steps::base::{self, Target};
use crate::steps::{pieces, sweep};

/// LOOKUP, STAT and FSTAT.
pub(super) async fn look(layer: &Arc<Layer>, ctx: &Context, mut request: Request) -> Outcome<Reply> {
    format::ask(request.xdata_mut());
    let sent = layer.files.sent();
    let mut reply = layer.child.call(ctx, request).await?;
    let (stat, xdata) = match &mut reply {
        Reply::LookupReply(reply) => (&mut reply.stat, &mut reply.xdata),
        Reply::StatReply(reply) => (&mut reply.stat, &mut reply.xdata),
        _ => return Err(Errno::EPROTO.into()),
    };
    base::learn(layer, stat, xdata.as_ref(), sent);
    show_whole(layer, stat, xdata);
    sweep::start(layer);
    Ok(reply)
}

/// Turns what a lookup or a listing says of a base into what it would say of the whole file.
pub(super) fn show_whole(layer: &Layer, stat: &mut Iatt, xdata: &mut Option<Dict>) {
    let form = if stat.is_regular() { Form::of(xdata.as_ref()) } else { Form::Plain };
    format::strip_own_xattrs(xdata);
    let is_base_all = match form {
        Form::Plain => true,
        Form::Damaged => false,
        Form::Sharded { totals, .. } => {
            let base = Base { stat: *stat, totals };
            match layer.files.get(stat.gfid).flatten() {
                Some(file) => *stat = file.memory.lock().whole(&base),
                None => totals.show_in(stat),
            }
            base.stat.size == stat.size
        }
    };
    if let Some(xdata) = xdata.as_mut().filter(|_| !is_base_all) {
        xdata.remove(keys::CONTENT);
    }
}

/// SETATTR and FSETATTR.
pub(super) async fn set(layer: &Arc<Layer>, ctx: &Context, mut request: Request) -> Outcome<Reply> {
    let (gfid, fd, valid) = match &request {
        Request::Setattr(r) => (r.gfid, Fd::ANONYMOUS, r.valid),
        Request::Fsetattr(r) => (r.gfid, r.fd, r.valid),
        _ => return Err(Errno::EINVAL.into()),
    };
    let dated = layer.files.get(gfid).flatten().filter(|_| valid & setattr_valid::MTIME != 0);
    // The time of an earlier write must not be stored after the one that the caller sets.
    let turn = match &dated {
        Some(file) => Some(file.turn.lock().await),
        None => None,
    };
    format::ask(request.xdata_mut());
    let outcome = layer.child.call(ctx, request).await;
    layer.files.forget(gfid);
    let Reply::ChangeReply(mut reply) = outcome? else { return Err(Errno::EPROTO.into()) };
    if let Some(file) = &dated {
        file.memory.lock().owed.mtime = None;
    }
    drop(turn);
    if Form::of(reply.xdata.as_ref()) != Form::Plain {
        show_whole(layer, &mut reply.post, &mut reply.xdata);
    } else if reply.post.is_regular() {
        // Not every brick returns xattrs with a SETATTR.
        reply.post = resized(layer, ctx, reply.post, fd).await?;
    }
    if reply.post.is_regular() {
        (reply.pre.size, reply.pre.blocks) = (reply.post.size, reply.post.blocks);
        if valid & setattr_valid::MODE != 0
            && let Err(failure) = pass_mode_on(layer, ctx, &reply.post, fd).await
        {
            tracing::info!(%gfid, %failure, "shards keep the former mode of their file");
        }
    }
    Ok(Reply::ChangeReply(reply))
}

/// The brick of a piece may lack the base. So it judges a host with limited rights by the piece's own mode.
async fn pass_mode_on(layer: &Layer, ctx: &Context, whole: &Iatt, fd: Fd) -> Outcome<()> {
    let Some(file) = base::sharded(layer, ctx, whole.gfid, fd).await? else { return Ok(()) };
    pieces::set_mode(layer, &as_root(ctx), whole, 1..file.geometry.count(whole.size)).await
}

pub(super) async fn link(layer: &Arc<Layer>, ctx: &Context, request: Link) -> Outcome<Reply> {
    let gfid = request.gfid;
    // Asked first, so that nothing can fail when the name has been made.
    let whole = whole_of(layer, ctx, gfid, Fd::ANONYMOUS).await?;
    let outcome = layer.child.fop(ctx, request).await;
    layer.files.forget(gfid);
    let mut reply = outcome?;
    if let Some(whole) = whole {
        (reply.stat.size, reply.stat.blocks, reply.stat.mtime) = (whole.size, whole.blocks, whole.mtime);
    }
    Ok(reply.into())
}

/// SETXATTR and REMOVEXATTR. An ACL changes the mode of the base.
pub(super) async fn change_xattrs(layer: &Layer, ctx: &Context, request: Request) -> Outcome<Reply> {
    let gfid = request.gfid().ok_or(Errno::EINVAL)?;
    let outcome = layer.child.call(ctx, request).await;
    layer.files.forget(gfid);
    outcome
}

/// The attributes of a regular file from a reply without xattrs, with the size of the whole file.
pub(super) async fn resized(layer: &Arc<Layer>, ctx: &Context, stat: Iatt, fd: Fd) -> Outcome<Iatt> {
    let whole = whole_of(layer, ctx, stat.gfid, fd).await?;
    Ok(whole.map_or(stat, |whole| Iatt { size: whole.size, blocks: whole.blocks, ..stat }))
}

/// The attributes of a sharded file; `None` for every other inode.
async fn whole_of(layer: &Arc<Layer>, ctx: &Context, gfid: Gfid, fd: Fd) -> Outcome<Option<Iatt>> {
    let Some(file) = base::sharded(layer, ctx, gfid, fd).await? else { return Ok(None) };
    let target = Target { layer, ctx, file: &file, fd };
    Ok(Some(target.whole(&target.base().await?)))
}
