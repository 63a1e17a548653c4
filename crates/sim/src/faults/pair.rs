//! Strikes the two events of [`crate::pair`]: the second while the first lasts, or during the heal that follows it.

use std::sync::Arc;
use std::time::Duration;

use mortar_fakes::disk::Sickness;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Faults;
use super::exchange::Exchange;
use crate::link::Link;
use crate::pair::Event;
use crate::scenario::Scenario;

/// Clients connect again, and a heal begins, within about this time.
const AFTERMATH_MS: u64 = 2_500;

impl Faults {
    pub(super) async fn strike_pair(mut self, pair: [Event; 2]) {
        self.bricks.iter().for_each(|brick| brick.disk.open_for_repeats());
        let (mut lasting, mut wait) = (JoinSet::new(), self.rng.between(1_000, 3_000));
        let (first, copies) = (self.rng.index(self.bricks.len()), self.scenario.bricks());
        let second = match self.scenario {
            Scenario::Replicate2 => first,
            // The same server, which has a copy of each set.
            Scenario::TwoByTwo if self.witness.is_none() => first % copies + copies * self.rng.index(2),
            _ if self.rng.chance(70) => first - first % copies + self.rng.index(copies),
            _ => self.rng.index(self.bricks.len()),
        };
        for (event, at) in pair.into_iter().zip([first, second]) {
            sleep(Duration::from_millis(wait)).await;
            self.wait_for_messages().await;
            let lasts = if self.rng.chance(40) { self.rng.between(30, 1_000) } else { self.rng.between(1_000, 4_000) };
            // Long enough for locks to pass on.
            let lasts = if event == Event::CutSite { 3 * lasts } else { lasts };
            self.stage.trace.step(&[42, event as u64, at as u64, lasts], || {
                format!("{:>7} fault {event:?} at brick {at} for {lasts} ms", self.stage.net.now_ms())
            });
            if event == Event::PowerCut && self.set.may_lose_unsynced() {
                self.stage.history.lose_power();
            }
            self.begin(event, at, lasts, &mut lasting);
            lasting.spawn(sleep(Duration::from_millis(lasts + 1)));
            wait = self.rng.below(lasts + AFTERMATH_MS);
        }
        lasting.join_all().await;
        sleep(Duration::from_millis(2 * AFTERMATH_MS)).await;
    }

    /// Waits for a few more messages, so that the event meets an operation half-way.
    async fn wait_for_messages(&mut self) {
        let until = self.stage.trace.steps() + self.rng.below(60);
        for _ in 0..1_000 {
            if self.stage.trace.steps() >= until {
                return;
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    fn has_movers(&self) -> bool {
        self.scenario.sets() > 1 && self.set.pair.is_some_and(|pair| pair.contains(&Event::Admin))
    }

    fn begin(&mut self, event: Event, at: usize, lasts: u64, lasting: &mut JoinSet<()>) {
        let client = self.clients[self.rng.index(self.clients.len())].clone();
        let mut part = self.part(0);
        match event {
            Event::KillBrick => self.kill(at, false, lasts),
            Event::PowerCut => self.kill(at, true, lasts),
            Event::CutServer => self.cut_server(at, lasts),
            Event::CutSite => self.cut_site(at, &client, lasts),
            Event::CutPath => self.cut_path(at, lasts),
            Event::PauseServer if !self.bricks[at].standstill.is_set() => drop(lasting.spawn(self.freeze(at, lasts))),
            Event::SickDisk => {
                let sickness = self.draw_sickness();
                self.sicken(at, sickness, lasts);
            }
            Event::StalledDisk => self.sicken(at, Sickness { stall_ms: 2 * lasts, ..Sickness::default() }, lasts),
            Event::KillMount if at % 2 == 1 && self.has_movers() => self.bricks[at].mover_dies.notify_waiters(),
            // One client must be left to remove everything.
            Event::KillMount if !self.links.iter().flatten().any(|link| link.has_ended()) => {
                self.stage.history.die(&client.name);
                client.links.iter().for_each(Link::end);
            }
            Event::PauseMount if !client.standstill.is_set() => {
                let with_host = self.rng.chance(50);
                lasting.spawn(async move { part.pause(client, 2 * lasts, with_host).await });
            }
            Event::NewDisk | Event::LostBrick => {
                let copies = self.scenario.bricks();
                let exchange = Exchange {
                    set: self.bricks[at - at % copies..][..copies].to_vec(),
                    brick: Arc::clone(&self.bricks[at]),
                    arbiter: self.scenario.arbiter(),
                    witness: self.witness.clone(),
                    stage: self.stage.clone(),
                };
                // Only a part, so that the other event mostly meets the filling.
                let takes = Duration::from_millis(lasts / 4);
                match event {
                    Event::NewDisk => lasting.spawn(exchange.run(takes)),
                    _ => lasting.spawn(exchange.run_for_lost(takes)),
                };
            }
            Event::Blackout => drop(lasting.spawn(part.cut_all_power())),
            Event::Outage => drop(lasting.spawn(async move { part.outage(lasts).await })),
            Event::PauseServer | Event::KillMount | Event::PauseMount | Event::Admin => {}
        }
    }
}
