//! One lock domain of one inode: holders, waiters and the order of grants. Inode and entry locks share it.
//!
//! Grant order (GlusterFS `__lock_inodelk`, `__lock_entrylk`): a request waits if it conflicts with a holder. It also
//! waits if it conflicts with an earlier waiter, unless the caller holds or awaits another lock here (nested locks must
//! not deadlock), or has [stopped yielding](super::LockTable::stop_yielding).

use std::collections::VecDeque;
use std::time::Duration;

use mortar_types::ClientId;

use super::waiters::{Waiter, take_waiters};
use super::{Caller, Config, Holder, Ticket};

/// What a lock covers.
pub(super) trait Claim {
    /// Whether the two cannot be held by different holders at once.
    fn conflicts(&self, other: &Self) -> bool;
    /// Whether an unlock of `asked` gives this lock back.
    fn is_unlocked_by(&self, asked: &Self) -> bool;
}

pub(super) struct Granted<C> {
    pub(super) caller: Caller,
    pub(super) claim: C,
    /// When its holder was last told that others wait.
    notified: Option<Duration>,
}

impl<C> Granted<C> {
    /// Whether a contention notice is due; if so it counts as sent.
    pub(super) fn take_notice(&mut self, config: &Config, now: Duration) -> bool {
        let due = config.notify_contention
            && self.notified.is_none_or(|last| now.saturating_sub(last) >= config.notify_delay);
        if due {
            self.notified = Some(now);
        }
        due
    }
}

pub(super) struct Waiting<C> {
    pub(super) caller: Caller,
    pub(super) claim: C,
    pub(super) ticket: Ticket,
    /// Whether it lets earlier waiters go first.
    pub(super) yields: bool,
}

impl<C> Waiter for Waiting<C> {
    fn ticket(&self) -> Ticket {
        self.ticket
    }
}

/// What became of an attempt.
pub(super) enum Attempt<C> {
    Granted,
    /// Not granted. Holds the request, so that the caller can queue it.
    Conflict(Waiting<C>),
}

pub(super) struct Queue<C> {
    pub(super) granted: Vec<Granted<C>>,
    pub(super) waiting: VecDeque<Waiting<C>>,
}

impl<C> Default for Queue<C> {
    fn default() -> Self {
        Self { granted: Vec::new(), waiting: VecDeque::new() }
    }
}

impl<C: Claim> Queue<C> {
    /// Grants the request unless a rule forbids it. Holders that must be told are passed to `notice`.
    pub(super) fn attempt(
        &mut self,
        request: Waiting<C>,
        config: &Config,
        now: Duration,
        notice: &mut dyn FnMut(&Granted<C>),
    ) -> Attempt<C> {
        let holder = &request.caller.holder;
        let mut conflict = false;
        for lock in &mut self.granted {
            if lock.caller.holder != *holder && lock.claim.conflicts(&request.claim) {
                conflict = true;
                if lock.take_notice(config, now) {
                    notice(lock);
                }
            }
        }
        let overtakes = self.waiting.iter().any(|waiter| waiter.claim.conflicts(&request.claim));
        if conflict || (overtakes && request.yields && !self.is_known(holder)) {
            return Attempt::Conflict(request);
        }
        self.granted.push(Granted { caller: request.caller, claim: request.claim, notified: None });
        Attempt::Granted
    }

    /// Removes the lock that the unlock names; of several equal ones the newest. `false` when the caller holds none.
    pub(super) fn release(&mut self, holder: &Holder, asked: &C) -> bool {
        let found =
            self.granted.iter().rposition(|lock| lock.caller.holder == *holder && lock.claim.is_unlocked_by(asked));
        if let Some(at) = found {
            self.granted.remove(at);
        }
        found.is_some()
    }

    /// Tries every waiter once, oldest first; `may_try` bars some. Returns the tickets that were granted.
    pub(super) fn regrant(
        &mut self,
        config: &Config,
        now: Duration,
        may_try: &dyn Fn(&Caller) -> bool,
        notice: &mut dyn FnMut(&Granted<C>),
    ) -> Vec<Ticket> {
        let mut granted = Vec::new();
        for waiter in std::mem::take(&mut self.waiting) {
            let ticket = waiter.ticket;
            if !may_try(&waiter.caller) {
                self.waiting.push_back(waiter);
                continue;
            }
            match self.attempt(waiter, config, now, notice) {
                Attempt::Granted => granted.push(ticket),
                Attempt::Conflict(waiter) => self.waiting.push_back(waiter),
            }
        }
        granted
    }

    /// The waiter of `ticket` and the holders and earlier waiters that block it.
    pub(super) fn in_way_of(&self, ticket: Ticket) -> Option<(&Caller, Vec<&Caller>)> {
        let at = self.waiting.iter().position(|waiter| waiter.ticket == ticket)?;
        let waiter = &self.waiting[at];
        let is_in_way =
            |caller: &Caller, claim: &C| caller.holder != waiter.caller.holder && claim.conflicts(&waiter.claim);
        let holders = self.granted.iter().map(|lock| (&lock.caller, &lock.claim));
        let earlier = self.waiting.iter().take(at).map(|waiter| (&waiter.caller, &waiter.claim));
        let in_way = holders.chain(earlier).filter(|(caller, claim)| is_in_way(caller, claim));
        Some((&waiter.caller, in_way.map(|(caller, _)| caller).collect()))
    }

    /// Drops the client's locks and waiters. Returns the tickets of the waiters.
    pub(super) fn forget_client(&mut self, client: ClientId) -> Vec<Ticket> {
        self.granted.retain(|lock| lock.caller.holder.client != client);
        take_waiters(&mut self.waiting, |waiter| waiter.caller.holder.client == client)
    }

    /// The client of each holder and waiter.
    pub(super) fn clients(&self) -> impl Iterator<Item = ClientId> {
        let callers =
            self.granted.iter().map(|lock| &lock.caller).chain(self.waiting.iter().map(|waiter| &waiter.caller));
        callers.map(|caller| caller.holder.client)
    }

    pub(super) fn len(&self) -> usize {
        self.granted.len() + self.waiting.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Asserts what holds after every event. `is_barred`: a removal may keep waiters from being granted. Compares all pairs.
    pub(super) fn assert_invariants(&self, is_barred: bool) {
        let meets_holder = |caller: &Caller, claim: &C| {
            self.granted.iter().any(|lock| lock.caller.holder != caller.holder && lock.claim.conflicts(claim))
        };
        for lock in &self.granted {
            debug_assert!(!meets_holder(&lock.caller, &lock.claim), "no two granted locks conflict");
        }
        for (at, waiter) in self.waiting.iter().enumerate() {
            let is_behind = self.waiting.iter().take(at).any(|earlier| earlier.claim.conflicts(&waiter.claim));
            debug_assert!(
                is_barred || is_behind || meets_holder(&waiter.caller, &waiter.claim),
                "a lock waits only for a holder, an earlier waiter or a removal"
            );
        }
    }

    fn is_known(&self, holder: &Holder) -> bool {
        self.granted.iter().any(|lock| lock.caller.holder == *holder)
            || self.waiting.iter().any(|waiter| waiter.caller.holder == *holder)
    }
}
