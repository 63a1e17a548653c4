//! Locks of distribute on the subvolumes (`dht-lock.c`), in the domains that GlusterFS's clients use.
//!
//! An operation first tries all of its locks concurrently, without waiting. If one is refused, it releases the others
//! and takes all of them one by one in GlusterFS's order. Dropping the locks releases them in the background.
//!
//! A lock ends with its connection or by an eviction, and another client may then change the same names. So the steps under
//! a lock are sent [in its context](HeldLocks::context), and stop as if this client had lost the subvolume.
//!
//! Clients cannot deadlock, because
//!
//! * an operation takes all its locks by one [`Locker::lock`], in one order for all subvolumes, and none while it has some: steps that may heal
//!   a directory or tidy up a name come before or after;
//! * replicate takes its locks under these and never the other way round. Only a brick could break that order: it delays the removal of an
//!   inode that another client has locked, and by then the removing client has locked names of the directory. It does not do so for these
//!   locks, nor does GlusterFS's when they are an internal caller's.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::join_all;
use mortar_client::unbroken::Unbroken;
use mortar_types::fop::{Entrylk, EntrylkCmd, EntrylkType, Flock, Inodelk, LockCmd, LockType};
use mortar_types::{Context, Errno, Failure, Gfid, LkOwner, Moment, Outcome, Pid, Request, keys};
use rand::RngExt;

use crate::state::subvols::Subvol;

/// Taken to read or write a directory's layout.
const LAYOUT_HEAL: &[u8] = b"dht.layout.heal";

/// Taken to make or remove a name.
const ENTRY_SYNC: &[u8] = b"dht.entry.sync";

/// Taken to move or rename a file.
const FILE_MIGRATE: &[u8] = b"dht.file.migrate";

/// Taken to move a directory into another one. Two clients could otherwise move two directories into each other, each first on
/// another subvolume, and the tree would have a loop or differ between them. Clients of GlusterFS do not take it.
const DIRECTORY_MOVE: &[u8] = b"dht.directory.move";

/// `GF_CLIENT_PID_NO_ROOT_SQUASH`: of the internal callers the one that GlusterFS's bricks serve as fast as users.
const LOCKER: Pid = Pid(-4);

#[derive(Clone, PartialEq, Eq)]
enum LockTarget {
    /// A write lock on a file, against moves and renames.
    File {
        gfid: Gfid,
    },
    /// A read lock on a file, which waits while a mover makes the copy the file.
    Handover {
        gfid: Gfid,
    },
    Layout {
        gfid: Gfid,
        write: bool,
    },
    Entry {
        parent: Gfid,
        name: Bytes,
    },
    DirectoryMove,
}

/// A request for one lock on one subvolume.
#[derive(Clone)]
pub(crate) struct LockRequest {
    subvol: Arc<Subvol>,
    what: LockTarget,
}

impl LockRequest {
    pub(crate) const fn layout(subvol: Arc<Subvol>, gfid: Gfid) -> Self {
        Self { subvol, what: LockTarget::Layout { gfid, write: true } }
    }

    pub(crate) const fn migrate(subvol: Arc<Subvol>, gfid: Gfid) -> Self {
        Self { subvol, what: LockTarget::File { gfid } }
    }

    pub(crate) const fn handover(source: Arc<Subvol>, gfid: Gfid) -> Self {
        Self { subvol: source, what: LockTarget::Handover { gfid } }
    }

    /// `first`: the volume's first subvolume.
    pub(crate) const fn directory_move(first: Arc<Subvol>) -> Self {
        Self { subvol: first, what: LockTarget::DirectoryMove }
    }

    /// The two locks that protect a name and its parent's layout, both on the name's hashed subvolume
    /// (dht_protect_namespace).
    pub(crate) fn namespace(subvol: &Arc<Subvol>, parent: Gfid, name: &Bytes) -> [Self; 2] {
        let layout = LockTarget::Layout { gfid: parent, write: false };
        [
            Self { subvol: Arc::clone(subvol), what: layout },
            Self { subvol: Arc::clone(subvol), what: LockTarget::Entry { parent, name: name.clone() } },
        ]
    }

    /// The place of the lock in the order that all clients keep: the move of a directory before all others, files before names, subvolume
    /// after subvolume, a directory's layout before its names (`dht-rename.c` dht_order_rename_lock).
    pub(crate) fn place(&self) -> (bool, &str, Gfid, Option<&Bytes>) {
        let subvol = &self.subvol.name[..];
        // The order is that of the volume's gfids, whichever directory the client mounts.
        let in_volume = |gfid: &Gfid| if gfid.is_root() { self.subvol.fops.abilities().root_gfid } else { *gfid };
        match &self.what {
            LockTarget::File { gfid } | LockTarget::Handover { gfid } => (false, subvol, *gfid, None),
            LockTarget::Layout { gfid, .. } => (true, subvol, in_volume(gfid), None),
            LockTarget::Entry { parent, name } => (true, subvol, in_volume(parent), Some(name)),
            LockTarget::DirectoryMove => (false, "", Gfid::ROOT, None),
        }
    }

    fn request(&self, step: Step) -> Request {
        match &self.what {
            LockTarget::File { gfid } => inodelk(*gfid, FILE_MIGRATE, LockType::Write, step),
            LockTarget::Handover { gfid } => inodelk(*gfid, keys::HANDOVER_DOMAIN.as_bytes(), LockType::Read, step),
            LockTarget::Layout { gfid, write } => {
                inodelk(*gfid, LAYOUT_HEAL, if *write { LockType::Write } else { LockType::Read }, step)
            }
            LockTarget::Entry { parent, name } => entrylk(*parent, Some(name.clone()), ENTRY_SYNC, step),
            LockTarget::DirectoryMove => entrylk(Gfid::ROOT, None, DIRECTORY_MOVE, step),
        }
    }

    fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.subvol, &other.subvol) && self.what == other.what
    }
}

fn entrylk(gfid: Gfid, name: Option<Bytes>, domain: &'static [u8], step: Step) -> Request {
    let cmd = match step {
        Step::Try => EntrylkCmd::LockNonBlocking,
        Step::Wait => EntrylkCmd::Lock,
        Step::Unlock => EntrylkCmd::Unlock,
    };
    Entrylk { gfid, cmd, kind: EntrylkType::Write, name, domain: Bytes::from_static(domain), xdata: None }.into()
}

fn inodelk(gfid: Gfid, domain: &'static [u8], kind: LockType, step: Step) -> Request {
    let kind = if step == Step::Unlock { LockType::Unlock } else { kind };
    let cmd = if step == Step::Wait { LockCmd::SetWait } else { LockCmd::Set };
    let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 0, owner: LkOwner::default() };
    Inodelk { gfid, cmd, kind, flock, domain: Bytes::from_static(domain), xdata: None }.into()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Try,
    Wait,
    Unlock,
}

/// Locks held until dropped.
pub(crate) struct HeldLocks {
    ctx: Context,
    asks: Vec<LockRequest>,
    /// Before the requests were sent: a loss may be heard before a reply is seen.
    asked_at: Moment,
    runtime: tokio::runtime::Handle,
}

impl HeldLocks {
    /// `ctx` for the changes that need these locks. They fail with ENOTCONN where the locks may have ended.
    pub(crate) fn context(&self, ctx: &Context) -> Context {
        Context { internal_locks_at: Some(self.asked_at), ..ctx.clone() }
    }

    fn give_back(&mut self, which: impl Fn(usize) -> bool) -> impl Future<Output = ()> + Send + 'static {
        let asks: Vec<LockRequest> = std::mem::take(&mut self.asks)
            .into_iter()
            .enumerate()
            .filter(|(at, _)| which(*at))
            .map(|(_, ask)| ask)
            .collect();
        let ctx = self.ctx.clone();
        async move {
            // A failure does not matter: a subvolume drops the locks of a connection that ends.
            join_all(asks.iter().map(|ask| ask.subvol.call(&ctx, ask.request(Step::Unlock)))).await;
        }
    }
}

impl Drop for HeldLocks {
    fn drop(&mut self) {
        if !self.asks.is_empty() {
            let task = self.give_back(|_| true);
            self.runtime.spawn(task);
        }
    }
}

/// Takes locks with owners of its own.
pub(crate) struct Locker {
    next_owner: AtomicU64,
    runtime: tokio::runtime::Handle,
}

impl Locker {
    pub(crate) fn new(runtime: tokio::runtime::Handle) -> Self {
        // Owners start at random, so that they differ from those of other clients.
        Self { next_owner: AtomicU64::new(rand::rng().random::<u64>() | 1 << 63), runtime }
    }

    /// Takes all of `asks`. The caller must hold no other lock of distribute. If the caller is cancelled, the locks are
    /// still taken and then released: an unlock that overtook its lock request would leave the lock held for ever.
    pub(crate) async fn lock(&self, asks: impl IntoIterator<Item = LockRequest>) -> Outcome<HeldLocks> {
        let mut distinct: Vec<LockRequest> = asks.into_iter().collect();
        distinct.sort_by(|a, b| a.place().cmp(&b.place()));
        distinct.dedup_by(|a, b| a.is(b));
        let owner = LkOwner::from_u64(self.next_owner.fetch_add(1, Ordering::Relaxed));
        let ctx = Context { lk_owner: owner, ..Context::internal(LOCKER) };
        Unbroken::new(&self.runtime, take(distinct, ctx, self.runtime.clone())).await
    }
}

async fn take(distinct: Vec<LockRequest>, ctx: Context, runtime: tokio::runtime::Handle) -> Outcome<HeldLocks> {
    let asked_at = Moment::now();
    let tried = join_all(distinct.iter().map(|ask| ask.subvol.call(&ctx, ask.request(Step::Try)))).await;
    let mut all = HeldLocks { ctx: ctx.clone(), asks: distinct.clone(), asked_at, runtime: runtime.clone() };
    let Some(refused) = tried.iter().find_map(|outcome| outcome.as_ref().err()) else { return Ok(all) };
    let refused: Failure = refused.clone();
    let got: Vec<bool> = tried.iter().map(Result::is_ok).collect();
    let only_busy = tried.iter().all(|outcome| outcome.as_ref().err().is_none_or(|f| f.errno == Errno::EAGAIN));
    all.give_back(move |at| got.get(at).copied().unwrap_or(false)).await;
    if !only_busy {
        let failure = tried.into_iter().filter_map(Result::err).find(|failure| failure.errno != Errno::EAGAIN);
        return Err(failure.unwrap_or(refused));
    }
    let mut one_by_one = HeldLocks { ctx: ctx.clone(), asks: Vec::new(), asked_at: Moment::now(), runtime };
    for ask in distinct {
        ask.subvol.call(&ctx, ask.request(Step::Wait)).await?;
        one_by_one.asks.push(ask);
    }
    Ok(one_by_one)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::time::Duration;

    use async_trait::async_trait;
    use mortar_types::fop::AckReply;
    use mortar_types::{Fops, Reply};

    use super::*;

    /// Grants locks late, gives them back at once, and finishes what it began when its caller is gone, as replicate does.
    #[derive(Default)]
    struct Slow(Arc<AtomicUsize>);

    #[async_trait]
    impl Fops for Slow {
        async fn call(&self, _ctx: &Context, request: Request) -> Outcome<Reply> {
            let unlocks = match &request {
                Request::Entrylk(request) => request.cmd == EntrylkCmd::Unlock,
                Request::Inodelk(request) => request.kind == LockType::Unlock,
                _ => return Err(Errno::ENOSYS.into()),
            };
            let held = Arc::clone(&self.0);
            let work = async move {
                if unlocks {
                    held.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |held| held.checked_sub(1))
                        .map_err(|_| Errno::EINVAL)?;
                } else {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    held.fetch_add(1, Ordering::SeqCst);
                }
                Ok(AckReply { xdata: None }.into())
            };
            Unbroken::new(&tokio::runtime::Handle::current(), work).await
        }

        fn name(&self) -> &str {
            "slow"
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_gives_up_leaves_no_lock_behind() {
        let held = Arc::new(AtomicUsize::new(0));
        let subvol = Subvol::new(Arc::new(Slow(Arc::clone(&held))));
        let locker = Locker::new(tokio::runtime::Handle::current());
        let asks = || LockRequest::namespace(&subvol, Gfid::ROOT, &Bytes::from_static(b"name"));
        let given_up = tokio::time::timeout(Duration::from_millis(5), locker.lock(asks())).await;
        assert!(given_up.is_err());
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(held.load(Ordering::SeqCst), 0);
        let granted = locker.lock(asks()).await.map_err(|failure| failure.errno).unwrap();
        assert_eq!(held.load(Ordering::SeqCst), 2);
        drop(granted);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(held.load(Ordering::SeqCst), 0);
    }
}
