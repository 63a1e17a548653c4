//! The locks layer: answers the lock fops from the table in [`mortar_logic::locks`], adds lock counts to the replies of
//! others, and holds removals back while other clients hold inodelks.
//!
//! A request that must wait is a future on a one-shot channel; no table is locked while it waits. Clients are known by
//! their connection's number: [`Locks::connect`] before their first fop, [`Locks::disconnect`] after their last.
//!
//! ```text
//! barrier      holds a removal back while another client has an inodelk
//! counts       numbers of locks in the replies to other requests
//! delegations  lets a mount grant the locks of its applications
//! lost         the mounts that have lost locks while they were away, on the disk
//! posix        the locks of applications
//! ```

mod barrier;
mod counts;
mod delegations;
mod lost;
mod posix;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_logic::locks::{
    Action, Caller, ClearCommand, Config, Contention, Entrylk, Holder, Inodelk, LockTable, OnConflict, Ticket,
};
use mortar_types::fop::{AckReply, DictReply, EntrylkCmd, EntrylkType, Flock, Flush, LockCmd, LockType, Release};
use mortar_types::{
    Belief, ClientId, Context, Dict, Errno, Fd, Fops, Gfid, Outcome, Pid, Reply, Request, Upcall, UpcallSink, Value,
    keys,
};
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use tokio::time::Instant;

use barrier::Gate;
use counts::WantedCounts;
use delegations::Delegations;
use posix::Applications;

/// The number of tables that inodes are spread over, so that clients rarely wait for the same mutex.
const SHARDS: usize = 16;

/// A request that waits longer for other clients is logged, and again each time that it has waited four times as long.
const LONG_WAIT: Duration = Duration::from_secs(10);

/// How long a request lets earlier waiters go first ([`LockTable::stop_yielding`]).
const YIELDS_FOR: Duration = Duration::from_secs(1);

/// The fd of POSIX locks that a connection has inherited, until it takes them again through an open file.
const INHERITED: Fd = Fd(-3);
/// Inherited locks that are not taken again within this time are released: their owners no longer know of them.
const INHERITED_FOR: Duration = Duration::from_secs(10);

type LockAnswer = Result<(), Errno>;

/// One table and the requests that wait in it.
struct LockShard {
    table: LockTable,
    waiting: HashMap<Ticket, oneshot::Sender<LockAnswer>>,
}

/// The layer over `inner`, which is the store.
pub struct Locks {
    inner: Arc<dyn Fops>,
    /// `HOST:PATH`, for the answer to clear-locks.
    brick: String,
    shards: Vec<Mutex<LockShard>>,
    sinks: RwLock<HashMap<ClientId, Arc<dyn UpcallSink>>>,
    /// What clients are called in the log.
    names: RwLock<HashMap<ClientId, String>>,
    gate: Gate,
    applications: Applications,
    delegations: Delegations,
    next_ticket: AtomicU64,
    started: Instant,
}

impl Locks {
    pub fn new(inner: Arc<dyn Fops>, brick: String, config: &Config) -> Arc<Self> {
        let shard = || Mutex::new(LockShard { table: LockTable::new(config.clone()), waiting: HashMap::new() });
        Arc::new(Self {
            inner,
            brick,
            shards: (0..SHARDS).map(|_| shard()).collect(),
            sinks: RwLock::new(HashMap::new()),
            names: RwLock::default(),
            gate: Gate::default(),
            applications: Applications::default(),
            delegations: Delegations::default(),
            next_ticket: AtomicU64::new(1),
            started: Instant::now(),
        })
    }

    /// Takes changed options.
    pub fn reconfigure(&self, config: &Config) {
        for shard in &self.shards {
            shard.lock().table.set_config(config.clone());
        }
    }

    /// Admits a client. `op_version` as it said at SETVOLUME; its contention notices go to `sink`.
    pub fn connect(&self, client: ClientId, op_version: u32, sink: Arc<dyn UpcallSink>) {
        self.sinks.write().insert(client, sink);
        for shard in &self.shards {
            shard.lock().table.client_connected(client, op_version);
        }
    }

    /// Requests that wait for other clients.
    pub fn waiting(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().waiting.len()).sum()
    }

    /// Says what the log is to call a client.
    pub fn set_name(&self, client: ClientId, name: String) {
        self.names.write().insert(client, name);
    }

    /// Frees everything that a client holds.
    pub fn disconnect(&self, client: ClientId) {
        self.sinks.write().remove(&client);
        self.names.write().remove(&client);
        self.applications.connected.lock().remove(&client);
        for shard in &self.shards {
            self.run(shard, None, |table, now| table.client_gone(client, now));
        }
        self.delegations.returned.notify_waiters();
        self.gate.leave(client);
    }

    /// Gives the POSIX locks of a client that is about to [`Self::disconnect`] to its next connection.
    pub fn hand_over(self: &Arc<Self>, client: ClientId, heir: ClientId) {
        for shard in &self.shards {
            self.run(shard, None, |table, now| table.client_replaced(client, heir, INHERITED, now));
        }
        let locks = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(INHERITED_FOR).await;
            for shard in &locks.shards {
                locks.run(shard, None, |table, now| table.release_everywhere(heir, INHERITED, now));
            }
        });
    }

    pub(crate) fn has_posix_locks(&self, gfid: Gfid, client: ClientId) -> bool {
        self.shard(gfid).lock().table.has_posix_locks(gfid, client)
    }

    /// Gives the POSIX locks that came by one fd to an fd of another connection.
    pub(crate) fn migrate(&self, gfid: Gfid, from: (ClientId, Fd), to: (ClientId, Fd)) {
        self.run(self.shard(gfid), None, |table, now| table.handle_migration(gfid, from, to, now));
    }

    /// Releases the locks that an evicted client has taken for its own use. The client does not know that yet, and asks
    /// for them again when it learns of the eviction.
    pub(crate) fn revoke(&self, client: ClientId) {
        for shard in &self.shards {
            self.run(shard, None, |table, now| table.revoke(client, Belief::EVICTED, now));
        }
        self.gate.leave(client);
    }

    /// The clients that hold or await inodelks or entrylks, each with the inode. `inodes`: only those on these inodes.
    pub(crate) fn lockers(&self, inodes: Option<&[Gfid]>) -> Vec<(Gfid, ClientId)> {
        let mut lockers = Vec::new();
        match inodes {
            Some(inodes) => {
                for &gfid in inodes {
                    lockers.extend(self.shard(gfid).lock().table.lockers(gfid).map(|client| (gfid, client)));
                }
            }
            None => self.shards.iter().for_each(|shard| lockers.extend(shard.lock().table.all_lockers())),
        }
        lockers
    }

    /// Drops the POSIX locks that came by an fd which is closed without a RELEASE of the client.
    pub fn release(&self, gfid: Gfid, client: ClientId, fd: Fd) {
        self.run(self.shard(gfid), None, |table, now| table.handle_release(gfid, client, fd, now));
    }

    fn shard(&self, gfid: Gfid) -> &Mutex<LockShard> {
        // Gfids are random, so their last byte spreads them; a client that picks its own only makes itself wait.
        &self.shards[usize::from(gfid.0[15]) % SHARDS]
    }

    /// Runs one event and carries out what follows from it. If `own` is given, returns that ticket's answer, or the
    /// channel on which it will arrive.
    fn run(
        &self,
        shard: &Mutex<LockShard>,
        own: Option<Ticket>,
        event: impl FnOnce(&mut LockTable, Duration) -> Vec<Action>,
    ) -> Option<Result<LockAnswer, oneshot::Receiver<LockAnswer>>> {
        let mut answer = None;
        let mut woken = Vec::new();
        let mut notices = Vec::new();
        let mut shard = shard.lock();
        for action in event(&mut shard.table, self.started.elapsed()) {
            let (ticket, result) = match action {
                Action::Grant(ticket) => (ticket, Ok(())),
                Action::Deny(ticket, errno) => (ticket, Err(errno)),
                Action::Notify { client, contention } => {
                    notices.push((client, contention));
                    continue;
                }
            };
            if own == Some(ticket) {
                answer = Some(Ok(result));
            } else if let Some(waiter) = shard.waiting.remove(&ticket) {
                woken.push((waiter, result));
            }
        }
        if let (Some(ticket), None) = (own, &answer) {
            let (sender, receiver) = oneshot::channel();
            let earlier = shard.waiting.insert(ticket, sender);
            debug_assert!(earlier.is_none(), "each waiting request has a ticket of its own");
            answer = Some(Err(receiver));
        }
        drop(shard);
        for (waiter, result) in woken {
            // A waiter that is gone has been or will be cancelled; its lock is released when its client disconnects.
            let _ = waiter.send(result);
        }
        for (client, contention) in notices {
            self.notify(client, contention);
        }
        answer
    }

    /// Makes a request and waits for its answer.
    async fn ask(
        &self,
        gfid: Gfid,
        request: impl FnOnce(&mut LockTable, Ticket, Duration) -> Vec<Action> + Send,
    ) -> LockAnswer {
        let ticket = Ticket(self.next_ticket.fetch_add(1, Ordering::Relaxed));
        let answer = self.run(self.shard(gfid), Some(ticket), |table, now| request(table, ticket, now));
        let receiver = match answer {
            Some(Ok(answer)) => return answer,
            Some(Err(receiver)) => receiver,
            None => return Err(Errno::EIO),
        };
        let mut waiter = Waiter { locks: self, gfid, ticket, answered: false };
        let answer = self.wait(receiver, gfid, ticket).await;
        waiter.answered = true;
        answer
    }

    /// Waits for the answer, and logs it when that takes long.
    async fn wait(&self, mut receiver: oneshot::Receiver<LockAnswer>, gfid: Gfid, ticket: Ticket) -> LockAnswer {
        let begun = Instant::now();
        if let Ok(answer) = tokio::time::timeout(YIELDS_FOR, &mut receiver).await {
            return answer.unwrap_or(Err(Errno::EIO));
        }
        self.run(self.shard(gfid), None, |table, now| table.stop_yielding(gfid, ticket, now));
        let mut told_after = LONG_WAIT;
        loop {
            if let Ok(answer) = tokio::time::timeout_at(begun + told_after, &mut receiver).await {
                return answer.unwrap_or(Err(Errno::EIO));
            }
            let delay = self.shard(gfid).lock().table.delay_of(gfid, ticket);
            if let Some(delay) = delay {
                let names = self.names.read();
                let name = |client: &ClientId| names.get(client).cloned().unwrap_or_else(|| format!("{client:?}"));
                let in_way: Vec<String> = delay.in_way.iter().map(name).collect();
                let (domain, seconds) = (String::from_utf8_lossy(&delay.domain), told_after.as_secs());
                tracing::warn!(%gfid, %domain, seconds, "{} waits for a lock of {}", name(&delay.waiter), in_way.join(", "));
            }
            told_after *= 4;
        }
    }

    fn notify(&self, client: ClientId, contention: Contention) {
        let sink = self.sinks.read().get(&client).cloned();
        let Some(sink) = sink else { return };
        sink.upcall(match contention {
            Contention::Inodelk { gfid, flock, domain } => Upcall::InodelkContention { gfid, flock, domain },
            Contention::Entrylk { gfid, kind, name, domain, pid: _ } => {
                Upcall::EntrylkContention { gfid, kind, name, domain }
            }
        });
    }

    async fn inodelk(
        &self,
        ctx: &Context,
        gfid: Gfid,
        cmd: LockCmd,
        kind: LockType,
        flock: Flock,
        domain: Bytes,
    ) -> Outcome<Reply> {
        let on_conflict = match cmd {
            LockCmd::Set => OnConflict::Fail,
            LockCmd::SetWait => OnConflict::Wait,
            _ => return Err(Errno::EOPNOTSUPP.into()),
        };
        if !ctx.pid.is_internal() && kind != LockType::Unlock {
            self.gate.enter(ctx.client).await;
        }
        // The flock in a request carries no owner; kept locks are small, a slice of a receive buffer is not.
        let flock = Flock { kind, ..flock };
        let domain = Bytes::copy_from_slice(&domain);
        let request = Inodelk { gfid, caller: caller(ctx), domain, flock };
        self.ask(gfid, |table, ticket, now| table.handle_inodelk(request, on_conflict, ticket, now)).await?;
        Ok(acknowledge())
    }

    async fn entrylk(
        &self,
        ctx: &Context,
        gfid: Gfid,
        cmd: EntrylkCmd,
        kind: EntrylkType,
        name: Option<Bytes>,
        domain: Bytes,
    ) -> Outcome<Reply> {
        let name = name.map(|name| Bytes::copy_from_slice(&name));
        let request = Entrylk { gfid, caller: caller(ctx), domain: Bytes::copy_from_slice(&domain), name, kind };
        self.ask(gfid, |table, ticket, now| match cmd {
            EntrylkCmd::Lock => table.handle_entrylk(request, OnConflict::Wait, ticket, now),
            EntrylkCmd::LockNonBlocking => table.handle_entrylk(request, OnConflict::Fail, ticket, now),
            EntrylkCmd::Unlock => table.handle_entrylk_unlock(request, ticket, now),
        })
        .await?;
        Ok(acknowledge())
    }

    /// FLUSH drops the caller's POSIX locks whatever the store says.
    async fn flush(&self, ctx: &Context, request: Flush) -> Outcome<Reply> {
        let gfid = request.gfid;
        let caller = caller(ctx);
        self.run(self.shard(gfid), None, |table, now| table.handle_flush(gfid, &caller, now));
        self.inner.call(ctx, request.into()).await
    }

    async fn release_fop(&self, ctx: &Context, request: Release) -> Outcome<Reply> {
        self.release(request.gfid, ctx.client, request.fd);
        self.inner.call(ctx, request.into()).await
    }

    fn clear(&self, gfid: Gfid, name: &Bytes, command: &ClearCommand) -> Outcome<Reply> {
        let mut cleared = None;
        self.run(self.shard(gfid), None, |table, now| {
            let (count, actions) = table.handle_clear(gfid, command, now);
            cleared = Some(count);
            actions
        });
        let summary = cleared.unwrap_or_default().summary(&self.brick, command.lock_type);
        let key = String::from_utf8_lossy(name).into_owned();
        let dict = Dict::new().with(key, Value::str(summary));
        Ok(DictReply { len: 0, dict: Some(dict), xdata: None }.into())
    }

    /// A fop that is not about locks: removals may wait, replies may carry counts.
    async fn pass(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let Some(wanted) = WantedCounts::take(&mut request) else {
            return self.pass_removal(ctx, request).await;
        };
        let mut reply = self.pass_removal(ctx, request).await?;
        if let (Pid::REBALANCE, Reply::LookupReply(found)) = (ctx.pid, &reply) {
            Box::pin(self.recall_for_mover(ctx, found.stat.gfid)).await;
        }
        wanted.answer(self, &mut reply);
        Ok(reply)
    }
}

#[async_trait]
impl Fops for Locks {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        match request {
            Request::Inodelk(r) => self.inodelk(ctx, r.gfid, r.cmd, r.kind, r.flock, r.domain).await,
            Request::Finodelk(r) => self.inodelk(ctx, r.gfid, r.cmd, r.kind, r.flock, r.domain).await,
            Request::Entrylk(r) => self.entrylk(ctx, r.gfid, r.cmd, r.kind, r.name, r.domain).await,
            Request::Fentrylk(r) => self.entrylk(ctx, r.gfid, r.cmd, r.kind, r.name, r.domain).await,
            Request::Lk(r) => self.lk(ctx, r).await,
            Request::Flush(r) => self.flush(ctx, r).await,
            Request::Ipc(r) if r.op == keys::IPC_LOCK_WAITS => Ok(self.lock_waits()),
            Request::Release(r) => self.release_fop(ctx, r).await,
            Request::Getxattr(ref r) => match clear_command(ctx, r.name.as_ref()) {
                Some((name, command)) => self.clear(r.gfid, name, &command?),
                None => self.pass(ctx, request).await,
            },
            Request::Fgetxattr(ref r) => match clear_command(ctx, r.name.as_ref()) {
                Some((name, command)) => self.clear(r.gfid, name, &command?),
                None => self.pass(ctx, request).await,
            },
            request => self.pass(ctx, request).await,
        }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.inner.subscribe(sink);
    }

    fn is_up(&self) -> bool {
        self.inner.is_up()
    }

    fn name(&self) -> &str {
        self.inner.name()
    }
}

/// Withdraws the request when its caller has stopped waiting.
struct Waiter<'a> {
    locks: &'a Locks,
    gfid: Gfid,
    ticket: Ticket,
    answered: bool,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if self.answered {
            return;
        }
        let Self { locks, gfid, ticket, .. } = *self;
        let shard = locks.shard(gfid);
        shard.lock().waiting.remove(&ticket);
        locks.run(shard, None, |table, now| table.cancel(gfid, ticket, now));
    }
}

fn caller(ctx: &Context) -> Caller {
    Caller { holder: Holder { client: ctx.client, owner: ctx.lk_owner.clone() }, pid: ctx.pid }
}

fn acknowledge() -> Reply {
    AckReply { xdata: None }.into()
}

/// The clear-locks command that a GETXATTR of this name stands for; `None` for any other name. Reading an xattr needs
/// no privilege, but clearing other callers' locks does.
fn clear_command<'a>(ctx: &Context, name: Option<&'a Bytes>) -> Option<(&'a Bytes, Result<ClearCommand, Errno>)> {
    let name = name?;
    let command = ClearCommand::parse(name, ctx.client, ctx.pid)?.map_err(|_| Errno::EINVAL);
    let may = |command: &ClearCommand| ctx.uid == 0 || ctx.is_internal() || command.is_interrupt();
    Some((name, command.and_then(|command| if may(&command) { Ok(command) } else { Err(Errno::EPERM) })))
}

#[cfg(test)]
mod tests;
