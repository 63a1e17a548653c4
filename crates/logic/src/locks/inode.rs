//! All locks of one inode, and the removal barrier.
//!
//! The barrier (GlusterFS `pl_inode_remove_*`, since 8): an unlink, rmdir or rename onto the inode waits while another
//! client holds an inodelk, and while it waits or runs no new inodelk is granted, except to clients that hold one
//! already. Locks of internal callers (pid below zero) neither hold a removal up nor are held up by one.
//!
//! The locks of layers above the replica sets are exempt too, unlike in GlusterFS. Their holders change names on those
//! sets, and a removal has already locked the names when it reaches the barrier, so the two would deadlock.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use mortar_types::fop::{EntrylkType, Flock};
use mortar_types::{ClientId, Errno, Gfid};

use super::posix::PosixLocks;
use super::queue::{Attempt, Claim, Granted, Queue, Waiting};
use super::waiters::{Waiter, take_waiters};
use super::{Action, Caller, Config, Contention, Delay, Holder, Mode, OnConflict, Range, Ticket};

/// Invariants are asserted on inodes with at most this many locks and waiters, because the check compares all pairs.
const ASSERTED_MAX: usize = 32;

/// An inodelk: the range, and the flock as it came for notices.
#[derive(Clone, Debug)]
pub(super) struct InodeClaim {
    pub(super) range: Range,
    pub(super) mode: Mode,
    pub(super) flock: Flock,
}

impl Claim for InodeClaim {
    fn conflicts(&self, other: &Self) -> bool {
        self.mode.conflicts(other.mode) && self.range.overlaps(&other.range)
    }

    fn is_unlocked_by(&self, asked: &Self) -> bool {
        self.range == asked.range
    }
}

/// An entrylk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct EntryClaim {
    pub(super) name: Option<Bytes>,
    pub(super) kind: EntrylkType,
}

impl Claim for EntryClaim {
    fn conflicts(&self, other: &Self) -> bool {
        match (&self.name, &other.name) {
            (Some(one), Some(two)) => one == two,
            _ => true,
        }
    }

    fn is_unlocked_by(&self, asked: &Self) -> bool {
        self == asked
    }
}

/// A removal that waits for inodelks.
struct WaitingRemoval {
    client: ClientId,
    ticket: Ticket,
}

impl Waiter for WaitingRemoval {
    fn ticket(&self) -> Ticket {
        self.ticket
    }
}

#[derive(Default)]
pub(super) struct Inode {
    pub(super) inodelks: Vec<(Bytes, Queue<InodeClaim>)>,
    pub(super) entrylks: Vec<(Bytes, Queue<EntryClaim>)>,
    pub(super) posix: PosixLocks,
    removals_waiting: VecDeque<WaitingRemoval>,
    removals_running: usize,
}

/// What every event needs: limits, the clock, the inode's gfid, and the list that collects actions.
pub(super) struct EventScope<'a> {
    pub(super) config: &'a Config,
    pub(super) now: Duration,
    pub(super) gfid: Gfid,
    pub(super) actions: &'a mut Vec<Action>,
}

impl Inode {
    pub(super) fn inodelk(
        &mut self,
        scope: &mut EventScope<'_>,
        domain: Bytes,
        request: Waiting<InodeClaim>,
        on_conflict: OnConflict,
    ) {
        let ticket = request.ticket;
        let barred = !is_above_sets(&domain) && self.bars(&request.caller);
        let full = self.is_full(scope.config);
        let queue = domain_mut(&mut self.inodelks, domain.clone());
        let refused = if barred {
            Some(request)
        } else {
            let EventScope { config, now, gfid, actions } = scope;
            let mut notice = |lock: &Granted<InodeClaim>| actions.push(inodelk_notice(*gfid, &domain, lock));
            match queue.attempt(request, config, *now, &mut notice) {
                Attempt::Granted => None,
                Attempt::Conflict(request) => Some(request),
            }
        };
        scope.actions.extend(settle(queue, refused, ticket, on_conflict, full));
        self.hurry_holders(scope);
    }

    pub(super) fn inodelk_unlock(
        &mut self,
        scope: &mut EventScope<'_>,
        domain: &Bytes,
        holder: &Holder,
        asked: &InodeClaim,
        ticket: Ticket,
    ) {
        let released = find_domain(&mut self.inodelks, domain).is_some_and(|queue| queue.release(holder, asked));
        if !released {
            scope.actions.push(Action::Deny(ticket, Errno::EINVAL));
            return;
        }
        scope.actions.push(Action::Grant(ticket));
        self.wake_removals(scope);
        self.regrant_inodelks(scope);
    }

    pub(super) fn entrylk(
        &mut self,
        scope: &mut EventScope<'_>,
        domain: Bytes,
        request: Waiting<EntryClaim>,
        on_conflict: OnConflict,
    ) {
        let ticket = request.ticket;
        let full = self.is_full(scope.config);
        let queue = domain_mut(&mut self.entrylks, domain.clone());
        let EventScope { config, now, gfid, actions } = scope;
        let mut notice = |lock: &Granted<EntryClaim>| actions.push(entrylk_notice(*gfid, &domain, lock));
        let refused = match queue.attempt(request, config, *now, &mut notice) {
            Attempt::Granted => None,
            Attempt::Conflict(request) => Some(request),
        };
        scope.actions.extend(settle(queue, refused, ticket, on_conflict, full));
    }

    pub(super) fn entrylk_unlock(
        &mut self,
        scope: &mut EventScope<'_>,
        domain: &Bytes,
        holder: &Holder,
        asked: &EntryClaim,
        ticket: Ticket,
    ) {
        let released = find_domain(&mut self.entrylks, domain).is_some_and(|queue| queue.release(holder, asked));
        if !released {
            scope.actions.push(Action::Deny(ticket, Errno::EINVAL));
            return;
        }
        scope.actions.push(Action::Grant(ticket));
        self.regrant_entrylks(scope);
    }

    /// Lets the removal run, unless another client holds inodelks. Then it waits, and the holders get a notice.
    pub(super) fn removal_begin(&mut self, scope: &mut EventScope<'_>, client: ClientId, ticket: Ticket) {
        if !self.holds_up_removal_by(client) {
            self.removals_running += 1;
            scope.actions.push(Action::Grant(ticket));
            return;
        }
        if self.removals_waiting.len() >= scope.config.waiting_per_inode_max {
            scope.actions.push(Action::Deny(ticket, Errno::ENOLCK));
        } else {
            self.removals_waiting.push_back(WaitingRemoval { client, ticket });
            self.hurry_holders(scope);
        }
    }

    /// Notifies the holders that a removal waits for. This includes locks granted during the wait, which their clients
    /// would otherwise keep.
    fn hurry_holders(&mut self, scope: &mut EventScope<'_>) {
        let EventScope { config, now, gfid, actions } = scope;
        let removals = &self.removals_waiting;
        if removals.is_empty() {
            return;
        }
        for (domain, queue) in self.inodelks.iter_mut().filter(|(domain, _)| !is_above_sets(domain)) {
            for lock in &mut queue.granted {
                if removals.iter().any(|removal| holds_up(&lock.caller, removal.client))
                    && lock.take_notice(config, *now)
                {
                    actions.push(inodelk_notice(*gfid, domain, lock));
                }
            }
        }
    }

    pub(super) fn removal_end(&mut self, scope: &mut EventScope<'_>) {
        self.removals_running = self.removals_running.saturating_sub(1);
        self.regrant_inodelks(scope);
    }

    /// Drops everything of the client; what waited is denied with `errno`.
    pub(super) fn forget_client(&mut self, scope: &mut EventScope<'_>, client: ClientId, errno: Errno) {
        let mut waiters = self.take_client_locks(client);
        waiters.extend(self.posix.forget_client(client));
        waiters.extend(take_waiters(&mut self.removals_waiting, |removal| removal.client == client));
        scope.actions.extend(waiters.into_iter().map(|ticket| Action::Deny(ticket, errno)));
        self.settle_all(scope);
    }

    /// Drops the client's inodelks and entrylks, and denies the waiting ones with `errno`. POSIX locks stay.
    pub(super) fn revoke(&mut self, scope: &mut EventScope<'_>, client: ClientId, errno: Errno) {
        let waiters = self.take_client_locks(client);
        scope.actions.extend(waiters.into_iter().map(|ticket| Action::Deny(ticket, errno)));
        self.settle_all(scope);
    }

    /// Drops the client's inodelks and entrylks. Returns the tickets of the waiting ones.
    fn take_client_locks(&mut self, client: ClientId) -> Vec<Ticket> {
        let of_inode = self.inodelks.iter_mut().flat_map(|(_, queue)| queue.forget_client(client));
        let of_names = self.entrylks.iter_mut().flat_map(|(_, queue)| queue.forget_client(client));
        of_inode.chain(of_names).collect()
    }

    /// Takes one waiter out without an answer.
    pub(super) fn cancel(&mut self, scope: &mut EventScope<'_>, ticket: Ticket) {
        for (_, queue) in &mut self.inodelks {
            take_waiters(&mut queue.waiting, |waiter| waiter.ticket == ticket);
        }
        for (_, queue) in &mut self.entrylks {
            take_waiters(&mut queue.waiting, |waiter| waiter.ticket == ticket);
        }
        take_waiters(&mut self.posix.waiting, |waiter| waiter.ticket == ticket);
        take_waiters(&mut self.removals_waiting, |removal| removal.ticket == ticket);
        self.settle_all(scope);
    }

    pub(super) fn stop_yielding(&mut self, scope: &mut EventScope<'_>, ticket: Ticket) {
        let mut waiters = self.entrylks.iter_mut().flat_map(|(_, queue)| &mut queue.waiting);
        if let Some(waiter) = waiters.find(|waiter| waiter.ticket == ticket) {
            waiter.yields = false;
            self.regrant_entrylks(scope);
        }
    }

    /// Wakes and grants whatever can go on.
    pub(super) fn settle_all(&mut self, scope: &mut EventScope<'_>) {
        self.wake_removals(scope);
        self.regrant_inodelks(scope);
        self.regrant_entrylks(scope);
        self.regrant_posix(scope);
    }

    pub(super) fn regrant_posix(&mut self, scope: &mut EventScope<'_>) {
        scope.actions.extend(self.posix.regrant().into_iter().map(Action::Grant));
    }

    pub(super) fn is_full(&self, config: &Config) -> Fullness {
        let (mut granted, mut waiting) = (self.posix.granted.len(), self.posix.waiting.len());
        for (_, queue) in &self.inodelks {
            granted += queue.granted.len();
            waiting += queue.waiting.len();
        }
        for (_, queue) in &self.entrylks {
            granted += queue.granted.len();
            waiting += queue.waiting.len();
        }
        Fullness { granted: granted >= config.granted_per_inode_max, waiting: waiting >= config.waiting_per_inode_max }
    }

    /// Why an inodelk, an entrylk or a removal waits.
    pub(super) fn delay_of(&self, ticket: Ticket) -> Option<Delay> {
        let inodelk = self.inodelks.iter().find_map(|(domain, queue)| Some((domain, queue.in_way_of(ticket)?)));
        let entrylk = || self.entrylks.iter().find_map(|(domain, queue)| Some((domain, queue.in_way_of(ticket)?)));
        if let Some((domain, (waiter, in_way))) = inodelk.or_else(entrylk) {
            let mut clients: Vec<ClientId> = in_way.iter().map(|caller| caller.holder.client).collect();
            clients.dedup();
            return Some(Delay { domain: domain.clone(), waiter: waiter.holder.client, in_way: clients });
        }
        let waiter = self.removals_waiting.iter().find(|removal| removal.ticket == ticket)?.client;
        let mut in_way: Vec<ClientId> = inodelk_callers(&self.inodelks)
            .filter(|caller| holds_up(caller, waiter))
            .map(|caller| caller.holder.client)
            .collect();
        in_way.dedup();
        Some(Delay { domain: Bytes::from_static(b"removal"), waiter, in_way })
    }

    /// The client of each inode lock and entry lock that is held or awaited.
    pub(super) fn lockers(&self) -> impl Iterator<Item = ClientId> {
        let of_inode = self.inodelks.iter().flat_map(|(_, queue)| queue.clients());
        of_inode.chain(self.entrylks.iter().flat_map(|(_, queue)| queue.clients()))
    }

    pub(super) fn mentions(&self, client: ClientId) -> bool {
        self.lockers().any(|locker| locker == client)
            || self.posix.mentions(client)
            || self.removals_waiting.iter().any(|removal| removal.client == client)
    }

    /// Asserts what holds after every event: no granted locks conflict, and no request waits that could be granted.
    pub(super) fn assert_invariants(&self) {
        let inodelks: usize = self.inodelks.iter().map(|(_, queue)| queue.len()).sum();
        let entrylks: usize = self.entrylks.iter().map(|(_, queue)| queue.len()).sum();
        if inodelks + entrylks + self.posix.len() + self.removals_waiting.len() > ASSERTED_MAX {
            return;
        }
        let has_removals = self.removals_running > 0 || !self.removals_waiting.is_empty();
        for (domain, queue) in &self.inodelks {
            queue.assert_invariants(has_removals && !is_above_sets(domain));
        }
        for (_, queue) in &self.entrylks {
            queue.assert_invariants(false);
        }
        self.posix.assert_invariants();
        debug_assert!(
            self.removals_waiting.iter().all(|removal| self.holds_up_removal_by(removal.client)),
            "a removal waits only while another client holds an inodelk"
        );
    }

    /// Drops empty domains. Returns true if the inode has no locks, waiters or removals left.
    pub(super) fn tidy(&mut self) -> bool {
        self.inodelks.retain(|(_, queue)| !queue.is_empty());
        self.entrylks.retain(|(_, queue)| !queue.is_empty());
        self.inodelks.is_empty()
            && self.entrylks.is_empty()
            && self.posix.is_empty()
            && self.removals_waiting.is_empty()
            && self.removals_running == 0
    }

    fn wake_removals(&mut self, scope: &mut EventScope<'_>) {
        let inodelks = &self.inodelks;
        let woken = take_waiters(&mut self.removals_waiting, |removal| {
            !inodelk_callers(inodelks).any(|caller| holds_up(caller, removal.client))
        });
        self.removals_running += woken.len();
        scope.actions.extend(woken.into_iter().map(Action::Grant));
    }

    fn regrant_inodelks(&mut self, scope: &mut EventScope<'_>) {
        if self.inodelks.iter().all(|(_, queue)| queue.waiting.is_empty()) {
            return;
        }
        let running = self.removals_running > 0;
        let closed = running || !self.removals_waiting.is_empty();
        let inside: Vec<ClientId> = match closed {
            true => inodelk_callers(&self.inodelks).map(|caller| caller.holder.client).collect(),
            false => Vec::new(),
        };
        let EventScope { config, now, gfid, actions } = scope;
        for (domain, queue) in &mut self.inodelks {
            let is_open = !closed || is_above_sets(domain);
            let may_try = |caller: &Caller| {
                is_open || caller.pid.is_internal() || (!running && inside.contains(&caller.holder.client))
            };
            let mut notices = Vec::new();
            let mut notice = |lock: &Granted<InodeClaim>| notices.push(inodelk_notice(*gfid, domain, lock));
            let granted = queue.regrant(config, *now, &may_try, &mut notice);
            actions.extend(granted.into_iter().map(Action::Grant));
            actions.extend(notices);
        }
        self.hurry_holders(scope);
    }

    fn regrant_entrylks(&mut self, scope: &mut EventScope<'_>) {
        let EventScope { config, now, gfid, actions } = scope;
        for (domain, queue) in &mut self.entrylks {
            let mut notices = Vec::new();
            let mut notice = |lock: &Granted<EntryClaim>| notices.push(entrylk_notice(*gfid, domain, lock));
            let granted = queue.regrant(config, *now, &|_| true, &mut notice);
            actions.extend(granted.into_iter().map(Action::Grant));
            actions.extend(notices);
        }
    }

    /// Whether the removal barrier keeps the caller from a new inodelk now.
    fn bars(&self, caller: &Caller) -> bool {
        if caller.pid.is_internal() {
            return false;
        }
        let inside = || inodelk_callers(&self.inodelks).any(|other| other.holder.client == caller.holder.client);
        self.removals_running > 0 || (!self.removals_waiting.is_empty() && !inside())
    }

    fn holds_up_removal_by(&self, client: ClientId) -> bool {
        inodelk_callers(&self.inodelks).any(|caller| holds_up(caller, client))
    }
}

/// Which of an inode's bounds are reached.
#[derive(Clone, Copy)]
pub(super) struct Fullness {
    pub(super) granted: bool,
    pub(super) waiting: bool,
}

/// Turns an attempt into its action; `None` if the request was queued. A grant beyond the inode's limit is undone.
fn settle<C: Claim>(
    queue: &mut Queue<C>,
    refused: Option<Waiting<C>>,
    ticket: Ticket,
    on_conflict: OnConflict,
    full: Fullness,
) -> Option<Action> {
    match (refused, on_conflict) {
        (None, _) if full.granted => {
            queue.granted.pop();
            Some(Action::Deny(ticket, Errno::ENOLCK))
        }
        (None, _) => Some(Action::Grant(ticket)),
        (Some(_), OnConflict::Fail) => Some(Action::Deny(ticket, Errno::EAGAIN)),
        (Some(_), OnConflict::Wait | OnConflict::WaitKeeping) if full.waiting => {
            Some(Action::Deny(ticket, Errno::ENOLCK))
        }
        (Some(request), OnConflict::Wait | OnConflict::WaitKeeping) => {
            queue.waiting.push_back(request);
            None
        }
    }
}

/// The holders of the inodelks that count for the removal barrier.
fn inodelk_callers(inodelks: &[(Bytes, Queue<InodeClaim>)]) -> impl Iterator<Item = &Caller> {
    let counted = inodelks.iter().filter(|(domain, _)| !is_above_sets(domain));
    counted.flat_map(|(_, queue)| queue.granted.iter().map(|lock| &lock.caller))
}

/// Distribute's domains are `dht.layout.heal` and `dht.file.migrate` (`dht-common.h`). GlusterFS's shard layer locks a file
/// in `VOLUME-shard` while it removes or replaces it.
fn is_above_sets(domain: &[u8]) -> bool {
    domain.starts_with(b"dht.") || domain.ends_with(b"-shard")
}

fn holds_up(holder: &Caller, remover: ClientId) -> bool {
    holder.holder.client != remover && !holder.pid.is_internal()
}

fn domain_mut<C>(domains: &mut Vec<(Bytes, Queue<C>)>, domain: Bytes) -> &mut Queue<C>
where
    Queue<C>: Default,
{
    let at = domains.iter().position(|(known, _)| *known == domain).unwrap_or_else(|| {
        domains.push((domain, Queue::default()));
        domains.len() - 1
    });
    &mut domains[at].1
}

fn find_domain<'a, C>(domains: &'a mut [(Bytes, Queue<C>)], domain: &Bytes) -> Option<&'a mut Queue<C>> {
    domains.iter_mut().find(|(known, _)| known == domain).map(|(_, queue)| queue)
}

fn inodelk_notice(gfid: Gfid, domain: &Bytes, lock: &Granted<InodeClaim>) -> Action {
    Action::Notify {
        client: lock.caller.holder.client,
        contention: Contention::Inodelk { gfid, flock: lock.claim.flock.clone(), domain: domain.clone() },
    }
}

fn entrylk_notice(gfid: Gfid, domain: &Bytes, lock: &Granted<EntryClaim>) -> Action {
    let EntryClaim { name, kind } = lock.claim.clone();
    Action::Notify {
        client: lock.caller.holder.client,
        contention: Contention::Entrylk { gfid, kind, name, domain: domain.clone(), pid: lock.caller.pid },
    }
}
