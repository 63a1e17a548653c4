//! Compounds of our own clients: one request takes a data lock and sets the dirty mark, another clears the mark and
//! unlocks.
//!
//! The keys are taken out of the request before the layers below see it: the store would keep some as xattrs. What is
//! left if the process dies in between is what the separate requests would leave: locks die with the process; on CREATE
//! the mark comes after the file and before the reply, so a file without a mark is one that its client never heard of;
//! and no write can be sent before the mark's reply.

use mortar_logic::compound::DataLock;
use mortar_types::fop::{Create, Flock, Fxattrop, LockCmd, LockType, XattropOp};
use mortar_types::keys::{GFID_REQ, LOCK_DATA, LOCKED, UNLOCK_DATA};
use mortar_types::{Context, Dict, Errno, Failure, Gfid, Outcome, Reply, Request, Value};

use super::Locks;

/// What the keys of a request ask for.
pub(super) enum Compound {
    Lock(DataLock),
    Unlock(DataLock),
}

impl Compound {
    /// Takes the keys out of the request; EINVAL when they cannot be read. Only fops that know them are looked at.
    pub(super) fn take(request: &mut Request) -> Result<Option<Self>, Errno> {
        if !matches!(request, Request::Create(_) | Request::Xattrop(_) | Request::Fxattrop(_)) {
            return Ok(None);
        }
        let Some(xdata) = request.xdata_mut() else { return Ok(None) };
        let parse = |value: Value| DataLock::parse(&value).ok_or(Errno::EINVAL);
        let lock = xdata.remove(LOCK_DATA).map(parse).transpose()?;
        let unlock = xdata.remove(UNLOCK_DATA).map(parse).transpose()?;
        Ok(lock.map(Self::Lock).or_else(|| unlock.map(Self::Unlock)))
    }
}

impl Locks {
    pub(super) async fn compound(&self, ctx: &Context, request: Request, compound: Compound) -> Outcome<Reply> {
        match (request, compound) {
            (Request::Create(create), Compound::Lock(lock)) => self.create_locked(ctx, create, lock).await,
            (Request::Create(_), Compound::Unlock(_)) => Err(Errno::EINVAL.into()),
            (request, Compound::Lock(lock)) => self.lock_and_mark(ctx, request, &lock).await,
            (request, Compound::Unlock(lock)) => self.mark_and_unlock(ctx, request, &lock).await,
        }
    }

    /// Performs the CREATE and, if it made a new file, takes the lock and sets the mark. If the lock or the mark fails,
    /// the CREATE still succeeds: the reply then lacks the key [`LOCKED`].
    async fn create_locked(&self, ctx: &Context, create: Create, lock: DataLock) -> Outcome<Reply> {
        let asked = create.xdata.as_ref().and_then(|xdata| xdata.get_gfid(GFID_REQ));
        let mut reply = self.pass(ctx, create.into()).await?;
        let Reply::CreateReply(created) = &reply else { return Ok(reply) };
        let (gfid, fd) = (created.stat.gfid, created.fd);
        // A file that existed already has another gfid than the requested one.
        if asked != Some(gfid) || self.set_data_lock(ctx, gfid, &lock, LockType::Write).await.is_err() {
            return Ok(reply);
        }
        let mark = Fxattrop { gfid, fd, op: XattropOp::AddArray, dict: Some(lock.additions.clone()), xdata: None };
        match self.inner.call(ctx, mark.into()).await {
            // The client takes all copies of a locked file for good ones. But an earlier attempt of this CREATE may have
            // left accusations. Then the mark stays for the heal.
            Ok(Reply::DictReply(marked))
                if marked.dict.as_ref().is_some_and(|sums| were_zero(sums, &lock.additions)) =>
            {
                tell(reply.xdata_mut(), true);
            }
            marked => {
                tracing::debug!(%gfid, failure = ?marked.err(), "a created file is left unlocked");
                self.unlock_data(ctx, gfid, &lock).await;
            }
        }
        Ok(reply)
    }

    async fn lock_and_mark(&self, ctx: &Context, request: Request, lock: &DataLock) -> Outcome<Reply> {
        let gfid = gfid_of(&request)?;
        if let Err(mut failure) = self.set_data_lock(ctx, gfid, lock, LockType::Write).await {
            tell(&mut failure.xdata, false);
            return Err(failure);
        }
        match self.pass(ctx, request).await {
            Ok(mut reply) => {
                tell(reply.xdata_mut(), true);
                Ok(reply)
            }
            Err(mut failure) => {
                self.unlock_data(ctx, gfid, lock).await;
                tell(&mut failure.xdata, false);
                Err(failure)
            }
        }
    }

    async fn mark_and_unlock(&self, ctx: &Context, request: Request, lock: &DataLock) -> Outcome<Reply> {
        let gfid = gfid_of(&request)?;
        let mut outcome = self.pass(ctx, request).await;
        self.unlock_data(ctx, gfid, lock).await;
        match &mut outcome {
            Ok(reply) => tell(reply.xdata_mut(), false),
            Err(failure) => tell(&mut failure.xdata, false),
        }
        outcome
    }

    /// Takes or releases the data lock without waiting for other holders.
    async fn set_data_lock(&self, ctx: &Context, gfid: Gfid, lock: &DataLock, kind: LockType) -> Result<(), Failure> {
        // As in a separate lock request, the lock belongs to the layer's own owner and no user.
        let ctx = Context { client: ctx.client, lk_owner: lock.owner.clone(), ..Context::default() };
        let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 0, owner: lock.owner.clone() };
        self.inodelk(&ctx, gfid, LockCmd::Set, kind, flock, lock.domain.clone()).await.map(drop)
    }

    /// Releases the data lock. A missing lock is not an error: it was dropped with its client, or by clear-locks.
    async fn unlock_data(&self, ctx: &Context, gfid: Gfid, lock: &DataLock) {
        if let Err(failure) = self.set_data_lock(ctx, gfid, lock, LockType::Unlock).await {
            tracing::debug!(%gfid, errno = %failure.errno, "no lock to give back");
        }
    }
}

fn were_zero(sums: &Dict, additions: &Dict) -> bool {
    additions.iter().all(|(key, _)| sums.get_bytes(key) == additions.get_bytes(key))
}

fn tell(xdata: &mut Option<Dict>, locked: bool) {
    xdata.get_or_insert_default().set(LOCKED, Value::Int(locked.into()));
}

fn gfid_of(request: &Request) -> Result<Gfid, Errno> {
    match request {
        Request::Xattrop(request) => Ok(request.gfid),
        Request::Fxattrop(request) => Ok(request.gfid),
        _ => Err(Errno::EINVAL),
    }
}
