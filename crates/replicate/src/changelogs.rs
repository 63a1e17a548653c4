//! The counters (`trusted.afr.*`) in which the bricks keep dirty marks and accusations of copies that missed a change.

use std::sync::Arc;

use mortar_logic::replicate::changelog::{Changelog, Counters, Keys, Slot};
use mortar_logic::replicate::informed::PresenceReport;
use mortar_logic::replicate::lookup::final_errno;
use mortar_logic::replicate::quorum::Quorum;
use mortar_logic::replicate::readable::{self, most_marked};
use mortar_logic::replicate::verdict;
use mortar_set::all_children::Replies;
use mortar_set::children::Children;
use mortar_types::fop::{Fxattrop, Xattrop, XattropOp};
use mortar_types::{ChildSet, Context, Dict, Errno, Gfid, Outcome, Reply, Request, SubvolMap, keys};

use crate::fence::Fences;
use crate::informed::Reports;
use crate::scheme::OpenFd;

/// Reads and updates the counters of inodes.
pub(crate) struct Changelogs {
    pub(crate) children: Arc<Children>,
    pub(crate) fences: Arc<Fences>,
    pub(crate) keys: Keys,
}

impl Changelogs {
    /// Adds `dirty` to the dirty mark of an inode on the copies in `targets`, and 1 in `slot` for each accused copy.
    pub(crate) async fn mark(
        &self,
        gfid: Gfid,
        targets: ChildSet,
        accused: ChildSet,
        slot: Slot,
        dirty: Changelog,
        xdata: Option<Dict>,
    ) -> Marked {
        self.mark_with(gfid, targets, &verdict::accusations(accused, self.children.len(), slot), dirty, xdata).await
    }

    /// Like [`Self::mark`], with separate counts for each accused copy. Nothing is marked unless those copies can be fenced.
    pub(crate) async fn mark_with(
        &self,
        gfid: Gfid,
        targets: ChildSet,
        pending: &SubvolMap<Changelog>,
        dirty: Changelog,
        xdata: Option<Dict>,
    ) -> Marked {
        if let Err(refusal) = self.fences.fence(pending.select(|_, counts| *counts != Changelog::CLEAN)).await {
            return self.read(&pending.map(|id, _| targets[id].then(|| Err(refusal.clone()))));
        }
        self.record(gfid, targets, pending, dirty, xdata).await
    }

    /// Like [`Self::mark_with`], for a caller that has had its verdict [confirmed](Fences::confirm).
    pub(crate) async fn record(
        &self,
        gfid: Gfid,
        targets: ChildSet,
        pending: &SubvolMap<Changelog>,
        dirty: Changelog,
        xdata: Option<Dict>,
    ) -> Marked {
        let dict = Some(self.keys.xattrop(pending, dirty));
        let request: Request = Xattrop { gfid, op: XattropOp::AddArray, dict, xdata }.into();
        let replies = self.children.broadcast(&Context::default(), targets, &request).await;
        self.read(&replies)
    }

    /// Marks a directory dirty, so that the heal compares the name.
    pub(crate) async fn doubt_name(&self, dir: Gfid, name: &bytes::Bytes) -> Marked {
        let index = Dict::new().with(keys::XATTROP_ENTRY_CREATE, mortar_types::Value::Str(name.clone()));
        self.mark(
            dir,
            self.children.everybody(),
            ChildSet::NONE,
            Slot::Entry,
            Changelog::in_slot(Slot::Entry, 1),
            Some(index),
        )
        .await
    }

    /// (F)XATTROP of `dict` on the copies in `targets`, through the open file where there is one.
    pub(crate) async fn move_counters(
        &self,
        ctx: &Context,
        (gfid, open): (Gfid, Option<&Arc<OpenFd>>),
        targets: ChildSet,
        dict: &Dict,
        xdata: Option<&Dict>,
    ) -> Replies {
        self.children
            .each(targets, |id| {
                let (op, dict, xdata) = (XattropOp::AddArray, Some(dict.clone()), xdata.cloned());
                let request: Request = match open.and_then(|open| open.peek(id)) {
                    Some(fd) => Fxattrop { gfid, fd, op, dict, xdata }.into(),
                    None => Xattrop { gfid, op, dict, xdata }.into(),
                };
                self.children.get(id).call(ctx, request)
            })
            .await
    }

    pub(crate) fn read(&self, replies: &Replies) -> Marked {
        let done = replies.select(|_, reply| matches!(reply, Some(Ok(_))));
        let gone = replies.select(
            |_, reply| matches!(reply, Some(Err(failure)) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE)),
        );
        let counters = replies.map(|_, reply| match reply {
            Some(Ok(Reply::DictReply(reply))) => Some(self.keys.parse(reply.dict.as_ref())),
            _ => None,
        });
        let mut errnos = replies.iter().filter_map(|(_, reply)| reply.as_ref()?.as_ref().err()).peekable();
        let errno = errnos.peek().is_some().then(|| final_errno(errnos.map(|failure| failure.errno)));
        Marked { done, gone, counters, errno, arbiters: self.children.arbiters, quorum: self.children.quorum }
    }

    /// Fails unless the accusations are recorded on a quorum. This must hold before a change is acknowledged, because
    /// another client may not reach all copies. A copy on which the inode was removed meanwhile counts as recorded.
    pub(crate) fn must_be_recorded(&self, recorded: &Marked) -> Outcome<()> {
        if self.children.is_quorum(recorded.done.or(recorded.gone)) {
            return Ok(());
        }
        // EIO instead of a brick's errno, which would look like a refusal of a change that was made.
        Err(recorded.errno.filter(|errno| *errno == Errno::ENOTCONN).unwrap_or(Errno::EIO).into())
    }

    /// The xattrop dict that lowers the dirty mark of a file's contents.
    pub(crate) fn lowering(&self) -> Dict {
        self.keys.xattrop(&self.clean(), Changelog::in_slot(Slot::Data, 1).negated())
    }

    /// The xattrop dict that raises the dirty mark of a file's contents.
    pub(crate) fn raising(&self) -> Dict {
        self.keys.xattrop(&self.clean(), Changelog::in_slot(Slot::Data, 1))
    }

    pub(crate) fn clean(&self) -> SubvolMap<Changelog> {
        SubvolMap::filled(self.children.len(), Changelog::CLEAN)
    }
}

/// The result of a round of xattrops.
pub(crate) struct Marked {
    /// The copies that have the mark.
    pub(crate) done: ChildSet,
    /// The copies that no longer have the inode.
    pub(crate) gone: ChildSet,
    /// The counters that each copy in `done` returned. A brick replies with all of its counters.
    counters: SubvolMap<Option<Counters>>,
    /// The most significant errno of the copies that did not get the mark.
    pub(crate) errno: Option<Errno>,
    arbiters: Option<ChildSet>,
    quorum: Quorum,
}

impl Marked {
    /// The copies that have the mark and are not accused of having missed a change of this kind. When the mark was raised under
    /// the lock and before the change, this holds for as long as the lock does.
    pub(crate) fn informed(&self, slot: Slot) -> ChildSet {
        let said = SubvolMap::from_fn(self.counters.len(), |id| self.counters[id].as_ref());
        readable::unaccused(&said, slot, self.arbiters, self.quorum)
    }

    /// Each copy's report on the inode: its counters, absent, or no reply.
    pub(crate) fn reports(&self) -> Reports {
        self.counters.map(|id, said| match said {
            Some(counters) => PresenceReport::Present(counters.clone()),
            None if self.gone[id] => PresenceReport::Absent,
            None => PresenceReport::Silent,
        })
    }

    /// The informed copies that took part in every unfinished change of names. Concurrent changes of other names may
    /// have reached only some copies, so the result only tells which copies to ask.
    pub(crate) fn witnesses(&self) -> ChildSet {
        most_marked(&self.counters.map(|_, said| said.as_ref().map(|said| said.dirty)), self.informed(Slot::Entry))
    }

    /// Whether some copy has the mark, or none is needed because the inode was removed.
    pub(crate) fn is_recorded(&self) -> bool {
        !self.done.or(self.gone).is_empty()
    }

    /// Fails if no copy has the mark.
    pub(crate) fn or_errno(self) -> Outcome<()> {
        if self.done.is_empty() { Err(self.errno.unwrap_or(Errno::ENOTCONN).into()) } else { Ok(()) }
    }
}

/// Removes the counters from a reply: they are private to this layer and the bricks.
pub(crate) fn strip_counters(xdata: &mut Option<Dict>) {
    if let Some(xdata) = xdata {
        xdata.retain(|key, _| !key.starts_with(keys::XATTR_AFR_PREFIX));
    }
}
