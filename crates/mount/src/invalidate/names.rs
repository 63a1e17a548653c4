//! Chooses how the kernel invalidates a name of a recalled inode.
//!
//! *Dropping* a name also removes all mounts on it and below it. A name that *expires* is looked up again, and keeps
//! its mounts if it leads to the same inode. But a thread whose lookup of the name has just been answered marks the
//! name valid when it wakes up, without a lock, and so perhaps after the expiry (`fuse_dentry_revalidate` in Linux's
//! `fs/fuse/dir.c`). Only dropping is safe from that race.

use std::time::Duration;

/// A thread is assumed to have processed the answer to its lookup within this time.
pub(super) const TAKEN_WITHIN: Duration = Duration::from_secs(1);

/// Why a name is in doubt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Doubt {
    /// The inode has moved.
    Gone,
    /// The inode has got or lost a name, perhaps this one.
    Links,
    /// The name has not changed, but a brick will no longer report changes, or the kernel needs new attributes.
    Unwatched,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NameInvalidation {
    Drop,
    /// Drops the name, unless it leads to a mount point; such a name stays cached until its timeout.
    DropUnlessMounted,
    Expire,
    /// Expires the name now, and again after [`TAKEN_WITHIN`].
    ExpireTwice,
}

impl NameInvalidation {
    /// `age`: how long ago the name was sent to the kernel. `expires`: whether the kernel can expire a name.
    pub(super) fn of(doubt: Doubt, age: Duration, expires: bool) -> Self {
        match doubt {
            Doubt::Links | Doubt::Unwatched if expires && age >= TAKEN_WITHIN => Self::Expire,
            Doubt::Gone | Doubt::Links => Self::Drop,
            Doubt::Unwatched if expires => Self::ExpireTwice,
            Doubt::Unwatched => Self::DropUnlessMounted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ways(age: Duration, expires: bool) -> [NameInvalidation; 3] {
        [Doubt::Gone, Doubt::Links, Doubt::Unwatched].map(|doubt| NameInvalidation::of(doubt, age, expires))
    }

    #[test]
    fn a_name_that_may_have_changed_is_not_left_to_a_lookup_under_way() {
        assert_eq!(
            ways(Duration::ZERO, true),
            [NameInvalidation::Drop, NameInvalidation::Drop, NameInvalidation::ExpireTwice]
        );
        assert_eq!(
            ways(TAKEN_WITHIN, true),
            [NameInvalidation::Drop, NameInvalidation::Expire, NameInvalidation::Expire]
        );
    }

    #[test]
    fn an_old_kernel_keeps_mounts_while_nothing_has_changed() {
        assert_eq!(
            ways(TAKEN_WITHIN, false),
            [NameInvalidation::Drop, NameInvalidation::Drop, NameInvalidation::DropUnlessMounted]
        );
    }
}
