//! The POSIX locks that the applications of a mount own (`docs/adr/0028-a-lock-is-reclaimed-or-lost.md`).
//!
//! Whatever happens below, a restart, a reconnect or another graph, arrives here as one event, after which every lock is
//! reclaimed. A lock that cannot be reclaimed is lost. What relies on a lock waits for that decision, and fails with EBADFD
//! from the loss until the owner unlocks.
//!
//! A mount that locks a file again and again takes a *delegation*: one lock on the bricks, under which it answers its
//! applications itself. It returns the delegation by reclaiming their locks.
//!
//! ```text
//!   ledger    what is held, in doubt and lost, and which requests rely on it; no I/O
//!   reclaim   asks the bricks
//!   delegate  takes and returns delegations
//!   deadlock  finds deadlocks across replica sets
//! ```

mod deadlock;
mod delegate;
mod ledger;
pub(crate) mod reclaim;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Weak};

use async_trait::async_trait;
use mortar_types::fop::{AckReply, Flock, Lk, LkReply, LockCmd, LockType};
use mortar_types::{
    Abilities, Context, Errno, Exclusivity, Fops, Gfid, Moment, Outcome, Reply, Request, Upcall, UpcallSink, Value,
    keys,
};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::time::Instant;

use delegate::{Decider, InFlight};
use ledger::{FileLocks, Ledger, flock_of};

/// What a request fails with that relies on a lost lock, as on GlusterFS.
const LOST: Errno = Errno::EBADFD;

/// The layer that keeps applications' locks.
pub struct HeldLocks {
    child: Arc<dyn Fops>,
    ledger: Mutex<Ledger>,
    /// Wakes the task that reclaims locks.
    doubted: Arc<Notify>,
    /// Wakes the requests that wait in the mount.
    unlocked: Notify,
    queues: Mutex<delegate::Queues>,
    me: Weak<Self>,
    sink: RwLock<Option<Arc<dyn UpcallSink>>>,
}

impl HeldLocks {
    /// Must be called within a tokio runtime.
    pub fn new(child: Arc<dyn Fops>) -> Arc<Self> {
        let layer = Arc::new_cyclic(|me| Self {
            child,
            ledger: Mutex::default(),
            doubted: Arc::default(),
            unlocked: Notify::new(),
            queues: Mutex::default(),
            me: Weak::clone(me),
            sink: RwLock::default(),
        });
        layer.child.subscribe(Arc::new(LocksBelow(Arc::downgrade(&layer))));
        tokio::spawn(reclaim::keep(Arc::downgrade(&layer), Arc::clone(&layer.doubted)));
        layer
    }

    /// Fails unless all locks that the request relies on are held.
    pub(crate) async fn check(&self, ctx: &Context, request: &Request) -> Outcome<()> {
        let doubted = {
            let mut ledger = self.ledger.lock();
            ledger.doubt_unsafe(Instant::now());
            ledger.doubted_by(ctx, request)
        };
        for gfid in doubted {
            Box::pin(self.settle(gfid)).await?;
        }
        if self.ledger.lock().relies_on_lost(ctx, request) { Err(LOST.into()) } else { Ok(()) }
    }

    async fn lock(&self, ctx: &Context, lk: Lk) -> Outcome<Reply> {
        loop {
            let _in_flight = match self.decider(ctx, &lk).await? {
                Decider::Mount(reply) => return Ok(reply.into()),
                Decider::Bricks(in_flight) => in_flight,
            };
            if lk.cmd == LockCmd::Get {
                return self.child.call(ctx, lk.into()).await;
            }
            let held = self.ledger.lock().held_by(lk.gfid, &ctx.lk_owner);
            let (is_first, ctx) = (held.is_none(), &Context { held, ..ctx.clone() });
            let reply = if is_first { self.ask(ctx, lk.clone()).await? } else { self.convert(ctx, &lk).await? };
            // A brick may have come or gone meanwhile.
            match self.check(ctx, &lk.clone().into()).await {
                Err(failure) if is_first => {
                    // The application has not had the lock yet, so it has lost nothing.
                    self.unlock(ctx, unlock_of(lk.clone())).await?;
                    if failure.errno != LOST {
                        return Err(failure);
                    }
                }
                Err(failure) if failure.errno == LOST => return Err(failure),
                _ => return Ok(reply),
            }
        }
    }

    /// A request of an owner that has locks on the file. It may weaken one, which a reclaim must not meet halfway.
    async fn convert(&self, ctx: &Context, lk: &Lk) -> Outcome<Reply> {
        let order = self.ledger.lock().order(lk.gfid);
        let in_order = order.read().await;
        let outcome = self.ask(ctx, Lk { cmd: LockCmd::Set, ..lk.clone() }).await;
        drop(in_order);
        match outcome {
            Err(failure) if failure.errno == Errno::EAGAIN && lk.cmd == LockCmd::SetWait => {
                self.ask(ctx, lk.clone()).await
            }
            outcome => outcome,
        }
    }

    async fn ask(&self, ctx: &Context, mut lk: Lk) -> Outcome<Reply> {
        lk.xdata.get_or_insert_default().set(keys::DELEGATIONS, Value::Int(1));
        let asked = (Moment::now(), Instant::now());
        let reply = self.send_watched(ctx, &lk).await?;
        let mut ledger = self.ledger.lock();
        ledger.granted(ctx, &lk, asked, reclaim::is_everywhere(&reply));
        if delegate::is_offered(&reply) {
            ledger.offered(lk.gfid, flock_of(ctx, &lk), Instant::now());
        }
        Ok(reply.into())
    }

    async fn unlock(&self, ctx: &Context, lk: Lk) -> Outcome<Reply> {
        let (gfid, fd, flock) = (lk.gfid, lk.fd, flock_of(ctx, &lk));
        let reply = self.give_back(ctx, gfid, lk.into(), |file| file.end(|book| book.set(gfid, fd, &flock))).await?;
        Ok(reply.unwrap_or_else(|| LkReply { flock, xdata: None }.into()))
    }

    /// Performs a request that ends locks. `None`: no brick had to do it, or none could and none has the locks.
    async fn give_back(
        &self,
        ctx: &Context,
        gfid: Gfid,
        request: Request,
        end: impl FnOnce(&mut FileLocks) + Send,
    ) -> Outcome<Option<Reply>> {
        let (_in_order, _in_flight) = loop {
            let order = self.ledger.lock().order(gfid);
            let in_order = Arc::clone(&order).read_owned().await;
            let mut ledger = self.ledger.lock();
            // The file's last lock may have ended during the wait, and a new one has another order.
            if ledger.file(gfid).is_some() && !Arc::ptr_eq(&order, &ledger.order(gfid)) {
                continue;
            }
            let had_locks = ledger.file(gfid).is_some();
            ledger.change(gfid, end);
            if ledger.absorbs(gfid, &request) {
                self.unlocked.notify_waiters();
                return Ok(None);
            }
            break (in_order, had_locks.then(|| InFlight::begin(self, &mut ledger, gfid)));
        };
        match self.child.call(ctx, request).await {
            Err(failure)
                if matches!(failure.errno, Errno::ENOTCONN | Errno::EBADFD | Errno::ENOENT | Errno::ESTALE) =>
            {
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }
}

fn unlock_of(lk: Lk) -> Lk {
    let kind = LockType::Unlock;
    Lk { cmd: LockCmd::Set, kind, flock: Flock { kind, ..lk.flock }, xdata: None, ..lk }
}

#[async_trait]
impl Fops for HeldLocks {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let is_idle = self.ledger.lock().is_empty();
        let ended = match request {
            Request::Lk(lk) if matches!(lk.cmd, LockCmd::Set | LockCmd::SetWait) => {
                return match lk.kind {
                    LockType::Unlock => Box::pin(self.unlock(ctx, lk)).await,
                    _ => Box::pin(self.lock(ctx, lk)).await,
                };
            }
            Request::Lk(lk) if lk.cmd == LockCmd::Get => return Box::pin(self.lock(ctx, lk)).await,
            Request::Flush(ref flush) => {
                let gfid = flush.gfid;
                self.give_back(ctx, gfid, request, |file| file.end(|book| book.flush(gfid, &ctx.lk_owner))).await
            }
            _ if is_idle => return self.child.call(ctx, request).await,
            Request::Release(ref release) => {
                let (gfid, fd) = (release.gfid, release.fd);
                self.give_back(ctx, gfid, request, |file| file.end(|book| book.release(gfid, fd))).await
            }
            _ => {
                self.check(ctx, &request).await?;
                let locked_at = ledger::changes(&request).then(Moment::now);
                let locks_safe_until = self.ledger.lock().safe_until().map(Instant::into_std);
                return self.child.call(&Context { locked_at, locks_safe_until, ..ctx.clone() }, request).await;
            }
        };
        Ok(ended?.unwrap_or_else(|| AckReply { xdata: None }.into()))
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        *self.sink.write() = Some(sink);
    }

    fn is_up(&self) -> bool {
        self.child.is_up()
    }

    fn sole(&self) -> Exclusivity {
        // A change that may rely on a lost lock must not be answered early.
        let sole = self.child.sole();
        if self.ledger.lock().is_troubled() { Exclusivity::Nowhere } else { sole }
    }

    async fn claim(&self, inodes: Arc<[Gfid]>) -> Vec<bool> {
        self.child.claim(inodes).await
    }

    fn has_delegation(&self, gfid: Gfid) -> bool {
        self.ledger.lock().in_use(gfid).is_some()
    }

    fn abilities(&self) -> Abilities {
        self.child.abilities()
    }

    fn name(&self) -> &str {
        self.child.name()
    }
}

struct LocksBelow(Weak<HeldLocks>);

impl UpcallSink for LocksBelow {
    fn upcall(&self, upcall: Upcall) {
        let Some(layer) = self.0.upgrade() else { return };
        if matches!(upcall, Upcall::Up | Upcall::Down | Upcall::BricksChanged) {
            layer.ledger.lock().doubt_all(Moment::now());
            layer.doubted.notify_one();
        }
        if let Upcall::InodelkContention { gfid, domain, .. } = &upcall
            && domain == keys::DELEGATIONS
        {
            layer.ledger.lock().recall(*gfid, Instant::now());
        }
        let sink = layer.sink.read().clone();
        if let Some(sink) = sink {
            sink.upcall(upcall);
        }
    }
}
