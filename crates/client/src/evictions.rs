//! Records when a brick lost touch with this client. Requests carry this as a [`Belief`], so that the brick can judge
//! changes that the client had answered before the loss.

use std::sync::atomic::{AtomicU64, Ordering};

use mortar_types::{Belief, Context, LockTerm, Moment};
use parking_lot::Mutex;

/// The most losses that are remembered. Beyond that, the oldest are merged: a change that was answered between them
/// counts as answered before all of them.
const LOSSES_MAX: usize = 32;

/// The times when one brick lost touch with this client, oldest first.
#[derive(Default, Debug)]
pub struct Losses(Mutex<Vec<Loss>>);

#[derive(Clone, Copy, Debug)]
struct Loss {
    /// When this client learned of the loss and had dropped its caches.
    heard: Moment,
    /// How many changes the brick had done when it was last in touch with this client.
    since: u64,
}

impl Losses {
    /// Records a loss. Call it only after the layers above have dropped everything that they cached from this brick.
    pub fn add(&self, since: u64) {
        let mut losses = self.0.lock();
        // A restarted brick counts from zero again, and does not know its earlier changes.
        losses.iter_mut().for_each(|loss| loss.since = loss.since.min(since));
        losses.push(Loss { heard: Moment::now(), since });
        if losses.len() > LOSSES_MAX {
            let first = losses.remove(0);
            losses[0].since = first.since;
        }
        debug_assert!(losses.is_sorted_by_key(|loss| (loss.heard, loss.since)), "later losses have seen more changes");
    }

    /// Whether a lock that a change needs is revoked ([`Context::granted_at`], [`Context::lock_term`]). Ask this after
    /// [`Eviction::belief`]: if an eviction is heard later, the request does not carry it, and the brick refuses.
    pub fn has_revoked(&self, ctx: &Context) -> bool {
        ctx.lock_term.as_ref().is_some_and(LockTerm::has_ended)
            || ctx.granted_at.is_some_and(|granted| self.since(granted).is_some())
    }

    /// As [`Self::has_revoked`], for [`Context::internal_locks_at`] on a brick that is in no set.
    pub(crate) fn has_ended_internal_locks(&self, ctx: &Context) -> bool {
        ctx.internal_locks_at.is_some_and(|locked| self.since(locked).is_some())
    }

    /// The brick's change count at the first loss after `answered`. From that count on, other clients may have made
    /// conflicting changes unseen. `None` if there was no loss, so the brick would have sent a recall first.
    fn since(&self, answered: Moment) -> Option<u64> {
        let losses = self.0.lock();
        losses.get(losses.partition_point(|loss| loss.heard <= answered)).map(|loss| loss.since)
    }
}

/// The number of the last eviction that was received on one connection; 0 if none.
#[derive(Default, Debug)]
pub struct Eviction(AtomicU64);

impl Eviction {
    /// Records an eviction. Call it after [`Losses::add`].
    pub fn hear(&self, number: u64) {
        self.0.store(number, Ordering::SeqCst);
    }

    /// The [`Belief`] for a request that is sent now.
    pub fn belief(&self, losses: &Losses, ctx: &Context) -> Belief {
        // Load the eviction first: a request that carries the eviction must also see its loss.
        let eviction = self.0.load(Ordering::SeqCst);
        Belief { eviction, since: ctx.answered.and_then(|answered| losses.since(answered)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_counts_as_made_before_the_first_loss_that_followed() {
        let losses = Losses::default();
        let first = Moment::now();
        losses.add(5);
        let second = Moment::now();
        losses.add(9);
        assert_eq!([first, second, Moment::now()].map(|answered| losses.since(answered)), [Some(5), Some(9), None]);
        losses.add(0);
        assert_eq!(
            [first, second].map(|answered| losses.since(answered)),
            [Some(0), Some(0)],
            "the brick has forgotten"
        );
    }

    #[test]
    fn a_loss_revokes_the_locks_that_were_granted_before_it() {
        let losses = Losses::default();
        let granted_now = || Context { granted_at: Some(Moment::now()), ..Context::default() };
        let before = granted_now();
        losses.add(5);
        assert_eq!(
            [before, granted_now(), Context::default()].map(|ctx| losses.has_revoked(&ctx)),
            [true, false, false]
        );
    }

    #[test]
    fn many_losses_are_taken_together() {
        let losses = Losses::default();
        let before: Vec<(Moment, u64)> =
            (0..3 * LOSSES_MAX as u64).map(|since| (Moment::now(), (losses.add(since), since).1)).collect();
        assert_eq!(losses.0.lock().len(), LOSSES_MAX);
        for (answered, since) in before {
            assert!(losses.since(answered).is_some_and(|said| said <= since));
        }
    }
}
