//! A CREATE that brings the new file's data lock and dirty mark along in its message.

use std::sync::Arc;

use mortar_logic::compound::DataLock;
use mortar_logic::replicate::burst::Burst;
use mortar_types::open_flags::O_ACCMODE;
use mortar_types::{ChildSet, Gfid, Request, SubvolMap, keys};

use super::data_marks::take_locked;
use super::kept::{Grant, KeptLocks, Refused};
use super::{LockCall, Target};
use crate::all_children::Replies;
use crate::fds::OpenFd;
use crate::inode::{Inode, Inodes};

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

impl KeptLocks {
    /// Adds a request for the data lock and the dirty mark to a CREATE for writing. `None` if nothing was added, for
    /// example because the CREATE leaves the file closed.
    pub(crate) fn bundle_create(
        self: &Arc<Self>,
        inodes: &Inodes,
        request: &mut Request,
        targets: ChildSet,
    ) -> Option<CreateLock> {
        let Request::Create(create) = request else { return None };
        if create.flags & O_ACCMODE == 0 || create.along.closes || !self.children.takes_compounds(targets) {
            return None;
        }
        let xdata = create.xdata.as_mut()?;
        let inode = inodes.get(xdata.get_gfid(keys::GFID_REQ)?);
        let call = LockCall { gfid: inode.gfid, target: Target::Data, owner: self.locker.new_owner(), fd: None };
        let additions = self.marks.changelogs.raising();
        let value = DataLock { additions, ..self.locker.data_lock(&call) }.encode()?;
        if !self.reserve_data(&inode) {
            return None;
        }
        xdata.set(keys::LOCK_DATA, value);
        let (asked, locked) = (self.children.epochs(targets), ChildSet::NONE);
        Some(CreateLock { locks: Arc::clone(self), inode, call, asked, locked, installed: false })
    }
}

impl CreateLock {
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
        let grant = Grant::new(call, self.asked.clone(), self.locked, Refused::default(), burst);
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
            locks.marks.unmark_and_unlock(&call, locked).await;
            locks.settle_reserved(&inode, None);
        });
    }
}
