//! Which errors, waits and old reads the manual allows, given the events of a round.

use crate::clock::Seconds;
use crate::event::{Aim, Harm};
use crate::setup::{GLUSTERFS_CLIENT, Layout, Setup};

const EVER: Seconds = Seconds::INFINITY;

/// An event as it has happened.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Strike {
    pub(crate) harm: Harm,
    /// See [`crate::event::Mark::Accuses`].
    pub(crate) accuses: bool,
    pub(crate) aim: Aim,
    pub(crate) from: Seconds,
    pub(crate) to: Seconds,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Party {
    All,
    Host(&'static str),
    /// The kinds of work that take locks.
    Lockers,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Excuse {
    pub(super) party: Party,
    pub(super) from: Seconds,
    pub(super) to: Seconds,
}

#[derive(Debug)]
pub(crate) struct Terms {
    pub(super) errors: Vec<Excuse>,
    pub(super) waits: Vec<Excuse>,
    pub(super) max_wait: Seconds,
    /// How old the data may be that a host reads of what another host writes.
    pub(super) read_lag: Seconds,
}

impl Terms {
    /// Terms that depend on no time. On a busy machine any process may seem silent, which is a failure of its own.
    pub(crate) fn safety_only() -> Self {
        let errors = vec![Excuse { party: Party::All, from: 0.0, to: EVER }];
        Self { errors, waits: Vec::new(), max_wait: EVER, read_lag: EVER }
    }

    /// `strikes` are in the order of their beginning.
    pub(crate) fn new(setup: Setup, strikes: &[Strike], max_wait: Seconds) -> Self {
        let mut terms = Self { errors: Vec::new(), waits: Vec::new(), max_wait, read_lag: 0.0 };
        terms.excuse(Party::Host(GLUSTERFS_CLIENT), 0.0);
        let failures: Vec<&Strike> = strikes.iter().filter(|strike| strike.harm != Harm::Nothing).collect();
        for failure in &failures {
            terms.allow_for(setup, failure);
        }
        if let [first, second] = failures[..]
            && !leave_a_good_copy(first, second)
        {
            terms.excuse(Party::All, second.from);
        }
        if let [first, second] = strikes
            && first.accuses
            && second.harm.is_of_one_server()
        {
            terms.excuse(Party::All, second.from);
        }
        terms
    }

    fn allow_for(&mut self, setup: Setup, &Strike { harm, aim, from, to, .. }: &Strike) {
        // "Old reads" and "A stopped mount process" in docs/semantics.md, with a second to spare.
        self.read_lag = self.read_lag.max(if harm.is_of_one_server() { 3.0 } else { 11.0 });
        if setup.glusterfs {
            // GlusterFS's client keeps its locks on the other bricks while it waits for a silent one.
            self.waits.push(Excuse { party: Party::All, from, to });
        }
        match harm {
            Harm::Server | Harm::Disk | Harm::EachServer | Harm::Site if setup.layout == Layout::Distribute => {
                self.excuse(Party::All, from);
            }
            Harm::Nothing | Harm::Server | Harm::Disk | Harm::EachServer => {}
            Harm::AllServers => self.excuse(Party::All, from),
            Harm::Mount | Harm::Site => {
                self.excuse(Party::Host(aim.client), from);
                self.waits.push(Excuse { party: Party::Lockers, from, to });
            }
            // These outages are shorter than `network.ping-timeout`, so applications wait. They may lose their locks.
            Harm::ClientLink | Harm::Network => {
                let party = if harm == Harm::Network { Party::All } else { Party::Host(aim.client) };
                self.waits.push(Excuse { party, from, to });
                self.excuse(Party::Lockers, from);
            }
        }
    }

    /// Allows errors and waits until the work ends, because the heal may take that long.
    fn excuse(&mut self, party: Party, from: Seconds) {
        let excuse = Excuse { party, from, to: EVER };
        self.errors.push(excuse);
        self.waits.push(excuse);
    }
}

/// Whether two failures are sure to take no more copies away than each of them alone.
fn leave_a_good_copy(first: &Strike, second: &Strike) -> bool {
    let same_server =
        first.harm.is_of_one_server() && second.harm.is_of_one_server() && first.aim.server == second.aim.server;
    same_server || first.harm == Harm::Mount || second.harm == Harm::Mount
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::FileSystem;

    /// From when on any operation may fail, if the events strike these servers at 10 and 20 s.
    fn errors_from(layout: Layout, events: [(Harm, usize); 2]) -> Option<Seconds> {
        let strike = |(harm, server), from| Strike {
            harm,
            accuses: false,
            aim: Aim { server, client: "a", span: 5.0, seed: 0 },
            from,
            to: from + 5.0,
        };
        let setup = Setup {
            layout,
            fs: FileSystem::Ext4,
            sharded: false,
            quota: false,
            checksums: false,
            glusterfs: false,
            acl: false,
        };
        let terms = Terms::new(setup, &[strike(events[0], 10.0), strike(events[1], 20.0)], 8.0);
        terms.errors.iter().find(|excuse| excuse.party == Party::All).map(|excuse| excuse.from)
    }

    #[test]
    fn errors_are_excused_only_once_no_good_copy_may_be_left() {
        assert_eq!(errors_from(Layout::Witness, [(Harm::Server, 0), (Harm::Nothing, 1)]), None);
        assert_eq!(errors_from(Layout::Witness, [(Harm::Server, 0), (Harm::Disk, 0)]), None);
        assert_eq!(errors_from(Layout::Witness, [(Harm::Server, 0), (Harm::Server, 1)]), Some(20.0));
        assert_eq!(errors_from(Layout::Distribute, [(Harm::Server, 0), (Harm::Nothing, 0)]), Some(10.0));
    }

    #[test]
    fn a_short_outage_of_the_network_excuses_no_error() {
        assert_eq!(errors_from(Layout::Replica3, [(Harm::Network, 0), (Harm::Nothing, 0)]), None);
    }
}
