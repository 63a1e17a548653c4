//! A run in which snapshots are cut, and their checks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mortar_fakes::disk::Tree;
use tokio::task::JoinSet;

use super::{Healer, SetsClient, SetsPlay, WORK_MS_MAX, all_links};
use crate::link::LinkOptions;
use crate::replicas::difference;
use crate::rules::Host;
use crate::snapshots::{Chain, CutDaemon, CutSnapshot};

struct Taken {
    ms: u64,
    snapshot: CutSnapshot,
    /// The chain's length when it was asked for.
    done: usize,
    /// The hosts that have kept all their connections meanwhile.
    steady: Vec<bool>,
}

impl SetsPlay {
    pub(super) async fn run_cuts(mut self) -> Result<(), String> {
        let mut clients = vec![self.client(0), self.client(1)];
        if self.rng.chance(30) {
            // As a client of GlusterFS, it does not pause.
            self.link_options = LinkOptions { promises: false, leads: false, ..self.link_options };
            clients.push(self.client(2));
        }
        let healers: Vec<Healer> = self.sets().map(|replicas| self.healer(replicas)).collect();
        let (links, over) = (all_links(&clients, &healers), Arc::new(AtomicBool::new(false)));
        let healing = self.heal_meanwhile(&healers, &over);
        self.wait_for(&links).await?;
        let (operations, pause) = (self.setup.operations, self.setup.pause_ms(1));
        let actors = clients.iter().enumerate().map(|(at, client)| self.actor(client, at, 1).run(operations, pause));
        let actors: JoinSet<_> = actors.collect();

        let (chain, hosts) = (Chain::default(), clients.iter().map(SetsClient::as_host).collect::<Vec<_>>());
        let (events, chain_rng) = (self.events(&clients, &links), self.rng.fork());
        let (setup, bricks, witness) = (self.setup, self.bricks.clone(), self.pool.clone());
        let daemon = CutDaemon { setup, bricks, witness, rng: self.rng.fork() };
        let mut taken = Vec::new();
        self.within(2 * WORK_MS_MAX, async {
            let failing = async {
                let ended = events.await;
                actors.join_all().await;
                over.store(true, Ordering::Relaxed);
                ended
            };
            let cutting = async { taken = self.cut_now_and_then(daemon, (&chain, &hosts), &over).await };
            tokio::join!(failing, chain.grow(&hosts, chain_rng, &over), cutting).0
        })
        .await?;
        futures::future::join_all(healing).await;
        self.check_calm()?;
        self.wait_for(&links).await?;
        self.settle(&clients, &healers).await?;

        let end: Vec<Tree> = healers.iter().map(|healer| healer.bricks[0].disk.tree()).collect();
        let mut required = 0;
        for taken in &taken {
            required += taken.check(&chain, &end).map_err(|what| format!("{what}; snapshot at {} ms", taken.ms))?;
        }
        match required {
            0 if !self.setup.faults.is_any() => Err("error: no snapshot had anything to prove".to_owned()),
            _ => Ok(()),
        }
    }

    async fn cut_now_and_then(
        &self,
        mut daemon: CutDaemon,
        (chain, hosts): (&Chain, &[Host]),
        over: &AtomicBool,
    ) -> Vec<Taken> {
        let sessions = |host: &Host| host.links.iter().map(|link| link.live_session()).collect::<Vec<_>>();
        let mut taken = Vec::new();
        for number in (1..).take_while(|_| !over.load(Ordering::Relaxed)) {
            tokio::time::sleep(Duration::from_millis(daemon.rng.between(50, 1_000))).await;
            let (done, before) = (chain.length(), hosts.iter().map(sessions).collect::<Vec<_>>());
            let Some(snapshot) = daemon.take(number).await else { continue };
            let steady = hosts.iter().zip(before).map(|(host, before)| sessions(host) == before).collect();
            let (ms, holders) = (self.stage.net.now_ms(), snapshot.sets.iter().flatten().map(|(id, _)| *id));
            self.stage.trace.step(&[number], || format!("{ms:>7} snapshot on {:?}", holders.collect::<Vec<_>>()));
            taken.push(Taken { ms, snapshot, done, steady });
        }
        taken
    }
}

impl Taken {
    /// Returns how many links it had to have.
    fn check(&self, chain: &Chain, end: &[Tree]) -> Result<usize, String> {
        for ((one, first), (other, second)) in self.snapshot.sets.iter().flat_map(|set| set.iter().zip(&set[1..])) {
            cov_mark::hit!(two_bricks_hold_a_snapshot);
            if let Some(what) = difference(first, second) {
                return Err(format!("holders: bricks {one} and {other} differ in {what}"));
            }
        }
        let trees: Vec<&Tree> = self.snapshot.sets.iter().map(|set| &set[0].1).collect();
        let has_paused = |host: usize| self.steady[host] && self.snapshot.paused.contains(&host.to_string());
        chain.check([&trees, &end.iter().collect::<Vec<_>>()], self.done, has_paused)
    }
}
