//! Mortar's processes on a host of the lab.

use mortar_testkit::lab::Host;
use rustix::process::{Pid, Signal, kill_process};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Daemon,
    Brick,
    Healer,
    Mover,
    Mount,
}

impl Role {
    pub(crate) const OF_SERVER: &[Self] = &[Self::Daemon, Self::Brick, Self::Healer, Self::Mover];

    fn of(command_line: &str) -> Option<Self> {
        let mut words = command_line.split_whitespace();
        match (words.next()?.rsplit('/').next()?, words.next()) {
            (_, Some("brick")) => Some(Self::Brick),
            (_, Some("heald")) => Some(Self::Healer),
            (_, Some("rebalance")) => Some(Self::Mover),
            (_, Some("daemon")) | ("glusterd" | "mortard", _) => Some(Self::Daemon),
            (_, Some("mount")) | ("mount.glusterfs", _) => Some(Self::Mount),
            _ => None,
        }
    }
}

pub(crate) fn find(host: &Host, roles: &[Role]) -> Vec<Pid> {
    let processes = host.processes().into_iter();
    processes
        .filter(|(_, words)| Role::of(words).is_some_and(|role| roles.contains(&role)))
        .filter_map(|(pid, _)| Pid::from_raw(pid.try_into().ok()?))
        .collect()
}

/// Signals the host's processes that have one of the roles, and returns their number.
pub(crate) fn signal(host: &Host, roles: &[Role], signal: Signal) -> usize {
    find(host, roles).into_iter().filter(|pid| kill_process(*pid, signal).is_ok()).count()
}

/// Whether nothing is left of a killed process but its first thread, which stays until the parent reaps it.
pub(crate) fn has_ended(pid: Pid) -> bool {
    threads(pid).count() <= 1
}

fn threads(pid: Pid) -> impl Iterator<Item = std::fs::DirEntry> {
    std::fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())).into_iter().flatten().flatten()
}

/// The nanoseconds that the threads of a process have run.
pub(crate) fn run_time(pid: Pid) -> u64 {
    threads(pid)
        .filter_map(|thread| {
            std::fs::read_to_string(thread.path().join("schedstat")).ok()?.split(' ').next()?.parse::<u64>().ok()
        })
        .sum()
}
