//! The daemon's part of mirrors (ADR 38).
//!
//! ```text
//! link       the messages between two sites, and the caller's end of a connection
//! keeper     what the pool's leader does unasked for each mirror
//! send       a primary offers a snapshot, and answers the questions about it
//! visit      the other end of a connection: who may call, and what follows
//! receive    a secondary makes its volume equal to the offered snapshot, and takes one itself
//! relay      holds a secondary's questions until some connection has brought their answers
//! promote    a secondary becomes a primary
//! ```
//!
//! This file has the steps that these share.

mod keeper;
pub(crate) mod link;
mod promote;
mod receive;
mod relay;
mod send;
mod visit;

use std::sync::Arc;

use mortar_api::snapshot::SnapshotOrigin;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::mirror::{Mirror, MirrorChange, MirrorRefusal, MirrorStep};
use mortar_logic::pool::snapshot::{Snapshot, SnapshotChange};
use mortar_logic::pool::{Command, Volume};
use mortar_logic::snapshot::diff::VolumeDiff;
use mortar_sys::clock::now_ms;
use uuid::Uuid;

pub(crate) use keeper::keep;
pub(crate) use receive::Reception;
pub(crate) use visit::Visit;

use crate::admin::under_lock;
use crate::members::node::{Node, refusal_error};
use crate::snapshots::{self, changes};

/// One mirror of one volume of this pool. Its record is read anew for each step.
#[derive(Clone, Debug)]
pub(crate) struct MirrorEnd {
    pub(crate) node: Arc<Node>,
    pub(crate) volume: String,
    /// The id of the other site's volume.
    pub(crate) other: Uuid,
}

pub(crate) fn refused(refusal: MirrorRefusal) -> Error {
    refusal_error(&refusal.into())
}

impl MirrorEnd {
    pub(crate) fn read(&self) -> Result<(Volume, Mirror), Error> {
        let view = self.node.view();
        let volume = Node::find_volume(&view.state, &self.volume)?;
        let mirror =
            volume.mirrors.with(self.other).ok_or_else(|| refused(MirrorRefusal::Missing(self.volume.clone())))?;
        Ok((volume.clone(), mirror.clone()))
    }

    pub(crate) async fn steer(&self, step: MirrorStep) -> Result<(), Error> {
        let change = MirrorChange::Steer { other: self.other, step };
        self.node.write(Command::ChangeMirrors { volume: self.volume.clone(), change }).await.map(drop)
    }

    /// Runs `work` while nothing else writes to the secondary. Commands on its bricks and snapshots go on meanwhile.
    async fn as_sole_writer(
        &self,
        work: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> Result<(), Error> {
        under_lock(&self.node, &format!("the mirror of {}", self.volume), work).await
    }

    /// Takes a snapshot that belongs to the mirror. `taken_ms`: the primary's time; `None` for now.
    async fn take_snapshot(&self, id: Uuid, taken_ms: Option<u64>) -> Result<Snapshot, Error> {
        let name = format!("mirror-{}-{:08x}", self.volume, id.as_fields().0);
        self.take_named(name, SnapshotOrigin::Mirror(self.other), id, taken_ms).await
    }

    async fn take_named(
        &self,
        name: String,
        origin: SnapshotOrigin,
        id: Uuid,
        taken_ms: Option<u64>,
    ) -> Result<Snapshot, Error> {
        let end = self.clone();
        let taking = async move {
            let (volume, mirror) = end.read()?;
            let description = Some(format!("of the mirror with {}", mirror.remote()));
            let (number, sets, created_ms) =
                (volume.snapshots.last + 1, volume.subvolumes(), taken_ms.unwrap_or_else(now_ms));
            let snapshot = Snapshot { name, id, number, created_ms, description, sets, is_active: false, origin };
            snapshots::take(&end.node, &volume, snapshot).await?;
            end.snapshot(id)
        };
        under_lock(&self.node, &self.volume, taking).await.map_err(|error| {
            Error::new(error.kind, format!("Volume {} can take no snapshot: {}", self.volume, error.message))
        })
    }

    fn snapshot(&self, id: Uuid) -> Result<Snapshot, Error> {
        let view = self.node.view();
        let gone = || Error::new(ErrorKind::NotFound, format!("A snapshot of {} was deleted meanwhile.", self.volume));
        Node::find_volume(&view.state, &self.volume)?.snapshots.by_id(id).cloned().ok_or_else(gone)
    }

    fn bandwidth(&self) -> Option<u64> {
        self.node.view().state.volumes.get(&self.volume)?.mirrors.with(self.other)?.settings.bytes_per_s
    }

    /// Deletes those of the mirror's snapshots for which `is_old` holds.
    async fn expire(&self, is_old: impl Fn(Uuid) -> bool) -> Result<(), Error> {
        let (volume, mirror) = self.read()?;
        let own = volume.snapshots.kept.iter().filter(|snapshot| snapshot.origin == mirror.origin());
        let ids: Vec<Uuid> = own.map(|snapshot| snapshot.id).filter(|id| is_old(*id)).collect();
        if !ids.is_empty() {
            let change = SnapshotChange::Expire { ids };
            self.node.write(Command::ChangeSnapshots { volume: volume.name, change }).await?;
        }
        Ok(())
    }

    async fn changes(&self, since: Uuid, until: Uuid) -> Result<VolumeDiff, Error> {
        changes::between(&self.node, &self.read()?.0, Some(&self.snapshot(since)?), &self.snapshot(until)?).await
    }

    /// What a closed volume has changed since a snapshot.
    async fn changes_until_now(&self, since: Uuid) -> Result<VolumeDiff, Error> {
        let now = self.take_snapshot(Uuid::new_v4(), None).await?.id;
        let diff = self.changes(since, now).await;
        self.expire(|id| id == now).await.and(diff)
    }

    /// Waits until the bricks take no more changes from mounts. Returns a brick that does not answer.
    async fn until_closed(&self) -> Result<Option<String>, Error> {
        let (volume, _) = self.read()?;
        snapshots::until_followed(&self.node, &volume, |brick| brick.is_closed).await;
        let held = snapshots::holdings(&self.node, &volume).await;
        let named = |at: usize| format!("{}:{}", volume.bricks[at].host, volume.bricks[at].path);
        match held.iter().position(|brick| brick.as_ref().is_ok_and(|it| !it.is_closed)) {
            Some(at) => Err(Error::new(ErrorKind::Conflict, format!("Brick {} still takes changes.", named(at)))),
            None => Ok(held.iter().position(Result::is_err).map(named)),
        }
    }
}
