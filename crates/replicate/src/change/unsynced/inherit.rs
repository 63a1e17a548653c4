//! Carries the memory of unsynced changes over a change of the graph, so that a power cut just after it is noticed.

use std::collections::HashMap;
use std::sync::Arc;

use mortar_logic::replicate::unsynced::{InodeChanges, Sessions};
use mortar_set::Quiet;
use mortar_types::{SubvolId, SubvolMap};

use super::Unsynced;

impl Unsynced {
    /// Waits until a child that has returned is accused. Until then, the memory lacks the changes in question.
    pub(crate) async fn accusations_done(&self) -> Quiet {
        Quiet::after(&self.accusing).await
    }

    /// Takes over what the layer that this one replaces remembers of the children that both have.
    /// `same`: the number that each child had there.
    pub(crate) fn inherit(&self, before: &Self, same: &SubvolMap<Option<SubvolId>>) {
        let renumbered = |sessions: &Sessions| same.map(|_, old| old.and_then(|old| sessions[old]));
        let mut table = std::mem::take(&mut *before.memory.state.lock());
        for entry in table.inodes.values_mut() {
            let InodeChanges { contents, attributes, names, more_names } = &mut entry.changes;
            for made in
                [contents, attributes, more_names].into_iter().flatten().chain(names.iter_mut().map(|(_, made)| made))
            {
                *made = Arc::new(renumbered(made));
            }
            if let Some(grown) = &mut entry.grown {
                grown.made = renumbered(&grown.made);
                grown.mended = same.select(|_, old| old.is_some_and(|old| grown.mended[old]));
            }
        }
        renumber(&mut table.disks.lost, same);
        renumber(&mut table.disks.backlogs, same);
        let lost = same.map(|id, _| table.disks.lost.get(&id).copied());
        *self.memory.state.lock() = table;
        for (id, lost) in lost.iter().filter_map(|(id, lost)| Some((id, (*lost)?))) {
            self.hand_over_later(id, lost.noticed);
        }
        self.losses.inherit(&before.losses);
    }
}

fn renumber<T: Copy>(by_child: &mut HashMap<SubvolId, T>, same: &SubvolMap<Option<SubvolId>>) {
    *by_child = same.iter().filter_map(|(id, old)| Some((id, *by_child.get(old.as_ref()?)?))).collect();
}
