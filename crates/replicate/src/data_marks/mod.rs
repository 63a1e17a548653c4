//! The dirty mark on a file's contents, which stands while their lock is kept.
//!
//! Mortar's bricks take the lock and raise the mark in one message, and undo both in one. A change of contents never
//! travels with its lock request: if only some bricks granted the lock, they would make the change without the lock
//! being held on all.

pub(crate) mod at_create;

use std::sync::Arc;

use mortar_logic::replicate::burst::Burst;
use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_logic::replicate::lookup::final_errno;
use mortar_logic::replicate::verdict;
use mortar_set::all_children::Replies;
use mortar_set::children::Children;
use mortar_set::locks::{Locked, Locker, gone};
use mortar_types::fop::Fsync;
use mortar_types::{ChildSet, Context, Dict, Errno, Fd, Outcome, Value, keys};

use crate::changelogs::{Changelogs, Marked};
use crate::inode::Inode;
use crate::scheme::{Grant, LockCall};

pub(crate) struct DataMarks {
    pub(crate) children: Arc<Children>,
    pub(crate) changelogs: Arc<Changelogs>,
    pub(crate) locker: Arc<Locker>,
    /// Flush to disk before the mark is cleared (`cluster.ensure-durability`).
    pub(crate) ensure_durability: bool,
}

impl DataMarks {
    /// Raises the dirty mark under a lock just taken.
    pub(crate) async fn raise(&self, inode: &Inode, grant: &Grant) -> Outcome<()> {
        let targets = grant.valid(&self.children);
        let raise = Changelog::in_slot(Slot::Data, 1);
        let raised = self.add(inode, grant, targets, ChildSet::NONE, raise).await;
        let burst = self.begin_burst(inode, raised.done, raised.informed(Slot::Data));
        *grant.work.burst.lock() = burst.with_refusals(raised.errno, raised.gone);
        raised.or_errno()
    }

    /// The marks under a new lock. They show which copies have missed other clients' changes since the last lookup, so
    /// that reads under the lock need not look for [gaps](crate::read::gaps).
    pub(crate) fn begin_burst(&self, inode: &Inode, dirty: ChildSet, informed: ChildSet) -> Burst {
        let stale = self.children.up().minus(informed);
        if !stale.is_empty() {
            inode.overtake_lookups();
            inode.distrust_data(stale);
        }
        Burst::raised(dirty, informed)
    }

    /// Adds to the counters of a file on the copies in `targets`.
    pub(crate) async fn add(
        &self,
        inode: &Inode,
        grant: &Grant,
        targets: ChildSet,
        accused: ChildSet,
        dirty: Changelog,
    ) -> Marked {
        let dict = self.changelogs.keys.xattrop(&verdict::accusations(accused, self.children.len(), Slot::Data), dirty);
        self.changelogs.read(&self.changelogs.move_counters(inode.gfid, grant.fd(), targets, &dict, None).await)
    }

    /// Ends the burst before its lock is given back: flushes what was written, clears the mark, accuses copies that were lost
    /// meanwhile. Returns the bricks that released the lock while clearing the mark.
    pub(crate) async fn lower(&self, inode: &Inode, grant: &Grant) -> ChildSet {
        let mut release = grant.work.burst.lock().release(grant.valid(&self.children));
        // A brick that has only revoked the lock still has every write that it answered, and may have newer ones of other
        // clients. Its dirty mark stays, so a heal compares it; an accusation could make a split-brain of equal copies.
        release.lost = release.lost.filter(|id| self.children.went_down_since(id, grant.taken_at));
        if release.needs_flush && self.ensure_durability {
            let flushed = self.flush(inode, grant, release.clear, 1).await;
            release.set_flushed(flushed);
        }
        // Other clients may go on with the copies that were lost here, and accuse those that are left.
        if release.leaves_mark() || !release.lost.is_empty() && !self.children.is_quorum(release.clear) {
            return ChildSet::NONE;
        }
        if self.changelogs.fences.fence(release.lost).await.is_err() {
            return ChildSet::NONE;
        }
        // A brick may have revoked the lock during the flush.
        let (clear, lost) = (&release.clear.minus(grant.revoked(&self.children)), &release.lost);
        let lower = Changelog::in_slot(Slot::Data, 1).negated();
        let dict = self.changelogs.keys.xattrop(&verdict::accusations(*lost, self.children.len(), Slot::Data), lower);
        let xdata = self.unlock_xdata(&grant.call, *clear);
        let mut replies = self.changelogs.move_counters(inode.gfid, grant.fd(), *clear, &dict, xdata.as_ref()).await;
        let unlocked = take_unlocked(&mut replies);
        let cleared = self.changelogs.read(&replies);
        if !lost.is_empty() {
            inode.distrust_data(*lost);
        }
        if cleared.done != *clear && !matches!(cleared.errno, Some(Errno::ENOENT | Errno::ESTALE)) {
            let layer = &self.children.layer;
            if cleared.errno == Some(Errno::ENOTCONN) {
                // Only debug: this happens to every file in use when a brick goes down, and that event is already
                // logged.
                tracing::debug!(gfid = %inode.gfid, %layer, "a dirty mark stays until a heal");
            } else {
                tracing::warn!(gfid = %inode.gfid, errno = ?cleared.errno, %layer, "a dirty mark stays until a heal");
            }
        }
        unlocked
    }

    /// Flushes contents to the disks of `targets`, and the marks too unless `datasync`. Returns the copies that did.
    pub(crate) async fn flush(&self, inode: &Inode, grant: &Grant, targets: ChildSet, datasync: u32) -> ChildSet {
        let (gfid, ctx) = (inode.gfid, Context::default());
        let replies = self
            .children
            .each(targets, |id| {
                let fd = grant.fd().and_then(|open| open.peek(id));
                let xdata = Some(Dict::new().with(keys::BATCH_FSYNC, Value::Uint(1)));
                let request = Fsync { gfid, fd: fd.unwrap_or(Fd::ANONYMOUS), datasync, xdata };
                self.children.get(id).call(&ctx, request.into())
            })
            .await;
        // A copy on which the file was removed meanwhile counts as flushed.
        replies.select(|_, reply| match reply {
            Some(Ok(_)) => true,
            Some(Err(failure)) => matches!(failure.errno, Errno::ENOENT | Errno::ESTALE),
            None => false,
        })
    }

    /// Takes the lock and raises the mark on `targets` in one message each. Also returns the copies that have missed no change, as
    /// the bricks say. `None`: send separate requests, because a brick takes no compounds or another client has the lock.
    pub(crate) async fn lock_and_mark(&self, call: &LockCall, targets: ChildSet) -> Option<(Locked, ChildSet)> {
        if !self.children.takes_compounds(targets) {
            return None;
        }
        let xdata = Dict::new().with(keys::LOCK_DATA, self.locker.data_lock(call).encode()?);
        let raise = self.changelogs.raising();
        let fd = call.fd.as_ref();
        let mut replies = self.changelogs.move_counters(call.gfid, fd, targets, &raise, Some(&xdata)).await;
        let marked = replies.select(|_, reply| matches!(reply, Some(Ok(_))));
        let granted = take_locked(&mut replies);
        let errnos: Vec<Errno> =
            replies.iter().filter_map(|(_, reply)| Some(reply.as_ref()?.as_ref().err()?.errno)).collect();
        let unheeded = marked.minus(granted);
        if errnos.contains(&Errno::EAGAIN) || !unheeded.is_empty() {
            self.unmark_and_unlock(call, granted).await;
            // These bricks raised the mark but ignored the lock: they have just come back as bricks that take no
            // compounds.
            if !unheeded.is_empty() {
                self.changelogs.move_counters(call.gfid, fd, unheeded, &self.changelogs.lowering(), None).await;
            }
            return None;
        }
        let errno = (!errnos.is_empty()).then(|| final_errno(errnos.into_iter()));
        let informed = self.changelogs.read(&replies).informed(Slot::Data);
        Some((Locked { granted, errno, gone: gone(&replies) }, informed))
    }

    /// Takes back what [`Self::lock_and_mark`] did on `held`.
    pub(crate) async fn unmark_and_unlock(&self, call: &LockCall, held: ChildSet) {
        if held.is_empty() {
            return;
        }
        let xdata = self.unlock_xdata(call, held);
        let mut replies = self
            .changelogs
            .move_counters(call.gfid, call.fd.as_ref(), held, &self.changelogs.lowering(), xdata.as_ref())
            .await;
        let unlocked = take_unlocked(&mut replies);
        self.locker.unlock(call, held.minus(unlocked)).await;
    }

    /// The xdata that makes an xattrop on `targets` also release the lock. `None` if they take no compounds.
    pub(crate) fn unlock_xdata(&self, call: &LockCall, targets: ChildSet) -> Option<Dict> {
        if !self.children.takes_compounds(targets) {
            return None;
        }
        Some(Dict::new().with(keys::UNLOCK_DATA, self.locker.data_lock(call).encode()?))
    }
}

/// The copies that report the lock as held. Removes the report, which is not for the layers above.
pub(crate) fn take_locked(replies: &mut Replies) -> ChildSet {
    said(replies, 1)
}

/// The copies that report the lock as released.
pub(crate) fn take_unlocked(replies: &mut Replies) -> ChildSet {
    said(replies, 0)
}

fn said(replies: &mut Replies, expected: i64) -> ChildSet {
    let mut set = ChildSet::NONE;
    for (id, reply) in replies.iter_mut() {
        let xdata = match reply {
            Some(Ok(reply)) => reply.xdata_mut(),
            Some(Err(failure)) => &mut failure.xdata,
            None => continue,
        };
        let said = xdata.as_mut().and_then(|xdata| xdata.remove(keys::LOCKED));
        if said.and_then(|value| value.as_i64()) == Some(expected) {
            set.insert(id);
        }
    }
    set
}
