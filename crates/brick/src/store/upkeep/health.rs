//! The health checker: writes the time to `.glusterfs/health_check` and reads it back, so that a dying disk takes its brick
//! out of service instead of failing every user of it.
//!
//! Source: GlusterFS `posix-helpers.c: posix_health_check_thread_proc`. The check runs on a thread of its own, because a dead
//! disk may never answer; a second thread notices when it has not.
//!
//! A request that fails like a dead disk asks for a check at once. Until the brick has gone, clients and healers do not know
//! that they have to do without it.
//!
//! A full disk is a healthy one. The file keeps its block from one check to the next, so that most file systems need no
//! room to write it again.
//!
//! The text is signed, so that a brick can tell at its start whether another program has served it last.
#![expect(clippy::disallowed_methods, reason = "the file is the brick's own")]

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use mortar_sys::at::{self, OpenFlags};
use mortar_sys::{Loc, Result, file};
use mortar_types::Errno;
use tokio::sync::oneshot;

use crate::tree::options::{HealthFailure, StoreOptions};

/// The file, below the brick.
const PATH: &[u8] = b".glusterfs/health_check";
/// Follows the time. GlusterFS and older versions replace the whole text.
const SIGNATURE: &str = " mortar";

/// Failed requests cause a check this often at most.
const ASKED_EVERY: Duration = Duration::from_secs(1);
/// The time that a brick takes to tell its clients that it goes.
const GONE_WITHIN: Duration = Duration::from_secs(1);

/// Ends the checking when dropped.
pub(crate) struct HealthCheck {
    /// Each sender that comes through is dropped when its request may be answered.
    asks: mpsc::Sender<oneshot::Sender<()>>,
}

impl HealthCheck {
    /// Has the disk checked now. The result ends when the disk has passed, or the brick has gone out of service.
    pub(crate) fn ask(&self) -> impl Future<Output = ()> + use<> {
        let (asker, checked) = oneshot::channel();
        drop(self.asks.send(asker));
        async { drop(checked.await) }
    }
}

/// Starts checking; `None` when the options say not to, or when no thread can be made (logged).
pub(crate) fn start(root: Arc<OwnedFd>, options: &StoreOptions) -> Option<HealthCheck> {
    if options.health_check_interval.is_zero() {
        return None;
    }
    let (asks, asked) = mpsc::channel();
    let (interval, timeout) = (options.health_check_interval, options.health_check_timeout);
    let on_failure = options.on_health_failure.clone();
    let started = std::thread::Builder::new().name("health-check".to_owned()).spawn(move || {
        let mut last_asked: Option<Instant> = None;
        loop {
            let asker = match asked.recv_timeout(interval) {
                Ok(_) if last_asked.is_some_and(|last| last.elapsed() < ASKED_EVERY) => continue,
                Ok(asker) => Some(asker),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if let Err(failure) = check_in_time(root.clone(), timeout) {
                tracing::error!(%failure, "the brick's disk failed its health check; the brick goes out of service");
                if let Some(on_failure) = on_failure {
                    on_failure(&failure);
                    std::thread::sleep(GONE_WITHIN);
                }
                return;
            }
            last_asked = asker.map(|_| Instant::now());
        }
    });
    if let Err(error) = started {
        tracing::warn!(%error, "cannot start the health check");
        return None;
    }
    Some(HealthCheck { asks })
}

fn check_in_time(root: Arc<OwnedFd>, timeout: Duration) -> std::result::Result<(), HealthFailure> {
    let (answer, answered) = mpsc::channel();
    let checker = std::thread::Builder::new().name("health-io".to_owned()).spawn(move || {
        // The receiver is gone when the answer comes too late.
        let _ = answer.send(check(&root));
    });
    match checker {
        Ok(_) => answered.recv_timeout(timeout).unwrap_or(Err(HealthFailure::Hangs(timeout))),
        // Out of threads is not the disk's fault (GlusterFS forgives EAGAIN).
        Err(_) => Ok(()),
    }
}

/// One check.
pub(crate) fn check(root: &OwnedFd) -> std::result::Result<(), HealthFailure> {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Realtime).tv_sec;
    let text = time_text(now) + SIGNATURE;
    match write_and_read(root, text.as_bytes()) {
        Ok(found) if found == text.as_bytes() => Ok(()),
        Ok(_) => Err(HealthFailure::Different),
        Err(Errno::EAGAIN | Errno::ENOSPC | Errno::EDQUOT) => Ok(()),
        Err(error) => Err(HealthFailure::Io(error)),
    }
}

/// When the last check was made, in seconds since the epoch, if it has no signature.
pub(crate) fn unsigned_check(root: &OwnedFd) -> Option<i64> {
    let opened = at::open(root.as_fd(), PATH, OpenFlags::RDONLY, 0).ok()?;
    let text = file::read_at(opened.as_fd(), 0, time_text(0).len() + SIGNATURE.len()).ok()?;
    // A power cut leaves no text, or zeros, of a file that the brick has just made.
    let is_unsigned = text.first().is_some_and(u8::is_ascii_digit) && !text.ends_with(SIGNATURE.as_bytes());
    Some(Loc::Fd(opened.as_fd()).stat().ok().filter(|_| is_unsigned)?.st_mtime)
}

/// Replaces another program's last check, before the intent log gets records that would be compared with its time.
pub(crate) fn sign(root: &OwnedFd) {
    if unsigned_check(root).is_some()
        && let Err(failure) = check(root)
    {
        tracing::warn!(%failure, "the brick's first health check has failed");
    }
}

fn write_and_read(root: &OwnedFd, text: &[u8]) -> Result<Vec<u8>> {
    let opened = at::open(root.as_fd(), PATH, OpenFlags::RDWR | OpenFlags::CREATE, 0o644)?;
    let opened = opened.as_fd();
    if file::write_at(opened, 0, text)? < text.len() {
        return Err(Errno::ENOSPC);
    }
    if Loc::Fd(opened).stat()?.st_size != text.len() as i64 {
        // Written by a program whose text is longer.
        file::truncate(opened, text.len() as u64)?;
    }
    file::fdatasync(opened)?;
    file::read_at(opened, 0, text.len())
}

/// `2026-11-23 03:28:53 +0000`, from seconds since the epoch.
fn time_text(seconds: i64) -> String {
    format!("{} +0000", mortar_types::calendar::CivilTime::from_seconds(seconds.try_into().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_is_written_as_glusterfs_does() {
        assert_eq!(time_text(1_795_404_533), "2026-11-23 03:28:53 +0000");
        assert_eq!(time_text(951_782_400), "2000-02-29 00:00:00 +0000");
        assert_eq!(time_text(0), "1970-01-01 00:00:00 +0000");
    }
}
