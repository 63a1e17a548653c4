//! Holds operations back while the layer does not know which children are up. Lets them through in the order in which
//! they came.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Notify;

pub struct Settled {
    is_so: AtomicBool,
    /// How often operations have been held back.
    holds: AtomicU64,
    changed: Notify,
}

impl Settled {
    pub fn new(is_so: bool) -> Self {
        Self { is_so: AtomicBool::new(is_so), holds: AtomicU64::new(0), changed: Notify::new() }
    }

    pub fn is_so(&self) -> bool {
        self.is_so.load(Ordering::Acquire)
    }

    /// Holds operations back until [`Self::end`] is called with the result, or any task calls [`Self::set`].
    pub fn hold(&self) -> u64 {
        let hold = self.holds.fetch_add(1, Ordering::AcqRel) + 1;
        self.is_so.store(false, Ordering::Release);
        hold
    }

    /// Ends a hold, unless a later one has begun.
    pub fn end(&self, hold: u64) {
        if self.holds.load(Ordering::Acquire) == hold {
            self.set();
        }
    }

    pub fn set(&self) {
        self.is_so.store(true, Ordering::Release);
        self.changed.notify_waiters();
    }

    pub async fn wait(&self) {
        while !self.is_so() {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if self.is_so() {
                return;
            }
            changed.await;
        }
    }
}
