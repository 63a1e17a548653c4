//! A model of the daemons' rounds: one daemon for each brick, with messages that take their time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use mortar_fakes::rng::Rng;
use mortar_logic::quota::round::{self, PULSE, SILENCE};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::meter::{LIMIT, Meter, MeteredProcess};
use crate::brick::Brick;
use crate::scenario::Scenario;

const LOOK_EVERY: Duration = Duration::from_millis(10);

pub(super) struct Daemon {
    pub(super) brick: Arc<Brick>,
    pub(super) meter: Arc<Meter>,
    pub(super) runs: AtomicBool,
}

pub(super) struct Daemons {
    pub(super) all: Vec<Daemon>,
    scenario: Scenario,
    rng: Mutex<Rng>,
    ballot: AtomicU64,
    /// Locked during a round. Holds which bricks have taken part in the last one.
    present: tokio::sync::Mutex<Vec<bool>>,
}

impl Daemon {
    fn ask<T>(&self, question: impl FnOnce(&mut MeteredProcess) -> T) -> Option<T> {
        (self.runs.load(Ordering::Relaxed) && self.brick.answers()).then(|| {
            let state = &mut *self.meter.state.lock();
            state.hear();
            let answer = question(state);
            state.stored = state.accounts.to_store().unwrap_or_default();
            answer
        })
    }
}

impl Daemons {
    pub(super) fn new(all: Vec<Daemon>, scenario: Scenario, rng: Rng) -> Arc<Self> {
        let present = tokio::sync::Mutex::new(vec![true; all.len()]);
        Arc::new(Self { all, scenario, rng: Mutex::new(rng), ballot: AtomicU64::new(1), present })
    }

    /// Runs the rounds that brick number `at` wants, for ever.
    pub(super) async fn serve(self: Arc<Self>, at: usize) {
        let pulse = async {
            loop {
                self.all[at].ask(|state| state.accounts.want_rounds());
                sleep(PULSE).await;
            }
        };
        let wants = || self.all[at].ask(|state| !state.accounts.wanted().is_empty()) == Some(true);
        let rounds = async {
            loop {
                sleep(LOOK_EVERY).await;
                if wants() {
                    let mut present = self.present.lock().await;
                    if wants() {
                        self.round(&self.all[at], &mut present).await;
                    }
                }
            }
        };
        tokio::join!(pulse, rounds);
    }

    async fn ask<T>(&self, [from, to]: [&Daemon; 2], question: impl FnOnce(&mut MeteredProcess) -> T) -> Option<T> {
        let delay = self.rng.lock().between(1, 8);
        sleep(Duration::from_millis(delay)).await;
        from.runs.load(Ordering::Relaxed).then(|| to.ask(question)).flatten()
    }

    async fn round(&self, by: &Daemon, present: &mut Vec<bool>) {
        let (began, ballot) = (Instant::now(), self.ballot.fetch_add(1, Ordering::Relaxed));
        let collect = |daemon| self.ask([by, daemon], move |state| state.accounts.collect(ballot, LIMIT).0);
        let returned = join_all(self.all.iter().map(collect)).await;
        if !by.runs.load(Ordering::Relaxed) {
            return;
        }
        let before = std::mem::replace(present, returned.iter().map(Option::is_some).collect());
        if before.iter().zip(&*present).any(|(was, is)| *was && !is) {
            tokio::time::sleep_until(began + SILENCE).await;
        }
        let copies = self.scenario.bricks();
        let with_contents = self.scenario.arbiter().unwrap_or(copies);
        let sets =
            returned.chunks(copies).map(|set| set[..with_contents].iter().flatten().flatten().copied().collect());
        let shares = round::share(&sets.collect::<Vec<_>>());
        let grant = |(at, daemon)| {
            let share = shares[at / copies];
            self.ask([by, daemon], move |state| state.accounts.grant(ballot, LIMIT, share))
        };
        join_all(self.all.iter().enumerate().map(grant)).await;
    }

    /// Kills daemons and starts them again, for a while.
    pub(super) async fn fail(&self, mut rng: Rng, for_ms: u64) {
        let until = Instant::now() + Duration::from_millis(for_ms);
        while Instant::now() < until {
            sleep(Duration::from_millis(rng.between(100, 2_000))).await;
            self.all[rng.index(self.all.len())].runs.fetch_xor(true, Ordering::Relaxed);
        }
        self.all.iter().for_each(|daemon| daemon.runs.store(true, Ordering::Relaxed));
    }
}
