//! The admin of a managed volume sets options. Where there is a second replica set, the admin also adds it, rebalances,
//! and empties one of the two.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{select_all, try_join_all};
use mortar_api::rebalance::{Mode, Progress, RebalanceState};
use mortar_fakes::rng::Rng;
use mortar_logic::pace::throttle::Level;
use mortar_logic::pool::change::{AddBricks, Removal, StartRemoval, StartTask, TaskReport};
use mortar_logic::pool::{Command, NodePart, TaskMode, TaskState};
use mortar_pool::volgen;
use mortar_rebalance::Volume;
use mortar_rebalance::crawl::{self, Job, JobControl};
use mortar_volume::graph::GraphUser;
use parking_lot::Mutex;
use uuid::Uuid;

use super::ManagedVolume;
use crate::brick::Brick;
use crate::growth::check;
use crate::growth::process::Shelf;
use crate::link::Link;
use crate::replicas::Replicas;
use crate::witness::{VOLUME, bricks_of, member};

/// The first mover's number in the trace.
pub(crate) const MOVING: usize = 20;
/// The first one replaces all layers of a client, the second one those above replicate.
const TOGGLED: [&str; 2] = ["cluster.eager-lock", "cluster.lookup-optimize"];
const OPTIONS_SET: usize = 4;

/// The pause before a daemon starts a mover again.
const RESTART: Duration = Duration::from_millis(300);

pub(crate) type Reconnect = Mutex<Box<dyn FnMut() -> Vec<Arc<Link>> + Send>>;

pub(crate) struct VolumeAdmin {
    pub(crate) volume: Arc<ManagedVolume>,
    pub(crate) bricks: Vec<Arc<Brick>>,
    /// The connections of each member's mover.
    pub(crate) movers: Mutex<Vec<Vec<Arc<Link>>>>,
    /// Connects the successor of a mover that has died. Without it movers do not die, because later faults would not know
    /// the new connections.
    pub(crate) reconnect: Option<Reconnect>,
    /// [`crate::actor::Stage::has_shrunk`]
    pub(crate) has_shrunk: Arc<AtomicBool>,
}

impl VolumeAdmin {
    pub(crate) async fn run(self, mut rng: Rng) -> Result<(), String> {
        futures::try_join!(self.set_options(rng.fork()), self.resize(rng.fork())).map(drop)
    }

    async fn set_options(&self, mut rng: Rng) -> Result<(), String> {
        for _ in 0..OPTIONS_SET {
            tokio::time::sleep(Duration::from_millis(rng.below(4_000))).await;
            let (key, value) = (TOGGLED[rng.index(TOGGLED.len())], if rng.chance(50) { "on" } else { "off" });
            self.order(Command::SetOptions { volume: VOLUME.into(), options: vec![(key.into(), value.into())] })?;
        }
        Ok(())
    }

    async fn resize(&self, mut rng: Rng) -> Result<(), String> {
        let scenario = self.volume.scenario;
        if scenario.sets() == 1 {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(rng.below(2_000))).await;
        let (bricks, first_id) = (bricks_of(Replicas { number: 1, scenario }), scenario.bricks() as u32);
        let add = AddBricks { volume: VOLUME.into(), bricks, replica: None, arbiter: 0, force: false, first_id };
        self.order(Command::AddBricks(add))?;
        let (task, mode) = (Uuid::from_u128(1), TaskMode::Force);
        self.order(Command::StartTask(StartTask { volume: VOLUME.into(), task, mode, path: None, dry_run: false }))?;
        self.job(Mode::Force, task).await?;
        tokio::time::sleep(Duration::from_millis(rng.below(1_000))).await;
        self.shrink(Replicas { number: rng.index(2), scenario }).await
    }

    async fn shrink(&self, leaving: Replicas) -> Result<(), String> {
        let (volume, bricks, task) = (VOLUME.to_owned(), bricks_of(leaving), Uuid::from_u128(2));
        let start = StartRemoval { volume: volume.clone(), bricks: bricks.clone(), replica: None, task };
        self.order(Command::StartRemoval(start))?;
        self.job(Mode::Decommission, task).await?;
        // The daemon looks at the bricks too. The first set stays, because healers and leads know the second one by its
        // number.
        let is_empty = leaving.bricks().all(|at| check::is_empty(at, &self.bricks[at].disk.tree()).is_ok());
        let commit = Removal { volume: volume.clone(), bricks: bricks.clone(), replica: None, force: false };
        if is_empty && leaving.number > 0 && self.order(Command::RemoveBricks(commit)).is_ok() {
            self.has_shrunk.store(true, Ordering::Relaxed);
            return Ok(());
        }
        self.order(Command::StopRemoval { volume, bricks })
    }

    fn order(&self, command: Command) -> Result<(), String> {
        self.volume.pool.apply(command.clone())?;
        self.volume.pool.note(62, || format!("{command:?}"));
        self.volume.publish();
        Ok(())
    }

    async fn job(&self, mode: Mode, task: Uuid) -> Result<(), String> {
        // Time for the movers to connect.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let members = self.movers.lock().len();
        try_join_all((0..members).map(|number| self.part(number, mode, task))).await.map(drop)
    }

    /// Runs one member's part of a job, and reports its end to the pool.
    async fn part(&self, number: usize, mode: Mode, task: Uuid) -> Result<(), String> {
        let (node, checkpoint) = (member(number), Arc::<Shelf>::default());
        let job = Job { mode, task, node, path: None, dry_run: false, checkpoint, level: Level::Fixed(4) };
        let own: Vec<_> = self.bricks.iter().skip(number).step_by(self.volume.scenario.bricks()).collect();
        let done = loop {
            let links = self.movers.lock()[number].clone();
            let death = select_all(own.iter().map(|brick| Box::pin(brick.mover_dies.notified())));
            tokio::select! {
                biased;
                done = self.mover(number, job.clone(), &links) => break done?,
                _ = death, if self.reconnect.is_some() => {}
            }
            cov_mark::hit!(mover_of_replica_sets_dies);
            self.volume.pool.note(63, || format!("the mover of member {number} is dead"));
            links.iter().for_each(Link::end);
            while !own.iter().all(|brick| brick.is_running()) {
                tokio::time::sleep(RESTART).await;
            }
            tokio::time::sleep(RESTART).await;
            let links = self.reconnect.as_ref().map(|connect| connect.lock()()).unwrap_or_default();
            self.movers.lock()[number] = links;
        };
        let state = if done.state == RebalanceState::Completed { TaskState::Completed } else { TaskState::Failed };
        let part = NodePart {
            state,
            files: done.files,
            failures: done.failures,
            skipped: done.skipped,
            ..NodePart::default()
        };
        self.order(Command::ReportTask(TaskReport { volume: VOLUME.into(), task, node, part }))
    }

    /// One process `mortar rebalance`.
    async fn mover(&self, number: usize, job: Job, links: &[Arc<Link>]) -> Result<Progress, String> {
        let text = volgen::rebalance(&self.volume.pool.volume()).ok_or("pool: the volume has no mover's volfile")?;
        let graph = self.volume.graph(&text, GraphUser::Mover, MOVING + number, links);
        let volume = Volume::of(&graph).ok_or("pool: the volume is not distributed")?;
        let control = JobControl::new(job.mode, false);
        crawl::run(job, volume, Arc::clone(&control)).await;
        graph.leave().await;
        links.iter().for_each(Link::give_up);
        Ok(control.progress())
    }
}
