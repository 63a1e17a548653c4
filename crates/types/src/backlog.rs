//! How long a brick may take to bring an unsynced change to its disk.

use std::ops::Sub;
use std::time::Duration;

/// After this time a change is on the disk, unless the brick reports a backlog. GlusterFS's bricks rely on the kernel's
/// defaults for that (`commit=`, `xfssyncd_centisecs`, `vm.dirty_expire_centisecs`).
pub const COMMITTED_AFTER: Duration = Duration::from_secs(60);

/// A mount accuses a brick of its unsynced changes when the brick has been away for this long. One whose process is only
/// restarted is back sooner, and needs no heal.
pub const HANDED_OVER_AFTER: Duration = Duration::from_secs(30);

/// The interval between reports of a backlog, and the time that one may take to arrive.
pub const BACKLOG_REPORT_EVERY: Duration = Duration::from_secs(10);

/// A brick's last report of a backlog ([`crate::Upcall::Backlog`]). It lapses a minute after the brick stops repeating it.
#[derive(Clone, Copy, Debug)]
pub struct Backlog<Instant>(Option<(Duration, Instant)>);

impl<Instant> Default for Backlog<Instant> {
    fn default() -> Self {
        Self(None)
    }
}

impl<Instant: Copy + Ord + Sub<Output = Duration>> Backlog<Instant> {
    pub const fn reported(age: Duration, at: Instant) -> Self {
        Self(Some((age, at)))
    }

    /// The age beyond which changes were on the disk at `heard`, when the brick was last known to run.
    pub fn committed_after(self, heard: Instant) -> Duration {
        let report = self.0.map(|(age, at)| (age, heard.max(at) - at));
        match report {
            Some((age, since)) if since < COMMITTED_AFTER => COMMITTED_AFTER.max(age + since + BACKLOG_REPORT_EVERY),
            _ => COMMITTED_AFTER,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_grows_older_until_its_report_lapses() {
        let (now, secs) = (Duration::ZERO, Duration::from_secs);
        let backlog = Backlog::reported(secs(100), now);
        assert_eq!([0, 59, 60].map(|later| backlog.committed_after(now + secs(later))), [110, 169, 60].map(secs));
        assert_eq!(Backlog::default().committed_after(now), COMMITTED_AFTER);
    }
}
