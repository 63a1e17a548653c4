//! Upcalls from below. The caches above know a file by its base alone, so what is said of a piece is repeated of the
//! base.

use std::sync::{Arc, Weak};

use mortar_types::{Iatt, RecallGuard, Recalled, Upcall, UpcallSink};

use crate::layer::Layer;

/// Recalls that come before a change, or without one.
const NO_CHANGE: u32 = Recalled::NAME_GOES | Recalled::SOLE;

pub(crate) fn listen(layer: &Arc<Layer>) {
    layer.child.subscribe(Arc::new(Below(Arc::downgrade(layer))));
}

struct Below(Weak<Layer>);

impl UpcallSink for Below {
    fn upcall(&self, mut upcall: Upcall) {
        let Some(layer) = self.0.upgrade() else { return };
        match &mut upcall {
            Upcall::Up | Upcall::Down => forget_all(&layer),
            Upcall::Recall { what, release, .. } => {
                if what.iter().any(|recalled| recalled.gfid.is_null() && recalled.flags & Recalled::SOLE != 0) {
                    answer_after_unlocked_turns(&layer, release.clone());
                }
                let bases: Vec<Recalled> = what.iter().filter_map(|recalled| heed(&layer, recalled)).collect();
                if !bases.is_empty() {
                    *what = what.iter().cloned().chain(bases).collect();
                }
            }
            Upcall::CacheInvalidation { gfid, flags, stat, .. } => {
                if let Some(base) = heed(&layer, &Recalled { gfid: *gfid, flags: *flags, name: None }) {
                    (*gfid, *flags) = (base.gfid, base.flags);
                }
                // Its size is that of one piece.
                if stat.is_regular() {
                    *stat = Iatt::default();
                }
            }
            Upcall::InodelkContention { .. }
            | Upcall::EntrylkContention { .. }
            | Upcall::RecallLease { .. }
            | Upcall::BricksChanged
            | Upcall::Silent { .. }
            | Upcall::Backlog { .. } => {}
        }
        layer.tell(upcall);
    }
}

/// The client that ends this one's time alone must not read a size that is just being changed without a lock.
fn answer_after_unlocked_turns(layer: &Layer, release: RecallGuard) {
    let turns = Arc::clone(&layer.unlocked_turns);
    if turns.try_write().is_err() {
        cov_mark::hit!(newcomer_waits_for_an_unlocked_turn);
        layer.runtime.spawn(async move { drop((turns.write().await, release)) });
    }
}

/// A brick may have lost touch with this client, and then has dropped its locks too.
fn forget_all(layer: &Layer) {
    // In this order, so that no turn of the new term finds an old size.
    layer.files.forget_all();
    std::mem::take(&mut *layer.lock_term.lock()).end();
}

/// Forgets what is recalled. For a piece, returns the recall of its file's contents.
fn heed(layer: &Layer, recalled: &Recalled) -> Option<Recalled> {
    if recalled.is_everything() {
        forget_all(layer);
        return None;
    }
    if recalled.flags & NO_CHANGE != 0 || recalled.name.is_some() {
        return None;
    }
    let Some(file) = layer.files.owner_of(recalled.gfid) else {
        layer.files.forget(recalled.gfid);
        return None;
    };
    if recalled.flags & Recalled::NLINK != 0 {
        file.memory.lock().lost_name(recalled.gfid);
    }
    Some(Recalled { gfid: file.gfid, flags: Recalled::SIZE, name: None })
}
