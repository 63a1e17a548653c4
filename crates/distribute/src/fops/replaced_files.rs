//! Files that a rename has replaced while their subvolume did not answer.
//!
//! Such a file keeps the name on its subvolume, beside the new file's on another one. Lookups follow the link file and do
//! not see it, until a new layout places the name on the old file's subvolume. So the client that made the rename removes
//! the old name when the subvolume is back. If that client has ended by then, the old name stays.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_types::fop::Lookup;
use mortar_types::{Context, Errno, Gfid, Outcome};

use crate::namespace::directory::Directories;
use crate::namespace::lookup::Lookups;
use crate::state::subvols::Subvol;
use crate::steps::ask::{ask, nameless};
use crate::steps::links;
use crate::steps::lock::{LockRequest, Locker};

/// How often to check whether a subvolume is up again.
const EVERY: Duration = Duration::from_millis(200);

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
    pub(crate) lookups: Arc<Lookups>,
    pub(crate) directories: Arc<Directories>,
    pub(crate) runtime: tokio::runtime::Handle,
}

impl Replacements {
    pub(crate) fn new(lookups: &Arc<Lookups>, runtime: &tokio::runtime::Handle) -> Self {
        Self {
            locker: Arc::clone(&lookups.locker),
            lookups: Arc::clone(lookups),
            directories: Arc::clone(&lookups.directories),
            runtime: runtime.clone(),
        }
    }

    /// Starts a task that removes the old name when its subvolume is up again. There are never many such tasks: a
    /// rename first takes a lock on that subvolume, which fails while the subvolume is down.
    pub(crate) fn remove_later(self: &Arc<Self>, root: &Context, replaced: Replaced) {
        let (replacements, root) = (Arc::downgrade(self), root.clone());
        self.runtime.spawn(async move {
            loop {
                tokio::time::sleep(EVERY).await;
                let Some(replacements) = replacements.upgrade() else { return };
                if !replaced.at.is_up() {
                    continue;
                }
                match replacements.remove_replaced(&root, &replaced).await {
                    Err(failure) if matches!(failure.errno, Errno::ENOTCONN | Errno::EAGAIN | Errno::EBUSY) => {}
                    Err(failure) if !matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => {
                        let (gfid, errno) = (replaced.gfid, failure.errno);
                        return tracing::warn!(%gfid, %errno, at = replaced.at.name, "cannot remove the old name of a replaced file");
                    }
                    _ => return,
                }
            }
        });
    }

    /// Removes the old name only if it now belongs to another file: the replaced file may have got the name back.
    async fn remove_replaced(&self, root: &Context, replaced: &Replaced) -> Outcome<()> {
        let Replaced { parent, name, gfid, at } = replaced;
        let lookup = Lookup { parent: *parent, name: name.clone(), xdata: ask(None), ..nameless(Gfid::NULL) };
        let now = self.lookups.find(root, &lookup).await?.reply.stat.gfid;
        let dir = self.directories.get(root, *parent).await?;
        let hashed = dir.set.get(dir.hashed(name).ok_or(Errno::EAGAIN)?);
        if now == *gfid || Arc::ptr_eq(hashed, at) {
            return Ok(());
        }
        let asks = [LockRequest::migrate(Arc::clone(at), *gfid)]
            .into_iter()
            .chain(LockRequest::namespace(hashed, *parent, name));
        let _held = self.locker.lock(asks).await?;
        let (here, there) = tokio::join!(at.fop(root, lookup.clone()), hashed.fop(root, lookup));
        let here = here?;
        // If the link file was missing, the lookup above has made it, so a retry can succeed.
        if !there.is_ok_and(|there| there.stat.gfid == now) {
            return Err(Errno::EAGAIN.into());
        }
        if here.stat.gfid != *gfid || linkto::target(&here.stat, here.xdata.as_ref()).is_some() {
            return Ok(());
        }
        cov_mark::hit!(replaced_file_loses_its_name_later);
        links::unlink_part(root, at, *parent, name).await.map(drop)
    }
}
