//! Syncs the copies that have kept what another one forgot, so that servers can lose power in turn.

use mortar_types::fop::Fsyncdir;
use mortar_types::{ChildSet, Context, Dict, Fd, Gfid, Value, keys};

use super::{Entry, Rescue, Unsynced};

impl Unsynced {
    /// Brings the changes of which a returned copy was accused to the disks of the others: one request for each brick.
    pub(crate) async fn sync_accusers(&self) {
        let is_due = |entry: &Entry| entry.evidence.rescue == Rescue::Accused;
        let due: Vec<_> = {
            let state = self.memory.state.lock();
            let due = state.inodes.iter().filter(|(_, entry)| is_due(entry));
            due.map(|(gfid, entry)| (*gfid, entry.last, entry.changes.by())).collect()
        };
        let keepers = due.iter().fold(ChildSet::NONE, |all, (.., by)| all.or(*by));
        let synced = self.sync_disks(keepers.and(self.children.up())).await;
        let (sessions, mut state) = (self.children.sessions_of(synced), self.memory.state.lock());
        for (gfid, last, _) in due {
            if let Some(entry) = state.inodes.get_mut(&gfid).filter(|entry| is_due(entry) && entry.last == last)
                && self.forgotten(&entry.changes, &sessions).is_nothing()
            {
                entry.evidence.rescue = Rescue::Synced;
            }
        }
    }

    /// Has these children sync their whole file systems, and returns which ones did.
    pub(super) async fn sync_disks(&self, asked: ChildSet) -> ChildSet {
        let xdata = Some(Dict::new().with(keys::SYNC_ALSO, Value::Int(1)));
        let request = Fsyncdir { gfid: Gfid::ROOT, fd: Fd::ANONYMOUS, datasync: 0, xdata }.into();
        let replies = self.children.broadcast(&Context::internal(Context::default().pid), asked, &request).await;
        replies.select(|_, reply| matches!(reply, Some(Ok(_))))
    }
}
