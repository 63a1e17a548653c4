//! A heal must survive a power cut on both sides. Once a mark is taken back, nothing else shows the difference between
//! the copies; and a mark that comes back accuses a copy that is right by then.
//!
//! The sinks are therefore synced before marks are taken back, and the accusers afterwards, before the heal releases
//! its lock. A brick's file system keeps changes of names and xattrs in order, so a sync of one inode also stores all
//! earlier changes. (A brick's intent log stores only the inode itself, but never one that is accused or accuses.)

use futures::future::join_all;
use mortar_types::fop::{Fsync, Fsyncdir, Opendir};
use mortar_types::{ChildSet, Dict, Errno, Fd, FileType, Gfid, SubvolId, Value, keys};

use crate::Error;
use crate::set::Session;

impl Session<'_> {
    /// Syncs a file, or a directory with its names, on `children`. Returns the children that failed.
    pub async fn sync(&self, gfid: Gfid, kind: FileType, children: ChildSet) -> Vec<(SubvolId, Error)> {
        match kind {
            FileType::Regular => {
                let request = |_| Fsync { gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
                self.failures(children, request).await
            }
            FileType::Directory => {
                let syncs = children.iter().map(|child| async move { (child, self.sync_names(gfid, child).await) });
                let synced = join_all(syncs).await;
                synced.into_iter().filter_map(|(child, synced)| Some((child, synced.err()?))).collect()
            }
            // Other types cannot be opened without side effects. Their attributes reach the disk with the next sync of
            // any inode.
            _ => Vec::new(),
        }
    }

    async fn sync_names(&self, gfid: Gfid, child: SubvolId) -> Result<(), Error> {
        if self.set.children[child].abilities().compounds {
            let fd = Fd::ANONYMOUS;
            // A sync of the whole file system also covers other directories that are healed concurrently. It is used
            // only while no application works, because then little else waits to be written.
            let together = (self.set.slots.is_alone() && self.may_heal_together())
                .then(|| Dict::new().with(keys::SYNC_ALSO, Value::Int(1)));
            return match self.must(child, Fsyncdir { gfid, fd, datasync: 0, xdata: together }).await {
                Err(Error::Fop { errno: Errno::ENOENT | Errno::ESTALE, .. }) | Ok(_) => Ok(()),
                Err(error) => Err(error),
            };
        }
        let fd = match self.must(child, Opendir { gfid, xdata: None }).await {
            Ok(reply) => reply.fd,
            Err(Error::Fop { errno: Errno::ENOENT | Errno::ESTALE, .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        let synced = self.must(child, Fsyncdir { gfid, fd, datasync: 0, xdata: None }).await;
        self.close_directory(child, gfid, fd).await;
        synced.map(drop)
    }
}
