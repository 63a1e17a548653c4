//! The faults of one run, drawn from its seed.

mod everywhere;
mod exchange;
mod pair;

use std::sync::Arc;
use std::time::Duration;

use mortar_fakes::disk::Sickness;
use mortar_fakes::rng::Rng;
use mortar_logic::replicate::quorum::Quorum;
use tokio::task::JoinSet;

use crate::actor::Stage;
use crate::brick::Brick;
use crate::link::Link;
use crate::scenario::{FaultSet, Scenario};
use crate::witness::Pool;
pub use everywhere::Client;

pub struct Faults {
    pub scenario: Scenario,
    pub set: FaultSet,
    pub bricks: Vec<Arc<Brick>>,
    /// The connections, indexed by client (healers last) and then by brick.
    pub links: Vec<Vec<Arc<Link>>>,
    pub clients: Vec<Client>,
    /// The connections of each member's mover, which are also among `links`.
    pub movers: Vec<Vec<Arc<Link>>>,
    pub(crate) witness: Option<Arc<Pool>>,
    pub stage: Stage,
    pub rng: Rng,
}

/// The percentage of a lead's changes whose reply is lost.
const LOST_PERCENT: u64 = 10;

/// Decides which replies of a lead are lost.
pub(crate) struct LostReplies {
    rng: Rng,
    /// Whether the client's connection to the lead's brick may end.
    may_reset: bool,
}

/// How a client finds out that it gets no reply.
pub(crate) enum Loss {
    /// The connection is reset. The client repeats the change on the other bricks.
    Reset,
    /// The client gets ENOTCONN, as from a lead that has lost its own connections. It repeats the change on all bricks.
    Undecided,
}

impl LostReplies {
    pub(crate) fn draw(&mut self) -> Option<Loss> {
        let is_lost = self.rng.chance(LOST_PERCENT);
        is_lost.then(|| if self.may_reset && self.rng.chance(25) { Loss::Reset } else { Loss::Undecided })
    }
}

impl Faults {
    /// Lets faults happen for a while, one after the other or overlapping as the scenario allows, and ends all of them.
    pub async fn run(mut self, for_ms: u64) {
        if let Some(pair) = self.set.pair {
            return self.strike_pair(pair).await;
        }
        let until = self.stage.net.now_ms() + for_ms;
        // Without a quorum only one copy of each set may be struck before everything is healed again: always the same one.
        let copies = self.scenario.bricks();
        let victims: Vec<usize> = match self.scenario {
            Scenario::Replicate2 | Scenario::TwoByTwo => {
                (0..self.scenario.sets()).map(|set| set * copies + self.rng.index(copies)).collect()
            }
            _ => Vec::new(),
        };
        let power_victim = victims.first().copied().unwrap_or_else(|| self.rng.index(self.bricks.len()));
        let (mut short, long) = self.everywhere(until);
        if self.set.lost_reply {
            let is_only_fault = !FaultSet { lost_reply: false, ..self.set }.may_lose_copies();
            for (at, brick) in self.bricks.iter().enumerate() {
                let may_reset = is_only_fault || self.scenario.quorum() != Quorum::None || victims.contains(&at);
                *brick.lost_replies.lock() = Some(LostReplies { rng: self.rng.fork(), may_reset });
                brick.disk.open_for_repeats();
            }
        }
        while self.stage.net.now_ms() < until {
            let pause = self.rng.between(20, 900);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            let brick = match victims[..] {
                [] => self.rng.index(self.bricks.len()),
                [only] => only,
                _ => victims[self.rng.index(victims.len())],
            };
            self.strike(brick, power_victim, &mut short).await;
        }
        short.join_all().await;
        self.stage.net.set_spikes(0);
        for brick in &self.bricks {
            brick.disk.set_sickness(Sickness::default());
            *brick.lost_replies.lock() = None;
            brick.start();
        }
        for link in self.links.iter().flatten() {
            link.flow();
        }
        long.join_all().await;
    }

    async fn strike(&mut self, at: usize, power_victim: usize, freezes: &mut JoinSet<()>) {
        let lasts = if self.rng.chance(70) { self.rng.between(30, 800) } else { self.rng.between(800, 4_000) };
        let kind = self.rng.below(if self.set.freeze { 13 } else { 9 });
        let brick = Arc::clone(&self.bricks[at]);
        self.stage.trace.step(&[40, kind, at as u64, lasts], || {
            format!("{:>7} fault {kind} at brick {at} for {lasts} ms", self.stage.net.now_ms())
        });
        match kind {
            0 | 1 if self.set.kill => self.kill(at, false, lasts),
            // One host loses its power; two in a row without heal could lose what only they had.
            2 if self.set.power_cut => self.kill(power_victim, true, lasts),
            3 if self.set.partition => self.cut_server(at, lasts),
            4 | 5 if self.set.partition => self.cut_path(at, lasts),
            6 if self.set.disk => {
                let sickness = self.draw_sickness();
                self.sicken(at, sickness, lasts);
            }
            7 if self.set.spikes => {
                let spike = self.rng.between(10, 400);
                self.stage.net.set_spikes(spike);
                let net = self.stage.net.clone();
                self.later(lasts, move || net.set_spikes(0));
            }
            8 if self.set.disk => {
                let by = self.rng.below(7_200) as i64 - 3_600;
                brick.disk.jump_clock(by);
            }
            9.. if !brick.standstill.is_set() => {
                // Mostly long enough for clients to give the server up.
                let lasts = lasts + self.rng.below(2_500);
                freezes.spawn(self.freeze(at, lasts));
            }
            _ => {}
        }
        if self.rng.chance(50) {
            tokio::time::sleep(Duration::from_millis(lasts)).await;
        }
    }

    fn kill(&self, at: usize, power_cut: bool, lasts: u64) {
        let brick = Arc::clone(&self.bricks[at]);
        brick.kill(power_cut);
        self.later(lasts, move || brick.start());
    }

    fn cut_server(&mut self, at: usize, lasts: u64) {
        self.cut(self.links_of_server(at), lasts);
    }

    /// Cuts a server off together with a client, which loses the other copies of the set.
    fn cut_site(&mut self, at: usize, client: &Client, lasts: u64) {
        let (mut links, copies) = (self.links_of_server(at), self.scenario.bricks());
        links.retain(|link| !Arc::ptr_eq(link, &client.links[at]));
        let others = (at - at % copies..).take(copies).filter(|other| *other != at);
        links.extend(others.map(|other| Arc::clone(&client.links[other])));
        self.cut(links, lasts);
    }

    /// The connections between the server of a brick and other hosts.
    fn links_of_server(&self, at: usize) -> Vec<Arc<Link>> {
        let mut links: Vec<Arc<Link>> = self.links.iter().map(|links| Arc::clone(&links[at])).collect();
        let copy = at % self.scenario.bricks();
        if let Some(lead) = self.bricks[at - copy].lead().filter(|_| self.set.isolation) {
            links.extend_from_slice(lead.links_across(copy));
        }
        // A simulated mover would reach a witness from behind the cut.
        let can_split = self.witness.is_none() && self.scenario.quorum() == Quorum::None;
        if let Some(own) = self.movers.get(copy).filter(|_| self.set.isolation && can_split) {
            links.retain(|link| !Arc::ptr_eq(link, &own[at]));
            let others = (at - copy..).take(self.scenario.bricks()).filter(|other| *other != at);
            links.extend(others.map(|other| Arc::clone(&own[other])));
        }
        links
    }

    fn cut_path(&mut self, at: usize, lasts: u64) {
        let client = self.rng.index(self.links.len());
        self.cut(vec![Arc::clone(&self.links[client][at])], lasts);
    }

    fn draw_sickness(&mut self) -> Sickness {
        match self.rng.below(3) {
            0 => Sickness { full: true, ..Sickness::default() },
            1 => Sickness { eio_percent: self.rng.between(5, 60), ..Sickness::default() },
            _ => Sickness { slow_ms: self.rng.between(5, 300), ..Sickness::default() },
        }
    }

    fn sicken(&self, at: usize, sickness: Sickness, lasts: u64) {
        let disk = Arc::clone(&self.bricks[at].disk);
        disk.set_sickness(sickness);
        self.later(lasts, move || disk.set_sickness(Sickness::default()));
    }

    /// Pauses the server of a brick. The future lets it go on.
    fn freeze(&mut self, at: usize, lasts: u64) -> impl Future<Output = ()> + use<> {
        let (brick, copy) = (Arc::clone(&self.bricks[at]), at % self.scenario.bricks());
        let lead = self.bricks[at - copy].lead();
        let lead = lead.as_ref().map_or(&[][..], |lead| lead.links());
        let callers: Vec<_> = self.links.iter().map(|links| &links[at]).chain(lead.get(copy)).cloned().collect();
        let healer = self.rng.pick(&self.links[self.clients.len()..]).filter(|_| self.rng.chance(50));
        let own = healer.into_iter().flatten().chain(lead.iter().filter(|_| copy == 0));
        let own: Vec<_> = own.filter(|link| !link.stands_still()).cloned().collect();
        let with_host = self.rng.chance(50);
        brick.standstill.set(true);
        own.iter().for_each(|link| link.stand_still(with_host));
        callers.iter().for_each(Link::freeze);
        async move {
            tokio::time::sleep(Duration::from_millis(lasts)).await;
            brick.standstill.set(false);
            own.iter().for_each(|link| link.go_on());
            callers.iter().for_each(|link| link.thaw());
        }
    }

    fn cut(&mut self, links: Vec<Arc<Link>>, lasts: u64) {
        let (to, from) = match self.rng.below(4) {
            0 => (true, false),
            1 => (false, true),
            _ => (true, true),
        };
        let reset = self.rng.chance(25);
        for link in &links {
            if reset {
                link.give_up();
            } else {
                link.stall(to, from);
            }
        }
        if !reset {
            self.later(lasts, move || links.iter().for_each(|link| link.flow()));
        }
    }

    fn later(&self, wait_ms: u64, then: impl FnOnce() + Send + 'static) {
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            then();
        });
    }
}
