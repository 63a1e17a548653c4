//! LK: the POSIX locks of applications (`docs/adr/0028-a-lock-is-reclaimed-or-lost.md`).

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mortar_logic::distribute::linkto::{self, Phase};
use mortar_logic::locks::{Grounds, Holder, LockWait, Mode, MountId, OnConflict, Posixlk, is_deadlock};
use mortar_types::fop::{AckReply, Flock, Fstat, Lk, LkReply, LockCmd, LockType};
use mortar_types::{ClientId, Context, Dict, Errno, Gfid, LkOwner, Outcome, Pid, Reply, Value, keys};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::lost::LostLocks;
use super::{LockAnswer, Locks, caller};

/// After an outage of the network, mounts connect within this time of each other. The first one leaves the others their locks.
const OTHERS_RETURN_WITHIN: Duration = Duration::from_millis(1500);
/// A brick learns that a mount has given it up only when the network is back. The mount then connects within this time.
const RETURNS_WITHIN: Duration = Duration::from_secs(1);
/// A mount that has connected reclaims within this time. It first waits a second for bricks that are still away.
const RECLAIMS_WITHIN: Duration = Duration::from_secs(2);
/// A mount that has been connected for this long has reclaimed its locks, and knows which ones it has lost.
pub(super) const LEARNS_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// What POSIX locks need to know across the tables.
#[derive(Default)]
pub(super) struct Applications {
    /// The requests that may be waiting while their owners keep other locks, each with its [`keys::LOCK_KEEPS`]. Lock
    /// this before a table.
    waits: Mutex<HashMap<Holder, Vec<(Posixlk, u64)>>>,
    pub(super) connected: Mutex<HashMap<ClientId, Arrival>>,
    lost: OnceLock<LostLocks>,
}

/// How a mount has connected.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    mount: MountId,
    at: Instant,
    /// The brick has given one of its locks away, perhaps in an earlier process.
    has_lost_locks: bool,
}

/// Keeps a request in [`Applications::waits`] until it is dropped.
struct PosixWait<'a>(&'a Applications, &'a Posixlk);

impl Drop for PosixWait<'_> {
    fn drop(&mut self) {
        let (mut waits, holder) = (self.0.waits.lock(), &self.1.caller.holder);
        let Some(own) = waits.get_mut(holder) else { return };
        if let Some(at) = own.iter().position(|(request, _)| request == self.1) {
            own.swap_remove(at);
        }
        if own.is_empty() {
            waits.remove(holder);
        }
    }
}

impl Locks {
    /// Keeps the list of mounts that have lost locks in the brick at `root`. To be called before the first client connects.
    pub fn list_losses_in(&self, root: &Path) {
        self.applications.lost.get_or_init(|| LostLocks::open(root));
    }

    /// Says which mount a client is, so that it can reclaim its POSIX locks on its next connection.
    pub fn identify(self: &Arc<Self>, client: ClientId, mount: MountId) {
        let has_lost_locks = self.applications.lost.get().is_some_and(|lost| lost.has(mount));
        self.applications.connected.lock().insert(client, Arrival { mount, at: Instant::now(), has_lost_locks });
        for shard in &self.shards {
            shard.lock().table.client_identified(client, mount);
        }
        if has_lost_locks {
            let locks = Arc::clone(self);
            tokio::spawn(async move {
                tokio::time::sleep(LEARNS_WITHIN).await;
                if let Some(lost) = locks.applications.lost.get().filter(|_| locks.arrival(client).is_some()) {
                    lost.remove(mount).await;
                }
            });
        }
    }

    fn arrival(&self, client: ClientId) -> Option<Arrival> {
        self.applications.connected.lock().get(&client).copied()
    }

    fn latest_arrival(&self, mount: MountId) -> Option<Instant> {
        let connected = self.applications.connected.lock();
        connected.values().filter(|arrival| arrival.mount == mount).map(|arrival| arrival.at).max()
    }

    /// Lists the mounts from which a lock on the file has been taken. To be called before a grant is answered.
    async fn list_losers(&self, gfid: Gfid) {
        let Some(lost) = self.applications.lost.get() else { return };
        let unlisted = || self.shard(gfid).lock().table.absent_losers(gfid).find(|mount| !lost.has(*mount));
        while let Some(mount) = unlisted() {
            lost.add(mount).await;
        }
    }

    /// Keeps waiters from the POSIX locks of a client that is about to [`Self::disconnect`], in case its mount comes back.
    pub fn hold_for_return(self: &Arc<Self>, client: ClientId) {
        // A connection that its successor has ended comes here again when its own task ends.
        let Some(Arrival { mount, .. }) = self.arrival(client) else { return };
        let (locks, stand_in) = (Arc::clone(self), ClientId(!client.0));
        for shard in &self.shards {
            self.run(shard, None, |table, now| table.client_lost(client, stand_in, now));
        }
        tokio::spawn(async move {
            tokio::time::sleep(RETURNS_WITHIN).await;
            if let Some(back) = locks.latest_arrival(mount) {
                tokio::time::sleep_until(back + RECLAIMS_WITHIN).await;
            }
            locks.disconnect(stand_in);
        });
    }

    pub(super) async fn lk(&self, ctx: &Context, lk: Lk) -> Outcome<Reply> {
        let Lk { gfid, fd, cmd, kind, flock, xdata } = lk;
        let has = |key| kind != LockType::Unlock && xdata.as_ref().is_some_and(|xdata| xdata.contains(key));
        let mut flock = Flock { kind, owner: ctx.lk_owner.clone(), ..flock };
        let request = Posixlk { gfid, caller: caller(ctx), fd, flock: flock.clone() };
        let number = |key| xdata.as_ref().and_then(|xdata| xdata.get_u64(key));
        if let Some(is_write) = number(keys::LOCK_UNUSED) {
            let mode = if is_write == 0 { Mode::Shared } else { Mode::Exclusive };
            self.shard(gfid).lock().table.withdraw_unused(&request, mode);
        }
        match cmd {
            LockCmd::Set | LockCmd::SetWait if kind == LockType::Unlock => {
                self.ask(gfid, |table, ticket, now| {
                    table.handle_posixlk(request.clone(), OnConflict::Fail, ticket, now)
                })
                .await?;
                if ctx.lk_owner.is_delegation() {
                    self.delegations.returned.notify_waiters();
                }
            }
            LockCmd::Get => {
                let _undelegated = self.recall_delegations(&request).await;
                let conflict = self.shard(gfid).lock().table.posix_conflict(request.clone())?;
                flock = conflict.unwrap_or(Flock { kind: LockType::Unlock, ..flock });
            }
            LockCmd::Set if has(keys::LOCK_RECLAIM) => {
                let delegation = number(keys::LOCK_DELEGATED).map(LkOwner::of_delegation);
                let has_lost_locks = self.arrival(ctx.client).is_some_and(|arrival| arrival.has_lost_locks);
                let grounds = Grounds { saw_restart: has(keys::LOCK_SAW_RESTART) && !has_lost_locks, delegation };
                let outcome =
                    self.ask(gfid, |table, ticket, now| table.handle_reclaim(request.clone(), &grounds, ticket, now));
                match outcome.await {
                    // It may be the lock that was given away. If this brick only did not know, the word of one that was
                    // away meanwhile would be enough.
                    Err(Errno::ENOLCK) if has_lost_locks => return Err(Errno::EAGAIN.into()),
                    outcome => outcome?,
                }
            }
            LockCmd::Set if ctx.lk_owner.is_delegation() => self.delegate(&request).await?,
            LockCmd::Set => self.set(&request, OnConflict::Fail, None).await?,
            LockCmd::SetWait if has(keys::LOCK_KEEPS) => {
                self.set(&request, OnConflict::WaitKeeping, number(keys::LOCK_KEEPS)).await?;
            }
            LockCmd::SetWait => self.set(&request, OnConflict::Wait, None).await?,
            // Reservations exist in GlusterFS's code, but no client makes them.
            LockCmd::ReserveSet | LockCmd::ReserveSetWait | LockCmd::ReserveUnset => {
                return Err(Errno::EOPNOTSUPP.into());
            }
        }
        if kind != LockType::Unlock {
            self.list_losers(gfid).await;
        }
        let is_at_rest = has(keys::LOCK_AT_REST) && self.is_at_rest(ctx, &request).await;
        let mut xdata = is_at_rest.then(|| Dict::new().with(keys::LOCK_AT_REST, Value::Int(1)));
        if has(keys::DELEGATIONS) && self.offers_delegations() {
            xdata.get_or_insert_default().set(keys::DELEGATIONS, Value::Int(1));
        }
        if has(keys::FD_REOPEN_STATUS) {
            // The client writes its verdict into the reply's xdata, and opens nothing if there is none.
            xdata.get_or_insert_default().set(keys::FD_REOPEN_STATUS, Value::Int(-1));
        }
        Ok(LkReply { flock, xdata }.into())
    }

    /// Answers [`keys::IPC_LOCK_WAITS`].
    pub(super) fn lock_waits(&self) -> Reply {
        let mut waits = Vec::new();
        for (request, since) in self.applications.waits.lock().values().flatten() {
            let in_way = self.shard(request.gfid).lock().table.posix_in_way(request);
            let owners = in_way.iter().filter_map(|holder| request.flock.owner.as_u64().zip(holder.owner.as_u64()));
            waits.extend(owners.flat_map(|(waiter, holder)| LockWait { since: *since, waiter, holder }.to_bytes()));
        }
        AckReply::with_answers(waits).into()
    }

    /// `since`: the request's [`keys::LOCK_KEEPS`].
    async fn set(&self, request: &Posixlk, on_conflict: OnConflict, since: Option<u64>) -> LockAnswer {
        while self.should_leave_to_owner(request) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let _undelegated = self.recall_delegations(request).await;
        let _wait = since.map(|since| self.begin_wait(request, since)).transpose()?;
        self.ask(request.gfid, |table, ticket, now| table.handle_posixlk(request.clone(), on_conflict, ticket, now))
            .await
    }

    /// Whether the request would take a lock from a mount that may have been cut off together with the caller's.
    fn should_leave_to_owner(&self, request: &Posixlk) -> bool {
        self.arrival(request.caller.holder.client).is_some_and(|arrival| arrival.at.elapsed() < OTHERS_RETURN_WITHIN)
            && self.shard(request.gfid).lock().table.would_take_lapsed(request)
    }

    /// Registers a request that may wait, unless it would wait for ever.
    fn begin_wait<'a>(&'a self, request: &'a Posixlk, since: u64) -> Result<PosixWait<'a>, Errno> {
        let (mut waits, asker) = (self.applications.waits.lock(), &request.caller.holder);
        let in_way = |request: &Posixlk| self.shard(request.gfid).lock().table.posix_in_way(request);
        if is_deadlock(asker, in_way(request), |holder| {
            waits.get(holder).into_iter().flatten().flat_map(|(request, _)| in_way(request)).collect()
        }) {
            return Err(Errno::EDEADLK);
        }
        waits.entry(asker.clone()).or_default().push((request.clone(), since));
        Ok(PosixWait(&self.applications, request))
    }

    pub(crate) fn is_in_handover(&self, gfid: Gfid) -> bool {
        self.shard(gfid).lock().table.inodelk_count(gfid, Some(keys::HANDOVER_DOMAIN.as_bytes())) > 0
    }

    /// Answers [`keys::LOCK_AT_REST`]. No later handover can begin while the caller has its lock.
    async fn is_at_rest(&self, ctx: &Context, request: &Posixlk) -> bool {
        let Posixlk { gfid, fd, .. } = *request;
        while self.is_in_handover(gfid) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let root = Context { client: ctx.client, ..Context::internal(Pid(0)) };
        let found = self.inner.fop(&root, Fstat { gfid, fd, xdata: None }).await;
        found.is_ok_and(|found| found.stat.nlink > 0 && linkto::phase(&found.stat) == Phase::Resting)
    }
}
