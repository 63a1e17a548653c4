//! The brick's part in taking a snapshot: the steps of [`CutStep`], which one daemon sends to all bricks (ADR 33).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mortar_api::snapshot::{CutReport, CutStep, SnapshotAnswer};
use mortar_logic::snapshot::PAUSE_MAX;
use mortar_types::{ClientId, Errno, Gfid};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::Brick;
use crate::upcall::LOST_AFTER;

/// Other bricks may have to wait for a silent mount, or read a long index.
const FLUSHED_WITHIN: Duration = Duration::from_secs(60);
/// By then the changes of a lost client have their marks.
const MARKED_AFTER: Duration = LOST_AFTER.saturating_add(Duration::from_millis(500));

type Answering = oneshot::Sender<Result<SnapshotAnswer, Errno>>;
type AskedStep = (CutStep, Answering);

#[derive(Default)]
pub(super) struct Cuts {
    /// The last cut's number, and the way to its task.
    running: Mutex<Option<(u64, mpsc::Sender<AskedStep>)>>,
    /// When the connection of a client that had changed something has last ended.
    pub(super) writer_left: Mutex<Option<Instant>>,
}

impl Brick {
    /// ETIMEDOUT: the brick has given the cut up.
    pub(super) async fn step_of_cut(self: Arc<Self>, number: u64, step: CutStep) -> Result<SnapshotAnswer, Errno> {
        if step == CutStep::Flush {
            let (sender, steps) = mpsc::channel(1);
            // An earlier cut ends with its channel.
            *self.cuts.running.lock() = Some((number, sender));
            tokio::spawn(Arc::clone(&self).cut(number, steps));
        }
        let running = self.cuts.running.lock().clone().filter(|(running, _)| *running == number);
        let (answering, answer) = oneshot::channel();
        running.ok_or(Errno::ETIMEDOUT)?.1.send((step, answering)).await.map_err(|_| Errno::ETIMEDOUT)?;
        answer.await.unwrap_or(Err(Errno::ETIMEDOUT))
    }

    async fn cut(self: Arc<Self>, number: u64, mut steps: mpsc::Receiver<AskedStep>) -> Option<()> {
        let (upcall, store) = (&self.stack.upcall, &self.stack.store);
        // The daemon may have stopped waiting.
        let tell = |answering: Answering, answer| _ = answering.send(answer);
        // Mounts go on by themselves after a timeout. They must not before that, because other bricks may not hold yet.
        let mut next = async |wanted: CutStep, limit: Duration| {
            let (step, answering) = timeout(limit, steps.recv()).await.ok()??;
            if step == CutStep::Resume {
                upcall.resume_mounts(number);
                tell(answering, Ok(SnapshotAnswer::Done));
                return None;
            }
            (step == wanted).then_some(answering)
        };

        let answering = next(CutStep::Flush, PAUSE_MAX).await?;
        tokio::time::sleep(self.until_marked()).await;
        let found = store.find_accused().await;
        let (rules, mut before) = (upcall.change_rules().await, self.changes_by_client());
        tell(answering, found.map(|()| SnapshotAnswer::Done));

        let answering = next(CutStep::Pause, FLUSHED_WITHIN).await?;
        let sessions = self.sessions();
        let mounts = sessions.iter().filter(|session| session.pausing_process().is_some()).map(|session| session.id());
        let mut quiet = upcall.pause_mounts(mounts.collect(), number, PAUSE_MAX / 2).await;
        let paused =
            sessions.iter().filter(|it| quiet.contains(&it.id())).filter_map(|it| it.pausing_process()).collect();
        // A lead acts only while a mount waits for it.
        quiet.extend(sessions.iter().filter(|session| session.is_lead()).map(|session| session.id()));
        before.extend(self.changes_by_client().into_iter().filter(|(client, _)| quiet.contains(client)));
        tell(answering, Ok(SnapshotAnswer::Done));

        let answering = next(CutStep::Hold, PAUSE_MAX).await?;
        let held = timeout(PAUSE_MAX / 2, store.hold_changes()).await.ok()?;
        let report = self.is_unsettled(&quiet, &before).map(|is_unsettled| CutReport {
            accused: store.accused(),
            is_being_filled: store.is_being_filled(),
            paused,
            is_unsettled,
            age_ms: self.age_ms(),
        });
        tell(answering, report.map(SnapshotAnswer::Report));

        let answering = next(CutStep::Begin, PAUSE_MAX).await?;
        let synced = store.take_snapshot(number, held);
        drop(rules);
        upcall.resume_mounts(number);
        tell(answering, synced.await.map(|()| SnapshotAnswer::Done));
        Some(())
    }

    fn until_marked(&self) -> Duration {
        self.cuts.writer_left.lock().map_or(Duration::ZERO, |left| MARKED_AFTER.saturating_sub(left.elapsed()))
    }

    fn changes_by_client(&self) -> HashMap<ClientId, u64> {
        self.sessions().iter().map(|session| (session.id(), session.changes())).collect()
    }

    /// See [`CutReport::is_unsettled`]. `quiet`: the clients whose locks cover no change. `before`: how many changes each
    /// client had sent when it should have stopped.
    fn is_unsettled(&self, quiet: &HashSet<ClientId>, before: &HashMap<ClientId, u64>) -> Result<bool, Errno> {
        let lockers = self.stack.locks.lockers(None);
        let locked: HashSet<Gfid> = lockers.iter().map(|(gfid, _)| *gfid).collect();
        let has_sent = |(client, changes): (&ClientId, &u64)| *changes > before.get(client).copied().unwrap_or(0);
        let causes = [
            ("a client that has not paused holds a lock", lockers.iter().any(|(_, client)| !quiet.contains(client))),
            ("a client has sent a change", self.changes_by_client().iter().any(has_sent)),
            ("a client has just gone", !self.until_marked().is_zero()),
            ("a dirty mark waits for its heal", self.stack.store.has_orphaned_mark(|gfid| locked.contains(&gfid))?),
        ];
        let cause = causes.into_iter().find(|(_, is_so)| *is_so);
        cause.inspect(|(cause, _)| tracing::info!(cause, "the copies may differ at this cut of a snapshot"));
        Ok(cause.is_some())
    }
}
