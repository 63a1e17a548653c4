//! Taking a lock on the bricks, and taking it again where going on without a child could split the copies.

use std::sync::Arc;

use mortar_types::{Belief, ChildSet, Errno, Outcome};

use super::name_lock::OwnLock;
use super::{Grant, KeptLocks, LockKind, Refused};
use crate::Scheme;
use crate::fds::OpenFd;
use crate::locks::LockCall;

impl<S: Scheme> KeptLocks<S> {
    /// Returns `None` when other clients hold single names of the directory.
    pub(super) async fn take(
        self: &Arc<Self>,
        inode: &Arc<S::Inode>,
        kind: LockKind,
        fd: Option<&Arc<OpenFd<S>>>,
    ) -> Outcome<Option<Grant<S>>> {
        loop {
            let Some(grant) = self.take_once(inode, kind, fd).await? else { return Ok(None) };
            let lacking = grant.to_blame(self.children.everybody().minus(grant.valid(&self.children)));
            if self.is_enough(lacking, grant.refused()) {
                return Ok(Some(grant));
            }
            self.unlock(inode, kind, &grant).await;
            self.before_another_try(grant.refused()).await?;
        }
    }

    /// Whether the lock may be used without the children in `lacking`. It may not if they are awaited, or if a brick
    /// has evicted this client: that brick is healthy and may be the only good copy.
    fn is_enough(&self, lacking: ChildSet, refused: Option<Errno>) -> bool {
        refused != Some(Belief::EVICTED) && !self.children.are_awaited(lacking)
    }

    /// Waits for the missing children before locking again. Fails if a brick has evicted this client, so that the whole
    /// change starts again.
    async fn before_another_try(&self, refused: Option<Errno>) -> Outcome<()> {
        if refused == Some(Belief::EVICTED) {
            return Err(Belief::EVICTED.into());
        }
        cov_mark::hit!(lock_waits_for_all_after_an_outage);
        self.children.wait_for_all().await;
        Ok(())
    }

    async fn take_once(
        self: &Arc<Self>,
        inode: &Arc<S::Inode>,
        kind: LockKind,
        fd: Option<&Arc<OpenFd<S>>>,
    ) -> Outcome<Option<Grant<S>>> {
        let call =
            LockCall { gfid: S::gfid(inode), target: kind.target(), owner: self.locker.new_owner(), fd: fd.cloned() };
        let leaves_lead = kind == LockKind::Data && S::kept(inode, LockKind::Data).leaves_lead().await;
        let targets = self.children.up();
        let asked = self.children.epochs(targets);
        if kind == LockKind::Data
            && let Some((locked, work)) = self.scheme.lock_and_begin(inode, &call, targets).await
        {
            let refused = Refused::of(&locked);
            let granted = locked.or_errno()?;
            return Ok(Some(Grant::new(call, asked, granted, refused, work)));
        }
        if kind == LockKind::Data && !leaves_lead && self.children.takes_compounds(targets) {
            // `lock_and_begin` failed although the bricks take compounds, so another client has the lock.
            S::kept(inode, LockKind::Data).contend(self.times.contended_max);
        }
        let locked = match self.locker.try_lock(&call, targets).await {
            Some(locked) => locked,
            None if kind == LockKind::Entry => return Ok(None),
            None => self.locker.wait_lock(&call, targets).await,
        };
        let refused = Refused::of(&locked);
        let granted = locked.or_errno()?;
        let grant = Grant::new(call, asked, granted, refused, S::Work::default());
        if kind == LockKind::Data
            && let Err(failure) = self.scheme.begin(inode, &grant).await
        {
            self.locker.unlock(&grant.call, grant.granted).await;
            return Err(failure);
        }
        Ok(Some(grant))
    }

    /// Locks those of `among` that are up.
    pub(super) async fn lock_once(self: &Arc<Self>, call: LockCall<S>, among: ChildSet) -> Outcome<OwnLock<S>> {
        loop {
            let targets = self.children.up().and(among);
            let asked = self.children.epochs(targets);
            let locked = self.locker.lock(&call, targets).await;
            let (refused, lacking) = (locked.errno, among.minus(locked.granted).minus(locked.gone));
            let granted = locked.or_errno()?;
            if self.is_enough(lacking, refused) {
                return Ok(OwnLock { locks: Arc::clone(self), call, asked, granted, refused });
            }
            self.locker.unlock(&call, granted).await;
            self.before_another_try(refused).await?;
        }
    }
}
