//! A secondary becomes a primary, with the files of its last whole snapshot.

use std::sync::Arc;

use mortar_api::mirror::MirrorRole;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::mirror::{LiveTree, MirrorStep};
use mortar_snapshot::restore::Restore;

use super::MirrorEnd;
use crate::{connect, snapshots};

impl MirrorEnd {
    /// After a failure it can be run again. A volume that has no whole snapshot keeps the files that it has.
    pub(crate) async fn promote(&self) -> Result<(), Error> {
        if self.read()?.1.role != MirrorRole::Yielding {
            self.steer(MirrorStep::BeginPromotion).await?;
        }
        let end = self.clone();
        let promoting = async move {
            end.undo_transfer().await.map_err(|error| {
                let why = error.message.trim_end_matches('.');
                Error::new(error.kind, format!("The promotion has ended half-way: {why}. Mend that, and run it again. It needs room for what the last transfer has overwritten."))
            })?;
            end.steer(MirrorStep::EndPromotion).await
        };
        self.as_sole_writer(promoting).await?;
        snapshots::until_followed(&self.node, &self.read()?.0, |brick| !brick.is_closed).await;
        Ok(())
    }

    async fn undo_transfer(&self) -> Result<(), Error> {
        let (volume, mirror) = self.read()?;
        let Some(whole) = volume.shown_snapshot().filter(|_| mirror.tree == LiveTree::HalfWritten) else {
            return Ok(());
        };
        // The transfer may have filled the disks.
        self.expire(|id| id != whole.id).await?;
        let diff = Some(self.changes_until_now(whole.id).await?);
        let snapshot = connect::to_snapshot(&self.node, &volume, whole).await?;
        let (volume, [from, to]) = (connect::as_restorer(&self.node, &volume).await?, ["/", "/"].map(str::to_owned));
        let restore = Restore { snapshot, volume, from, to, diff, progress: Arc::default() };
        restore.run().await.map_err(|error| Error::new(ErrorKind::Conflict, error.to_string()))
    }
}
