//! What a client knew of a brick when it answered a change itself. The brick checks this after it has evicted the
//! client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::{Errno, Value};

/// A point in the order of events in this process. Clocks cannot tell which of two events came first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Moment(u64);

impl Moment {
    /// Later than every moment before.
    pub fn now() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        Self(LAST.fetch_add(1, Ordering::SeqCst))
    }
}

/// The time during which a layer's locks and claims hold. The layer ends it when a brick has lost touch with the client.
/// Clones are the same term.
#[derive(Clone, Default, Debug)]
pub struct LockTerm(Arc<AtomicBool>);

impl LockTerm {
    pub fn end(self) {
        self.0.store(true, Ordering::SeqCst);
    }

    pub fn has_ended(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

impl PartialEq for LockTerm {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for LockTerm {}

/// What a client knew of a brick when it sent a request.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Belief {
    /// The number of the last [eviction](crate::Recalled::EVICTED) that the client has heard of. 0: none.
    pub eviction: u64,
    /// Set if the change was answered before the brick lost contact with the client: the number of changes that the
    /// brick had done by then. Later changes of other clients are newer than this one.
    pub since: Option<u64>,
}

impl Belief {
    /// The error for a request that was sent before its client had heard of an eviction. Nothing was done.
    pub const EVICTED: Errno = Errno::ESHUTDOWN;
    /// The error for a change that was answered early, if another client has changed the same thing since.
    pub const OVERTAKEN: Errno = Errno::ECANCELED;

    /// The value that travels with a request. `None` for the default, which is not sent.
    pub fn encode(self) -> Option<Value> {
        if self == Self::default() {
            return None;
        }
        let numbers = [self.eviction, u64::from(self.since.is_some()), self.since.unwrap_or(0)];
        Some(Value::Ptr(numbers.into_iter().flat_map(u64::to_be_bytes).collect::<Vec<_>>().into()))
    }

    /// `None`: not what [`Self::encode`] makes.
    pub fn decode(value: &Value) -> Option<Self> {
        let ([eviction, has_since, since], []) = value.as_bytes()?.as_chunks::<8>() else { return None };
        let [eviction, has_since, since] = [eviction, has_since, since].map(|number| u64::from_be_bytes(*number));
        Some(Self { eviction, since: (has_since != 0).then_some(since) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_belief_arrives_as_it_was_sent() {
        assert_eq!(Belief::default().encode(), None);
        for belief in [Belief { eviction: 0, since: Some(0) }, Belief { eviction: 7, since: None }] {
            assert_eq!(belief.encode().and_then(|value| Belief::decode(&value)), Some(belief));
        }
        assert_eq!(Belief::decode(&Value::Ptr(vec![0; 23].into())), None);
    }

    #[test]
    fn moments_have_an_order() {
        assert!(Moment::now() < Moment::now());
    }
}
