//! Heal of one name of a directory, under the directory's lock or its own.

use bytes::Bytes;
use mortar_logic::heal::Resolve;
use mortar_logic::heal::data::Copy;
use mortar_logic::heal::entry::EntryDecision;
use mortar_logic::heal::name::{
    Conflict, NameOnChild, NamePlan, decide, removal_by_quorum, replacement_by_quorum, settle, settle_undone, survivor,
};
use mortar_types::{ChildSet, Errno, FileType, FopKind, Gfid, Iatt, SubvolId, SubvolMap, keys};

use crate::calls::nameless;
use crate::entry::batch::SiblingInodes;
use crate::entry::names::NameOnCopies;
use crate::entry::{create, delete, last_name};
use crate::index::has_changed;
use crate::resolve::sharded;
use crate::set::Session;
use crate::small::new_files::LockedNewFile;
use crate::{Error, Healable as _};

/// One name to heal, with the direction of its directory's heal.
#[derive(Clone, Copy)]
pub(super) struct NameHeal<'a> {
    pub(super) session: &'a Session<'a>,
    pub(super) dir: Gfid,
    pub(super) direction: &'a EntryDecision,
    /// The copies of the directory on which a change was left half-way.
    pub(super) unfinished: ChildSet,
    /// The copies of the directory that a quorum accuses.
    pub(super) outvoted: ChildSet,
    /// The copies of the directory that no other accuses.
    pub(super) unaccused: ChildSet,
    /// See [`survivor`].
    pub(super) uneven: ChildSet,
    /// See [`create::Maker::tentative`].
    pub(super) tentative: ChildSet,
    pub(super) name: &'a Bytes,
    pub(super) beside: &'a SiblingInodes,
}

/// What a name needs.
pub(super) enum Decided {
    /// The name is the same on all children.
    Right,
    Heal(NamePlan),
    /// The name cannot be healed now.
    Left(NameOutcome),
}

impl Decided {
    fn awaits_absent_brick(sinks: ChildSet) -> Self {
        let failures = sinks.iter().map(|sink| (sink, Error::NotAllUp)).collect();
        Self::Left(NameOutcome { failures, ..NameOutcome::default() })
    }
}

/// The result of the heal of one name.
#[derive(Default)]
pub(super) struct NameOutcome {
    pub(super) changed: bool,
    /// An inode that was made on a child: empty there, to be healed next.
    pub(super) follow: Option<Gfid>,
    /// A file that was made with its contents and attributes. It must be settled after the directory is unlocked.
    pub(super) whole: Option<Box<LockedNewFile>>,
    /// The children on which an existing inode got this name as a hard link, with the inode's gfid.
    pub(super) linked: Vec<(SubvolId, Gfid)>,
    /// The children on which a change failed, with the errors.
    pub(super) failures: Vec<(SubvolId, Error)>,
    /// The new name (`NAME.GFID`) of a directory that shared this name with another inode. It is healed next.
    pub(super) apart: Option<Bytes>,
    /// Set if the name leads to different inodes on different children.
    pub(super) conflict: Option<Conflict>,
}

impl NameHeal<'_> {
    /// Decides what the name needs. A lost brick is an error, and ends the heal of the whole directory.
    pub(super) async fn decide(self, found: &NameOnCopies) -> Result<Decided, Error> {
        let mut decided = self.plan(found).await?;
        if let (
            Decided::Left(NameOutcome { failures, conflict: None, .. }),
            EntryDecision::Follow { source, sinks, .. },
        ) = (&mut decided, *self.direction)
        {
            // What holds one sink up leaves the name unhealed on all, so each that differs must stay accused.
            let has_failed = |sink| failures.iter().any(|(failed, _)| *failed == sink);
            let waiting = sinks.filter(|sink| found.seen[sink] != found.seen[source] && !has_failed(sink));
            failures.extend(waiting.iter().map(|sink| (sink, Error::NotAllUp)));
        }
        Ok(decided)
    }

    async fn plan(self, found: &NameOnCopies) -> Result<Decided, Error> {
        let (decided, unfinished) = match self.proven_removal(found).await? {
            Some(removal) => {
                cov_mark::hit!(merge_leaves_a_removed_name_out);
                // An exchanged disk has lost its vote, so the inode's own marks must not speak against the removal.
                (Ok(removal), self.session.there)
            }
            None => (decide(&self.own_direction(found).await?, &found.seen), self.unfinished),
        };
        if !decided.as_ref().is_ok_and(NamePlan::is_nothing)
            && sharded::is_name_held(self.session, self.dir, self.name).await
        {
            return Ok(Decided::Left(NameOutcome {
                conflict: Some(Conflict::PieceOfSplitFile),
                ..NameOutcome::default()
            }));
        }
        let plan = match decided {
            Ok(plan) => plan,
            Err(Conflict::NoAnswer { errno: Errno::ENOTCONN, .. }) => return Err(Error::NotAllUp),
            Err(Conflict::NoAnswer { child, errno }) => {
                let failures = vec![(child, Error::fop(child, FopKind::Lookup, errno))];
                return Ok(Decided::Left(NameOutcome { failures, ..NameOutcome::default() }));
            }
            Err(conflict) => match self.settle(&found.seen, conflict).await {
                Some(plan) => plan,
                None => return Ok(Decided::Left(NameOutcome { conflict: Some(conflict), ..NameOutcome::default() })),
            },
        };
        if !self.session.is_complete() && plan.from.is_some_and(|from| self.session.set.is_arbiter(from)) {
            // An absent brick may have the contents, or know that the file is gone.
            return Ok(Decided::awaits_absent_brick(plan.create.or(plan.assign)));
        }
        let plan = match last_name::kept(self.session, self.dir, &plan, found, unfinished).await? {
            Some(_) if !self.session.is_complete() => {
                // An absent brick may have seen the file's removal, or have its new name.
                return Ok(Decided::awaits_absent_brick(plan.delete));
            }
            Some(kept) => {
                cov_mark::hit!(heal_keeps_a_last_name);
                kept
            }
            None => plan,
        };
        let plan = self.without_lost_contents(plan, &found.seen).await?;
        let lacking = plan.create;
        let Some(plan) = self.without_former_name(plan, found).await? else {
            return Ok(Decided::awaits_absent_brick(lacking));
        };
        let plan = self.without_removed_inode(plan, &found.seen).await;
        let plan = self.without_unfilled_file(plan, found).await;
        Ok(if plan.is_nothing() { Decided::Right } else { Decided::Heal(plan) })
    }

    /// The directory's direction, unless that would destroy an inode which the source has only lost in a power cut, or undo
    /// what a client has done to this name on a copy that was accused only tentatively.
    async fn own_direction(&self, found: &NameOnCopies) -> Result<EntryDecision, Error> {
        let (session, set) = (self.session, self.session.set);
        let source = if let EntryDecision::Follow { source: lacking, .. } = *self.direction
            && let Some((source, gfid)) = survivor(lacking, self.uneven, &found.seen)
            && session.exists(lacking, gfid).await?.is_none()
        {
            cov_mark::hit!(name_that_the_source_has_lost_stays);
            source
        } else if let EntryDecision::Merge { right, .. } = *self.direction
            && let Some(used) =
                right.first().filter(|_| set.quorum.is_none() && right.len() == 1 && set.all().len() == 2)
            && (!set.granular || has_changed(session, used, self.dir, self.name).await?)
        {
            used
        } else {
            return Ok(*self.direction);
        };
        let sources = ChildSet::only(source);
        Ok(EntryDecision::Follow { source, sources, sinks: session.there.minus(sources) })
    }

    /// The removal of a name that a merge must not bring back. If each copy in turn has missed changes of the directory,
    /// its marks tell nothing. The indexes still do: a quorum has changed this very name, and lacks it.
    async fn proven_removal(&self, found: &NameOnCopies) -> Result<Option<NamePlan>, Error> {
        let Some(mut removal) = removal_by_quorum(self.direction, self.outvoted, &found.seen) else { return Ok(None) };
        let (session, all) = (self.session, self.session.set.all());
        let lacking = all.minus(removal.delete);
        let is_majority = lacking.is_majority_of(all.len());
        for holder in removal.delete.iter() {
            if let NameOnChild::Present { gfid, kind: FileType::Directory } = found.seen[holder] {
                if !is_majority {
                    return Ok(None);
                }
                // A majority that has removed it found it empty, so no acknowledged name is left in it.
                if self.is_removed_on(lacking, gfid).await {
                    cov_mark::hit!(tombstones_prove_a_removed_directory);
                } else {
                    // A brick forgets its tombstones when it restarts. The name goes, and any contents stay.
                    removal.settles = true;
                }
            }
        }
        if self.outvoted != all && !removal.settles {
            return Ok(Some(removal));
        }
        if !is_majority {
            return Ok(None);
        }
        for child in lacking.iter() {
            if !has_changed(session, child, self.dir, self.name).await? {
                return Ok(None);
            }
            for holder in removal.delete.iter() {
                let Some(named) = found.inodes[holder].as_ref().map(|inode| inode.stat) else { continue };
                // Then the last change may be a rename to this name, which `child` has missed or forgotten. With a
                // further name, `holder` has the time of the heal that has linked it.
                let may_lack_rename = |there: Iatt| there.ctime < named.ctime && there.nlink >= named.nlink;
                if has_changed(session, holder, self.dir, self.name).await?
                    && session.exists(child, named.gfid).await?.is_some_and(may_lack_rename)
                {
                    return Ok(None);
                }
            }
        }
        cov_mark::hit!(indexes_prove_a_removal);
        if removal.settles {
            cov_mark::hit!(indexes_prove_a_removed_directory);
        }
        Ok(Some(removal))
    }

    /// Changes the plan to a removal if only the arbiter still has the file: a removal was interrupted after it had
    /// reached the bricks with the contents. Healing the name would bring back an empty file.
    async fn without_lost_contents(&self, plan: NamePlan, seen: &SubvolMap<NameOnChild>) -> Result<NamePlan, Error> {
        let Some(from) = plan.from.filter(|from| self.session.set.is_arbiter(*from)) else { return Ok(plan) };
        let NameOnChild::Present { gfid, kind: FileType::Regular } = seen[from] else { return Ok(plan) };
        for child in self.session.set.all().minus(ChildSet::only(from)).iter() {
            if self.session.exists(child, gfid).await?.is_some() {
                return Ok(plan);
            }
        }
        let delete = plan.delete.or(ChildSet::only(from));
        Ok(NamePlan { delete, settles: plan.settles, ..NamePlan::default() })
    }

    /// Changes the plan to a removal if this is the file's former name. A power cut of all copies can undo a rename on
    /// some of them. The file then has its old name there and its new name on the others, and keeps the new one.
    /// A name that another heal has parked, or is going to remove, is no new name.
    /// `None`: the new name is disputed, and only the heal with an absent brick will decide which inode gets it.
    async fn without_former_name(&self, plan: NamePlan, found: &NameOnCopies) -> Result<Option<NamePlan>, Error> {
        let all = self.session.there;
        let model = plan.from.and_then(|from| found.inodes[from].as_ref()).map(|inode| inode.stat);
        let Some(model) = model.filter(|stat| !stat.is_dir() && stat.nlink == 1) else { return Ok(Some(plan)) };
        let is_among_equals = self.direction.is_among_equals(all);
        // Beside a stale copy, the heal follows one of the others, which may be the one that an interrupted rename missed.
        let trusted = if is_among_equals { all } else { self.unaccused };
        if plan.create.and(trusted).is_empty() || !plan.delete.is_empty() || !plan.assign.is_empty() {
            return Ok(Some(plan));
        }
        // An interrupted rename may leave equal times. Then the heals of both names choose that of the first copy.
        let loses_tie = is_among_equals && all.iter().next().is_some_and(|first| plan.create[first]);
        let mut renamed = plan.create;
        for child in plan.create.iter() {
            // A third copy may have lost the file with both names.
            let Some(there) = self.session.exists(child, model.gfid).await? else {
                renamed.remove(child);
                continue;
            };
            if there.nlink != 1 || there.ctime < model.ctime || (there.ctime == model.ctime && !loses_tie) {
                return Ok(Some(plan));
            }
            if !last_name::name_stays(self.session, child, model.gfid, |_| false).await? {
                cov_mark::hit!(name_that_will_go_is_no_new_name);
                return Ok(Some(plan));
            }
            if !self.session.is_complete() && last_name::has_rival(self.session, child, model.gfid).await? {
                cov_mark::hit!(former_name_stays_while_the_new_one_is_disputed);
                return Ok(None);
            }
        }
        if renamed.and(trusted).is_empty() {
            return Ok(Some(plan));
        }
        if !is_among_equals {
            cov_mark::hit!(former_name_goes_beside_a_stale_copy);
        }
        if renamed != plan.create {
            cov_mark::hit!(former_name_goes_although_a_copy_lacks_the_file);
        }
        Ok(Some(NamePlan { delete: all.minus(plan.create), ..NamePlan::default() }))
    }

    /// Changes the plan to a removal if the other copies have removed the inode, under a name from before a rename that
    /// a power cut has taken from them.
    async fn without_removed_inode(&self, plan: NamePlan, seen: &SubvolMap<NameOnChild>) -> NamePlan {
        let all = self.session.set.all();
        let holders = all.minus(plan.create);
        let Some(NameOnChild::Present { gfid, .. }) = plan.from.map(|from| seen[from]) else { return plan };
        let only_creates = plan.delete.is_empty() && plan.assign.is_empty();
        if !self.direction.is_among_equals(all) || !only_creates || holders.len() > plan.create.len() {
            return plan;
        }
        if !self.is_removed_on(plan.create, gfid).await {
            return plan;
        }
        cov_mark::hit!(removed_inode_does_not_return_under_another_name);
        NamePlan { delete: holders, ..NamePlan::default() }
    }

    /// Changes the plan to a removal if the file is empty wherever it is left, and GlusterFS's client has removed it from a
    /// copy that has missed nothing. A heal may have been about to fill it from there.
    async fn without_unfilled_file(&self, plan: NamePlan, found: &NameOnCopies) -> NamePlan {
        let Some(model) = plan.from.and_then(|from| found.inodes[from].as_ref()) else { return plan };
        let holders = self.session.there.minus(plan.create);
        let is_empty = |child| {
            found.inodes[child].as_ref().is_some_and(|inode| {
                inode.stat.gfid == model.stat.gfid
                    && inode.stat.is_regular()
                    && inode.stat.size == 0
                    && inode.link_target.is_none()
            })
        };
        if !self.session.is_complete() || !plan.delete.is_empty() || !holders.iter().all(is_empty) {
            return plan;
        }
        for child in plan.create.and(self.unaccused).iter() {
            if self.session.has_removed(child, model.stat.gfid, keys::UNASKED_TOMBSTONE).await {
                return NamePlan { delete: holders, ..NamePlan::default() };
            }
        }
        plan
    }

    /// Whether each of `children` remembers that it has removed the inode.
    async fn is_removed_on(&self, children: ChildSet, gfid: Gfid) -> bool {
        for child in children.iter() {
            if !self.session.has_removed(child, gfid, keys::TOMBSTONE).await {
                return false;
            }
        }
        true
    }

    /// The plan for a name that leads to two inodes: by the set's policy, or for the newer inode where only a power cut
    /// can have caused the difference. `None`: a person must choose.
    async fn settle(&self, seen: &SubvolMap<NameOnChild>, conflict: Conflict) -> Option<NamePlan> {
        let policy = self.session.set.policy;
        let by_person = matches!(policy, Resolve::Child(_));
        let by_policy = match conflict {
            Conflict::Gfid { .. } => true,
            Conflict::Type { .. } => by_person,
            _ => return None,
        };
        let mut copies = SubvolMap::from_fn(seen.len(), |_| None);
        for (child, seen) in seen.iter() {
            let NameOnChild::Present { gfid, .. } = *seen else { continue };
            let reply = self.session.call(child, nameless(gfid, None)).await.ok()?;
            let (size, lacks_contents) = (reply.stat.size, self.session.set.is_arbiter(child));
            copies[child] = Some(Copy { size, mtime: reply.stat.mtime, ctime: reply.stat.ctime, lacks_contents });
        }
        let plan = if by_policy { settle(seen, &copies, policy) } else { None };
        match plan.or_else(|| settle_undone(self.direction, seen, &copies)) {
            None => self.proven_replacement(seen).await,
            plan => plan,
        }
    }

    /// As [`Self::proven_removal`], for a name that a quorum has given to another inode.
    async fn proven_replacement(&self, seen: &SubvolMap<NameOnChild>) -> Option<NamePlan> {
        let all = self.session.set.all();
        let plan = replacement_by_quorum(self.direction, seen).filter(|_| self.outvoted == all)?;
        for child in all.minus(plan.create).iter() {
            has_changed(self.session, child, self.dir, self.name).await.ok().filter(|has| *has)?;
        }
        cov_mark::hit!(indexes_prove_a_replacement);
        Some(plan)
    }

    pub(super) async fn apply(self, plan: &NamePlan, found: &NameOnCopies) -> NameOutcome {
        let mut healed = NameOutcome::default();
        let sources = self.session.there.minus(plan.delete);
        for sink in plan.delete.iter() {
            let NameOnChild::Present { gfid, kind } = found.seen[sink] else { continue };
            let victim = delete::Victim { gfid, kind, with_contents: !plan.settles };
            let deleted = if self.beside.is_linked(sink, gfid) {
                delete::unlink_spare(self.session, self.dir, self.name, gfid, sink).await
            } else {
                delete::delete(self.session, self.dir, self.name, victim, sink, sources).await
            };
            match deleted {
                Ok(()) => healed.changed = true,
                Err(Error::Fop { errno: Errno::ENOTEMPTY, .. }) if plan.settles => {
                    match delete::name_apart(self.session, self.dir, self.name, gfid, sink).await {
                        Ok(name) => healed.apart = Some(name),
                        Err(error) => healed.failures.push((sink, error)),
                    }
                }
                Err(error) => healed.failures.push((sink, error)),
            }
        }
        healed.failures.extend(last_name::rescue(self.session, (self.dir, self.name), plan, found).await);
        let Some(from) = plan.from else { return healed };
        let Some(model) = found.inodes[from].as_ref() else { return healed };
        let sinks = plan.create.filter(|sink| !healed.failures.iter().any(|(child, _)| *child == sink));
        // Also copies whose directory is no source: any of them may be the last one left beside the empty inode.
        let witnesses = self.session.there.filter(|child| found.seen[child] == found.seen[from]);
        let NameHeal { session, dir, name, beside, tentative, .. } = self;
        let is_among_equals = self.direction.is_among_equals(session.there);
        let maker = create::Maker { session, dir, name, beside, from, model, witnesses, is_among_equals, tentative };
        let created = maker.create(sinks, plan.assign).await;
        healed.failures.extend(created.failures);
        healed.changed |= created.any;
        healed.follow = created.new.then_some(model.stat.gfid);
        healed.linked = created.linked.iter().map(|child| (child, model.stat.gfid)).collect();
        healed
    }
}
