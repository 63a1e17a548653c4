//! Files that stay open on the bricks for a moment after they were closed here.
//!
//! Programs open a shared log or database for each entry, and opening and closing it on every copy takes more calls
//! than the change itself. So while a file is contended, an open with the same flags by the same user reuses the fds of
//! the previous one, which the bricks permitted a moment ago.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mortar_types::open_flags::O_TRUNC;
use mortar_types::{Context, Fd, Gfid};

use super::{Fds, OpenFd};
use crate::Scheme;

/// How long after the bricks have permitted an open they are assumed to permit it again.
const SPARE_FOR: Duration = Duration::from_millis(500);
/// Limits the number of files that have spares.
const FILES_MAX: usize = 256;
/// Limits the spares of one file. One is not enough: the kernel may report a close after the next open.
const SPARES_MAX: usize = 4;

/// An open file that can be reused.
pub(super) struct Spare<S: Scheme> {
    open: Arc<OpenFd<S>>,
    is_in_use: bool,
}

impl<S: Scheme> Fds<S> {
    /// Makes a file that the bricks have just opened reusable after it is closed.
    pub fn keep_spare(self: &Arc<Self>, fd: Fd) {
        let Ok(Some(open)) = self.get(fd) else { return };
        let (gfid, mut spares) = (S::gfid(&open.inode), self.spares.lock());
        let is_plain = open.flags & O_TRUNC == 0 && open.open_at() == self.children.everybody();
        if !is_plain || spares.len() >= FILES_MAX {
            return;
        }
        let spares = spares.entry(gfid).or_default();
        if spares.len() < SPARES_MAX {
            spares.push(Spare { open, is_in_use: true });
        }
        // The timer of the first spare drops all spares of the file.
        if spares.len() > 1 {
            return;
        }
        let fds = Arc::downgrade(self);
        self.runtime.spawn(async move {
            tokio::time::sleep(SPARE_FOR).await;
            if let Some(fds) = fds.upgrade() {
                fds.drop_spare(gfid);
            }
        });
    }

    /// Opens the file by reusing a spare, without asking the bricks. `None` if no matching spare is free.
    pub fn open_spare(&self, ctx: &Context, gfid: Gfid, flags: u32) -> Option<Fd> {
        let mut spares = self.spares.lock();
        let spare = spares.get_mut(&gfid)?.iter_mut().find(|Spare { open, is_in_use }| {
            let Context { uid, gid, groups, .. } = &open.opener;
            !is_in_use && (open.flags, *uid, *gid, groups) == (flags, ctx.uid, ctx.gid, &ctx.groups)
        })?;
        spare.is_in_use = true;
        let fd = Fd(self.next.fetch_add(1, Ordering::Relaxed));
        self.table.lock().insert(fd, Arc::clone(&spare.open));
        Some(fd)
    }

    /// Makes a spare available again after its user has closed it.
    pub(super) fn return_spare(&self, open: &Arc<OpenFd<S>>) {
        let mut spares = self.spares.lock();
        let mut spares = spares.get_mut(&S::gfid(&open.inode)).into_iter().flatten();
        if let Some(spare) = spares.find(|spare| Arc::ptr_eq(&spare.open, open)) {
            spare.is_in_use = false;
        }
    }

    /// Drops the spares of a file: its next open and close go to the bricks.
    pub fn drop_spare(&self, gfid: Gfid) {
        let spare = self.spares.lock().remove(&gfid);
        drop(spare);
    }

    /// Drops the spares of all files.
    pub fn drop_spares(&self) {
        let spares = std::mem::take(&mut *self.spares.lock());
        drop(spares);
    }
}
