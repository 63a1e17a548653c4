//! Which children have granted a lock, and on which it still holds.

use std::sync::Arc;
use std::time::Duration;

use mortar_types::{ChildSet, Errno, SubvolMap};
use tokio::time::Instant;

use crate::Scheme;
use crate::children::Children;
use crate::fds::OpenFd;
use crate::locks::{LockCall, Locked};

/// A lock as granted.
pub struct Grant<S: Scheme> {
    pub call: LockCall<S>,
    /// The epoch in which each child was asked. In a later one the child no longer has the lock.
    asked: SubvolMap<Option<u64>>,
    pub(super) granted: ChildSet,
    refused: Refused,
    pub taken_at: Instant,
    pub work: S::Work,
}

/// Why some children refused a lock.
#[derive(Clone, Default)]
pub struct Refused {
    errno: Option<Errno>,
    /// The children that no longer have the inode.
    gone: ChildSet,
}

impl Refused {
    pub(super) fn of(locked: &Locked) -> Self {
        Self { errno: locked.errno, gone: locked.gone }
    }
}

impl<S: Scheme> Grant<S> {
    pub fn new(
        call: LockCall<S>,
        asked: SubvolMap<Option<u64>>,
        granted: ChildSet,
        refused: Refused,
        work: S::Work,
    ) -> Self {
        Self { call, asked, granted, refused, taken_at: Instant::now(), work }
    }

    /// The children on which the lock still holds.
    pub fn valid(&self, children: &Children) -> ChildSet {
        still_locked(children, self.granted, &self.asked)
    }

    /// The children that are up and have taken the lock back. A dirty mark must not be lowered there: a heal may have
    /// cleared it, and another client may have raised its own.
    pub fn revoked(&self, children: &Children) -> ChildSet {
        self.granted.and(children.up()).minus(self.valid(children))
    }

    /// Whether the lock can serve another operation: every child that is up was asked for it, some child still holds
    /// it, and it is not too old.
    pub(super) fn is_fresh(&self, children: &Children, age_max: Duration) -> bool {
        let asked_all = children.ids().all(|id| !children.is_up(id) || self.asked[id] == Some(children.lock_epoch(id)));
        asked_all && !self.valid(children).is_empty() && self.taken_at.elapsed() < age_max
    }

    /// Why some children refused the lock.
    pub const fn refused(&self) -> Option<Errno> {
        self.refused.errno
    }

    /// Those of `missed` that should have had the change: all but the children that lack the inode. There, either
    /// another client is removing the inode, or the brick missed its creation and is already accused of that.
    pub fn to_blame(&self, missed: ChildSet) -> ChildSet {
        missed.minus(self.refused.gone)
    }

    /// The children that lacked the inode when it was locked or marked.
    pub fn gone(&self) -> ChildSet {
        self.refused.gone.or(S::gone(&self.work))
    }

    pub fn fd(&self) -> Option<&Arc<OpenFd<S>>> {
        self.call.fd.as_ref()
    }
}

/// The children that granted a lock and have not been lost since they were asked.
pub(super) fn still_locked(children: &Children, granted: ChildSet, asked: &SubvolMap<Option<u64>>) -> ChildSet {
    granted.filter(|id| children.is_up(id) && asked[id] == Some(children.lock_epoch(id)))
}
