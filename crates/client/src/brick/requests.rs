//! Dispatches each request: to the open files, to the locks, or straight to the connection.

use std::sync::Arc;

use mortar_types::fop::{Create, Open, Release, Releasedir};
use mortar_types::open_flags::O_DIRECT;
use mortar_types::{Context, Errno, Outcome, Reply, Request, keys};

use super::shared::Shared;
use crate::held_locks::gfid_of;
use crate::listing;

impl Shared {
    pub(super) async fn call(self: &Arc<Self>, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let link = self.link.load_full();
        if let Request::Release(Release { fd, .. }) | Request::Releasedir(Releasedir { fd, .. }) = &request {
            self.locks.lock().book.release(gfid_of(&request), *fd);
            return Ok(self.release(*fd).await);
        }
        let link = match link {
            Some(link) => link,
            None => match self.give_back_offline(ctx, &request) {
                Some(reply) => return Ok(reply),
                None => self.link.load_full().ok_or(Errno::ENOTCONN)?,
            },
        };
        match &request {
            Request::Open(_) | Request::Opendir(_) | Request::Create(_) => {
                if let Request::Open(Open { flags, .. }) | Request::Create(Create { flags, .. }) = &mut request {
                    // O_DIRECT is meant for the client's caches. On a brick it would impose the disk's alignment rules.
                    // GlusterFS filters it with `filter-O_DIRECT`; here that is always on.
                    *flags &= !O_DIRECT;
                }
                self.open(link, ctx, request).await
            }
            Request::Lk(_) | Request::Flush(_) => self.lock(&link, ctx, request).await,
            _ => {
                self.open_for(&link, &mut request).await?;
                if !link.compounds {
                    drop_layout_guard(&mut request);
                }
                let is_for_reading = self.is_for_reading(&request);
                self.translate(&mut request, link.generation)?;
                match request {
                    Request::Read(read) if is_for_reading => self.read(&link, ctx, read).await,
                    Request::Readdirp(request) if !link.compounds => {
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
