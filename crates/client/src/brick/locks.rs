//! POSIX locks across a reconnect. The brick drops them with the connection, and they are taken again on the next one
//! before the layers above learn that the brick is up. A lock that another client got meanwhile is lost. Every request
//! through its fd then fails with EBADFD until the owner unlocks (`client-lk.c` also marks the fd bad), so that two
//! owners never work at the same time. If the brick does not have the file, its locks are taken once a heal has brought it.
//!
//! A lock that is released while there is no connection must not be taken again: no process would own it, and it would
//! block all others forever. The next connection may already have retaken it, so such unlocks are sent on that
//! connection before it is used.

use mortar_types::fop::{Flock, Flush, Lk, LockCmd, LockType};
use mortar_types::{Context, Errno, Fd, Gfid, Outcome, Reply, Request, keys};

use super::shared::Shared;
use crate::held_locks::unlocked_through;
use crate::link::Link;

impl Shared {
    /// Answers an unlock or a FLUSH while there is no connection; the brick has dropped the locks anyway. `None` for
    /// other requests, or if there is a connection.
    pub(super) fn give_back_offline(&self, ctx: &Context, request: &Request) -> Option<Reply> {
        let (gfid, fd) = unlocked_through(request)?;
        // Hold the mutex, so that a new connection is published either entirely before this or after it.
        let mut locks = self.locks.lock();
        if self.link.load().as_ref().is_some_and(|link| !link.connection.is_closed()) {
            return None;
        }
        let (had_some, reply) = locks.forget(ctx, request);
        if had_some {
            locks.given_back.push((ctx.clone(), request.clone()));
        }
        drop(locks);
        self.use_again(gfid, fd);
        Some(reply)
    }

    /// Whether a lock is held through `fd`.
    pub(super) fn has_locks(&self, gfid: Gfid, fd: Fd) -> bool {
        !self.locks.lock().book.through(gfid, fd).is_empty()
    }

    /// Makes an fd with a lost lock usable again once no lock is held through it.
    fn use_again(&self, gfid: Gfid, fd: Fd) {
        if !self.has_locks(gfid, fd) {
            self.fds.lock().set_lost_lock(fd, false);
        }
    }

    /// Sends on a new, unpublished connection the unlocks that were made since it began.
    pub(super) async fn tell_given_back(&self, link: &Link) {
        debug_assert!(!self.is_current(link.generation), "a connection hears what was given back before it is used");
        let given_back = std::mem::take(&mut self.locks.lock().given_back);
        for (ctx, request) in given_back {
            self.give_back_on_wire(link, &ctx, request).await;
        }
    }

    /// Sends an unlock or a FLUSH, if the file is open on the brick. A failure is ignored: the lock ends with the
    /// connection.
    async fn give_back_on_wire(&self, link: &Link, ctx: &Context, mut request: Request) {
        let Some((_, fd)) = unlocked_through(&request) else { return };
        let wire = self.fds.lock().on_wire(fd, link.generation);
        if let (Some(wire), Request::Lk(Lk { fd, .. }) | Request::Flush(Flush { fd, .. })) = (wire, &mut request) {
            *fd = wire;
            let _ended = link.call(ctx, &request).await;
        }
    }

    /// Performs an LK or a FLUSH, and records its effect on the held locks.
    pub(super) async fn lock(&self, link: &Link, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        if let Request::Lk(Lk { xdata: Some(xdata), .. }) = &mut request {
            xdata.remove(keys::LOCK_AGAIN);
        }
        let unlocked = unlocked_through(&request);
        let opened = self.open_for(link, &mut request).await;
        let order = if unlocked.is_some() { Some(self.lock_order.read().await) } else { None };
        if let Some((gfid, fd)) = unlocked {
            if opened.is_err() || self.fds.lock().has_lost_lock(fd) {
                return Ok(self.give_lost_back(link, ctx, request, gfid, fd).await);
            }
            if self.fds.lock().is_missing(fd) {
                // A FLUSH also ends the locks that its owner has taken through other fds.
                self.locks.lock().forget(ctx, &request);
            }
        }
        opened?;
        let asked = request.clone();
        self.translate(&mut request, link.generation)?;
        let outcome = link.call(ctx, &request).await;
        if outcome.is_err() && unlocked.is_some() && link.connection.is_closed() {
            drop(order);
            return self.give_back_again(ctx, asked).await;
        }
        match asked {
            Request::Lk(lk) if outcome.is_ok() && lk.cmd != LockCmd::Get => {
                // Hold the mutex, so that the next connection either has begun already or will find the lock recorded.
                let fds = self.fds.lock();
                if !fds.is_on(link.generation) && !matches!(lk.kind, LockType::Unlock) {
                    return Err(Errno::ENOTCONN.into());
                }
                let flock = Flock { kind: lk.kind, ..lk.flock };
                self.locks.lock().book.set(lk.gfid, lk.fd, &flock);
            }
            Request::Flush(flush) => self.locks.lock().book.flush(flush.gfid, &ctx.lk_owner),
            _ => {}
        }
        outcome
    }

    /// Repeats an unlock during which the connection broke, because the next connection may have retaken the lock.
    async fn give_back_again(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        if let Some(reply) = self.give_back_offline(ctx, &request) {
            return Ok(reply);
        }
        let link = self.link.load_full().ok_or(Errno::ENOTCONN)?;
        Box::pin(self.lock(&link, ctx, request)).await
    }

    /// Retakes the locks of a file that has just been reopened. `wire` is its new fd; `None` if the reopen failed.
    pub(super) async fn lock_again(&self, link: &Link, gfid: Gfid, fd: Fd, wire: Option<Fd>) {
        let held = self.locks.lock().book.through(gfid, fd);
        for held in held {
            let ctx = Context::default().with_owner(held.flock.owner.clone());
            let wanted = held.flock.clone();
            let taken = match wire {
                Some(fd) => {
                    let (cmd, kind) = (LockCmd::Set, held.flock.kind);
                    link.call(&ctx, &Lk { gfid, fd, cmd, kind, flock: held.flock, xdata: None }.into()).await
                }
                None => Err(Errno::EBADFD.into()),
            };
            if let Err(failure) = taken
                && self.locks.lock().book.has(gfid, &wanted)
            {
                let mut fds = self.fds.lock();
                // A newer connection takes the lock itself.
                if fds.is_on(link.generation) {
                    tracing::warn!(brick = %self.name, %gfid, errno = %failure.errno, "a lock is lost");
                    fds.set_lost_lock(fd, true);
                }
            }
        }
    }

    /// Unlocks through an fd that has lost a lock, or whose file is missing. The brick may still hold other ranges and
    /// gets the unlock, but its reply is ignored. Once no lock is left, the fd can be used again.
    async fn give_lost_back(&self, link: &Link, ctx: &Context, request: Request, gfid: Gfid, fd: Fd) -> Reply {
        self.give_back_on_wire(link, ctx, request.clone()).await;
        let (_, reply) = self.locks.lock().forget(ctx, &request);
        self.use_again(gfid, fd);
        reply
    }
}
