//! Changes whose outcome is unknown and that no brick could mark: some copies may have them and others not. They are
//! marked dirty when all bricks are up and one takes the mark.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_logic::replicate::unsynced::{ChangedAspect, InodeChanges};
use mortar_types::{ChildSet, Gfid};

use super::{INODES_MAX, Unsynced};

/// The pause before a mark is tried again. No event tells that a disk works again.
const SETTLED_AFTER: Duration = Duration::from_secs(1);

/// Changes of an inode with an unknown outcome.
#[derive(Clone, Default)]
pub(super) struct Doubt {
    contents: bool,
    attributes: bool,
    names: Vec<Bytes>,
}

impl Unsynced {
    /// Notes a change whose outcome is unknown and that no brick could mark.
    pub(crate) fn doubt(&self, gfid: Gfid, what: ChangedAspect<'_>) {
        let mut state = self.memory.state.lock();
        if state.doubts.len() >= INODES_MAX && !state.doubts.contains_key(&gfid) {
            return;
        }
        let doubt = state.doubts.entry(gfid).or_default();
        match what {
            ChangedAspect::Contents => doubt.contents = true,
            ChangedAspect::Attributes => doubt.attributes = true,
            ChangedAspect::Name(name) if !doubt.names.contains(name) => doubt.names.push(name.clone()),
            ChangedAspect::Name(_) => {}
        }
        drop(state);
        self.settle_soon();
    }

    pub(super) fn doubt_all(&self, gfid: Gfid, changes: &InodeChanges) {
        if changes.contents.is_some() {
            self.doubt(gfid, ChangedAspect::Contents);
        }
        if changes.attributes.is_some() {
            self.doubt(gfid, ChangedAspect::Attributes);
        }
        for (name, _) in &changes.names {
            self.doubt(gfid, ChangedAspect::Name(name));
        }
    }

    pub(crate) fn has_doubts(&self) -> bool {
        !self.memory.state.lock().doubts.is_empty()
    }

    /// While a child is away, the doubts wait for its return instead.
    fn settle_soon(&self) {
        if self.will_settle.swap(true, Ordering::AcqRel) {
            return;
        }
        let this = Weak::clone(&self.this);
        tokio::spawn(async move {
            tokio::time::sleep(SETTLED_AFTER).await;
            let Some(this) = this.upgrade() else { return };
            this.will_settle.store(false, Ordering::Release);
            if this.children.up() == this.children.everybody() && this.has_doubts() {
                cov_mark::hit!(doubt_is_settled_without_a_reconnect);
                this.settle_doubts().await;
            }
        });
    }

    /// Marks dirty the inodes that had changes with unknown outcomes. All children must be there.
    pub(crate) async fn settle_doubts(&self) {
        let up = self.children.everybody();
        let doubts = std::mem::take(&mut self.memory.state.lock().doubts);
        for (gfid, doubt) in doubts {
            let slots = [
                (Slot::Data, ChangedAspect::Contents, doubt.contents),
                (Slot::Metadata, ChangedAspect::Attributes, doubt.attributes),
            ];
            for (slot, what, _) in slots.into_iter().filter(|(.., is_doubted)| *is_doubted) {
                let marked =
                    self.changelogs.mark(gfid, up, ChildSet::NONE, slot, Changelog::in_slot(slot, 1), None).await;
                if self.changelogs.must_be_recorded(&marked).is_err() {
                    // No brick takes the mark yet.
                    self.doubt(gfid, what);
                }
            }
            for name in doubt.names {
                let marked = self.changelogs.doubt_name(gfid, &name).await;
                if self.changelogs.must_be_recorded(&marked).is_err() {
                    self.doubt(gfid, ChangedAspect::Name(&name));
                }
            }
        }
    }
}
