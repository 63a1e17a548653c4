//! The table: one entry per inode that has locks, and the clients that may ask for some.

use std::collections::HashMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mortar_types::fop::{Flock, LockType};
use mortar_types::{ClientId, Errno, Fd, Gfid, keys};

use super::clear::{ClearCommand, ClearFilter, ClearType, Cleared};
use super::inode::{EntryClaim, EventScope, Inode, InodeClaim};
use super::lapsed::{Grounds, Lapsed, MountId};
use super::posix::{PosixLock, PosixWaiter, is_interrupted};
use super::queue::{Claim, Queue, Waiting};
use super::waiters::take_waiters;
use super::{
    Action, Caller, Config, Delay, Entrylk, Holder, Inodelk, Mode, OP_VERSION_OWNER_REQUIRED, OnConflict, Posixlk,
    Range, Ticket, is_null_owner,
};

/// The start of the range that GlusterFS's clients lock for metadata; such locks get a domain of their own.
const METADATA_START: u64 = i64::MAX as u64 - 1;
const METADATA_SUFFIX: &[u8] = b":metadata";

/// The lock table. Events: `client_*`, `handle_*` (a fop), `cancel`; questions: `*_count`, [`Self::posix_conflict`].
///
/// The methods take `now` as the time since the brick's start.
pub struct LockTable {
    config: Config,
    inodes: HashMap<Gfid, Inode>,
    /// The op-version of each connected client. Others get no locks.
    clients: HashMap<ClientId, u32>,
    /// The clients that reclaim their POSIX locks on their next connection.
    mounts: HashMap<ClientId, MountId>,
    lapsed: Lapsed,
}

impl LockTable {
    pub fn new(config: Config) -> Self {
        Self { config, inodes: HashMap::new(), clients: HashMap::new(), mounts: HashMap::new(), lapsed: Lapsed::new() }
    }

    /// Takes new limits and switches for the events to come.
    pub fn set_config(&mut self, config: Config) {
        self.config = config;
    }

    /// The client may ask for locks from now on.
    pub fn client_connected(&mut self, client: ClientId, op_version: u32) {
        self.clients.insert(client, op_version);
    }

    /// The client is a connection of this mount.
    pub fn client_identified(&mut self, client: ClientId, mount: MountId) {
        self.mounts.insert(client, mount);
    }

    /// Drops everything of the client; its waiting requests are denied with EAGAIN (GlusterFS `pl_client_disconnect_cbk`).
    pub fn client_gone(&mut self, client: ClientId, now: Duration) -> Vec<Action> {
        self.clients.remove(&client);
        if let Some(mount) = self.mounts.remove(&client) {
            let all = self.inodes.iter().flat_map(|(gfid, inode)| inode.posix.granted.iter().map(|lock| (*gfid, lock)));
            self.lapsed.lapse(mount, all.filter(|(_, lock)| lock.caller.holder.client == client));
        }
        self.for_each_of(client, now, |inode, scope| inode.forget_client(scope, client, Errno::EAGAIN))
    }

    /// As [`Self::client_gone`], but its POSIX locks become those of `heir`, as if taken through `fd`. No waiter gets in
    /// between.
    pub fn client_replaced(&mut self, client: ClientId, heir: ClientId, fd: Fd, now: Duration) -> Vec<Action> {
        self.clients.remove(&client);
        self.for_each_of(client, now, |inode, scope| {
            inode.posix.hand_over(|holder, _| holder == client, (heir, fd));
            inode.forget_client(scope, client, Errno::EAGAIN);
        })
    }

    /// Has `stand_in`, which is no connection, hold the POSIX locks of a client that is about to go. The same mount can
    /// reclaim them from it. The rest lapse when the stand-in is gone too.
    pub fn client_lost(&mut self, client: ClientId, stand_in: ClientId, now: Duration) -> Vec<Action> {
        let Some(mount) = self.mounts.remove(&client) else { return Vec::new() };
        self.mounts.insert(stand_in, mount);
        self.client_replaced(client, stand_in, Fd::ANONYMOUS, now)
    }

    /// As [`Self::handle_release`], on every inode.
    pub fn release_everywhere(&mut self, client: ClientId, fd: Fd, now: Duration) -> Vec<Action> {
        self.for_each_of(client, now, |inode, scope| {
            inode.posix.release_fd(client, fd);
            inode.regrant_posix(scope);
        })
    }

    /// Drops the client's inodelks and entrylks, and denies its waiting requests for such locks with `errno`. The POSIX
    /// locks of its applications stay.
    pub fn revoke(&mut self, client: ClientId, errno: Errno, now: Duration) -> Vec<Action> {
        self.for_each_of(client, now, |inode, scope| inode.revoke(scope, client, errno))
    }

    /// Applies `change` to every inode on which the client holds or awaits locks, in the order of gfids.
    fn for_each_of(
        &mut self,
        client: ClientId,
        now: Duration,
        change: impl Fn(&mut Inode, &mut EventScope<'_>),
    ) -> Vec<Action> {
        let mut gfids: Vec<Gfid> =
            self.inodes.iter().filter(|(_, inode)| inode.mentions(client)).map(|(gfid, _)| *gfid).collect();
        gfids.sort_unstable();
        let mut actions = Vec::new();
        for gfid in gfids {
            self.with_inode(gfid, now, &mut actions, &change);
        }
        actions
    }

    /// A request for an inode lock; `flock.kind` [`LockType::Unlock`] gives one back.
    pub fn handle_inodelk(
        &mut self,
        request: Inodelk,
        on_conflict: OnConflict,
        ticket: Ticket,
        now: Duration,
    ) -> Vec<Action> {
        let Inodelk { gfid, caller, domain, flock } = request;
        let mode = match flock.kind {
            LockType::Read => Some(Mode::Shared),
            LockType::Write => Some(Mode::Exclusive),
            LockType::Unlock => None,
            LockType::Eol => return deny(ticket, Errno::EOPNOTSUPP),
        };
        let checked = self.check_caller(&caller).and_then(|()| Range::of_inodelk(flock.start, flock.len));
        let range = match checked {
            Ok(range) => range,
            Err(errno) => return deny(ticket, errno),
        };
        if mode == Some(Mode::Exclusive) && domain == keys::HANDOVER_DOMAIN && self.posixlk_count(gfid) > 0 {
            return deny(ticket, Errno::EAGAIN);
        }
        let domain = inodelk_domain(domain, &flock);
        let mut actions = Vec::with_capacity(1);
        self.with_inode(gfid, now, &mut actions, |inode, scope| match mode {
            Some(mode) => {
                let claim = InodeClaim { range, mode, flock };
                inode.inodelk(scope, domain, Waiting { caller, claim, ticket, yields: true }, on_conflict);
            }
            None => {
                let asked = InodeClaim { range, mode: Mode::Exclusive, flock };
                inode.inodelk_unlock(scope, &domain, &caller.holder, &asked, ticket);
            }
        });
        actions
    }

    /// A request for an entry lock.
    pub fn handle_entrylk(
        &mut self,
        request: Entrylk,
        on_conflict: OnConflict,
        ticket: Ticket,
        now: Duration,
    ) -> Vec<Action> {
        let Entrylk { gfid, caller, domain, name, kind } = request;
        if let Err(errno) = self.check_caller(&caller) {
            return deny(ticket, errno);
        }
        let claim = EntryClaim { name, kind };
        let mut actions = Vec::with_capacity(1);
        self.with_inode(gfid, now, &mut actions, |inode, scope| {
            inode.entrylk(scope, domain, Waiting { caller, claim, ticket, yields: true }, on_conflict);
        });
        actions
    }

    /// Gives an entry lock back: same name, type and holder, otherwise EINVAL.
    pub fn handle_entrylk_unlock(&mut self, request: Entrylk, ticket: Ticket, now: Duration) -> Vec<Action> {
        let Entrylk { gfid, caller, domain, name, kind } = request;
        if let Err(errno) = self.check_caller(&caller) {
            return deny(ticket, errno);
        }
        let asked = EntryClaim { name, kind };
        let mut actions = Vec::with_capacity(1);
        self.with_inode(gfid, now, &mut actions, |inode, scope| {
            inode.entrylk_unlock(scope, &domain, &caller.holder, &asked, ticket);
        });
        actions
    }

    /// A request for a POSIX lock; `flock.kind` [`LockType::Unlock`] gives the range back.
    pub fn handle_posixlk(
        &mut self,
        request: Posixlk,
        on_conflict: OnConflict,
        ticket: Ticket,
        now: Duration,
    ) -> Vec<Action> {
        let gfid = request.gfid;
        let kind = request.flock.kind;
        let lock = match self.check_caller(&request.caller).and_then(|()| self.posix_lock(request)) {
            Ok(lock) => lock,
            Err(errno) => return deny(ticket, errno),
        };
        if kind != LockType::Unlock && lock.is_delegation() && self.lapsed.would_take(gfid, lock.mount, &lock) {
            return deny(ticket, Errno::EAGAIN);
        }
        let stand_ins = if kind == LockType::Unlock { self.stand_ins(gfid, &lock.caller) } else { Vec::new() };
        let mut actions = Vec::with_capacity(1);
        self.with_inode(gfid, now, &mut actions, |inode, scope| {
            stand_ins.iter().for_each(|stand_in| inode.posix.clear(stand_in, &lock.range));
            posixlk(inode, scope, kind, lock, on_conflict, ticket);
        });
        actions
    }

    /// To be called before a request with [`keys::LOCK_UNUSED`] is handled. `mode`: that of the grant which it undoes.
    pub fn withdraw_unused(&mut self, request: &Posixlk, mode: Mode) {
        if let Ok(range) = Range::of_posix(request.flock.start, request.flock.len) {
            self.lapsed.withdraw(request.gfid, &request.caller.holder, range, mode);
        }
    }

    /// A request with [`keys::LOCK_RECLAIM`].
    pub fn handle_reclaim(
        &mut self,
        request: Posixlk,
        grounds: &Grounds,
        ticket: Ticket,
        now: Duration,
    ) -> Vec<Action> {
        let (gfid, kind, mount) = (request.gfid, request.flock.kind, self.mount_of(&request.caller));
        let lock = match self.check_caller(&request.caller).and_then(|()| self.posix_lock(request)) {
            Ok(lock) => PosixLock { is_new: false, ..lock },
            Err(errno) => return deny(ticket, errno),
        };
        let (mut was_held, stand_ins) = (false, self.stand_ins(gfid, &lock.caller));
        if let Some(inode) = self.inodes.get_mut(&gfid) {
            if inode.posix.rebind(&lock) {
                return vec![Action::Grant(ticket)];
            }
            let mut owners = grounds.delegation.iter().chain([&lock.caller.holder.owner]);
            was_held = owners.any(|owner| inode.posix.is_held_by(owner, &lock));
            if inode.posix.granted.iter().any(|held| held.conflicts(&lock) && !stand_ins.contains(&held.caller.holder))
            {
                return deny(ticket, Errno::EAGAIN);
            }
        }
        if was_held {
            self.lapsed.supersede(gfid, mount, &lock);
        } else if let Err(errno) = self.lapsed.reclaim(gfid, mount, &lock, grounds, now) {
            return deny(ticket, errno);
        }
        let mut actions = Vec::with_capacity(1);
        self.with_inode(gfid, now, &mut actions, |inode, scope| {
            stand_ins.iter().for_each(|stand_in| inode.posix.clear(stand_in, &lock.range));
            posixlk(inode, scope, kind, lock, OnConflict::Fail, ticket);
        });
        actions
    }

    /// The stand-ins that hold locks on the inode for the caller; see [`Self::client_lost`].
    fn stand_ins(&self, gfid: Gfid, caller: &Caller) -> Vec<Holder> {
        let (Some(inode), Some(mount)) = (self.inodes.get(&gfid), self.mount_of(caller)) else { return Vec::new() };
        let holders =
            inode.posix.granted.iter().filter(|lock| lock.mount == Some(mount)).map(|lock| &lock.caller.holder);
        holders
            .filter(|it| it.owner == caller.holder.owner && !self.clients.contains_key(&it.client))
            .cloned()
            .collect()
    }

    fn posix_lock(&self, request: Posixlk) -> Result<PosixLock, Errno> {
        let Posixlk { caller, fd, flock, .. } = request;
        let mode = if flock.kind == LockType::Read { Mode::Shared } else { Mode::Exclusive };
        let range = Range::of_posix(flock.start, flock.len)?;
        Ok(PosixLock { mount: self.mount_of(&caller), caller, fd, range, mode, flock_pid: flock.pid, is_new: true })
    }

    /// Whether a grant would take a lock from a mount that has lost its connection.
    pub fn would_take_lapsed(&self, request: &Posixlk) -> bool {
        let mount = self.mount_of(&request.caller);
        self.posix_lock(request.clone()).is_ok_and(|lock| self.lapsed.would_take(request.gfid, mount, &lock))
    }

    /// The mounts that have lost a lock on the file to another owner, and have no connection on which to learn that.
    pub fn absent_losers(&self, gfid: Gfid) -> impl Iterator<Item = MountId> {
        let is_connected = |mount: &MountId| self.clients.keys().any(|client| self.mounts.get(client) == Some(mount));
        self.lapsed.losers(gfid).filter(move |mount| !is_connected(mount))
    }

    /// The holders of the POSIX locks that the request conflicts with.
    pub fn posix_in_way(&self, request: &Posixlk) -> Vec<Holder> {
        let (Some(inode), Ok(asked)) = (self.inodes.get(&request.gfid), self.posix_lock(request.clone())) else {
            return Vec::new();
        };
        inode
            .posix
            .granted
            .iter()
            .filter(|lock| lock.conflicts(&asked))
            .map(|lock| lock.caller.holder.clone())
            .collect()
    }

    /// F_GETLK: the first lock in the way, `None` when the lock could be had.
    pub fn posix_conflict(&self, request: Posixlk) -> Result<Option<Flock>, Errno> {
        self.check_caller(&request.caller)?;
        let inode = self.inodes.get(&request.gfid);
        let asked = self.posix_lock(request)?;
        Ok(inode.and_then(|inode| inode.posix.conflict(&asked)).map(PosixLock::to_flock))
    }

    /// FLUSH: the caller's POSIX locks on the inode are dropped. There is no ticket: it cannot fail.
    pub fn handle_flush(&mut self, gfid: Gfid, caller: &Caller, now: Duration) -> Vec<Action> {
        let stand_ins = self.stand_ins(gfid, caller);
        self.with_known_inode(gfid, now, |inode, scope| {
            stand_ins.iter().chain([&caller.holder]).for_each(|holder| inode.posix.release_owner(holder));
            inode.regrant_posix(scope);
        })
    }

    /// RELEASE: the POSIX locks that came by the fd are dropped.
    pub fn handle_release(&mut self, gfid: Gfid, client: ClientId, fd: Fd, now: Duration) -> Vec<Action> {
        self.with_known_inode(gfid, now, |inode, scope| {
            inode.posix.release_fd(client, fd);
            inode.regrant_posix(scope);
        })
    }

    /// Gives the POSIX locks that came by one fd to an fd of another connection, unless that has ended.
    pub fn handle_migration(
        &mut self,
        gfid: Gfid,
        from: (ClientId, Fd),
        to: (ClientId, Fd),
        now: Duration,
    ) -> Vec<Action> {
        if !self.clients.contains_key(&to.0) {
            return Vec::new();
        }
        self.with_known_inode(gfid, now, |inode, scope| {
            inode.posix.hand_over(|client, fd| (client, fd) == from, to);
            inode.regrant_posix(scope);
        })
    }

    /// A removal of the inode (unlink, rmdir, rename onto it) wants to run. After its [`Action::Grant`] the caller owes
    /// one [`Self::handle_removal_end`].
    pub fn handle_removal_begin(&mut self, gfid: Gfid, client: ClientId, ticket: Ticket, now: Duration) -> Vec<Action> {
        let mut actions = Vec::with_capacity(1);
        self.with_inode(gfid, now, &mut actions, |inode, scope| inode.removal_begin(scope, client, ticket));
        actions
    }

    /// A granted removal has run, with whatever result.
    pub fn handle_removal_end(&mut self, gfid: Gfid, now: Duration) -> Vec<Action> {
        self.with_known_inode(gfid, now, Inode::removal_end)
    }

    /// Clears locks by force. Waiting POSIX requests are denied with EINTR, others with EAGAIN (GlusterFS `clear.c`).
    pub fn handle_clear(&mut self, gfid: Gfid, command: &ClearCommand, now: Duration) -> (Cleared, Vec<Action>) {
        let mut cleared = Cleared::default();
        let actions = self.with_known_inode(gfid, now, |inode, scope| {
            cleared = match command.lock_type {
                ClearType::Inode => clear_domains(&mut inode.inodelks, command, scope, is_named_inodelk),
                ClearType::Entry => clear_domains(&mut inode.entrylks, command, scope, is_named_entrylk),
                ClearType::Posix => clear_posix(inode, command, scope),
            };
            inode.settle_all(scope);
        });
        (cleared, actions)
    }

    /// Withdraws a waiting request without an answer, because its caller has stopped waiting. No effect when it has been
    /// answered.
    pub fn cancel(&mut self, gfid: Gfid, ticket: Ticket, now: Duration) -> Vec<Action> {
        self.with_known_inode(gfid, now, |inode, scope| inode.cancel(scope, ticket))
    }

    /// Lets a waiting entry lock overtake earlier waiters, so that it waits only for holders.
    ///
    /// All clients lock bricks and names in one order, but the queue can close a circle if one of them lacks a brick. That
    /// one waits here for the whole directory, and so for a rename that has its first name. The rename waits on the other
    /// brick for its second name, whose holder waits here behind the first client.
    pub fn stop_yielding(&mut self, gfid: Gfid, ticket: Ticket, now: Duration) -> Vec<Action> {
        self.with_known_inode(gfid, now, |inode, scope| inode.stop_yielding(scope, ticket))
    }

    /// Why a request waits; `None` for POSIX locks, which applications may hold as long as they like, and when it has been
    /// answered.
    pub fn delay_of(&self, gfid: Gfid, ticket: Ticket) -> Option<Delay> {
        self.inodes.get(&gfid)?.delay_of(ticket)
    }

    /// Inode locks held and awaited, in one domain or in all.
    pub fn inodelk_count(&self, gfid: Gfid, domain: Option<&[u8]>) -> usize {
        let Some(inode) = self.inodes.get(&gfid) else { return 0 };
        let chosen = |name: &Bytes| domain.is_none_or(|domain| name == domain);
        inode.inodelks.iter().filter(|(name, _)| chosen(name)).map(|(_, queue)| queue.len()).sum()
    }

    /// Entry locks held and awaited, in all domains.
    pub fn entrylk_count(&self, gfid: Gfid) -> usize {
        let Some(inode) = self.inodes.get(&gfid) else { return 0 };
        inode.entrylks.iter().map(|(_, queue)| queue.len()).sum()
    }

    /// The client of each inode lock and entry lock that is held or awaited on an inode.
    pub fn lockers(&self, gfid: Gfid) -> impl Iterator<Item = ClientId> {
        self.inodes.get(&gfid).into_iter().flat_map(Inode::lockers)
    }

    /// The inode and client of each inode lock and entry lock that is held or awaited in the table.
    pub fn all_lockers(&self) -> impl Iterator<Item = (Gfid, ClientId)> {
        self.inodes.iter().flat_map(|(gfid, inode)| inode.lockers().map(|client| (*gfid, client)))
    }

    /// POSIX locks held and awaited.
    pub fn posixlk_count(&self, gfid: Gfid) -> usize {
        self.inodes.get(&gfid).map_or(0, |inode| inode.posix.len())
    }

    pub fn has_posix_locks(&self, gfid: Gfid, client: ClientId) -> bool {
        self.inodes
            .get(&gfid)
            .is_some_and(|inode| inode.posix.granted.iter().any(|lock| lock.caller.holder.client == client))
    }

    /// Whether a client holds or awaits an entry lock on exactly this name (GlusterFS `check_entrylk_on_basename`).
    pub fn is_name_locked(&self, parent: Gfid, name: &[u8]) -> bool {
        let Some(inode) = self.inodes.get(&parent) else { return false };
        let named = |claim: &EntryClaim| claim.name.as_deref() == Some(name);
        inode.entrylks.iter().any(|(_, queue)| {
            queue.granted.iter().any(|lock| named(&lock.claim))
                || queue.waiting.iter().any(|waiter| named(&waiter.claim))
        })
    }

    /// Whether there are no holders, waiters and removals.
    pub fn is_empty(&self) -> bool {
        self.inodes.is_empty()
    }

    fn mount_of(&self, caller: &Caller) -> Option<MountId> {
        self.mounts.get(&caller.holder.client).copied()
    }

    fn check_caller(&self, caller: &Caller) -> Result<(), Errno> {
        let op_version = self.clients.get(&caller.holder.client).ok_or(Errno::ENOTCONN)?;
        if *op_version >= OP_VERSION_OWNER_REQUIRED && is_null_owner(&caller.holder.owner) {
            return Err(Errno::EINVAL);
        }
        Ok(())
    }

    fn with_inode(
        &mut self,
        gfid: Gfid,
        now: Duration,
        actions: &mut Vec<Action>,
        event: impl FnOnce(&mut Inode, &mut EventScope<'_>),
    ) {
        let inode = self.inodes.entry(gfid).or_default();
        event(inode, &mut EventScope { config: &self.config, now, gfid, actions });
        self.lapsed.confirm(gfid, |lock| !inode.posix.holds(lock));
        for lock in inode.posix.granted.iter_mut().filter(|lock| lock.is_new) {
            lock.is_new = false;
            self.lapsed.granted(gfid, lock, now);
        }
        if cfg!(debug_assertions) {
            inode.assert_invariants();
        }
        if inode.tidy() {
            self.inodes.remove(&gfid);
        }
    }

    /// As [`Self::with_inode`], for events that mean nothing to an inode without locks.
    fn with_known_inode(
        &mut self,
        gfid: Gfid,
        now: Duration,
        event: impl FnOnce(&mut Inode, &mut EventScope<'_>),
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.inodes.contains_key(&gfid) {
            self.with_inode(gfid, now, &mut actions, event);
        }
        actions
    }
}

fn deny(ticket: Ticket, errno: Errno) -> Vec<Action> {
    vec![Action::Deny(ticket, errno)]
}

/// Moves the metadata range to its own domain (GlusterFS `_pl_convert_volume_for_special_range`).
fn inodelk_domain(domain: Bytes, flock: &Flock) -> Bytes {
    if flock.start != METADATA_START || flock.len != 0 || domain.ends_with(METADATA_SUFFIX) {
        return domain;
    }
    let mut moved = BytesMut::with_capacity(domain.len() + METADATA_SUFFIX.len());
    moved.extend_from_slice(&domain);
    moved.extend_from_slice(METADATA_SUFFIX);
    moved.freeze()
}

fn posixlk(
    inode: &mut Inode,
    scope: &mut EventScope<'_>,
    kind: LockType,
    lock: PosixLock,
    on_conflict: OnConflict,
    ticket: Ticket,
) {
    let full = inode.is_full(scope.config);
    if matches!(kind, LockType::Unlock | LockType::Eol) {
        inode.posix.clear(&lock.caller.holder, &lock.range);
        scope.actions.push(Action::Grant(ticket));
    } else if inode.posix.conflict(&lock).is_none() {
        if full.granted {
            scope.actions.push(Action::Deny(ticket, Errno::ENOLCK));
            return;
        }
        inode.posix.set(lock);
        scope.actions.push(Action::Grant(ticket));
    } else if on_conflict == OnConflict::Fail {
        scope.actions.push(Action::Deny(ticket, Errno::EAGAIN));
        return;
    } else if full.waiting {
        scope.actions.push(Action::Deny(ticket, Errno::ENOLCK));
        return;
    } else {
        if on_conflict == OnConflict::Wait {
            inode.posix.clear(&lock.caller.holder, &lock.range);
        }
        inode.posix.waiting.push_back(PosixWaiter { lock, ticket });
    }
    inode.regrant_posix(scope);
}

fn is_named_inodelk(claim: &InodeClaim, filter: &ClearFilter) -> bool {
    match filter {
        ClearFilter::Any => true,
        ClearFilter::Range { start, len } => claim.flock.start == *start && claim.flock.len == *len,
        ClearFilter::Name(_) => false,
    }
}

fn is_named_entrylk(claim: &EntryClaim, filter: &ClearFilter) -> bool {
    match filter {
        ClearFilter::Any => true,
        ClearFilter::Range { .. } => false,
        ClearFilter::Name(name) => claim.name.as_deref() == Some(&name[..]),
    }
}

fn clear_domains<C: Claim>(
    domains: &mut [(Bytes, Queue<C>)],
    command: &ClearCommand,
    scope: &mut EventScope<'_>,
    is_named: fn(&C, &ClearFilter) -> bool,
) -> Cleared {
    let mut cleared = Cleared::default();
    for (_, queue) in domains {
        if command.kind.blocked() {
            let taken = take_waiters(&mut queue.waiting, |waiter| is_named(&waiter.claim, &command.filter));
            cleared.blocked += taken.len() as u64;
            scope.actions.extend(taken.into_iter().map(|ticket| Action::Deny(ticket, Errno::EAGAIN)));
        }
        if command.kind.granted() {
            let before = queue.granted.len();
            queue.granted.retain(|lock| !is_named(&lock.claim, &command.filter));
            cleared.granted += (before - queue.granted.len()) as u64;
        }
    }
    cleared
}

fn clear_posix(inode: &mut Inode, command: &ClearCommand, scope: &mut EventScope<'_>) -> Cleared {
    let is_named = |lock: &PosixLock| {
        let in_range = match &command.filter {
            ClearFilter::Any => true,
            ClearFilter::Range { start, len } => lock.range.start == *start && lock.range.flock_len() == *len,
            ClearFilter::Name(_) => false,
        };
        in_range && command.only.is_none_or(|(client, pid)| is_interrupted(lock, client, pid))
    };
    let mut cleared = Cleared::default();
    if command.kind.blocked() {
        let taken = take_waiters(&mut inode.posix.waiting, |waiter| is_named(&waiter.lock));
        cleared.blocked = taken.len() as u64;
        scope.actions.extend(taken.into_iter().map(|ticket| Action::Deny(ticket, Errno::EINTR)));
    }
    if command.kind.granted() {
        let before = inode.posix.granted.len();
        inode.posix.granted.retain(|lock| !is_named(lock));
        cleared.granted = (before - inode.posix.granted.len()) as u64;
    }
    cleared
}
