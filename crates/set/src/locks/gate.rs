//! Order among this client's own operations on one inode.
//!
//! The bricks do not serialise two operations that share a kept lock, so each brick could apply them in a different
//! order. A gate lets operations on disjoint ranges or names run concurrently and queues overlapping ones, first come
//! first served.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The range or name that an operation needs exclusively.
pub trait Claim: Send + 'static {
    fn overlaps(&self, other: &Self) -> bool;
}

/// Bytes of a file; the end is exclusive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range {
    pub start: u64,
    pub end: u64,
}

impl Range {
    pub const ALL: Self = Self { start: 0, end: u64::MAX };

    pub const fn from(start: u64) -> Self {
        Self { start, end: u64::MAX }
    }

    pub const fn of(start: u64, len: u64) -> Self {
        Self { start, end: start.saturating_add(len) }
    }
}

impl Claim for Range {
    fn overlaps(&self, other: &Self) -> bool {
        self.start < other.end && other.start < self.end
    }
}

/// A name in a directory, or all of them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Name {
    All,
    One(Bytes),
}

impl Claim for Name {
    fn overlaps(&self, other: &Self) -> bool {
        *self == Self::All || *other == Self::All || self == other
    }
}

#[derive(Debug)]
pub struct Gate<C: Claim> {
    queue: Mutex<Queue<C>>,
}

#[derive(Debug)]
struct Queue<C: Claim> {
    next_id: u64,
    /// How many operations have begun to run.
    admitted: u64,
    /// The operations that run.
    inside: Vec<(u64, C)>,
    /// The operations that wait, oldest first. Bounded by the callers' requests in flight.
    waiting: VecDeque<(u64, C, oneshot::Sender<Pass<C>>)>,
}

impl<C: Claim> Queue<C> {
    fn admit(&mut self, id: u64, claim: C) {
        debug_assert!(
            self.inside.iter().all(|(_, other)| !other.overlaps(&claim)),
            "operations that run together do not overlap"
        );
        self.admitted += 1;
        self.inside.push((id, claim));
    }
}

/// The permission to run, until it is dropped.
#[derive(Debug)]
pub struct Pass<C: Claim> {
    gate: Arc<Gate<C>>,
    id: u64,
}

/// A place in the queue.
enum Turn<C: Claim> {
    Now(Pass<C>),
    Later(oneshot::Receiver<Pass<C>>),
}

impl<C: Claim> Turn<C> {
    async fn pass(self) -> Pass<C> {
        match self {
            Self::Now(pass) => pass,
            Self::Later(waiting) => waiting.await.expect("the gate wakes everybody that it queued"),
        }
    }
}

impl<C: Claim> Gate<C> {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            queue: Mutex::new(Queue { next_id: 0, admitted: 0, inside: Vec::new(), waiting: VecDeque::new() }),
        })
    }

    pub async fn enter(self: &Arc<Self>, claim: C) -> Pass<C> {
        let turn = self.queue_up(&mut self.queue.lock(), claim);
        turn.pass().await
    }

    /// Enters with several disjoint claims. Nobody queues between them: that one could wait for the first, while the
    /// second waits behind it.
    pub async fn enter_together(self: &Arc<Self>, claims: impl Iterator<Item = C>) -> Vec<Pass<C>> {
        let turns: Vec<Turn<C>> = {
            let mut queue = self.queue.lock();
            claims.map(|claim| self.queue_up(&mut queue, claim)).collect()
        };
        let mut passes = Vec::with_capacity(turns.len());
        for turn in turns {
            passes.push(turn.pass().await);
        }
        passes
    }

    fn queue_up(self: &Arc<Self>, queue: &mut Queue<C>, claim: C) -> Turn<C> {
        let id = queue.next_id;
        queue.next_id += 1;
        let blocked = queue.inside.iter().any(|(_, other)| other.overlaps(&claim))
            || queue.waiting.iter().any(|(_, other, _)| other.overlaps(&claim));
        if !blocked {
            queue.admit(id, claim);
            return Turn::Now(Pass { gate: Arc::clone(self), id });
        }
        let (wake, waiting) = oneshot::channel();
        queue.waiting.push_back((id, claim, wake));
        Turn::Later(waiting)
    }

    #[cfg(test)]
    pub fn is_idle(&self) -> bool {
        self.queue.lock().inside.is_empty()
    }

    fn leave(self: &Arc<Self>, id: u64) {
        // Passes of callers that gave up waiting. Dropping a pass calls `leave` again, so drop them after unlocking the
        // queue.
        let mut given_up = Vec::new();
        let mut queue = self.queue.lock();
        debug_assert!(
            queue.inside.iter().any(|(inside, _)| *inside == id),
            "an operation leaves the gate once, after it was admitted"
        );
        queue.inside.retain(|(inside, _)| *inside != id);
        let mut still_waiting: VecDeque<(u64, C, oneshot::Sender<Pass<C>>)> = VecDeque::new();
        while let Some((id, claim, wake)) = queue.waiting.pop_front() {
            let blocked = queue.inside.iter().any(|(_, other)| other.overlaps(&claim))
                || still_waiting.iter().any(|(_, other, _)| other.overlaps(&claim));
            if blocked {
                still_waiting.push_back((id, claim, wake));
            } else {
                queue.admit(id, claim);
                if let Err(pass) = wake.send(Pass { gate: Arc::clone(self), id }) {
                    given_up.push(pass);
                }
            }
        }
        queue.waiting = still_waiting;
        drop(queue);
        drop(given_up);
    }
}

impl<C: Claim> Pass<C> {
    /// Does `work`, and tells whether no other operation was inside the gate at any moment of it.
    pub async fn watch<T>(&self, work: impl Future<Output = T>) -> (T, bool) {
        let alone = || Some(self.gate.queue.lock()).filter(|queue| queue.inside.len() == 1).map(|queue| queue.admitted);
        let before = alone();
        let result = work.await;
        (result, before.is_some() && before == alone())
    }
}

impl<C: Claim> Drop for Pass<C> {
    fn drop(&mut self) {
        self.gate.leave(self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn disjoint_ranges_pass_and_overlapping_ones_queue_in_order() {
        let gate = Gate::new();
        let first = gate.enter(Range::of(0, 10)).await;
        let _other = gate.enter(Range::of(10, 10)).await;
        let mut second = Box::pin(gate.enter(Range::of(5, 10)));
        assert!(second.as_mut().now_or_never().is_none());
        let mut third = Box::pin(gate.enter(Range::of(0, 6)));
        assert!(third.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.as_mut().now_or_never().is_none(), "its end lies in the other range");
        assert!(third.as_mut().now_or_never().is_none(), "must not overtake the second");
    }

    #[tokio::test]
    async fn a_removal_of_the_directory_does_not_get_between_the_names_of_a_rename() {
        let gate = Gate::new();
        let earlier = gate.enter(Name::All).await;
        let mut rename = Box::pin(gate.enter_together(["a", "b"].into_iter().map(|name| Name::One(name.into()))));
        let mut rmdir = Box::pin(gate.enter(Name::All));
        assert!(rename.as_mut().now_or_never().is_none() && rmdir.as_mut().now_or_never().is_none());
        drop(earlier);
        assert_eq!(rename.now_or_never().map(|passes| passes.len()), Some(2));
        assert!(rmdir.now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_waiter_that_gives_up_blocks_nobody() {
        let gate = Gate::new();
        let first = gate.enter(Name::All).await;
        let mut second = Box::pin(gate.enter(Name::One(Bytes::from_static(b"a"))));
        assert!(second.as_mut().now_or_never().is_none());
        drop(second);
        drop(first);
        assert!(gate.enter(Name::All).now_or_never().is_some());
        assert!(gate.is_idle());
    }
}
