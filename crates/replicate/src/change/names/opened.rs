//! The fds that a CREATE opens on the bricks.

use std::sync::Arc;

use mortar_set::all_children::Replies;
use mortar_types::fop::Release;
use mortar_types::{Context, Fd, Gfid, Reply, SubvolMap};

use crate::scheme::Fds;

/// The fds that a CREATE opened on the bricks and that the caller may never get. Dropping this closes the fds that were
/// not taken. Otherwise the bricks would keep unlinked files until the client disconnects.
pub(super) struct OpenedByCreate {
    owner: Arc<Fds>,
    opener: Context,
    fds: SubvolMap<Option<(Gfid, Fd)>>,
}

impl OpenedByCreate {
    pub(super) fn new(owner: &Arc<Fds>, opener: &Context, replies: &Replies) -> Self {
        let fds = replies.map(|_, reply| match reply {
            Some(Ok(Reply::CreateReply(reply))) => Some((reply.stat.gfid, reply.fd)),
            _ => None,
        });
        Self { owner: Arc::clone(owner), opener: opener.clone(), fds }
    }

    /// The fds of the file that the caller gets.
    pub(super) fn take(&mut self, gfid: Gfid) -> SubvolMap<Option<Fd>> {
        let ids = self.fds.ids();
        let taken = ids.map(|id| self.fds[id].take_if(|(opened, _)| *opened == gfid).map(|(_, fd)| fd));
        taken.collect::<Vec<_>>().into()
    }
}

impl Drop for OpenedByCreate {
    fn drop(&mut self) {
        for (id, fd) in self.fds.iter() {
            if let Some((gfid, fd)) = fd {
                self.owner.close_on(id, self.opener.clone(), Release { gfid: *gfid, fd: *fd, xdata: None }.into());
            }
        }
    }
}
