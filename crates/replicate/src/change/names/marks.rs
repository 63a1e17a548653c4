//! The dirty marks and accusations on the directories of a change.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use mortar_logic::replicate::changelog::{Changelog, Slot, TENTATIVE};
use mortar_logic::replicate::informed::PresenceReport;
use mortar_logic::replicate::refusal::InformedRefusal;
use mortar_logic::replicate::unsynced::ChangedAspect;
use mortar_logic::replicate::verdict::{self, Answer, Mark, NewInode, Verdict};
use mortar_set::all_children::Replies;
use mortar_set::children::Children;
use mortar_types::{ChildSet, Dict, Errno, Gfid, Outcome, Reply, Request, Value, keys};

use super::Plan;
use super::run::new_gfid;
use crate::change::led::is_repeat;
use crate::change::unsynced::Unsynced;
use crate::changelogs::Changelogs;
use crate::inode::Inodes;
use crate::scheme::NameLock;

/// The dirty marks raised before a change. Each vector has one set of copies for each place of the plan.
pub(crate) struct Raised {
    pub(crate) at: Vec<ChildSet>,
    /// The copies that have the mark and are not accused of having missed names.
    pub(crate) informed: Vec<ChildSet>,
    /// The copies that surely know the names as they are now.
    pub(crate) witnesses: ChildSet,
}

/// The dirty marks of a change, and the locks under which they were raised.
#[derive(Clone, Copy)]
pub(crate) struct DirtyMarks<'a> {
    /// The copies with the mark, for each place of the plan. Empty when no mark was raised.
    pub(crate) at: &'a [ChildSet],
    pub(crate) locks: &'a [(Gfid, NameLock)],
}

impl DirtyMarks<'_> {
    /// Those of `copies` on which the marks may still be lowered.
    fn still_locked(self, copies: ChildSet) -> ChildSet {
        let locked = self.locks.iter().map(|(_, lock)| lock.revoked()).fold(copies, ChildSet::minus);
        if locked != copies {
            cov_mark::hit!(dirty_mark_outlives_its_lock);
        }
        locked
    }

    /// What an accusation on `copies` adds to their dirty marks.
    fn lowering(self, copies: ChildSet) -> Changelog {
        let lowers = !self.at.is_empty() && self.still_locked(copies) == copies;
        Changelog::in_slot(Slot::Entry, u32::from(lowers)).negated()
    }
}

pub(crate) struct NameMarks {
    pub(crate) children: Arc<Children>,
    pub(crate) inodes: Arc<Inodes>,
    pub(crate) changelogs: Arc<Changelogs>,
    pub(crate) unsynced: Arc<Unsynced>,
    /// Whether the bricks' indexes list the names that a copy missed (`granular-entry-heal`).
    pub(crate) names_are_indexed: bool,
}

impl NameMarks {
    /// Raises the dirty mark of every directory of the change. Leaves in `targets` the copies that have all of them, and returns why
    /// others do not.
    pub(crate) async fn raise(&self, plan: &Plan, targets: &mut ChildSet, raised: &mut Raised) -> Option<Errno> {
        let mut refused = None;
        for (parent, xdata) in self.marked_places(plan, keys::XATTROP_ENTRY_CREATE) {
            let raise = Changelog::in_slot(Slot::Entry, 1);
            let marked = self.changelogs.mark(parent, *targets, ChildSet::NONE, Slot::Entry, raise, xdata).await;
            let informed = match marked.gone.is_empty() {
                true => marked.informed(Slot::Entry),
                false => self.changelogs.find_informed(parent, &marked.reports()).await,
            };
            if informed == self.children.everybody() {
                // No copy is accused. Drop a cached accusation, so that the next change needs no mark.
                self.inodes.get(parent).forget();
            }
            raised.informed.push(informed);
            raised.witnesses = raised.witnesses.and(marked.witnesses());
            refused = refused.or(marked.errno);
            *targets = marked.done;
            raised.at.push(*targets);
        }
        refused
    }

    /// Before a directory is removed on `targets`: repeats on its parent what it holds against the other copies. Otherwise
    /// a crash just after the removal would leave no accusation, and the heal would bring back all that they have in it.
    pub(crate) async fn pass_up(&self, plan: &Plan, targets: ChildSet) -> Outcome<()> {
        let others = self.children.everybody().minus(targets);
        for victim in plan.victims.iter().filter(|_| !others.is_empty()) {
            let reports = self.changelogs.reports_of(*victim).await;
            let accuses = |witness, id| matches!(&reports[witness], PresenceReport::Present(counters) if counters.accuses(id, Slot::Entry));
            let stale = others.filter(|id| targets.iter().any(|witness| accuses(witness, id)));
            if let (Some((parent, xdata)), false) =
                (self.marked_places(plan, keys::XATTROP_ENTRY_CREATE).pop(), stale.is_empty())
            {
                cov_mark::hit!(accusation_outlives_its_directory);
                self.inodes.get(parent).distrust_data(stale);
                let marked = self.changelogs.mark(parent, targets, stale, Slot::Entry, Changelog::CLEAN, xdata).await;
                self.changelogs.must_be_recorded(&marked)?;
            }
        }
        Ok(())
    }

    /// Lowers the dirty marks of a change that does not begin. The names stay in the index, because an earlier missed
    /// change may need them there.
    pub(crate) async fn lower(&self, plan: &Plan, marks: DirtyMarks<'_>) {
        let (lower, nobody) = (Changelog::in_slot(Slot::Entry, 1).negated(), ChildSet::NONE);
        for ((parent, _), at) in plan.places.iter().zip(marks.at).filter(|(_, at)| !at.is_empty()) {
            self.changelogs.mark(*parent, marks.still_locked(*at), nobody, Slot::Entry, lower, None).await;
        }
    }

    /// Accuses the copies that made a change which the informed copies refused. Must finish before the caller gets the
    /// refusal.
    pub(crate) async fn accuse_strayed(
        &self,
        plan: &Plan,
        refusal: &InformedRefusal,
        marks: DirtyMarks<'_>,
    ) -> Outcome<()> {
        let (changelogs, mut errno) = (&self.changelogs, None);
        let pending = verdict::accusations(refusal.strayed, self.children.len(), Slot::Entry);
        // Left to the lead's client, the accusation may come after a heal that has not looked at the stray name.
        let renews = changelogs.fences.abstains() && Box::pin(self.stand_accused(plan, refusal.strayed)).await;
        for (parent, xdata) in self.marked_places(plan, keys::XATTROP_ENTRY_CREATE) {
            self.inodes.get(parent).distrust_data(refusal.strayed);
            let lower = marks.lowering(refusal.witnesses);
            let recorded = if renews {
                cov_mark::hit!(lead_renews_an_accusation);
                changelogs.record(parent, refusal.witnesses, &pending, lower, xdata).await
            } else {
                changelogs.mark_with(parent, refusal.witnesses, &pending, lower, xdata).await
            };
            // A witness that no longer has the directory counts as recorded: the heal removes the directory, and the
            // stray name with it.
            if !recorded.is_recorded() {
                // A lead makes no new accusation. After ENOTCONN its client repeats the change, and does so itself.
                errno = recorded.errno.filter(|errno| *errno == Errno::ENOTCONN).or(Some(Errno::EIO));
            }
        }
        let Some(errno) = errno else { return Ok(()) };
        cov_mark::hit!(strayed_copy_cannot_be_accused);
        self.doubt_names(plan);
        Err(errno.into())
    }

    /// Whether a client has accused each of `copies` in a directory of the change. It has had them fenced, and under the
    /// change's locks no heal ends that.
    async fn stand_accused(&self, plan: &Plan, mut copies: ChildSet) -> bool {
        for (parent, _) in &plan.places {
            for (_, report) in self.changelogs.reports_of(*parent).await.iter() {
                if let PresenceReport::Present(counters) = report {
                    copies = copies.filter(|id| matches!(counters.pending[id].get(Slot::Entry), 0 | TENTATIVE));
                }
            }
        }
        copies.is_empty()
    }

    /// Leaves a dirty mark after a refusal that is not certain, so that a heal compares the name.
    pub(crate) async fn doubt_refused(
        &self,
        plan: &Plan,
        refusal: &InformedRefusal,
        marks: DirtyMarks<'_>,
    ) -> Outcome<()> {
        let done = refusal.witnesses.or(refusal.strayed);
        let verdict = Verdict { answer: Answer::Error(refusal.errno), done, mark: Mark::StayDirty };
        self.settle(plan, &verdict, marks).await
    }

    /// After a MKDIR without a quorum: the `informed` copies that have made the directory accuse the stale ones that had
    /// the name. Distribute makes a half-removed directory again with its gfid. A copy that has missed the removal still
    /// has the former contents, and would pass for an equal.
    pub(crate) async fn accuse_former(&self, informed: ChildSet, replies: &Replies) {
        let made = replies.select(|id, reply| informed[id] && matches!(reply, Some(Ok(_))));
        let had = replies.select(|_, reply| matches!(reply, Some(Err(failure)) if failure.errno == Errno::EEXIST));
        let Some(Some(Ok(Reply::EntryReply(new)))) = made.first().map(|id| &replies[id]) else { return };
        if had.is_empty() || !had.and(informed).is_empty() {
            return;
        }
        cov_mark::hit!(directory_made_again_accuses_its_former_copy);
        let pending = verdict::new_inode_accusations(had, replies.len(), NewInode::Directory);
        self.changelogs.mark_with(new.stat.gfid, made, &pending, Changelog::CLEAN, None).await;
    }

    /// Accuses the copies that lack a new inode. Returns false if a lost lead has done that for other copies: its marks
    /// then say which are good. With a second accusation, an arbiter would be the only good copy.
    pub(crate) async fn accuse_lacking(
        &self,
        request: &Request,
        plan: &Plan,
        verdict: &Verdict,
        replies: &Replies,
    ) -> bool {
        // An absent copy has missed nothing of a file that was only opened, and may be its only good one.
        let made = new_gfid(replies, verdict).filter(|gfid| plan.has_made(*gfid));
        let (Mark::Accuse(missed), Some(kind), Some(gfid)) = (verdict.mark, plan.makes, made) else { return true };
        if is_repeat(request) && kind == NewInode::Regular && self.children.arbiters.is_some() {
            let reports = Box::pin(self.changelogs.reports_of(gfid)).await;
            let accuses = |witness, id| matches!(&reports[witness], PresenceReport::Present(counters) if counters.accuses(id, Slot::Data));
            let is_accused = |id| verdict.done.iter().any(|witness| accuses(witness, id));
            if self.children.with_contents(verdict.done).iter().all(is_accused) {
                cov_mark::hit!(repeated_create_leaves_the_leads_marks);
                return false;
            }
        }
        let pending = verdict::new_inode_accusations(missed, replies.len(), kind);
        self.changelogs.mark_with(gfid, verdict.done, &pending, Changelog::CLEAN, None).await;
        true
    }

    /// Records on the directories which copies missed the change. Must finish before the caller gets its reply.
    pub(crate) async fn settle(&self, plan: &Plan, verdict: &Verdict, marks: DirtyMarks<'_>) -> Outcome<()> {
        let is_marked = !marks.at.is_empty();
        let nobody = ChildSet::NONE;
        match &verdict.mark {
            Mark::Clean => {
                // All copies made the change, or all refused it for the same reason.
                for ((parent, xdata), at) in
                    self.marked_places(plan, keys::XATTROP_ENTRY_DELETE).into_iter().zip(marks.at)
                {
                    // Keep the name in the index unless every copy made this change: a copy may have missed an earlier
                    // change of the name, and its heal needs the entry.
                    let xdata = xdata.filter(|_| verdict.done == self.children.everybody());
                    let lower = Changelog::in_slot(Slot::Entry, 1).negated();
                    self.changelogs.mark(parent, marks.still_locked(*at), nobody, Slot::Entry, lower, xdata).await;
                }
            }
            Mark::Accuse(missed) => {
                // Both directories of a rename at once: if this client is cut off in between, the heal may keep both
                // names. The new one first: with an accusation in the old one alone, it could keep neither.
                let accuse = |(parent, xdata)| {
                    self.inodes.get(parent).distrust_data(*missed);
                    let lower = marks.lowering(verdict.done);
                    self.changelogs.mark(parent, verdict.done, *missed, Slot::Entry, lower, xdata)
                };
                let recorded =
                    join_all(self.marked_places(plan, keys::XATTROP_ENTRY_CREATE).into_iter().rev().map(accuse)).await;
                recorded.iter().try_for_each(|marked| self.changelogs.must_be_recorded(marked)).inspect_err(|_| {
                    cov_mark::hit!(missed_change_of_names_cannot_be_recorded);
                    self.doubt_names(plan);
                })?;
            }
            Mark::StayDirty => {
                let mut is_recorded = !verdict.done.is_empty();
                for (parent, xdata) in self.marked_places(plan, keys::XATTROP_ENTRY_CREATE) {
                    self.inodes.get(parent).forget();
                    if !is_marked && !verdict.done.is_empty() {
                        let raise = Changelog::in_slot(Slot::Entry, 1);
                        let raised =
                            self.changelogs.mark(parent, verdict.done, nobody, Slot::Entry, raise, xdata).await;
                        is_recorded &= raised.is_recorded();
                    }
                }
                if !is_recorded {
                    // Each copy may have made the change before it was lost, or one has made it and cannot record that others lack it.
                    self.doubt_names(plan);
                }
            }
        }
        Ok(())
    }

    /// Notes that the outcome of the change is unknown, or that no copy could record which others missed it.
    fn doubt_names(&self, plan: &Plan) {
        plan.places.iter().for_each(|(parent, name)| self.unsynced.doubt(*parent, ChangedAspect::Name(name)));
    }

    /// The directories whose counters move, each with the name for the brick's index. A rename within one directory moves them once
    /// per name, so that both names are indexed.
    fn marked_places(&self, plan: &Plan, index_key: &'static str) -> Vec<(Gfid, Option<Dict>)> {
        let xdata =
            |name: &Bytes| self.names_are_indexed.then(|| Dict::new().with(index_key, Value::Str(name.clone())));
        plan.places.iter().map(|(parent, name)| (*parent, xdata(name))).collect()
    }
}
