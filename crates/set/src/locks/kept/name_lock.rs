//! Locks on names: most operations share the lock that is kept on the whole directory.

use std::sync::Arc;

use mortar_types::{ChildSet, Errno, Outcome, SubvolMap};

use super::{Hold, KeptLocks, refuse_revoked, still_locked};
use crate::Scheme;
use crate::locks::LockCall;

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
