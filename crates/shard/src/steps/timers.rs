//! Work that follows the use of a piece after a while.
//!
//! *The base is told of changes.* A write to a piece changes the blocks and the times of the whole file. These are
//! stored a moment later, for all writes together, so that a write costs one round trip.
//!
//! *Cached contents expire.* The kernel keeps pages for as long as the file's size and time stay the same, and
//! GlusterFS's clients change pieces without moving the time. So the pages are valid only while the bricks promise to
//! recall the pieces, and the layer recalls them itself before that promise ends.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use mortar_types::fop::{Fsetattr, Setattr, setattr_valid};
use mortar_types::{
    Context, Errno, Fd, Iatt, Outcome, PROMISED_FOR, RecallGuard, Recalled, TimeFlags, Timespec, Upcall,
};
use tokio::sync::oneshot;

use super::base::Target;
use crate::format::Totals;
use crate::layer::Layer;
use crate::state::file::{File, Owed};

/// How long the base lags behind its pieces at most.
const OWED_FOR: Duration = Duration::from_secs(1);
/// The longest wait for the caches above to drop a file's contents.
const DROPPED_WITHIN: Duration = Duration::from_secs(1);

/// The time of the caller's change.
pub(crate) fn time_of(ctx: &Context) -> Timespec {
    ctx.time.unwrap_or_else(|| SystemTime::now().into())
}

impl Target<'_> {
    /// Has what is owed to the base paid soon.
    pub(crate) fn pay_later(self) {
        {
            let mut memory = self.file.memory.lock();
            if memory.owed == Owed::default() || std::mem::replace(&mut memory.is_payment_due, true) {
                return;
            }
        }
        let (newest, file) = (Arc::clone(&self.layer.newest), Arc::clone(self.file));
        self.layer.runtime.spawn(async move {
            tokio::time::sleep(OWED_FOR).await;
            file.memory.lock().is_payment_due = false;
            let Some(layer) = ({ newest.lock().upgrade() }) else { return };
            let target = Target { layer: &layer, ctx: &Context::default(), file: &file, fd: Fd::ANONYMOUS };
            target.pay().await;
            target.pay_later();
        });
    }

    /// Stores the blocks and the time that the base is owed. A failure is not reported: the contents and the size do not
    /// depend on them.
    pub(crate) async fn pay(self) {
        if self.file.memory.lock().owed == Owed::default() {
            return;
        }
        let _turn = self.file.turn.lock().await;
        if !self.layer.child.is_up() {
            return;
        }
        let Owed { blocks, mtime } = self.file.memory.lock().owed;
        if blocks != 0 {
            // Not repeated after a failure, because the blocks may have been added.
            let _ = self.add_totals(Totals { size: 0, blocks }).await;
            self.file.memory.lock().owed.blocks -= blocks;
        }
        if let Some(time) = mtime
            && !self.set_mtime(time).await.is_err_and(|failure| failure.errno == Errno::ENOTCONN)
        {
            self.file.memory.lock().owed.mtime.take_if(|owed| *owed == time);
        }
    }

    /// Records that the caches above get contents of a piece other than the base, or of a hole in its place.
    pub(crate) fn show(self) {
        if std::mem::replace(&mut self.file.memory.lock().is_shown, true) {
            return;
        }
        let (newest, file) = (Arc::clone(&self.layer.newest), Arc::clone(self.file));
        self.layer.runtime.spawn(async move {
            tokio::time::sleep(PROMISED_FOR).await;
            file.memory.lock().is_shown = false;
            let Some(layer) = ({ newest.lock().upgrade() }) else { return };
            layer.files.limit_pieces(&file);
            recall_contents(&layer, &file, RecallGuard::default());
        });
    }

    /// Tells the caches above of a change that they have not asked for.
    pub(crate) fn recall_contents(self) {
        recall_contents(self.layer, self.file, RecallGuard::default());
    }

    /// Where the bricks promise nothing, a file is checked when it is opened or locked. Its size is asked for again, and
    /// the caches above drop the contents of its pieces.
    pub(crate) async fn check_unpromised(self) {
        if self.layer.child.abilities().promises {
            return;
        }
        self.layer.files.forget(self.file.gfid);
        if self.file.memory.lock().is_shown {
            let (held, dropped) = oneshot::channel::<()>();
            recall_contents(self.layer, self.file, RecallGuard::new(held));
            // The channel closes when the last cache has dropped the guard.
            let _ = tokio::time::timeout(DROPPED_WITHIN, dropped).await;
        }
    }

    /// Acts as the owner, because root may be squashed. If the owner is squashed too, a writer may still set "now".
    async fn set_mtime(self, mtime: Timespec) -> Outcome<()> {
        match self.set_mtime_as_owner(mtime, setattr_valid::MTIME).await {
            Err(failure) if failure.errno == Errno::EPERM => {
                self.set_mtime_as_owner(mtime, setattr_valid::MTIME | setattr_valid::MTIME_NOW).await
            }
            outcome => outcome,
        }
    }

    async fn set_mtime_as_owner(self, mtime: Timespec, valid: i32) -> Outcome<()> {
        let (Iatt { gfid, uid, gid, .. }, fd) = (self.base().await?.stat, self.fd);
        let (time, time_flags) = (Some(mtime), TimeFlags::CTIME);
        let owner = Context { uid, gid, time, time_flags, ..Context::internal(self.ctx.pid) };
        let (child, stat) = (&self.layer.child, Iatt { mtime, ..Iatt::default() });
        let post = if fd.is_anonymous() {
            child.fop(&owner, Setattr { gfid, stat, valid, xdata: None }).await?.post
        } else {
            child.fop(&owner, Fsetattr { gfid, fd, stat, valid, xdata: None }).await?.post
        };
        self.layer.files.amend(self.file, |base| (base.stat.mtime, base.stat.ctime) = (post.mtime, post.ctime));
        Ok(())
    }
}

pub(crate) async fn pay_all(layer: &Arc<Layer>) {
    let (files, ctx) = (layer.files.owing(), &Context::default());
    let paying = files.iter().map(|file| Target { layer, ctx, file, fd: Fd::ANONYMOUS }.pay());
    futures::future::join_all(paying.collect::<Vec<_>>()).await;
}

fn recall_contents(layer: &Layer, file: &File, release: RecallGuard) {
    let what = [Recalled { gfid: file.gfid, flags: Recalled::SIZE, name: None }].into();
    layer.tell(Upcall::Recall { id: 0, what, release });
}
