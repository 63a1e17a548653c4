//! Fills the folder of a new claim from a snapshot or from another claim.
//!
//! A copy outlasts the call that has begun it. Calls answer `ABORTED` meanwhile, and Kubernetes repeats them. A copy that
//! was cut short is made again, over what is there.

use std::collections::HashMap;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use mortar_api::snapshot::CopyProgress;
use mortar_logic::snapshot::RESTORER;
use mortar_rpc::Endpoint;
use mortar_snapshot::connect;
use mortar_snapshot::restore::Restore;
use mortar_volume::graph::GraphOptions;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::shelf::Shelf;
use super::snapshots::ClaimSnapshot;
use super::volumes::Volumes;
use crate::error::{Error, Result};
use crate::rules::ids::{FOLDERS, FolderId, digest};

/// How long a call waits for the copy.
const AWAITED_FOR: Duration = Duration::from_secs(5);

struct RunningCopy {
    task: JoinHandle<std::result::Result<(), String>>,
    progress: Arc<Mutex<CopyProgress>>,
    /// Keeps other controllers from filling the folder.
    lock: File,
}

/// By the folder that is filled. The caller of each method has that folder's turn.
#[derive(Default)]
pub(super) struct Copies(Mutex<HashMap<String, RunningCopy>>);

/// The name of the snapshot from which a claim is cloned into this folder.
pub(super) fn snapshot_for_clone(id: &FolderId) -> String {
    format!("clone-{}", digest(id.to_string().as_bytes()))
}

impl Copies {
    /// Succeeds when the folder is full, with a lock to be kept until it has its record. `source` is called if a copy must begin.
    pub(super) fn fill(
        &self,
        volumes: &Volumes,
        (shelf, id): (&Shelf, &FolderId),
        source: impl FnOnce() -> Result<ClaimSnapshot>,
    ) -> Result<File> {
        let running = self.0.lock().remove(&id.to_string());
        let mut running = match running {
            Some(running) => running,
            None => {
                let (lock, progress) = (shelf.lock_for_filling(id)?, Arc::default());
                let task =
                    volumes.runtime.spawn(copy(volumes.endpoints(), source()?, id.clone(), Arc::clone(&progress)));
                RunningCopy { task, progress, lock }
            }
        };
        let Ok(ended) = volumes.runtime.block_on(async { tokio::time::timeout(AWAITED_FOR, &mut running.task).await })
        else {
            let bytes = running.progress.lock().bytes;
            self.0.lock().insert(id.to_string(), running);
            return Err(Error::Filling { id: id.to_string(), bytes });
        };
        let ended = ended.unwrap_or_else(|error| Err(error.to_string()));
        ended.map(|()| running.lock).map_err(|why| Error::NotFilled { id: id.to_string(), why })
    }
}

async fn copy(
    servers: Vec<Endpoint>,
    source: ClaimSnapshot,
    to: FolderId,
    progress: Arc<Mutex<CopyProgress>>,
) -> std::result::Result<(), String> {
    let open = async |key: String| {
        connect::graph(servers.clone(), GraphOptions::new(RESTORER, key)).await.map_err(|error| error.to_string())
    };
    let snapshot = open(format!("/snaps/{}/{}", source.id.folder(), source.id.volume())).await?;
    let volume = open(format!("/{}", to.volume())).await?;
    let [from, to] = [&source.of, &to].map(|id| format!("/{FOLDERS}/{}", id.folder()));
    Restore { snapshot, volume, from, to, diff: None, progress }.run().await.map_err(|error| error.to_string())
}
