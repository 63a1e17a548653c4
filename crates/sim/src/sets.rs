//! Several replica sets under distribute, and clients that work on the same names: they make, move and remove files and whole
//! trees of directories, each in the way of the others.
//!
//! ```text
//!  actors → Distribute → Replicate (per set) → Link ─┐
//!  healers (per set) → ReplicaSet → Link ────────────┴→ Net → brick sessions → Locks → Disk
//! ```
//!
//! No operation waits for ever. Without faults, none fails except with an ordinary refusal, and no client gives up a
//! brick. In the end all clients remove everything concurrently, and nothing is left.
//!
//! The same clients, bricks and healers also play [`crate::rules`], on one replica set or on several.

mod cuts;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use mortar_brick::upcall::BACK_WITHIN;
use mortar_distribute::{Distribute, Options};
use mortar_fakes::disk::{Disk, Node, Tree};
use mortar_fakes::rng::Rng;
use mortar_heal::{ReplicaSet, hook};
use mortar_logic::pool::fence;
use mortar_logic::shard::{MARKERS, PIECES};
use mortar_replicate::Replicate;
use mortar_set::SetLayer;
use mortar_types::{Fops, Gfid};
use mortar_volume::locks::HeldLocks;
use mortar_volume::patience::Patience;
use mortar_volume::switch::Switch;
use tokio::task::JoinHandle;

use crate::actor::{Actor, Stage};
use crate::brick::Brick;
use crate::faults::{self, Faults};
use crate::growth::check::{self, Side};
use crate::kernel::Kernel;
use crate::lead::{LEADING, Lead};
use crate::link::{Link, LinkOptions, Role};
use crate::managed::{MOVING, ManagedVolume, Reconnect, VolumeAdmin};
use crate::net::Net;
use crate::pair::Event;
use crate::plant::Plant;
use crate::replicas::{HealOnRefusal, Replicas, handles, heal_now_and_then, heal_to_the_end, may_have_gaps};
use crate::rules::{Host, Rule, Together};
use crate::scenario::{FAULTS_MS, RECOVERY_MS, Scenario, Setup};
use crate::trace::Trace;
use crate::walk::{self, walk};
use crate::witness::{Pool, member};

/// The time limit of an operation once faults are over and connections are back. Making or removing a whole tree counts
/// as one operation.
const OPERATION_MS_MAX: u64 = 10_000;
/// Actors that still work this long after the faults count as hung.
const WORK_MS_MAX: u64 = 60_000;
/// How long all clients may take to remove everything.
const REMOVAL_MS_MAX: u64 = 30_000;
/// For what `shard` does in the background: storing times, and removing the pieces of removed files.
const SWEPT_MS: u64 = 15_000;
/// How long a client caches which copies of a file are good (`replicate`'s `BELIEVED_AT_MOST`).
const STALE_MS: u64 = 2_000;
/// How long a patient call waits: the default of `network.ping-timeout`.
const PATIENCE: Duration = Duration::from_secs(42);
/// One for each level of an actor's tree.
const SETTLING_WALKS: usize = 3;
/// The number in the trace of the first healer; `ASKING` is that of the client that checks the volume at the end.
const HEALING: usize = 10;
const ASKING: usize = 8;

struct SetsClient {
    host: faults::Client,
    links: Vec<Arc<Link>>,
    layers: ClientLayers,
    volume: Arc<dyn Fops>,
    /// The kernel and mount above the client's layers, in runs with caches.
    mount: Option<Arc<Kernel>>,
}

enum ClientLayers {
    /// Built once, with random options.
    Fixed(Vec<Arc<Replicate>>),
    Managed(Arc<Switch>),
}

impl SetsClient {
    fn sets(&self) -> Vec<Arc<dyn SetLayer>> {
        match &self.layers {
            ClientLayers::Fixed(sets) => sets.iter().map(|set| Arc::clone(set) as _).collect(),
            ClientLayers::Managed(switch) => switch.graph().sets().iter().map(|set| Arc::clone(&set.layer)).collect(),
        }
    }

    fn is_dead(&self) -> bool {
        self.links.iter().any(|link| link.has_ended())
    }

    fn as_host(&self) -> Host {
        Host { volume: Arc::clone(&self.volume), links: self.links.clone() }
    }
}

struct Healer {
    replicas: Replicas,
    links: Vec<Arc<Link>>,
    set: Arc<ReplicaSet>,
    bricks: Vec<Arc<Brick>>,
}

struct SetsPlay {
    setup: Setup,
    stage: Stage,
    bricks: Vec<Arc<Brick>>,
    /// The pool, when it is the sets' witness.
    pool: Option<Arc<Pool>>,
    managed: Option<Arc<ManagedVolume>>,
    options: Options,
    link_options: LinkOptions,
    rng: Rng,
}

/// Runs the seed to its end. The error describes the first check that failed.
pub(crate) async fn play(setup: &Setup, trace: &Trace) -> Result<(), String> {
    let mut rng = Rng::new(setup.seed);
    let net = Net::start(setup.timed(rng.fork()));
    let count = setup.scenario.sets() * setup.scenario.bricks();
    let brick = |id| {
        let is_arbiter = setup.scenario.arbiter() == Some(id);
        Brick::new(
            id,
            Disk::new(format!("brick{id}"), rng.fork(), setup.faults.cuts_power(), is_arbiter),
            !setup.unlisted,
        )
    };
    let bricks: Vec<Arc<Brick>> = (0..count).map(brick).collect();
    // Without a witness, a brick that was away before a blackout may come back first and serve old names.
    let needs_witness = setup.rule.is_some() && setup.faults.blackout && (setup.faults.kill || setup.faults.partition);
    let is_witnessed = setup.scenario == Scenario::Witness
        || setup.scenario == Scenario::TwoByTwo
            && !setup.unwitnessed
            && (rng.chance(50) || needs_witness || setup.faults.pair.is_some());
    bricks.iter().filter(|_| setup.snapshots).for_each(|brick| brick.take_snapshots());
    let sets = if setup.has_admin() { 1 } else { setup.scenario.sets() };
    let pool = Pool::new(setup.scenario, sets, &net, trace).map_err(|error| error.to_string())?;
    if setup.scenario.bricks() == 2 {
        pool.set(fence::OPTION, if is_witnessed { fence::WITNESS } else { "none" })?;
    }
    let managed = setup.managed.then(|| ManagedVolume::new(setup, Arc::clone(&pool))).transpose()?;
    for brick in bricks.iter().filter(|_| setup.managed) {
        brick.disk.set_node(member(brick.id % setup.scenario.bricks()).to_string());
    }
    let pool = is_witnessed.then_some(pool);
    let stale_ms = if setup.faults.may_lose_copies() { STALE_MS } else { 0 };
    let options = Options { by_gfid: rng.chance(50), lookup_optimize: rng.chance(80), ..Options::default() };
    let link_options = LinkOptions {
        compounds: matches!(setup.plant, None | Some(Plant::PresumedStopped)) && rng.chance(60),
        promises: setup.caches,
        leads: setup.leads,
        role: Role::Mount,
        late_delivery: setup.faults.late_delivery,
        folder: "",
        plant: setup.plant,
    };
    let stage = Stage::new(&net, trace, stale_ms);
    let mut play = SetsPlay { setup: *setup, stage, bricks: bricks.clone(), pool, managed, options, link_options, rng };
    for replicas in play.sets().filter(|_| setup.leads) {
        let witness = play.pool.as_ref().map(|pool| pool.of(replicas, LEADING));
        Lead::install(replicas, &bricks[replicas.bricks()], (&net, trace), play.rng.fork(), link_options, witness);
    }
    let result = match setup.rule {
        Some(rule) => play.run_rule(rule).await,
        None if setup.snapshots => play.run_cuts().await,
        None => play.run().await,
    };
    trace.add_repeats(bricks.iter().map(|brick| brick.disk.repeats()).sum());
    bricks.iter().for_each(|brick| brick.retire());
    result
}

impl SetsPlay {
    fn sets(&self) -> impl Iterator<Item = Replicas> + use<> {
        let scenario = self.setup.scenario;
        (0..scenario.sets()).map(move |number| Replicas { number, scenario })
    }

    fn connect(&mut self, owner: usize, options: LinkOptions) -> Vec<Arc<Link>> {
        let Stage { net, trace, .. } = &self.stage;
        let rng = &mut self.rng;
        self.bricks.iter().map(|brick| Link::new(owner, brick, net, rng.fork(), trace, options)).collect()
    }

    /// Connects new processes, with the numbers from `first` on.
    fn reconnect(&self, first: usize, options: LinkOptions) -> Reconnect {
        let (Stage { net, trace, .. }, bricks) = (self.stage.clone(), self.bricks.clone());
        let (mut rng, mut next) = (self.rng.clone(), first);
        Reconnect::new(Box::new(move || {
            next += 1;
            bricks.iter().map(|brick| Link::new(next - 1, brick, &net, rng.fork(), &trace, options)).collect()
        }))
    }

    fn client(&mut self, number: usize) -> SetsClient {
        let links = self.connect(number, self.link_options);
        let (volume, layers) = match &self.managed {
            Some(managed) => {
                let switch = managed.mount(number, &links, self.rng.fork());
                (Arc::clone(&switch) as Arc<dyn Fops>, ClientLayers::Managed(switch))
            }
            None => self.fixed_layers(number, &links),
        };
        let patient = self.setup.patient;
        let locks = (patient || self.setup.rule == Some(Rule::Locks)).then(|| HeldLocks::new(Arc::clone(&volume)));
        let volume = locks.clone().map_or(volume, |locks| locks as Arc<dyn Fops>);
        let top = |below: Arc<dyn Fops>| match locks.clone().filter(|_| patient) {
            Some(locks) => Patience::new(below, locks, |_, waited| waited < PATIENCE),
            None => below,
        };
        let mount = self.setup.caches.then(|| Kernel::with_top(Arc::clone(&volume), top));
        let volume = mount.clone().map_or_else(|| top(volume), |mount| mount as Arc<dyn Fops>);
        let host = faults::Client::new(number, &links);
        let volume = host.applications(volume);
        SetsClient { host, links, volume, mount, layers }
    }

    fn fixed_layers(&mut self, number: usize, links: &[Arc<Link>]) -> (Arc<dyn Fops>, ClientLayers) {
        let mut sets = Vec::new();
        for replicas in self.sets() {
            let options = mortar_replicate::Options {
                asks_leads: self.setup.leads,
                witness: self.setup.scenario == Scenario::Witness
                    || self.setup.faults.pair.is_some() && self.pool.is_some(),
                ..replicas.options(&mut self.rng)
            };
            let set = Replicate::new(options, handles(&links[replicas.bricks()]));
            if let Some(pool) = &self.pool {
                set.set_witness(pool.of(replicas, number));
            }
            let healer = || {
                let healed = replicas.healer(handles(&links[replicas.bricks()]));
                hook::Healer::spawn(ReplicaSet { is_witnessed: self.pool.is_some(), ..healed })
            };
            if matches!(self.setup.faults.pair, Some([_, Event::NewDisk | Event::LostBrick])) {
                // Beside a new brick and one that is behind, calls depend on the mount's own heals.
                set.set_heal_hook(healer());
            } else if self.setup.patient && self.setup.faults.only_delay() {
                set.set_heal_hook(Arc::new(HealOnRefusal(healer())));
            }
            sets.push(set);
        }
        let subvolumes: Vec<_> = sets.iter().map(|set| Arc::clone(set) as Arc<dyn Fops>).collect();
        let volume: Arc<dyn Fops> = match &subvolumes[..] {
            [only] => Arc::clone(only),
            _ => Distribute::new("v-dht", subvolumes, self.options.clone()),
        };
        (volume, ClientLayers::Fixed(sets))
    }

    fn healer(&mut self, replicas: Replicas) -> Healer {
        // Healers have no planted bugs.
        let links = self.connect(
            HEALING + replicas.number,
            LinkOptions { plant: None, promises: false, role: Role::Healer, ..self.link_options },
        );
        let set = replicas.healer(handles(&links[replicas.bricks()]));
        let set = Arc::new(ReplicaSet { is_witnessed: self.pool.is_some(), ..set });
        Healer { replicas, links, set, bricks: self.bricks[replicas.bricks()].to_vec() }
    }

    fn actor(&mut self, client: &SetsClient, at: usize, thread: u64) -> Actor {
        let volume = Arc::clone(&client.volume);
        let number = (at as u64 + 1) * 8 + thread;
        let mut actor = Actor::new(format!("c{at}.{thread}"), volume, self.rng.fork(), self.stage.clone(), number);
        actor.clock_skew = self.rng.below(20) as i64 - 10;
        actor.grows_trees = thread > 0;
        // A listing must be complete even while bricks are away.
        let managed = self.managed.clone();
        actor.steadiness = Some(Arc::new(move || Some(managed.as_ref().map_or(0, |volume| volume.sets() as u64))));
        actor
    }

    async fn run(mut self) -> Result<(), String> {
        let clients: Vec<SetsClient> = (0..self.rng.between(2, 3) as usize).map(|at| self.client(at)).collect();
        let healers: Vec<Healer> = self.sets().map(|replicas| self.healer(replicas)).collect();
        let over = Arc::new(AtomicBool::new(false));
        let healing = self.heal_meanwhile(&healers, &over);
        let links = all_links(&clients, &healers);
        let events = self.events(&clients, &links);
        let pause = self.setup.pause_ms(1);
        let mut actors = Vec::new();
        for (at, client) in clients.iter().enumerate() {
            for thread in 0..2 {
                actors.push(tokio::spawn(self.actor(client, at, thread).run(self.setup.operations, pause)));
            }
        }
        events.await?;
        *self.stage.bounded_from.lock() = Some(self.stage.net.now_ms() + RECOVERY_MS);
        self.within(WORK_MS_MAX, async {
            for actor in actors {
                actor.await.map_err(|error| format!("panic: an operation did not come to its end: {error}"))?;
            }
            Ok(())
        })
        .await?;
        let (took, what) = self.stage.slowest.lock().clone();
        if took > OPERATION_MS_MAX {
            return Err(format!("bound: {what} took {took} ms"));
        }
        self.check_calm()?;
        self.wait_for(&links).await?;
        if self.setup.faults.needs_syncs() {
            for (at, mount) in clients.iter().enumerate().filter_map(|(at, client)| Some((at, client.mount.clone()?))) {
                mount.all_done().await;
                Actor::who_asks(at, mount, &self.stage).sync_everything().await;
            }
        }
        self.settle(&clients, &healers).await?;
        self.check_tree().await?;
        self.remove_everything(&clients).await?;
        over.store(true, Ordering::Relaxed);
        for task in healing {
            task.await.map_err(|error| format!("panic: a heal did not come to its end: {error}"))?;
        }
        self.settle(&clients, &healers).await?;
        // A write that ends half-way may leave a piece ("Limits" in docs/virtual-machines.md).
        let may_end_writes = self.setup.faults.may_lose_unsynced() || self.stage.first_error.lock().is_some();
        if !(self.setup.sharded && may_end_writes) {
            if self.setup.sharded && self.check_nothing_is_left(&healers).is_err() {
                // Pieces stay while the bricks hold their file for a lost client, and the sweeper's pauses double.
                tokio::time::sleep(2 * BACK_WITHIN).await;
                self.settle(&clients, &healers).await?;
            }
            self.check_nothing_is_left(&healers)?;
        }
        self.check_calm()
    }

    /// Plays one of the rules for hosts that work at the same moment, in place of [`Self::run`].
    async fn run_rule(mut self, rule: Rule) -> Result<(), String> {
        self.bricks.iter().for_each(|brick| brick.disk.open_for_repeats());
        let clients: Vec<SetsClient> = (0..self.rng.between(2, 3) as usize).map(|at| self.client(at)).collect();
        let healers: Vec<Healer> = self.sets().map(|replicas| self.healer(replicas)).collect();
        let over = Arc::new(AtomicBool::new(false));
        let healing = self.heal_meanwhile(&healers, &over);
        let links = all_links(&clients, &healers);
        self.wait_for(&links).await?;
        let together = Together::new(rule, &self.setup, &self.stage, &mut self.rng);
        let hosts: Vec<Host> = clients.iter().map(SetsClient::as_host).collect();
        let work = together.begin(&hosts, &mut self.rng).await?;
        self.events(&clients, &links).await?;
        self.within(WORK_MS_MAX, work).await?;
        together.check()?;
        self.check_calm()?;
        self.wait_for(&links).await?;
        over.store(true, Ordering::Relaxed);
        for task in healing {
            task.await.map_err(|error| format!("panic: a heal did not come to its end: {error}"))?;
        }
        self.settle(&clients, &healers).await?;
        let client = self.client(ASKING);
        self.wait_for(std::slice::from_ref(&client.links)).await?;
        together.check_end(&client.as_host(), ASKING).await
    }

    /// Starts the tasks that heal, and that lift the witness's fences, until `over` is set.
    fn heal_meanwhile(&mut self, healers: &[Healer], over: &Arc<AtomicBool>) -> Vec<JoinHandle<()>> {
        let mut healing = Vec::new();
        for healer in healers {
            healing.push(tokio::spawn(heal_now_and_then(Arc::clone(&healer.set), self.rng.fork(), Arc::clone(over))));
            if let Some(pool) = &self.pool {
                let (pool, bricks, over) = (Arc::clone(pool), healer.bricks.clone(), Arc::clone(over));
                healing.push(tokio::spawn(lift_now_and_then(pool, bricks, over)));
            }
        }
        healing
    }

    /// The faults, and beside them the admin's work on a managed volume.
    fn events(
        &mut self,
        clients: &[SetsClient],
        links: &[Vec<Arc<Link>>],
    ) -> impl Future<Output = Result<(), String>> + use<> {
        let (mut links, scenario) = (links.to_vec(), self.setup.scenario);
        let options = LinkOptions { promises: false, role: Role::Mover, ..self.link_options };
        let members = if self.setup.has_admin() && scenario.sets() > 1 { scenario.bricks() } else { 0 };
        let movers: Vec<_> = (0..members).map(|number| self.connect(MOVING + number, options)).collect();
        links.extend(movers.clone());
        let admin = self.managed.clone().filter(|_| self.setup.has_admin()).map(|volume| {
            let (bricks, has_shrunk) = (self.bricks.clone(), Arc::clone(&self.stage.has_shrunk));
            let reconnect = self.setup.faults.pair.map(|_| self.reconnect(MOVING + members, options));
            let admin = VolumeAdmin { volume, bricks, movers: movers.clone().into(), reconnect, has_shrunk };
            tokio::spawn(admin.run(self.rng.fork()))
        });
        let faults = Faults {
            scenario,
            set: self.setup.faults,
            bricks: self.bricks.clone(),
            links,
            clients: clients.iter().map(|client| client.host.clone()).collect(),
            movers,
            witness: self.pool.clone(),
            stage: self.stage.clone(),
            rng: self.rng.fork(),
        };
        async move {
            faults.run(FAULTS_MS).await;
            let Some(admin) = admin else { return Ok(()) };
            admin.await.map_err(|error| format!("panic: a job did not come to its end: {error}"))??;
            // Clients take up the last volfile.
            tokio::time::sleep(Duration::from_millis(STALE_MS)).await;
            Ok(())
        }
    }

    /// Checks that in a run without faults no change failed and no brick was fenced.
    fn check_calm(&self) -> Result<(), String> {
        if self.setup.faults.is_any() {
            return Ok(());
        }
        if let Some(asked) = self.pool.as_ref().and_then(|pool| pool.first_asked()) {
            return Err(format!("witness: a healthy brick is given up: {asked}"));
        }
        self.stage.first_error.lock().clone().map_or(Ok(()), |error| Err(format!("error: {error}")))
    }

    /// Runs `work`. If it takes longer than `ms`, fails with the list of the changes that actors wait for.
    async fn within(&self, ms: u64, work: impl Future<Output = Result<(), String>>) -> Result<(), String> {
        let ended = tokio::time::timeout(Duration::from_millis(ms), work).await;
        ended.unwrap_or_else(|_| Err(format!("hang: {:?}", self.stage.under_way.lock().values().collect::<Vec<_>>())))
    }

    async fn wait_for(&self, links: &[Vec<Arc<Link>>]) -> Result<(), String> {
        for _ in 0..200 {
            if links.iter().flatten().all(|link| link.session().is_some() || !link.is_wanted()) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err("bound: a connection does not come back".to_owned())
    }

    /// Makes clients finish their changes and give back their locks, heals each set, and checks that its copies are
    /// equal.
    async fn settle(&self, clients: &[SetsClient], healers: &[Healer]) -> Result<(), String> {
        join_all(clients.iter().filter_map(|client| client.mount.as_ref()).map(|mount| mount.all_done())).await;
        if self.setup.sharded {
            tokio::time::sleep(Duration::from_millis(SWEPT_MS)).await;
        }
        join_all(clients.iter().flat_map(SetsClient::sets).map(async |set| set.quiesce().await)).await;
        for lead in self.bricks.iter().filter_map(|brick| brick.lead()) {
            lead.quiesce().await;
        }
        let has_gaps = may_have_gaps(&self.setup, clients.iter().any(SetsClient::is_dead)).await;
        for healer in self.still_in_volume(healers) {
            heal_to_the_end(&healer.set, &healer.bricks, has_gaps).await?;
            let trees: Vec<Tree> = healer.bricks.iter().map(|brick| brick.disk.tree()).collect();
            healer.replicas.compare(&healer.set, &trees)?;
        }
        Ok(())
    }

    /// Checks that a new client finds every file, and that the history explains what it sees.
    async fn check_tree(&mut self) -> Result<(), String> {
        let client = self.client(ASKING);
        self.wait_for(std::slice::from_ref(&client.links)).await?;
        // Lookups settle the directories on which the sets differ, and may rename them (ADR 31).
        let mut walks_left = if self.may_be_uneven() { SETTLING_WALKS } else { 0 };
        let is_whole = |seen: walk::Tree| check::everything_is_found(&self.sides(), &seen).map(|()| seen);
        let seen = loop {
            match walk(&*client.volume).await.and_then(is_whole) {
                Err(_) if walks_left > 0 => walks_left -= 1,
                seen => break seen?,
            }
        };
        client.links.iter().for_each(Link::end);
        seen.note_final(&self.stage.history);
        self.stage.history.check().map_err(|text| format!("history: {text}"))
    }

    /// Whether a power cut may have undone more on one replica set than on another.
    const fn may_be_uneven(&self) -> bool {
        self.setup.scenario.sets() > 1 && self.setup.faults.may_lose_unsynced()
    }

    /// The first copy of each set, without pieces and markers.
    fn sides(&self) -> Vec<Side> {
        let tree = |replicas: &Replicas| {
            let mut tree = self.bricks[replicas.bricks().start].disk.tree();
            tree.nodes.retain(|gfid, _| ![PIECES, MARKERS].contains(gfid));
            tree
        };
        self.sets().map(|replicas| Side { name: format!("set {}", replicas.number), tree: tree(&replicas) }).collect()
    }

    /// Runs `rm -rf` of everything on all clients concurrently. Fails if any of them reports an error.
    async fn remove_everything(&mut self, clients: &[SetsClient]) -> Result<(), String> {
        let alive = clients.iter().enumerate().filter(|(_, client)| !client.is_dead());
        let actors: Vec<Actor> = alive.map(|(at, client)| self.actor(client, at, 9)).collect();
        let removed = actors.into_iter().map(|mut actor| async move { actor.empty(Gfid::ROOT).await });
        self.within(REMOVAL_MS_MAX, async {
            let said = join_all(removed).await.concat();
            if said.is_empty() { Ok(()) } else { Err(format!("rm -rf: {said:?}")) }
        })
        .await
    }

    fn still_in_volume<'a>(&self, healers: &'a [Healer]) -> &'a [Healer] {
        &healers[..self.managed.as_ref().map_or(healers.len(), |volume| volume.sets())]
    }

    fn check_nothing_is_left(&self, healers: &[Healer]) -> Result<(), String> {
        // No listing shows these, and they have no data: a link file whose removal has failed, and a directory that a power
        // cut has left on one replica set.
        let (has_failures, is_uneven) = (self.setup.faults.may_lose_copies(), self.may_be_uneven());
        let may_stay = |node: &Node| has_failures && node.mode & 0o7777 == 0o1000 || is_uneven && node.is_dir();
        for healer in self.still_in_volume(healers) {
            let stay = [Gfid::ROOT, healer.set.parking_gfid(), PIECES, MARKERS];
            let tree = healer.bricks[0].disk.tree();
            if let Some(node) = tree.nodes.values().find(|node| !stay.contains(&node.gfid) && !may_stay(node)) {
                return Err(format!("rm -rf: leaves {} on set {}: {node:?}", node.gfid, healer.replicas.number));
            }
        }
        Ok(())
    }
}

/// The connections of all clients, and then those of the healers.
fn all_links(clients: &[SetsClient], healers: &[Healer]) -> Vec<Vec<Arc<Link>>> {
    clients.iter().map(|client| &client.links).chain(healers.iter().map(|healer| &healer.links)).cloned().collect()
}

async fn lift_now_and_then(pool: Arc<Pool>, bricks: Vec<Arc<Brick>>, over: Arc<AtomicBool>) {
    while !over.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(500)).await;
        pool.lift(&bricks).await;
    }
}
