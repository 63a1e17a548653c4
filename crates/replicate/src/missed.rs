//! The copies that have missed this client's last change of a file's contents, in a replica set without a quorum.
//!
//! The accusation of such a copy is only on the copies that made the change. When these are away, or have freed the file
//! after its removal, the other copy looks good: a read would return old contents, and a write would make a split-brain.
//! So the client remembers its own accusation.
//!
//! A heal tells no client, and a healed copy must serve alone without delay. A heal gives the copy the modification time
//! of its source, so a copy that is older than the change, or as old and shorter, still lacks it. Any other copy is
//! believed.

use std::sync::Arc;
use std::time::Duration;

use mortar_set::children::Children;
use mortar_types::fop::{Fstat, Stat};
use mortar_types::{ChildSet, Context, Errno, Fd, Gfid, Iatt, Outcome, Reply, Request, SubvolId, Timespec};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::inode::Inode;
use crate::scheme::{Fds, OpenFd};

/// How long after its loss a copy with the last change is waited for. This covers outages of the network and restarts of
/// a brick. After this time availability matters more than the change.
pub(crate) const AWAITED_FOR: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, PartialEq, Eq)]
struct Miss {
    by: ChildSet,
    /// The modification time and the size of the file after the change.
    mtime: Timespec,
    size: u64,
}

impl Miss {
    /// Whether a copy with these attributes lacks the change. The size counts too, because a write of a host whose clock
    /// is behind leaves the time as it is.
    fn shows_in(&self, stat: &Iatt) -> bool {
        (stat.mtime, stat.size) < (self.mtime, self.size)
    }
}

/// The last change of one file that some copies have missed, until they are known to have it.
#[derive(Default)]
pub(crate) struct LastMiss(Mutex<Option<Miss>>);

impl LastMiss {
    pub(crate) fn note(&self, by: ChildSet, after: &Iatt) {
        *self.0.lock() = Some(Miss { by, mtime: after.mtime, size: after.size });
    }

    /// Notes that this client sets the modification time, which a heal will copy.
    pub(crate) fn set_time(&self, mtime: Timespec) {
        if let Some(miss) = self.0.lock().as_mut() {
            miss.mtime = miss.mtime.min(mtime);
        }
    }

    /// The miss, if all of the copies that look `good` are part of it. Forgets a miss whose copies are good beside one that
    /// made the change: that one no longer accuses them.
    fn of_all(&self, good: ChildSet) -> Option<Miss> {
        let mut last = self.0.lock();
        let miss = (*last)?;
        if good.minus(miss.by).is_empty() {
            return (!good.is_empty()).then_some(miss);
        }
        last.take_if(|miss| miss.by.minus(good).is_empty());
        None
    }

    /// Keeps a newer miss.
    fn forget(&self, miss: Miss) {
        self.0.lock().take_if(|last| *last == miss);
    }
}

/// The copies that an operation is about to rely on.
#[derive(Clone, Copy)]
pub(crate) struct GoodCopies {
    pub(crate) copies: ChildSet,
    /// The generation of the children in which the bricks were asked.
    pub(crate) generation: u64,
}

/// Checks that some of the `good` copies have this client's last change. If it returns a time, the operation must
/// [wait](Children::wait_for_change) until then at most, without its locks, and ask the bricks again.
pub(crate) async fn check(
    (children, fds): (&Children, &Fds),
    inode: &Inode,
    fd: Option<&Arc<OpenFd>>,
    good: GoodCopies,
) -> Outcome<Option<Instant>> {
    let Some(miss) = inode.last_miss.of_all(good.copies) else { return Ok(None) };
    let (ctx, stat) = (Context::internal(Context::default().pid), stat_request(inode.gfid, fd.is_some()));
    // Boxed, because this rare request must not enlarge the future of every read and write.
    let replies = Box::pin(fds.send(&ctx, &stat, children.up(), fd)).await;
    if children.generation() != good.generation {
        return Ok(Some(Instant::now()));
    }
    let errno = |id: SubvolId| replies[id].as_ref()?.as_ref().err().map(|failure| failure.errno);
    let is_healed = |id| matches!(&replies[id], Some(Ok(Reply::StatReply(reply))) if !miss.shows_in(&reply.stat));
    if good.copies.iter().all(is_healed) {
        return Ok(None);
    }
    let made = children.everybody().minus(miss.by);
    if made.iter().all(|id| matches!(errno(id), Some(Errno::ENOENT | Errno::ESTALE | Errno::EBADF | Errno::EBADFD))) {
        cov_mark::hit!(own_write_has_gone_with_the_file);
        return Err(Errno::ESTALE.into());
    }
    if made.iter().any(|id| errno(id) == Some(Errno::ENOTCONN)) {
        return Err(Errno::ENOTCONN.into());
    }
    let away = made.minus(children.up());
    let Some(lost) = away.iter().filter_map(|id| children.went_down(id)).max() else { return Ok(None) };
    if lost.elapsed() < AWAITED_FOR {
        return Ok(Some(lost + AWAITED_FOR));
    }
    tracing::warn!(gfid = %inode.gfid, layer = %children.layer, "a copy that lacks the last change serves alone");
    inode.last_miss.forget(miss);
    Ok(None)
}

/// A file without a name can be reached only through an open file.
fn stat_request(gfid: Gfid, is_open: bool) -> Request {
    if is_open { Fstat { gfid, fd: Fd::ANONYMOUS, xdata: None }.into() } else { Stat { gfid, xdata: None }.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_decides_between_equal_times() {
        let miss = Miss { by: ChildSet::only(SubvolId(1)), mtime: Timespec::new(7, 0), size: 8 };
        let shows_in = |sec, size| miss.shows_in(&Iatt { mtime: Timespec::new(sec, 0), size, ..Iatt::default() });
        assert!(shows_in(6, 9) && shows_in(7, 0));
        assert!(!shows_in(7, 8) && !shows_in(8, 0));
    }
}
