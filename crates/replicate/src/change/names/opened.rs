//! What a CREATE opens on the bricks: its own file, or one that was there.

use std::sync::Arc;

use mortar_set::all_children::Replies;
use mortar_types::fop::{CreateReply, Release, Stat};
use mortar_types::{ChildSet, Context, Errno, Fd, Gfid, Iatt, Outcome, Reply, Request, SubvolMap, keys};

use crate::read::Reader;
use crate::scheme::Fds;

/// The gfid that a CREATE asks for.
pub(super) fn created_as(request: &Request) -> Option<Gfid> {
    let Request::Create(create) = request else { return None };
    create.xdata.as_ref()?.get_gfid(keys::GFID_REQ)
}

/// Whether a CREATE has opened a file that has a past, so that its success does not tell which copies are good. Another
/// client has made the file, or has written to it since an earlier attempt of this request.
pub(super) fn was_there(request: &Request, done: ChildSet, replies: &Replies) -> bool {
    let has_past = |stat: &Iatt| Some(stat.gfid) != created_as(request) || stat.size > 0;
    done.iter().any(|id| matches!(&replies[id], Some(Ok(Reply::CreateReply(reply))) if has_past(&reply.stat)))
}

/// Takes the attributes of a file that was there from a good copy. Closes the file if there is none.
pub(super) async fn require_good_copy(reader: &Reader, ctx: &Context, created: &mut CreateReply) -> Outcome<()> {
    // By gfid: for a lead, the bricks have closed the file again.
    match reader.read(ctx, Stat { gfid: created.stat.gfid, xdata: None }.into()).await {
        Ok(Reply::StatReply(good)) => created.stat = good.stat,
        // A file that was removed meanwhile has still been opened.
        Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => {}
        outcome => {
            reader.fds.release(created.fd);
            return Err(outcome.err().unwrap_or_else(|| Errno::EPROTO.into()));
        }
    }
    Ok(())
}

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
