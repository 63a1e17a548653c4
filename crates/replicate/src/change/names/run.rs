//! The change itself, between the locks and marks before it and the answer.

use std::sync::Arc;

use mortar_logic::replicate::changelog::Slot;
use mortar_logic::replicate::readable::Readable;
use mortar_logic::replicate::refusal::{self, InformedRefusal};
use mortar_logic::replicate::unsynced::ChangedAspect;
use mortar_logic::replicate::verdict::{self, Answer, Mark, NewInode, Terms, Verdict};
use mortar_set::all_children::{Replies, answer, outcomes};
use mortar_types::open_flags::O_ACCMODE;
use mortar_types::{ChildSet, Context, Errno, Failure, FileType, Gfid, Outcome, Reply, Request, SubvolMap};
use mortar_wire::fop::{send_first_contents, tell_first_contents};
use tokio::time::Instant;

use super::informed::fail_other_gfids;
use super::last_names::{ask_names, told_removed};
use super::opened::{OpenedByCreate, was_there};
use super::plan::Plan;
use super::{LockedNames, NameChanges, makes_inode, stat_of};
use crate::change::follow::send_and_follow;
use crate::change::led::{is_repeat, tell_copy_behind};
use crate::change::stale_stat;
use crate::inode::LastLookup;
use crate::read::gaps::SeenContents;
use crate::read::hints::Hint;

/// A change that the bricks have made.
pub(super) struct Changed {
    pub(super) reply: Reply,
    /// See [`was_there`].
    pub(super) was_there: bool,
}

impl NameChanges {
    /// Sends a change that is locked and marked, judges the replies, and records which copies have missed it.
    pub(super) async fn run(
        &self,
        ctx: &Context,
        mut request: Request,
        plan: &Plan,
        begun: &LockedNames,
    ) -> Outcome<Changed> {
        let targets = self.informed.for_new_name(&request, begun.targets).await;
        let parent = self.rights.parent(&request, targets).await;
        let spared = self.undo.would_take_back(ctx, &request, targets).await;
        if let (Some((parent, name)), _) = request.made_and_removed() {
            begun.names_of(parent).for_each(|names| names.may_come(name));
        }
        let removed = self.last_names.removed(&request);
        ask_names(&mut request, removed);
        self.last_names.ask_tombstone(&mut request, targets);
        let sent_along = send_first_contents(&mut request, targets.iter().map(|id| self.children.get(id).abilities()));
        let sessions = self.children.disk_sessions();
        let (to, call) = (targets.minus(spared), |request, id| self.children.get(id).call(ctx, request));
        let mut replies =
            send_and_follow(&self.children, &request, [to, begun.informed.unwrap_or(targets)], call).await;
        self.undo.overrule_old_layouts(ctx, &request, &mut replies).await;
        self.undo.take_back_if_loop(ctx, &request, &mut replies).await;
        spared.iter().for_each(|id| replies[id] = Some(Err(Errno::ENOENT.into())));
        let know_file = match &request {
            Request::Link(link) => self.undo.take_back_if_lost(ctx, link, &mut replies).await,
            _ => None,
        };
        let mut opened = OpenedByCreate::new(&self.fds, ctx, &replies);
        let with_new_layout = self.undo.take_back_if_misplaced(ctx, &request, &mut replies).await;
        let good = self.informed.after(plan, &request, &replies, begun.informed, know_file).await;
        fail_other_gfids(&mut replies, good);
        // If no copy is informed, a set with a quorum keeps that result and refuses the change, unless all copies have
        // made it. A set without one goes on.
        let is_unanimous = replies.iter().all(|(_, reply)| matches!(reply, Some(Ok(_))));
        if is_unanimous && good == Some(ChildSet::NONE) {
            cov_mark::hit!(accused_copies_have_all_made_the_change);
        }
        let good = good.filter(|good| !good.is_empty() || self.children.quorum.is_configured() && !is_unanimous);
        let informed = good.unwrap_or_else(|| self.children.everybody());
        // An uncertain refusal is honoured only for a new name, which can be undone. A rename cannot.
        let can_undo = matches!(request.made_and_removed(), (Some(_), None));
        let refusal = refusal::find(&outcomes(&replies), informed, self.children.quorum).or_else(|| {
            let misplaced = refusal::of_layout(&outcomes(&replies), with_new_layout, informed, self.children.quorum)?;
            cov_mark::hit!(misplaced_name_may_stay_on_a_copy);
            Some(misplaced)
        });
        let refusal = refusal.or_else(|| {
            let stale = self.children.everybody().minus(begun.informed.filter(|_| is_repeat(&request))?);
            refusal::of_repeat(&outcomes(&replies), stale.minus(targets), informed, self.children.quorum)
        });
        if let Some(refusal) = refusal.filter(|refusal| refusal.is_certain || can_undo) {
            if informed.is_empty() {
                cov_mark::hit!(quorum_of_accused_copies_has_the_name);
            }
            self.record_refusal(ctx, &request, plan, begun, &refusal, &replies).await?;
            return answer(replies, Answer::Error(refusal.errno)).map(|reply| Changed { reply, was_there: false });
        }
        let terms = Terms { slot: Slot::Entry, quorum: self.children.quorum, good, refused: begun.refused };
        let mut verdict = verdict::judge(&outcomes(&replies), &terms);
        assert!(
            verdict.accounts_for_all(replies.len()),
            "every copy without the change is accused, or the dirty mark stays"
        );
        if matches!(request, Request::Unlink(_) | Request::Rmdir(_))
            && let Mark::Accuse(missed) = verdict.mark
            && self.informed.have_missed_nothing(plan, missed).await
        {
            verdict.mark = Mark::Clean;
        }
        let mut verdict = self.marks.changelogs.fences.confirm(ctx, verdict, &replies, ChildSet::NONE).await;
        if verdict.answer == Answer::Error(Errno::ENOSPC)
            && makes_inode(&request)
            && !matches!(request, Request::Mkdir(_))
        {
            verdict.answer = Answer::Error(Box::pin(self.undo.take_back_unplaced(ctx, &request, &replies)).await);
        }
        if verdict.mark == Mark::StayDirty && matches!(request, Request::Mkdir(_)) && terms.quorum.is_configured() {
            Box::pin(self.marks.accuse_former(informed, &replies)).await;
        }
        let removed = removed.or_else(|| told_removed(&replies));
        if verdict.done != self.children.everybody() {
            self.last_names.doubt_link_count(&request, removed);
        }
        let accused = self.last_names.accuse_emptied(ctx, removed, &replies).await;
        let are_good = self.marks.accuse_lacking(&request, plan, &verdict, &replies).await;
        self.marks.settle(plan, &verdict, begun.dirty_marks()).await?;
        accused?;
        if verdict.mark != Mark::StayDirty {
            self.note_unsynced(&request, plan, &verdict, &replies, &sessions).await;
        }
        let was_there = was_there(&request, verdict.done, &replies);
        self.note_names(&request, &verdict, &replies, was_there || !are_good);
        self.note_removed_name(&request, begun, &verdict, &replies);
        let right = self.rights.accuse_wrong(parent, &verdict, &replies).await?;
        if verdict::awaits_heal(&outcomes(&replies), &verdict, informed) {
            cov_mark::hit!(change_that_stale_copies_refuse_waits_for_their_heal);
            return Err(Failure::without_good_copy());
        }
        stale_stat::correct_link_counts(&self.reader.copies, ctx, &mut replies).await?;
        let mut reply = answer(replies, right.unwrap_or(verdict.answer))?;
        if verdict.done != self.children.everybody() {
            tell_copy_behind(&request, &mut reply);
        }
        let will_write = sent_along.is_none() && !was_there && self.children.takes_compounds(verdict.done);
        if let Some(mut sent) = sent_along {
            // If a copy missed the change, a separate fsync must bring the accusations to the disks.
            sent.syncs &= verdict.done == self.children.everybody();
            match &reply {
                Reply::CreateReply(new) if sent.syncs => self.unsynced.note_synced(new.stat.gfid, verdict.done).await,
                Reply::CreateReply(new) if sent.attributes.is_some() => {
                    self.unsynced.note(new.stat.gfid, ChangedAspect::Attributes, verdict.done, &sessions).await;
                }
                _ => {}
            }
            tell_first_contents(&mut reply, &sent);
        }
        if let (Reply::CreateReply(reply), Request::Create(create)) = (&mut reply, &request) {
            let (inode, fds) = (self.inodes.get(reply.stat.gfid), opened.take(reply.stat.gfid));
            reply.fd = self.fds.register(ctx, Arc::clone(&inode), create.flags, false, &fds);
            // A file that is created with its contents is usually complete.
            if will_write && create.flags & O_ACCMODE != 0 && !create.along.closes && self.locks.may_keep() {
                self.locks.lock_ahead(&inode, self.fds.get(reply.fd)?);
            }
        }
        Ok(Changed { reply, was_there })
    }

    /// Handles a change that informed copies refused: records which other copies made it, and undoes it there.
    async fn record_refusal(
        &self,
        ctx: &Context,
        request: &Request,
        plan: &Plan,
        begun: &LockedNames,
        refusal: &InformedRefusal,
        replies: &Replies,
    ) -> Outcome<()> {
        if refusal.is_certain {
            self.marks.accuse_strayed(plan, refusal, begun.dirty_marks()).await?;
        } else {
            self.marks.doubt_refused(plan, refusal, begun.dirty_marks()).await?;
        }
        let taken_back = self.undo.take_back_refused(ctx, request, replies, refusal.strayed).await;
        if !refusal.is_certain && taken_back != refusal.strayed {
            // No copy is accused, so lookups may find the name that was to be refused.
            cov_mark::hit!(refused_name_cannot_be_taken_back);
            return Err(Errno::EIO.into());
        }
        Ok(())
    }

    /// Notes under the kept lock that a name is gone, if all copies have removed it.
    fn note_removed_name(&self, request: &Request, begun: &LockedNames, verdict: &Verdict, replies: &Replies) {
        if let ((_, Some((parent, name))), Answer::From(child)) = (request.made_and_removed(), &verdict.answer)
            && verdict.done == self.children.everybody()
            && replies[*child].as_ref().is_some_and(|reply| took_old_name(request, reply))
        {
            begun.names_of(parent).for_each(|names| names.is_gone(name));
        }
    }

    /// Remembers what the bricks have changed and may not have on disk yet.
    async fn note_unsynced(
        &self,
        request: &Request,
        plan: &Plan,
        verdict: &Verdict,
        replies: &Replies,
        sessions: &SubvolMap<u64>,
    ) {
        for (parent, name) in &plan.places {
            self.unsynced.note(*parent, ChangedAspect::Name(name), verdict.done, sessions).await;
        }
        if makes_inode(request)
            && let Some(gfid) = new_gfid(replies, verdict).filter(|gfid| plan.has_made(*gfid))
        {
            // A copy that has forgotten the new inode must not be taken for one that has seen it removed.
            let what =
                if plan.makes == Some(NewInode::Regular) { ChangedAspect::Contents } else { ChangedAspect::Attributes };
            self.unsynced.note(gfid, what, verdict.done, sessions).await;
        }
        if matches!(verdict.answer, Answer::From(_)) {
            self.unsynced.note_results(request, new_gfid(replies, verdict));
            plan.victims.iter().for_each(|victim| self.unsynced.note_removed(*victim));
        }
    }

    /// Updates the hints, and caches which copies of a new inode are good.
    fn note_names(&self, request: &Request, verdict: &Verdict, replies: &Replies, was_there: bool) {
        let (made, removed) = request.made_and_removed();
        if let (Request::Unlink(_), Some((parent, name))) = (request, &removed)
            && let Some(hint) = self.hints.get(*parent, name)
        {
            self.inodes.removed(hint.gfid);
        }
        for (parent, name) in made.iter().chain(&removed) {
            self.hints.forget(*parent, name);
        }
        let Some((parent, name)) = made else { return };
        let Answer::From(child) = verdict.answer else { return };
        let Some(Ok(reply)) = &replies[child] else { return };
        let Some((stat, kind)) = stat_of(reply).and_then(|stat| Some((stat, stat.file_type()?))) else {
            return;
        };
        self.hints.note(parent, name, Hint { gfid: stat.gfid, kind });
        if makes_inode(request) && !was_there {
            // An arbiter has the file but never its contents: not even its size may be believed.
            let data = self.children.arbiters.filter(|_| kind == FileType::Regular);
            let data = data.map_or(verdict.done, |arbiters| verdict.done.minus(arbiters));
            let done = || verdict.done;
            let readable =
                Readable { data, metadata: done(), informed: done(), metadata_sources: done(), latest: done() };
            let (generation, learnt) = (self.children.generation(), Instant::now());
            self.inodes.get(stat.gfid).learn(LastLookup {
                generation,
                learnt,
                kind,
                readable,
                contents: SeenContents::of([&stat]),
                links: None,
            });
        }
    }
}

/// Whether the name that the request was to remove is gone. A rename onto itself or onto another name of the same file succeeds
/// and does nothing (rename(2)).
fn took_old_name(request: &Request, reply: &Outcome<Reply>) -> bool {
    let (Request::Rename(rename), Ok(reply)) = (request, reply) else { return reply.is_ok() };
    let is_other = (rename.old_parent, &rename.old_name) != (rename.new_parent, &rename.new_name);
    is_other && stat_of(reply).is_some_and(|stat| stat.is_dir() || stat.nlink == 1)
}

pub(super) fn new_gfid(replies: &Replies, verdict: &Verdict) -> Option<Gfid> {
    let Answer::From(child) = verdict.answer else { return None };
    match &replies[child] {
        Some(Ok(reply)) => stat_of(reply).map(|stat| stat.gfid),
        _ => None,
    }
}
