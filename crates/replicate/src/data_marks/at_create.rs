//! A CREATE that brings the new file's data lock and dirty mark along in its message.

use std::sync::Arc;

use mortar_logic::compound::DataLock;
use mortar_logic::replicate::burst::Burst;
use mortar_set::all_children::Replies;
use mortar_set::locks::Target;
use mortar_set::locks::kept::Refused;
use mortar_types::open_flags::O_ACCMODE;
use mortar_types::{ChildSet, Gfid, Request, SubvolMap, keys};

use super::take_locked;
use crate::inode::{Inode, Inodes};
use crate::scheme::{Grant, KeptLocks, LockCall, OpenFd};

/// The lock and mark that a CREATE asks for. If they are not installed, dropping this gives back what the bricks granted.
pub(crate) struct CreateLock {
    locks: Arc<KeptLocks>,
    inode: Arc<Inode>,
    call: LockCall,
    asked: SubvolMap<Option<u64>>,
    /// The children that created the file with the lock and the mark.
    locked: ChildSet,
    installed: bool,
}

impl CreateLock {
    /// Adds a request for the data lock and the dirty mark to a CREATE for writing. `None` if nothing was added, for
    /// example because the CREATE leaves the file closed.
    pub(crate) fn bundle(
        locks: &Arc<KeptLocks>,
        inodes: &Inodes,
        request: &mut Request,
        targets: ChildSet,
    ) -> Option<Self> {
        let Request::Create(create) = request else { return None };
        if create.flags & O_ACCMODE == 0 || create.along.closes || !locks.children.takes_compounds(targets) {
            return None;
        }
        let xdata = create.xdata.as_mut()?;
        let inode = inodes.get(xdata.get_gfid(keys::GFID_REQ)?);
        let call = LockCall { gfid: inode.gfid, target: Target::Data, owner: locks.locker.new_owner(), fd: None };
        let additions = locks.scheme.changelogs.raising();
        let value = DataLock { additions, ..locks.locker.data_lock(&call) }.encode()?;
        if !locks.reserve_data(&inode) {
            return None;
        }
        xdata.set(keys::LOCK_DATA, value);
        let (asked, locked) = (locks.children.epochs(targets), ChildSet::NONE);
        Some(Self { locks: Arc::clone(locks), inode, call, asked, locked, installed: false })
    }

    /// Notes which replies of the CREATE report the lock as held.
    pub(crate) fn note(&mut self, replies: &mut Replies) {
        self.locked = take_locked(replies);
    }

    /// Keeps the lock for the inode, if `made`, the file that the caller gets, is locked on every child that has it.
    pub(crate) fn install(mut self, made: Gfid, on: ChildSet, fd: Option<Arc<OpenFd>>) {
        if made != self.inode.gfid || on.is_empty() || !on.minus(self.locked).is_empty() {
            return;
        }
        self.installed = true;
        let call = LockCall { fd, ..self.call.clone() };
        let burst = Burst::raised(self.locked, self.locked);
        let grant = Grant::new(call, self.asked.clone(), self.locked, Refused::default(), burst.into());
        self.locks.settle_reserved(&self.inode, Some(grant));
    }
}

impl Drop for CreateLock {
    fn drop(&mut self) {
        if self.installed {
            return;
        }
        if self.locked.is_empty() {
            self.locks.settle_reserved(&self.inode, None);
            return;
        }
        let (locks, inode, call) = (Arc::clone(&self.locks), Arc::clone(&self.inode), self.call.clone());
        let locked = self.locked;
        self.locks.runtime.spawn(async move {
            locks.scheme.unmark_and_unlock(&call, locked).await;
            locks.settle_reserved(&inode, None);
        });
    }
}
