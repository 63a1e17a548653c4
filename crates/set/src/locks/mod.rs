//! Locks on the bricks: taking and giving back one lock on all children.
//!
//! All children are first asked concurrently, without waiting. If another client has the lock on any of them, they are
//! asked one after the other. That order (child 0 first, waiting at each) prevents deadlocks between clients; every
//! client of the volume follows it (`afr/afr-lk-common.c`).
//!
//! * [`kept`]: locks that this client keeps between its operations, as [`contention`] allows;
//! * [`gate`]: order among this client's own operations;
//! * [`posix`]: locks of applications; [`passed`]: locks that layers above ask for.

mod contention;
pub mod gate;
pub mod kept;
pub mod passed;
pub mod posix;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use mortar_logic::replicate::lookup::final_errno;
use mortar_types::fop::{Entrylk, EntrylkCmd, EntrylkType, Finodelk, Flock, Inodelk, LockCmd, LockType};
use mortar_types::{ChildSet, Context, Errno, Fd, Gfid, LkOwner, Outcome, Request, SubvolId, SubvolMap};

use crate::Scheme;
use crate::children::Children;
use crate::fds::OpenFd;

/// GlusterFS's range for attribute changes; its locks translator keeps exactly this one apart from data
/// (`locks/inodelk.c`).
pub const METADATA_START: u64 = i64::MAX as u64 - 1;

/// How long a lock is held on some children while others have not answered. These may be waiting for a client's early
/// changes (ADR 14), and that client for this lock, on a brick where it has lost its claim. A failover takes less.
const HELD_IN_PART_FOR: Duration = Duration::from_millis(1500);

/// What to lock.
#[derive(Clone, Debug)]
pub enum Target {
    /// The whole contents of a file.
    Data,
    /// The attributes of an inode.
    Metadata,
    /// A name in a directory; `None` means all names.
    Entry(Option<Bytes>),
    /// Moving directories into others.
    DirectoryMove,
}

/// A lock call to be sent to several children.
pub struct LockCall<S: Scheme> {
    pub gfid: Gfid,
    pub target: Target,
    pub owner: LkOwner,
    /// The open file, if any. A brick finds an unlinked inode only through its fd.
    pub fd: Option<Arc<OpenFd<S>>>,
}

impl<S: Scheme> Clone for LockCall<S> {
    fn clone(&self) -> Self {
        Self { gfid: self.gfid, target: self.target.clone(), owner: self.owner.clone(), fd: self.fd.clone() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Try,
    Wait,
    Unlock,
}

impl<S: Scheme> LockCall<S> {
    fn request(&self, locker: &Locker, child: SubvolId, step: Step) -> Request {
        self.request_with(locker, self.fd.as_ref().and_then(|open| open.peek(child)), step)
    }

    fn request_with(&self, locker: &Locker, fd: Option<Fd>, step: Step) -> Request {
        let domain = locker.domain.clone();
        let start = match &self.target {
            Target::Entry(name) => return entrylk(self.gfid, name.clone(), domain, step),
            Target::DirectoryMove => {
                return entrylk(self.gfid, None, Bytes::from([&domain[..], b":directory-move"].concat()), step);
            }
            Target::Data => 0,
            Target::Metadata => METADATA_START,
        };
        let cmd = if step == Step::Wait { LockCmd::SetWait } else { LockCmd::Set };
        let kind = if step == Step::Unlock { LockType::Unlock } else { LockType::Write };
        let flock = Flock { kind, whence: 0, start, len: 0, pid: 0, owner: self.owner.clone() };
        match fd {
            Some(fd) => Finodelk { gfid: self.gfid, fd, cmd, kind, flock, domain, xdata: None }.into(),
            None => Inodelk { gfid: self.gfid, cmd, kind, flock, domain, xdata: None }.into(),
        }
    }
}

fn entrylk(gfid: Gfid, name: Option<Bytes>, domain: Bytes, step: Step) -> Request {
    let cmd = match step {
        Step::Try => EntrylkCmd::LockNonBlocking,
        Step::Wait => EntrylkCmd::Lock,
        Step::Unlock => EntrylkCmd::Unlock,
    };
    Entrylk { gfid, cmd, kind: EntrylkType::Write, name, domain, xdata: None }.into()
}

/// The result of a round of locking.
pub struct Locked {
    /// The children that granted the lock.
    pub granted: ChildSet,
    /// The most significant errno of the children that refused.
    pub errno: Option<Errno>,
    /// The children that no longer have the inode.
    pub gone: ChildSet,
}

impl Locked {
    pub fn or_errno(self) -> Outcome<ChildSet> {
        if self.granted.is_empty() { Err(self.errno.unwrap_or(Errno::ENOTCONN).into()) } else { Ok(self.granted) }
    }
}

/// Takes and gives back locks in the layer's domain.
pub struct Locker {
    children: Arc<Children>,
    /// The domain of the layer's locks: its name.
    pub domain: Bytes,
    next_owner: AtomicU64,
}

impl Locker {
    pub fn new(children: Arc<Children>) -> Self {
        let domain = Bytes::from(children.layer.clone());
        // Owners start at random, so that no other mount of this process uses the same ones.
        Self { children, domain, next_owner: AtomicU64::new((rand::random::<u64>() >> 1) | 1) }
    }

    /// A lock owner that this client has not used before.
    pub fn new_owner(&self) -> LkOwner {
        LkOwner::from_u64(self.next_owner.fetch_add(1, Ordering::Relaxed))
    }

    /// Asks all of `targets` concurrently, without waiting for the lock. If another client has the lock on any of them,
    /// gives back what was granted and returns `None`.
    pub async fn try_lock<S: Scheme>(&self, call: &LockCall<S>, targets: ChildSet) -> Option<Locked> {
        let ctx = context(&call.owner);
        let lock = |id| self.children.get(id).call(&ctx, call.request(self, id, Step::Try));
        let replies = try_each(self.children.len(), targets, lock, |early| self.unlock(call, early)).await;
        let granted = replies.select(|_, reply| matches!(reply, Some(Ok(_))));
        let errnos = errnos(&replies);
        if errnos.contains(&Errno::EAGAIN) {
            self.unlock(call, granted).await;
            return None;
        }
        let errno = (!errnos.is_empty()).then(|| final_errno(errnos.into_iter()));
        Some(Locked { granted, errno, gone: gone(&replies) })
    }

    /// Locks one child after the other, waiting at each.
    pub async fn wait_lock<S: Scheme>(&self, call: &LockCall<S>, targets: ChildSet) -> Locked {
        let ctx = context(&call.owner);
        let mut locked = Locked { granted: ChildSet::NONE, errno: None, gone: ChildSet::NONE };
        for id in targets.iter() {
            match self.children.get(id).call(&ctx, call.request(self, id, Step::Wait)).await {
                Ok(_) => locked.granted.insert(id),
                Err(failure) => {
                    if is_gone(failure.errno) {
                        locked.gone.insert(id);
                    }
                    locked.errno = Some(final_errno(locked.errno.into_iter().chain([failure.errno])));
                }
            }
        }
        locked
    }

    /// Locks all of `targets`, waiting where another client has the lock.
    pub async fn lock<S: Scheme>(&self, call: &LockCall<S>, targets: ChildSet) -> Locked {
        match self.try_lock(call, targets).await {
            Some(locked) => locked,
            None => self.wait_lock(call, targets).await,
        }
    }

    /// Unlocks on `held`. Failures are ignored: a brick drops the locks of a connection that ends.
    pub async fn unlock<S: Scheme>(&self, call: &LockCall<S>, held: ChildSet) {
        let ctx = context(&call.owner);
        self.children.each(held, |id| self.children.get(id).call(&ctx, call.request(self, id, Step::Unlock))).await;
    }

    /// A step of the lock as a request that travels in another one, which must have the owner's [`context`]. It names no
    /// fd, because no layer would translate that.
    pub fn carried<S: Scheme>(&self, call: &LockCall<S>, step: Step) -> Request {
        call.request_with(self, None, step)
    }
}

/// Asks `targets` concurrently for a lock, without waiting for it. While some take longer than [`HELD_IN_PART_FOR`], the
/// grants of the others are given back, and count as refused with EAGAIN. `children`: the size of the set.
pub async fn try_each<T, Lock: Future<Output = Outcome<T>>, Unlock: Future<Output = ()>>(
    children: usize,
    targets: ChildSet,
    lock: impl Fn(SubvolId) -> Lock,
    unlock: impl Fn(ChildSet) -> Unlock,
) -> SubvolMap<Option<Outcome<T>>> {
    let mut replies = SubvolMap::from_fn(children, |_| None);
    let mut asking: FuturesUnordered<_> = targets.iter().map(|id| lock(id).map(move |reply| (id, reply))).collect();
    loop {
        match tokio::time::timeout(HELD_IN_PART_FOR, asking.next()).await {
            Ok(Some((id, reply))) => replies[id] = Some(reply),
            Ok(None) => return replies,
            Err(_) => {
                let early = replies.select(|_, reply| matches!(reply, Some(Ok(_))));
                early.iter().for_each(|id| replies[id] = Some(Err(Errno::EAGAIN.into())));
                Box::pin(unlock(early)).await;
            }
        }
    }
}

/// A lock belongs to its owner, and to no user.
pub fn context(owner: &LkOwner) -> Context {
    Context { lk_owner: owner.clone(), ..Context::default() }
}

pub const fn is_gone(errno: Errno) -> bool {
    matches!(errno, Errno::ENOENT | Errno::ESTALE)
}

/// The children that answered that they do not have the inode.
pub fn gone<T>(replies: &SubvolMap<Option<Outcome<T>>>) -> ChildSet {
    replies.select(|_, reply| matches!(reply, Some(Err(failure)) if is_gone(failure.errno)))
}

fn errnos<T>(replies: &SubvolMap<Option<Outcome<T>>>) -> Vec<Errno> {
    replies
        .iter()
        .filter_map(|(_, reply)| match reply {
            Some(Err(failure)) => Some(failure.errno),
            _ => None,
        })
        .collect()
}
