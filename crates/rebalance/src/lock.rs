//! The locks of a move.
//!
//! GlusterFS's two (`dht-rebalance.c` dht_migrate_file): `dht.file.migrate` on the file, which renames and other movers
//! take, and `dht.entry.sync` on the name at its hashed subvolume, under which lookups make and remove link files. Both
//! are taken without waiting, because another holder is about to change the state on which the move was decided.
//!
//! A move also takes a lock that GlusterFS's mover does not: the writers' own lock, around each read of the source and
//! the write of that data to the target. Without it, a block that was read before a client's write could reach the
//! target after that write. Together with the lock for attributes, it ensures that nothing of the file changes.
//!
//! The copy becomes the file under [`keys::HANDOVER_DOMAIN`], so that no application's lock stays behind at the source,
//! and no change of attributes.
//!
//! The base of a sharded file also moves under the clients' lock for its size. Otherwise one client could hold that lock
//! at the source and another one at the target, and both would append at the same offset.

use bytes::Bytes;
use mortar_types::fop::{Entrylk, EntrylkCmd, EntrylkType, Flock, Inodelk, LockCmd, LockType};
use mortar_types::{Dict, Errno, Fops, Gfid, LkOwner, Outcome, Request, keys};
use mortar_wire::fop::Sequence;

use super::{File, Migration, Mover, Subvolume, WriterLock};

const MIGRATE_DOMAIN: Bytes = Bytes::from_static(b"dht.file.migrate");
const ENTRY_DOMAIN: Bytes = Bytes::from_static(b"dht.entry.sync");

/// Where the lock for changes of attributes begins; a brick keeps exactly this range apart from contents
/// (`locks/inodelk.c`).
const ATTRIBUTES_START: u64 = i64::MAX as u64 - 1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Without waiting.
    Try,
    Unlock,
}

impl Step {
    const fn kind(self) -> LockType {
        match self {
            Self::Try => LockType::Write,
            Self::Unlock => LockType::Unlock,
        }
    }
}

fn inodelk(gfid: Gfid, domain: Bytes, cmd: LockCmd, kind: LockType) -> Inodelk {
    inodelk_from(0, gfid, domain, cmd, kind)
}

fn inodelk_from(start: u64, gfid: Gfid, domain: Bytes, cmd: LockCmd, kind: LockType) -> Inodelk {
    let flock = Flock { kind, whence: 0, start, len: 0, pid: 0, owner: LkOwner::default() };
    Inodelk { gfid, cmd, kind, flock, domain, xdata: None }
}

impl WriterLock {
    /// The lock that every client takes for changes of attributes.
    pub(super) fn attributes(&self, gfid: Gfid, step: Step) -> Inodelk {
        inodelk_from(ATTRIBUTES_START, gfid, self.domain.clone(), LockCmd::Set, step.kind())
    }

    /// The requests for the locks that exclude movers and renames, writers, changes of attributes, and applications' locks.
    pub(super) fn all(&self, gfid: Gfid, step: Step) -> Vec<Request> {
        vec![
            inodelk(gfid, MIGRATE_DOMAIN, LockCmd::Set, step.kind()).into(),
            inodelk(gfid, self.domain.clone(), LockCmd::Set, step.kind()).into(),
            self.attributes(gfid, step).into(),
            handover(gfid, step).into(),
        ]
    }
}

/// See [`keys::HANDOVER_DOMAIN`].
pub(super) fn handover(gfid: Gfid, step: Step) -> Inodelk {
    inodelk(gfid, Bytes::from_static(keys::HANDOVER_DOMAIN.as_bytes()), LockCmd::Set, step.kind())
}

fn entrylk(file: &File, cmd: EntrylkCmd) -> Entrylk {
    let name = Some(file.name.clone());
    Entrylk { gfid: file.parent, cmd, kind: EntrylkType::Write, name, domain: ENTRY_DOMAIN, xdata: None }
}

pub(super) fn name_unlock(file: &File) -> Entrylk {
    entrylk(file, EntrylkCmd::Unlock)
}

/// A request for the lock on the size of a sharded file. Its holder may be waiting for the writers' locks, so a mover that
/// has one of those must not wait for it.
pub(super) fn size_lock(migration: &Migration<'_>, cmd: EntrylkCmd) -> Entrylk {
    let (name, domain) = (Some(keys::SHARD_SIZE_LOCK.into()), migration.shard_domain.to_owned().into());
    Entrylk { gfid: migration.file.gfid, cmd, kind: EntrylkType::Write, name, domain, xdata: None }
}

impl Mover {
    /// Takes the file's lock and the name's lock, both or none. `EAGAIN` if another client holds one.
    pub(super) async fn lock(&self, file: &File, source: &Subvolume, hashed: &Subvolume) -> Outcome<()> {
        let on_file = inodelk(file.gfid, MIGRATE_DOMAIN, LockCmd::Set, LockType::Write);
        let (on_file, on_name) = tokio::join!(source.fops.fop(&self.ctx, on_file), self.lock_name(file, hashed));
        match (on_file, on_name) {
            (Ok(_), Ok(_)) => Ok(()),
            (Err(failure), Ok(_)) => {
                self.unlock_name(file, hashed).await;
                Err(failure)
            }
            (Ok(_), Err(failure)) => {
                self.unlock_file(file, source).await;
                Err(failure)
            }
            (Err(failure), Err(_)) => Err(failure),
        }
    }

    pub(super) async fn unlock(&self, file: &File, source: &Subvolume, hashed: &Subvolume) {
        tokio::join!(self.unlock_file(file, source), self.unlock_name(file, hashed));
    }

    /// Locks the file at `at` against other movers and renames. `EAGAIN` if one of them holds the lock.
    pub(super) async fn lock_file(&self, file: &File, at: &Subvolume) -> Outcome<()> {
        let request = inodelk(file.gfid, MIGRATE_DOMAIN, LockCmd::Set, LockType::Write);
        at.fops.fop(&self.ctx, request).await.map(drop)
    }

    /// A subvolume that went away has dropped the lock already.
    pub(super) async fn unlock_file(&self, file: &File, source: &Subvolume) {
        let request = inodelk(file.gfid, MIGRATE_DOMAIN, LockCmd::Set, LockType::Unlock);
        let _ = source.fops.fop(&self.ctx, request).await;
    }

    /// Locks the name against lookups that make and remove link files.
    pub(super) async fn lock_name(&self, file: &File, hashed: &Subvolume) -> Outcome<()> {
        hashed.fops.fop(&self.ctx, entrylk(file, EntrylkCmd::LockNonBlocking)).await.map(drop)
    }

    pub(super) async fn unlock_name(&self, file: &File, hashed: &Subvolume) {
        let _ = hashed.fops.fop(&self.ctx, name_unlock(file)).await;
    }

    /// Releases [`WriterLock::all`] in one message to each brick. All bricks must support sequences. Harmless where the
    /// locks are not held.
    pub(super) async fn unlock_all(&self, gfid: Gfid, writers: &WriterLock) {
        let mut unlocks = writers.all(gfid, Step::Unlock);
        let after = unlocks.split_off(1);
        let Some(mut first) = unlocks.pop() else { return };
        *first.xdata_mut() = Some(Dict::new().with(keys::SEQUENCE, Sequence::after(after).encode()));
        let calls = writers.bricks.iter().map(|brick| brick.call(&self.ctx, first.clone()));
        // A brick that went away has dropped them already.
        let _ = futures::future::join_all(calls).await;
    }

    /// Keeps writers out of the file until [`Self::let_write`]. Waits for writes under way.
    pub(super) async fn stop_writers(&self, gfid: Gfid, writers: &WriterLock) -> Outcome<()> {
        self.lock_from(0, gfid, writers).await
    }

    /// Releases the lock of [`Self::stop_writers`]. Harmless where the lock is not held.
    pub(super) async fn let_write(&self, gfid: Gfid, writers: &WriterLock) {
        self.unlock_from(0, gfid, writers).await;
    }

    /// Does `work` while no client changes the attributes or xattrs at `at`, if clients take a lock for that there.
    pub(super) async fn with_attributes_locked<T>(
        &self,
        (gfid, at): (Gfid, &Subvolume),
        work: impl Future<Output = T>,
    ) -> Outcome<T> {
        let Some(writers) = &at.writers else { return Ok(work.await) };
        self.lock_from(ATTRIBUTES_START, gfid, writers).await?;
        let done = work.await;
        self.unlock_from(ATTRIBUTES_START, gfid, writers).await;
        Ok(done)
    }

    async fn lock_from(&self, start: u64, gfid: Gfid, writers: &WriterLock) -> Outcome<()> {
        let lock = |cmd| inodelk_from(start, gfid, writers.domain.clone(), cmd, LockType::Write);
        let up: Vec<_> = writers.bricks.iter().filter(|brick| brick.is_up()).collect();
        let attempts = up.iter().map(|brick| brick.fop(&self.ctx, lock(LockCmd::Set)));
        let answers = futures::future::join_all(attempts).await;
        let granted = answers.iter().filter(|answer| answer.is_ok()).count();
        let in_use =
            answers.iter().flat_map(|answer| answer.as_ref().err()).any(|failure| failure.errno == Errno::EAGAIN);
        if !in_use {
            return if granted > 0 { Ok(()) } else { Err(first_failure(answers)) };
        }
        self.unlock_from(start, gfid, writers).await;
        // One brick after the other, in the order of every client, so that clients cannot wait for each other in a
        // circle.
        let mut granted = 0;
        let mut last = Errno::ENOTCONN.into();
        for brick in up {
            match brick.fop(&self.ctx, lock(LockCmd::SetWait)).await {
                Ok(_) => granted += 1,
                Err(failure) => last = failure,
            }
        }
        if granted > 0 { Ok(()) } else { Err(last) }
    }

    async fn unlock_from(&self, start: u64, gfid: Gfid, writers: &WriterLock) {
        let unlock = |brick: &std::sync::Arc<dyn Fops>| {
            let brick = std::sync::Arc::clone(brick);
            let request = inodelk_from(start, gfid, writers.domain.clone(), LockCmd::Set, LockType::Unlock);
            async move { brick.fop(&self.ctx, request).await }
        };
        futures::future::join_all(writers.bricks.iter().map(unlock)).await;
    }
}

fn first_failure<T>(answers: Vec<Outcome<T>>) -> mortar_types::Failure {
    answers.into_iter().find_map(Result::err).unwrap_or_else(|| Errno::ENOTCONN.into())
}
