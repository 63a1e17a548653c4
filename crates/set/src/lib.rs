//! A set of bricks that hold one tree together, however the contents lie on them: which bricks are up, their open files,
//! and locks on all of them.
//!
//! A layer over such a set, as `replicate`, brings its own marks by a [`Scheme`], and is a [`SetLayer`] to the graph.
#![forbid(unsafe_code)]

pub mod all_children;
pub mod children;
pub mod fds;
pub mod locks;
pub mod settled;

use std::sync::Arc;

use async_trait::async_trait;
use mortar_types::{ChildSet, Context, Fops, Gfid, Outcome, SubvolId};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use all_children::Replies;
use locks::kept::{Grant, KeptLock, LockKind};
use locks::{LockCall, Locked};

/// What a layer keeps and does beside the set's open files and locks.
pub trait Scheme: Sized + Send + Sync + 'static {
    /// What it remembers of an inode. Open files and kept locks keep that in memory.
    type Inode: Send + Sync;
    /// What it remembers of an open directory.
    type Listing: Default + Send;
    /// What it has done under one kept lock.
    type Work: Default + Send + Sync;

    fn gfid(inode: &Self::Inode) -> Gfid;

    fn kept(inode: &Self::Inode, kind: LockKind) -> &KeptLock<Self>;

    /// The children that the work has found to lack the inode.
    fn gone(work: &Self::Work) -> ChildSet;

    /// Locks a file's contents and begins the work, in one message to each of `targets`. `None`: nothing was done, because
    /// a brick takes no compounds or another client has the lock.
    fn lock_and_begin(
        &self,
        inode: &Self::Inode,
        call: &LockCall<Self>,
        targets: ChildSet,
    ) -> impl Future<Output = Option<(Locked, Self::Work)>> + Send;

    /// Begins the work under a lock on contents that was taken by itself.
    fn begin(&self, inode: &Self::Inode, grant: &Grant<Self>) -> impl Future<Output = Outcome<()>> + Send;

    /// Ends the work before the lock on contents is given back. Returns the children that released the lock on the way.
    fn finish(&self, inode: &Self::Inode, grant: &Grant<Self>) -> impl Future<Output = ChildSet> + Send;

    /// Fails unless `replies` may be believed without the children that have not answered.
    fn may_believe(&self, replies: &Replies) -> impl Future<Output = Outcome<()>> + Send;

    /// Those of `vouching` that may have missed a grant of the caller's POSIX locks, although they are a quorum.
    fn outdated(&self, ctx: &Context, vouching: ChildSet) -> impl Future<Output = Outcome<ChildSet>> + Send;
}

/// While this is held, a layer begins no work for a brick that returns, so that a successor can take over its memory.
pub struct Quiet(#[expect(dead_code, reason = "only held")] OwnedRwLockReadGuard<()>);

impl Quiet {
    /// Waits for the work that has write-locked `work`, and holds back the next.
    pub async fn after(work: &Arc<RwLock<()>>) -> Self {
        Self(Arc::clone(work).read_owned().await)
    }
}

/// The layer over a set of bricks, as graphs, their changes and movers need it. Its name is the domain in which writers
/// lock a file on every brick.
#[async_trait]
pub trait SetLayer: Fops {
    /// Gives back every kept lock and ends the work under it: before unmounting, and whenever nothing may be left on the
    /// bricks. Returns when the bricks have confirmed it or are gone.
    async fn quiesce(&self) -> Quiet;

    /// Waits for the changes under way, and holds back the next ones while the result lives. The timers of layers above
    /// make changes even when no application does.
    async fn hold_changes(&self) -> OwnedRwLockWriteGuard<()>;

    /// Syncs the changes that only this client would miss after a brick's power cut, because it is about to end.
    async fn hand_over(&self);

    /// Whether requests go to this brick. One that has come up may have to wait for accusations, or for the others.
    fn uses(&self, brick: SubvolId) -> bool;
}
