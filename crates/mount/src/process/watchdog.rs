//! A second process that aborts the FUSE connection when the mount's process is killed and cannot end.
//!
//! A thread that invalidates pages or names waits in the kernel for requests in progress, and no signal ends that wait. Once
//! the other threads are dead, nobody answers those requests. The process would keep the device and its connections open
//! for ever, so this host's applications would hang, and so would other hosts that wait for its locks.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use tokio::signal::unix::{SignalKind, signal};

/// The name under which the program must call [`run`].
pub const NAME: &str = "fuse-watchdog";

const CHECKED_EVERY: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// The watchdog's process, which is ended when this is dropped.
pub(super) struct Watchdog(Child);

impl Watchdog {
    /// Starts this program again for the mount on `directory`.
    pub(super) fn start(directory: &Path) -> io::Result<Self> {
        let mut command = Command::new("/proc/self/exe");
        command.arg0(NAME).current_dir("/").process_group(0);
        command.stdin(Stdio::piped()).stdout(abort_file(directory)?).stderr(Stdio::null()).spawn().map(Self)
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // Fails only if it has ended already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Opens the file that aborts the mount's connection. Containers seldom have `fusectl` mounted, so this uses a mount of it
/// that is attached nowhere.
fn abort_file(directory: &Path) -> rustix::io::Result<OwnedFd> {
    let connection = rustix::fs::statx(CWD, directory, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())?.stx_dev_minor;
    let fusectl = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&fusectl)?;
    let root = fsmount(&fusectl, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    rustix::fs::openat(root, format!("{connection}/abort"), OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())
}

/// Admins send these signals to all processes of the program at once. Tokio never removes a handler.
fn ignore_log_signals() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    let kinds = [SignalKind::hangup(), SignalKind::user_defined1(), SignalKind::user_defined2()];
    kinds.into_iter().try_for_each(|kind| signal(kind).map(drop))
}

/// The watchdog's life. Its input is a pipe that closes when the mount's process ends, and its output is the abort file.
pub fn run() -> ExitCode {
    // Without that, the watchdog still works until such a signal comes.
    drop(ignore_log_signals());
    let (input, status) = (io::stdin(), format!("/proc/{}/status", std::os::unix::process::parent_id()));
    while !poll(&mut [PollFd::new(&input, PollFlags::IN)], Some(&CHECKED_EVERY)).is_ok_and(|ready| ready > 0) {
        // The state is that of the main thread, which never waits in the device.
        if std::fs::read_to_string(&status).is_ok_and(|status| status.contains("\nState:\tZ")) {
            return rustix::io::write(io::stdout(), b"1").map_or(ExitCode::FAILURE, |_| ExitCode::SUCCESS);
        }
    }
    ExitCode::SUCCESS
}
