//! Attributes that changes of contents or names touch too.
//!
//! A write moves the modification time and removes capabilities. A new name moves its directory's time, and takes its
//! group and ACL from there. Neither holds the metadata lock. So whoever sets such an attribute also takes the lock of
//! the contents or names. Otherwise two bricks could make the two changes in different orders, and no mark would say so.

use std::sync::Arc;

use mortar_set::locks::gate::{Name, Pass, Range};
use mortar_set::locks::kept::LockKind;
use mortar_types::fop::{Fremovexattr, Fsetattr, Fsetxattr, Removexattr, Setattr, Setxattr, setattr_valid};
use mortar_types::{FileType, Outcome, Request, keys};

use crate::inode::Inode;
use crate::scheme::{Hold, KeptLocks, NameLock, OpenFd};

/// While this lives, no client changes the inode's contents or names. Take it before the metadata lock, as healers and
/// movers do.
pub(super) enum StoppedWriters {
    Contents { hold: Hold, _order: Pass<Range> },
    Names { lock: NameLock, _order: Pass<Name> },
}

impl StoppedWriters {
    /// Stops the writers that `request` must not meet. `None` if there are no such writers.
    pub(super) async fn for_request(
        locks: &Arc<KeptLocks>,
        request: &Request,
        (inode, kind): (&Arc<Inode>, FileType),
        fd: Option<&Arc<OpenFd>>,
    ) -> Outcome<Option<Self>> {
        use setattr_valid::{GID, MODE, MTIME};
        Ok(match kind {
            FileType::Regular if sets(request, MTIME, keys::XATTR_CAPABILITY) => {
                let _order = inode.ranges.enter(Range::ALL).await;
                Some(Self::Contents { hold: locks.hold_inode(inode, LockKind::Data, fd).await?, _order })
            }
            FileType::Directory if sets(request, MTIME | GID | MODE, keys::XATTR_ACL_DEFAULT) => {
                let _order = inode.names.enter(Name::All).await;
                Some(Self::Names { lock: locks.hold_name(inode, None, &locks.locker.new_owner(), None).await?, _order })
            }
            _ => None,
        })
    }

    /// See [`Hold::check`].
    pub(super) fn check(&self) -> Outcome<()> {
        match self {
            Self::Contents { hold, .. } => hold.check(),
            Self::Names { lock, .. } => lock.check(),
        }
    }
}

/// Whether the request sets one of the attributes in `fields`, or sets or removes `xattr`.
fn sets(request: &Request, fields: i32, xattr: &str) -> bool {
    match request {
        Request::Setattr(Setattr { valid, .. }) | Request::Fsetattr(Fsetattr { valid, .. }) => valid & fields != 0,
        Request::Setxattr(Setxattr { dict, .. }) | Request::Fsetxattr(Fsetxattr { dict, .. }) => {
            dict.as_ref().is_some_and(|dict| dict.contains(xattr))
        }
        Request::Removexattr(Removexattr { name, .. }) | Request::Fremovexattr(Fremovexattr { name, .. }) => {
            name == xattr
        }
        _ => false,
    }
}
