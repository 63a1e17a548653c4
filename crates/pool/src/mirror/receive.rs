//! A secondary makes its volume equal to an offered snapshot, and takes a snapshot with the same id.
//!
//! What it looks at is what either site has changed since their newest common snapshot. So the same steps go on after a
//! crash, bring a former primary back, and take over a volume that was filled another way.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mortar_api::mirror::MirrorRole;
use mortar_api::snapshot::{CopyProgress, SnapshotOrigin};
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::mirror::{LiveTree, MirrorStep};
use mortar_logic::pool::{Volume, VolumeState};
use mortar_logic::snapshot::diff::VolumeDiff;
use mortar_snapshot::restore::{Divergence, Transfer, is_empty};
use parking_lot::Mutex;
use tokio::sync::watch;
use uuid::Uuid;

use super::MirrorEnd;
use super::link::{LinkQuestion, SnapshotOffer};
use super::relay::Relay;
use crate::members::node::Node;
use crate::{audit, connect, snapshots};

const LOOK_EVERY: Duration = Duration::from_millis(200);
/// A transfer that is called off has this long to end its changes. Then it ends as a client that has died.
const ENDS_WITHIN: Duration = Duration::from_secs(3);

/// The transfers into this pool that this member performs.
pub(crate) struct Reception {
    pub(super) node: Arc<Node>,
    /// The latest of each volume.
    transfers: Mutex<HashMap<String, Arc<Incoming>>>,
}

impl std::fmt::Debug for Reception {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reception").finish_non_exhaustive()
    }
}

/// A transfer. It outlives the connections that feed it.
pub(super) struct Incoming {
    id: Uuid,
    end: MirrorEnd,
    offer: SnapshotOffer,
    pub(super) relay: Arc<Relay>,
    pub(super) progress: Arc<Mutex<CopyProgress>>,
    result: watch::Sender<Option<Result<(), Error>>>,
}

impl Reception {
    pub(crate) fn new(node: Arc<Node>) -> Arc<Self> {
        Arc::new(Self { node, transfers: Mutex::default() })
    }

    /// The transfer of this snapshot that is under way, or else a new one.
    pub(super) fn incoming(&self, end: MirrorEnd, offer: SnapshotOffer) -> Arc<Incoming> {
        let mut transfers = self.transfers.lock();
        let goes_on = |it: &&Arc<Incoming>| it.offer.snapshot == offer.snapshot && it.result.borrow().is_none();
        if let Some(running) = transfers.get(&end.volume).filter(goes_on) {
            return Arc::clone(running);
        }
        let (relay, progress, result) = Default::default();
        let incoming = Arc::new(Incoming { id: Uuid::new_v4(), end, offer, relay, progress, result });
        transfers.insert(incoming.end.volume.clone(), Arc::clone(&incoming));
        let own = Arc::clone(&incoming);
        audit::spawn(async move {
            let result = Arc::clone(&own).run().await;
            own.relay.close();
            own.result.send_replace(Some(result));
        });
        incoming
    }
}

impl Incoming {
    pub(super) async fn end(&self) -> Result<(), Error> {
        let mut result = self.result.subscribe();
        let ended = result.wait_for(Option::is_some).await.map_err(Error::internal)?.clone();
        ended.expect("it has ended")
    }

    async fn run(self: Arc<Self>) -> Result<(), Error> {
        let (end, SnapshotOffer { term, settings, .. }) = (self.end.clone(), self.offer.clone());
        end.steer(MirrorStep::Claim { transfer: self.id, term, settings }).await?;
        let receiving = async move {
            let (volume, _) = self.end.read()?;
            let mut receiving = std::pin::pin!(self.receive());
            let why = tokio::select! {
                received = &mut receiving => return received,
                why = self.called_off(&volume) => why,
            };
            self.relay.close();
            let ended = tokio::time::timeout(ENDS_WITHIN, receiving).await;
            ended.ok().filter(Result::is_ok).unwrap_or_else(|| Err(Error::new(ErrorKind::Conflict, why)))
        };
        end.as_sole_writer(receiving).await
    }

    /// Returns why the transfer must end. Its graph does not follow a change of the bricks.
    async fn called_off(&self, began: &Volume) -> String {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let why = match self.end.read() {
                _ if !self.end.node.freshness().quorum => "its pool has lost the majority",
                Ok((volume, _)) if volume.state != VolumeState::Started => "it is not started",
                Ok((volume, _)) if volume.bricks != began.bricks => "its bricks have changed",
                Ok((_, mirror)) if mirror.role == MirrorRole::Secondary && mirror.transfer == Some(self.id) => continue,
                _ => "it is promoted, or has taken another one",
            };
            return format!("The transfer into {} has ended, because {why}.", began.name);
        }
    }

    async fn receive(&self) -> Result<(), Error> {
        let (end, transfer, synced) = (&self.end, self.id, self.offer.snapshot);
        let (volume, _) = end.read()?;
        let offered = self.offer.older.iter().chain([&synced.id]).copied();
        let base = offered.rev().find(|id| volume.snapshots.by_id(*id).is_some());
        let of_snapshot = match base.filter(|base| *base != synced.id) {
            Some(base) => self.relay.ask(LinkQuestion::ChangesSince(base)).await.map_err(Error::internal)?,
            None => VolumeDiff::default(),
        };
        let graph = connect::as_restorer(&end.node, &volume).await?;
        // Last, because each attempt that ends before the next step keeps the same changes again.
        let of_volume = self.own_changes(base).await?;
        end.steer(MirrorStep::Begin { transfer }).await?;
        let (snapshot, progress) = (Arc::clone(&self.relay) as _, Arc::clone(&self.progress));
        let divergence = of_volume.map(|of_volume| Divergence { of_snapshot, of_volume });
        Transfer { snapshot, volume: graph, divergence, progress }.run().await.map_err(|error| {
            Error::new(ErrorKind::Conflict, format!("The transfer into {} has failed at {error}.", volume.name))
        })?;
        if end.snapshot(synced.id).is_err() {
            end.take_snapshot(synced.id, Some(synced.taken_ms)).await?;
        }
        end.steer(MirrorStep::Arrive { transfer, synced }).await?;
        let earlier = end.read()?.1.earlier;
        end.expire(|id| id != synced.id && Some(id) != earlier).await
    }

    /// What the volume has changed since the common snapshot `base`. What applications have written is kept as a snapshot.
    async fn own_changes(&self, base: Option<Uuid>) -> Result<Option<VolumeDiff>, Error> {
        let (end, (volume, mirror)) = (&self.end, self.end.read()?);
        if mirror.tree == LiveTree::Own {
            end.until_closed().await?;
        }
        let diff = match base {
            Some(base) if mirror.tree == LiveTree::Equal && mirror.synced.is_some_and(|it| it.id == base) => {
                Some(VolumeDiff::default())
            }
            Some(base) => Some(end.changes_until_now(base).await?),
            None => None,
        };
        let has_own = match &diff {
            _ if mirror.tree != LiveTree::Own => false,
            Some(diff) => !diff.changes().is_empty(),
            None => !is_empty(&connect::as_restorer(&end.node, &volume).await?).await.map_err(Error::internal)?,
        };
        if has_own {
            let name = snapshots::stamped(&format!("unsent-{}", volume.name));
            let kept = end.take_named(name, SnapshotOrigin::Admin, Uuid::new_v4(), None).await?;
            tracing::warn!(
                volume = volume.name,
                snapshot = kept.name,
                "what the other site lacks is kept as a snapshot"
            );
        }
        Ok(diff)
    }
}
