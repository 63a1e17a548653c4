//! One run: clients work while faults happen, then the faults end, the copies are healed and the checks run.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mortar_fakes::disk::{BLOCK_BYTES, Disk, Tree};
use mortar_fakes::rng::Rng;
use mortar_heal::ReplicaSet;
use mortar_replicate::Replicate;
use mortar_set::SetLayer as _;
use mortar_types::fop::{Lookup, Read};
use mortar_types::{Context, Fd, Fops, Gfid, PROMISED_FOR, Pid};

use crate::actor::{Actor, BLOCKS, Stage, numbers};
use crate::brick::Brick;
use crate::faults::{Client, Faults};
use crate::history::{Register, THE_END, Value};
use crate::kernel::Kernel;
use crate::lead::Lead;
use crate::link::{Link, LinkHandle, LinkOptions, Role};
use crate::net::Net;
use crate::replicas::{Replicas, handles, heal_now_and_then, heal_to_the_end, may_have_gaps};
use crate::scenario::{FAULTS_MS, FaultSet, RECOVERY_MS, Scenario, Setup};
use crate::trace::Trace;
use crate::{growth, quota, sets};

/// No operation takes longer once faults are over and connections are back.
const OPERATION_MS_MAX: u64 = 10_000;
/// No run takes longer, faults included.
const RUN_MS_MAX: u64 = 400_000;
/// The longest pause between operations on a contended file: about as long as one operation takes.
const CONTENDED_PAUSE_MS: u64 = 20;
/// In some runs with caches, all actors rest during this period, so that all promises expire. The first client to
/// resume is then the sole client of directories.
const REST_MS: Range<u64> = 3_000..26_000;
/// Clients that begin to connect later than this may not have all bricks when their layers stop waiting for them.
const CONNECTS_WITHIN_MS: u64 = 1_000;
/// The directory that clients mount, where some do.
const HOME: &str = "home";

/// How long a client caches which copies of a file are good (`replicate`'s `BELIEVED_AT_MOST`).
const STALE_MS: u64 = 2_000;

/// What became of a run.
pub struct Report {
    pub hash: u64,
    pub steps: u64,
    /// How often a brick got a change again that it had made, and only repeated its reply.
    pub repeats: u64,
    /// The first check that failed.
    pub failure: Option<String>,
    pub lines: Vec<String>,
}

/// Runs one seed to its end, in a runtime of its own.
///
/// # Panics
///
/// When no runtime can be made.
pub fn run(setup: &Setup) -> Report {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without I/O needs nothing");
    let trace = Trace::new(setup.with_text);
    let failure = runtime.block_on(async {
        let play = async {
            match setup.scenario {
                _ if setup.quota => quota::play(setup, &trace).await,
                Scenario::Distribute => growth::play(setup, &trace).await,
                Scenario::Witness | Scenario::TwoByTwo | Scenario::TwoByThree => sets::play(setup, &trace).await,
                _ if setup.rule.is_some() || setup.managed => sets::play(setup, &trace).await,
                _ => {
                    let play = Play::new(setup, &trace);
                    let bricks = play.bricks.clone();
                    let result = play.run().await;
                    trace.add_repeats(bricks.iter().map(|brick| brick.disk.repeats()).sum());
                    bricks.iter().for_each(|brick| brick.retire());
                    result
                }
            }
        };
        match tokio::time::timeout(Duration::from_millis(RUN_MS_MAX), play).await {
            Ok(result) => result.err(),
            Err(_) => Some("hang: the run did not come to its end".to_owned()),
        }
    });
    runtime.shutdown_background();
    Report { hash: trace.hash(), steps: trace.steps(), repeats: trace.repeats(), failure, lines: trace.take_lines() }
}

struct Play {
    setup: Setup,
    replicas: Replicas,
    stage: Stage,
    bricks: Vec<Arc<Brick>>,
    links: Vec<Vec<Arc<Link>>>,
    clients: Vec<Arc<Replicate>>,
    heal_set: Arc<ReplicaSet>,
    link_options: LinkOptions,
    rng: Rng,
}

impl Play {
    fn new(setup: &Setup, trace: &Trace) -> Self {
        let mut rng = Rng::new(setup.seed);
        let net = Net::start(setup.timed(rng.fork()));
        let count = setup.scenario.bricks();
        let bricks: Vec<Arc<Brick>> = (0..count)
            .map(|id| {
                let is_arbiter = setup.scenario.arbiter() == Some(id);
                let disk = Disk::new(format!("brick{id}"), rng.fork(), setup.faults.cuts_power(), is_arbiter);
                Brick::new(id, disk, !setup.unlisted)
            })
            .collect();
        let link_options = LinkOptions {
            compounds: setup.plant.is_none() && rng.chance(60),
            promises: setup.caches,
            leads: setup.leads,
            role: Role::Mount,
            late_delivery: setup.faults.late_delivery,
            folder: "",
            plant: setup.plant,
        };
        let replicas = Replicas { number: 0, scenario: setup.scenario };
        if setup.leads {
            Lead::install(replicas, &bricks, (&net, trace), rng.fork(), link_options, None);
        }
        let clients_count = rng.between(2, 3) as usize;
        let mut links = Vec::new();
        let mut clients = Vec::new();
        for client in 0..clients_count {
            // The first client mounts the whole volume.
            let folder = if setup.folders && client > 0 { HOME } else { "" };
            let options = LinkOptions { folder, ..link_options };
            let own: Vec<Arc<Link>> =
                bricks.iter().map(|brick| Link::new(client, brick, &net, rng.fork(), trace, options)).collect();
            if !folder.is_empty() {
                // Pause the client until the directory that it mounts exists.
                own.iter().for_each(|link| link.stand_still(false));
            }
            let options = mortar_replicate::Options { asks_leads: setup.leads, ..replicas.options(&mut rng) };
            clients.push(Replicate::new(options, handles(&own)));
            links.push(own);
        }
        // The healer has no planted bug of its own.
        let healer_options = LinkOptions { plant: None, promises: false, role: Role::Healer, ..link_options };
        let own: Vec<Arc<Link>> =
            bricks.iter().map(|brick| Link::new(9, brick, &net, rng.fork(), trace, healer_options)).collect();
        let heal_set = Arc::new(replicas.healer(handles(&own)));
        links.push(own);
        let stale_ms = if setup.faults.may_lose_copies() { STALE_MS } else { 0 };
        let stage = Stage::new(&net, trace, stale_ms);
        Self { setup: *setup, replicas, stage, bricks, links, clients, heal_set, link_options, rng }
    }

    async fn run(mut self) -> Result<(), String> {
        let over = Arc::new(AtomicBool::new(false));
        let healing = tokio::spawn(heal_now_and_then(Arc::clone(&self.heal_set), self.rng.fork(), Arc::clone(&over)));
        let clients: Vec<Client> = (0..self.clients.len()).map(|at| Client::new(at, &self.links[at])).collect();
        let faults = Faults {
            scenario: self.setup.scenario,
            set: self.setup.faults,
            bricks: self.bricks.clone(),
            links: self.links.clone(),
            clients: clients.clone(),
            movers: Vec::new(),
            witness: None,
            stage: self.stage.clone(),
            rng: self.rng.fork(),
        };
        let is_pair = self.setup.faults.pair.is_some();
        let rests = if self.setup.caches && !is_pair && self.rng.chance(30) { REST_MS } else { 0..0 };
        let (mut actors, mut mounts, mut home) = (Vec::new(), Vec::new(), Gfid::ROOT);
        for (at, client) in self.clients.iter().enumerate() {
            let mut volume = Arc::clone(client) as Arc<dyn Fops>;
            if self.setup.caches {
                let mount = Kernel::above(volume);
                mounts.push(Arc::clone(&mount));
                volume = mount;
            }
            volume = clients[at].applications(volume);
            if at == 0 && self.setup.folders {
                let actor =
                    Actor::new("c0.home".to_owned(), Arc::clone(&volume), self.rng.fork(), self.stage.clone(), 1);
                home = actor.make_home(HOME).await.ok_or("error: the directory to be mounted is not made")?;
                self.links[1..self.clients.len()].iter().flatten().for_each(|link| link.go_on());
                if self.stage.net.now_ms() > CONNECTS_WITHIN_MS {
                    // The other clients' layers have waited for the bricks since the run began, and would go on with
                    // the first one that answers. A real mount begins to wait only now.
                    self.wait_for_links().await?;
                }
                if self.rng.chance(50) {
                    // Let all promises about the volume's root expire.
                    tokio::time::sleep(3 * PROMISED_FOR).await;
                }
            }
            let more = [(5, "drafts", self.setup.drafts), (6, "burst", self.setup.busy), (7, "log", self.setup.busy)];
            for (number, application, _) in more.into_iter().filter(|(.., runs)| *runs) {
                let (name, number) = (format!("c{at}.{application}"), (at as u64 + 1) * 8 + number);
                let mut actor = Actor::new(name, Arc::clone(&volume), self.rng.fork(), self.stage.clone(), number);
                (actor.bursts, actor.writes_log) = (application == "burst", application == "log");
                actor.drafts = application == "drafts";
                actor.settle_in(home, at > 0);
                // Their steps are many operations.
                let times = if actor.bursts || actor.drafts { 4 } else { 1 };
                actors.push(tokio::spawn(actor.run(self.setup.operations / times as usize, self.pause_ms() * times)));
            }
            for thread in 0..self.rng.between(1, 2) {
                let name = format!("c{at}.{thread}");
                let number = (at as u64 + 1) * 8 + thread;
                let mut actor = Actor::new(name, Arc::clone(&volume), self.rng.fork(), self.stage.clone(), number);
                actor.clock_skew = self.rng.below(20) as i64 - 10;
                actor.contended = self.setup.contended;
                actor.rests = rests.clone();
                actor.settle_in(home, at > 0);
                if self.setup.contended && actors.is_empty() {
                    actor.make_shared_file().await;
                }
                actors.push(tokio::spawn(actor.run(self.setup.operations, self.pause_ms())));
            }
        }
        tokio::time::sleep(Duration::from_millis(rests.end)).await;
        // In some runs a client dies, possibly with changes that it has answered but not yet sent.
        let dies = (self.setup.caches && !is_pair && self.rng.chance(25)).then(|| self.rng.index(self.clients.len()));
        let dying = dies.map(|client| {
            let (links, stage, wait) = (self.links[client].clone(), self.stage.clone(), self.rng.below(FAULTS_MS));
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(wait)).await;
                stage.history.die(&format!("c{client}"));
                links.iter().for_each(Link::end);
            })
        });
        faults.run(FAULTS_MS).await;
        if let Some(dying) = dying {
            dying.await.map_err(|error| format!("panic: {error}"))?;
        }
        *self.stage.bounded_from.lock() = Some(self.stage.net.now_ms() + RECOVERY_MS);
        for actor in actors {
            actor.await.map_err(|error| format!("panic: an operation did not come to its end: {error}"))?;
        }
        let (took, what) = self.stage.slowest.lock().clone();
        if took > OPERATION_MS_MAX {
            return Err(format!("bound: {what} took {took} ms"));
        }
        if self.setup.faults == (FaultSet { pause: true, ..FaultSet::NONE }) {
            let first_up = |links: &[Arc<Link>]| links.iter().filter_map(|link| link.first_up.get()).max().copied();
            let connected =
                self.links.iter().enumerate().filter_map(|(at, own)| Some((format!("c{at}"), first_up(own)?)));
            self.stage.delays.check(&self.stage.history, &connected.collect())?;
        }
        for (at, mount) in mounts.iter().enumerate() {
            mount.all_done().await;
            if self.setup.faults.needs_syncs() {
                let mut actor = Actor::who_asks(at, Arc::clone(mount) as Arc<dyn Fops>, &self.stage);
                actor.settle_in(home, at > 0);
                actor.sync_everything().await;
            }
        }
        for client in &self.clients {
            client.quiesce().await;
        }
        for lead in self.bricks.iter().filter_map(|brick| brick.lead()) {
            lead.quiesce().await;
        }
        self.wait_for_links().await?;
        if !self.setup.faults.is_any() && self.links.iter().flatten().any(|link| link.has_missed_folder()) {
            return Err("mount: a directory that had been made was not found".to_owned());
        }
        // A heal that is dropped in the middle would keep its locks: its connections live on here, unlike those of a
        // process that ends.
        over.store(true, Ordering::Relaxed);
        healing.await.map_err(|error| format!("panic: a heal did not come to its end: {error}"))?;
        let has_gaps = may_have_gaps(&self.setup, self.links.iter().flatten().any(|link| link.has_ended())).await;
        heal_to_the_end(&self.heal_set, &self.bricks, has_gaps).await?;
        let trees: Vec<Tree> = self.bricks.iter().map(|brick| brick.disk.tree()).collect();
        self.replicas.compare(&self.heal_set, &trees)?;
        self.note_final(&trees[0]);
        self.ask_a_new_client(&trees[0]).await?;
        self.stage.history.check().map_err(|text| format!("history: {text}"))
    }

    fn pause_ms(&self) -> u64 {
        self.setup.pause_ms(CONTENDED_PAUSE_MS)
    }

    async fn wait_for_links(&self) -> Result<(), String> {
        for _ in 0..200 {
            let mut all =
                self.links.iter().flatten().filter(|link| !link.has_ended()).map(|link| LinkHandle(Arc::clone(link)));
            if all.all(|link| link.is_up()) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err("bound: a connection does not come back".to_owned())
    }

    /// The state at the end is a read of every register.
    fn note_final(&self, tree: &Tree) {
        let began = self.stage.history.tick();
        let read = |register, value| self.stage.history.read(THE_END, register, value, began);
        for (gfid, node) in &tree.nodes {
            if node.is_dir() {
                for name in ["a", "b", "c", "d", "l0", "l1", "x", "y", "log", HOME] {
                    let value = node.entries.get(name.as_bytes()).map_or(Value::Absent, |gfid| Value::Inode(*gfid));
                    read(Register::Name(*gfid, Bytes::from_static(name.as_bytes())), value);
                }
                continue;
            }
            if node.nlink == 0 {
                // An unlinked file can be read only through an open fd.
                continue;
            }
            read(Register::Mode(*gfid), Value::Number((node.mode & 0o7777).into()));
            let number = node.xattrs.get("user.k").and_then(|value| value[..].try_into().ok());
            read(Register::Xattr(*gfid), Value::Number(number.map_or(0, u64::from_le_bytes)));
            if tree.nodes.values().any(|dir| dir.entries.get(&b"log"[..]) == Some(gfid)) {
                self.stage.history.read_log(THE_END, *gfid, &node.data, began);
                continue;
            }
            for (block, number) in (0..).zip(numbers(&node.data)) {
                read(Register::Block(*gfid, block), Value::Number(number));
            }
        }
    }

    /// Checks that a new client, with empty caches, sees what is on the disks.
    async fn ask_a_new_client(&mut self, tree: &Tree) -> Result<(), String> {
        let options = LinkOptions { plant: None, promises: false, ..self.link_options };
        let links: Vec<Arc<Link>> = self
            .bricks
            .iter()
            .map(|brick| Link::new(8, brick, &self.stage.net, self.rng.fork(), &self.stage.trace, options))
            .collect();
        let client = Replicate::new(self.replicas.options(&mut self.rng), handles(&links)) as Arc<dyn Fops>;
        let ctx = Context { pid: Pid(1), ..Context::default() };
        for (parent, dir) in tree.nodes.iter().filter(|(_, node)| node.is_dir()) {
            for (name, gfid) in &dir.entries {
                if *gfid == self.heal_set.parking_gfid() || *parent == self.heal_set.parking_gfid() {
                    continue;
                }
                let lookup = Lookup { gfid: Gfid::NULL, parent: *parent, flags: 0, name: name.clone(), xdata: None };
                let found = client.fop(&ctx, lookup).await;
                if found.as_ref().map(|reply| reply.stat.gfid) != Ok(*gfid) {
                    return Err(format!("new client: {parent}/{name:?} is {found:?}, should be {gfid}"));
                }
                let node = &tree.nodes[gfid];
                if node.is_dir() {
                    continue;
                }
                let size = (BLOCKS * BLOCK_BYTES as u64).max(node.data.len() as u64) as u32;
                let read = Read { gfid: *gfid, fd: Fd::ANONYMOUS, offset: 0, size, flags: 0, xdata: None };
                let data = client.fop(&ctx, read).await.map(|reply| reply.data);
                if data.as_ref().map(|data| &data[..]) != Ok(&node.data[..]) {
                    return Err(format!("new client: {gfid} reads {data:?}, should be {:?}", node.data));
                }
            }
        }
        Ok(())
    }
}
