//! The files and directories that applications have open, and the graph in which each is open.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use mortar_logic::listed::Listed;
use mortar_types::fop::{Open, Opendir, Release, Releasedir};
use mortar_types::{Context, Errno, Fd, Fops, Gfid, Outcome, Reply, Request};
use parking_lot::{Mutex, RwLock};

use crate::graph::is_same;

/// Linux open flags that create or truncate: not repeated when a file is opened again.
const CREATING_FLAGS: u32 = 0o100 | 0o200 | 0o1000;

/// One open file or directory.
pub(super) struct File {
    pub(super) gfid: Gfid,
    /// The open flags; `None` for a directory.
    flags: Option<u32>,
    bound: Mutex<Arc<Binding>>,
    /// Held while the file is taken over to another graph. A second fd there would take the locks along when it is closed.
    pub(super) takeover: tokio::sync::Mutex<()>,
    pub(super) listed: Mutex<Listed>,
    /// A sync through another fd has reported a loss while this one was open.
    has_loss: AtomicBool,
}

/// A file's fd in one graph. It is closed there when the last reference is dropped.
pub(super) struct Binding {
    top: Arc<dyn Fops>,
    pub(super) fd: Fd,
    gfid: Gfid,
    is_directory: bool,
    runtime: tokio::runtime::Handle,
    closed: bool,
}

impl Binding {
    pub(super) fn is_in(&self, top: &Arc<dyn Fops>) -> bool {
        is_same(&self.top, top)
    }

    /// Closes the fd and waits for the reply. If a request still uses the binding, it is closed later, when dropped.
    pub(super) async fn close(self: Arc<Self>, ctx: &Context) -> Outcome<()> {
        let Some(mut last) = Arc::into_inner(self) else { return Ok(()) };
        last.closed = true;
        last.top.call(ctx, last.release()).await.map(drop)
    }

    fn release(&self) -> Request {
        let (gfid, fd, xdata) = (self.gfid, self.fd, None);
        if self.is_directory { Releasedir { gfid, fd, xdata }.into() } else { Release { gfid, fd, xdata }.into() }
    }
}

impl Drop for Binding {
    fn drop(&mut self) {
        if self.closed {
            return;
        }
        let (top, request) = (Arc::clone(&self.top), self.release());
        self.runtime.spawn(async move {
            // A failure cannot be handled here, and the bricks close the file when the connection ends.
            let _ = top.call(&Context::default(), request).await;
        });
    }
}

impl File {
    /// A file that has just been opened in the graph of `top`. `flags` is `None` for a directory.
    pub(super) fn opened(top: &Arc<dyn Fops>, gfid: Gfid, flags: Option<u32>, fd: Fd) -> Self {
        let binding = bind(top, gfid, flags, fd);
        Self {
            gfid,
            flags,
            bound: Mutex::new(binding),
            takeover: tokio::sync::Mutex::default(),
            listed: Mutex::default(),
            has_loss: AtomicBool::new(false),
        }
    }

    pub(super) fn binding(&self) -> Arc<Binding> {
        Arc::clone(&self.bound.lock())
    }

    /// Opens the file in the graph of `top` as well. It does so as root, like a reopen after a reconnect, because the
    /// original caller may have lost the permission since.
    pub(super) async fn open_at(&self, top: &Arc<dyn Fops>) -> Outcome<Arc<Binding>> {
        let (ctx, gfid) = (Context::default(), self.gfid);
        let reply = match self.flags {
            Some(flags) => top.fop(&ctx, Open { gfid, flags: flags & !CREATING_FLAGS, xdata: None }).await?,
            None => top.fop(&ctx, Opendir { gfid, xdata: None }).await?,
        };
        Ok(bind(top, gfid, self.flags, reply.fd))
    }

    /// Uses this binding from now on.
    pub(super) fn rebind(&self, binding: Arc<Binding>) {
        debug_assert_eq!(binding.gfid, self.gfid, "an open file is the same inode in every graph");
        *self.bound.lock() = binding;
    }
}

fn bind(top: &Arc<dyn Fops>, gfid: Gfid, flags: Option<u32>, fd: Fd) -> Arc<Binding> {
    let (top, is_directory, runtime) = (Arc::clone(top), flags.is_none(), tokio::runtime::Handle::current());
    Arc::new(Binding { top, fd, gfid, is_directory, runtime, closed: false })
}

/// The open files, by the fds that applications have.
#[derive(Default)]
pub(super) struct Files {
    last: AtomicI64,
    open: RwLock<BTreeMap<Fd, Arc<File>>>,
}

impl Files {
    pub(super) fn insert(&self, file: File) -> Fd {
        let fd = Fd(self.last.fetch_add(1, Ordering::Relaxed) + 1);
        self.open.write().insert(fd, Arc::new(file));
        fd
    }

    pub(super) fn get(&self, fd: Fd) -> Option<Arc<File>> {
        self.open.read().get(&fd).cloned()
    }

    pub(super) fn remove(&self, fd: Fd) -> Option<Arc<File>> {
        self.open.write().remove(&fd)
    }

    /// The outcome of a sync through `fd`. Each fd that is open reports a loss once. The layers below cannot see to that: a
    /// file is opened there anew in each graph, and on each subvolume when that is needed.
    pub(super) fn synced(&self, fd: Fd, outcome: Outcome<Reply>) -> Outcome<Reply> {
        let is_loss = outcome.as_ref().is_err_and(|failure| failure.errno == Errno::EIO && !failure.lacks_a_copy());
        let Some(file) = self.get(fd).filter(|_| is_loss || outcome.is_ok()) else { return outcome };
        if file.has_loss.swap(false, Ordering::Relaxed) {
            return Err(Errno::EIO.into());
        }
        if is_loss {
            let others =
                self.fds_of(file.gfid).into_iter().filter(|other| *other != fd).filter_map(|other| self.get(other));
            others.for_each(|other| other.has_loss.store(true, Ordering::Relaxed));
        }
        outcome
    }

    pub(super) fn fds_of(&self, gfid: Gfid) -> Vec<Fd> {
        self.open.read().iter().filter(|(_, file)| file.gfid == gfid).map(|(fd, _)| *fd).collect()
    }

    pub(super) fn all(&self) -> Vec<(Fd, Arc<File>)> {
        self.open.read().iter().map(|(fd, file)| (*fd, Arc::clone(file))).collect()
    }
}
