//! Taking a lock on the bricks, and taking it again where going on without a child could split the copies.

use std::sync::Arc;

use mortar_logic::replicate::burst::Burst;
use mortar_types::{Belief, ChildSet, Errno, Outcome};

use super::name_lock::OwnLock;
use super::{Grant, KeptLocks, LockKind, Refused};
use crate::fds::OpenFd;
use crate::inode::Inode;
use crate::locks::LockCall;

impl KeptLocks {
    /// Returns `None` when other clients hold single names of the directory.
    pub(super) async fn take(
        self: &Arc<Self>,
        inode: &Arc<Inode>,
        kind: LockKind,
        fd: Option<&Arc<OpenFd>>,
    ) -> Outcome<Option<Grant>> {
        loop {
            let Some(grant) = self.take_once(inode, kind, fd).await? else { return Ok(None) };
            let lacking = grant.to_blame(self.children.everybody().minus(grant.valid(&self.children)));
            if self.is_enough(lacking, grant.refused.errno) {
                return Ok(Some(grant));
            }
            self.unlock(inode, kind, &grant).await;
            self.before_another_try(grant.refused.errno).await?;
        }
    }

    /// Whether the lock may be used without the children in `lacking`. It may not if they are awaited, or if a brick
    /// has fenced this client: that brick is healthy and may be the only good copy.
    fn is_enough(&self, lacking: ChildSet, refused: Option<Errno>) -> bool {
        refused != Some(Belief::FENCED) && !self.children.are_awaited(lacking)
    }

    /// Waits for the missing children before locking again. Fails if a brick has fenced this client, so that the whole
    /// change starts again.
    async fn before_another_try(&self, refused: Option<Errno>) -> Outcome<()> {
        if refused == Some(Belief::FENCED) {
            return Err(Belief::FENCED.into());
        }
        cov_mark::hit!(lock_waits_for_all_after_an_outage);
        self.children.wait_for_all().await;
        Ok(())
    }

    async fn take_once(
        self: &Arc<Self>,
        inode: &Arc<Inode>,
        kind: LockKind,
        fd: Option<&Arc<OpenFd>>,
    ) -> Outcome<Option<Grant>> {
        let call =
            LockCall { gfid: inode.gfid, target: kind.target(), owner: self.locker.new_owner(), fd: fd.cloned() };
        let leaves_lead = kind == LockKind::Data && inode.data.leaves_lead().await;
        let targets = self.children.up();
        let asked = self.children.epochs(targets);
        if kind == LockKind::Data
            && let Some((locked, informed)) = self.marks.lock_and_mark(&call, targets).await
        {
            let refused = Refused::of(&locked);
            let granted = locked.or_errno()?;
            let burst = Burst::raised(granted, informed);
            return Ok(Some(Grant::new(call, asked, granted, refused, burst)));
        }
        if kind == LockKind::Data && !leaves_lead && self.children.takes_compounds(targets) {
            // `lock_and_mark` failed although the bricks take compounds, so another client has the lock.
            inode.data.contend(self.times.contended_max);
        }
        let locked = match self.locker.try_lock(&call, targets).await {
            Some(locked) => locked,
            None if kind == LockKind::Entry => return Ok(None),
            None => self.locker.wait_lock(&call, targets).await,
        };
        let refused = Refused::of(&locked);
        let granted = locked.or_errno()?;
        let grant = Grant::new(call, asked, granted, refused, Burst::default());
        if kind == LockKind::Data
            && let Err(failure) = self.marks.raise(inode, &grant).await
        {
            self.locker.unlock(&grant.call, grant.granted).await;
            return Err(failure);
        }
        Ok(Some(grant))
    }

    /// Locks those of `among` that are up.
    pub(super) async fn lock_once(self: &Arc<Self>, call: LockCall, among: ChildSet) -> Outcome<OwnLock> {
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
