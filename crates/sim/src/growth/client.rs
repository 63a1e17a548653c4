//! A client host: a mount that follows the volume, and applications on it. It may die, and comes back as a new one.

use std::sync::Arc;
use std::time::Duration;

use mortar_fakes::rng::Rng;
use mortar_types::Fops;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::config::{Config, World};
use super::mount::Mount;
use crate::actor::{Actor, Stage};
use crate::link::LinkOptions;

/// The longest delay before a client learns of a change of the volume. It ends before a rebalance begins to change
/// layouts.
const HEARS_MS_MAX: u64 = 900;

pub(super) struct GrowthClient {
    pub(super) number: usize,
    pub(super) world: World,
    pub(super) stage: Stage,
    pub(super) rng: Rng,
    pub(super) volume: watch::Receiver<Config>,
    pub(super) operations: usize,
    pub(super) pause_ms: u64,
    pub(super) link_options: LinkOptions,
}

impl GrowthClient {
    /// Runs the client's applications to their end, and returns the last mount.
    pub(super) async fn run(mut self) -> Result<Arc<Mount>, String> {
        let mut incarnation = 0;
        loop {
            let connections = self.world.connect(self.number, &mut self.rng, self.link_options);
            self.volume.mark_unchanged();
            let mount = Mount::new(&self.world, connections, self.volume.clone());
            let following = tokio::spawn(follow(Arc::clone(&mount), self.volume.clone(), self.rng.fork()));
            let mut actors = self.actors(&mount, incarnation);
            let killed = self.world.clients[self.number].notified();
            let all = async {
                while let Some(ended) = actors.join_next().await {
                    ended.map_err(|error| format!("panic: an operation did not come to its end: {error}"))?;
                }
                Ok::<(), String>(())
            };
            let ended = tokio::select! {
                biased;
                ended = all => Some(ended),
                () = killed => None,
            };
            if let Some(ended) = ended {
                return ended.map(|()| mount);
            }
            self.world.disconnect(&mount.connections);
            following.abort();
            actors.abort_all();
            self.world.note(55, self.number, || format!("client {} is dead", self.number));
            tokio::time::sleep(Duration::from_millis(self.rng.between(10, 1_500))).await;
            incarnation += 1;
            self.operations /= 2;
        }
    }

    fn actors(&mut self, mount: &Arc<Mount>, incarnation: u64) -> JoinSet<()> {
        let mut actors = JoinSet::new();
        for thread in 0..2 {
            let number = (self.number as u64 + 1) * 64 + incarnation * 2 + thread;
            let name = format!("c{}.{incarnation}.{thread}", self.number);
            let fops = Arc::clone(mount) as Arc<dyn Fops>;
            let mut actor = Actor::new(name, fops, self.rng.fork(), self.stage.clone(), number);
            actor.clock_skew = self.rng.below(20) as i64 - 10;
            actor.delivers_mail = thread == 1;
            let watched = Arc::clone(mount);
            actor.steadiness = Some(Arc::new(move || watched.steadiness()));
            actors.spawn(actor.run(self.operations, self.pause_ms));
        }
        actors
    }
}

async fn follow(mount: Arc<Mount>, mut volume: watch::Receiver<Config>, mut rng: Rng) {
    while volume.changed().await.is_ok() {
        tokio::time::sleep(Duration::from_millis(rng.below(HEARS_MS_MAX))).await;
        let config = volume.borrow_and_update().clone();
        mount.take(config).await;
    }
}
