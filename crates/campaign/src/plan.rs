//! Draws the rounds from the seed. Pairs come from a shuffled deck, so that all get their turn.

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde::Serialize;

use crate::clock::Seconds;
use crate::event::{Aim, EVENTS, Event, Harm, Mark};
use crate::settings::Settings;
use crate::setup::{CLIENTS, FileSystem, GLUSTERFS_CLIENT, Layout, Setup};
use crate::work::{Trait, WORKS, Work};

const ROUNDS_PER_CLUSTER: usize = 5;

/// How long failures last: about the second after which a brick is given up, beyond it, beyond the time after which
/// a client loses its locks, and well beyond `--max-wait`. Two in a row are shorter than `network.ping-timeout`.
const SPANS: [Seconds; 4] = [1.2, 4.0, 7.0, 12.0];

/// How often a draw is repeated before it counts as impossible.
const ATTEMPTS: usize = 200;

type Pair = [&'static Event; 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Timing {
    /// While the first event lasts.
    During,
    /// Just after the first event, during its heal.
    After,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Blow {
    pub(crate) event: &'static Event,
    pub(crate) aim: Aim,
}

/// All that is drawn for a round.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) round: u32,
    pub(crate) setup: Setup,
    pub(crate) blows: [Blow; 2],
    pub(crate) timing: Timing,
    /// From the moment that `timing` names to the second event.
    pub(crate) delay: Seconds,
    pub(crate) works: Vec<&'static Work>,
    /// The hosts that work. Now and then one is alone, so that its mount answers changes early.
    pub(crate) hosts: Vec<&'static str>,
    pub(crate) seed: u64,
}

fn pick<T: Copy>(chance: &mut StdRng, choices: &[T]) -> T {
    choices[chance.random_range(0..choices.len())]
}

impl Plan {
    /// A round with this pair, if the promises cover one. It does not depend on earlier rounds, so it can be replayed.
    fn find(settings: &Settings, round: u32, setup: Setup, pair: Pair) -> Option<Self> {
        let has = |mark| pair.iter().any(|event| event.has(mark));
        let copies = setup.layout.copies();
        let misfits = [
            has(Mark::NeedsOlder) && (setup.quota || has(Mark::Rots)),
            has(Mark::Rots) && (!setup.checksums || has(Mark::AddsCopy) || has(Mark::NeedsBackup)),
            has(Mark::NeedsReplicas) && copies == 1,
            has(Mark::NeedsMover) && !pair[0].has(Mark::Moves),
            has(Mark::AddsCopy) && copies > 2,
            has(Mark::NeedsThreeCopies) && setup.layout != Layout::Replica3,
        ];
        if misfits.contains(&true) {
            return None;
        }
        let mut chance = StdRng::seed_from_u64(settings.seed.rotate_left(32) ^ u64::from(round));
        (0..ATTEMPTS)
            .map(|_| Self::draw(settings, round, setup, pair, &mut chance))
            .find(|plan| plan.is_possible() && plan.is_promised())
    }

    fn draw(settings: &Settings, round: u32, setup: Setup, pair: Pair, chance: &mut StdRng) -> Self {
        let hosts = if !setup.glusterfs && chance.random_bool(0.15) { vec![CLIENTS[0]] } else { setup.clients() };
        let blows = pair.map(|event| {
            // A member without a brick is struck less often than the others.
            let any_member = event.harm != Harm::Disk && chance.random_bool(0.3);
            let server =
                chance.random_range(0..if any_member { setup.layout.servers() } else { setup.layout.bricks() });
            let client = pick(chance, &CLIENTS[..hosts.len().min(CLIENTS.len())]);
            Blow { event, aim: Aim { server, client, span: pick(chance, &SPANS), seed: chance.random() } }
        });
        let leaves_a_heal = pair[0].harm != Harm::Nothing;
        let drawn = if chance.random_bool(0.5) && leaves_a_heal { Timing::After } else { Timing::During };
        let timing = settings.timing.unwrap_or(drawn);
        let delay = match timing {
            _ if pair[0].has(Mark::Moves) => chance.random_range(1.0..3.0),
            Timing::During => chance.random_range(0.0..blows[0].aim.span.min(3.0)),
            // Most heals are short, but one after a power cut begins 2 s late.
            Timing::After => 3.0 * chance.random::<f64>().powi(2),
        };
        let seed = chance.random();
        let is_chosen = |work: &&Work| {
            let drawn = chance.random_bool(work.share);
            let is_among = |names: &[String]| names.iter().any(|name| name == work.name);
            !is_among(&settings.without) && if settings.work.is_empty() { drawn } else { is_among(&settings.work) }
        };
        let needs = [(Trait::Sharded, setup.sharded), (Trait::Acl, setup.acl), (Trait::Quota, setup.quota)];
        let fits = |work: &&Work| needs.iter().all(|(need, is_met)| *is_met || !work.has(*need));
        let works = WORKS.iter().filter(fits).filter(is_chosen).collect();
        let mut plan = Self { round, setup, blows, timing, delay, works, hosts, seed };
        if plan.starts_older() {
            // Older bricks cannot tell a host that its lock has had another owner meanwhile.
            let is_harmless = |event: &&Event| event.has(Mark::NeedsOlder) || event.harm == Harm::Nothing;
            let unfit = if pair.iter().all(is_harmless) { Trait::Deadlocks } else { Trait::Locks };
            plan.works.retain(|work| !work.has(unfit));
        }
        plan
    }

    pub(crate) fn has(&self, mark: Mark) -> bool {
        self.blows.iter().any(|blow| blow.event.has(mark))
    }

    pub(crate) fn takes_part(&self, host: &str, work: &Work) -> bool {
        let is_calm = self.blows.iter().all(|blow| matches!(blow.event.harm, Harm::Nothing | Harm::Mount));
        host != GLUSTERFS_CLIENT || work.has(Trait::Glusterfs) || is_calm && work.has(Trait::GlusterfsIfCalm)
    }

    pub(crate) fn starts_older(&self) -> bool {
        self.has(Mark::NeedsOlder)
    }

    pub(crate) fn needs_new_cluster(&self) -> bool {
        self.starts_older() || self.has(Mark::NeedsNewServer)
    }

    /// Whether the round is the last of its cluster, and ends with the steps of [`crate::offline`].
    pub(crate) fn ends_cluster(&self) -> bool {
        (self.round as usize).is_multiple_of(ROUNDS_PER_CLUSTER)
    }

    /// Whether each event finds what it needs, with the aims and the timing that were drawn.
    fn is_possible(&self) -> bool {
        let [first, second] = self.blows;
        let overlap = self.timing == Timing::During;
        let both = |harm| first.event.harm == harm && second.event.harm == harm;
        let obstacles = [
            self.works.is_empty(),
            self.has(Mark::Rots) && !crate::rot::keeps_a_copy(self),
            self.has(Mark::NeedsMover) && !overlap,
            overlap && first.event.has(Mark::AddsCopy) && second.event.has(Mark::AddsCopy),
            first.event.has(Mark::NeedsOlder) && second.event.has(Mark::NeedsOlder),
            overlap && both(Harm::Mount) && first.aim.client == second.aim.client,
        ];
        !obstacles.contains(&true)
    }

    /// Whether the manual promises that the data survives the pair.
    fn is_promised(&self) -> bool {
        let [first, second] = self.blows.map(|blow| blow.event.harm);
        let spares_the_copies = |harm| matches!(harm, Harm::Nothing | Harm::Mount);
        let each_one_server = first.is_of_one_server() && second.is_of_one_server();
        let same_server = each_one_server && self.blows[0].aim.server == self.blows[1].aim.server;
        match self.setup.layout {
            _ if self.setup.sharded && self.starts_older() && self.has(Mark::HarmsOlderPieces) => false,
            // Without a third member, each side of such a cut goes on with its own copy.
            Layout::Replica2 if [first, second].contains(&Harm::Site) => false,
            _ if spares_the_copies(first) || spares_the_copies(second) || same_server => true,
            // Without a third member, two replicas split if both fail in turn.
            Layout::Replica2 => false,
            Layout::Replica3 if first == Harm::Server => true,
            // After another failure, a disk may have the only good copy.
            _ => second != Harm::Disk,
        }
    }
}

/// The rounds of a campaign, without end. It is empty if the settings allow no round.
pub(crate) struct Schedule<'a> {
    settings: &'a Settings,
    chance: StdRng,
    deck: Vec<Pair>,
    layouts: Vec<Layout>,
    /// The setups of the next rounds.
    setups: Vec<Setup>,
    round: u32,
}

impl<'a> Schedule<'a> {
    pub(crate) fn new(settings: &'a Settings) -> Self {
        let chance = StdRng::seed_from_u64(settings.seed);
        Self { settings, chance, deck: Vec::new(), layouts: Vec::new(), setups: Vec::new(), round: 0 }
    }

    /// All pairs in one order of their events, and then in the other.
    fn shuffle(&mut self) {
        let Settings { older, among, .. } = self.settings;
        let is_chosen = |event: &&Event| among.is_empty() || among.iter().any(|name| name == event.name);
        let events: Vec<&Event> =
            EVENTS.iter().filter(is_chosen).filter(|event| older.is_some() || !event.has(Mark::NeedsOlder)).collect();
        let mut pairs = Vec::new();
        for (at, &one) in events.iter().enumerate() {
            for &other in &events[at..] {
                let mut pair = [one, other];
                pair.shuffle(&mut self.chance);
                // These events can seldom come first, or seldom second.
                pair.sort_by_key(|event| (event.has(Mark::NeedsMover), event.harm != Harm::Disk));
                pairs.push(pair);
            }
        }
        pairs.shuffle(&mut self.chance);
        let reversed = pairs.iter().map(|&[first, second]| [second, first]);
        let is_wanted = |[first, second]: &Pair| match &self.settings.pair[..] {
            [] => true,
            [one] => one == first.name || one == second.name,
            names => names == [first.name, second.name],
        };
        self.deck = pairs.iter().copied().chain(reversed).filter(is_wanted).collect();
    }

    fn draw_setup(&mut self) -> Setup {
        let (settings, chance) = (self.settings, &mut self.chance);
        if self.layouts.is_empty() {
            self.layouts =
                if settings.layout.is_empty() { Layout::value_variants() } else { &settings.layout }.to_vec();
            self.layouts.shuffle(chance);
        }
        Setup {
            layout: self.layouts.remove(0),
            fs: settings.fs.unwrap_or_else(|| pick(chance, &FileSystem::USUAL)),
            sharded: settings.sharded.unwrap_or_else(|| chance.random_bool(0.4)),
            glusterfs: settings.glusterfs.unwrap_or_else(|| chance.random_bool(0.25)),
            acl: settings.acl.unwrap_or_else(|| chance.random_bool(0.5)),
            quota: settings.quota.unwrap_or_else(|| chance.random_bool(0.5)),
            checksums: settings.rot || settings.checksums.unwrap_or_else(|| chance.random_bool(0.7)),
        }
    }

    /// Takes the first pair from the deck that suits the setup.
    fn deal(&mut self, setup: Setup) -> Option<Plan> {
        let mut pairs = self.deck.iter().enumerate();
        let (at, plan) =
            pairs.find_map(|(at, pair)| Some((at, Plan::find(self.settings, self.round, setup, *pair)?)))?;
        self.deck.remove(at);
        Some(plan)
    }
}

impl Iterator for Schedule<'_> {
    type Item = Plan;

    fn next(&mut self) -> Option<Plan> {
        self.round += 1;
        (0..ATTEMPTS).find_map(|_| {
            if self.setups.is_empty() {
                self.setups = vec![self.draw_setup(); ROUNDS_PER_CLUSTER];
            }
            let setup = self.setups.pop()?;
            self.deal(setup).or_else(|| {
                self.shuffle();
                self.deal(setup)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::Parser as _;

    use super::*;

    fn settings(words: &str) -> Settings {
        Settings::parse_from(format!("mortar-campaign mortar {words}").split_whitespace())
    }

    #[test]
    fn the_replay_command_draws_the_same_round() {
        let settings = settings("--seed 7 --older old");
        for plan in Schedule::new(&settings).take(30) {
            let again = Settings::parse_from(settings.replay(&plan).split(' '));
            let replayed = Schedule::new(&again).find(|plan| plan.round == again.first_round).unwrap();
            assert_eq!(format!("{replayed:?}"), format!("{plan:?}"));
        }
    }

    #[test]
    fn every_two_events_meet_within_900_rounds() {
        let names = |plan: Plan| BTreeSet::from(plan.blows.map(|blow| blow.event.name));
        let met: BTreeSet<_> = Schedule::new(&settings("--older old")).take(900).map(names).collect();
        for one in EVENTS {
            for other in EVENTS.iter().filter(|other| other.name != one.name && !other.has(Mark::NeedsMover)) {
                let exclude =
                    |first, second| one.has(first) && other.has(second) || one.has(second) && other.has(first);
                let is_excluded = exclude(Mark::NeedsThreeCopies, Mark::AddsCopy)
                    || [Mark::AddsCopy, Mark::NeedsBackup, Mark::NeedsOlder]
                        .into_iter()
                        .any(|it| exclude(Mark::Rots, it));
                let can_meet = (!one.has(Mark::NeedsMover) || other.has(Mark::Moves)) && !is_excluded;
                assert_eq!(met.contains(&[one.name, other.name].into()), can_meet, "{} and {}", one.name, other.name);
            }
        }
    }

    #[test]
    fn chosen_events_meet_only_each_other() {
        let settings = settings("--among heal,grow --layout witness");
        let met: BTreeSet<_> =
            Schedule::new(&settings).take(20).map(|plan| plan.blows.map(|it| it.event.name)).collect();
        assert_eq!(met, [["grow", "grow"], ["grow", "heal"], ["heal", "grow"], ["heal", "heal"]].into());
    }

    #[test]
    fn what_the_manual_excepts_is_not_drawn() {
        let strikes_two_servers = |words| {
            Schedule::new(&settings(words)).take(30).any(|plan| plan.blows[0].aim.server != plan.blows[1].aim.server)
        };
        assert!(strikes_two_servers("--layout witness --pair kill-server,cut-server"));
        assert!(!strikes_two_servers("--layout replica2 --pair kill-server,cut-server"));
        assert!(!strikes_two_servers("--layout witness,arbiter --pair kill-server,exchange-disk"));
        for words in
            ["--layout distribute --pair grow,exchange-disk", "--older old --sharded true --pair upgrade,squash"]
        {
            assert!(Schedule::new(&settings(words)).next().is_none(), "{words}");
        }
    }
}
