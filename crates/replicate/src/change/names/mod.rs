//! Changes of names: under entry locks, without a dirty mark while every child takes part.
//!
//! * [`plan`]: what a change locks, and its turn within this client;
//! * [`marks`]: the dirty marks and accusations on the directories;
//! * [`run`]: the change on the bricks, and its verdict;
//! * [`led`]: changes that a brick makes, because other clients change names in the same directory;
//! * [`informed`]: which copies know all names, before and after the change;
//! * [`last_names`]: files that lose their last name on some copies only;
//! * [`found`]: changes that a lookup has found, and that are acknowledged because of it;
//! * [`inherited`]: rights that a new inode gets from a stale copy of its directory;
//! * [`undo`]: names that only stale copies have made;
//! * [`opened`]: what a CREATE opens.

mod found;
mod informed;
mod inherited;
mod last_names;
mod led;
mod marks;
mod opened;
mod plan;
mod run;
mod undo;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use mortar_logic::replicate::name_change::{NameChangeStep, Start};
use mortar_set::children::Children;
use mortar_set::locks::gate::Name;
use mortar_types::{ChildSet, Context, Dict, Errno, Failure, Gfid, Iatt, Moment, Outcome, Reply, Request, Value, keys};

use super::Tries;
use super::led::{Caller, Leads, RepeatId, is_led, is_repeat};
use super::unsynced::Unsynced;
use crate::Options;
use crate::inode::Inodes;
use crate::read::Reader;
use crate::read::hints::Hints;
use crate::read::known_names::Names;
use crate::scheme::{Fds, KeptLocks, NameLock};
use informed::Informed;
use inherited::InheritedRights;
use last_names::LastNames;
use marks::{DirtyMarks, NameMarks, Raised};
use opened::require_good_copy;
use plan::{NamesInOrder, PLANS_MAX, Plan};
use run::Changed;
use undo::Undo;

/// While a change waits this long for its locks, a rebalance may have copied its directories to a new replica set. It
/// gives mounts 1.5 s to follow, and a failover takes less.
const MAY_GROW_WITHIN: Duration = Duration::from_millis(1400);

/// How long a rename first waits for its second name in a directory while it holds the other one.
const SECOND_NAME_AWAITED_FOR: Duration = Duration::from_millis(500);

/// A change that is locked, and marked where that is needed.
struct LockedNames {
    /// Held until the change is settled.
    locks: Vec<(Gfid, NameLock)>,
    /// See [`Context::granted_at`].
    granted_at: Option<Moment>,
    /// The copies that the change goes to: a quorum.
    targets: ChildSet,
    /// The errno that explains why children are missing from `targets`.
    refused: Option<Errno>,
    /// The copies with the dirty mark, for each place. Empty when no mark was raised.
    marked: Vec<ChildSet>,
    /// The copies that know all names, as the bricks said with their marks.
    informed: Option<ChildSet>,
}

impl LockedNames {
    fn dirty_marks(&self) -> DirtyMarks<'_> {
        DirtyMarks { at: &self.marked, locks: &self.locks }
    }

    /// The caches of the names of `dir` that belong to the kept locks of this change.
    fn names_of(&self, dir: Gfid) -> impl Iterator<Item = &Names> {
        self.locks.iter().filter(move |(gfid, _)| *gfid == dir).filter_map(|(_, lock)| Some(&lock.work()?.names))
    }
}

pub(crate) struct NameChanges {
    pub(crate) children: Arc<Children>,
    pub(crate) fds: Arc<Fds>,
    pub(crate) inodes: Arc<Inodes>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) locks: Arc<KeptLocks>,
    pub(crate) unsynced: Arc<Unsynced>,
    pub(crate) leads: Arc<Leads>,
    /// The longest time for which a lock counts as contended after another client has wanted it.
    contended_max: Duration,
    /// Skip the dirty mark while every child takes part (`cluster.optimistic-change-log`).
    pub(crate) is_optimistic: bool,
    marks: NameMarks,
    informed: Informed,
    rights: InheritedRights,
    last_names: LastNames,
    undo: Undo,
}

impl NameChanges {
    pub(crate) fn new(
        reader: &Arc<Reader>,
        locks: &Arc<KeptLocks>,
        hints: &Arc<Hints>,
        unsynced: &Arc<Unsynced>,
        leads: &Arc<Leads>,
        options: &Options,
    ) -> Self {
        let (children, copies) = (Arc::clone(&reader.children), Arc::clone(&reader.copies));
        let (inodes, changelogs) = (Arc::clone(&copies.inodes), Arc::clone(&copies.changelogs));
        Self {
            marks: NameMarks {
                children: Arc::clone(&children),
                inodes: Arc::clone(&inodes),
                changelogs: Arc::clone(&changelogs),
                unsynced: Arc::clone(unsynced),
                names_are_indexed: options.granular_entry_heal,
            },
            last_names: LastNames {
                inodes: Arc::clone(&inodes),
                hints: Arc::clone(hints),
                changelogs,
                locks: Arc::clone(locks),
                is_witnessed: options.witness,
            },
            informed: Informed { children: Arc::clone(&children), copies: Arc::clone(&copies) },
            rights: InheritedRights { children: Arc::clone(&children), copies: Arc::clone(&copies) },
            undo: Undo { children: Arc::clone(&children), copies },
            children,
            fds: Arc::clone(&reader.fds),
            inodes,
            reader: Arc::clone(reader),
            hints: Arc::clone(hints),
            locks: Arc::clone(locks),
            unsynced: Arc::clone(unsynced),
            leads: Arc::clone(leads),
            contended_max: options.contended_for_max,
            is_optimistic: options.optimistic_change_log,
        }
    }

    /// CREATE, MKNOD, MKDIR, SYMLINK, LINK, UNLINK, RMDIR, RENAME.
    pub(crate) async fn call(&self, ctx: &Context, mut request: Request, caller: &Caller) -> Outcome<Reply> {
        self.children.up_quorum()?;
        if makes_inode(&request) {
            require_gfid(request.xdata_mut());
        }
        if let Some(outcome) = self.led(ctx, &mut request).await {
            return outcome;
        }
        let id = RepeatId::of(&request);
        self.without_lead(ctx, request, caller).await.map_err(|failure| id.attach(failure))
    }

    async fn without_lead(&self, ctx: &Context, mut request: Request, caller: &Caller) -> Outcome<Reply> {
        let (NamesInOrder { plan, order, moves, .. }, begun) = self.plan_and_begin(ctx, &request).await?;
        if caller.check(&request).is_err() || self.marks.changelogs.fences.check_locks(ctx).is_err() {
            cov_mark::hit!(change_of_names_has_outlived_its_lock);
            self.marks.lower(&plan, begun.dirty_marks()).await;
            return Err(Errno::ENOTCONN.into());
        }
        if ctx.is_unguarded && !is_repeat(&request) && caller.since.elapsed() > MAY_GROW_WITHIN {
            cov_mark::hit!(late_change_of_names_asks_for_the_volfile);
            self.marks.lower(&plan, begun.dirty_marks()).await;
            return Err(Failure::outdated());
        }
        if !plan.victims.is_empty() {
            Box::pin(self.marks.pass_up(&plan, begun.targets)).await?;
        }
        caller.date(&mut request);
        let was_sent = is_repeat(&request);
        let locked = &Context { granted_at: begun.granted_at, ..ctx.clone() };
        let mut outcome = self.run(locked, request, &plan, &begun).await;
        if let Err(failure) = &mut outcome
            && was_sent
            && matches!(failure.errno, Errno::EEXIST | Errno::ENOENT)
        {
            failure.xdata.get_or_insert_default().set(crate::REPEAT_REFUSED, Value::Int(1));
        }
        drop(begun);
        drop(order);
        drop(moves);
        let Changed { mut reply, was_there } = outcome?;
        if let (Reply::CreateReply(created), true) = (&mut reply, was_there) {
            cov_mark::hit!(create_opens_a_file_that_was_there);
            Box::pin(require_good_copy(&self.reader, ctx, created)).await?;
        }
        Ok(reply)
    }

    async fn plan_and_begin(&self, ctx: &Context, request: &Request) -> Outcome<(NamesInOrder, LockedNames)> {
        let mut plans = 1;
        loop {
            let turn = self.take_turn_patiently(ctx, request).await?;
            let begun = self.begin_patiently(ctx, request, &turn).await?;
            // A victim that is gone is doubted, and so has caused dirty marks.
            let may_be_outdated = !begun.marked.is_empty() && !turn.plan.victims.is_empty() && plans < PLANS_MAX;
            if !may_be_outdated || !Box::pin(self.has_other_victim(&turn.plan, begun.targets)).await {
                return Ok((turn, begun));
            }
            cov_mark::hit!(change_is_planned_again_for_another_victim);
            self.marks.lower(&turn.plan, begun.dirty_marks()).await;
            plans += 1;
        }
    }

    /// The plan looks up the directory that the change would remove. While each copy of its parent has missed names,
    /// that takes a heal, as in [`Self::begin_patiently`].
    async fn take_turn_patiently(&self, ctx: &Context, request: &Request) -> Outcome<NamesInOrder> {
        let failure = match self.take_turn(ctx, request).await {
            Err(failure) if failure.errno == Errno::EIO && !ctx.pid.is_internal() => failure,
            outcome => return outcome,
        };
        if is_led(request) {
            return Err(Errno::ENOTCONN.into());
        }
        let (made, removed) = request.made_and_removed();
        let Some((parent, _)) = made.or(removed) else { return Err(failure) };
        if !self.reader.copies.healer.heal_directory(parent).await {
            return Err(failure);
        }
        Box::pin(self.take_turn(ctx, request)).await
    }

    /// Repeats [`Self::begin`] after a lost brick, and once after a heal.
    async fn begin_patiently(&self, ctx: &Context, request: &Request, turn: &NamesInOrder) -> Outcome<LockedNames> {
        let NamesInOrder { plan, gates, .. } = turn;
        // Healers and movers come back by themselves, so only applications wait for a heal.
        let (mut tries, mut may_heal) = (Tries::default(), !ctx.pid.is_internal());
        loop {
            match self.begin(request, plan, gates).await {
                Ok(begun) => return Ok(begun),
                // A lead has no healer. Its client makes the change itself after this error.
                Err(failure) if failure.errno == Errno::EIO && is_led(request) => return Err(Errno::ENOTCONN.into()),
                Err(failure) if failure.errno == Errno::EIO && std::mem::take(&mut may_heal) => {
                    if !Box::pin(self.informed.heal(plan)).await {
                        return Err(failure);
                    }
                    cov_mark::hit!(refused_change_waits_for_a_heal);
                }
                Err(failure) => tries.again(&self.children, failure)?,
            }
        }
    }

    /// Locks the names, marks the directories where that is needed, and finds the copies that the change goes to.
    async fn begin(&self, request: &Request, plan: &Plan, gates: &[(Gfid, Name)]) -> Outcome<LockedNames> {
        let locks = self.lock(gates).await?;
        self.last_names.settle_victims(plan, request).await;
        let granted_at = Some(Moment::now());
        locks.iter().try_for_each(|(_, lock)| lock.check())?;
        let mut targets = self.children.up();
        for (_, lock) in &locks {
            targets = targets.and(lock.valid());
        }
        let mut refused = locks.iter().find_map(|(_, lock)| lock.refused());
        if self.informed.is_removed(plan, targets, refused).await {
            targets = ChildSet::NONE;
        }
        targets = self.informed.for_link_file(request, targets).await;
        let (quorum, takes_away) = (self.children.quorum, takes_away(request));
        let informed = if takes_away { self.informed.lately(plan).await } else { self.informed.remembered(plan) };
        let others = targets.minus(self.last_names.that_keep_contents(plan, request, targets).await);
        if informed.is_none_or(|informed| !informed.and(others).is_empty()) {
            if others != targets {
                cov_mark::hit!(only_good_contents_keep_their_name);
            }
            targets = others;
        }
        let mut raised = Raised { at: Vec::new(), informed: Vec::new(), witnesses: targets };
        let needs_mark = Start { targets, children: self.children.len(), quorum, takes_away }.needs_mark(informed);
        if !self.is_optimistic || needs_mark || self.informed.doubts_victims(plan).await {
            if informed.is_none() && needs_mark && targets == self.children.everybody() {
                cov_mark::hit!(unknown_copies_are_doubted);
            }
            let unmarked = self.marks.raise(plan, &mut targets, &mut raised).await;
            // A copy that lacks the first directory was not asked what the others have missed in the second.
            if plan.places.len() > 1 && !targets.is_empty() && self.informed.is_removed(plan, targets, unmarked).await {
                cov_mark::hit!(rename_is_not_left_to_a_stale_copy);
                targets = ChildSet::NONE;
            }
            refused = refused.or(unmarked);
        }
        let Raised { at: marked, informed, witnesses } = raised;
        match self.informed.for_victims(plan, targets, &informed).await {
            Ok(able) => targets = able,
            Err(errno) => (targets, refused) = (ChildSet::NONE, refused.or(Some(errno))),
        }
        match (Start { targets, children: self.children.len(), quorum, takes_away }).next(&informed, witnesses) {
            NameChangeStep::Begin => {}
            NameChangeStep::Refuse => {
                targets = ChildSet::NONE;
                refused = refused.or(Some(Errno::EIO));
            }
            NameChangeStep::Compare(models) => {
                let same = self.informed.with_same_names(plan, targets, models).await;
                if same != targets && informed.iter().copied().fold(targets, ChildSet::and).is_empty() {
                    cov_mark::hit!(names_differ_and_no_copy_can_judge);
                }
                targets = same;
                refused = refused.or(Some(Errno::EIO));
            }
        }
        // A brick may have gone since it granted the locks.
        if let Err(refusal) = self.marks.changelogs.fences.fence_all_but(targets.and(self.children.up())).await {
            (targets, refused) = (ChildSet::NONE, Some(refusal.errno));
        }
        if self.children.is_quorum(targets) {
            assert!(
                marked.len() == plan.places.len() || targets == self.children.everybody(),
                "a change that leaves a copy out has a dirty mark for each of its names"
            );
            let informed = informed.into_iter().reduce(ChildSet::and);
            return Ok(LockedNames { locks, granted_at, targets, refused, marked, informed });
        }
        // A lead that was lost may have made the change on some copies, and only these marks tell a heal of that.
        if !is_repeat(request) {
            self.marks.lower(plan, DirtyMarks { at: &marked, locks: &locks }).await;
        } else if marked.iter().any(|at| !at.is_empty()) {
            cov_mark::hit!(refused_repeat_leaves_its_dirty_marks);
        }
        for (_, lock) in &locks {
            lock.give_back();
        }
        Err(refused.unwrap_or(Errno::ENOTCONN).into())
    }

    async fn lock(&self, gates: &[(Gfid, Name)]) -> Outcome<Vec<(Gfid, NameLock)>> {
        debug_assert!(gates.is_sorted(), "names are locked in one order, so that clients do not wait in a circle");
        let mut gates = Cow::Borrowed(gates);
        if gates.len() > 1 {
            // All clients lock in the order of the volume's gfids, whichever directory they mount.
            let root = self.children.root_gfid();
            if !root.is_root() {
                gates.to_mut().sort_by_key(|(gfid, _)| if gfid.is_root() { root } else { *gfid });
            }
        }
        let mut patience = SECOND_NAME_AWAITED_FOR;
        loop {
            if let Some(locks) = self.lock_in_order(&gates, patience).await? {
                return Ok(locks);
            }
            patience *= 2;
        }
    }

    /// `None`, with nothing locked, if a second name in one directory takes longer than `patience`. Its holder may wait for a
    /// client that has the whole directory on a brick which this one lacks, and that waits for the first name on another.
    async fn lock_in_order(
        &self,
        gates: &[(Gfid, Name)],
        patience: Duration,
    ) -> Outcome<Option<Vec<(Gfid, NameLock)>>> {
        let mut locks: Vec<(Gfid, NameLock)> = Vec::with_capacity(gates.len());
        // Both names of a rename are locked by one owner. The bricks let a lock holder overtake a client that waits for the whole
        // directory; otherwise that client would wait for the first name while the second name waits behind that client.
        let owner = self.locks.locker.new_owner();
        for (gfid, name) in gates {
            if joins_kept(&locks, *gfid) {
                continue;
            }
            let name = match name {
                Name::All => None,
                Name::One(name) => Some(name.clone()),
            };
            let first = locks.iter().find(|(locked, _)| locked == gfid).map(|(_, lock)| lock.valid());
            let dir = self.inodes.get(*gfid);
            let mut locking = std::pin::pin!(self.locks.hold_name(&dir, name, &owner, first));
            let lock = if first.is_none() {
                locking.await
            } else if let Ok(lock) = tokio::time::timeout(patience, &mut locking).await {
                lock
            } else {
                cov_mark::hit!(rename_gives_its_first_name_back);
                drop(locks);
                // A lock that was left half taken would hold up every later change of the name.
                return locking.await.map(|_| None);
            };
            locks.push((*gfid, lock?));
        }
        Ok(Some(locks))
    }
}

/// Whether `locks` includes the kept lock of the directory `gfid`, which covers all of its names.
fn joins_kept(locks: &[(Gfid, NameLock)], gfid: Gfid) -> bool {
    locks.iter().any(|(locked, lock)| *locked == gfid && matches!(lock, NameLock::Kept(_)))
}

const fn makes_inode(request: &Request) -> bool {
    matches!(request.effect(), mortar_types::Effect::Creates)
}

/// Whether a change removes, moves or replaces the inode behind a name. If the name leads to different inodes on the
/// copies, such a change could remove the only good copy and still fail.
pub(crate) const fn takes_away(request: &Request) -> bool {
    matches!(request, Request::Rename(_) | Request::Unlink(_) | Request::Rmdir(_))
}

/// Makes sure that every brick gives the new inode the same gfid.
fn require_gfid(xdata: &mut Option<Dict>) {
    let dict = xdata.get_or_insert_default();
    if dict.get_gfid(keys::GFID_REQ).is_none_or(|gfid| gfid.is_null()) {
        dict.set(keys::GFID_REQ, Value::Gfid(Gfid::random()));
    }
}

pub(crate) const fn stat_of(reply: &Reply) -> Option<Iatt> {
    match reply {
        Reply::CreateReply(reply) => Some(reply.stat),
        Reply::EntryReply(reply) => Some(reply.stat),
        Reply::RenameReply(reply) => Some(reply.stat),
        _ => None,
    }
}
