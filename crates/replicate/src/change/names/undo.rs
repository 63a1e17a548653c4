//! New names that only stale copies have made.
//!
//! A copy that has missed names may create a name that already exists. While the copies that refused the name are up,
//! they are believed. But a heal may come too late: once they are down, a refused name looks like an acknowledged one.
//!
//! Stale copies also keep a file that was removed elsewhere until a heal has seen that it is gone. A client that still knows its gfid
//! could give it a name there, and no other copy would have its contents any more.

use std::sync::Arc;

use bytes::Bytes;
use mortar_logic::replicate::informed::PresenceReport;
use mortar_set::all_children::Replies;
use mortar_set::children::Children;
use mortar_set::locks::is_gone;
use mortar_types::fop::{Fsyncdir, Link, Lookup, Rename, Rmdir, Unlink};
use mortar_types::{ChildSet, Context, Dict, Errno, Fd, Gfid, Outcome, Reply, Request, Value, keys};

use super::opened::was_there;
use super::stat_of;
use crate::read::copies::Copies;

pub(crate) struct Undo {
    pub(crate) children: Arc<Children>,
    pub(crate) copies: Arc<Copies>,
}

/// What became of a file that only some copies still have.
enum Fate {
    /// It was removed.
    Gone,
    /// A quorum has it, or the copies without it have missed it.
    Stays,
    /// The copies that have the file have missed names. Holds the informed copies.
    KnownBy(ChildSet),
}

/// The copies that have refused a new name because the directory's layout is not the one in the request.
fn with_another_layout(replies: &Replies) -> ChildSet {
    let is_guard = |xdata: &Dict| xdata.contains(keys::PREOP_CHECK_FAILED);
    replies.select(|_, reply| matches!(reply, Some(Err(failure)) if failure.xdata.as_ref().is_some_and(is_guard)))
}

impl Undo {
    /// Removes the new name that `request` has made on the copies in `strayed`, while the name is still locked. These
    /// copies stay accused: they lack the entry that made the others refuse. Renames, and failures here, are left to
    /// the heal. Returns the copies that have removed the name.
    pub(crate) async fn take_back_refused(
        &self,
        ctx: &Context,
        request: &Request,
        replies: &Replies,
        strayed: ChildSet,
    ) -> ChildSet {
        let (Some((parent, name)), None) = request.made_and_removed() else { return ChildSet::NONE };
        // Undo only where the reply has the requested gfid: a CREATE may have opened an existing file, perhaps its only
        // copy.
        let wanted = match request {
            Request::Link(link) => Some(link.gfid),
            _ => request.xdata().and_then(|xdata| xdata.get_gfid(keys::GFID_REQ)),
        };
        let made = replies.select(|id, reply| {
            let Some(Ok(reply)) = reply else { return false };
            strayed[id] && stat_of(reply).is_some_and(|stat| Some(stat.gfid) == wanted)
        });
        let name = name.clone();
        let undo: Request = match request {
            Request::Mkdir(_) => Rmdir { parent, name, flags: 0, xdata: None }.into(),
            // The file's other names may have gone meanwhile, and this may be the only copy of its contents.
            Request::Link(_) => {
                let xdata = Some(Dict::new().with(keys::KEEP_LAST_NAME, Value::Int(1)));
                Unlink { parent, name, flags: 0, xdata }.into()
            }
            _ => Unlink { parent, name, flags: 0, xdata: None }.into(),
        };
        self.take_back(ctx, parent, made, &undo).await.select(|_, reply| matches!(reply, Some(Ok(_))))
    }

    /// The errno for a new file that too few copies had room for. After ENOSPC, `distribute` makes the file on another
    /// replica set, so no copy here may keep it.
    pub(crate) async fn take_back_unplaced(&self, ctx: &Context, request: &Request, replies: &Replies) -> Errno {
        let made = replies.select(|_, reply| matches!(reply, Some(Ok(_))));
        let is_lost =
            |reply: &Option<Outcome<Reply>>| matches!(reply, Some(Err(lost)) if lost.errno == Errno::ENOTCONN);
        if replies.iter().any(|(_, reply)| is_lost(reply)) {
            return Errno::ENOTCONN;
        }
        if made.is_empty() {
            return Errno::ENOSPC;
        }
        cov_mark::hit!(file_without_room_is_taken_back);
        let is_gone =
            !was_there(request, made, replies) && self.take_back_refused(ctx, request, replies, made).await == made;
        if is_gone { Errno::ENOSPC } else { Errno::EIO }
    }

    /// Makes a new name on the copies that have refused it only because they have missed a change of the directory's layout.
    /// The quorum may need them.
    pub(crate) async fn overrule_old_layouts(&self, ctx: &Context, request: &Request, replies: &mut Replies) {
        let (other, made) = (with_another_layout(replies), replies.select(|_, reply| matches!(reply, Some(Ok(_)))));
        // A directory that a heal has just made has no layout yet.
        let without = replies.select(|_, reply| matches!(reply, Some(Err(failure)) if failure.errno == Errno::ENODATA));
        let refusing = other.or(without);
        let (Some((parent, _)), false) = (request.made_and_removed().0, refusing.is_empty() || made.is_empty()) else {
            return;
        };
        let Ok(known) = Box::pin(self.copies.refresh(ctx, &self.copies.inodes.get(parent), None)).await else { return };
        if !known.readable.metadata.and(other).is_empty() || known.readable.metadata.and(made).is_empty() {
            return;
        }
        cov_mark::hit!(old_layout_is_overruled);
        let mut request = request.clone();
        request
            .xdata_mut()
            .get_or_insert_default()
            .retain(|key, _| ![keys::PREOP_PARENT_KEY, keys::XATTR_DHT].contains(&key));
        let mut again = Box::pin(self.children.broadcast(ctx, refusing, &request)).await;
        refusing.iter().for_each(|id| replies[id] = again[id].take());
    }

    /// Undoes a new name that a good copy has refused because the directory's layout has changed, and changes `replies`
    /// to match. The others made it only because they lack the new layout, so they must not accuse that copy. Returns
    /// the copies whose refusal counts.
    pub(crate) async fn take_back_if_misplaced(
        &self,
        ctx: &Context,
        request: &Request,
        replies: &mut Replies,
    ) -> ChildSet {
        let refusing = with_another_layout(replies);
        let made = replies.select(|_, reply| matches!(reply, Some(Ok(_))));
        let (Some(first), false) = (refusing.first(), made.is_empty()) else { return refusing };
        let (Some((parent, _)), _) = request.made_and_removed() else { return ChildSet::NONE };
        let known = Box::pin(self.copies.refresh(ctx, &self.copies.inodes.get(parent), None)).await;
        if known.is_ok_and(|known| known.readable.metadata.and(refusing).is_empty()) {
            return ChildSet::NONE;
        }
        let counts = if was_there(request, made, replies) { ChildSet::NONE } else { refusing };
        for id in Box::pin(self.take_back_refused(ctx, request, replies, made)).await.iter() {
            cov_mark::hit!(misplaced_name_is_taken_back);
            replies[id] = replies[first].clone();
        }
        counts
    }

    /// Undoes the move of a directory that fails for want of a quorum, if a copy has refused it as a move into itself. A
    /// copy on which a heal has parked a directory in between sees no loop, and no heal could merge it with the others.
    pub(crate) async fn take_back_if_loop(&self, ctx: &Context, request: &Request, replies: &mut Replies) {
        let Request::Rename(rename) = request else { return };
        let made = replies.select(|_, reply| matches!(reply, Some(Ok(_))));
        let refusing = replies.select(|_, reply| matches!(reply, Some(Err(failure)) if failure.errno == Errno::EINVAL));
        if made.is_empty() || refusing.is_empty() || self.children.is_quorum(made) {
            return;
        }
        cov_mark::hit!(move_into_itself_is_taken_back);
        let Rename { old_parent: new_parent, old_name: new_name, new_parent: old_parent, new_name: old_name, .. } =
            rename.clone();
        let xdata = Some(Dict::new().with(keys::RENAMES, Value::Int(1)));
        let back = Rename { old_parent, new_parent, old_name, new_name, xdata };
        let taken = Box::pin(self.take_back(ctx, new_parent, made, &back.into())).await;
        for id in taken.select(|_, reply| matches!(reply, Some(Ok(_)))).iter() {
            // Not a refusal: the dirty marks must stay, since the move may have replaced an empty directory there.
            replies[id] = Some(Err(Errno::ENOTCONN.into()));
        }
    }

    /// Removes a name and syncs its directory. Without the sync, a power cut could keep the name and lose its removal, although the
    /// caller was told that the name was never made.
    async fn take_back(&self, ctx: &Context, parent: Gfid, made: ChildSet, removal: &Request) -> Replies {
        let ctx = Context::internal(ctx.pid);
        let mut replies = self.children.broadcast(&ctx, made, removal).await;
        // Only Mortar's bricks sync a directory that is not open.
        let removed =
            replies.select(|id, reply| matches!(reply, Some(Ok(_))) && self.children.get(id).abilities().compounds);
        if !removed.is_empty() {
            cov_mark::hit!(name_that_is_taken_back_is_synced);
        }
        let sync = Fsyncdir { gfid: parent, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
        for (id, reply) in self.children.broadcast(&ctx, removed, &sync.into()).await.iter() {
            if let Some(Err(failure)) = reply {
                replies[id] = Some(Err(failure.clone()));
            }
        }
        replies
    }

    /// Those of `targets` on which a LINK would be made and then taken back, because the file is left on too few
    /// copies. They must not get the request: another client could list the name in between. The bricks are asked only
    /// while a copy is left out, and after a power cut.
    pub(crate) async fn would_take_back(&self, ctx: &Context, request: &Request, targets: ChildSet) -> ChildSet {
        let Request::Link(link) = request else { return ChildSet::NONE };
        if targets.len() < 2 || (targets == self.children.everybody() && !self.children.lost_power_lately()) {
            return ChildSet::NONE;
        }
        let replies = self.look(ctx, link.gfid, targets).await;
        let having = named(&replies);
        match self.fate(ctx, link.gfid, having, lacking(&replies)).await {
            Fate::Gone | Fate::KnownBy(_) => {
                cov_mark::hit!(link_is_refused_before_it_is_made);
                having
            }
            Fate::Stays => ChildSet::NONE,
        }
    }

    /// Undoes a LINK that some copies made for a file that the others no longer have, because another client removed
    /// its last name there. The link stays if the others have only missed the file, or if a quorum made the link.
    /// `replies` are changed to what they would have been without the new name.
    ///
    /// A client that dies before this leaves the name, and a file that no heal can mend.
    ///
    /// Returns the informed copies if the copies that have the file are not among them; the change must then be
    /// refused. This cannot be found out a second time: a heal may meanwhile remove the old name from the stale copies,
    /// and that name is the evidence. If a copy fails to remove the new name, returns the copies without the file, so
    /// that they accuse it and the heal removes the name.
    pub(crate) async fn take_back_if_lost(
        &self,
        ctx: &Context,
        link: &Link,
        replies: &mut Replies,
    ) -> Option<ChildSet> {
        let made = replies.select(|_, reply| matches!(reply, Some(Ok(_))));
        match self.fate(ctx, link.gfid, made, lacking(replies)).await {
            Fate::Gone => {}
            Fate::Stays => return None,
            Fate::KnownBy(informed) => return Some(informed),
        }
        tracing::info!(gfid = %link.gfid, "another client removed the file, so its new name is taken back");
        let unlink = Unlink { parent: link.new_parent, name: link.new_name.clone(), flags: 0, xdata: None };
        let taken = self.take_back(ctx, link.new_parent, made, &unlink.into()).await;
        for id in taken.select(|_, reply| matches!(reply, Some(Ok(_)))).iter() {
            replies[id] = Some(Err(Errno::ENOENT.into()));
        }
        taken.iter().any(|(_, reply)| matches!(reply, Some(Err(_)))).then(|| {
            cov_mark::hit!(link_cannot_be_taken_back);
            lacking(replies)
        })
    }

    /// What became of the file that the copies in `made` still have, and those in `gone` do not.
    async fn fate(&self, ctx: &Context, gfid: Gfid, made: ChildSet, gone: ChildSet) -> Fate {
        let is_quorum = |copies| self.children.quorum.is_configured() && self.children.is_quorum(copies);
        if made.is_empty() || gone.is_empty() || is_quorum(made) {
            return Fate::Stays;
        }
        if is_quorum(gone) {
            return Fate::Gone;
        }
        let Ok(known) = self.copies.refresh_even_if_removed(ctx, &self.copies.inodes.get(gfid)).await else {
            return Fate::Stays;
        };
        if known.readable.data.minus(gone).is_empty() {
            // An arbiter never has the contents. They may be on a copy that is away.
            let others = self.children.everybody().minus(made).minus(gone);
            if !self.children.with_contents(made).is_empty() || others.is_empty() {
                return Fate::Gone;
            }
            cov_mark::hit!(only_the_arbiter_knows_a_linked_file);
        }
        let changelogs = &self.copies.changelogs;
        let reports = changelogs.reports_of(gfid).await;
        let informed = changelogs.find_informed(gfid, &reports).await;
        if informed.and(made).is_empty() {
            return Fate::KnownBy(informed);
        }
        // The copies in `gone` may have died or been healed since they answered.
        let as_answered = reports.map(|id, report| if gone[id] { PresenceReport::Absent } else { report.clone() });
        let have_missed_it = gone.minus(changelogs.missed_by(gfid, &as_answered).await).is_empty();
        let is_uneven = self.children.may_be_uneven() && made.minus(informed).is_empty();
        if have_missed_it || is_uneven || !named(&self.look(ctx, gfid, gone).await).is_empty() {
            if gone.iter().any(|id| reports[id] != PresenceReport::Absent) {
                cov_mark::hit!(copy_has_died_or_healed_since_it_refused_a_link);
            }
            return Fate::Stays;
        }
        Fate::Gone
    }

    async fn look(&self, ctx: &Context, gfid: Gfid, copies: ChildSet) -> Replies {
        let lookup = Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None };
        self.children.broadcast(&Context::internal(ctx.pid), copies, &lookup.into()).await
    }
}

/// The copies that have answered that they do not have the file.
fn lacking(replies: &Replies) -> ChildSet {
    replies.select(|_, reply| matches!(reply, Some(Err(failure)) if is_gone(failure.errno)))
}

/// The copies on which a lookup has found a file that has a name.
fn named(replies: &Replies) -> ChildSet {
    replies.select(|_, reply| matches!(reply, Some(Ok(Reply::LookupReply(reply))) if reply.stat.nlink > 0))
}
