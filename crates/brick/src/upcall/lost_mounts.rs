//! Marks the latest changes of a mount that has gone without handing them over, so that a heal compares their copies
//! (ADR 10). [`mortar_logic::replicate::recent_changes`] decides which these are.

use std::sync::Weak;
use std::time::Duration;

use mortar_logic::locks::MountId;
use mortar_logic::replicate::changelog::Changelog;
use mortar_types::fop::{Xattrop, XattropOp};
use mortar_types::{ClientId, Context, Dict, Errno, Gfid, Pid, Value, keys};

use super::PromiseLayer;

/// A mount that connects again within this time is not lost. It is also the pause before failed marks are tried again.
pub const LOST_AFTER: Duration = Duration::from_secs(2);
const TRIES_MAX: usize = 5;

impl PromiseLayer {
    /// The mount under which a client's changes are remembered. `None` if they are not.
    pub(super) fn remembered_as(&self, client: ClientId) -> Option<MountId> {
        self.options.read().is_replica.then(|| self.clients.read().get(&client)?.mount).flatten()
    }

    /// See [`keys::IPC_HANDED_OVER`].
    pub(super) fn forget_changes_of(&self, client: ClientId) {
        if let Some(mount) = self.remembered_as(client) {
            self.recent.take(mount, self.started.elapsed());
        }
    }

    /// To be called when a connection of the mount has ended.
    pub(super) fn mark_changes_if_lost(&self, mount: MountId) {
        let me = Weak::clone(&self.me);
        tokio::spawn(async move {
            tokio::time::sleep(LOST_AFTER).await;
            let mut marks = me.upgrade().map(|layer| layer.marks_for(mount)).unwrap_or_default();
            for _ in 0..TRIES_MAX {
                let Some(layer) = me.upgrade() else { return };
                marks = layer.mark_dirty(marks).await;
                if marks.is_empty() {
                    return;
                }
                drop(layer);
                tokio::time::sleep(LOST_AFTER).await;
            }
            tracing::warn!(
                count = marks.len(),
                "cannot mark a lost mount's last changes: run `volume heal VOLUME full`"
            );
        });
    }

    fn marks_for(&self, mount: MountId) -> Vec<(Gfid, Changelog)> {
        if self.clients.read().values().any(|client| client.mount == Some(mount)) {
            return Vec::new();
        }
        let marks = self.recent.take(mount, self.started.elapsed());
        if !marks.is_empty() {
            cov_mark::hit!(brick_marks_the_changes_of_a_lost_mount);
            tracing::info!(count = marks.len(), "a mount is lost: the copies of its last changes are compared");
        }
        marks
    }

    /// Returns the marks that could not be set.
    async fn mark_dirty(&self, marks: Vec<(Gfid, Changelog)>) -> Vec<(Gfid, Changelog)> {
        let (ctx, mut failed) = (Context::internal(Pid::SELF_HEAL_DAEMON), Vec::new());
        for (gfid, mark) in marks {
            let dict = Some(Dict::new().with(keys::XATTR_AFR_DIRTY, Value::ptr(mark.to_bytes().to_vec())));
            let marked = self.inner.fop(&ctx, Xattrop { gfid, op: XattropOp::AddArray, dict, xdata: None }).await;
            if marked.is_err_and(|failure| !matches!(failure.errno, Errno::ENOENT | Errno::ESTALE)) {
                failed.push((gfid, mark));
            }
            // The store does this without waiting, and clients' requests need the thread too.
            tokio::task::yield_now().await;
        }
        failed
    }
}
