//! Finds out whether a file is sharded, and how large it is.

use std::sync::Arc;

use mortar_types::fop::{Fstat, Removexattr, Stat};
use mortar_types::{Context, Dict, Errno, Fd, Gfid, Iatt, Outcome, keys};

use crate::format::{self, Form};
use crate::geometry::Geometry;
use crate::layer::{Layer, as_root};
use crate::state::file::{Base, File};
use crate::state::files::Sent;

/// A sharded file as one request reaches it.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) layer: &'a Arc<Layer>,
    pub(crate) ctx: &'a Context,
    pub(crate) file: &'a Arc<File>,
    /// The request's fd of the base; anonymous if it has none.
    pub(crate) fd: Fd,
}

impl Target<'_> {
    /// The base, from memory while that is valid.
    ///
    /// Every request gets the base before it uses a piece. That keeps this client known at the base's bricks, which
    /// recall the size from it, and recall other clients' claims for it.
    pub(crate) async fn base(self) -> Outcome<Base> {
        match self.remembered_base() {
            Some(base) => Ok(base),
            None => self.fresh_base().await,
        }
    }

    pub(crate) fn remembered_base(self) -> Option<Base> {
        self.layer.files.base(self.file, self.layer.believed_for())
    }

    /// The base as the bricks have it now.
    pub(crate) async fn fresh_base(self) -> Outcome<Base> {
        let found = inspect(self.layer, self.ctx, self.file.gfid, self.fd).await?;
        found.map(|(_, base)| base).ok_or_else(|| Errno::EIO.into())
    }

    /// Removes the capabilities that the base is known to have. A brick's kernel does that only if the base itself changes.
    pub(crate) async fn drop_capabilities(self) -> Outcome<()> {
        if !self.file.memory.lock().is_capable {
            return Ok(());
        }
        let removal = Removexattr { gfid: self.file.gfid, name: keys::XATTR_CAPABILITY.into(), xdata: None };
        // They may be gone already, and so may the file's name. A squashed root cannot remove them.
        let excused = [Errno::ENODATA, Errno::ENOENT, Errno::ESTALE, Errno::EPERM, Errno::EACCES];
        match self.layer.child.fop(&as_root(self.ctx), removal).await {
            Err(failure) if !excused.contains(&failure.errno) => return Err(failure),
            _ => self.file.memory.lock().is_capable = false,
        }
        Ok(())
    }

    /// The attributes of the whole file.
    pub(crate) fn whole(self, base: &Base) -> Iatt {
        self.file.memory.lock().whole(base)
    }
}

/// The sharded file that an inode is; `None` for every other inode.
pub(crate) async fn sharded(layer: &Layer, ctx: &Context, gfid: Gfid, fd: Fd) -> Outcome<Option<Arc<File>>> {
    if let Some(open) = layer.fds.get(fd) {
        return Ok(open.file);
    }
    match layer.files.get(gfid) {
        Some(file) => Ok(file),
        None => Ok(inspect(layer, ctx, gfid, fd).await?.map(|(file, _)| file)),
    }
}

/// Learns from attributes that were fetched with [`format::ask`]. Returns the file and its base if it is sharded.
pub(crate) fn learn(layer: &Layer, stat: &Iatt, xdata: Option<&Dict>, sent: Sent) -> Option<(Arc<File>, Base)> {
    if !stat.is_regular() {
        return None;
    }
    match Form::of(xdata) {
        Form::Sharded { block_bytes, totals } => {
            let (file, base) = (layer.files.sharded(stat.gfid, Geometry(block_bytes)), Base { stat: *stat, totals });
            layer.files.learn(&file, base, sent);
            file.memory.lock().is_capable |= xdata.is_some_and(|xdata| xdata.contains(keys::XATTR_CAPABILITY));
            return Some((file, base));
        }
        Form::Plain => layer.files.learn_plain(stat.gfid),
        Form::Damaged => layer.files.forget(stat.gfid),
    }
    None
}

/// Asks the bricks about an inode. Fails for a damaged file: its base alone would pass for all of it.
async fn inspect(layer: &Layer, ctx: &Context, gfid: Gfid, fd: Fd) -> Outcome<Option<(Arc<File>, Base)>> {
    let (root, sent, mut xdata) = (as_root(ctx), layer.files.sent(), None);
    format::ask(&mut xdata);
    let reply = if fd.is_anonymous() {
        layer.child.fop(&root, Stat { gfid, xdata }).await?
    } else {
        layer.child.fop(&root, Fstat { gfid, fd, xdata }).await?
    };
    if reply.stat.is_regular() && Form::of(reply.xdata.as_ref()) == Form::Damaged {
        tracing::error!(%gfid, "the xattrs trusted.glusterfs.shard.* of a file are damaged, so its size is not known");
        return Err(Errno::EIO.into());
    }
    Ok(learn(layer, &reply.stat, reply.xdata.as_ref(), sent))
}
