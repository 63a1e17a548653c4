//! Runs background calls while other clients are idle, as ionice(1)'s idle class does with disks.
//!
//! A background call may need a processor or the disk for longer than a whole request of an application. If it starts
//! between two of the application's requests, it is usually done when the next one comes.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// A client without a request for this long is idle. Less time passes between the calls of one operation of an
/// application.
const PAUSE: Duration = Duration::from_millis(1);
/// A client without a request for this long has no work at all, so background calls may use every thread.
const AWAY: Duration = Duration::from_millis(10);
/// How often a waiting call checks again: the resolution of the runtime's timers.
const LOOK_EVERY: Duration = Duration::from_millis(1);
/// The most that a call waits: many clients together may never be idle, and the call's client may hold locks that they
/// want. Calls that follow within the same time do not wait at all, so that a long job takes at most twice as long.
const WAIT_MAX: Duration = Duration::from_millis(5);

/// The activity of the foreground clients, which are those that applications wait for.
#[derive(Debug)]
pub(super) struct ForegroundClients {
    created: Instant,
    at_work: AtomicUsize,
    /// When a foreground client was last active, in microseconds after `created`.
    last: AtomicU64,
}

impl Default for ForegroundClients {
    fn default() -> Self {
        Self { created: Instant::now(), at_work: AtomicUsize::new(0), last: AtomicU64::new(0) }
    }
}

impl ForegroundClients {
    /// Marks a foreground client as active until the returned value is dropped.
    pub(super) fn at_work(&self) -> AtWork<'_> {
        self.at_work.fetch_add(1, Ordering::Relaxed);
        AtWork(self)
    }

    /// Microseconds after `created`.
    fn now(&self) -> u64 {
        u64::try_from(self.created.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn pause(&self) -> bool {
        self.have_paused(PAUSE)
    }

    /// Whether all foreground clients have been idle for `AWAY`, so that background calls may use every thread.
    pub(super) fn are_away(&self) -> bool {
        self.have_paused(AWAY)
    }

    fn have_paused(&self, time: Duration) -> bool {
        let since = Duration::from_micros(self.now().saturating_sub(self.last.load(Ordering::Relaxed)));
        self.at_work.load(Ordering::Relaxed) == 0 && since >= time
    }
}

pub(super) struct AtWork<'a>(&'a ForegroundClients);

impl Drop for AtWork<'_> {
    fn drop(&mut self) {
        self.0.last.store(self.0.now(), Ordering::Relaxed);
        self.0.at_work.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Makes a background client's calls wait for a pause of the foreground clients.
pub(super) struct Patience<'a> {
    others: &'a ForegroundClients,
    /// Until this time no call waits; in microseconds after `others.created`.
    free_until: AtomicU64,
}

impl<'a> Patience<'a> {
    pub(super) const fn new(others: &'a ForegroundClients) -> Self {
        Self { others, free_until: AtomicU64::new(0) }
    }

    /// Whether a call may run now.
    pub(super) fn is_free(&self) -> bool {
        self.others.now() < self.free_until.load(Ordering::Relaxed) || self.others.pause()
    }

    /// Waits until a call may run.
    pub(super) async fn wait(&self) {
        let since = Instant::now();
        while !self.is_free() {
            if since.elapsed() >= WAIT_MAX {
                let until = self.others.now().saturating_add(WAIT_MAX.as_micros() as u64);
                self.free_until.store(until, Ordering::Relaxed);
                return;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn waited(patience: &Patience<'_>) -> Duration {
        let begun = Instant::now();
        patience.wait().await;
        begun.elapsed()
    }

    #[tokio::test]
    async fn a_call_waits_for_who_is_at_work_but_not_for_ever() {
        let others = ForegroundClients::default();
        let patience = Patience::new(&others);
        let at_work = others.at_work();
        assert!(!patience.is_free());
        assert!(waited(&patience).await >= WAIT_MAX);
        patience.free_until.store(u64::MAX, Ordering::Relaxed);
        assert!(patience.is_free(), "as long as the first has waited");
        patience.free_until.store(0, Ordering::Relaxed);
        drop(at_work);
        assert!(!others.pause(), "the next call of the same operation is on its way");
        tokio::time::sleep(2 * PAUSE).await;
        assert!(patience.is_free());
    }
}
