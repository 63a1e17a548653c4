//! The locks of a heal, as AFR takes them (`afr/afr-self-heal-common.c` afr_selfheal_inodelk, afr_selfheal_entrylk and
//! their tie-breaker forms): on all children without waiting. If another client has one of them, the heal gives back the
//! others and waits for one child after the other in child order, which is the order of every client.
//!
//! **Invariant**: a lock is held on every child that takes part or on none. What is taken is given back by
//! [`Session::unlock`]. A heal is never dropped half-way, so no guard is needed (a brick frees the locks of a lost
//! connection).

use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::future::join_all;
use mortar_set::locks::{METADATA_START, try_each};
use mortar_types::fop::{Entrylk, EntrylkCmd, EntrylkType, Flock, Inodelk, LockCmd, LockType};
use mortar_types::{ChildSet, Errno, FopKind, Gfid, LkOwner, Outcome, Request, SubvolId, fop};

use crate::Error;
use crate::set::Session;

/// What is to be locked, on every child alike.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lock {
    gfid: Gfid,
    domain: Bytes,
    part: Part,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Part {
    Range { start: u64, len: u64 },
    Name(Option<Bytes>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    No,
    Yes,
}

impl Session<'_> {
    /// The lock that admits one healer at a time to a file's contents. It does not block clients.
    pub fn heal_lock(&self, gfid: Gfid) -> Lock {
        Lock { gfid, domain: self.heal_domain(), part: Part::Range { start: 0, len: 0 } }
    }

    /// The lock that admits one healer at a time to a directory's names.
    pub fn entry_heal_lock(&self, gfid: Gfid) -> Lock {
        Lock { gfid, domain: self.heal_domain(), part: Part::Name(None) }
    }

    /// The lock that excludes clients from `len` bytes of a file from `start` on (0: to the end).
    pub fn range_lock(&self, gfid: Gfid, start: u64, len: u64) -> Lock {
        Lock { gfid, domain: self.domain(), part: Part::Range { start, len } }
    }

    /// The lock that excludes clients from an inode's attributes.
    pub fn metadata_lock(&self, gfid: Gfid) -> Lock {
        self.range_lock(gfid, METADATA_START, 0)
    }

    /// The three locks that exclude other healers and clients from a file's contents and attributes.
    pub fn file_locks(&self, gfid: Gfid) -> [Lock; 3] {
        [self.heal_lock(gfid), self.range_lock(gfid, 0, 0), self.metadata_lock(gfid)]
    }

    /// The lock that excludes clients from one name of a directory (`None`: from all names).
    pub fn name_lock(&self, gfid: Gfid, name: Option<Bytes>) -> Lock {
        Lock { gfid, domain: self.domain(), part: Part::Name(name) }
    }

    fn domain(&self) -> Bytes {
        Bytes::copy_from_slice(self.set.name.as_bytes())
    }

    pub(crate) fn heal_domain(&self) -> Bytes {
        format!("{}:self-heal", self.set.name).into()
    }

    /// Takes the lock on every child, waiting for other holders.
    pub async fn lock(&self, lock: &Lock) -> Result<(), Error> {
        match self.lock_at_once(lock).await? {
            Attempt::Got => Ok(()),
            Attempt::InUse { .. } => self.lock_in_order(lock).await,
        }
    }

    /// Takes the lock on every child unless another healer is ahead. Fails with [`Error::Busy`] when not more than half
    /// of the children granted it at once, so that of two healers at most one goes on.
    pub async fn lock_unless_busy(&self, lock: &Lock) -> Result<(), Error> {
        match self.lock_at_once(lock).await? {
            Attempt::Got => Ok(()),
            Attempt::InUse { granted } if granted * 2 > self.there.len() => self.lock_in_order(lock).await,
            Attempt::InUse { .. } => Err(Error::Busy),
        }
    }

    /// Releases the lock on every child. A child that disconnected has dropped it already.
    pub async fn unlock(&self, lock: &Lock) {
        self.unlock_on(self.there, lock).await;
    }

    async fn lock_at_once(&self, lock: &Lock) -> Result<Attempt, Error> {
        let all = self.there;
        let attempt = |child| self.lock_one(child, lock, Wait::No).err_into();
        let replies = try_each(self.set.children.len(), all, attempt, |early| self.unlock_on(early, lock)).await;
        let mut granted = ChildSet::NONE;
        let mut refusal = None;
        for (child, reply) in replies.iter() {
            match reply {
                Some(Ok(())) => granted.insert(child),
                Some(Err(failure)) if failure.errno != Errno::EAGAIN => {
                    refusal = Some(lock.error(child, failure.errno));
                }
                _ => {}
            }
        }
        if granted == all {
            return Ok(Attempt::Got);
        }
        self.unlock_on(granted, lock).await;
        refusal.map_or(Ok(Attempt::InUse { granted: granted.len() }), Err)
    }

    async fn lock_in_order(&self, lock: &Lock) -> Result<(), Error> {
        let mut granted = ChildSet::NONE;
        for child in self.there.iter() {
            match self.lock_one(child, lock, Wait::Yes).await {
                Ok(()) => granted.insert(child),
                Err(errno) => {
                    self.unlock_on(granted, lock).await;
                    return Err(lock.error(child, errno));
                }
            }
        }
        Ok(())
    }

    async fn lock_one(&self, child: SubvolId, lock: &Lock, wait: Wait) -> Result<(), Errno> {
        let answer: Outcome<fop::AckReply> = match &lock.part {
            Part::Range { .. } => {
                let cmd = if wait == Wait::Yes { LockCmd::SetWait } else { LockCmd::Set };
                self.call(child, lock.inodelk(cmd, LockType::Write)).await
            }
            Part::Name(_) => {
                let cmd = if wait == Wait::Yes { EntrylkCmd::Lock } else { EntrylkCmd::LockNonBlocking };
                self.call(child, lock.entrylk(cmd)).await
            }
        };
        answer.map(|_| ()).map_err(|failure| failure.errno)
    }

    /// Also asks a child that has reconnected: the request for the lock may have been the first on the new connection.
    async fn unlock_on(&self, children: ChildSet, lock: &Lock) {
        let request = || match &lock.part {
            Part::Range { .. } => lock.unlock_range(),
            Part::Name(_) => lock.entrylk(EntrylkCmd::Unlock).into(),
        };
        join_all(children.iter().map(|child| self.set.children[child].call(&self.ctx, request()))).await;
    }
}

enum Attempt {
    Got,
    /// Another client holds it on some child. This session holds nothing.
    InUse {
        granted: usize,
    },
}

impl Lock {
    /// The request that takes this range lock without waiting.
    pub(super) fn try_range(&self) -> Request {
        self.inodelk(LockCmd::Set, LockType::Write).into()
    }

    pub(super) fn unlock_range(&self) -> Request {
        self.inodelk(LockCmd::Set, LockType::Unlock).into()
    }

    fn error(&self, child: SubvolId, errno: Errno) -> Error {
        match errno {
            Errno::ENOTCONN => Error::NotAllUp,
            Errno::ENOENT | Errno::ESTALE => Error::MissingOn(ChildSet::only(child)),
            _ => Error::fop(child, self.kind(), errno),
        }
    }

    const fn kind(&self) -> FopKind {
        match self.part {
            Part::Range { .. } => FopKind::Inodelk,
            Part::Name(_) => FopKind::Entrylk,
        }
    }

    fn inodelk(&self, cmd: LockCmd, kind: LockType) -> Inodelk {
        let (start, len) = match self.part {
            Part::Range { start, len } => (start, len),
            Part::Name(_) => (0, 0),
        };
        let flock = Flock { kind, whence: 0, start, len, pid: 0, owner: LkOwner::default() };
        Inodelk { gfid: self.gfid, cmd, kind, flock, domain: self.domain.clone(), xdata: None }
    }

    fn entrylk(&self, cmd: EntrylkCmd) -> Entrylk {
        let name = match &self.part {
            Part::Name(name) => name.clone(),
            Part::Range { .. } => None,
        };
        let (gfid, domain) = (self.gfid, self.domain.clone());
        Entrylk { gfid, cmd, kind: EntrylkType::Write, name, domain, xdata: None }
    }
}
