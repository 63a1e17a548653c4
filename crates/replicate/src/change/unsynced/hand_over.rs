//! Leaves the unsynced changes to the bricks, because this client may be gone when a power cut shows.

use std::sync::Weak;
use std::time::Duration;

use futures::StreamExt as _;
use mortar_logic::replicate::unsynced::Forgotten;
use mortar_types::{ChildSet, Gfid, SubvolId};
use tokio::time::Instant;

use super::{MARKED_AT_ONCE, Unsynced};

/// A brick whose process is only restarted is back sooner, and needs no heal.
pub(crate) const ACCUSED_AFTER: Duration = Duration::from_secs(30);

impl Unsynced {
    /// Hands over if the child, which was lost at `lost`, stays away.
    pub(super) fn hand_over_later(&self, id: SubvolId, lost: Instant) {
        let this = Weak::clone(&self.this);
        tokio::spawn(async move {
            tokio::time::sleep_until(lost + ACCUSED_AFTER).await;
            if let Some(this) =
                this.upgrade().filter(|this| this.memory.state.lock().disks.lost.get(&id) == Some(&lost))
            {
                this.hand_over().await;
            }
        });
    }

    /// Does for all remembered changes what an fsync does for one inode: the children that are up sync them, and the
    /// others are accused. What fails stays in the memory.
    pub(crate) async fn hand_over(&self) {
        let recent = self.memory.to_be_marked();
        if recent.is_empty() {
            return;
        }
        let synced = self.sync_disks(self.children.up()).await;
        let sessions = self.children.sessions_of(synced);
        let forgotten =
            recent.into_iter().map(|(gfid, last, changes)| (gfid, last, self.forgotten(&changes, &sessions)));
        let forgotten: Vec<_> =
            forgotten.filter(|(.., it)| !it.is_nothing() && it.by().and(synced).is_empty()).collect();
        if forgotten.is_empty()
            || self.children.check_quorum(synced).is_err()
            || self.changelogs.fences.fence_all_but(synced).await.is_err()
        {
            return;
        }
        let accused = futures::stream::iter(forgotten).map(|(gfid, last, forgotten)| async move {
            self.accuse_absent(gfid, forgotten, synced).await.then_some((gfid, last))
        });
        let accused: Vec<_> = accused.buffer_unordered(MARKED_AT_ONCE).collect().await;
        if self.sync_disks(synced).await == synced && self.children.sessions_of(synced) == sessions {
            accused.into_iter().flatten().for_each(|(gfid, last)| self.memory.forget_unless_changed(gfid, last));
        }
    }

    async fn accuse_absent(&self, gfid: Gfid, mut forgotten: Forgotten, synced: ChildSet) -> bool {
        self.discount_stale_keepers(gfid, &mut forgotten, synced).await;
        self.accuse_forgetful(gfid, &forgotten, synced).await
    }
}
