//! Servers go down and come back. Two events may take the same server down; it returns when both have ended.

use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use mortar_testkit::lab::Host;
use mortar_testkit::wait;
use rustix::process::Signal;

use super::processes::{self, Role};
use super::{Cluster, insist};

/// How long a process has for ending in order.
const STOP_LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Condition {
    /// The events that keep the server down.
    down: usize,
    /// The events that keep it silent.
    silent: usize,
    unpowered: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Downfall {
    Kill(&'static [Role]),
    Stop(&'static [Role]),
    PowerCut,
}

impl Cluster {
    fn condition(&self, server: usize) -> MutexGuard<'_, Condition> {
        self.conditions[server].lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn admin_host(&self) -> &Host {
        let is_well = |server: &usize| self.conditions[*server].try_lock().is_ok_and(|it| it.down + it.silent == 0);
        self.server(self.servers().find(is_well).unwrap_or(0))
    }

    /// Keeps the admin away from a server during `act`.
    pub(crate) fn avoiding<T>(&self, server: usize, act: impl FnOnce() -> T) -> T {
        self.condition(server).silent += 1;
        let outcome = act();
        self.condition(server).silent -= 1;
        outcome
    }

    pub(crate) fn take_down(&self, server: usize, how: Downfall) -> Result<()> {
        let (host, mut condition) = (self.server(server), self.condition(server));
        self.note(&format!("{}: {how:?}", host.name()));
        condition.down += 1;
        let kill = |roles| _ = wait::until(STOP_LIMIT, || processes::signal(host, roles, Signal::KILL) == 0);
        match how {
            Downfall::Kill(roles) => kill(roles),
            Downfall::Stop(roles) => {
                // One role after the other, because a daemon that still runs starts the others again.
                for role in roles.chunks(1) {
                    processes::signal(host, role, Signal::TERM);
                    wait::until(STOP_LIMIT, || processes::find(host, role).is_empty());
                    kill(role);
                }
            }
            Downfall::PowerCut if condition.unpowered => {}
            Downfall::PowerCut => {
                host.cut_power()?;
                condition.unpowered = true;
            }
        }
        Ok(())
    }

    /// The disk stays dead until the server's power has been cut and restored.
    pub(crate) fn fail_disk(&self, server: usize) -> Result<()> {
        let (host, _no_other_event) = (self.server(server), self.condition(server));
        self.note(&format!("{}: the disk fails", host.name()));
        host.fail_disk()
    }

    /// Runs a line that no other event must interrupt by taking the server's disk.
    pub(crate) fn run_on_disk(&self, server: usize, line: &str) -> Result<String> {
        let _no_other_event = self.condition(server);
        self.run(self.server(server), line)
    }

    pub(crate) fn bring_up(&self, server: usize) -> Result<()> {
        let mut condition = self.condition(server);
        condition.down -= 1;
        if condition.down > 0 {
            return Ok(());
        }
        if std::mem::take(&mut condition.unpowered) {
            self.server(server).restore_power()?;
        }
        self.start_daemon(server)
    }

    pub(super) fn start_daemon(&self, server: usize) -> Result<()> {
        insist(STOP_LIMIT, || self.run(self.server(server), "glusterd")).map(drop)
    }
}
