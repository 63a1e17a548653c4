//! Leaves the unsynced changes to the bricks, because this client may be gone when a power cut shows.

use std::sync::Weak;

use futures::StreamExt as _;
use mortar_logic::replicate::unsynced::Forgotten;
use mortar_types::fop::Ipc;
use mortar_types::{ChildSet, Context, Gfid, HANDED_OVER_AFTER, SubvolId, keys};
use tokio::time::Instant;

use super::{MARKED_AT_ONCE, Unsynced};

impl Unsynced {
    /// Hands over if the child, which was lost at `lost`, stays away.
    pub(super) fn hand_over_later(&self, id: SubvolId, lost: Instant) {
        let this = Weak::clone(&self.this);
        tokio::spawn(async move {
            tokio::time::sleep_until(lost + HANDED_OVER_AFTER).await;
            if let Some(this) = this
                .upgrade()
                .filter(|this| this.memory.state.lock().disks.lost.get(&id).is_some_and(|it| it.noticed == lost))
            {
                this.hand_over().await;
            }
        });
    }

    /// Hands over for the last time. Unless that succeeds, the bricks take this client for lost and mark its changes.
    pub(crate) async fn leave(&self) {
        if self.hand_over().await && !self.has_doubts() && !self.owes_accusations() {
            // GlusterFS's bricks would log the request as an error.
            let told = self.children.up().filter(|id| self.children.get(id).abilities().compounds);
            let request = Ipc { op: keys::IPC_HANDED_OVER, xdata: None }.into();
            self.children.broadcast(&Context::default(), told, &request).await;
        }
    }

    /// Does for all remembered changes what an fsync does for one inode: the children that are up sync them, and the
    /// others are accused. What fails stays in the memory. Returns whether nothing has failed.
    async fn hand_over(&self) -> bool {
        let recent = self.memory.to_be_marked();
        if recent.is_empty() {
            return true;
        }
        let synced = self.sync_disks(self.children.up()).await;
        let sessions = self.children.sessions_of(synced);
        let forgotten =
            recent.into_iter().map(|(gfid, last, changes)| (gfid, last, self.forgotten(&changes, &sessions)));
        let mut forgotten: Vec<_> = forgotten.filter(|(.., it)| !it.is_nothing()).collect();
        let count = forgotten.len();
        // A child that is back from a power cut is accused when it returns.
        forgotten.retain(|(.., it)| it.by().and(synced).is_empty());
        if forgotten.is_empty()
            || self.children.check_quorum(synced).is_err()
            || self.changelogs.fences.fence_all_but(synced).await.is_err()
        {
            return count == 0;
        }
        let accused = futures::stream::iter(forgotten).map(|(gfid, last, forgotten)| async move {
            self.accuse_absent(gfid, forgotten, synced).await.then_some((gfid, last))
        });
        let accused: Vec<_> = accused.buffer_unordered(MARKED_AT_ONCE).collect().await;
        if self.sync_disks(synced).await != synced || self.children.sessions_of(synced) != sessions {
            return false;
        }
        accused.iter().flatten().for_each(|(gfid, last)| self.memory.forget_unless_changed(*gfid, *last));
        accused.iter().flatten().count() == count
    }

    async fn accuse_absent(&self, gfid: Gfid, mut forgotten: Forgotten, synced: ChildSet) -> bool {
        self.discount_stale_keepers(gfid, &mut forgotten, synced).await;
        self.accuse_forgetful(gfid, &forgotten, synced).await
    }
}
