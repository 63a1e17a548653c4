//! Waits for changes that the volume has answered before the bricks have them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use mortar_types::fop::{Fsyncdir, Opendir, Releasedir};
use mortar_types::{Context, Dict, Gfid, Value, keys};
use mortar_volume::write_behind::WriteBehind;

use super::response::{Response, Result};
use super::volume::{Call, Volume};

/// The longest time that statfs(2) or umount(8) waits for bricks that are connected but slow.
const SETTLES_WITHIN: Duration = Duration::from_secs(10);
/// The longest time that statfs(2) or umount(8) waits while the volume is down.
const AWAY_MAX: Duration = Duration::from_secs(5);
/// How often the wait checks whether the volume is up.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// A layer that answers changes before the bricks have them.
#[async_trait]
pub trait AnswersEarly: Send + Sync {
    /// Waits until the bricks have done all that was answered.
    async fn all_done(&self);
}

#[async_trait]
impl AnswersEarly for WriteBehind {
    async fn all_done(&self) {
        Self::all_done(self).await;
    }
}

/// The part of the volume that is ahead of the bricks, if there is one.
#[derive(Default)]
pub(super) struct Settling(OnceLock<Arc<dyn AnswersEarly>>);

impl Settling {
    /// To be called once.
    pub(super) fn attach(&self, ahead: Arc<dyn AnswersEarly>) {
        self.0.get_or_init(|| ahead);
    }

    /// Waits until the bricks have made all changes that were answered earlier. Gives up after a timeout.
    ///
    /// STATFS needs this because written data takes space. Also, umount(8) sends a STATFS before it unmounts, which is
    /// the last chance to make it wait: the kernel reports the unmount to a FUSE file system only when umount(8) no
    /// longer waits.
    pub(super) async fn settle(&self, volume: &Volume) {
        let Some(ahead) = self.0.get() else { return };
        let mut done = ahead.all_done();
        let settled = async {
            let mut away = Duration::ZERO;
            while away < AWAY_MAX && tokio::time::timeout(LOOK_EVERY, &mut done).await.is_err() {
                away = if volume.fops.is_up() { Duration::ZERO } else { away + LOOK_EVERY };
            }
        };
        if tokio::time::timeout(SETTLES_WITHIN, settled).await.is_err() {
            tracing::warn!("the bricks are slow: the free space is told without what is on its way to them");
        }
    }
}

/// SYNCFS: brings everything to the bricks' disks. Linux sends it to FUSE file systems on devices of their own, and to virtiofs.
pub(super) async fn sync_all(call: Call<'_>) -> Result<Response> {
    let (ctx, gfid) = (Context::default(), Gfid::ROOT);
    let call = call.asked_by(&ctx);
    let fd = call.ask(Opendir { gfid, xdata: None }).await?.fd;
    let everything = Dict::new().with(keys::SYNC_ALSO, Value::ptr(Vec::new()));
    let synced = call.ask(Fsyncdir { gfid, fd, datasync: 0, xdata: Some(everything) }).await;
    // If this fails, the bricks close the directory when the connection ends.
    let _ = call.ask(Releasedir { gfid, fd, xdata: None }).await;
    synced.map(|_| Response::empty())
}
