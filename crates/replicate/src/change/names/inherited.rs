//! The rights that a new inode inherits from its directory: group, set-group-id bit and ACLs.
//!
//! Each brick takes them from its own copy of the directory. A copy whose attributes are not healed yet passes on
//! wrong ones, so the new inode needs a heal there too.

use std::sync::Arc;

use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_logic::replicate::verdict::{Answer, Verdict};
use mortar_set::all_children::Replies;
use mortar_set::children::Children;
use mortar_types::fop::Lookup;
use mortar_types::{ChildSet, Context, Dict, Gfid, Outcome, Reply, Request, SubvolId, Value, keys};

use super::run::new_gfid;
use super::{makes_inode, stat_of};
use crate::read::copies::Copies;

const ACLS: [&str; 2] = [keys::XATTR_ACL_ACCESS, keys::XATTR_ACL_DEFAULT];

/// The directory of a new inode, and the copies that had its right attributes before the inode was made.
pub(super) struct Parent {
    gfid: Gfid,
    good: ChildSet,
    /// The gfid that the request gives to a new inode.
    child: Gfid,
}

pub(super) struct InheritedRights {
    pub(super) children: Arc<Children>,
    pub(super) copies: Arc<Copies>,
}

impl InheritedRights {
    /// To be called before the change: afterwards the directory may be healed. `None` if there is nothing to compare.
    pub(super) async fn parent(&self, request: &Request, targets: ChildSet) -> Option<Parent> {
        let (gfid, _) = request.made_and_removed().0.filter(|_| makes_inode(request) && targets.len() > 1)?;
        let good = match self.copies.inodes.get(gfid).known(self.children.generation()) {
            Some(known) => known.readable.metadata,
            None => self.good_now(gfid).await?,
        };
        Some(Parent { gfid, good, child: request.xdata()?.get_gfid(keys::GFID_REQ)? })
    }

    /// Accuses the copies of the new inode that have inherited wrong rights. Returns a right copy if there were any.
    ///
    /// # Errors
    /// No copy has the accusation, so the wrong rights might stay.
    pub(super) async fn accuse_wrong(
        &self,
        parent: Option<Parent>,
        verdict: &Verdict,
        replies: &Replies,
    ) -> Outcome<Option<Answer>> {
        let Some((gfid, wrong)) = self.find_wrong(parent, verdict, replies).await else { return Ok(None) };
        let right = verdict.done.minus(wrong);
        let marked =
            Box::pin(self.copies.changelogs.mark(gfid, right, wrong, Slot::Metadata, Changelog::CLEAN, None)).await;
        self.copies.inodes.get(gfid).forget();
        if !marked.is_recorded() {
            marked.or_errno()?;
        }
        Ok(self.children.with_contents(right).iter().next().map(Answer::From))
    }

    /// The new inode, and its copies that have inherited wrong rights, if there are any.
    async fn find_wrong(
        &self,
        parent: Option<Parent>,
        verdict: &Verdict,
        replies: &Replies,
    ) -> Option<(Gfid, ChildSet)> {
        let (parent, gfid, done) = (parent?, new_gfid(replies, verdict)?, verdict.done);
        // A CREATE has opened an older file, whose good copies need not be those of its directory.
        if gfid != parent.child {
            return None;
        }
        let made = |id: SubvolId| stat_of(replies[id].as_ref()?.as_ref().ok()?).map(|stat| (stat.gid, stat.mode));
        let mut good = parent.good.and(done);
        if good == done {
            let first = made(done.iter().next()?);
            if done.iter().all(|id| made(id) == first) {
                return None;
            }
            // Another client has changed the directory while it could not reach a copy.
            good = self.good_now(parent.gfid).await?.and(done);
        }
        let model = good.iter().next()?;
        let xdata = Some(ACLS.into_iter().fold(Dict::new(), |xdata, key| xdata.with(key, Value::Uint(0))));
        let lookup = Lookup { gfid, parent: Gfid::NULL, flags: 0, name: "".into(), xdata }.into();
        let found = Box::pin(self.children.broadcast(&Context::internal(Context::default().pid), done, &lookup)).await;
        let acls = |id: SubvolId| match &found[id] {
            Some(Ok(Reply::LookupReply(reply))) => Some(ACLS.map(|key| reply.xdata.as_ref()?.get_bytes(key))),
            _ => None,
        };
        let wrong = done.filter(|id| made(id) != made(model) || acls(id).zip(acls(model)).is_some_and(|(a, b)| a != b));
        (!wrong.is_empty()).then_some((gfid, wrong))
    }

    async fn good_now(&self, dir: Gfid) -> Option<ChildSet> {
        let (ctx, inode) = (Context::internal(Context::default().pid), self.copies.inodes.get(dir));
        Some(Box::pin(self.copies.refresh(&ctx, &inode, None)).await.ok()?.readable.metadata)
    }
}
