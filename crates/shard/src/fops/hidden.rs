//! Hides `/.shard` and the two xattrs from applications, with the errors that GlusterFS gives.

use mortar_types::fop::{Readdir, Readdirp};
use mortar_types::{Context, Dict, Errno, Iatt, Outcome, Reply, Request};

use super::attributes::show_whole;
use crate::format::{self, is_own_name, is_own_xattr};
use crate::layer::Layer;

/// Fails a request that names something hidden.
pub(super) fn refuse(ctx: &Context, request: &Request) -> Result<(), Errno> {
    use Request as R;
    let has_own = |dict: &Option<Dict>| dict.iter().flat_map(Dict::keys).any(|key| is_own_xattr(key.as_bytes()));
    let removes_own = |name: &[u8], xdata| is_own_xattr(name) || name.is_empty() && has_own(xdata);
    let (is_hidden, errno) = match request {
        R::Getxattr(r) => (r.name.as_deref().is_some_and(is_own_xattr), Errno::ENODATA),
        R::Fgetxattr(r) => (r.name.as_deref().is_some_and(is_own_xattr), Errno::ENODATA),
        R::Setxattr(r) => (has_own(&r.dict), Errno::EPERM),
        R::Fsetxattr(r) => (has_own(&r.dict), Errno::EPERM),
        R::Removexattr(r) => (removes_own(&r.name, &r.xdata), Errno::EPERM),
        R::Fremovexattr(r) => (removes_own(&r.name, &r.xdata), Errno::EPERM),
        R::Lookup(r) => (!r.name.is_empty() && is_own_name(r.parent, &r.name), Errno::EPERM),
        request => {
            let (made, removed) = request.made_and_removed();
            (made.into_iter().chain(removed).any(|(parent, name)| is_own_name(parent, name)), Errno::EPERM)
        }
    };
    if is_hidden && !ctx.is_internal() { Err(errno) } else { Ok(()) }
}

pub(super) async fn getxattr(layer: &Layer, ctx: &Context, request: Request) -> Outcome<Reply> {
    let mut reply = layer.child.call(ctx, request).await?;
    if let (false, Reply::DictReply(reply)) = (ctx.is_internal(), &mut reply) {
        format::strip_own_xattrs(&mut reply.dict);
    }
    Ok(reply)
}

pub(super) async fn readdir(layer: &Layer, ctx: &Context, mut request: Readdir) -> Outcome<Reply> {
    loop {
        let mut reply = layer.child.fop(ctx, request.clone()).await?;
        let next = reply.entries.last().map(|entry| entry.offset);
        reply.entries.retain(|entry| !is_own_name(request.gfid, &entry.name));
        match next {
            // An empty reply would end the caller's listing.
            Some(next) if reply.entries.is_empty() && !reply.eof => request.offset = next,
            _ => return Ok(reply.into()),
        }
    }
}

pub(super) async fn readdirp(layer: &Layer, ctx: &Context, mut request: Readdirp) -> Outcome<Reply> {
    format::ask(&mut request.xdata);
    let mut reply = loop {
        let mut reply = layer.child.fop(ctx, request.clone()).await?;
        let next = reply.entries.last().map(|entry| entry.entry.offset);
        reply.entries.retain(|entry| !is_own_name(request.gfid, &entry.entry.name));
        match next {
            Some(next) if reply.entries.is_empty() && !reply.eof => request.offset = next,
            _ => break reply,
        }
    };
    for entry in &mut reply.entries {
        if entry.stat.is_regular() && entry.xdata.is_none() {
            // The size may be that of a base. Without attributes, the caller looks the name up.
            entry.stat = Iatt::default();
        }
        show_whole(layer, &mut entry.stat, &mut entry.xdata);
    }
    Ok(reply.into())
}
