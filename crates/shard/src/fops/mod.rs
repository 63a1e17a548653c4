//! Which part of the layer serves a request.

mod attributes;
mod hidden;
mod leftovers;
mod open;
mod read;
mod remove;
mod seek;
mod sync;
mod torn;
mod truncate;
mod write;

use std::sync::Arc;

use mortar_types::fop::{CopyFileRange, LockType};
use mortar_types::{Context, Effect, Errno, Fd, Outcome, Reply, Request};

use crate::layer::Layer;
use crate::steps::base::{self, Target};

pub(crate) async fn perform(layer: &Arc<Layer>, ctx: &Context, request: Request) -> Outcome<Reply> {
    use Request as R;
    hidden::refuse(ctx, &request)?;
    match request {
        R::Lookup(_) | R::Stat(_) | R::Fstat(_) => attributes::look(layer, ctx, request).await,
        R::Setattr(_) | R::Fsetattr(_) => attributes::set(layer, ctx, request).await,
        R::Link(request) => attributes::link(layer, ctx, request).await,
        R::Readdir(request) => hidden::readdir(layer, ctx, request).await,
        R::Readdirp(request) => hidden::readdirp(layer, ctx, request).await,
        R::Getxattr(_) | R::Fgetxattr(_) => hidden::getxattr(layer, ctx, request).await,
        R::Setxattr(_) | R::Fsetxattr(_) | R::Removexattr(_) | R::Fremovexattr(_) => {
            attributes::change_xattrs(layer, ctx, request).await
        }
        R::Create(request) => open::create(layer, ctx, request).await,
        R::Mknod(request) => open::mknod(layer, ctx, request).await,
        R::Open(request) => open::open(layer, ctx, request).await,
        R::Release(request) => open::release(layer, ctx, request).await,
        R::Unlink(_) | R::Rename(_) => remove::remove(layer, ctx, request).await,
        R::CopyFileRange(request) => copy(layer, ctx, request).await,
        R::Read(_) | R::Seek(_) | R::Fsync(_) | R::Flush(_) | R::Lk(_) => on_file(layer, ctx, request).await,
        R::Write(_) | R::Truncate(_) | R::Ftruncate(_) | R::Fallocate(_) | R::Discard(_) | R::Zerofill(_) => {
            on_file(layer, ctx, request).await
        }
        request => layer.child.call(ctx, request).await,
    }
}

/// A request that concerns the contents of one file.
async fn on_file(layer: &Arc<Layer>, ctx: &Context, request: Request) -> Outcome<Reply> {
    let (gfid, fd) = (request.gfid().ok_or(Errno::EINVAL)?, request.fd().unwrap_or(Fd::ANONYMOUS));
    let Some(file) = base::sharded(layer, ctx, gfid, fd).await? else { return layer.child.call(ctx, request).await };
    let target = Target { layer, ctx, file: &file, fd };
    if request.effect() != Effect::Contents {
        return on_sharded(target, request).await;
    }
    target.drop_capabilities().await?;
    let reply = on_sharded(target, request).await?;
    // The change may only just have fetched the base.
    target.drop_capabilities().await.map(|()| reply)
}

async fn on_sharded(target: Target<'_>, request: Request) -> Outcome<Reply> {
    let Target { layer, ctx, .. } = target;
    match request {
        Request::Read(request) => read::read(target, &request).await,
        Request::Seek(request) => seek::seek(target, &request).await,
        Request::Write(request) => write::write(target, request).await,
        Request::Fallocate(_) | Request::Discard(_) | Request::Zerofill(_) => {
            write::change_range(target, request).await
        }
        Request::Truncate(request) => truncate::truncate(target, request.offset).await.map(Reply::from),
        Request::Ftruncate(request) => truncate::truncate(target, request.offset).await.map(Reply::from),
        Request::Fsync(request) => sync::fsync(target, request).await,
        request => {
            let locks = matches!(&request, Request::Lk(lk) if lk.kind != LockType::Unlock);
            if !locks {
                // The next client to open or lock the file finds its times and blocks.
                target.pay().await;
            }
            let reply = layer.child.call(ctx, request).await?;
            if locks {
                target.check_unpromised().await;
            }
            Ok(reply)
        }
    }
}

/// Bricks copy only between plain files. After EXDEV the kernel reads and writes instead.
async fn copy(layer: &Layer, ctx: &Context, request: CopyFileRange) -> Outcome<Reply> {
    for (gfid, fd) in [(request.gfid_in, request.fd_in), (request.gfid_out, request.fd_out)] {
        if base::sharded(layer, ctx, gfid, fd).await?.is_some() {
            return Err(Errno::EXDEV.into());
        }
    }
    layer.child.call(ctx, request.into()).await
}
