//! What the store does for a snapshot: it holds changes back, begins an epoch, serves views, and heals its past.

use std::collections::BTreeSet;
use std::os::fd::AsFd;
use std::sync::Arc;

use mortar_api::snapshot::{Holdings, PastReport};
use mortar_logic::snapshot::is_orphaned;
use mortar_logic::snapshot::past::{self, PastQuestion};
use mortar_sys::{Result, dirents, xattr};
use mortar_types::keys::{XATTR_AFR_DIRTY, XATTR_AFR_PREFIX};
use mortar_types::{Errno, Fops, Gfid, key};

use super::brick::StoreParts;
use super::view::{View, ViewRights};
use super::{AtRest, Store};
use crate::tree::fds::VirtualDir;
use crate::tree::handle_path::parse_gfid;
use crate::tree::past::{heal, measure, measured_bytes, merge_deleted};

impl Store {
    /// A snapshot as a layer; `None` unless the brick holds it, and it is active or the rights are the pool's.
    pub fn view(&self, number: u64, rights: ViewRights) -> Option<Arc<dyn Fops>> {
        let view = View { brick: Arc::clone(&self.brick), number, rights, memory: Arc::default() };
        let Holdings { held, active, .. } = self.holdings();
        if rights.is_of_pool { held } else { active }.contains(&number).then(|| Arc::new(view) as _)
    }

    pub fn holdings(&self) -> Holdings {
        let (held, settings) = (self.brick.tree.past.held(), self.brick.tree.settings.get());
        let active = held.iter().copied().filter(|number| settings.snapshots.is_active(*number)).collect();
        let is_calm = self.pending_count() == 0 && !self.is_being_filled();
        Holdings {
            held: held.into_iter().collect(),
            active,
            pid: std::process::id(),
            is_calm,
            is_closed: self.is_closed(),
            frees: Vec::new(),
        }
    }

    /// See [`Holdings::frees`].
    ///
    /// # Errors
    /// What the file system says.
    pub async fn measure_snapshots(&self) -> Result<Vec<(u64, u64)>> {
        let tree = Arc::clone(&self.brick.tree);
        tokio::task::spawn_blocking(move || measure(&tree)).await.unwrap_or(Err(Errno::EIO))
    }

    pub(crate) fn past_report(&self) -> PastReport {
        PastReport { held: self.holdings().held, bytes: measured_bytes(&self.brick.tree) }
    }

    /// See [`mortar_logic::snapshot::SnapshotTerms::is_closed`].
    pub(crate) fn is_closed(&self) -> bool {
        self.brick.tree.settings.get().snapshots.is_closed
    }

    /// Copies a snapshot from `source`, which is another brick's view of it. Both bricks hold the later snapshot `until`.
    /// Only one such heal may run at a time.
    ///
    /// # Errors
    /// EAGAIN: a snapshot was deleted meanwhile. Or what the source or the file system says.
    pub async fn heal_snapshot(&self, number: u64, until: u64, source: Arc<dyn Fops>) -> Result<()> {
        let (tree, (asking, mut questions)) = (Arc::clone(&self.brick.tree), tokio::sync::mpsc::channel(1));
        // The thread ends at its next question if this future is dropped.
        let healing = tokio::task::spawn_blocking(move || {
            heal(&tree, number, until, &mut |question: PastQuestion| {
                let (answering, answer) = tokio::sync::oneshot::channel();
                asking.blocking_send((question, answering)).map_err(|_| Errno::ECANCELED)?;
                answer.blocking_recv().unwrap_or(Err(Errno::ECANCELED))
            })
        });
        while let Some((question, answering)) = questions.recv().await {
            drop(answering.send(past::ask(&*source, &question).await.map(Vec::from)));
        }
        let healed = healing.await.unwrap_or(Err(Errno::EIO));
        // The pool may have deleted it meanwhile.
        self.brick.follow_snapshots();
        healed
    }

    /// Waits for the changes under way, and holds new ones back until the result is dropped.
    pub async fn hold_changes(&self) -> AtRest {
        AtRest { _held: Arc::clone(&self.brick.tree.barrier).write_owned().await }
    }

    /// Begins a snapshot's epoch, and lets changes go on. The future ends when the snapshot is on the disk.
    ///
    /// # Errors
    /// What the file system says. The brick then does not hold the snapshot.
    pub fn take_snapshot(&self, number: u64, held: AtRest) -> impl Future<Output = Result<()>> + use<> {
        let (tree, begun) = (Arc::clone(&self.brick.tree), self.brick.tree.past.begin(number));
        drop(held);
        async move {
            begun?;
            let holding = move || {
                tree.past.hold(number).inspect_err(|_| {
                    tree.past.delete(number);
                    merge_deleted(&tree);
                })
            };
            tokio::task::spawn_blocking(holding).await.unwrap_or(Err(Errno::EIO))
        }
    }

    /// Deletes a snapshot that the pool has not recorded.
    pub(crate) fn abandon_snapshot(&self, number: u64) {
        if !self.brick.tree.settings.get().snapshots.kept.contains_key(&number) {
            self.brick.tree.past.delete(number);
            merge_deleted(&self.brick.tree);
        }
    }

    /// Reads the marks of all inodes in the index, for [`Self::accused`].
    pub(crate) async fn find_accused(&self) -> Result<()> {
        let brick = Arc::clone(&self.brick);
        let finding = move || {
            brick.index.accusing.lock().clear();
            for gfid in brick.indexed(VirtualDir::Pending)? {
                brick.index.accusing.lock().extend(brick.marks(gfid)?.into_iter().map(|(key, _)| key));
            }
            Ok(())
        };
        tokio::task::spawn_blocking(finding).await.unwrap_or(Err(Errno::EIO))
    }

    /// The ids of the bricks that were accused at [`Self::find_accused`], or have been since.
    pub(crate) fn accused(&self) -> BTreeSet<String> {
        let keys = self.brick.index.accusing.lock();
        let keys = keys.iter().filter(|key| *key != XATTR_AFR_DIRTY);
        keys.filter_map(|key| key.strip_prefix(XATTR_AFR_PREFIX)).map(str::to_owned).collect()
    }

    /// Whether an inode has a dirty mark that no lock explains.
    pub(crate) fn has_orphaned_mark(&self, is_locked: impl Fn(Gfid) -> bool) -> Result<bool> {
        for gfid in self.brick.indexed(VirtualDir::Dirty)? {
            let marks = self.brick.marks(gfid)?;
            if marks.iter().any(|(key, value)| key == XATTR_AFR_DIRTY && is_orphaned(value, is_locked(gfid))) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) fn is_being_filled(&self) -> bool {
        self.brick.aside.is_filling()
    }
}

impl StoreParts {
    fn indexed(&self, folder: VirtualDir) -> Result<Vec<Gfid>> {
        Ok(dirents::names(self.index.open(folder)?.as_fd())?.iter().filter_map(|name| parse_gfid(name)).collect())
    }

    /// The inode's changelogs that are not zero.
    pub(super) fn marks(&self, gfid: Gfid) -> Result<Vec<(String, Vec<u8>)>> {
        let read = || {
            let (node, mut marks) = (self.tree.find_living(gfid)?.ok_or(Errno::ENOENT)?, Vec::new());
            for name in xattr::list(node.loc())?.iter().filter(|name| name.starts_with(XATTR_AFR_PREFIX.as_bytes())) {
                let value = xattr::get(node.loc(), name)?.filter(|value| value.iter().any(|byte| *byte != 0));
                marks.extend(value.map(|value| (key::of_bytes(name).into_owned(), value)));
            }
            Ok(marks)
        };
        match read() {
            Err(Errno::ENOENT) => Ok(Vec::new()),
            marks => marks,
        }
    }
}
