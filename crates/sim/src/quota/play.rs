//! One run with a limit, and its checks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use mortar_fakes::disk::Disk;
use mortar_fakes::rng::Rng;
use mortar_heal::ReplicaSet;
use mortar_logic::quota::{Bounds, QuotaTerms};
use mortar_replicate::Replicate;
use mortar_set::SetLayer as _;
use mortar_types::fop::{Mknod, Truncate, Write};
use mortar_types::{Dict, Errno, Fd, Fops, Gfid, Value, keys};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::daemons::{Daemon, Daemons};
use super::meter::{LIMIT, Meter};
use crate::actor::Stage;
use crate::brick::Brick;
use crate::faults::{Client, Faults};
use crate::link::{Link, LinkOptions, Role};
use crate::net::Net;
use crate::replicas::{Replicas, handles, heal_now_and_then, heal_to_the_end};
use crate::scenario::{FAULTS_MS, RECOVERY_MS, Setup};
use crate::trace::Trace;
use crate::walk::ctx;

const WRITE_BYTES: u64 = 512;
const LIMIT_BYTES: u64 = 200 * WRITE_BYTES;
/// Each copy may take other writes for the last ones, and then all copies make them all.
const OVER_MAX: u64 = 12 * WRITE_BYTES;
const CLIENTS: usize = 2;
const HEALER: usize = 9;

/// An application that appends to a file of its own.
struct Writer {
    set: Arc<dyn Fops>,
    file: Gfid,
    /// What has been acknowledged, and not been cut off since.
    size: AtomicU64,
}

impl Writer {
    async fn new(set: Arc<dyn Fops>, file: Gfid) -> Result<Self, String> {
        let (name, xdata) = (file.to_string().into(), Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(file))));
        let mknod = Mknod { parent: Gfid::ROOT, dev: 0, mode: 0o100_644, umask: 0, name, xdata };
        set.fop(&ctx(), mknod).await.map_err(|failure| format!("error: no file is made: {}", failure.errno))?;
        Ok(Self { set, file, size: AtomicU64::new(0) })
    }

    fn size(&self) -> u64 {
        self.size.load(Ordering::Relaxed)
    }

    async fn append(&self) -> Result<(), Errno> {
        let (gfid, offset, data) = (self.file, self.size(), vec![1; WRITE_BYTES as usize].into());
        let write = Write { gfid, fd: Fd::ANONYMOUS, offset, flags: 0, data, then_sync: None, xdata: None };
        self.set.fop(&ctx(), write).await.map_err(|failure| failure.errno)?;
        self.size.store(offset + WRITE_BYTES, Ordering::Relaxed);
        Ok(())
    }

    /// Appends, and sometimes empties the file, until `over` is set.
    async fn work(&self, all: &[Self], mut rng: Rng, over: &AtomicBool) -> Result<(), String> {
        while !over.load(Ordering::Relaxed) {
            if rng.below(150) == 0 {
                self.size.store(0, Ordering::Relaxed);
                drop(self.set.fop(&ctx(), Truncate { gfid: self.file, offset: 0, xdata: None }).await);
            } else if self.append().await.is_ok() {
                is_kept(all.iter().map(Self::size).sum())?;
            }
            sleep(Duration::from_millis(rng.between(1, 40))).await;
        }
        Ok(())
    }
}

fn is_kept(bytes: u64) -> Result<(), String> {
    if bytes > LIMIT_BYTES + OVER_MAX {
        Err(format!("over: {bytes} bytes are in a limit of {LIMIT_BYTES}"))
    } else {
        Ok(())
    }
}

fn daemon(setup: &Setup, id: usize, rng: Rng) -> Daemon {
    let is_arbiter = setup.scenario.arbiter() == Some(id);
    let disk = Disk::new(format!("brick{id}"), rng, false, is_arbiter);
    let limits = BTreeMap::from([(LIMIT, Bounds { hard: LIMIT_BYTES, soft: LIMIT_BYTES })]);
    let terms = QuotaTerms { sets: setup.scenario.sets(), is_arbiter, deems_statfs: false, limits };
    let (meter, brick) = (Meter::new(Arc::clone(&disk), terms), Brick::new(id, disk, true));
    brick.meter(Arc::clone(&meter));
    Daemon { brick, meter, runs: AtomicBool::new(true) }
}

pub(crate) async fn play(setup: &Setup, trace: &Trace) -> Result<(), String> {
    let (scenario, mut rng) = (setup.scenario, Rng::new(setup.seed));
    let net = Net::start(setup.timed(rng.fork()));
    let daemons = (0..scenario.sets() * scenario.bricks()).map(|id| daemon(setup, id, rng.fork())).collect();
    let daemons = Daemons::new(daemons, scenario, rng.fork());
    let bricks: Vec<Arc<Brick>> = daemons.all.iter().map(|daemon| Arc::clone(&daemon.brick)).collect();
    let _serving: JoinSet<()> = (0..bricks.len()).map(|at| Arc::clone(&daemons).serve(at)).collect();
    let (compounds, late_delivery) = (rng.chance(60), setup.faults.late_delivery);
    let mut connect = |client| -> Vec<Arc<Link>> {
        let role = if client == HEALER { Role::Healer } else { Role::Mount };
        let options =
            LinkOptions { compounds, promises: false, leads: false, role, late_delivery, folder: "", plant: None };
        bricks.iter().map(|brick| Link::new(client, brick, &net, rng.fork(), trace, options)).collect()
    };
    let links: Vec<_> = (0..CLIENTS).chain([HEALER]).map(&mut connect).collect();
    sleep(Duration::from_secs(1)).await;

    let (mut layers, mut writers, mut healers) = (Vec::new(), Vec::new(), Vec::new());
    for replicas in (0..scenario.sets()).map(|number| Replicas { number, scenario }) {
        for own in &links[..CLIENTS] {
            let layer = Replicate::new(replicas.options(&mut rng), handles(&own[replicas.bricks()]));
            writers.push(Writer::new(Arc::clone(&layer) as _, rng.gfid()).await?);
            layers.push(layer);
        }
        healers.push((replicas, Arc::new(replicas.healer(handles(&links[CLIENTS][replicas.bricks()])))));
    }
    let over = Arc::new(AtomicBool::new(false));
    let heal = |(_, set): &(_, Arc<ReplicaSet>)| heal_now_and_then(Arc::clone(set), rng.fork(), Arc::clone(&over));
    let healing: JoinSet<()> = healers.iter().map(heal).collect();
    let clients = (0..CLIENTS).map(|at| Client::new(at, &links[at])).collect();
    let (set, stage, movers) = (setup.faults, Stage::new(&net, trace, 0), Vec::new());
    let faults =
        Faults { scenario, set, bricks: bricks.clone(), links, clients, movers, witness: None, stage, rng: rng.fork() };
    // A copy that has lost both its daemon and its replicas can only judge by its old share.
    let daemons_fail =
        daemons.fail(rng.fork(), if set.may_lose_copies() && scenario.sets() > 1 { 0 } else { FAULTS_MS });
    let working = try_join_all(writers.iter().map(|writer| writer.work(&writers, rng.fork(), &over)));
    let failing = async {
        tokio::join!(faults.run(FAULTS_MS), daemons_fail);
        over.store(true, Ordering::Relaxed);
    };
    tokio::join!(working, failing).0?;
    healing.join_all().await;
    sleep(Duration::from_millis(RECOVERY_MS)).await;

    settle(&layers, &healers, &bricks).await?;
    let fill = async |writer: &Writer| loop {
        match writer.append().await {
            Ok(()) => is_kept(writers.iter().map(Writer::size).sum())?,
            Err(Errno::EDQUOT) => return Ok(()),
            Err(errno) => return Err(format!("error: a write fails with {errno} after the faults")),
        }
    };
    try_join_all(writers.iter().map(fill)).await?;
    let sizes = settle(&layers, &healers, &bricks).await?;
    bricks.iter().for_each(|brick| brick.retire());
    if let Some(writer) = writers.iter().find(|writer| sizes.get(&writer.file) < Some(&writer.size())) {
        return Err(format!("lost: {} lacks some of its {} bytes", writer.file, writer.size()));
    }
    match sizes.values().sum() {
        bytes if bytes < LIMIT_BYTES * 99 / 100 => Err(format!("under: only {bytes} bytes fit into {LIMIT_BYTES}")),
        bytes => is_kept(bytes),
    }
}

/// Heals all sets, compares their copies, and returns the sizes of the files on the disks.
async fn settle(
    layers: &[Arc<Replicate>],
    healers: &[(Replicas, Arc<ReplicaSet>)],
    bricks: &[Arc<Brick>],
) -> Result<BTreeMap<Gfid, u64>, String> {
    for layer in layers {
        layer.quiesce().await;
    }
    let mut sizes = BTreeMap::new();
    for (replicas, set) in healers {
        let bricks = &bricks[replicas.bricks()];
        heal_to_the_end(set, bricks, false).await?;
        let trees: Vec<_> = bricks.iter().map(|brick| brick.disk.tree()).collect();
        replicas.compare(set, &trees)?;
        sizes.extend(trees[0].nodes.iter().map(|(gfid, node)| (*gfid, node.data.len() as u64)));
    }
    Ok(sizes)
}
