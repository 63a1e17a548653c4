//! The dirty mark on a file's contents, which stands while their lock is kept.
//!
//! Mortar's bricks take the lock and raise the mark in one message, and undo both in one. A change of contents never
//! travels with its lock request: if only some bricks granted the lock, they would make the change without the lock
//! being held on all.

use std::sync::Arc;

use mortar_logic::replicate::burst::Burst;
use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_logic::replicate::verdict;
use mortar_set::all_children::Replies;
use mortar_set::children::Children;
use mortar_set::locks::{Locked, Locker, Step, context, gone};
use mortar_types::fop::Fsync;
use mortar_types::{ChildSet, Context, Dict, Errno, Fd, Outcome, Value, keys};
use mortar_wire::fop::Sequence;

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
        let (ctx, file) = (Context::default(), (inode.gfid, grant.fd()));
        self.changelogs.read(&self.changelogs.move_counters(&ctx, file, targets, &dict, None).await)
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
        let (replies, unlocked) = self.mark_and_unlock(&grant.call, *clear, &dict).await;
        let cleared = self.changelogs.read(&replies);
        if !lost.is_empty() {
            inode.distrust_data(*lost);
        }
        // EINVAL comes from the unlock, after the mark was cleared: an admin has removed the lock.
        if cleared.done != *clear && !matches!(cleared.errno, Some(Errno::ENOENT | Errno::ESTALE | Errno::EINVAL)) {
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
        let xdata = carrying(&Sequence::before(vec![self.locker.carried(call, Step::Try)]));
        let (ctx, file, raise) = (context(&call.owner), (call.gfid, call.fd.as_ref()), self.changelogs.raising());
        let replies = self.changelogs.move_counters(&ctx, file, targets, &raise, Some(&xdata)).await;
        let errnos = replies.map(|_, reply| Some(reply.as_ref()?.as_ref().err()?.errno));
        // These bricks may have granted the lock, and failed to raise the mark.
        let unmarked = errnos.select(|_, errno| !matches!(errno, None | Some(Errno::EAGAIN | Errno::ENOTCONN)));
        self.locker.unlock(call, unmarked).await;
        let marked = self.changelogs.read(&replies);
        if errnos.iter().any(|(_, errno)| *errno == Some(Errno::EAGAIN)) {
            let (_, unlocked) = self.mark_and_unlock(call, marked.done, &self.changelogs.lowering()).await;
            self.locker.unlock(call, marked.done.minus(unlocked)).await;
            return None;
        }
        Some((Locked { granted: marked.done, errno: marked.errno, gone: gone(&replies) }, marked.informed(Slot::Data)))
    }

    /// Adds `dict` to the counters on `targets`. Also returns those that have released the lock in the same message.
    async fn mark_and_unlock(&self, call: &LockCall, targets: ChildSet, dict: &Dict) -> (Replies, ChildSet) {
        let unlocks = self.children.takes_compounds(targets);
        let xdata = unlocks.then(|| carrying(&Sequence::after(vec![self.locker.carried(call, Step::Unlock)])));
        // No caller waits for an unlock: the operations under the lock were answered long ago.
        let (ctx, file) = (Context { is_unhurried: unlocks, ..context(&call.owner) }, (call.gfid, call.fd.as_ref()));
        let replies = self.changelogs.move_counters(&ctx, file, targets, dict, xdata.as_ref()).await;
        let unlocked = replies.select(|_, reply| unlocks && matches!(reply, Some(Ok(_))));
        (replies, unlocked)
    }
}

fn carrying(sequence: &Sequence) -> Dict {
    Dict::new().with(keys::SEQUENCE, sequence.encode())
}
