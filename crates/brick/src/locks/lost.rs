//! The mounts that have lost a POSIX lock to another owner while they were away, kept on the disk.
//!
//! A brick that has restarted gives mounts the locks of its previous process. A mount that was cut off before cannot tell
//! that it has missed more than the restart. So `.glusterfs/mortar/lost-locks/` has an empty file for each such mount.
//!
//! Invariant: the file is on the disk before the new owner learns of its lock.

use std::collections::HashSet;
use std::fs::{self, DirEntry, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mortar_logic::locks::MountId;
use parking_lot::Mutex;

const FOLDER: &str = ".glusterfs/mortar/lost-locks";
/// A mount that stays away for this long has ended.
const KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 3600);

pub(crate) struct LostLocks {
    folder: PathBuf,
    listed: Mutex<HashSet<MountId>>,
}

impl LostLocks {
    /// Reads the list of the brick at `root`, and drops its old entries.
    pub(crate) fn open(root: &Path) -> Self {
        let folder = root.join(FOLDER);
        if let Err(error) = make_folder(&folder) {
            tracing::warn!(%error, "cannot make {}", folder.display());
        }
        let is_old = |entry: &DirEntry| {
            let made = entry.metadata().and_then(|metadata| metadata.modified());
            made.is_ok_and(|made| made.elapsed().is_ok_and(|age| age > KEPT_FOR))
        };
        let entries = fs::read_dir(&folder).into_iter().flatten().flatten();
        let kept = entries.filter(|entry| !(is_old(entry) && fs::remove_file(entry.path()).is_ok()));
        let listed = kept.filter_map(|entry| u64::from_str_radix(entry.file_name().to_str()?, 16).ok()).map(MountId);
        Self { listed: Mutex::new(listed.collect()), folder }
    }

    pub(super) fn has(&self, mount: MountId) -> bool {
        self.listed.lock().contains(&mount)
    }

    /// Lists a mount. A failure does not stop the new owner: locks must pass on with a full disk too.
    pub(super) async fn add(&self, mount: MountId) {
        let (entry, folder) = (self.entry(mount), self.folder.clone());
        let written = tokio::task::spawn_blocking(move || {
            File::create(entry)?.sync_all()?;
            File::open(folder)?.sync_all()
        });
        if let Ok(Err(error)) = written.await {
            tracing::warn!(%error, "a mount has lost a lock, and will not learn of it if this brick restarts first");
        }
        self.listed.lock().insert(mount);
    }

    /// Takes a mount off the list. An entry that stays costs the mount its locks at the next restart.
    pub(super) async fn remove(&self, mount: MountId) {
        self.listed.lock().remove(&mount);
        if let Err(error) = tokio::fs::remove_file(self.entry(mount)).await {
            tracing::debug!(%error, "a mount stays on the list of lost locks");
        }
    }

    fn entry(&self, mount: MountId) -> PathBuf {
        self.folder.join(format!("{:016x}", mount.0))
    }
}

fn make_folder(folder: &Path) -> io::Result<()> {
    if !folder.is_dir() {
        fs::create_dir_all(folder)?;
        File::open(folder.join(".."))?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[tokio::test]
    async fn the_next_process_finds_the_mounts_that_are_neither_back_nor_long_gone() {
        let root = tempfile::tempdir().unwrap();
        let (list, mounts @ [_, back, gone]) = (LostLocks::open(root.path()), [1, 2, u64::MAX].map(MountId));
        for mount in mounts {
            list.add(mount).await;
        }
        list.remove(back).await;
        File::open(list.entry(gone)).unwrap().set_modified(SystemTime::now() - 2 * KEPT_FOR).unwrap();
        let next = LostLocks::open(root.path());
        assert_eq!(mounts.map(|mount| next.has(mount)), [true, false, false]);
        assert!(!list.entry(gone).exists());
    }
}
