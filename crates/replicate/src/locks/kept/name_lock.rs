//! Locks on names: most operations share the lock that is kept on the whole directory.

use std::sync::Arc;

use mortar_types::{ChildSet, Errno, Outcome, SubvolMap};

use super::{Hold, KeptLocks, refuse_revoked, still_locked};
use crate::locks::LockCall;
use crate::read::known_names::Names;

/// A lock on a name for one operation: a share in the directory's kept lock, or one of its own.
pub(crate) enum NameLock {
    Kept(Hold),
    Own(OwnLock),
}

pub(crate) struct OwnLock {
    pub(super) locks: Arc<KeptLocks>,
    pub(super) call: LockCall,
    pub(super) asked: SubvolMap<Option<u64>>,
    pub(super) granted: ChildSet,
    pub(super) refused: Option<Errno>,
}

impl NameLock {
    /// Gives a kept lock back after the operation.
    pub(crate) fn give_back(&self) {
        if let Self::Kept(hold) = self {
            hold.give_back();
        }
    }

    /// The cache of the directory's names. `None` unless this is the kept lock.
    pub(crate) fn names(&self) -> Option<&Names> {
        match self {
            Self::Kept(hold) => Some(&hold.grant.names),
            Self::Own(_) => None,
        }
    }

    /// The errno with which some children refused the lock.
    pub(crate) fn refused(&self) -> Option<Errno> {
        match self {
            Self::Kept(hold) => hold.grant.refused(),
            Self::Own(own) => own.refused,
        }
    }

    pub(crate) fn valid(&self) -> ChildSet {
        match self {
            Self::Kept(hold) => hold.valid(),
            Self::Own(own) => still_locked(&own.locks.children, own.granted, &own.asked),
        }
    }

    /// See [`super::Grant::revoked`].
    pub(crate) fn revoked(&self) -> ChildSet {
        match self {
            Self::Kept(hold) => hold.revoked(),
            Self::Own(own) => own.granted.and(own.locks.children.up()).minus(self.valid()),
        }
    }

    /// See [`Hold::check`].
    pub(crate) fn check(&self) -> Outcome<()> {
        refuse_revoked(self.revoked()).inspect_err(|_| self.give_back())
    }
}

impl Drop for OwnLock {
    fn drop(&mut self) {
        let (locker, call, granted) = (Arc::clone(&self.locks.locker), self.call.clone(), self.granted);
        self.locks.runtime.spawn(async move { locker.unlock(&call, granted).await });
    }
}
