//! A process on one host waits with inotify for a lock file of the other host.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

/// Checks that the waiter gets an event when the lock file loses its last name, and none when it loses another one.
pub(super) fn wake_their_waiters(mounts: &[PathBuf; 2]) -> Result<()> {
    // No event comes if a busy machine pauses for so long that the directory no longer counts as shared.
    for attempt in 0..5 {
        if is_waiter_woken(mounts.each_ref().map(|mount| mount.join(format!("spool{attempt}"))))? {
            return Ok(());
        }
    }
    bail!("the waiter was never woken")
}

fn is_waiter_woken([here, there]: [PathBuf; 2]) -> Result<bool> {
    // Both hosts change names in the directory, as those that take turns at a lock file do.
    fs::create_dir(&here)?;
    fs::write(there.join("owner"), "")?;
    fs::metadata(here.join("owner"))?;
    fs::hard_link(there.join("owner"), there.join("inbox.lock"))?;
    let watch = inotify::init(CreateFlags::CLOEXEC)?;
    inotify::add_watch(&watch, here.join("inbox.lock"), WatchFlags::DELETE_SELF)?;

    fs::remove_file(there.join("owner"))?;
    ensure!(!has_event(&watch, Timespec { tv_sec: 0, tv_nsec: 200_000_000 })?, "the lock file is still there");
    fs::write(there.join("other"), "")?;
    ensure!(fs::metadata(here.join("inbox.lock"))?.nlink() == 1);

    fs::remove_file(there.join("inbox.lock"))?;
    has_event(&watch, Timespec { tv_sec: 3, tv_nsec: 0 })
}

fn has_event(watch: &OwnedFd, within: Timespec) -> Result<bool> {
    Ok(poll(&mut [PollFd::new(watch, PollFlags::IN)], Some(&within))? > 0)
}
