//! What an event is given to act with.

use std::fmt;
use std::sync::mpsc::Sender;
use std::time::Duration;

use anyhow::{Context, Result};
use mortar_testkit::lab::Host;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::Aim;
use crate::clock::{self, Clock};
use crate::cluster::processes::{self, Role};
use crate::cluster::{Cluster, insist};

/// How long an admin repeats a command that is refused: longer than any failure lasts.
pub(super) const ADMIN_PATIENCE: Duration = Duration::from_secs(20);

/// The context of an error that is no fault: Mortar has refused a command, or there was no process to strike.
#[derive(Debug)]
pub(crate) struct Declined;

impl fmt::Display for Declined {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("declined")
    }
}

pub(crate) struct Stage<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) aim: Aim,
    pub(crate) struck: Sender<()>,
}

impl Stage<'_> {
    /// Lets an event strike that is to overlap this one.
    pub(super) fn under_way(&self) {
        // No event waits for the second of a pair.
        let _ = self.struck.send(());
    }

    /// Lets the event last for its span.
    pub(super) fn hold(&self) {
        self.under_way();
        clock::sleep(self.aim.span);
    }

    pub(super) fn chance(&self) -> StdRng {
        StdRng::seed_from_u64(self.aim.seed)
    }

    pub(super) fn server(&self) -> &Host {
        self.cluster.server(self.aim.server)
    }

    pub(super) fn client(&self) -> &Host {
        self.cluster.host(self.aim.client)
    }

    /// Gives a volume command that Mortar may refuse because of the other event.
    pub(super) fn request(&self, verb: &str, words: &str) -> Result<String> {
        insist(ADMIN_PATIENCE, || self.cluster.volume(verb, words)).context(Declined)
    }

    /// Gives a volume command that must succeed once the other event is over.
    pub(super) fn demand(&self, verb: &str, words: &str) -> Result<()> {
        insist(self.cluster.settings.patience(), || self.cluster.volume(verb, words)).map(drop)
    }

    /// The server whose process of this role works hardest. Waits some seconds for one to be at work, because an idle
    /// healer or mover holds no lock and leaves nothing half done.
    pub(super) fn busiest(&self, role: Role) -> Result<&Host> {
        const BUSY_NANOSECONDS: u64 = 3_000_000;
        let clock = Clock::start();
        loop {
            let hosts = self.cluster.servers().map(|server| self.cluster.server(server));
            let running = hosts.filter_map(|host| Some((host, processes::find(host, &[role]).pop()?)));
            let before: Vec<_> = running.map(|(host, pid)| (host, pid, processes::run_time(pid))).collect();
            clock::sleep(0.05);
            let used =
                before.into_iter().map(|(host, pid, time)| (host, processes::run_time(pid).saturating_sub(time)));
            let busiest = used.max_by_key(|(_, time)| *time);
            if clock.now() > 3.0 || busiest.is_some_and(|(_, time)| time > BUSY_NANOSECONDS) {
                return busiest.map(|(host, _)| host).with_context(|| format!("no {role:?} runs")).context(Declined);
            }
        }
    }

    /// Signals the host's processes of these roles, of which there must be one.
    pub(super) fn signal(&self, host: &Host, roles: &[Role], signal: rustix::process::Signal) -> Result<()> {
        let count = processes::signal(host, roles, signal);
        self.cluster.note(&format!("{}: {signal:?} to {count} of {roles:?}", host.name()));
        (count > 0).then_some(()).with_context(|| format!("{} runs none of {roles:?}", host.name())).context(Declined)
    }
}
