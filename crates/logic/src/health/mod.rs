//! What is wrong with a pool, derived from its members' reports: a [`Observation`] goes in, findings come out.
//!
//! [`faults`] is the table of all faults; each of the other files checks one subject. One cause makes one finding: a
//! brick on an unreachable host is mentioned in the effect of the host's finding, and gets none of its own.
//!
//! [`replacement`] and [`growth`] also decide what the pool's leader does next, so the findings foretell just that.

mod bricks;
mod clients;
mod damage;
mod disks;
pub mod faults;
mod folders;
pub mod growth;
mod heal;
mod jobs;
mod members;
pub mod mirrors;
mod overview;
mod pairs;
pub mod replacement;
mod snapshots;
mod spares;

#[cfg(test)]
mod fixture;

use std::collections::BTreeMap;

use mortar_api::spares::LeaderReport;
use mortar_api::status::{BrickReport, Finding, NodeReport, PoolStatus, Remedy, Trouble};
use mortar_api::volume::BrickRef;
use uuid::Uuid;

pub use members::is_upgrading;

use crate::pool::{Brick, Member, PoolConfig, Volume, VolumeState};
use crate::terminal_text::shell_word;
use faults::Fault;

/// Everything that one member knows of the pool at one moment.
#[derive(Debug, Clone)]
pub struct Observation<'a> {
    pub state: &'a PoolConfig,
    /// The local member, which observes.
    pub local: Uuid,
    /// The local clock, in milliseconds since 1970.
    pub now_ms: u64,
    /// The pool has a leader that a majority follows.
    pub has_quorum: bool,
    pub nodes: BTreeMap<Uuid, SeenMember>,
}

/// A member as the local node sees it.
#[derive(Debug, Clone, Default)]
pub struct SeenMember {
    /// The member's report. `None`: it did not answer.
    pub report: Option<NodeReport>,
    /// The member answers heartbeats. If it sends no report nevertheless, its program is too old to know the request.
    pub connected: bool,
    /// How far the member's clock is ahead of the local one.
    pub clock_ahead_ms: Option<i64>,
    /// The member's name resolves to a public address.
    pub is_public: bool,
    /// It is away, and its last report showed a newer program than some of its own processes or the local node have.
    pub has_left_in_upgrade: bool,
}

/// The pool's state with all findings, the gravest first.
pub fn look(observed: &Observation<'_>) -> PoolStatus {
    let mut findings = members::find(observed);
    let (disks, heals) = (disks::find(observed), heal::find(observed));
    let needed = bricks::needed(observed, &[&disks[..], &heals].concat());
    findings.extend([disks, bricks::find(observed), heals, needed].concat());
    findings.extend(clients::find(observed));
    findings.extend(folders::find(observed));
    findings.extend(jobs::find(observed));
    findings.extend(pairs::find(observed));
    findings.extend(snapshots::find(observed));
    findings.extend(mirrors::find(observed));
    findings.extend(damage::find(observed));
    findings.extend(spares::find(observed));
    findings.extend(growth::find(observed));
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    PoolStatus {
        by: observed.name_of(observed.local),
        taken_ms: observed.now_ms,
        findings,
        nodes: overview::nodes(observed),
        volumes: overview::volumes(observed),
        spares: spares::list(observed),
    }
}

/// The state of a brick, as far as the reports show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    Serves,
    /// It does not serve, or its host is away.
    Away,
    /// The host answers, but its daemon is down, too old to report, or has not checked the brick yet. Bricks can
    /// outlive their daemon.
    Unknown,
    /// Taken out of service by the admin.
    Reset,
}

impl Observation<'_> {
    fn name_of(&self, node: Uuid) -> String {
        self.state.members.get(&node).map_or_else(|| node.to_string(), |member| member.hostname.clone())
    }

    fn report(&self, node: Uuid) -> Option<&NodeReport> {
        self.nodes.get(&node)?.report.as_ref()
    }

    fn reports(&self) -> impl Iterator<Item = (&Member, &NodeReport)> {
        self.state.members.values().filter_map(|member| Some((member, self.report(member.uuid)?)))
    }

    fn started(&self) -> impl Iterator<Item = &Volume> {
        self.state.volumes.values().filter(|volume| volume.state == VolumeState::Started)
    }

    pub fn brick_report(&self, volume: &Volume, brick: &Brick) -> Option<&BrickReport> {
        let bricks = &self.report(brick.node)?.bricks;
        bricks.iter().find(|report| report.volume == volume.name && report.path == brick.path)
    }

    fn leader_reports(&self) -> impl Iterator<Item = &LeaderReport> {
        self.reports().map(|(_, report)| &report.leader)
    }

    /// The brick's report, if it serves from a sound disk.
    fn sound(&self, volume: &Volume, brick: &Brick) -> Option<&BrickReport> {
        let serves = self.standing(volume, brick) == Standing::Serves;
        self.brick_report(volume, brick).filter(|it| serves && it.disk.as_ref().is_some_and(|it| !disks::explains(it)))
    }

    /// Why the local member does not reach `node`. `None`: no trouble is known.
    fn trouble_with(&self, node: Uuid) -> Option<&Trouble> {
        self.report(self.local)?.unreached.get(&node)
    }

    fn standing(&self, volume: &Volume, brick: &Brick) -> Standing {
        use mortar_api::status::BrickProcess as P;
        if brick.reset {
            return Standing::Reset;
        }
        match self.brick_report(volume, brick) {
            Some(report) if matches!(report.process, P::Running { .. }) => Standing::Serves,
            Some(_) => Standing::Away,
            None if self.nodes.get(&brick.node).is_some_and(|seen| seen.connected)
                || self.trouble_with(brick.node) == Some(&Trouble::Refused) =>
            {
                Standing::Unknown
            }
            None => Standing::Away,
        }
    }
}

/// A finding with only the required fields. The caller fills in the rest.
fn finding(fault: &Fault, subject: impl Into<String>, what: impl Into<String>) -> Finding {
    Finding {
        code: fault.code.to_owned(),
        severity: fault.severity,
        subject: subject.into(),
        volume: None,
        what: what.into(),
        effect: None,
        doing: None,
        remedies: Vec::new(),
        since_ms: None,
    }
}

/// A command for any member, its words quoted where a shell would misread them.
fn remedy(words: &[&str], note: &str) -> Remedy {
    let command = words.iter().map(|word| shell_word(word)).collect::<Vec<_>>().join(" ");
    Remedy { command, host: None, note: (!note.is_empty()).then(|| note.to_owned()) }
}

fn remedy_on(host: &str, words: &[&str], note: &str) -> Remedy {
    Remedy { host: Some(host.to_owned()), ..remedy(words, note) }
}

fn at(brick: &Brick) -> BrickRef {
    BrickRef { host: brick.host.clone(), path: brick.path.clone() }
}

/// `gfs1`, `gfs1 and gfs2`, `gfs1, gfs2 and gfs3`.
fn listed<T: AsRef<str>>(names: &[T]) -> String {
    match names {
        [] => String::new(),
        [only] => only.as_ref().to_owned(),
        [first @ .., last] => {
            let first: Vec<&str> = first.iter().map(AsRef::as_ref).collect();
            format!("{} and {}", first.join(", "), last.as_ref())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::fixture::Pool;

    #[test]
    fn a_pool_that_is_well_has_nothing_but_notes() {
        let found = Pool::replica_2().found();
        assert_eq!(found, ["volume-open imap0", "no-witness imap0"]);
        assert_eq!(Pool::replica_2().guarded().found(), Vec::<String>::new());
    }

    #[test]
    fn names_are_listed_as_people_do() {
        assert_eq!(super::listed(&["a"]), "a");
        assert_eq!(super::listed(&["a", "b", "c"]), "a, b and c");
    }
}
