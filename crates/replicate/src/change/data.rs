//! Changes of contents: under the kept data lock and a dirty mark that stands for the whole burst.
//!
//! The mark is raised with the lock and cleared when the lock is given back, after the data is on the disks. A copy
//! that misses a change is accused on the others before the caller gets its reply.

use std::sync::Arc;

use mortar_logic::replicate::burst::{BurstChange, Targets};
use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_logic::replicate::unsynced::ChangedAspect;
use mortar_logic::replicate::verdict::{self, Answer, Mark, Terms, Verdict};
use mortar_set::all_children::{Replies, answer, outcomes};
use mortar_set::children::Children;
use mortar_set::locks::gate::Range;
use mortar_set::locks::kept::LockKind;
use mortar_set::locks::{gone, is_gone};
use mortar_types::fop::{Fsync, Write};
use mortar_types::open_flags::{O_APPEND, O_DSYNC};
use mortar_types::{ChildSet, Context, Dict, Errno, Iatt, Moment, Outcome, Reply, Request, SubvolMap, Value, keys};

use super::follow::send_and_follow;
use super::led::{Caller, Leads, RepeatId, hear_copy_behind, stay_if_shared, tell_copy_behind};
use super::unsynced::Unsynced;
use super::{Tries, stale_stat};
use crate::changelogs::Changelogs;
use crate::inode::{Inode, Inodes};
use crate::missed::{self, GoodCopies};
use crate::read::copies::{BELIEVED_FOR, Copies};
use crate::scheme::{Fds, Hold, KeptLocks, OpenFd};

/// One change of contents.
pub(crate) struct Change<'a> {
    pub(crate) request: Request,
    pub(crate) inode: Arc<Inode>,
    pub(crate) fd: Option<Arc<OpenFd>>,
    pub(crate) range: Range,
    pub(crate) kind: BurstChange,
    /// `None` for a change that no lead makes, or that does no harm if it is made late.
    pub(crate) caller: Option<&'a Caller>,
}

/// A change that is locked and marked, and can be sent.
struct LockedData {
    /// See [`Context::granted_at`].
    granted_at: Option<Moment>,
    hold: Hold,
    targets: Targets,
    /// The errno that explains why children are missing from `targets`.
    refused: Option<Errno>,
}

/// A change that some copies missed.
#[derive(Clone, Copy)]
struct Missed {
    by: ChildSet,
    /// The copies that the change was sent to; `done` holds those that made it.
    targets: ChildSet,
    done: ChildSet,
}

pub(crate) struct DataChanges {
    pub(crate) children: Arc<Children>,
    pub(crate) fds: Arc<Fds>,
    pub(crate) inodes: Arc<Inodes>,
    pub(crate) copies: Arc<Copies>,
    pub(crate) changelogs: Arc<Changelogs>,
    pub(crate) locks: Arc<KeptLocks>,
    pub(crate) unsynced: Arc<Unsynced>,
    pub(crate) leads: Arc<Leads>,
}

impl DataChanges {
    /// WRITE, TRUNCATE, FTRUNCATE, FALLOCATE, DISCARD, ZEROFILL.
    pub(crate) async fn call(&self, ctx: &Context, mut request: Request, caller: &Caller) -> Outcome<Reply> {
        let fd = self.fds.of(&request)?;
        let inode = self.inodes.get(request.gfid().ok_or(Errno::EINVAL)?);
        if self.leads.may_lead(ctx, [&inode.data].into_iter()) {
            let sessions = self.children.disk_sessions();
            let led = self.leads.change_contents(ctx, &inode.data, &mut request, fd.as_deref()).await;
            // The lead loses power together with its brick, so this client must remember the unsynced append.
            if let Some(from) = size_before_led(&request, fd.as_deref(), led.as_ref()) {
                self.unsynced.note_grown(inode.gfid, from, self.children.everybody(), &sessions);
            }
            if let Some(outcome) = led {
                stay_if_shared(&outcome, [&inode.data]);
                hear_copy_behind(&outcome, [&inode]);
                if let Ok(reply) = &outcome {
                    note_own_change(&inode, reply);
                    self.unsynced.note(inode.gfid, ChangedAspect::Contents, self.children.everybody(), &sessions).await;
                }
                return outcome;
            }
        }
        let id = RepeatId::of(&request);
        self.without_lead(ctx, request, inode, fd, caller).await.map_err(|failure| id.attach(failure))
    }

    async fn without_lead(
        &self,
        ctx: &Context,
        mut request: Request,
        inode: Arc<Inode>,
        fd: Option<Arc<OpenFd>>,
        caller: &Caller,
    ) -> Outcome<Reply> {
        let (range, kind) = match &mut request {
            Request::Write(write) => {
                ask_contention(&mut write.xdata, &self.locks.locker.domain);
                let flags = write.flags | fd.as_ref().map_or(0, |open| open.flags);
                let range = Range::of(write.offset, write.data.len() as u64);
                let range = if flags & O_APPEND != 0 { Range::ALL } else { range };
                (range, BurstChange::Write { durable: flags & O_DSYNC != 0 })
            }
            Request::Truncate(r) => (Range::from(r.offset), BurstChange::Alone { flush: false }),
            Request::Ftruncate(r) => (Range::from(r.offset), BurstChange::Alone { flush: false }),
            Request::Fallocate(r) => (Range::of(r.offset, r.size), BurstChange::Alone { flush: true }),
            Request::Discard(r) => (Range::of(r.offset, r.size), BurstChange::Alone { flush: true }),
            Request::Zerofill(r) => (Range::of(r.offset, r.size), BurstChange::Alone { flush: true }),
            _ => return Err(Errno::ENOSYS.into()),
        };
        self.change(ctx, Change { request, inode, fd, range, kind, caller: Some(caller) }).await
    }

    pub(crate) async fn change(&self, ctx: &Context, change: Change<'_>) -> Outcome<Reply> {
        self.children.up_quorum()?;
        let Change { mut request, inode, fd, range, kind, caller } = change;
        if matches!(request, Request::Truncate(_) | Request::Ftruncate(_)) {
            inode.told_size.forget();
        }
        let order = inode.ranges.enter(range).await;
        let mut tries = Tries::default();
        let LockedData { hold, granted_at, mut targets, refused } = loop {
            match self.begin(&inode, fd.as_ref()).await {
                Ok(begun) => break begun,
                Err(failure) => tries.again(&self.children, failure)?,
            }
        };
        let sent_to = match kind {
            BurstChange::Flush => targets.all,
            _ => self.without_short(&inode, &hold, &mut targets).await.inspect_err(|_| hold.give_back())?,
        };
        let removed = hold.grant.gone();
        self.changelogs.fences.fence_all_but(sent_to.or(removed)).await.inspect_err(|_| hold.give_back())?;
        self.changelogs.fences.check_locks(ctx)?;
        if let Some(caller) = caller {
            caller.check(&request)?;
            caller.date(&mut request);
        }
        let unstable_before = hold.grant.work.burst.lock().unstable();
        self.adapt_sync(&mut request, targets.good, sent_to);
        let appends_to = appends_to(&request, fd.as_deref());
        let sessions = self.children.disk_sessions();
        let locked = Context { granted_at, ..ctx.clone() };
        let sending = self.send(&locked, &request, Targets { all: sent_to, ..targets }, fd.as_ref());
        let (mut replies, was_alone) = order.watch(sending).await;
        fail_short_writes(&mut replies, self.children.arbiters);
        let terms = Terms { slot: Slot::Data, quorum: self.children.quorum, good: Some(targets.good), refused };
        let short =
            if was_alone { verdict::found_short(&sizes_before(&replies), targets.good) } else { ChildSet::NONE };
        if !short.is_empty() {
            cov_mark::hit!(change_finds_a_short_copy);
        }
        let verdict = verdict::judge(&outcomes(&replies), &terms).with_stale(short, targets.good);
        let lacking = removed.or(gone(&replies));
        let verdict = self.changelogs.fences.confirm(ctx, verdict, &replies, lacking).await;
        let corrected = stale_stat::correct(&self.copies, ctx, &inode, &mut replies, lacking).await;
        let is_synced = keep_sync_of_all(&mut replies, &verdict);
        let kind = if is_synced { BurstChange::Write { durable: true } } else { kind };
        if replies.iter().any(|(_, reply)| wants_lock(reply.as_ref())) {
            hold.give_back();
        }
        {
            let mut burst = hold.grant.work.burst.lock();
            let is_complete = replies.iter().all(|(_, reply)| !matches!(reply, Some(Err(_))));
            burst.count(kind, is_append(&replies), is_complete, unstable_before);
            if is_synced {
                burst.count(BurstChange::Flush, false, is_complete, unstable_before);
            }
            burst.set_good(targets.good.and(verdict.done).minus(short));
        }
        // A synchronous append that has failed may be torn as well.
        let has_failed = verdict.done.is_empty() || verdict.mark == Mark::StayDirty;
        if let BurstChange::Write { durable } = kind
            && (!durable || has_failed)
            && let Some(from) = size_before(&replies, appends_to)
        {
            self.unsynced.note_grown(inode.gfid, from, sent_to, &sessions);
        }
        self.record(&inode, &hold, kind, targets, &verdict, &replies).await?;
        match kind {
            _ if has_failed => {}
            _ if is_synced => self.unsynced.note_synced(inode.gfid, verdict.done).await,
            BurstChange::Flush => self.unsynced.note_synced(inode.gfid, verdict.done).await,
            BurstChange::Write { durable: true } => self.unsynced.note_written_through(inode.gfid),
            BurstChange::Write { durable: false } | BurstChange::Alone { .. } => {
                self.unsynced.note(inode.gfid, ChangedAspect::Contents, verdict.done, &sessions).await;
            }
        }
        let mut reply = answer(replies, verdict.answer)?;
        note_own_change(&inode, &reply);
        if !self.children.with_contents(self.children.everybody()).minus(targets.good.and(verdict.done)).is_empty() {
            tell_copy_behind(&request, &mut reply);
        }
        corrected.map(|()| reply)
    }

    async fn send(&self, ctx: &Context, request: &Request, to: Targets, fd: Option<&Arc<OpenFd>>) -> Replies {
        let call = |request, id| self.fds.send_one(ctx, request, id, fd);
        send_and_follow(&self.children, request, [to.all, to.good], call).await
    }

    /// Adapts an FSYNC, or the sync that follows a WRITE, to the `good` copies and to those that it is sent to.
    fn adapt_sync(&self, request: &mut Request, good: ChildSet, sent_to: ChildSet) {
        let everybody = self.children.everybody();
        let are_all_good = self.children.with_contents(everybody).minus(good).is_empty();
        match request {
            // Some copy is accused, and an fdatasync would leave the accusation in memory.
            Request::Fsync(fsync) if !are_all_good => fsync.datasync = 0,
            // An FSYNC follows unless every copy syncs with the write, so no copy needs to sync twice.
            Request::Write(Write { then_sync: then_sync @ Some(_), .. })
                if !(are_all_good && sent_to == everybody && self.children.takes_compounds(everybody)) =>
            {
                *then_sync = None;
            }
            _ => {}
        }
    }

    /// Like [`Self::lock`], but waits while all good copies have missed an earlier change of this client.
    async fn begin(&self, inode: &Arc<Inode>, fd: Option<&Arc<OpenFd>>) -> Outcome<LockedData> {
        loop {
            let generation = self.children.generation();
            let locked = self.lock(inode, fd).await?;
            let good = GoodCopies { copies: locked.targets.good.and(locked.targets.all), generation };
            let checked = missed::check((&self.children, &self.fds), inode, fd, good).await;
            let Some(until) = checked.transpose() else { return Ok(locked) };
            locked.hold.give_back();
            drop(locked);
            self.children.wait_for_change(generation, until?).await;
        }
    }

    /// Locks and marks the file, and finds the copies that the change goes to.
    async fn lock(&self, inode: &Arc<Inode>, fd: Option<&Arc<OpenFd>>) -> Outcome<LockedData> {
        let before = self.children.attendance();
        let hold = self.locks.hold_inode(inode, LockKind::Data, fd).await?;
        let granted_at = Some(Moment::now());
        hold.check()?;
        let (targets, refused) = {
            let burst = hold.grant.work.burst.lock();
            let targets = burst.targets(hold.valid(), self.children.arbiters);
            (targets, hold.grant.refused().or_else(|| burst.refused()))
        };
        if let Err(why_not) = targets.check(self.children.quorum, self.children.len()) {
            hold.give_back();
            // A copy that lacks the file may have missed its creation: the file is not gone while a copy that may have it is away.
            let was_any_away = self.children.was_any_away(before);
            return Err(refused.filter(|errno| !(is_gone(*errno) && was_any_away)).unwrap_or(why_not).into());
        }
        Ok(LockedData { hold, granted_at, targets, refused })
    }

    /// Returns the targets without the copies that are shorter than others but not accused. Such a copy lost unsynced
    /// data in a power cut, and the client that wrote the data is gone. A change would make the sizes equal and hide
    /// the loss. Left out, the short copies miss this change too, and are healed.
    ///
    /// If the quorum needs them, they are accused first: a change that only they took would make them the longest.
    async fn without_short(&self, inode: &Arc<Inode>, hold: &Hold, targets: &mut Targets) -> Outcome<ChildSet> {
        let known = inode.known(self.children.generation());
        // An older lookup may describe a copy that has been healed since.
        let Some(known) = known.filter(|known| known.learnt.elapsed() < BELIEVED_FOR) else { return Ok(targets.all) };
        let short = self.children.with_contents(known.readable.informed.minus(known.readable.data)).and(targets.all);
        let whole = Targets { all: targets.all.minus(short), ..*targets };
        if short.is_empty() || whole.all.and(whole.good).is_empty() {
            return Ok(targets.all);
        }
        inode.forget();
        if whole.check(self.children.quorum, self.children.len()).is_ok() {
            return Ok(whole.all);
        }
        let recorded = self.changelogs.mark(inode.gfid, targets.all, short, Slot::Data, Changelog::CLEAN, None).await;
        self.changelogs.must_be_recorded(&recorded)?;
        if self.locks.scheme.flush(inode, &hold.grant, recorded.done, 0).await.is_empty() {
            return Err(self.errno_of_unflushed(recorded.done).into());
        }
        targets.good = targets.good.minus(short);
        Ok(targets.all)
    }

    /// Why none of `copies` has brought an accusation to its disk.
    fn errno_of_unflushed(&self, copies: ChildSet) -> Errno {
        if copies.iter().any(|id| self.children.get(id).is_up()) { Errno::EIO } else { Errno::ENOTCONN }
    }

    /// Records what the verdict demands before the caller is answered: nothing, a dirty mark that stays, or accusations.
    async fn record(
        &self,
        inode: &Arc<Inode>,
        hold: &Hold,
        kind: BurstChange,
        targets: Targets,
        verdict: &Verdict,
        replies: &Replies,
    ) -> Outcome<()> {
        assert!(
            verdict.accounts_for_all(replies.len()),
            "every copy without the change is accused, or the dirty mark stays"
        );
        assert!(
            verdict.done.minus(targets.all).is_empty(),
            "contents change only on copies that have the lock and the dirty mark"
        );
        match &verdict.mark {
            Mark::Clean => {}
            Mark::StayDirty => {
                if verdict.done.is_empty() {
                    self.unsynced.doubt(inode.gfid, ChangedAspect::Contents);
                }
                hold.grant.work.burst.lock().leave_to_heal();
                inode.forget();
                hold.give_back();
            }
            Mark::Accuse(by) => {
                let missed = Missed { by: *by, targets: targets.all, done: verdict.done };
                self.accuse(inode, hold, kind, missed).await?;
                // With a quorum, every operation reaches a copy that has the accusation.
                if !self.children.quorum.is_configured()
                    && let Some(after) = stat_after(replies, verdict)
                {
                    inode.last_miss.note(*by, after);
                }
            }
        }
        Ok(())
    }

    /// Records which copies missed a change. Must finish before the caller gets its reply.
    async fn accuse(&self, inode: &Arc<Inode>, hold: &Hold, kind: BurstChange, missed: Missed) -> Outcome<()> {
        let Missed { by, targets, done } = missed;
        let (grant, marks) = (&hold.grant, &self.locks.scheme);
        inode.distrust_data(by);
        let to_accuse = grant.work.burst.lock().exclude(kind, by, targets);
        if !to_accuse.is_empty() {
            // Others have gone on where the lock is revoked, and the accused copy may be the only one with their contents.
            let revoked = done.and(hold.revoked());
            if !revoked.is_empty() {
                cov_mark::hit!(accusation_outlives_its_lock);
            }
            let recorded = marks.add(inode, grant, done.minus(revoked), to_accuse, Changelog::CLEAN).await;
            if let Err(failure) = self.changelogs.must_be_recorded(&recorded) {
                self.unsynced.doubt(inode.gfid, ChangedAspect::Contents);
                grant.work.burst.lock().leave_to_heal();
                hold.give_back();
                return Err(failure);
            }
            if kind.lasts() && marks.flush(inode, grant, done, 0).await.is_empty() {
                // The accusation is not on disk: a power cut could lose it and keep the change.
                self.unsynced.doubt(inode.gfid, ChangedAspect::Contents);
                return Err(self.errno_of_unflushed(done).into());
            }
            grant.work.burst.lock().set_accused(kind, by);
        }
        debug_assert!(
            grant.work.burst.lock().targets(by.and(targets), None).all.is_empty(),
            "a copy that has failed a change gets no further ones under this lock"
        );
        if !by.and(targets).is_empty() {
            hold.give_back();
        }
        Ok(())
    }

    /// While every child is up and no mark stands, an fsync goes to the bricks without a lock. Otherwise it is a change like any
    /// other, so that a copy which cannot make the data durable is accused of having missed it. An fdatasync leaves the marks of
    /// a file in memory, so it is enough only where no copy is accused; under the lock that is known ([`Self::change`]).
    pub(crate) async fn fsync(&self, ctx: &Context, request: Fsync) -> Outcome<Reply> {
        let fd = self.fds.get(request.fd)?;
        let inode = self.inodes.get(request.gfid);
        if self.leads.may_lead(ctx, [&inode.data].into_iter())
            && let Some(outcome) =
                self.leads.change_contents(ctx, &inode.data, &mut request.clone().into(), fd.as_deref()).await
        {
            if outcome.is_ok() {
                self.unsynced.note_synced(inode.gfid, self.children.everybody()).await;
            }
            return outcome;
        }
        let up = self.children.up();
        if up == self.children.everybody() && inode.data.is_free() {
            self.children.check_quorum(up)?;
            let known = inode.known(self.children.generation());
            let is_nobody_accused = known.is_some_and(|known| known.readable.informed == up);
            let datasync = if is_nobody_accused { request.datasync } else { 0 };
            let alone = Request::from(Fsync { datasync, ..request.clone() });
            let mut replies = self.fds.send(ctx, &alone, up, fd.as_ref()).await;
            if replies.iter().all(|(_, reply)| matches!(reply, Some(Ok(_)))) {
                stale_stat::correct(&self.copies, ctx, &inode, &mut replies, ChildSet::NONE).await?;
                self.unsynced.note_synced(inode.gfid, up).await;
                return replies.iter_mut().find_map(|(_, reply)| reply.take()).unwrap_or(Err(Errno::ENOTCONN.into()));
            }
        }
        let request = request.into();
        let change = Change { request, inode, fd, range: Range::of(0, 0), kind: BurstChange::Flush, caller: None };
        self.change(ctx, change).await
    }
}

/// Asks the bricks to report whether other clients wait for the lock, and whether the write only appended.
pub(crate) fn ask_contention(xdata: &mut Option<Dict>, domain: &bytes::Bytes) {
    let dict = xdata.get_or_insert_default();
    dict.set(keys::INODELK_DOM_COUNT, Value::Str(domain.clone()));
    dict.set(keys::WRITE_IS_APPEND, Value::Uint(0));
}

/// Whether the reply reports more than one lock in the domain, which means that another client is waiting. (The request
/// and the reply use different xdata keys.)
fn wants_lock(reply: Option<&Outcome<Reply>>) -> bool {
    matches!(reply, Some(Ok(reply)) if reply.xdata().and_then(|xdata| xdata.get_i64(keys::INODELK_COUNT)) > Some(1))
}

/// Whether every copy has made a write and synced the file with it. If not, no reply says so any
/// more: the FSYNC that the caller then sends syncs the other copies, and the accusation of those that failed.
fn keep_sync_of_all(replies: &mut Replies, verdict: &Verdict) -> bool {
    let says_so =
        |reply: &Option<Outcome<Reply>>| matches!(reply, Some(Ok(Reply::WriteReply(reply))) if reply.is_synced);
    if verdict.mark == Mark::Clean && replies.iter().all(|(_, reply)| says_so(reply)) {
        return true;
    }
    for (_, reply) in replies.iter_mut() {
        if let Some(Ok(Reply::WriteReply(reply))) = reply {
            reply.is_synced = false;
        }
    }
    false
}

/// Whether all copies that made a write only appended.
fn is_append(replies: &Replies) -> bool {
    let is_append = |reply: &Reply| reply.xdata()?.get_u64(keys::WRITE_IS_APPEND);
    replies.iter().all(|(_, reply)| match reply {
        Some(Ok(reply)) => is_append(reply).is_some_and(|yes| yes > 0),
        _ => true,
    })
}

/// The offset of an `O_APPEND` write, which is the file size that the caller knows. `None` for other requests.
fn appends_to(request: &Request, fd: Option<&OpenFd>) -> Option<u64> {
    match request {
        Request::Write(write) if (write.flags | fd.map_or(0, |open| open.flags)) & O_APPEND != 0 => Some(write.offset),
        _ => None,
    }
}

/// The attributes after the change that the caller is told of.
fn stat_after<'a>(replies: &'a Replies, verdict: &Verdict) -> Option<&'a Iatt> {
    let Answer::From(id) = verdict.answer else { return None };
    pre_and_post(replies[id].as_ref()?.as_ref().ok()?).map(|(_, post)| post)
}

/// The attributes before and after a change of contents.
const fn pre_and_post(reply: &Reply) -> Option<(&Iatt, &Iatt)> {
    match reply {
        Reply::WriteReply(reply) => Some((&reply.pre, &reply.post)),
        Reply::ChangeReply(reply) => Some((&reply.pre, &reply.post)),
        _ => None,
    }
}

/// Spares reads of this client's own bytes the check for [gaps](crate::read::gaps).
fn note_own_change(inode: &Inode, reply: &Reply) {
    if let Some((pre, post)) = pre_and_post(reply).filter(|(pre, _)| pre.is_regular()) {
        inode.note_own_change(pre, post);
    }
}

/// The size of each copy just before the change.
fn sizes_before(replies: &Replies) -> SubvolMap<Option<u64>> {
    let before = replies.map(|_, reply| pre_and_post(reply.as_ref()?.as_ref().ok()?).map(|(pre, _)| *pre));
    // A brick may leave the attributes empty.
    before.map(|_, stat| stat.filter(Iatt::is_regular).map(|stat| stat.size))
}

/// The size of the file before a write appended to it; `None` if the write was no append. If no copy replied, the write
/// may still have happened, and the caller's offset (`appends_to`) is used.
fn size_before(replies: &Replies, appends_to: Option<u64>) -> Option<u64> {
    let sizes = replies.iter().filter_map(|(_, reply)| match reply {
        Some(Ok(Reply::WriteReply(reply))) => Some(reply.pre.size),
        _ => None,
    });
    match sizes.max() {
        Some(size) => is_append(replies).then_some(size),
        None => appends_to,
    }
}

/// Like [`size_before`], for an append that was sent to the lead and may not be on the disks. `led`: the lead's reply,
/// if there was one.
fn size_before_led(request: &Request, fd: Option<&OpenFd>, led: Option<&Outcome<Reply>>) -> Option<u64> {
    let (Request::Write(write), Some(offset)) = (request, appends_to(request, fd)) else { return None };
    let is_durable = (write.flags | fd.map_or(0, |open| open.flags)) & O_DSYNC != 0;
    match led {
        Some(Ok(Reply::WriteReply(reply))) => (!is_durable && reply.pre.is_regular()).then_some(reply.pre.size),
        _ => Some(offset),
    }
}

/// Turns the reply of a copy that wrote less than the others into a failure.
fn fail_short_writes(replies: &mut Replies, arbiters: Option<ChildSet>) {
    let written = replies.map(|id, reply| match reply {
        // An arbiter stores nothing, so it always takes all.
        _ if arbiters.is_some_and(|arbiters| arbiters[id]) => None,
        Some(Ok(Reply::WriteReply(reply))) => Some(reply.written),
        _ => None,
    });
    let short = verdict::short_writes(&written);
    for (id, reply) in replies.iter_mut() {
        if short[id] {
            *reply = Some(Err(Errno::EIO.into()));
        }
    }
}
