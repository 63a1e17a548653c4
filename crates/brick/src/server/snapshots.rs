//! Answers the node's daemon about snapshots, and runs the heals of them.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use mortar_api::snapshot::{CutReport, Holdings, PastHeal, SnapshotAnswer, SnapshotQuestion};
use mortar_logic::snapshot::YOUNG_MS;
use mortar_types::{Errno, Fops, Gfid};
use tokio::task::JoinHandle;

use super::{Brick, ClientSession, CutBrick, CutClient, Cuts, WantedFolder};
use crate::locks::Locks;
use crate::store::{AtRest, BrickDialer};
use crate::upcall::PromiseLayer;

/// How long the daemon's question waits for the end of a heal.
const AWAITED_FOR: Duration = Duration::from_secs(2);

/// The brick's way to other bricks, and to the volume's snapshots.
pub trait OtherBricks: BrickDialer {
    /// What lies below `.snaps`, for one client of GlusterFS that has mounted this folder.
    fn snapd(&self, folder: WantedFolder) -> Arc<dyn Fops>;
}

/// The heal that runs, or whose end nobody has been told.
pub(super) type RunningHeal = tokio::sync::Mutex<Option<(PastHeal, JoinHandle<Result<(), Errno>>)>>;

impl Brick {
    /// Must run in the runtime that serves clients.
    ///
    /// # Errors
    /// ETIMEDOUT: the brick has given a cut up. Or what the file system says, or the source of a heal.
    pub async fn answer(self: Arc<Self>, question: SnapshotQuestion) -> Result<SnapshotAnswer, Errno> {
        let store = &self.stack.store;
        let frees = match question {
            SnapshotQuestion::Cut { number, step } => return Cuts::step(self, number, step).await,
            SnapshotQuestion::Heal(wanted) => return self.heal_snapshot(wanted).await,
            SnapshotQuestion::Abandon { number } => {
                store.abandon_snapshot(number);
                return Ok(SnapshotAnswer::Done);
            }
            SnapshotQuestion::Holdings => Vec::new(),
            SnapshotQuestion::Measure => store.measure_snapshots().await?,
        };
        let own = store.holdings();
        Ok(SnapshotAnswer::Holdings(Holdings { frees, is_calm: own.is_calm && self.age_ms() >= YOUNG_MS, ..own }))
    }

    /// Begins the heal unless one runs, and waits a little for the one that does.
    async fn heal_snapshot(&self, wanted: PastHeal) -> Result<SnapshotAnswer, Errno> {
        let source = Arc::clone(self.other_bricks.get().ok_or(Errno::EOPNOTSUPP)?);
        let (store, mut running) = (Arc::clone(&self.stack.store), self.healing.lock().await);
        let PastHeal { number, until, source: from } = wanted.clone();
        let healing = async move {
            store.heal_snapshot(number, until, source.connect(&from, Some(number)).await?).await?;
            tracing::info!(number, from, "a snapshot is healed");
            Ok(())
        };
        let (begun, task) = running.get_or_insert_with(|| (wanted.clone(), tokio::spawn(healing)));
        let Ok(ended) = tokio::time::timeout(AWAITED_FOR, task).await else { return Ok(SnapshotAnswer::Healing) };
        let answer = match ended.unwrap_or(Err(Errno::EIO)) {
            _ if *begun != wanted => Ok(SnapshotAnswer::Healing),
            ended => ended.map(|()| SnapshotAnswer::Done),
        };
        *running = None;
        answer
    }
}

impl CutBrick for Brick {
    type Held = AtRest;

    fn cuts(&self) -> &Cuts {
        &self.cuts
    }

    fn promises(&self) -> &PromiseLayer {
        &self.stack.upcall
    }

    fn locks(&self) -> &Locks {
        &self.stack.locks
    }

    fn clients(&self) -> Vec<CutClient> {
        let client = |it: &Arc<ClientSession>| CutClient {
            id: it.id(),
            changes: it.changes(),
            pausing_process: it.pausing_process(),
            is_lead: it.is_lead(),
        };
        self.sessions().iter().map(client).collect()
    }

    async fn find_accused(&self) -> Result<(), Errno> {
        self.stack.store.find_accused().await
    }

    async fn hold_changes(&self) -> AtRest {
        self.stack.store.hold_changes().await
    }

    fn report(&self, locked: &HashSet<Gfid>) -> Result<CutReport, Errno> {
        let store = &self.stack.store;
        Ok(CutReport {
            accused: store.accused(),
            is_being_filled: store.is_being_filled(),
            is_unsettled: store.has_orphaned_mark(|gfid| locked.contains(&gfid))?,
            age_ms: self.age_ms(),
            ..CutReport::default()
        })
    }

    fn take_snapshot(&self, number: u64, held: AtRest) -> impl Future<Output = Result<(), Errno>> + Send {
        self.stack.store.take_snapshot(number, held)
    }
}
