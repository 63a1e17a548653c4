//! POSIX locks of applications (fcntl, flock): on all children that are up, or on none.
//!
//! This layer remembers no locks. The layer that does (`mortar_volume::locks`) reclaims them whenever a child comes or goes.
//! A request never waits at one child while it holds another, because the owner may need that one to get its lock back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mortar_logic::locks::Range;
use mortar_logic::replicate::reclaim::{Ownership, ReclaimAnswers};
use mortar_types::fop::{AckReply, Flock, Flush, Getxattr, Lk, LkReply, LockCmd, LockType};
use mortar_types::{ChildSet, Context, Dict, Errno, Outcome, Remarks, Reply, SubvolId, SubvolMap, Value, keys};

use crate::Scheme;
use crate::all_children::{Replies, first_success};
use crate::children::Children;
use crate::fds::{Fds, OpenFd};
use crate::locks::kept::KeptLocks;

/// The pauses after which a child is asked again that refuses what the first one has granted. The last owner's unlock
/// goes to all children at once, and is usually on its way.
const UNLOCK_ARRIVES_MS: [u64; 4] = [0, 1, 8, 64];
/// The pauses after which a disputed lock is reclaimed again before it counts as lost. A child may have granted it to a
/// request that fails on the others, and that is undone after [`UNLOCK_ARRIVES_MS`].
const UNDO_ARRIVES_MS: [u64; 5] = [8, 32, 64, 128, 256];
/// How long a request waits at another child than the first one before it begins again.
const REQUEUED_AFTER: Duration = Duration::from_secs(1);
/// How long a lock that one child has granted to another owner stays undecided because of a child that is away. Until then
/// neither owner can work.
const DISPUTED_FOR: Duration = Duration::from_secs(10);

pub struct PosixLocks<S: Scheme> {
    pub children: Arc<Children>,
    pub fds: Arc<Fds<S>>,
    pub kept: Arc<KeptLocks<S>>,
}

impl<S: Scheme> PosixLocks<S> {
    /// `is_locked`: whether the file has had a lock through this layer. `abandoned`: the caller has stopped waiting, so what was granted is given back.
    pub async fn lk(
        &self,
        ctx: &Context,
        request: Lk,
        is_locked: &AtomicBool,
        abandoned: &AtomicBool,
    ) -> Outcome<Reply> {
        let call = PosixCall { locks: self, ctx, open: self.fds.get(request.fd)?, request: &request };
        if !matches!(request.cmd, LockCmd::Set | LockCmd::SetWait) {
            return call.test().await;
        }
        if request.kind == LockType::Unlock {
            return first_success(call.set_at(self.children.everybody(), request.kind, &request.flock).await);
        }
        is_locked.store(true, Ordering::Release);
        if request.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::LOCK_RECLAIM)) {
            return call.reclaim().await;
        }
        call.take(abandoned).await
    }

    /// FLUSH matters to bricks only for POSIX locks; without any, closing a file costs no round trip.
    pub async fn flush(&self, ctx: &Context, request: Flush, is_locked: &AtomicBool) -> Outcome<Reply> {
        let fd = self.fds.get(request.fd)?;
        if !is_locked.load(Ordering::Acquire) {
            return Ok(AckReply { xdata: None }.into());
        }
        first_success(self.fds.send(ctx, &request.into(), self.children.everybody(), fd.as_ref()).await)
    }
}

/// One LK.
struct PosixCall<'a, S: Scheme> {
    locks: &'a PosixLocks<S>,
    ctx: &'a Context,
    open: Option<Arc<OpenFd<S>>>,
    request: &'a Lk,
}

impl<S: Scheme> PosixCall<'_, S> {
    /// F_GETLK: the reply that shows a conflict, if there is one.
    async fn test(&self) -> Outcome<Reply> {
        let replies = self.send(self.request.clone(), self.locks.children.up_quorum()?).await;
        let conflict = grants(&replies).find(|reply| reply.flock.kind != LockType::Unlock).cloned();
        conflict.map_or_else(|| self.combine(replies), |reply| Ok(reply.into()))
    }

    /// Takes a new lock. All clients queue at the first child (`afr/afr-common.c` afr_lk_cbk), unless another one refuses.
    async fn take(&self, abandoned: &AtomicBool) -> Outcome<Reply> {
        let (children, mut queue) = (&self.locks.children, None);
        loop {
            let generation = children.generation();
            let (replies, refusal) = self.ask_in_turn(queue).await?;
            let taken = succeeded(&replies);
            let failure = match refusal {
                _ if abandoned.load(Ordering::Acquire) => Errno::EINTR.into(),
                Some((_, errno)) => errno.into(),
                // Another host may have kept its connection to just the other copy.
                None if children.are_awaited(away(&replies)) => {
                    cov_mark::hit!(posix_lock_waits_for_the_network);
                    self.undo(taken).await;
                    children.wait_for_all().await;
                    queue = None;
                    continue;
                }
                None if children.is_quorum(taken) => match self.locks.kept.scheme.may_believe(&replies).await {
                    Ok(()) => return self.combine(replies),
                    Err(failure) => failure,
                },
                // The copies that lack the file may not have got it yet.
                None if !taken.is_empty() && !away(&replies).is_empty() => Errno::ENOTCONN.into(),
                None => {
                    errnos(&replies).min_by_key(|errno| *errno != Errno::ENOTCONN).unwrap_or(Errno::ENOTCONN).into()
                }
            };
            self.undo(taken).await;
            let has_lost_child = failure.errno == Errno::ENOTCONN && children.generation() != generation;
            if !(failure.errno == Errno::EAGAIN || has_lost_child) || self.request.cmd != LockCmd::SetWait {
                return Err(failure);
            }
            if taken.is_empty() {
                // A brick sends waiting requests away with EAGAIN when their connection ends.
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            queue = refusal.filter(|_| !taken.is_empty()).map(|(id, _)| id);
        }
    }

    /// Asks one child after the other, beginning with `queue`, until one refuses. Returns that one with its errno.
    async fn ask_in_turn(&self, mut queue: Option<SubvolId>) -> Outcome<(Replies, Option<(SubvolId, Errno)>)> {
        let children = &self.locks.children;
        let first = children.up_quorum()?.first();
        // Of two requests that meet halfway, the one that began at the first child goes on.
        let is_patient = self.request.cmd == LockCmd::SetWait && (queue.is_none() || queue == first);
        let mut replies: Replies = SubvolMap::filled(children.len(), None);
        // Children may come up during a wait.
        while let Some(id) = queue.into_iter().chain(children.up().iter()).find(|id| replies[*id].is_none()) {
            let outcome = if self.request.cmd == LockCmd::SetWait && succeeded(&replies).is_empty() {
                self.wait_at(id).await
            } else {
                self.ask(id, if is_patient { &UNLOCK_ARRIVES_MS } else { &[] }).await
            };
            match outcome {
                // The wait goes on at another child, and this one is asked again if it is back by then.
                Err(failure) if failure.errno == Errno::ENOTCONN && !children.is_up(id) => queue = None,
                // A child that has just come back lacks the owner's lock, and may have granted another host's request,
                // which the other children will refuse. The owner reclaims its lock there afterwards.
                Err(failure) if failure.errno == Errno::EAGAIN && self.gains_nothing() => {
                    replies[id] = Some(Err(failure));
                }
                Err(failure) if matches!(failure.errno, Errno::EAGAIN | Errno::EINTR | Errno::EDEADLK) => {
                    return Ok((replies, Some((id, failure.errno))));
                }
                outcome => replies[id] = Some(outcome),
            }
        }
        Ok((replies, None))
    }

    /// Whether this is a request without a wait for no more than its owner has, such as a downgrade.
    fn gains_nothing(&self) -> bool {
        let held = self.ctx.held.as_deref().unwrap_or_default().iter();
        let as_strong = held.filter(|held| held.kind == LockType::Write || held.kind == self.request.kind);
        self.request.cmd == LockCmd::Set
            && range_of(&self.request.flock)
                .is_some_and(|asked| asked.without_all(as_strong.filter_map(range_of)).is_empty())
    }

    /// Waits for the lock at one child. A brick sees a deadlock only among its own waiters, so a request leaves any queue
    /// but the first child's after a while, with EAGAIN.
    async fn wait_at(&self, id: SubvolId) -> Outcome<Reply> {
        let (Lk { gfid, flock, .. }, children) = (self.request, &self.locks.children);
        let request = self.request.clone().into();
        let mut waiting = std::pin::pin!(self.locks.fds.send_one(self.ctx, request, id, self.open.as_ref()));
        let mut has_left = false;
        loop {
            match tokio::time::timeout(REQUEUED_AFTER, &mut waiting).await {
                Ok(Err(failure)) if has_left && failure.errno == Errno::EINTR => return Err(Errno::EAGAIN.into()),
                Ok(outcome) => return outcome,
                // The brick knows the request by its pid, which must be the thread's own.
                Err(_) if children.up().first() != Some(id) && self.ctx.thread == Some(self.ctx.pid) => {
                    let name = Some(keys::interrupt_lock(flock.start, flock.len));
                    let leave = Getxattr { gfid: *gfid, name, xdata: None }.into();
                    children.broadcast(self.ctx, ChildSet::only(id), &leave).await;
                    has_left = true;
                }
                Err(_) => {}
            }
        }
    }

    /// Asks one child, and again after each of `pauses_ms` while another owner has the lock.
    async fn ask(&self, id: SubvolId, pauses_ms: &[u64]) -> Outcome<Reply> {
        let mut pauses_ms = pauses_ms.iter();
        loop {
            let request = Lk { cmd: LockCmd::Set, ..self.request.clone() }.into();
            let outcome = self.locks.fds.send_one(self.ctx, request, id, self.open.as_ref()).await;
            match pauses_ms.next().filter(|_| matches!(&outcome, Err(failure) if failure.errno == Errno::EAGAIN)) {
                Some(0) => {}
                Some(ms) => tokio::time::sleep(Duration::from_millis(*ms)).await,
                None => return outcome,
            }
        }
    }

    /// Undoes a failed request on the children that have granted it. A grant has replaced what the owner held in the
    /// range, which POSIX lets it keep. Those locks are set again, and only the rest of the range is unlocked, so that
    /// no other process gets in between.
    async fn undo(&self, taken: ChildSet) {
        let Some(asked) = range_of(&self.request.flock) else { return };
        let held = self.ctx.held.as_deref().unwrap_or_default();
        let restored = held.iter().filter_map(|flock| {
            let range = range_of(flock).filter(|range| range.overlaps(&asked))?;
            // The owner may have released the rest meanwhile.
            Some((Range { start: range.start.max(asked.start), end: range.end.min(asked.end) }, flock.kind, flock))
        });
        let unheld = asked.without_all(held.iter().filter_map(range_of));
        let unlocked = unheld.into_iter().map(|range| (range, LockType::Unlock, &self.request.flock));
        for (range, kind, flock) in restored.chain(unlocked).collect::<Vec<_>>() {
            let is_write = Value::Uint((self.request.kind == LockType::Write).into());
            let xdata = (range == asked).then(|| Dict::new().with(keys::LOCK_UNUSED, is_write));
            let flock = Flock { kind, start: range.start, len: range.flock_len(), ..flock.clone() };
            self.send(Lk { cmd: LockCmd::Set, kind, flock, xdata, ..*self.request }, taken).await;
        }
    }

    /// Asks all children whether they vouch for the lock.
    async fn ask_to_vouch(&self) -> Outcome<(Replies, ReclaimAnswers)> {
        let children = &self.locks.children;
        let mut replies = self.send(self.request.clone(), children.up_quorum()?).await;
        while children.are_awaited(away(&replies)) {
            children.wait_for_all().await;
            replies = self.send(self.request.clone(), children.up_quorum()?).await;
        }
        self.locks.kept.scheme.may_believe(&replies).await?;
        let saying = |errno| replies.select(|_, reply| matches!(reply, Some(Err(failure)) if failure.errno == errno));
        let mut answers = ReclaimAnswers {
            vouching: succeeded(&replies),
            taken: saying(Errno::EAGAIN),
            away: away(&replies),
            new: saying(Errno::ENOLCK).or(super::gone(&replies)).filter(|id| children.get(id).abilities().was_filling),
            unbroken: self.ctx.locked_at.map_or(ChildSet::NONE, |moment| children.up_since(moment)),
            outdated: ChildSet::NONE,
        };
        let is_contested = !answers.taken.or(answers.away).is_empty();
        if is_contested && answers.judge(children.quorum, children.len()) == Ownership::Kept {
            answers.outdated = self.locks.kept.scheme.outdated(self.ctx, answers.vouching).await?;
        }
        Ok((replies, answers))
    }

    /// Answers [`keys::LOCK_RECLAIM`]. A lock that is kept is then taken on the children that lack it.
    async fn reclaim(&self) -> Outcome<Reply> {
        let children = &self.locks.children;
        let (mut replies, mut answers) = self.ask_to_vouch().await?;
        for pause_ms in UNDO_ARRIVES_MS {
            if !answers.is_disputed() || answers.judge(children.quorum, children.len()) != Ownership::Lost {
                break;
            }
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            (replies, answers) = self.ask_to_vouch().await?;
        }
        let may_return =
            |id| children.is_up(id) || children.went_down(id).is_some_and(|at| at.elapsed() < DISPUTED_FOR);
        match answers.judge(children.quorum, children.len()) {
            Ownership::Kept => {}
            Ownership::Undecided if answers.taken.is_empty() || answers.away.iter().any(may_return) => {
                return Err(Errno::ENOTCONN.into());
            }
            Ownership::Undecided | Ownership::Lost => {
                tracing::info!(gfid = %self.request.gfid, ?answers, "too few bricks vouch for a lock");
                return Err(Errno::ENOLCK.into());
            }
        }
        let lacking = children.everybody().minus(answers.vouching).minus(answers.away);
        let mut again = self.set_at(lacking, self.request.kind, &self.request.flock).await;
        lacking.iter().for_each(|id| replies[id] = again[id].take());
        self.combine(replies)
    }

    /// One reply for the caller. It promises only what all children promise, and says whether one lacks the lock.
    fn combine(&self, replies: Replies) -> Outcome<Reply> {
        let Some(mut answer) = grants(&replies).next().cloned() else { return first_success(replies) };
        if let Some(xdata) = &mut answer.xdata {
            xdata
                .retain(|key, _| grants(&replies).all(|reply| reply.xdata.as_ref().is_some_and(|it| it.contains(key))));
            if !super::gone(&replies).is_empty() {
                // The others may have missed that the file has moved away.
                xdata.remove(keys::LOCK_AT_REST);
            }
        }
        if !self.locks.children.up().minus(succeeded(&replies)).is_empty() {
            Remarks::of_mut(&mut answer.xdata).lacks_lock = true;
        }
        Ok(answer.into())
    }

    /// Locks or unlocks a range on `targets`, without waiting.
    async fn set_at(&self, targets: ChildSet, kind: LockType, flock: &Flock) -> Replies {
        let flock = Flock { kind, ..flock.clone() };
        self.send(Lk { cmd: LockCmd::Set, kind, flock, xdata: None, ..*self.request }, targets).await
    }

    async fn send(&self, request: Lk, targets: ChildSet) -> Replies {
        self.locks.fds.send(self.ctx, &request.into(), targets, self.open.as_ref()).await
    }
}

fn range_of(flock: &Flock) -> Option<Range> {
    Range::of_posix(flock.start, flock.len).ok()
}

fn away(replies: &Replies) -> ChildSet {
    replies.select(|_, reply| {
        reply.as_ref().is_none_or(|reply| matches!(reply, Err(failure) if failure.errno == Errno::ENOTCONN))
    })
}

fn succeeded(replies: &Replies) -> ChildSet {
    replies.select(|_, reply| matches!(reply, Some(Ok(_))))
}

fn grants(replies: &Replies) -> impl Iterator<Item = &LkReply> {
    replies
        .iter()
        .filter_map(|(_, reply)| if let Some(Ok(Reply::LkReply(reply))) = reply { Some(&**reply) } else { None })
}

fn errnos(replies: &Replies) -> impl Iterator<Item = Errno> {
    replies.iter().filter_map(|(_, reply)| Some(reply.as_ref()?.as_ref().err()?.errno))
}
