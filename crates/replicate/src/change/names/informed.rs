//! Which copies know all names of the directories of a change, before and after it.
//!
//! A copy that has missed names behaves differently from the good ones: it creates a name that already exists, lacks a
//! name that is to be removed, or renames a different inode into a directory whose copies are all good. The cached
//! state of a directory may be older than another client's accusation, so it only decides when to ask the bricks. Their
//! replies under the directory's lock are what counts.

use std::collections::BTreeSet;
use std::sync::Arc;

use mortar_logic::distribute::linkto;
use mortar_logic::replicate::informed::{self, PresenceReport};
use mortar_set::all_children::{Replies, outcomes};
use mortar_set::children::Children;
use mortar_set::locks::{gone, is_gone};
use mortar_types::fop::{Lookup, Mknod, Readdir};
use mortar_types::{ChildSet, Context, Errno, Fd, FileType, Gfid, Outcome, Reply, Request, keys};

use super::{Plan, stat_of};
use crate::read::copies::{BELIEVED_FOR, Copies};

pub(crate) struct Informed {
    pub(crate) children: Arc<Children>,
    pub(crate) copies: Arc<Copies>,
}

impl Informed {
    /// The copies that know all names of every directory of the change, according to the cache. `None` if one of the
    /// directories is not cached.
    pub(crate) fn remembered(&self, plan: &Plan) -> Option<ChildSet> {
        let generation = self.children.generation();
        let informed = |parent| self.copies.inodes.get(parent).known(generation).map(|known| known.readable.informed);
        let mut parents = plan.places.iter().map(|(parent, _)| informed(*parent));
        let first = parents.next()??;
        parents.try_fold(first, |all, one| Some(all.and(one?)))
    }

    /// Like [`Self::remembered`], but asks the bricks first unless the cache is recent. Used before a change takes
    /// names away: a copy with stale names would remove or replace a file that has another name by now, and that may be
    /// the only good copy of the file.
    pub(crate) async fn lately(&self, plan: &Plan) -> Option<ChildSet> {
        let generation = self.children.generation();
        let is_lately = |parent| {
            let known = self.copies.inodes.get(parent).known(generation);
            known.is_some_and(|known| known.learnt.elapsed() < BELIEVED_FOR)
        };
        if plan.places.iter().all(|(parent, _)| is_lately(*parent)) {
            return self.remembered(plan);
        }
        let ctx = Context::internal(Context::default().pid);
        let parents: BTreeSet<Gfid> = plan.places.iter().map(|(parent, _)| *parent).collect();
        let asked = parents.into_iter().map(|parent| {
            let ctx = &ctx;
            async move { self.copies.refresh(ctx, &self.copies.inodes.get(parent), None).await.ok() }
        });
        futures::future::join_all(asked).await;
        self.remembered(plan)
    }

    /// Heals the directories of a change for which too few copies agree. Returns whether it may begin now.
    pub(crate) async fn heal(&self, plan: &Plan) -> bool {
        let parents = plan.places.iter().map(|(parent, _)| parent);
        let mut has_healed = false;
        for directory in parents.chain(&plan.victims).collect::<BTreeSet<_>>() {
            has_healed |= self.copies.healer.heal_directory(*directory).await;
        }
        has_healed
    }

    /// Whether a directory of the change was removed although the copies in `targets` still have it. `refused`: the
    /// errno with which other copies refused the lock. A brick cannot lock a directory that it does not have.
    pub(crate) async fn is_removed(&self, plan: &Plan, targets: ChildSet, refused: Option<Errno>) -> bool {
        if !refused.is_some_and(is_gone) {
            return false;
        }
        for (parent, _) in &plan.places {
            let informed = self.copies.changelogs.informed_of(*parent).await;
            if !informed.is_empty() && informed.and(targets).is_empty() {
                return true;
            }
        }
        false
    }

    /// Whether the copies of a directory that the change removes may differ.
    pub(crate) async fn doubts_victims(&self, plan: &Plan) -> bool {
        let is_clean = |report: &_| matches!(report, PresenceReport::Present(counters) if counters.is_clean());
        for victim in &plan.victims {
            if !Box::pin(self.copies.changelogs.reports_of(*victim)).await.iter().all(|(_, report)| is_clean(report)) {
                return true;
            }
        }
        false
    }

    /// Those of `targets` that may remove the directories that the change removes (the victims). `places`: for each parent,
    /// its informed copies, as reported when the dirty mark was raised; empty if no copy was doubted.
    ///
    /// No copy may remove a victim unless the change will succeed. An informed copy would take along the record that the
    /// others missed removals in it, and these names would come back. On a stale copy the parent would look empty, and its
    /// removal would destroy the victim's files on the others.
    pub(crate) async fn for_victims(
        &self,
        plan: &Plan,
        mut targets: ChildSet,
        places: &[ChildSet],
    ) -> Result<ChildSet, Errno> {
        let Some(know_places) = places.iter().copied().reduce(ChildSet::and) else { return Ok(targets) };
        let (is_whole, has_quorum) = (targets.len() == self.children.len(), self.children.quorum.is_configured());
        for victim in plan.victims.iter().filter(|_| is_whole || has_quorum) {
            let informed = self.copies.changelogs.informed_of(*victim).await;
            let (empty, unread) = self.without_names(*victim, targets).await;
            if !unread.is_empty() {
                cov_mark::hit!(unread_copy_is_left_out_of_rmdir);
            }
            targets = targets.minus(unread);
            let mut able = informed.and(targets);
            if !empty.is_empty() && !able.minus(empty).is_empty() {
                cov_mark::hit!(directory_is_empty_on_some_copies_only);
                return Err(Errno::ENOTEMPTY);
            }
            // Without a copy that knows the parent too, a stale copy's refusal would outweigh the removal.
            let know_both = informed.and(know_places);
            if informed.is_empty() || empty.is_empty() && is_whole {
                continue;
            }
            // A stale copy takes part only if the quorum needs it, or if it would have to be fenced.
            if !(has_quorum && self.children.is_quorum(able)) {
                able = able.or(empty);
                if able != targets {
                    cov_mark::hit!(copy_with_removed_names_is_left_out_of_rmdir);
                }
            }
            if know_both.is_empty() && (has_quorum || able != targets) || !self.children.is_quorum(able) {
                return Err(Errno::EIO);
            }
            if able != targets && !self.children.is_quorum(know_both.and(targets)) {
                cov_mark::hit!(stale_copy_is_left_out_of_rmdir);
            }
            targets = able;
        }
        Ok(targets)
    }

    /// Those of `copies` on which a directory is empty or missing, and those that cannot tell.
    async fn without_names(&self, gfid: Gfid, copies: ChildSet) -> (ChildSet, ChildSet) {
        let list = Readdir { gfid, fd: Fd::ANONYMOUS, offset: 0, size: 4096, xdata: None };
        let replies = self.children.broadcast(&Context::internal(Context::default().pid), copies, &list.into()).await;
        let unread = replies.select(|_, reply| matches!(reply, Some(Err(failure)) if !is_gone(failure.errno)));
        let empty = copies.minus(unread).filter(|id| match &replies[id] {
            Some(Ok(Reply::ReaddirReply(page))) => page.entries.iter().all(|it| matches!(&it.name[..], b"." | b"..")),
            _ => true,
        });
        (empty, unread)
    }

    /// Those of `targets` on which the names of the change lead to the same inodes, with the same link counts, as on an
    /// informed copy. Every copy must move, remove or replace the same inode. On a copy that has missed a link, the
    /// file would lose its last name and its contents, which perhaps no other copy has.
    pub(crate) async fn with_same_names(&self, plan: &Plan, targets: ChildSet, informed: ChildSet) -> ChildSet {
        let Some(model) = informed.and(targets).first() else {
            return ChildSet::NONE;
        };
        if targets.len() == 1 {
            return targets;
        }
        let ctx = Context::internal(Context::default().pid);
        let mut same = targets;
        for (parent, name) in &plan.places {
            let (gfid, xdata) = (Gfid::NULL, None);
            let lookup = Lookup { gfid, parent: *parent, flags: 0, name: name.clone(), xdata };
            let replies = self.children.broadcast(&ctx, targets, &lookup.into()).await;
            let seen = replies.map(|_, reply| named(reply.as_ref()));
            same = same.filter(|id| seen[id].is_some() && seen[id] == seen[model]);
        }
        same
    }

    /// The copies that a request for a new name is sent to. After a power cut, one informed copy may have the name
    /// while another lacks it. Then only the copies that have it get the request, and refuse it. On the others the name
    /// would be created and undone, and could be listed in between.
    pub(crate) async fn for_new_name(&self, request: &Request, targets: ChildSet) -> ChildSet {
        let (Some((parent, name)), None) = request.made_and_removed() else { return targets };
        if !self.children.may_be_uneven() || targets.len() < 2 {
            return targets;
        }
        let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
        let replies =
            self.children.broadcast(&Context::internal(Context::default().pid), targets, &lookup.into()).await;
        let having = targets.filter(|id| named(replies[id].as_ref()).is_some_and(|(gfid, _)| !gfid.is_null()));
        if having.is_empty() || having == targets {
            return targets;
        }
        let informed = self.copies.changelogs.informed_of(parent).await;
        if !having.and(informed).is_empty() && !targets.minus(having).and(informed).is_empty() {
            cov_mark::hit!(name_on_one_copy_is_taken);
            having
        } else {
            targets
        }
    }

    /// The copies that a request for a link file is sent to. A copy that has the real file gives the name to it, where the
    /// others make an empty one, and no mark would tell which is right. So the side that has missed the file's move is
    /// left out, and then accused.
    pub(crate) async fn for_link_file(&self, request: &Request, targets: ChildSet) -> ChildSet {
        let Request::Mknod(Mknod { mode, xdata: Some(xdata), .. }) = request else { return targets };
        let is_link_file = *mode == FileType::Regular.mode_bits() | linkto::MODE && xdata.contains(keys::INTERNAL_FOP);
        let Some(gfid) = xdata.get_gfid(keys::GFID_REQ).filter(|_| is_link_file) else { return targets };
        if targets.len() < 2 || self.copies.is_nothing_pending(self.children.generation()) == Some(true) {
            return targets;
        }
        let changelogs = &self.copies.changelogs;
        let replies = Box::pin(changelogs.look_on(gfid, targets)).await;
        let having = replies.select(|_, reply| matches!(reply, Some(Ok(reply)) if !linkto::may_be_link(&reply.stat)));
        let lacking = gone(&replies);
        if having.is_empty() || lacking.is_empty() {
            return targets;
        }
        cov_mark::hit!(link_file_meets_its_file_on_some_copies);
        let informed = Box::pin(changelogs.find_informed(gfid, &changelogs.reports(&replies))).await;
        match (informed.and(having).is_empty(), informed.and(lacking).is_empty()) {
            (true, false) => targets.minus(having),
            (false, true) => targets.minus(lacking),
            _ => targets,
        }
    }

    /// Whether the copies in `missed`, which did not perform a removal, lack the name anyway and are not accused of
    /// missing others. Always `false` with a quorum. Without one, accusing such a copy would make the heal remove names
    /// that only this copy has kept through a power cut.
    pub(crate) async fn have_missed_nothing(&self, plan: &Plan, missed: ChildSet) -> bool {
        if self.children.quorum.is_configured() || !missed.minus(self.children.up()).is_empty() {
            return false;
        }
        let ctx = Context::internal(Context::default().pid);
        for (parent, name) in &plan.places {
            let lookup = Lookup { gfid: Gfid::NULL, parent: *parent, flags: 0, name: name.clone(), xdata: None };
            let replies = self.children.broadcast(&ctx, missed, &lookup.into()).await;
            let lack_it = missed.iter().all(|id| named(replies[id].as_ref()) == Some((Gfid::NULL, 0)));
            if !lack_it || !missed.minus(self.copies.changelogs.informed_of(*parent).await).is_empty() {
                return false;
            }
        }
        true
    }

    /// The informed copies, whose replies decide the outcome of a change; `None` if they are unknown. A child that came
    /// back without some names reports success where the others report EEXIST. Accusing the others would turn a plain
    /// refusal into a split-brain, so after such replies the bricks are asked, under the lock. `marked`: the informed
    /// copies as reported when the dirty mark was raised. `know_file`: for a LINK, the copies that know the file's
    /// names, if already found.
    pub(crate) async fn after(
        &self,
        plan: &Plan,
        request: &Request,
        replies: &Replies,
        marked: Option<ChildSet>,
        know_file: Option<ChildSet>,
    ) -> Option<ChildSet> {
        let (quorum, changelogs) = (self.children.quorum, &self.copies.changelogs);
        let remembered = marked.or_else(|| self.remembered(plan));
        if !informed::is_contested(&outcomes(replies), remembered, do_gfids_differ(replies)) {
            return remembered;
        }
        let done = replies.select(|_, reply| matches!(reply, Some(Ok(_))));
        let mut each: Vec<ChildSet> = marked.into_iter().collect();
        if marked.is_none() {
            for (parent, _) in &plan.places {
                each.push(changelogs.informed_of(*parent).await);
            }
        }
        // A copy that has missed names may lack the linked file, because the last name that this copy knew was removed.
        // It may also take a directory for empty that is not.
        let link = if let Request::Link(link) = request { Some(link.gfid) } else { None };
        let link = link.filter(|_| know_file.is_none());
        let mut add = |informed: ChildSet| {
            if each.iter().all(|one| one.is_empty() || !one.and(informed).is_empty()) {
                each.push(informed);
            }
        };
        know_file.into_iter().for_each(&mut add);
        for gfid in plan.victims.iter().copied().chain(link) {
            let reports = changelogs.reports_of(gfid).await;
            // A copy that has just removed a directory, and is not accused on those that are left, knew that it was empty.
            let removed = done.filter(|id| reports[id] == PresenceReport::Absent);
            add(match informed::find(&reports, quorum) {
                None if !removed.is_empty() => removed,
                _ => changelogs.find_informed(gfid, &reports).await,
            });
        }
        informed::of_all(&each, done)
    }
}

/// The gfid that a name leads to on one child (NULL if the name is absent), and the file's link count. `None` if the
/// child gave no usable reply.
pub(super) fn named(reply: Option<&Outcome<Reply>>) -> Option<(Gfid, u32)> {
    match reply? {
        Ok(Reply::LookupReply(reply)) if reply.stat.is_dir() => Some((reply.stat.gfid, 0)),
        Ok(Reply::LookupReply(reply)) => Some((reply.stat.gfid, reply.stat.nlink)),
        Err(failure) if failure.errno == Errno::ENOENT => Some((Gfid::NULL, 0)),
        _ => None,
    }
}

fn gfid_in(reply: Option<&Outcome<Reply>>) -> Option<Gfid> {
    reply?.as_ref().ok().and_then(stat_of).map(|stat| stat.gfid)
}

fn do_gfids_differ(replies: &Replies) -> bool {
    let mut gfids = replies.iter().filter_map(|(_, reply)| gfid_in(reply.as_ref()));
    let first = gfids.next();
    gfids.any(|gfid| Some(gfid) != first)
}

/// Turns the reply of a child into a failure when it changed another inode than an informed copy: the name leads elsewhere there.
pub(crate) fn fail_other_gfids(replies: &mut Replies, informed: Option<ChildSet>) {
    let gfids = replies.map(|_, reply| gfid_in(reply.as_ref()));
    let is_informed = |id| informed.is_none_or(|informed| informed[id]);
    let right = gfids.iter().filter(|(id, _)| is_informed(*id)).find_map(|(_, gfid)| *gfid);
    let Some(right) = right.or_else(|| gfids.iter().find_map(|(_, gfid)| *gfid)) else { return };
    for (id, reply) in replies.iter_mut() {
        if gfids[id].is_some_and(|gfid| gfid != right) {
            *reply = Some(Err(Errno::EIO.into()));
        }
    }
}
