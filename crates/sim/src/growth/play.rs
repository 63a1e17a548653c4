//! One run: clients work while bricks come and go, then the faults end and the checks run.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use mortar_api::rebalance::Mode;
use mortar_distribute::Options;
use mortar_fakes::rng::Rng;
use mortar_types::{Errno, Fops};
use tokio::sync::{Notify, watch};

use super::admin::Admin;
use super::check::{self, Side};
use super::client::GrowthClient;
use super::config::{CLIENTS_MAX, Config, World};
use super::faults::GrowthFaults;
use super::mount::Mount;
use crate::actor::Stage;
use crate::link::{LinkOptions, Role};
use crate::net::Net;
use crate::scenario::Setup;
use crate::trace::Trace;
use crate::walk::{self, walk};

/// How long faults happen.
const FAULTS_MS: u64 = 9_000;
/// After the faults: for connections to come back and for bricks to notice dead clients.
const RECOVERY_MS: u64 = 10_000;
/// No operation takes longer once faults are over and connections are back.
const OPERATION_MS_MAX: u64 = 10_000;
/// The number in the trace of the clients that check the volume at the end.
const ASKING: usize = 8;

/// Runs the seed to its end. The error describes the first check that failed.
pub async fn play(setup: &Setup, trace: &Trace) -> Result<(), String> {
    let mut rng = Rng::new(setup.seed);
    let net = Net::start(setup.timed(rng.fork()));
    let planted = |plant| LinkOptions {
        compounds: false,
        promises: false,
        leads: false,
        role: Role::Mount,
        late_delivery: setup.faults.late_delivery,
        folder: "",
        plant,
    };
    let link_options = planted(setup.plant.filter(|plant| !plant.is_of_movers()));
    let mover_options = planted(setup.plant.filter(|plant| plant.is_of_movers()));
    let world = World {
        bricks: Arc::new(World::make_bricks(&mut rng, setup.faults.power_cut)),
        net: net.clone(),
        trace: trace.clone(),
        options: Options { by_gfid: rng.chance(50), lookup_optimize: rng.chance(80), ..Options::default() },
        processes: Arc::default(),
        movers: Arc::default(),
        clients: Arc::new([const { Notify::const_new() }; CLIENTS_MAX]),
        removed: Arc::default(),
        is_calm: Arc::new(AtomicBool::new(false)),
    };
    let stage = Stage::new(&net, trace, 0);
    let bricks = (0..rng.between(2, 3) as usize).collect();
    let (volume, follower) = watch::channel(Config { version: 1, bricks, leaving: BTreeSet::new() });
    let faults = GrowthFaults { world: world.clone(), set: setup.faults, rng: rng.fork() };
    let mut admin = Admin::new(world.clone(), volume, rng.fork(), mover_options);
    let mut clients = Vec::new();
    for number in 0..rng.between(2, CLIENTS_MAX as u64) as usize {
        let client = GrowthClient {
            number,
            world: world.clone(),
            stage: stage.clone(),
            rng: rng.fork(),
            volume: follower.clone(),
            operations: setup.operations,
            pause_ms: 2 * (FAULTS_MS + RECOVERY_MS) / setup.operations.max(1) as u64,
            link_options,
        };
        clients.push(tokio::spawn(client.run()));
    }
    let bounded_from = Arc::clone(&stage.bounded_from);
    let faults = tokio::spawn(async move {
        let net = faults.world.net.clone();
        faults.run(FAULTS_MS).await;
        *bounded_from.lock() = Some(net.now_ms() + RECOVERY_MS);
    });
    admin.run(rng.between(1, 3)).await?;
    faults.await.map_err(|error| format!("panic: {error}"))?;
    let mut mounts = Vec::new();
    for client in clients {
        mounts.push(client.await.map_err(|error| format!("panic: {error}"))??);
    }
    let (took, what) = stage.slowest.lock().clone();
    if took > OPERATION_MS_MAX {
        return Err(format!("bound: {what} took {took} ms"));
    }
    let end = End { world, stage, config: follower.borrow().clone(), rng, link_options };
    end.check(&mut admin, &mounts).await
}

struct End {
    world: World,
    stage: Stage,
    config: Config,
    rng: Rng,
    link_options: LinkOptions,
}

impl End {
    async fn check(mut self, admin: &mut Admin, mounts: &[Arc<Mount>]) -> Result<(), String> {
        for mount in mounts {
            mount.take(self.config.clone()).await;
        }
        self.wait_for_links().await?;
        let seen = self.ask_a_new_client().await?;
        check::everything_is_found(&self.sides(), &seen)?;
        check::layouts(&self.sides())?;
        seen.note_final(&self.stage.history);
        self.stage.history.check().map_err(|text| format!("history: {text}"))?;
        for mount in mounts {
            self.ask_an_old_client(mount, &seen).await?;
        }
        let parts = admin.job(Mode::Force, &[0, 1]).await?;
        if let Some(part) = parts.iter().find(|part| part.failures > 0) {
            return Err(format!("rebalance: fails in quiet: {:?}", part.examples));
        }
        let sides = self.sides();
        let layouts = check::layouts(&sides)?;
        check::everything_is_in_place(&sides, &layouts, &self.world.options.names)?;
        let again = self.ask_a_new_client().await?;
        check::everything_is_found(&sides, &again)?;
        if seen.names != again.names {
            return Err("rebalance: changes what a client sees".to_owned());
        }
        again.note_final(&self.stage.history);
        self.stage.history.check().map_err(|text| format!("history: after the last rebalance: {text}"))
    }

    fn sides(&self) -> Vec<Side> {
        let side =
            |brick: &usize| Side { name: format!("v-client-{brick}"), tree: self.world.bricks[*brick].disk.tree() };
        self.config.bricks.iter().map(side).collect()
    }

    async fn wait_for_links(&self) -> Result<(), String> {
        for _ in 0..200 {
            let processes = self.world.processes.lock().clone();
            let mut links =
                processes.iter().flat_map(|process| self.config.bricks.iter().map(|at| &process.links[*at]));
            if links.all(|link| link.session().is_some()) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err("bound: a connection does not come back".to_owned())
    }

    async fn ask_a_new_client(&mut self) -> Result<walk::Tree, String> {
        let options = LinkOptions { plant: None, ..self.link_options };
        let connections = self.world.connect(ASKING, &mut self.rng, options);
        self.wait_for_links().await?;
        let layer = self.world.layer(&self.config, &connections) as Arc<dyn Fops>;
        let seen = walk(&*layer).await;
        self.world.disconnect(&connections);
        seen
    }

    /// Checks that a client which worked through the run sees the same names as a new one, despite its caches.
    async fn ask_an_old_client(&self, mount: &Arc<Mount>, seen: &walk::Tree) -> Result<(), String> {
        for ((dir, name), gfid) in &seen.names {
            let found = walk::look_up(&**mount, *dir, name).await;
            if found.map(|stat| stat.gfid) != Ok(*gfid) {
                return Err(format!("old client: {dir}/{name:?} is {found:?}, should be {gfid}"));
            }
        }
        for dir in &seen.dirs {
            for name in self.stage.history.names_in(*dir) {
                if !seen.names.contains_key(&(*dir, name.clone())) {
                    let found = walk::look_up(&**mount, *dir, &name).await;
                    if found != Err(Errno::ENOENT) {
                        return Err(format!("old client: {dir}/{name:?} is {found:?}, should be gone"));
                    }
                }
            }
        }
        Ok(())
    }
}
