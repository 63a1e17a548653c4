//! Locks on names: most operations share the lock that is kept on the whole directory.

use std::sync::Arc;

use mortar_types::{ChildSet, Errno, Gfid, LkOwner, Outcome, SubvolMap};

use super::grant::still_locked;
use super::{Hold, HoldOutcome, KeptLocks, LockKind, refuse_revoked};
use crate::Scheme;
use crate::locks::{LockCall, Target};

/// A lock on a name for one operation: a share in the directory's kept lock, or one of its own.
pub enum NameLock<S: Scheme> {
    Kept(Hold<S>),
    Own(OwnLock<S>),
}

pub struct OwnLock<S: Scheme> {
    pub(super) locks: Arc<KeptLocks<S>>,
    pub(super) call: LockCall<S>,
    pub(super) asked: SubvolMap<Option<u64>>,
    pub(super) granted: ChildSet,
    pub(super) refused: Option<Errno>,
}

impl<S: Scheme> NameLock<S> {
    /// Gives a kept lock back after the operation.
    pub fn give_back(&self) {
        if let Self::Kept(hold) = self {
            hold.give_back();
        }
    }

    /// What is done under the lock. `None` unless this is the kept lock.
    pub fn work(&self) -> Option<&S::Work> {
        match self {
            Self::Kept(hold) => Some(&hold.grant.work),
            Self::Own(_) => None,
        }
    }

    /// The errno with which some children refused the lock.
    pub fn refused(&self) -> Option<Errno> {
        match self {
            Self::Kept(hold) => hold.grant.refused(),
            Self::Own(own) => own.refused,
        }
    }

    pub fn valid(&self) -> ChildSet {
        match self {
            Self::Kept(hold) => hold.valid(),
            Self::Own(own) => still_locked(&own.locks.children, own.granted, &own.asked),
        }
    }

    /// See [`super::Grant::revoked`].
    pub fn revoked(&self) -> ChildSet {
        match self {
            Self::Kept(hold) => hold.revoked(),
            Self::Own(own) => own.granted.and(own.locks.children.up()).minus(self.valid()),
        }
    }

    /// See [`Hold::check`].
    pub fn check(&self) -> Outcome<()> {
        refuse_revoked(self.revoked()).inspect_err(|_| self.give_back())
    }
}

impl<S: Scheme> Drop for OwnLock<S> {
    fn drop(&mut self) {
        let (locker, call, granted) = (Arc::clone(&self.locks.locker), self.call.clone(), self.granted);
        self.locks.runtime.spawn(async move { locker.unlock(&call, granted).await });
    }
}

impl<S: Scheme> KeptLocks<S> {
    /// Locks a name (`None`: all names) of a directory for one operation, which uses `owner` for all of its names. `first`: where
    /// the operation already has a lock in the directory. The second name is locked on the same children only: on a child that
    /// was away, another client may hold it and wait for the first name elsewhere.
    pub async fn hold_name(
        self: &Arc<Self>,
        inode: &Arc<S::Inode>,
        name: Option<bytes::Bytes>,
        owner: &LkOwner,
        first: Option<ChildSet>,
    ) -> Outcome<NameLock<S>> {
        if let HoldOutcome::Hold(hold) = self.hold(inode, LockKind::Entry, None).await? {
            return Ok(NameLock::Kept(hold));
        }
        let call = LockCall { gfid: S::gfid(inode), target: Target::Entry(name), owner: owner.clone(), fd: None };
        let among = first.unwrap_or_else(|| self.children.everybody());
        if first.is_some() && !self.children.up().minus(among).is_empty() {
            cov_mark::hit!(second_name_is_not_locked_on_a_returned_brick);
        }
        self.lock_once(call, among).await.map(NameLock::Own)
    }

    /// Takes the lock that keeps other clients from moving directories to other parents. Without it, two clients could
    /// move two directories into each other, each starting on a different brick. GlusterFS's clients do not take this
    /// lock.
    pub async fn hold_directory_moves(self: &Arc<Self>) -> Outcome<OwnLock<S>> {
        let owner = self.locker.new_owner();
        let call = LockCall { gfid: Gfid::ROOT, target: Target::DirectoryMove, owner, fd: None };
        self.lock_once(call, self.children.everybody()).await
    }
}
