//! The faults that hit bricks, clients and movers, drawn from the seed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mortar_fakes::disk::Sickness;
use mortar_fakes::rng::Rng;

use super::config::{Connections, NODES, World};
use crate::link::Link;
use crate::scenario::FaultSet;

pub(super) struct GrowthFaults {
    pub(super) world: World,
    pub(super) set: FaultSet,
    pub(super) rng: Rng,
}

impl GrowthFaults {
    /// Injects faults for `for_ms`, then ends them all and sets `is_calm`.
    pub(super) async fn run(mut self, for_ms: u64) {
        let until = self.world.net.now_ms() + for_ms;
        while self.world.net.now_ms() < until {
            let pause = self.rng.between(20, 900);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            self.strike().await;
        }
        self.world.net.set_spikes(0);
        for brick in 0..self.world.bricks.len() {
            self.world.bricks[brick].disk.set_sickness(Sickness::default());
            self.world.start(brick);
        }
        for connections in self.world.processes.lock().iter() {
            connections.links.iter().for_each(|link| link.flow());
        }
        self.world.is_calm.store(true, Ordering::Relaxed);
        self.world.note(56, 0, || "it is calm".to_owned());
    }

    async fn strike(&mut self) {
        let lasts = if self.rng.chance(70) { self.rng.between(30, 800) } else { self.rng.between(800, 4_000) };
        let at = self.rng.index(self.world.bricks.len());
        let kind = self.rng.below(11);
        self.world.note(57, at, || format!("fault {kind} at brick {at} for {lasts} ms"));
        match kind {
            0 | 1 if self.set.kill => {
                self.world.bricks[at].kill(false);
                let world = self.world.clone();
                self.later(lasts, move || world.start(at));
            }
            2 | 3 if self.set.kill => self.world.movers[self.rng.index(NODES)].notify_waiters(),
            4 if self.set.kill => self.world.clients[self.rng.index(self.world.clients.len())].notify_waiters(),
            5 if self.set.partition => {
                let links = self.processes().iter().map(|process| Arc::clone(&process.links[at])).collect();
                self.cut(links, lasts);
            }
            6 | 7 if self.set.partition => {
                let processes = self.processes();
                if let Some(process) = self.rng.pick(&processes) {
                    let links = if self.rng.clone().chance(30) {
                        process.links.clone()
                    } else {
                        vec![Arc::clone(&process.links[at])]
                    };
                    self.cut(links, lasts);
                }
            }
            8 if self.set.disk => {
                let sickness = match self.rng.below(3) {
                    0 => Sickness { full: true, ..Sickness::default() },
                    1 => Sickness { eio_percent: self.rng.between(5, 60), ..Sickness::default() },
                    _ => Sickness { slow_ms: self.rng.between(5, 300), ..Sickness::default() },
                };
                let brick = Arc::clone(&self.world.bricks[at]);
                brick.disk.set_sickness(sickness);
                self.later(lasts, move || brick.disk.set_sickness(Sickness::default()));
            }
            9 if self.set.spikes => {
                self.world.net.set_spikes(self.rng.between(10, 400));
                let net = self.world.net.clone();
                self.later(lasts, move || net.set_spikes(0));
            }
            10 if self.set.disk => self.world.bricks[at].disk.jump_clock(self.rng.below(7_200) as i64 - 3_600),
            _ => {}
        }
        if self.rng.chance(50) {
            tokio::time::sleep(Duration::from_millis(lasts)).await;
        }
    }

    fn processes(&self) -> Vec<Connections> {
        self.world.processes.lock().clone()
    }

    fn cut(&mut self, links: Vec<Arc<Link>>, lasts: u64) {
        let (to, from) = match self.rng.below(4) {
            0 => (true, false),
            1 => (false, true),
            _ => (true, true),
        };
        if self.rng.chance(25) {
            links.iter().for_each(Link::give_up);
            return;
        }
        links.iter().for_each(|link| link.stall(to, from));
        self.later(lasts, move || links.iter().for_each(|link| link.flow()));
    }

    fn later(&self, wait_ms: u64, then: impl FnOnce() + Send + 'static) {
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            then();
        });
    }
}
