//! Calls to the volume, on behalf of a caller or in the background.

use std::sync::Arc;

use futures::TryFutureExt;
use mortar_types::fop::Fstat;
use mortar_types::{Context, Fd, Fop, Fops, Gfid, Iatt};
use tokio_util::task::TaskTracker;

use super::response::Result;

/// The volume, and the work on it that no caller waits for.
#[derive(Clone)]
pub(super) struct Volume {
    pub(super) fops: Arc<dyn Fops>,
    /// The background tasks. The mount waits for them before it ends.
    pub(super) background: TaskTracker,
}

/// The volume, with the context of the caller on whose behalf requests are sent.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) volume: &'a Volume,
    pub(super) ctx: &'a Context,
}

impl Volume {
    pub(super) fn new(fops: Arc<dyn Fops>) -> Self {
        Self { fops, background: TaskTracker::new() }
    }

    pub(super) const fn asked_by<'a>(&'a self, ctx: &'a Context) -> Call<'a> {
        Call { volume: self, ctx }
    }

    /// Waits for the background tasks.
    pub(super) async fn finish(&self) {
        self.background.close();
        self.background.wait().await;
    }
}

impl<'a> Call<'a> {
    /// A call with another context, such as root's for what the caller is not permitted to do.
    pub(super) const fn asked_by(self, ctx: &'a Context) -> Self {
        Self { ctx, ..self }
    }

    pub(super) fn ask<F: Fop + 'a>(self, request: F) -> impl Future<Output = Result<F::Reply>> + Send {
        self.volume.fops.fop(self.ctx, request).map_err(|failure| failure.errno)
    }

    pub(super) async fn fstat(self, gfid: Gfid, fd: Fd) -> Result<Iatt> {
        Ok(self.ask(Fstat { gfid, fd, xdata: None }).await?.stat)
    }
}
