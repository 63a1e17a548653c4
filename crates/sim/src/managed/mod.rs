//! A volume as users run it: the pool writes volfiles, and each process builds its layers from them.
//!
//! ```text
//!  applications → HeldLocks → Switch → [shard → distribute → replicate] → Link
//!  admin → pool → volfiles ─────┘      movers → [distribute → replicate] → Link
//! ```

mod admin;
mod wiring;

use std::sync::Arc;
use std::time::Duration;

use mortar_fakes::rng::Rng;
use mortar_pool::volgen::{self, Trust};
use mortar_volume::graph::{BrickSet, Graph, GraphOptions, GraphUser};
use mortar_volume::switch::{Limits, Switch};
use mortar_wire::volfile::Volfile;
use tokio::sync::watch;

use crate::link::Link;
use crate::replicas::handles;
use crate::scenario::{Scenario, Setup};
use crate::witness::Pool;
pub(crate) use admin::{MOVING, Reconnect, VolumeAdmin};
use wiring::Links;

/// The longest delay before a client learns of a new volfile. It ends before a rebalance begins to change layouts.
const HEARS_MS_MAX: u64 = 900;
/// As in the daemon.
const REMOVED_BRICK_SERVES: Duration = Duration::from_secs(2);
/// These need the machine's clock or name, or are part of [`crate::kernel`].
const TURNED_OFF: [&str; 4] =
    ["features.ctime", "cluster.choose-local", "performance.quick-read", "performance.open-behind"];

pub(crate) struct ManagedVolume {
    scenario: Scenario,
    pool: Arc<Pool>,
    /// The clients' volfile.
    volfile: watch::Sender<Arc<str>>,
}

fn sets_in(volfile: &str) -> usize {
    volfile.matches("type cluster/replicate").count()
}

impl ManagedVolume {
    pub(crate) fn new(setup: &Setup, pool: Arc<Pool>) -> Result<Arc<Self>, String> {
        TURNED_OFF.iter().try_for_each(|key| pool.set(key, "off"))?;
        if setup.sharded {
            pool.set("features.shard", "on")?;
        }
        wiring::seed_gfids(setup.seed);
        let volume = Self { scenario: setup.scenario, pool, volfile: watch::Sender::new("".into()) };
        volume.publish();
        Ok(Arc::new(volume))
    }

    /// The number of replica sets that the volume has now.
    pub(crate) fn sets(&self) -> usize {
        self.pool.volume().bricks.len() / self.scenario.bricks()
    }

    /// A client's layers, which follow the volume for the rest of the run.
    pub(crate) fn mount(&self, client: usize, links: &[Arc<Link>], mut rng: Rng) -> Arc<Switch> {
        let (mut announced, newest) = (self.volfile.subscribe(), self.volfile.subscribe());
        let (hear, heard) = watch::channel(Arc::clone(&newest.borrow()));
        let graph = self.graph(&newest.borrow(), GraphUser::Client, client, links);
        let switch = Switch::new(graph, Limits::default(), heal_on_access);
        let following = Arc::clone(&switch);
        tokio::spawn(self.stop_removed_bricks(&switch, links));
        tokio::spawn(async move {
            let fetch = || async { hear.send(Arc::clone(&newest.borrow())).is_ok() };
            let listen = async {
                while announced.changed().await.is_ok() {
                    // A client hears of a removal at once, long before the bricks stop.
                    let used = following.graph().sets().len();
                    let shrunk = announced.wait_for(|text| sets_in(text) < used);
                    drop(tokio::time::timeout(Duration::from_millis(rng.below(HEARS_MS_MAX)), shrunk).await);
                    fetch().await;
                }
            };
            futures::join!(listen, following.follow_texts(heard, fetch));
        });
        switch
    }

    /// A daemon stops the bricks that are removed. Here they run on, and only a client that still uses them loses them.
    fn stop_removed_bricks(&self, switch: &Arc<Switch>, links: &[Arc<Link>]) -> impl Future<Output = ()> + use<> {
        let (mut announced, switch) = (self.volfile.subscribe(), Arc::clone(switch));
        let second_set = links[self.scenario.bricks()..].to_vec();
        async move {
            for sets in [2, 1] {
                if announced.wait_for(|text| sets_in(text) == sets).await.is_err() {
                    return;
                }
            }
            tokio::time::sleep(REMOVED_BRICK_SERVES).await;
            if switch.graph().sets().len() > 1 {
                cov_mark::hit!(client_outlasts_removed_bricks);
                second_set.iter().for_each(Link::dismiss);
            }
        }
    }

    fn graph(&self, text: &str, user: GraphUser, client: usize, links: &[Arc<Link>]) -> Graph {
        let links = Links { client, bricks: handles(links), scenario: self.scenario, pool: Arc::clone(&self.pool) };
        let volfile = Volfile::parse(text).expect("the pool writes volfiles");
        let options = GraphOptions { user, ..GraphOptions::new("sim", "/v") };
        Graph::build_with(&volfile, options, Arc::new(links)).expect("the pool's volfiles run")
    }

    fn publish(&self) {
        self.volfile.send_replace(volgen::client(&self.pool.volume(), Trust::Trusted).into());
    }
}

fn heal_on_access(sets: &[BrickSet]) {
    mortar_heal::hook::attach(sets).expect("the pool's replica sets can be healed");
}
