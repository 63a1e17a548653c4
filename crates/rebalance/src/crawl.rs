//! A job: walks the tree, directory by directory, and keeps the rest on disk, so that a new process can continue where a
//! killed one was.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mortar_api::rebalance::{Control, Mode, Progress, RebalanceState};
use mortar_logic::distribute::layout::COMMIT_INVALID;
use mortar_logic::pace::throttle::{Level, PaceLimits, Throttle};
use mortar_logic::rebalance::checkpoint::{Checkpoint, Directory};
use mortar_logic::rebalance::pending::{Ended, Pending, Visit};
use mortar_types::fop::Lookup;
use mortar_types::{Errno, Gfid};
use mortar_volume::pace::{Probe, Slot, Slots};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use uuid::Uuid;

use super::orders::Orders;
use super::owners::Owners;
use super::saved::{CheckpointStore, Saved};
use super::tally::Tally;
use super::{Mover, Volume, visit};

/// Directories visited concurrently, so that their round trips overlap.
const DIRECTORIES_AT_ONCE: usize = 4;
/// The wait after the volume's commit hash is set. Clients cache a layout for a second; after that they all know that a
/// rebalance has begun.
const CLIENTS_FOLLOW: Duration = Duration::from_millis(1500);
/// The wait before a retry, for example while a subvolume is down.
const RETRY: Duration = Duration::from_millis(500);
/// How often to check for new work when no event reports it.
const LOOK: Duration = Duration::from_millis(100);
/// The most walks of the tree when bricks are removed. The first walk is repeated, and so is each that has moved files.
const ROUNDS_MAX: u32 = 5;

/// The parameters of a rebalance job on one node.
#[derive(Clone, Debug)]
pub struct Job {
    pub mode: Mode,
    pub task: Uuid,
    /// This node: its share of the files is moved.
    pub node: Uuid,
    /// Only this directory and what is below it, absolute from the volume's root.
    pub path: Option<String>,
    /// Only count what would move, and change nothing.
    pub dry_run: bool,
    pub checkpoint: Arc<dyn CheckpointStore>,
    /// `cluster.rebal-throttle`.
    pub level: Level,
}

impl Job {
    /// The mark of finished directories: the same on all nodes, and different from that of any earlier job.
    pub fn commit_hash(&self) -> u32 {
        let (hash, ..) = self.task.as_fields();
        // A commit hash of 0 means none, and 1 means invalid.
        if hash <= COMMIT_INVALID { u32::MAX } else { hash }
    }
}

/// Controls a job (pause, resume, stop) and reports its progress. Exists before the job can begin.
#[derive(Debug)]
pub struct JobControl {
    pub(super) orders: Orders,
    pub(super) tally: Arc<Tally>,
}

impl JobControl {
    pub fn new(mode: Mode, dry_run: bool) -> Arc<Self> {
        Arc::new(Self { orders: Orders::default(), tally: Arc::new(Tally::new(mode, dry_run)) })
    }

    pub fn progress(&self) -> Progress {
        self.tally.progress()
    }

    /// Pauses, resumes or stops the job. Moves that have begun are always finished.
    pub fn order(&self, control: Control) {
        self.orders.give(control);
        match (self.orders.is_paused(), self.tally.progress().state) {
            (true, RebalanceState::InProgress) => self.tally.set_state(RebalanceState::Paused),
            (false, RebalanceState::Paused) => self.tally.set_state(RebalanceState::InProgress),
            _ => {}
        }
    }
}

pub(super) struct Crawl {
    pub(super) job: Job,
    pub(super) volume: Volume,
    pub(super) desk: Arc<JobControl>,
    pub(super) owners: Owners,
    pub(super) slots: Arc<Slots>,
    pub(super) pending: Mutex<Pending>,
    /// An earlier process began this node's part of the job, and left a checkpoint.
    pub(super) resumed: AtomicBool,
    /// Notified when `pending` has changed.
    pub(super) changed: Notify,
    saved: Saved,
}

/// Does the job, or the rest of it, until it is done or stopped. Its state is final then.
pub async fn run(job: Job, volume: Volume, desk: Arc<JobControl>) {
    let throttle = Throttle::new(job.level, PaceLimits::REBALANCE);
    let slots = Slots::unthrottled();
    let bricks = volume.subvolumes.iter().flat_map(|(_, subvolume)| subvolume.bricks()).cloned().collect();
    let mut probe = Probe::new(Mover::new().ctx, bricks, throttle, Arc::clone(&slots));
    let tally = Arc::clone(&desk.tally);
    let probing = probe.watch(|throttle| {
        tally.throttled(throttle);
        tally.tick();
    });
    let crawl = Arc::new(Crawl {
        owners: Owners::new(job.node),
        saved: Saved::new(Arc::clone(&job.checkpoint)),
        pending: Mutex::new(Pending::new(Vec::new(), 0)),
        resumed: AtomicBool::new(false),
        changed: Notify::new(),
        job,
        volume,
        desk,
        slots,
    });
    let working = async {
        tokio::select! {
            biased;
            state = crawl.work() => state,
            never = crawl.keep_saving() => never,
        }
    };
    let state = tokio::select! {
        biased;
        state = working => state,
        never = probing => match never {},
    };
    crawl.desk.tally.set_state(state);
    // The same job, started again after a crash, goes on from here.
    crawl.saved.store(crawl.checkpoint()).await;
}

impl Crawl {
    /// Waits for a free slot to move a file, and while the job is paused. `None` if the job is stopped.
    pub(super) async fn slot(&self) -> Option<Slot> {
        let orders = &self.desk.orders;
        let slot = tokio::select! {
            biased;
            () = orders.ended() => return None,
            slot = self.slots.take() => slot,
        };
        orders.go().await.then_some(slot)
    }

    async fn work(self: &Arc<Self>) -> RebalanceState {
        let tally = &self.desk.tally;
        if let Some(checkpoint) = self.saved.load(&self.name()).await {
            let done = checkpoint.counters.directories_done;
            let state = checkpoint.counters.state;
            tally.restore(Progress { state: RebalanceState::InProgress, ..checkpoint.counters });
            *self.pending.lock() = Pending::new(checkpoint.pending, done);
            self.resumed.store(true, Ordering::Relaxed);
            if state == RebalanceState::Completed {
                return state;
            }
            tracing::info!(left = self.pending.lock().known() - done, "going on");
        }
        tally.set_state(RebalanceState::InProgress);
        if self.desk.orders.is_paused() {
            tally.set_state(RebalanceState::Paused);
        }
        if !self.begin().await {
            return self.interrupted();
        }
        if self.pending.lock().known() == 0 {
            match self.start_directory().await {
                Some(start) => *self.pending.lock() = Pending::new(vec![start], 0),
                None => return self.interrupted(),
            }
        }
        for round in 1..=ROUNDS_MAX {
            let before = tally.progress().files;
            if !self.walk().await {
                return self.interrupted();
            }
            // During the first walk, directories with old layouts still put new files on the leaving bricks.
            let is_empty = round > 1 && tally.progress().files == before;
            if self.job.mode != Mode::Decommission || self.job.dry_run || is_empty || round == ROUNDS_MAX {
                break;
            }
            // A file or directory may have been renamed from a part of the tree that was not walked yet to one that was.
            tally.begin_again();
            match self.start_directory().await {
                Some(start) => *self.pending.lock() = Pending::new(vec![start], 0),
                None => return self.interrupted(),
            }
        }
        tally.say(None);
        RebalanceState::Completed
    }

    /// The final state of a job whose walk has ended early.
    fn interrupted(&self) -> RebalanceState {
        if self.desk.orders.is_ended() { RebalanceState::Stopped } else { RebalanceState::Failed }
    }

    fn name(&self) -> String {
        self.job.task.to_string()
    }

    /// Sets the volume's commit hash, which tells clients that files will move. Returns false if the job is stopped
    /// first.
    async fn begin(&self) -> bool {
        loop {
            if !self.all_up().await {
                return false;
            }
            if self.job.dry_run {
                return true;
            }
            let begun = self.volume.layer.set_volume_commit(&Mover::new().ctx, self.job.commit_hash()).await;
            match begun {
                Ok(()) => return self.desk.orders.sleep(CLIENTS_FOLLOW).await,
                Err(failure) => {
                    tracing::warn!(errno = %failure.errno, "the root cannot be marked");
                    if !self.desk.orders.sleep(RETRY).await {
                        return false;
                    }
                }
            }
        }
    }

    /// Waits until nothing is [away](Volume::away). Returns false if the job is stopped first.
    async fn all_up(&self) -> bool {
        let mut said = false;
        loop {
            if !self.desk.orders.go().await {
                return false;
            }
            let Some(away) = self.volume.away() else {
                if said {
                    self.desk.tally.say(None);
                }
                return true;
            };
            said = true;
            self.desk.tally.say(Some(format!("waits for {away}")));
            if !self.desk.orders.sleep(RETRY).await {
                self.desk.tally.say(None);
                return false;
            }
        }
    }

    /// Where the job begins; `None` after a failure, or when the job is to end.
    async fn start_directory(&self) -> Option<Directory> {
        let Some(path) = &self.job.path else { return Some(Directory::root()) };
        let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty()).collect();
        'again: loop {
            let mut gfid = Gfid::ROOT;
            for name in &names {
                let name = Bytes::copy_from_slice(name.as_bytes());
                let lookup = Lookup { gfid: Gfid::NULL, parent: gfid, flags: 0, name, xdata: None };
                match self.volume.ask(lookup).await {
                    Ok(reply) if reply.stat.is_dir() => gfid = reply.stat.gfid,
                    Ok(_) => return self.no_start(path, Errno::ENOTDIR),
                    Err(failure) if failure.errno == Errno::ENOTCONN => {
                        if !self.desk.orders.sleep(RETRY).await {
                            return None;
                        }
                        continue 'again;
                    }
                    Err(failure) => return self.no_start(path, failure.errno),
                }
            }
            let path = if names.is_empty() { "/".to_owned() } else { format!("/{}", names.join("/")) };
            return Some(Directory::new(gfid, path));
        }
    }

    fn no_start(&self, path: &str, errno: Errno) -> Option<Directory> {
        self.desk.tally.fail(format!("{path} is no directory of the volume: {errno}"));
        None
    }

    /// Visits all pending directories. Returns false if the job is stopped first.
    async fn walk(self: &Arc<Self>) -> bool {
        let mut workers = JoinSet::new();
        for _ in 0..DIRECTORIES_AT_ONCE {
            let crawl = Arc::clone(self);
            workers.spawn(async move { crawl.take_directories().await });
        }
        let ended = workers.join_all().await;
        ended.into_iter().all(|done| done)
    }

    async fn take_directories(self: &Arc<Self>) -> bool {
        loop {
            if !self.all_up().await {
                return false;
            }
            let (visit, is_done) = {
                let mut pending = self.pending.lock();
                (pending.take(), pending.is_done())
            };
            match visit {
                Some(visit) => {
                    let ended = self.visit(&visit).await;
                    let mut pending = self.pending.lock();
                    pending.end(&visit, ended);
                    self.desk.tally.directories(pending.done(), pending.known());
                    drop(pending);
                    self.changed.notify_waiters();
                }
                None if is_done => return true,
                None => drop(tokio::time::timeout(LOOK, self.changed.notified()).await),
            }
        }
    }

    async fn visit(self: &Arc<Self>, visit: &Visit) -> Ended {
        if visit.number > 1 && !self.desk.orders.sleep(RETRY * visit.number).await {
            return Ended::Interrupted;
        }
        self.desk.tally.at(&visit.directory.path);
        match visit::visit(self, visit).await {
            Ok(ended) => ended,
            // Removed meanwhile.
            Err(error) if error.errno().is_some_and(super::is_absent) => Ended::Done,
            Err(error) if error.errno() == Some(Errno::ENOTCONN) => {
                tracing::info!(path = visit.directory.path, %error, "interrupted");
                self.desk.orders.sleep(RETRY).await;
                Ended::Interrupted
            }
            Err(error) => {
                if visit.is_last() {
                    self.desk.tally.failed(&visit.directory.path, error.to_string());
                } else {
                    tracing::info!(path = visit.directory.path, %error, "a directory will be tried again later");
                }
                Ended::Again
            }
        }
    }

    fn checkpoint(&self) -> Checkpoint<Progress> {
        // Counters first: files that are counted and done again count twice, rather than not at all.
        let counters = self.desk.tally.progress();
        Checkpoint::new(self.name(), self.pending.lock().left(), counters)
    }

    async fn keep_saving<T>(&self) -> T {
        loop {
            let checkpoint = self.checkpoint();
            let wait = match checkpoint.counters.state {
                // Do not overwrite the checkpoint of an earlier run before it has been read.
                RebalanceState::NotStarted => LOOK,
                _ => self.saved.store(checkpoint).await,
            };
            tokio::time::sleep(wait).await;
        }
    }
}
