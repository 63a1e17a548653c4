//! File locks: fcntl(2) and flock(2), tests, and waits that can be interrupted.
//!
//! Linux keeps the two kinds apart: a process may hold both on one file, also through different descriptors. Bricks
//! know only ranges, so a flock is sent as a lock of the last byte that a file could have, and ranges of fcntl end
//! before that byte. A whole-file lock of another client still conflicts with both kinds.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use mortar_types::fop::{Flock, Flush, Getxattr, Lk, LkReply, LockCmd, LockType, Release};
use mortar_types::{Context, Dict, Errno, Gfid, LkOwner, Value, keys};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::response::{Response, Result};
use super::volume::Volume;
use crate::kernel::reply::Body;
use crate::kernel::request::{HandleId, Lock, OwnerId};
use crate::locks::{END, LockBook, whole_file};
use crate::nodes::FileHandle;

/// Signals that the caller of a waiting request was interrupted.
pub type Interrupted = oneshot::Receiver<()>;

/// How long an interrupted caller waits for the bricks to forget its request.
const CANCELLED_WITHIN: Duration = Duration::from_millis(250);
const CANCELLED_EVERY: Duration = Duration::from_millis(10);
/// The last byte that fcntl(2) locks on a brick.
const LAST_OF_RANGES: u64 = END - 1;

/// The locks of this mount's processes.
pub(super) struct Locks {
    volume: Volume,
    book: LockBook,
}

impl Locks {
    pub(super) fn new(volume: Volume) -> Arc<Self> {
        Arc::new(Self { volume, book: LockBook::default() })
    }

    /// F_GETLK: answers with the lock that conflicts with the given one, if any.
    pub(super) async fn test(&self, ctx: &Context, file: &FileHandle, lock: &Lock) -> Result<Response> {
        self.book.closes_ended(file.gfid).await;
        let found = self.ask(ctx, file, &on_brick(*lock), LockCmd::Get).await?.flock;
        Ok(Response::body(Body::lock(&from_brick(&found, lock))))
    }

    /// Locks or unlocks. `interrupted` is there for a caller that waits.
    pub(super) async fn set(
        self: &Arc<Self>,
        ctx: &Context,
        file: &Arc<FileHandle>,
        lock: Lock,
        wait: bool,
        interrupted: Option<Interrupted>,
    ) -> Result<()> {
        let lock = on_brick(lock);
        self.book.closes_ended(file.gfid).await;
        self.book.asked(file.gfid, &lock);
        if wait && lock.flock && self.is_upgrade(file, &lock) {
            // flock(2) gives the old lock up first, so two readers that both upgrade do not deadlock.
            self.lock(ctx, file, &Lock { kind: LockType::Unlock.raw(), ..lock }, false).await?;
        }
        let Some(interrupted) = interrupted.filter(|_| wait) else {
            return self.lock(ctx, file, &lock, wait).await;
        };
        let awaited = self.book.awaits(file.gfid, &lock);
        // The request must outlive an interrupted caller: a grant may be on its way, and has to be received and unlocked.
        let (locks, context, waiting) = (Arc::clone(self), ctx.clone(), Arc::clone(file));
        let mut grant =
            self.volume.background.spawn(async move { locks.ask_for(&context, &waiting, &lock, true).await });
        let ended = tokio::select! {
            ended = &mut grant => Some(ended),
            // An error means that the sender is gone: the request ends anyway.
            _ = interrupted => timeout(CANCELLED_WITHIN, self.cancel(ctx, file, &lock, &mut grant)).await.ok().flatten(),
        };
        if let Some(ended) = ended {
            ended.map_err(|_| Errno::EIO)??;
            self.book.granted(file.gfid, &lock);
            return Ok(());
        }
        drop(awaited);
        let (locks, context, file) = (Arc::clone(self), ctx.clone(), Arc::clone(file));
        self.volume.background.spawn(async move {
            if let Ok(Ok(())) = grant.await {
                locks.give_back(&context, &file, lock).await;
            }
        });
        Err(Errno::EINTR)
    }

    fn is_upgrade(&self, file: &FileHandle, lock: &Lock) -> bool {
        let is_shared = |held: &Lock| held.kind == LockType::Read.raw();
        lock.kind == LockType::Write.raw() && self.book.as_held(file.gfid, lock).iter().any(is_shared)
    }

    /// Takes an interrupted request out of the bricks' queues, where it would count toward a deadlock, and returns its
    /// end. `None` if the bricks cannot be told.
    async fn cancel<R: Future + Unpin + Send>(
        &self,
        ctx: &Context,
        file: &FileHandle,
        lock: &Lock,
        mut request: R,
    ) -> Option<R::Output> {
        // The bricks know the request by its pid, which must be the thread's own.
        ctx.thread.filter(|thread| *thread == ctx.pid)?;
        loop {
            let name = Some(keys::interrupt_lock(lock.start, length(lock)));
            // Only the request's end tells whether it had reached the bricks.
            let _ = self.volume.asked_by(ctx).ask(Getxattr { gfid: file.gfid, name, xdata: None }).await;
            if let Ok(ended) = timeout(CANCELLED_EVERY, &mut request).await {
                return Some(ended);
            }
        }
    }

    /// Whether a process may have locks on the inode.
    pub(super) fn has(&self, gfid: Gfid) -> bool {
        self.book.has(gfid)
    }

    /// Answers FLUSH, which every close(2) sends. The bricks need it only if the process has POSIX locks, which it
    /// loses. A file open for writing is otherwise flushed without a lock owner: that request stays in this client, and
    /// reports changes that failed after they were answered.
    pub(super) async fn flush(&self, ctx: &Context, file: &FileHandle, owner: OwnerId) -> Result<Response> {
        if self.book.take(file.gfid, owner) {
            let ctx = ctx.with_owner(owner.into());
            self.volume.asked_by(&ctx).ask(Flush { gfid: file.gfid, fd: file.fd, xdata: None }).await?;
        } else if file.writes {
            let nobody = Context { lk_owner: LkOwner::default(), ..ctx.clone() };
            self.volume.asked_by(&nobody).ask(Flush { gfid: file.gfid, fd: file.fd, xdata: None }).await?;
        }
        Ok(Response::empty())
    }

    /// Closes a file in the background, after releasing the locks that were requested through `handle`. The
    /// application's close(2) has already returned.
    pub(super) fn close(self: &Arc<Self>, handle: HandleId, file: Arc<FileHandle>) {
        let locks = Arc::clone(self);
        // Locks of open file descriptions end with the last close, and no FLUSH releases them.
        let owners = self.book.owners_through(handle);
        let gives_locks_back = !owners.is_empty();
        if gives_locks_back {
            self.book.begin_close(file.gfid);
        }
        self.volume.background.spawn(async move {
            let ctx = Context::default();
            for owner in owners {
                let _ = locks.lock(&ctx, &file, &whole_file(LockType::Unlock, owner), false).await;
            }
            if gives_locks_back {
                locks.book.end_close(file.gfid);
            }
            for fd in [Some(file.fd), file.appending_fd.get().copied().flatten()].into_iter().flatten() {
                let request = Release { gfid: file.gfid, fd, xdata: None };
                if let Err(errno) = locks.volume.asked_by(&ctx).ask(request).await {
                    tracing::debug!(gfid = %file.gfid, %errno, "release failed");
                }
            }
        });
    }

    /// Locks or unlocks, and records the result in the lock book.
    async fn lock(&self, ctx: &Context, file: &FileHandle, lock: &Lock, wait: bool) -> Result<()> {
        self.ask_for(ctx, file, lock, wait).await?;
        self.book.granted(file.gfid, lock);
        Ok(())
    }

    /// Locks or unlocks on the bricks.
    async fn ask_for(&self, ctx: &Context, file: &FileHandle, lock: &Lock, wait: bool) -> Result<()> {
        self.ask(ctx, file, lock, if wait { LockCmd::SetWait } else { LockCmd::Set }).await.map(drop)
    }

    /// Undoes a lock that was granted after its caller was interrupted: each part of its range gets back the lock that
    /// the owner holds there, or none.
    async fn give_back(&self, ctx: &Context, file: &FileHandle, lock: Lock) {
        // New lock requests wait, or these requests would overwrite them.
        self.book.begin_close(file.gfid);
        // A caller that has repeated its request gets the lock, or gives it back if it is interrupted again.
        if !self.book.is_awaited(file.gfid, &lock) {
            self.restore(ctx, file, lock).await;
        }
        self.book.end_close(file.gfid);
    }

    /// Makes the bricks agree with the lock book about the range of `granted`. Repeats that if a close or a request in
    /// flight has changed the book meanwhile.
    async fn restore(&self, ctx: &Context, file: &FileHandle, granted: Lock) {
        let mut sent = vec![granted];
        loop {
            let parts = self.book.as_held(file.gfid, &granted);
            if parts == sent {
                return;
            }
            for part in &parts {
                if let Err(errno) = self.ask_for(ctx, file, part, false).await {
                    tracing::warn!(gfid = %file.gfid, %errno, "a lock that nobody waits for stays");
                }
            }
            sent = parts;
        }
    }

    async fn ask(&self, ctx: &Context, file: &FileHandle, lock: &Lock, cmd: LockCmd) -> Result<LkReply> {
        let kind = LockType::from_raw(lock.kind).filter(|kind| *kind != LockType::Eol).ok_or(Errno::EINVAL)?;
        let ctx = ctx.with_owner(lock.owner.into());
        let flock =
            Flock { kind, whence: 0, start: lock.start, len: length(lock), pid: lock.pid, owner: ctx.lk_owner.clone() };
        let now = || Value::Uint(UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64);
        let xdata = (cmd == LockCmd::SetWait && !lock.flock).then(|| Dict::new().with(keys::LOCK_KEEPS, now()));
        self.volume.asked_by(&ctx).ask(Lk { gfid: file.gfid, fd: file.fd, cmd, kind, flock, xdata }).await
    }
}

/// The length as the wire has it: 0 up to the end of the file.
const fn length(lock: &Lock) -> u64 {
    if lock.end >= END { 0 } else { lock.end.saturating_sub(lock.start) + 1 }
}

/// Maps a lock to the byte range that it takes on a brick.
fn on_brick(lock: Lock) -> Lock {
    if lock.flock {
        return Lock { start: END, end: END, ..lock };
    }
    Lock { start: lock.start.min(LAST_OF_RANGES), end: lock.end.min(LAST_OF_RANGES), ..lock }
}

/// Converts a brick's lock that conflicts with `wanted` to the kernel's form.
fn from_brick(found: &Flock, wanted: &Lock) -> Lock {
    let end = if found.len == 0 { END } else { found.start.saturating_add(found.len - 1) };
    let end = if end >= LAST_OF_RANGES { END } else { end };
    Lock { start: found.start, end, kind: found.kind.raw(), pid: found.pid, ..*wanted }
}

#[cfg(test)]
mod tests {
    use mortar_types::{Fd, Fops, Outcome, Reply, Request};
    use parking_lot::Mutex;
    use tokio::sync::Semaphore;

    use super::*;
    use crate::nodes::NodeId;

    /// A volume with a file of ten bytes, on which one owner locks.
    struct LockedBytes {
        kinds: Mutex<[LockType; 10]>,
        /// Each permit grants one waiting request, the oldest first.
        grants: Semaphore,
    }

    #[async_trait::async_trait]
    impl Fops for LockedBytes {
        async fn call(&self, _: &Context, request: Request) -> Outcome<Reply> {
            let Request::Lk(Lk { cmd, kind, flock, .. }) = request else { return Err(Errno::ENOSYS.into()) };
            if cmd == LockCmd::SetWait {
                self.grants.acquire().await.unwrap().forget();
            }
            self.kinds.lock()[flock.start as usize..][..flock.len as usize].fill(kind);
            // The reply takes a moment.
            tokio::task::yield_now().await;
            Ok(LkReply { flock, xdata: None }.into())
        }
    }

    struct LockOwner {
        bytes: Arc<LockedBytes>,
        locks: Arc<Locks>,
        file: Arc<FileHandle>,
    }

    impl LockOwner {
        fn new() -> Self {
            let bytes = Arc::new(LockedBytes { kinds: Mutex::new([LockType::Unlock; 10]), grants: Semaphore::new(0) });
            let (node, gfid, fd, created) = (NodeId(2), Gfid([2; 16]), Fd(1), Mutex::default());
            let file = FileHandle {
                node,
                gfid,
                fd,
                writes: true,
                is_at_end: false,
                appends: false,
                appending_fd: None.into(),
                created,
            };
            Self { locks: Locks::new(Volume::new(Arc::clone(&bytes) as Arc<dyn Fops>)), bytes, file: Arc::new(file) }
        }

        async fn set(&self, kind: LockType, (start, end): (u64, u64), waits: Option<Interrupted>) -> Result<()> {
            let lock = Lock { kind: kind.raw(), ..lock(start, end, false) };
            self.locks.set(&Context::default(), &self.file, lock, waits.is_some(), waits).await
        }

        /// Waits for a lock of all bytes, and is interrupted.
        async fn wait_in_vain(&self, kind: LockType) {
            let (interrupt, interrupted) = oneshot::channel();
            interrupt.send(()).unwrap();
            assert_eq!(self.set(kind, (0, 9), Some(interrupted)).await, Err(Errno::EINTR));
        }
    }

    #[tokio::test]
    async fn a_late_grant_leaves_the_owner_with_the_locks_that_it_had() {
        use LockType::{Read, Unlock, Write};
        for late in [Write, Read] {
            let owner = LockOwner::new();
            owner.set(Read, (2, 3), None).await.unwrap();
            owner.set(Write, (6, 7), None).await.unwrap();
            owner.wait_in_vain(late).await;
            owner.bytes.grants.add_permits(1);
            owner.locks.volume.finish().await;
            let had = [Unlock, Unlock, Read, Read, Unlock, Unlock, Write, Write, Unlock, Unlock];
            assert_eq!(*owner.bytes.kinds.lock(), had, "after a late {late:?}");
        }
    }

    /// Programs repeat a call after EINTR. The bricks grant both requests at the same moment.
    #[tokio::test]
    async fn a_late_grant_stays_for_an_owner_that_waits_for_the_same_lock_again() {
        let owner = LockOwner::new();
        owner.wait_in_vain(LockType::Write).await;
        let (_interrupt, interrupted) = oneshot::channel();
        let mut again = Box::pin(owner.set(LockType::Write, (0, 9), Some(interrupted)));
        assert!(futures::poll!(again.as_mut()).is_pending());
        owner.bytes.grants.add_permits(2);
        // The tasks run to their end before the caller takes its grant.
        owner.locks.volume.finish().await;
        again.await.unwrap();
        assert_eq!(*owner.bytes.kinds.lock(), [LockType::Write; 10]);
    }

    #[tokio::test]
    async fn an_interrupted_request_is_cancelled_until_it_has_reached_the_bricks() {
        /// Misses the first cancellation.
        struct LateQueue(Semaphore);
        #[async_trait::async_trait]
        impl Fops for LateQueue {
            async fn call(&self, _: &Context, request: Request) -> Outcome<Reply> {
                match request {
                    Request::Lk(_) => self.0.acquire_many(2).await.map(|_| self.0.close()).unwrap(),
                    _ => self.0.add_permits(1),
                }
                Err(Errno::EINTR.into())
            }
        }
        let queue = Arc::new(LateQueue(Semaphore::new(0)));
        let locks = Locks::new(Volume::new(Arc::clone(&queue) as Arc<dyn Fops>));
        let ctx = Context { thread: Some(Context::default().pid), ..Context::default() };
        let (_, interrupted) = oneshot::channel();
        let outcome = locks.set(&ctx, &LockOwner::new().file, lock(0, 9, false), true, Some(interrupted)).await;
        assert_eq!((outcome, queue.0.is_closed()), (Err(Errno::EINTR), true));
    }

    fn lock(start: u64, end: u64, flock: bool) -> Lock {
        Lock { fh: HandleId(1), owner: OwnerId(9), start, end, kind: LockType::Write.raw(), pid: 0, flock }
    }

    #[test]
    fn ranges_and_whole_file_locks_share_no_byte() {
        let (range, flock) = (on_brick(lock(0, END, false)), on_brick(lock(0, END, true)));
        assert_eq!((range.start, range.end), (0, LAST_OF_RANGES));
        assert_eq!((flock.start, flock.end), (END, END));
        let last = on_brick(lock(END, END, false));
        assert_eq!((last.start, last.end), (LAST_OF_RANGES, LAST_OF_RANGES));
    }

    #[test]
    fn a_lock_up_to_the_last_byte_is_one_to_the_end() {
        let found = |start, len| {
            let flock = Flock { kind: LockType::Read, whence: 0, start, len, pid: 3, owner: LkOwner::default() };
            let found = from_brick(&flock, &lock(5, 6, false));
            (found.start, found.end, found.kind, found.pid, found.owner.0)
        };
        let kind = LockType::Read.raw();
        assert_eq!(found(2, 3), (2, 4, kind, 3, 9));
        assert_eq!(found(2, 0), (2, END, kind, 3, 9));
        assert_eq!(found(0, LAST_OF_RANGES + 1), (0, END, kind, 3, 9));
    }
}
