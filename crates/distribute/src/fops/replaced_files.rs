//! Files that a rename has replaced while their subvolume did not answer.
//!
//! The client that made the rename removes such a file when the subvolume is back. A lookup would do so too
//! ([`crate::steps::replaced`]), but only as long as the new file has the name.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_types::fop::Lookup;
use mortar_types::{Context, Errno, Gfid, Outcome};

use crate::namespace::directory::Directories;
use crate::namespace::lookup::Lookups;
use crate::state::subvols::Subvol;
use crate::steps::ask::{ask, gfid_of, nameless};
use crate::steps::links;
use crate::steps::lock::{LockRequest, Locker};
use crate::steps::sync::sync_directory;

/// How often to check whether a subvolume is up again.
const EVERY: Duration = Duration::from_millis(200);
/// The pause at which a subvolume that keeps answering EIO is given up.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// A replaced file, and where it still has the name.
pub(crate) struct Replaced {
    pub(crate) parent: Gfid,
    pub(crate) name: Bytes,
    pub(crate) gfid: Gfid,
    pub(crate) at: Arc<Subvol>,
}

/// Removes replaced files when their subvolume is back.
pub(crate) struct Replacements {
    pub(crate) locker: Arc<Locker>,
    pub(crate) directories: Arc<Directories>,
    pub(crate) runtime: tokio::runtime::Handle,
}

impl Replacements {
    pub(crate) fn new(lookups: &Arc<Lookups>, runtime: &tokio::runtime::Handle) -> Self {
        Self {
            locker: Arc::clone(&lookups.locker),
            directories: Arc::clone(&lookups.directories),
            runtime: runtime.clone(),
        }
    }

    /// Starts a task that removes the old name when its subvolume is up again. There are never many such tasks: a
    /// rename first takes a lock on that subvolume, which fails while the subvolume is down.
    pub(crate) fn remove_later(self: &Arc<Self>, root: &Context, replaced: Replaced) {
        let (replacements, root) = (Arc::downgrade(self), Context { internal_locks_at: None, ..root.clone() });
        self.runtime.spawn(async move {
            let mut pause = EVERY;
            loop {
                tokio::time::sleep(pause).await;
                let Some(replacements) = replacements.upgrade() else { return };
                if !replaced.at.is_up() {
                    continue;
                }
                match replacements.remove_replaced(&root, &replaced).await {
                    Err(failure) if matches!(failure.errno, Errno::ENOTCONN | Errno::EAGAIN | Errno::EBUSY) => {}
                    // A replica set answers so while too few of its copies are healed.
                    Err(failure) if failure.errno == Errno::EIO && pause < PAUSE_MAX => pause *= 2,
                    Err(failure) if !matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => {
                        let (gfid, errno) = (replaced.gfid, failure.errno);
                        return tracing::warn!(%gfid, %errno, at = replaced.at.name, "cannot remove the old name of a replaced file");
                    }
                    _ => return,
                }
            }
        });
    }

    async fn remove_replaced(&self, root: &Context, replaced: &Replaced) -> Outcome<()> {
        let Replaced { parent, name, gfid, at } = replaced;
        let lookup = Lookup { parent: *parent, name: name.clone(), xdata: ask(None), ..nameless(Gfid::NULL) };
        let dir = self.directories.get(root, *parent).await?;
        let hashed = dir.set.get(dir.hashed(name).ok_or(Errno::EAGAIN)?);
        let asks = [LockRequest::migrate(Arc::clone(at), *gfid)]
            .into_iter()
            .chain(LockRequest::namespace(hashed, *parent, name));
        let held = self.locker.lock(asks).await?;
        let root = &held.context(root);
        let here = at.fop(root, lookup).await?;
        if here.stat.gfid != *gfid || linkto::target(&here.stat, here.xdata.as_ref()).is_some() {
            return Ok(());
        }
        // A power cut may have undone the rename, or may still do so.
        sync_directory(root, hashed, *parent).await?;
        if gfid_of(root, hashed, &(*parent, name.clone())).await? == Some(*gfid) {
            return Ok(());
        }
        cov_mark::hit!(replaced_file_loses_its_name_later);
        links::unlink_part(root, at, (*parent, name), *gfid).await.map(drop)
    }
}
