//! Finishes the renames that a client has left half-way, by their marks ([`crate::steps::replaced`]).
//!
//! They are never taken back: their client may only stand still, and remove the old name later.

use std::sync::Arc;

use bytes::Bytes;
use mortar_types::fop::{Lookup, LookupReply, Rename};
use mortar_types::{Context, Errno, Gfid, Outcome, SubvolId};

use crate::namespace::lookup::Lookups;
use crate::state::memory::{Dir, Entry, Name};
use crate::state::subvols::{Replies, Subvol};
use crate::steps::ask::{ask, gfid_of, look_at, nameless, surely_leads_to};
use crate::steps::links;
use crate::steps::lock::LockRequest;
use crate::steps::own_requests::{internal, internal_xdata};
use crate::steps::replaced::{Mark, may_be_undone};
use crate::steps::sync::sync_replacement;

/// Takes the name from a replaced file, so that it leads to the renamed one. The caller holds the name's lock.
pub(super) async fn remove_replaced(
    root: &Context,
    dir: &Dir,
    name: &Bytes,
    replies: &Replies<LookupReply>,
    (replaced_at, renamed_at): (SubvolId, SubvolId),
) -> Outcome<()> {
    let (parent, home) = (dir.gfid, dir.home_of(name)?);
    let stat = |at: SubvolId| Some(replies[at].as_ref()?.as_ref().ok()?.stat);
    let (replaced, renamed) = stat(replaced_at).zip(stat(renamed_at)).ok_or(Errno::EIO)?;
    if stat(home).is_some_and(|there| there.gfid == replaced.gfid) {
        // By a rename, so that other clients find the name at any time.
        let (at, old_name, new_name) = (dir.set.get(home), Bytes::from(format!(".{}", renamed.gfid)), name.clone());
        links::force_link(root, at, (parent, &old_name), &renamed, dir.set.get(renamed_at)).await?;
        let rename = Rename { old_parent: parent, new_parent: parent, old_name, new_name, xdata: internal_xdata() };
        at.fop(root, rename).await?;
    }
    if replaced_at != home {
        links::unlink_part(root, dir.set.get(replaced_at), (parent, name), replaced.gfid).await?;
    }
    Ok(())
}

/// What has become of the rename that a file is marked with.
pub(super) enum Finished {
    NoRename,
    /// The file may have lost a name.
    Tried,
    /// A reader has left it to the next change of the file ([`crate::state::subvols::Subvols::spares_repairs`]).
    Spared {
        /// The old name, if it is certain to go. Under two names, a mail could be taken twice.
        hidden: Option<Name>,
    },
}

impl Lookups {
    /// Ends the rename that a file is marked with, or waits for its end.
    pub(super) async fn finish_rename(&self, ctx: &Context, found: &Entry) -> Finished {
        let (Some(Mark { new, old: Some(old), .. }), Some(at)) = (Mark::of(found.reply.xdata.as_ref()), &found.cached)
        else {
            return Finished::NoRename;
        };
        let (root, gfid) = (internal(ctx), found.reply.stat.gfid);
        match Box::pin(self.remove_old_name(&root, gfid, at, &old, &new)).await {
            // One of the directories is gone, and with it one of the names.
            Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => {
                Mark::clear(&root, at, gfid).await;
            }
            Err(failure) => tracing::debug!(%gfid, errno = %failure.errno, "a rename is left to a later lookup"),
            Ok(finished) => return finished,
        }
        if self.members.set().spares_repairs(ctx) { Finished::Spared { hidden: None } } else { Finished::Tried }
    }

    async fn remove_old_name(
        &self,
        root: &Context,
        gfid: Gfid,
        at: &Arc<Subvol>,
        old: &Name,
        new: &Name,
    ) -> Outcome<Finished> {
        let (old_dir, new_dir) = (self.directories.get(root, old.0).await?, self.directories.get(root, new.0).await?);
        let (old_home, new_home) =
            (old_dir.set.get(old_dir.home_of(&old.1)?), new_dir.set.get(new_dir.home_of(&new.1)?));
        // This removes the replaced file.
        let lookup = Lookup { parent: new.0, name: new.1.clone(), ..nameless(Gfid::NULL) };
        let shown = self.find_everywhere(root, &lookup, &new_dir, None).await?.reply.stat.gfid;
        let asks = [LockRequest::namespace(old_home, old.0, &old.1), LockRequest::namespace(new_home, new.0, &new.1)];
        let held = self.locker.lock(asks.into_iter().flatten().collect::<Vec<_>>()).await?;
        let root = &held.context(root);
        let mark = Mark::of(look_at(root, at, gfid).await?.xdata.as_ref());
        if mark.is_none_or(|mark| (mark.old.as_ref(), &mark.new) != (Some(old), new)) {
            return Ok(Finished::Tried);
        }
        if new_dir.set.spares_repairs(root) {
            return Ok(Finished::Spared { hidden: (shown == gfid).then(|| old.clone()) });
        }
        let renamed = at.fop(root, Lookup { xdata: ask(None), ..lookup }).await;
        let has_new_name = match &renamed {
            Ok(found) => found.stat.gfid == gfid,
            Err(failure) if failure.errno == Errno::ENOENT => false,
            Err(failure) => return Err(failure.clone()),
        };
        if has_new_name && gfid_of(root, at, old).await? == Some(gfid) {
            if may_be_undone(Some(&renamed)) || !surely_leads_to(root, new_home, new, gfid).await? {
                return Err(Errno::EAGAIN.into());
            }
            cov_mark::hit!(lookup_removes_the_old_name);
            sync_replacement(root, new_home, gfid).await?;
            links::unlink_part(root, at, (old.0, &old.1), gfid).await?;
        }
        Mark::clear(root, at, gfid).await;
        Ok(Finished::Tried)
    }
}
