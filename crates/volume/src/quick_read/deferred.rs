//! Deferred opens: files that an application has open but the bricks do not. Each is opened below once, when first
//! needed.
//!
//! Such a file must stay readable when another client removes it. A brick sends a recall before the removal, but only
//! to clients that it has lately told about the file and has not recalled it from since. An open is therefore deferred
//! for at most [`WAITS_AT_MOST`], and only until anything of the file is recalled.
//!
//! This layer's own fds start at [`OWN`], and the layers below never count that high. All other fds are the child's and
//! pass unchanged.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, Shared};
use futures::stream::{self, StreamExt};
use mortar_types::fop::{Open, Stat};
use mortar_types::{Context, Dict, Errno, Fd, Fops, Gfid, Outcome, PROMISED_FOR};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::may_read;

/// The first fd number of this layer. Distribute's numbers are lower.
const OWN: i64 = mortar_distribute::FDS_END;
/// The most concurrent opens when many files must be opened together.
const OPENS_MAX: usize = 64;
/// The longest that an open is deferred. The cached attributes may already be [`PROMISED_FOR`] old at the open, and a
/// brick remembers the client only for as long again.
const WAITS_AT_MOST: Duration = Duration::from_secs(PROMISED_FOR.as_secs() / 2);
/// How often deferred opens are checked against [`WAITS_AT_MOST`].
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// An open in the layer below, shared by all requests that need it.
type Opening = Shared<BoxFuture<'static, Outcome<Fd>>>;

pub(super) const fn is_own(fd: Fd) -> bool {
    fd.0 >= OWN
}

/// What to open, and as whom.
#[derive(Clone)]
pub(super) struct Opener {
    pub(super) ctx: Context,
    pub(super) gfid: Gfid,
    pub(super) flags: u32,
    pub(super) xdata: Option<Dict>,
}

impl Opener {
    /// The mode let the caller read when the open was answered, and an open file keeps that right. So root opens a file
    /// whose mode or owner has changed since. Any other refusal stands: it comes from an ACL.
    async fn open(&self, child: &dyn Fops) -> Outcome<Fd> {
        let Self { ctx, gfid, flags, xdata } = self.clone();
        let open = Open { gfid, flags, xdata };
        let refusal = match child.fop(&ctx, open.clone()).await {
            Err(failure) if failure.errno == Errno::EACCES => failure,
            opened => return Ok(opened?.fd),
        };
        let root = Context { uid: 0, gid: 0, is_root_user: false, ..ctx.clone() };
        if may_read(&ctx, &child.fop(&root, Stat { gfid, xdata: None }).await?.stat) {
            return Err(refusal);
        }
        Ok(child.fop(&root, open).await?.fd)
    }
}

pub(super) struct Fds {
    child: Arc<dyn Fops>,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    last: i64,
    files: HashMap<Fd, DeferredFile>,
    /// The entries of `files` that are not open below yet, by inode.
    waiting: BTreeSet<(Gfid, Fd)>,
    /// Whether the [`watch`] task is running.
    is_watched: bool,
    /// How many removals of names are running. No open is deferred meanwhile.
    removals: usize,
}

struct DeferredFile {
    opener: Opener,
    opening: Option<Opening>,
    /// When the open was deferred, or last failed below.
    since: Instant,
}

impl Fds {
    pub(super) fn new(child: Arc<dyn Fops>) -> Arc<Self> {
        Arc::new(Self { child, table: Mutex::default() })
    }

    /// Defers an open and returns its fd; `None` while a name is being removed.
    pub(super) fn defer(self: &Arc<Self>, opener: Opener) -> Option<Fd> {
        let mut table = self.table.lock();
        if table.removals > 0 {
            return None;
        }
        let fd = Fd(OWN + table.last);
        table.last += 1;
        table.waiting.insert((opener.gfid, fd));
        table.files.insert(fd, DeferredFile { opener, opening: None, since: Instant::now() });
        if !std::mem::replace(&mut table.is_watched, true) {
            tokio::spawn(watch(Arc::downgrade(self)));
        }
        Some(fd)
    }

    /// The inode of an own fd.
    pub(super) fn gfid(&self, fd: Fd) -> Outcome<Gfid> {
        self.table.lock().files.get(&fd).map(|file| file.opener.gfid).ok_or_else(|| Errno::EBADF.into())
    }

    /// Whether the open of this fd is still deferred.
    pub(super) fn is_waiting(&self, fd: Fd) -> bool {
        self.table.lock().files.get(&fd).is_some_and(|file| file.opening.is_none())
    }

    /// The child's fd for any fd. Performs the open if it is still deferred.
    pub(super) async fn resolve(self: &Arc<Self>, fd: Fd) -> Outcome<Fd> {
        if !is_own(fd) {
            return Ok(fd);
        }
        let opening = self.open(fd).ok_or(Errno::EBADF)?;
        opening.await
    }

    /// Forgets an own fd. Returns its open below, if that was started: the caller must close the resulting fd.
    pub(super) fn remove(&self, fd: Fd) -> Outcome<Option<Opening>> {
        let mut table = self.table.lock();
        let file = table.files.remove(&fd).ok_or(Errno::EBADF)?;
        table.waiting.remove(&(file.opener.gfid, fd));
        Ok(file.opening)
    }

    /// Returns a future that performs the deferred opens of one inode, or of all; `None` if there are none. After a
    /// recall the brick no longer warns of a removal, so the recall may be answered only when the future is done.
    pub(super) fn open_waiting(self: &Arc<Self>, gfid: Option<Gfid>) -> Option<impl Future<Output = ()> + use<>> {
        let waiting: Vec<Fd> = {
            let waiting = &self.table.lock().waiting;
            let (first, last) = gfid.map_or((Gfid([0; 16]), Gfid([0xff; 16])), |gfid| (gfid, gfid));
            waiting.range((first, Fd(OWN))..=(last, Fd(i64::MAX))).map(|(_, fd)| *fd).collect()
        };
        (!waiting.is_empty()).then(|| self.open_some(waiting))
    }

    /// Starts the opens that have been deferred for too long. Returns true if any file is not open below yet.
    fn open_old(self: &Arc<Self>) -> bool {
        let mut table = self.table.lock();
        let is_old = |fd: &Fd| table.files.get(fd).is_some_and(|file| file.since.elapsed() >= WAITS_AT_MOST);
        let old: Vec<Fd> = table.waiting.iter().map(|(_, fd)| *fd).filter(is_old).collect();
        if !old.is_empty() {
            tokio::spawn(self.open_some(old));
        }
        table.is_watched = !table.waiting.is_empty();
        table.is_watched
    }

    fn open_some(self: &Arc<Self>, some: Vec<Fd>) -> impl Future<Output = ()> + use<> {
        let fds = Arc::clone(self);
        let opening = stream::iter(some).filter_map(move |fd| std::future::ready(fds.open(fd)));
        opening.buffer_unordered(OPENS_MAX).for_each(|_| std::future::ready(()))
    }

    /// Performs all deferred opens, and defers no new ones until the guard is dropped. An open that fails stays
    /// deferred.
    pub(super) async fn open_all(self: &Arc<Self>) -> NoneWaits {
        self.table.lock().removals += 1;
        let guard = NoneWaits(Arc::clone(self));
        if let Some(opened) = self.open_waiting(None) {
            opened.await;
        }
        guard
    }

    /// Starts the open below, or joins the one that has started; `None` for an unknown fd. The open runs in its own
    /// task, so that the child's fd is recorded even if the caller goes away.
    fn open(self: &Arc<Self>, fd: Fd) -> Option<Opening> {
        let mut table = self.table.lock();
        let file = table.files.get_mut(&fd)?;
        if let Some(opening) = &file.opening {
            return Some(opening.clone());
        }
        let (fds, opener) = (Arc::clone(self), file.opener.clone());
        let task = tokio::spawn(async move {
            let opened = opener.open(&*fds.child).await;
            fds.tried(opener.gfid, fd, opened.is_ok());
            opened
        });
        let opening = async move { task.await.unwrap_or_else(|_| Err(Errno::EIO.into())) }.boxed().shared();
        file.opening = Some(opening.clone());
        Some(opening)
    }

    /// Records the result of an open. After a failure, the next request that needs the file tries again.
    fn tried(&self, gfid: Gfid, fd: Fd, is_open: bool) {
        let mut table = self.table.lock();
        if is_open {
            table.waiting.remove(&(gfid, fd));
        } else if let Some(file) = table.files.get_mut(&fd) {
            (file.opening, file.since) = (None, Instant::now());
        }
    }
}

/// Performs the opens that have been deferred for too long, until no deferred open is left.
async fn watch(fds: Weak<Fds>) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        if !fds.upgrade().is_some_and(|fds| fds.open_old()) {
            return;
        }
    }
}

/// While it lives, opens are not deferred.
pub(super) struct NoneWaits(Arc<Fds>);

impl Drop for NoneWaits {
    fn drop(&mut self) {
        self.0.table.lock().removals -= 1;
    }
}
