//! Taking requests out of a queue before their turn. Locks of all kinds and removals wait in such queues.

use std::collections::VecDeque;

use super::Ticket;

/// A request that waits for its answer.
pub(super) trait Waiter {
    fn ticket(&self) -> Ticket;
}

/// Takes the chosen waiters out of the queue and returns their tickets, oldest first. The others keep their order.
pub(super) fn take_waiters<W: Waiter>(queue: &mut VecDeque<W>, chosen: impl Fn(&W) -> bool) -> Vec<Ticket> {
    let mut taken = Vec::new();
    queue.retain(|waiter| {
        let take = chosen(waiter);
        if take {
            taken.push(waiter.ticket());
        }
        !take
    });
    taken
}
