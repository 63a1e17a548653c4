//! A mount from attaching to unmounting, over any volume.

use std::path::Path;
use std::sync::Arc;

use mortar_types::{Fops, Gfid};
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

use crate::bridge::{Bridge, Config};
use crate::host::mountpoint::{self, Attachment, Mounted, attach};
use crate::invalidate::Invalidator;
use crate::kernel::init::Wishes;
use crate::process::node_limit;
use crate::process::session::{self, Session};

/// Why a mount did not come up or ended badly.
#[derive(Debug, thiserror::Error)]
pub enum RunningError {
    #[error(transparent)]
    Attach(#[from] mountpoint::AttachError),
    #[error(transparent)]
    Session(#[from] session::SessionError),
}

/// A mount that serves.
#[derive(Debug)]
pub struct Running {
    mounted: Mounted,
    bridge: Arc<Bridge>,
    serving: JoinHandle<Result<(), session::SessionError>>,
    _upkeep: AbortOnDropHandle<()>,
}

impl Running {
    /// Mounts `volume`, from its inode `root` on, on `directory`. To be called in a runtime, which then serves the mount.
    pub async fn start(
        volume: Arc<dyn Fops>,
        root: Gfid,
        directory: &Path,
        attachment: &Attachment,
        config: Config,
        wishes: &Wishes,
    ) -> Result<Self, RunningError> {
        let (device, mounted) = attach(directory, attachment)?;
        let bridge = Arc::new(Bridge::new(Arc::clone(&volume), root, config));
        let session = Session::begin(Arc::clone(&device), Arc::clone(&bridge), wishes).await.inspect_err(|_| {
            // Otherwise a dead mount point stays behind.
            let _ = mounted.unmount(true);
        })?;
        bridge.attach(Arc::clone(&device));
        volume.subscribe(Invalidator::new(Arc::clone(&device), &bridge, session.expires_names()));
        let kept = Arc::clone(&bridge);
        let upkeep = AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::join!(node_limit::forget(device, Arc::clone(&kept)), kept.keep_mappings_current());
        }));
        let serving = tokio::spawn(session.serve());
        let (at, bytes) = (mounted.clone(), wishes.transfer_bytes_max);
        // This stats the mount itself, so it must not run on a thread that answers requests. The mount is busy
        // meanwhile, so the call must be over before the caller may unmount. It also fetches the root's attributes, which
        // umount(8) needs during an outage.
        let _ = tokio::task::spawn_blocking(move || at.set_read_ahead(bytes)).await;
        Ok(Self { mounted, bridge, serving, _upkeep: upkeep })
    }

    pub const fn mounted(&self) -> &Mounted {
        &self.mounted
    }

    pub const fn bridge(&self) -> &Arc<Bridge> {
        &self.bridge
    }

    /// Waits until the kernel has unmounted and the background tasks are done.
    pub async fn ended(self) -> Result<(), RunningError> {
        match self.serving.await {
            Ok(ended) => Ok(ended?),
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        }
    }
}
