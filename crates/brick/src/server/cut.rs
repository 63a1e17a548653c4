//! The brick's part in taking a snapshot: the steps of [`CutStep`], which one daemon sends to all bricks (ADR 33).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use mortar_api::snapshot::{CutReport, CutStep, SnapshotAnswer};
use mortar_logic::snapshot::PAUSE_MAX;
use mortar_types::{ClientId, Errno, Gfid};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::locks::Locks;
use crate::upcall::{LOST_AFTER, PromiseLayer};

/// Other bricks may have to wait for a silent mount, or read a long index.
const FLUSHED_WITHIN: Duration = Duration::from_secs(60);
/// By then the changes of a lost client have their marks.
const MARKED_AFTER: Duration = LOST_AFTER.saturating_add(Duration::from_millis(500));

type Answering = oneshot::Sender<Result<SnapshotAnswer, Errno>>;
type AskedStep = (CutStep, Answering);

/// What a cut needs of a brick.
pub trait CutBrick: Send + Sync + 'static {
    /// Changes wait while it exists.
    type Held: Send;

    fn cuts(&self) -> &Cuts;
    fn promises(&self) -> &PromiseLayer;
    fn locks(&self) -> &Locks;
    fn clients(&self) -> Vec<CutClient>;
    /// Does the slow part of [`Self::report`] while applications still work.
    fn find_accused(&self) -> impl Future<Output = Result<(), Errno>> + Send;
    /// Waits for the changes under way.
    fn hold_changes(&self) -> impl Future<Output = Self::Held> + Send;
    /// What the disk says. It is unsettled if it has a dirty mark that no lock explains.
    ///
    /// # Errors
    /// The marks cannot be read.
    fn report(&self, locked: &HashSet<Gfid>) -> Result<CutReport, Errno>;
    /// Lets changes go on at once. The future ends when the snapshot is on the disk.
    fn take_snapshot(&self, number: u64, held: Self::Held) -> impl Future<Output = Result<(), Errno>> + Send;
}

#[derive(Clone, Debug)]
pub struct CutClient {
    pub id: ClientId,
    /// How many it has sent, marks aside.
    pub changes: u64,
    /// The id of its process, if it is a mount that pauses.
    pub pausing_process: Option<String>,
    pub is_lead: bool,
}

#[derive(Default)]
pub struct Cuts {
    /// The last cut's number, and the way to its task.
    running: Mutex<Option<(u64, mpsc::Sender<AskedStep>)>>,
    /// When the connection of a client that had changed something has last ended.
    writer_left: Mutex<Option<Instant>>,
}

impl Cuts {
    /// Makes one step of the cut `number`.
    ///
    /// # Errors
    /// ETIMEDOUT: the brick has given the cut up.
    pub async fn step(brick: Arc<impl CutBrick>, number: u64, step: CutStep) -> Result<SnapshotAnswer, Errno> {
        if step == CutStep::Flush {
            let (sender, steps) = mpsc::channel(1);
            // An earlier cut ends with its channel.
            *brick.cuts().running.lock() = Some((number, sender));
            tokio::spawn(cut(Arc::clone(&brick), number, steps));
        }
        let running = brick.cuts().running.lock().clone().filter(|(running, _)| *running == number);
        let (answering, answer) = oneshot::channel();
        running.ok_or(Errno::ETIMEDOUT)?.1.send((step, answering)).await.map_err(|_| Errno::ETIMEDOUT)?;
        answer.await.unwrap_or(Err(Errno::ETIMEDOUT))
    }

    /// The connection of a client that had sent so many `changes` has ended.
    pub fn client_left(&self, changes: u64) {
        if changes > 0 {
            *self.writer_left.lock() = Some(Instant::now());
        }
    }

    fn until_marked(&self) -> Duration {
        self.writer_left.lock().map_or(Duration::ZERO, |left| MARKED_AFTER.saturating_sub(left.elapsed()))
    }
}

/// Waits for the step `wanted`. Mounts go on by themselves after a timeout. They must not before that, because other
/// bricks may not hold yet.
async fn next(
    steps: &mut mpsc::Receiver<AskedStep>,
    (wanted, limit): (CutStep, Duration),
    resume: impl FnOnce(),
) -> Option<Answering> {
    let (step, answering) = timeout(limit, steps.recv()).await.ok()??;
    if step == CutStep::Resume {
        resume();
        tell(answering, Ok(SnapshotAnswer::Done));
        return None;
    }
    (step == wanted).then_some(answering)
}

fn tell(answering: Answering, answer: Result<SnapshotAnswer, Errno>) {
    // The daemon may have stopped waiting.
    drop(answering.send(answer));
}

async fn cut(brick: Arc<impl CutBrick>, number: u64, mut steps: mpsc::Receiver<AskedStep>) -> Option<()> {
    let promises = brick.promises();
    let resume = || promises.resume_mounts(number);

    let answering = next(&mut steps, (CutStep::Flush, PAUSE_MAX), resume).await?;
    tokio::time::sleep(brick.cuts().until_marked()).await;
    let found = brick.find_accused().await;
    let rules = promises.change_rules().await;
    let mut before: HashMap<ClientId, u64> = brick.clients().iter().map(|it| (it.id, it.changes)).collect();
    tell(answering, found.map(|()| SnapshotAnswer::Done));

    let answering = next(&mut steps, (CutStep::Pause, FLUSHED_WITHIN), resume).await?;
    let clients = brick.clients();
    let mounts = clients.iter().filter(|it| it.pausing_process.is_some()).map(|it| it.id).collect();
    let mut quiet = promises.pause_mounts(mounts, number, PAUSE_MAX / 2).await;
    let paused =
        clients.iter().filter(|it| quiet.contains(&it.id)).filter_map(|it| it.pausing_process.clone()).collect();
    // A lead acts only while a mount waits for it.
    quiet.extend(clients.iter().filter(|it| it.is_lead).map(|it| it.id));
    before.extend(brick.clients().iter().filter(|it| quiet.contains(&it.id)).map(|it| (it.id, it.changes)));
    tell(answering, Ok(SnapshotAnswer::Done));

    let answering = next(&mut steps, (CutStep::Hold, PAUSE_MAX), resume).await?;
    let held = timeout(PAUSE_MAX / 2, brick.hold_changes()).await.ok()?;
    tell(answering, report(&*brick, &quiet, &before).map(|it| SnapshotAnswer::Report(CutReport { paused, ..it })));

    let answering = next(&mut steps, (CutStep::Begin, PAUSE_MAX), resume).await?;
    let synced = brick.take_snapshot(number, held);
    drop(rules);
    resume();
    tell(answering, synced.await.map(|()| SnapshotAnswer::Done));
    Some(())
}

/// `quiet`: the clients whose locks cover no change. `before`: how many changes each client had sent when it should have
/// stopped.
fn report(
    brick: &impl CutBrick,
    quiet: &HashSet<ClientId>,
    before: &HashMap<ClientId, u64>,
) -> Result<CutReport, Errno> {
    let lockers = brick.locks().lockers(None);
    let report = brick.report(&lockers.iter().map(|(gfid, _)| *gfid).collect())?;
    let has_sent = |client: &CutClient| client.changes > before.get(&client.id).copied().unwrap_or(0);
    // It may have lost its locks, or have needed none.
    let hangs = |it: &CutClient| it.pausing_process.is_some() && !quiet.contains(&it.id) && it.changes > 0;
    let causes = [
        ("a mount that has made changes does not pause", brick.clients().iter().any(hangs)),
        ("a client that has not paused holds a lock", lockers.iter().any(|(_, client)| !quiet.contains(client))),
        ("a client has sent a change", brick.clients().iter().any(has_sent)),
        ("a client has just gone", !brick.cuts().until_marked().is_zero()),
        ("a dirty mark waits for its heal", report.is_unsettled),
    ];
    let cause = causes.into_iter().find(|(_, is_so)| *is_so);
    cause.inspect(|(cause, _)| tracing::info!(cause, "the copies may differ at this cut of a snapshot"));
    Ok(CutReport { is_unsettled: cause.is_some(), ..report })
}
