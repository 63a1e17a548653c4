//! The checkpoint of a job. It is replaced as a whole, and counts only when it is on the disk.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use mortar_api::rebalance::Progress;
use mortar_logic::rebalance::checkpoint::Checkpoint;
use tokio::time::Instant;

/// How often the checkpoint is written.
const EVERY: Duration = Duration::from_secs(2);
/// Writing checkpoints takes at most 1/`RARER` of the time.
const RARER: u32 = 50;

/// Where the text of a checkpoint is kept.
#[async_trait]
pub trait CheckpointStore: Send + Sync + std::fmt::Debug {
    /// Reads the checkpoint. Fails with `NotFound` if none has been stored yet.
    async fn read(&self) -> io::Result<Vec<u8>>;

    /// Replaces the checkpoint atomically. After success, a crash cannot bring back the old one.
    async fn replace(&self, text: Vec<u8>) -> io::Result<()>;
}

/// A file; its folder is made when it is missing.
#[derive(Clone, Debug)]
pub struct CheckpointFile(Arc<Path>);

impl CheckpointFile {
    pub fn new(path: &Path) -> Self {
        Self(Arc::from(path))
    }
}

#[async_trait]
impl CheckpointStore for CheckpointFile {
    async fn read(&self) -> io::Result<Vec<u8>> {
        let path = Arc::clone(&self.0);
        tokio::task::spawn_blocking(move || std::fs::read(path)).await?
    }

    async fn replace(&self, text: Vec<u8>) -> io::Result<()> {
        let path = Arc::clone(&self.0);
        tokio::task::spawn_blocking(move || write(&path, &text)).await?
    }
}

fn write(path: &Path, text: &[u8]) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
    std::fs::create_dir_all(dir)?;
    let fresh: PathBuf = path.with_extension("new");
    let mut file = File::create(&fresh)?;
    file.write_all(text)?;
    file.sync_all()?;
    std::fs::rename(&fresh, path)?;
    File::open(dir)?.sync_all()
}

/// Loads and stores a job's checkpoint.
#[derive(Clone, Debug)]
pub(super) struct Saved {
    place: Arc<dyn CheckpointStore>,
}

impl Saved {
    pub(super) const fn new(place: Arc<dyn CheckpointStore>) -> Self {
        Self { place }
    }

    /// The stored checkpoint. `None` if there is no readable one that belongs to `job`.
    pub(super) async fn load(&self, job: &str) -> Option<Checkpoint<Progress>> {
        let read = self.place.read().await.inspect_err(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "the checkpoint cannot be read");
            }
        });
        let checkpoint: Checkpoint<Progress> = serde_json::from_slice(&read.ok()?).ok()?;
        checkpoint.fits(job).then_some(checkpoint)
    }

    /// Writes it, and returns how long to wait until the next time. A failure is logged and does not stop the job: at
    /// worst, a later run repeats work.
    pub(super) async fn store(&self, checkpoint: Checkpoint<Progress>) -> Duration {
        let begun = Instant::now();
        let written = match serde_json::to_vec(&checkpoint) {
            Ok(text) => self.place.replace(text).await,
            Err(error) => Err(error.into()),
        };
        if let Err(error) = written {
            tracing::warn!(place = ?self.place, %error, "the checkpoint cannot be written");
        }
        EVERY.max(begun.elapsed() * RARER)
    }
}

#[cfg(test)]
mod tests {
    use mortar_api::rebalance::Mode;
    use mortar_logic::rebalance::checkpoint::Directory;

    use super::*;

    #[tokio::test]
    async fn a_job_goes_on_from_its_own_checkpoint_only() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("vols/rebalance.checkpoint");
        let saved = Saved::new(Arc::new(CheckpointFile::new(&path)));
        assert_eq!(saved.load("one").await, None);
        let checkpoint = Checkpoint::new("one", vec![Directory::root()], Progress::new(Mode::Force));
        assert!(saved.store(checkpoint.clone()).await >= EVERY, "longer on a slow disk");
        assert_eq!(saved.load("one").await, Some(checkpoint));
        assert_eq!(saved.load("two").await, None);
        std::fs::write(&path, "{").unwrap();
        assert_eq!(saved.load("one").await, None);
    }
}
