//! POSIX locks of applications (fcntl, flock), taken on one child after the other.
//!
//! A child that comes up is given all locks that applications hold before it is used, including those granted while it was away.
//! Otherwise the last child that knows a lock could go, and another process could get it, too. An unlock goes to all children,
//! even to those that are away, because their connections would take the lock again. A child that lacks a locked file is asked
//! again until a heal has brought it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mortar_logic::locks::{Book, BookedLock, Range};
use mortar_types::fop::{AckReply, Flock, Flush, Lk, LkReply, LockCmd, LockType};
use mortar_types::{ChildSet, Context, Errno, Failure, Gfid, Outcome, Reply, SubvolId, keys};
use parking_lot::Mutex;

use super::{gone, is_gone};
use crate::all_children::first_success;
use crate::children::Children;
use crate::fds::{Fds, OpenFd, REFUSED_FOR};
use crate::inode::Inodes;

/// The POSIX locks that processes of this mount hold.
pub(crate) struct PosixLocks {
    children: Arc<Children>,
    fds: Arc<Fds>,
    inodes: Arc<Inodes>,
    book: Mutex<Book>,
    /// Read-locked by unlocks, write-locked while a lock is restored on a child that has come up or after a failed
    /// request. This keeps a lock that was just released from being restored.
    order: tokio::sync::RwLock<()>,
    /// The locked files that a child does not have. A timer runs while there are any.
    missing: Mutex<BTreeSet<(SubvolId, Gfid)>>,
}

/// The combined replies to a request that went to one child after the other.
struct InTurn {
    /// The children where it succeeded.
    taken: ChildSet,
    /// The children that do not have the file.
    missing: ChildSet,
    /// The first reply; for F_GETLK the one that shows a conflict, if there is one.
    answer: Option<LkReply>,
    /// All of `taken` have answered with [`keys::LOCK_MAY_STAY`].
    may_stay: bool,
    /// The last failure of a child.
    last: Failure,
}

impl PosixLocks {
    pub(crate) fn new(children: Arc<Children>, fds: Arc<Fds>, inodes: Arc<Inodes>) -> Self {
        Self {
            children,
            fds,
            inodes,
            book: Mutex::default(),
            order: tokio::sync::RwLock::new(()),
            missing: Mutex::default(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.book.lock().is_empty()
    }

    /// Forgets the locks that were taken through `fd`, which is being closed.
    pub(crate) fn released(&self, gfid: Gfid, fd: mortar_types::Fd) {
        let mut book = self.book.lock();
        if !book.through(gfid, fd).is_empty() {
            book.release(gfid, fd);
            // The bricks release these locks when they close the file, so it must not stay open as a spare.
            self.fds.drop_spare(gfid);
        }
    }

    /// Asks the children in order from 0, so that clients queue in the same order everywhere (`afr/afr-common.c` afr_lk_cbk).
    /// `abandoned`: the caller has stopped waiting, so what was granted is given back.
    pub(crate) async fn lk(self: &Arc<Self>, ctx: &Context, mut request: Lk, abandoned: &AtomicBool) -> Outcome<Reply> {
        let fd = self.fds.get(request.fd)?;
        let sets = matches!(request.cmd, LockCmd::Set | LockCmd::SetWait);
        if sets && request.kind == LockType::Unlock {
            let _order = self.order.read().await;
            self.book.lock().set(request.gfid, request.fd, &as_held(&request));
            let everybody = self.children.everybody();
            return first_success(self.fds.send(ctx, &request.into(), everybody, fd.as_ref(), None).await);
        }
        let up = self.children.up_quorum()?;
        if sets {
            self.inodes.get(request.gfid).posix_locked.store(true, Ordering::Release);
        }
        if request.xdata.as_mut().and_then(|xdata| xdata.remove(keys::LOCK_AGAIN)).is_some() {
            // The lock is taken again. A child that does not refuse has it already or has it now, and keeps it.
            let replies = self.fds.send(ctx, &request.clone().into(), up, fd.as_ref(), None).await;
            let missing = gone(&replies);
            let reply = first_success(replies)?;
            self.book.lock().set(request.gfid, request.fd, &as_held(&request));
            self.lock_when_healed(missing, request.gfid);
            return Ok(reply);
        }
        let InTurn { taken, missing, answer, may_stay, last } =
            self.ask_in_turn(ctx, &request, up, fd.as_ref(), abandoned).await?;
        let failed = if abandoned.load(Ordering::Acquire) {
            Some(Errno::EINTR.into())
        } else if !self.children.is_quorum(taken) && sets {
            Some(last)
        } else {
            None
        };
        if let Some(failure) = failed {
            if sets {
                self.undo(ctx, &request, taken, fd.as_ref()).await;
            }
            return Err(failure);
        }
        if sets {
            self.book.lock().set(request.gfid, request.fd, &as_held(&request));
            self.lock_when_healed(missing, request.gfid);
            // Also take the locks on children that came up while this request ran.
            for id in self.children.ids().filter(|id| !up[*id] && self.children.is_up(*id)) {
                self.lock_again(id).await;
            }
        }
        let mut answer = answer.ok_or(Errno::ENOTCONN)?;
        if let Some(xdata) = answer.xdata.as_mut().filter(|_| !may_stay) {
            xdata.remove(keys::LOCK_MAY_STAY);
        }
        Ok(answer.into())
    }

    /// Sends the request to one child of `up` after the other. If one refuses a lock, it is undone on the others, and this fails.
    async fn ask_in_turn(
        &self,
        ctx: &Context,
        request: &Lk,
        up: ChildSet,
        fd: Option<&Arc<OpenFd>>,
        abandoned: &AtomicBool,
    ) -> Outcome<InTurn> {
        let sets = matches!(request.cmd, LockCmd::Set | LockCmd::SetWait);
        let (mut taken, mut missing) = (ChildSet::NONE, ChildSet::NONE);
        let (mut answer, mut may_stay) = (None::<LkReply>, true);
        let mut last = Errno::ENOTCONN.into();
        for id in up.iter() {
            match self.fds.send_one(ctx, request.clone().into(), id, fd, None).await {
                Ok(Reply::LkReply(reply)) => {
                    taken.insert(id);
                    may_stay &= reply.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::LOCK_MAY_STAY));
                    let conflict = !sets && reply.flock.kind != LockType::Unlock;
                    if answer.is_none() || conflict {
                        answer = Some(*reply);
                    }
                    if conflict || abandoned.load(Ordering::Acquire) {
                        break;
                    }
                }
                Ok(_) => last = Errno::EPROTO.into(),
                Err(failure) if sets && matches!(failure.errno, Errno::EAGAIN | Errno::EINTR) => {
                    self.undo(ctx, request, taken, fd).await;
                    return Err(failure);
                }
                Err(failure) => {
                    if is_gone(failure.errno) {
                        missing.insert(id);
                    }
                    last = failure;
                }
            }
        }
        Ok(InTurn { taken, missing, answer, may_stay, last })
    }

    /// Undoes a failed request on the children that have granted it. A grant has replaced what the owner held in the
    /// range, which POSIX lets it keep. Those locks are set again, and only the rest of the range is unlocked, so that
    /// no other process gets in between.
    async fn undo(&self, ctx: &Context, request: &Lk, taken: ChildSet, fd: Option<&Arc<OpenFd>>) {
        // A child drops the owner's locks in the range also when it lets the request wait.
        let changed = if request.cmd == LockCmd::SetWait { self.children.up() } else { taken };
        if changed.is_empty() || !self.book.lock().has(request.gfid, &request.flock) {
            return self.unlk(ctx, request.clone(), taken, fd).await;
        }
        let Ok(asked) = Range::of_posix(request.flock.start, request.flock.len) else { return };
        let _order = self.order.write().await;
        let mut held = self.book.lock().all();
        held.retain(|lock| lock.gfid == request.gfid && lock.flock.owner == request.flock.owner);
        let mut unheld = vec![asked];
        for BookedLock { gfid, fd, flock } in held {
            let range = Range::of_posix(flock.start, flock.len).ok().filter(|range| range.overlaps(&asked));
            let (Some(range), Ok(open)) = (range, self.fds.get(fd)) else { continue };
            unheld = unheld.iter().flat_map(|part| part.without(&range)).collect();
            let again = Lk { gfid, fd, cmd: LockCmd::Set, kind: flock.kind, flock, xdata: None };
            // A child refuses if the request has weakened or dropped the lock, and another process has come since.
            drop(self.fds.send(ctx, &again.into(), changed, open.as_ref(), None).await);
        }
        for range in unheld {
            let flock = Flock { start: range.start, len: range.flock_len(), ..request.flock.clone() };
            self.unlk(ctx, Lk { flock, ..request.clone() }, taken, fd).await;
        }
    }

    async fn unlk(&self, ctx: &Context, mut request: Lk, taken: ChildSet, fd: Option<&Arc<OpenFd>>) {
        request.cmd = LockCmd::Set;
        request.kind = LockType::Unlock;
        request.flock.kind = LockType::Unlock;
        drop(self.fds.send(ctx, &request.into(), taken, fd, None).await);
    }

    /// FLUSH matters to bricks only for POSIX locks; without any, closing a file costs no round trip.
    pub(crate) async fn flush(&self, ctx: &Context, request: Flush) -> Outcome<Reply> {
        let fd = self.fds.get(request.fd)?;
        let inode = self.inodes.get(request.gfid);
        if !inode.posix_locked.load(Ordering::Acquire) {
            return Ok(AckReply { xdata: None }.into());
        }
        let _order = self.order.read().await;
        self.book.lock().flush(request.gfid, &ctx.lk_owner);
        let everybody = self.children.everybody();
        first_success(self.fds.send(ctx, &request.into(), everybody, fd.as_ref(), None).await)
    }

    /// Takes all locks that applications hold on a child that has come up.
    pub(crate) async fn lock_again(self: &Arc<Self>, id: SubvolId) {
        self.restore(id, |_| true).await;
    }

    /// Takes the locks of the files that are `wanted` on one child.
    async fn restore(self: &Arc<Self>, id: SubvolId, wanted: impl Fn(Gfid) -> bool) {
        let mut held = self.book.lock().all();
        held.retain(|lock| wanted(lock.gfid));
        for BookedLock { gfid, fd, flock } in held {
            let _order = self.order.write().await;
            if !self.book.lock().has(gfid, &flock) {
                continue;
            }
            let ctx = Context::default().with_owner(flock.owner.clone());
            let Ok(open) = self.fds.get(fd) else { continue };
            let request = Lk { gfid, fd, cmd: LockCmd::Set, kind: flock.kind, flock, xdata: None };
            if let Err(failure) = self.fds.send_one(&ctx, request.into(), id, open.as_ref(), None).await {
                // Another client may hold the lock on this child while it waits for the lock on another child.
                tracing::debug!(%gfid, child = id.0, errno = %failure.errno, "a lock is not held by a child that came up");
                if is_gone(failure.errno) {
                    self.lock_when_healed(ChildSet::only(id), gfid);
                }
            }
        }
    }

    /// Tries again after a while to take the locks of a file on children that do not have it.
    fn lock_when_healed(self: &Arc<Self>, children: ChildSet, gfid: Gfid) {
        let mut missing = self.missing.lock();
        let has_timer = !missing.is_empty();
        missing.extend(children.iter().map(|id| (id, gfid)));
        if has_timer || missing.is_empty() {
            return;
        }
        let locks = Arc::downgrade(self);
        self.fds.runtime.spawn(async move {
            tokio::time::sleep(REFUSED_FOR).await;
            let Some(locks) = locks.upgrade() else { return };
            let missing = std::mem::take(&mut *locks.missing.lock());
            for id in locks.children.ids() {
                locks.restore(id, |gfid| missing.contains(&(id, gfid))).await;
            }
        });
    }
}

fn as_held(request: &Lk) -> Flock {
    Flock { kind: request.kind, ..request.flock.clone() }
}
