//! A process that is not our child, and the wait for its end.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::{fs, io};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::Error;

/// How long a process may take to end after each signal. Its bricks serve nobody meanwhile.
const PATIENCE: Timespec = Timespec { tv_sec: 20, tv_nsec: 0 };

/// Holds a process by a descriptor, so that no later process with the same id gets its signals.
#[derive(Debug)]
pub(super) struct Process {
    name: String,
    pid: Pid,
    fd: OwnedFd,
}

impl Process {
    /// `None`: it has ended.
    pub(super) fn open(name: &str, pid: Pid) -> Result<Option<Self>, Error> {
        match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(fd) => Ok(Some(Self { name: name.to_owned(), pid, fd })),
            Err(Errno::SRCH) => Ok(None),
            Err(errno) => Err(Error::Process { name: name.to_owned(), pid: pid.as_raw_pid(), error: errno.into() }),
        }
    }

    pub(super) fn has_open(&self, path: &Path) -> bool {
        let Ok(path) = path.canonicalize() else { return false };
        let mut fds = fs::read_dir(format!("/proc/{}/fd", self.pid.as_raw_pid())).into_iter().flatten().flatten();
        fds.any(|fd| fs::read_link(fd.path()).is_ok_and(|open| open == path))
    }

    /// Asks the processes to end, kills those that do not, and returns when all are gone with their ports and locks.
    pub(super) fn end_all(processes: &[Self]) -> Result<(), Error> {
        processes.iter().try_for_each(|process| process.signal(Signal::TERM))?;
        for process in processes.iter().filter(|process| !process.ends()) {
            process.signal(Signal::KILL)?;
            if !process.ends() {
                return Err(process.failed(io::ErrorKind::TimedOut.into()));
            }
        }
        Ok(())
    }

    fn signal(&self, signal: Signal) -> Result<(), Error> {
        match pidfd_send_signal(&self.fd, signal) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(errno) => Err(self.failed(errno.into())),
        }
    }

    fn ends(&self) -> bool {
        let mut fds = [PollFd::new(&self.fd, PollFlags::IN)];
        rustix::io::retry_on_intr(|| poll(&mut fds, Some(&PATIENCE))).is_ok_and(|ready| ready > 0)
    }

    fn failed(&self, error: io::Error) -> Error {
        Error::Process { name: self.name.clone(), pid: self.pid.as_raw_pid(), error }
    }
}
