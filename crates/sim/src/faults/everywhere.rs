//! Faults that hit all bricks together, or a whole client. Each kind runs in its own task beside the other faults.

use std::sync::Arc;
use std::time::Duration;

use mortar_fakes::rng::Rng;
use mortar_types::Fops;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Faults;
use crate::actor::Stage;
use crate::brick::Brick;
use crate::link::Link;
use crate::standstill::{Applications, Standstill};

/// A failure of shared power or network reaches all hosts within this many ms.
const SPREAD_MS: u64 = 100;

/// How long a pause waits for the worst moment, just after a change was answered, in ms.
const ANSWER_MS_MAX: u64 = 2_000;

/// A client as faults see it.
#[derive(Clone)]
pub struct Client {
    /// The client's name in the history.
    pub name: String,
    pub links: Vec<Arc<Link>>,
    /// Blocks the client's applications while the client is paused.
    pub standstill: Standstill,
}

impl Client {
    /// The client of this number.
    pub(crate) fn new(at: usize, links: &[Arc<Link>]) -> Self {
        Self { name: format!("c{at}"), links: links.to_vec(), standstill: Standstill::default() }
    }

    /// Wraps the client's volume, so that applications block while the client is paused.
    pub(crate) fn applications(&self, volume: Arc<dyn Fops>) -> Arc<dyn Fops> {
        Arc::new(Applications { volume, standstill: self.standstill.clone() })
    }
}

/// The state of one fault task, with its own random generator.
pub(super) struct Everywhere {
    bricks: Vec<Arc<Brick>>,
    clients: Vec<Client>,
    links: Vec<Arc<Link>>,
    stage: Stage,
    rng: Rng,
    /// No fault begins after this time, in ms.
    until: u64,
}

impl Faults {
    /// Starts the fault tasks. Returns those that must end before the other faults are ended, and the pauses of
    /// clients, which may last longer.
    pub(super) fn everywhere(&mut self, until: u64) -> (JoinSet<()>, JoinSet<()>) {
        let (mut short, mut long) = (JoinSet::new(), JoinSet::new());
        if self.set.blackout {
            short.spawn(self.part(until).blackout());
        }
        if self.set.outage {
            short.spawn(self.part(until).outages());
        }
        if self.set.pause {
            long.spawn(self.part(until).pauses());
        }
        (short, long)
    }

    pub(super) fn part(&mut self, until: u64) -> Everywhere {
        Everywhere {
            bricks: self.bricks.clone(),
            clients: self.clients.clone(),
            links: self.links.iter().flatten().cloned().collect(),
            stage: self.stage.clone(),
            rng: self.rng.fork(),
            until,
        }
    }
}

impl Everywhere {
    /// Waits a random time below `ms`. Returns whether a fault may still begin.
    async fn wait(&mut self, ms: u64) -> bool {
        sleep(Duration::from_millis(self.rng.below(ms))).await;
        self.stage.net.now_ms() < self.until
    }

    fn note(&self, fact: u64, text: impl FnOnce() -> String) {
        self.stage.trace.step(&[41, fact], || format!("{:>7} fault {}", self.stage.net.now_ms(), text()));
    }

    async fn blackout(mut self) {
        if self.wait(self.until - self.stage.net.now_ms()).await {
            self.cut_all_power().await;
        }
    }

    /// All bricks lose their power, and are back some seconds later, each at its own time.
    pub(super) async fn cut_all_power(mut self) {
        let mut hosts = JoinSet::new();
        for brick in self.bricks.clone() {
            let (after, lasts) = (self.rng.below(SPREAD_MS), self.rng.between(500, 6_000));
            self.note(1, || format!("brick {} loses its power in {after} ms for {lasts} ms", brick.id));
            hosts.spawn(async move {
                sleep(Duration::from_millis(after)).await;
                brick.cut_power();
                sleep(Duration::from_millis(lasts)).await;
                brick.restore_power();
            });
        }
        sleep(Duration::from_millis(SPREAD_MS)).await;
        self.stage.history.lose_power();
        self.clients.iter().for_each(|client| self.stage.history.cut_off(&client.name));
        hosts.join_all().await;
        self.clients.iter().for_each(|client| self.stage.history.is_back(&client.name));
    }

    /// Cuts all connections for some seconds, again and again, as when a switch restarts.
    async fn outages(mut self) {
        while self.wait(4_000).await {
            let lasts = self.rng.between(300, 6_000);
            self.outage(lasts).await;
        }
    }

    pub(super) async fn outage(&mut self, lasts: u64) {
        self.note(2, || format!("nobody reaches any brick for {lasts} ms"));
        self.clients.iter().for_each(|client| self.stage.history.cut_off(&client.name));
        let mut cuts = JoinSet::new();
        for link in self.links.clone() {
            let (after, longer) = (self.rng.below(SPREAD_MS), self.rng.below(2 * SPREAD_MS));
            cuts.spawn(async move {
                sleep(Duration::from_millis(after)).await;
                link.stall(true, true);
                sleep(Duration::from_millis(lasts + longer)).await;
                link.flow();
            });
        }
        cuts.join_all().await;
        self.clients.iter().for_each(|client| self.stage.history.is_back(&client.name));
    }

    /// In most cases, waits until the client has just acknowledged a change to an application: the bricks may not have
    /// that change yet.
    async fn wait_for_an_answer(&mut self, client: &str) {
        let tries = if self.rng.chance(75) { ANSWER_MS_MAX } else { 0 };
        for _ in 0..tries {
            if self.stage.history.has_just_answered(client) {
                return;
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Pauses one client after the other, for seconds or minutes.
    async fn pauses(mut self) {
        while self.wait(3_000).await {
            let lasts = match self.rng.below(10) {
                0..5 => self.rng.between(200, 3_000),
                5..8 => self.rng.between(3_000, 12_000),
                _ => self.rng.between(12_000, 90_000),
            };
            let with_host = self.rng.chance(50);
            let Some(client) = self.rng.pick(&self.clients).cloned() else { return };
            self.wait_for_an_answer(&client.name).await;
            self.pause(client, lasts, with_host).await;
        }
    }

    pub(super) async fn pause(&self, Client { name, links, standstill }: Client, lasts: u64, with_host: bool) {
        self.note(3, || format!("{name} stands still for {lasts} ms, with its host: {with_host}"));
        standstill.set(true);
        links.iter().for_each(|link| link.stand_still(with_host));
        self.stage.history.pause(&name);
        sleep(Duration::from_millis(lasts)).await;
        self.stage.history.resume(&name);
        links.iter().for_each(|link| link.go_on());
        standstill.set(false);
    }
}
