//! Directories that were removed a moment ago. A process may still have one open or as its working directory, and ask for
//! its attributes. They are no longer found by gfid, so the last removed ones are kept open.

use std::collections::{HashMap, VecDeque};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use mortar_types::Gfid;
use parking_lot::Mutex;

/// The most removed directories kept open. Each takes a descriptor, and an inode of the disk.
const KEPT_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct RemovedDirs {
    kept: Mutex<Kept>,
}

#[derive(Default)]
struct Kept {
    dirs: HashMap<Gfid, Arc<OwnedFd>>,
    /// Oldest first; each gfid of `dirs` at least once.
    order: VecDeque<Gfid>,
}

impl RemovedDirs {
    pub(crate) fn keep(&self, gfid: Gfid, dir: Arc<OwnedFd>) {
        let mut kept = self.kept.lock();
        if kept.order.len() >= KEPT_MAX
            && let Some(oldest) = kept.order.pop_front()
        {
            kept.dirs.remove(&oldest);
        }
        kept.dirs.insert(gfid, dir);
        kept.order.push_back(gfid);
    }

    pub(crate) fn get(&self, gfid: Gfid) -> Option<Arc<OwnedFd>> {
        self.kept.lock().dirs.get(&gfid).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_ones_are_kept() {
        let dir = Arc::new(OwnedFd::from(std::fs::File::open(".").expect("it is there")));
        let removed = RemovedDirs::default();
        let gfids: Vec<Gfid> = (0..2 * KEPT_MAX).map(|_| Gfid::random()).collect();
        for gfid in &gfids {
            removed.keep(*gfid, dir.clone());
        }
        assert!(removed.get(gfids[0]).is_none() && removed.get(gfids[2 * KEPT_MAX - 1]).is_some());
        assert_eq!(Arc::strong_count(&dir), KEPT_MAX + 1);
    }
}
