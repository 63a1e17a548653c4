//! The free-space reserve and statfs.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mortar_sys::{Result, file};
use mortar_types::fop::{Statfs, StatfsReply};
use mortar_types::keys::INTERNAL_FOP;
use mortar_types::{Context, Dict, Errno, Outcome, Statvfs};
use parking_lot::Mutex;

use crate::intents::Intents;
use crate::store::upkeep::spare_room::{SpareRoom, is_answered};
use crate::tree::Tree;
use crate::tree::options::Reserve;

/// How long a measurement of the free space is cached. GlusterFS measures every 5 s in a thread; here the first fop
/// after that time measures.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The room that is left on the brick's file system.
pub(crate) struct Room {
    tree: Arc<Tree>,
    intents: Arc<Intents>,
    pub(crate) set_aside: SpareRoom,
    /// Whether the reserve is reached, and when that was measured.
    last: Mutex<Option<(Instant, bool)>>,
}

impl Room {
    pub(crate) fn new(tree: Arc<Tree>, intents: Arc<Intents>) -> Self {
        let set_aside = SpareRoom::new(Arc::clone(&tree.root));
        Self { tree, intents, set_aside, last: Mutex::new(None) }
    }

    /// Makes the next fop measure again.
    pub(crate) fn forget(&self) {
        *self.last.lock() = None;
    }

    /// ENOSPC for a growing fop when only the reserve is left. Internal callers (heal, rebalance) may use it, and so
    /// may changes that a client has answered early.
    pub(crate) fn check(&self, ctx: &Context, xdata: Option<&Dict>) -> Result<()> {
        let may_use_all =
            ctx.is_internal() || is_answered(xdata) || xdata.is_some_and(|xdata| xdata.contains(INTERNAL_FOP));
        if may_use_all || !self.is_full() && !self.set_aside.is_in_use() { Ok(()) } else { Err(Errno::ENOSPC) }
    }

    /// Frees spare room for a partly done change that a client has answered early. Returns false if none is left.
    pub(crate) fn give(&self) -> bool {
        self.set_aside.give()
    }

    /// Stores what the removal of a file needs, such as a mark, in the spare room if the disk is full.
    pub(crate) fn with_spare<T>(&self, store: impl Fn() -> Result<T>) -> Result<T> {
        // ENOSPC may also mean that the inode has no room for another xattr.
        let frees =
            |left: Statvfs| (left.bavail == 0 && self.give()) | (left.favail == 0 && self.set_aside.give_inodes());
        match store() {
            Err(Errno::ENOSPC) if file::statvfs(self.tree.root.as_fd()).is_ok_and(frees) => store(),
            stored => stored,
        }
    }

    fn is_full(&self) -> bool {
        let mut last = self.last.lock();
        // A mirror must leave the reserve, however fast it writes: a promotion needs a snapshot.
        let is_closed = self.tree.settings.get().snapshots.is_closed;
        match *last {
            Some((when, full)) if when.elapsed() < CHECK_INTERVAL && !is_closed => full,
            _ => {
                // An unreadable file system is not a full one; the fop itself will say what is wrong.
                let full = file::statvfs(self.tree.root.as_fd())
                    .is_ok_and(|figures| figures.bfree <= reserved_blocks(self.tree.settings.get().reserve, &figures));
                *last = Some((Instant::now(), full));
                full
            }
        }
    }

    pub(crate) fn statfs(&self, ctx: &Context, request: &Statfs) -> Outcome<StatfsReply> {
        self.tree.node(request.gfid)?;
        let lacks_room = ctx.needs_spare_room && !self.set_aside.is_whole();
        let mut figures = file::statvfs(self.tree.root.as_fd())?;
        let size = figures.blocks.saturating_mul(figures.frsize);
        let own_blocks = (self.intents.room_to_take() + self.set_aside.room_to_take(size)) / figures.frsize.max(1);
        let reserved =
            if lacks_room { figures.blocks } else { reserved_blocks(self.tree.settings.get().reserve, &figures) };
        keep_free(&mut figures, reserved, own_blocks);
        let share = self.tree.settings.get().shared_brick_count.max(1);
        for figure in [
            &mut figures.blocks,
            &mut figures.bfree,
            &mut figures.bavail,
            &mut figures.files,
            &mut figures.ffree,
            &mut figures.favail,
        ] {
            *figure /= share;
        }
        Ok(StatfsReply { statfs: figures, xdata: None })
    }
}

/// Takes from the free blocks what users do not get. What the file system itself keeps for root is a part of the reserve, not
/// more on top of it; `own` is what the brick will take for its intent log and its spare room.
fn keep_free(figures: &mut Statvfs, reserved: u64, own: u64) {
    figures.bfree = figures.bfree.saturating_sub(own);
    figures.bavail = figures.bavail.saturating_sub(own).min(figures.bfree.saturating_sub(reserved));
    figures.bfree = figures.bfree.saturating_sub(reserved);
}

/// The reserve in blocks of the file system. 0 when there is none: then a full file system reports it itself.
fn reserved_blocks(reserve: Reserve, figures: &Statvfs) -> u64 {
    match reserve {
        Reserve::Percent(percent) => (figures.blocks as f64 * percent / 100.0) as u64,
        Reserve::Bytes(bytes) => bytes / figures.frsize.max(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_file_system_keeps_for_root_is_not_taken_twice() {
        let free = |bfree, bavail, reserved, log| {
            let mut figures = Statvfs { bfree, bavail, ..Statvfs::default() };
            keep_free(&mut figures, reserved, log);
            (figures.bfree, figures.bavail)
        };
        assert_eq!(free(1000, 950, 10, 0), (990, 950));
        assert_eq!(free(1000, 950, 80, 0), (920, 920));
        assert_eq!(free(1000, 950, 10, 5), (985, 945));
        assert_eq!(free(5, 0, 10, 0), (0, 0));
    }

    #[test]
    fn the_reserve_is_a_share_or_a_number_of_bytes() {
        let figures = Statvfs { blocks: 1000, frsize: 4096, ..Statvfs::default() };
        assert_eq!(reserved_blocks(Reserve::from_option(1.0), &figures), 10);
        assert_eq!(reserved_blocks(Reserve::from_option(0.0), &figures), 0);
        assert_eq!(reserved_blocks(Reserve::from_option(40_960.0), &figures), 10);
    }
}
