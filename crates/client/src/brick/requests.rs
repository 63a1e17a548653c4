//! Dispatches each request: to the open files, or straight to the connection.

use std::sync::Arc;
use std::time::Instant;

use mortar_types::fop::{Create, Lk, Open, Release, Releasedir};
use mortar_types::open_flags::O_DIRECT;
use mortar_types::{Context, Errno, Outcome, Reply, Request, Value, keys};

use super::shared::Shared;
use crate::link::Link;
use crate::listing;
use crate::unsynced::DiskUse;

impl Shared {
    pub(super) async fn call(self: &Arc<Self>, ctx: &Context, request: Request) -> Outcome<Reply> {
        if let Request::Release(Release { fd, .. }) | Request::Releasedir(Releasedir { fd, .. }) = &request {
            return Ok(self.release(*fd).await);
        }
        let link = self.link.load_full().ok_or(Errno::ENOTCONN)?;
        // A set answers for the locks and the unsynced changes of all its bricks together.
        let is_alone = !self.options.load().is_in_set;
        if is_alone && request.kind().is_change() && ctx.locked_since().is_some_and(|at| at < link.began) {
            return Err(Errno::ENOTCONN.into());
        }
        let used = if is_alone && link.abilities.promises { DiskUse::of(&request) } else { None };
        let mut reply = self.send(link, ctx, request).await?;
        if let Some(used) = used {
            self.unsynced.lock().answered(&used, &mut reply, Instant::now())?;
        }
        Ok(reply)
    }

    async fn send(self: &Arc<Self>, link: Arc<Link>, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        if let Request::Lk(Lk { xdata: Some(xdata), .. }) = &mut request
            && link.touch.saw_restart
            && xdata.contains(keys::LOCK_RECLAIM)
        {
            xdata.set(keys::LOCK_SAW_RESTART, Value::Int(1));
        }
        match &request {
            Request::Open(_) | Request::Opendir(_) | Request::Create(_) => {
                if let Request::Open(Open { flags, .. }) | Request::Create(Create { flags, .. }) = &mut request {
                    // O_DIRECT is meant for the client's caches. On a brick it would impose the disk's alignment rules.
                    // GlusterFS filters it with `filter-O_DIRECT`; here that is always on.
                    *flags &= !O_DIRECT;
                }
                self.open(link, ctx, request).await
            }
            _ => {
                self.open_for(&link, &mut request).await?;
                if !link.abilities.compounds {
                    drop_layout_guard(&mut request);
                }
                let is_for_reading = self.is_for_reading(&request);
                self.translate(&mut request, link.generation)?;
                match request {
                    Request::Read(read) if is_for_reading => self.read(&link, ctx, read).await,
                    Request::Readdirp(request) if !link.abilities.compounds => {
                        Ok(listing::list(&link, ctx, request).await?.into())
                    }
                    request => link.call(ctx, &request).await,
                }
            }
        }
    }
}

/// GlusterFS's bricks check the parent's layout for CREATE and MKDIR only. With MKNOD and SYMLINK they would store it as an
/// xattr of the new inode.
fn drop_layout_guard(request: &mut Request) {
    if matches!(request, Request::Mknod(_) | Request::Symlink(_))
        && let Some(xdata) = request.xdata_mut()
        && xdata.remove(keys::PREOP_PARENT_KEY).is_some()
    {
        xdata.remove(keys::XATTR_DHT);
    }
}

#[cfg(test)]
mod tests {
    use mortar_types::fop::{Mkdir, Mknod};
    use mortar_types::{Dict, Gfid, Value};

    use super::*;

    #[test]
    fn a_node_loses_the_layout_guard_and_a_directory_keeps_it() {
        let guard = Dict::new().with(keys::PREOP_PARENT_KEY, Value::str(keys::XATTR_DHT));
        let (parent, name, xdata) = (Gfid::ROOT, "a", Some(guard.with(keys::XATTR_DHT, Value::ptr("layout"))));
        let keys_left = |mut request: Request| {
            drop_layout_guard(&mut request);
            request.xdata().map(Dict::len)
        };
        let mknod = Mknod { parent, dev: 0, mode: 0, umask: 0, name: name.into(), xdata: xdata.clone() };
        let mkdir = Mkdir { parent, mode: 0, umask: 0, name: name.into(), xdata };
        assert_eq!([keys_left(mknod.into()), keys_left(mkdir.into())], [Some(0), Some(2)]);
    }
}
