//! Open files and directories of the layer, and their fds on each child.

mod spare;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use mortar_logic::replicate::lookup::final_errno;
use mortar_types::fop::{Open, OpenReply, Opendir, Release, Releasedir};
use mortar_types::open_flags::{O_CREAT, O_EXCL, O_TRUNC};
use mortar_types::{ChildSet, Context, Errno, Fd, Fops, Gfid, Outcome, Reply, Request, SubvolId, SubvolMap};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Scheme;
use crate::all_children::Replies;
use crate::children::Children;
use crate::locks::gone;

/// How long after the lead has created a file this client opens it on the bricks. Bricks keep an unlinked file for two
/// seconds if a client may have it open without their knowledge.
const OPENED_AFTER: Duration = Duration::from_secs(1);
/// How long a child that has refused to open a file is not asked again. A heal may bring it the file.
pub const REFUSED_FOR: Duration = Duration::from_millis(500);

/// An open file or directory. The bricks close it when its last user is gone: the table, a request under way, or a kept lock
/// that was taken through it and is given back through it. So no request meets a closed fd.
pub struct OpenFd<S: Scheme> {
    /// It may outlive the table: a kept lock holds the file open while a new volfile replaces the layer.
    bricks: Arc<Children>,
    runtime: tokio::runtime::Handle,
    /// Keeps the inode in memory while it is open.
    pub inode: Arc<S::Inode>,
    pub flags: u32,
    is_dir: bool,
    /// The process that opened the file.
    opener: Context,
    children: Mutex<SubvolMap<ChildFd>>,
    pub listing: Mutex<S::Listing>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ChildFd {
    /// Not open, and not tried since the child came up.
    Closed,
    /// Refused in this epoch.
    Refused {
        epoch: u64,
        until: Instant,
        errno: Errno,
    },
    Open(Fd),
}

impl<S: Scheme> OpenFd<S> {
    /// The child's fd, if the file is already open there.
    pub fn peek(&self, child: SubvolId) -> Option<Fd> {
        match self.children.lock()[child] {
            ChildFd::Open(fd) => Some(fd),
            _ => None,
        }
    }

    /// The child's fd. A child that was down opens the file now (`afr/afr-open.c` afr_fix_open).
    pub async fn at(self: &Arc<Self>, child: SubvolId) -> Outcome<Fd> {
        let epoch = self.bricks.epoch(child);
        match self.children.lock()[child] {
            ChildFd::Open(fd) => return Ok(fd),
            ChildFd::Refused { epoch: then, until, errno } if then == epoch && Instant::now() < until => {
                return Err(errno.into());
            }
            ChildFd::Refused { .. } | ChildFd::Closed => {}
        }
        // The caller may give up before the brick answers. A separate task makes sure that the fd is still closed
        // there.
        let open = Arc::clone(self);
        self.runtime.spawn(async move { open.open_late(child, epoch).await }).await.unwrap_or(Err(Errno::EIO.into()))
    }

    /// Has the children that refused the open asked again: a heal has brought them the file.
    pub fn forget_refusals(&self) {
        for (_, fd) in self.children.lock().iter_mut().filter(|(_, fd)| matches!(fd, ChildFd::Refused { .. })) {
            *fd = ChildFd::Closed;
        }
    }

    async fn open_late(&self, child: SubvolId, epoch: u64) -> Outcome<Fd> {
        let gfid = S::gfid(&self.inode);
        let fops = self.bricks.get(child);
        // The mode may forbid it to the opener by now: git writes to files that it has created read-only.
        let root = Context { uid: 0, gid: 0, is_root_user: false, ..self.opener.clone() };
        let opened = if self.is_dir {
            fops.fop(&root, Opendir { gfid, xdata: None }).await
        } else {
            let flags = self.flags & !(O_CREAT | O_EXCL | O_TRUNC);
            fops.fop(&root, Open { gfid, flags, xdata: None }).await
        };
        let mut children = self.children.lock();
        match opened {
            Ok(reply) => {
                if let ChildFd::Open(first) = children[child] {
                    // Another operation opened it meanwhile: one of the two fds is enough.
                    self.close(child, reply.fd);
                    return Ok(first);
                }
                children[child] = ChildFd::Open(reply.fd);
                Ok(reply.fd)
            }
            Err(failure) => {
                if failure.errno != Errno::ENOTCONN && !matches!(children[child], ChildFd::Open(_)) {
                    children[child] =
                        ChildFd::Refused { epoch, until: Instant::now() + REFUSED_FOR, errno: failure.errno };
                }
                Err(failure)
            }
        }
    }

    fn close(&self, child: SubvolId, fd: Fd) {
        let gfid = S::gfid(&self.inode);
        let request: Request = if self.is_dir {
            Releasedir { gfid, fd, xdata: None }.into()
        } else {
            Release { gfid, fd, xdata: None }.into()
        };
        send_release(&self.runtime, self.bricks.get(child), self.opener.clone(), request);
    }

    pub fn open_at(&self) -> ChildSet {
        self.children.lock().select(|_, fd| matches!(fd, ChildFd::Open(_)))
    }
}

impl<S: Scheme> Drop for OpenFd<S> {
    fn drop(&mut self) {
        for child in self.bricks.ids() {
            if let Some(fd) = self.peek(child) {
                self.close(child, fd);
            }
        }
    }
}

fn send_release(runtime: &tokio::runtime::Handle, brick: &Arc<dyn Fops>, ctx: Context, request: Request) {
    let brick = Arc::clone(brick);
    // A failure does not matter: a brick closes the files of a connection that ends.
    runtime.spawn(async move { drop(brick.call(&ctx, request).await) });
}

/// The table of open files and directories.
pub struct Fds<S: Scheme> {
    children: Arc<Children>,
    next: AtomicI64,
    table: Mutex<HashMap<Fd, Arc<OpenFd<S>>>>,
    /// The spare open files of each inode. Lock this before `table`.
    spares: Mutex<HashMap<Gfid, Vec<spare::Spare<S>>>>,
    pub runtime: tokio::runtime::Handle,
}

impl<S: Scheme> Fds<S> {
    pub fn new(children: Arc<Children>, runtime: tokio::runtime::Handle) -> Arc<Self> {
        Arc::new(Self { children, next: AtomicI64::new(0), table: Mutex::default(), spares: Mutex::default(), runtime })
    }

    /// Every fd that has been given out is lower than this one.
    pub fn next_fd(&self) -> Fd {
        Fd(self.next.load(Ordering::Relaxed))
    }

    /// Registers a file or directory that children have opened. `fds` has `None` for those that have not.
    pub fn register(
        self: &Arc<Self>,
        ctx: &Context,
        inode: Arc<S::Inode>,
        flags: u32,
        is_dir: bool,
        fds: &SubvolMap<Option<Fd>>,
    ) -> Fd {
        let children = fds.map(|_, fd| fd.map_or(ChildFd::Closed, ChildFd::Open));
        let fd = Fd(self.next.fetch_add(1, Ordering::Relaxed));
        let open = OpenFd {
            bricks: Arc::clone(&self.children),
            runtime: self.runtime.clone(),
            inode,
            flags,
            is_dir,
            opener: ctx.clone(),
            children: Mutex::new(children),
            listing: Mutex::default(),
        };
        self.table.lock().insert(fd, Arc::new(open));
        fd
    }

    /// Registers a new file that no child has open. If it is still open after [`OPENED_AFTER`], it is opened on the
    /// children, early enough that they still have it even if another client has removed it.
    pub fn register_closed(self: &Arc<Self>, ctx: &Context, inode: Arc<S::Inode>, flags: u32) -> Fd {
        let fd = self.register(ctx, inode, flags, false, &SubvolMap::filled(self.children.len(), None));
        let fds = Arc::downgrade(self);
        self.runtime.spawn(async move {
            tokio::time::sleep(OPENED_AFTER).await;
            let open = fds.upgrade().and_then(|fds| fds.get(fd).ok().flatten().map(|open| (fds, open)));
            if let Some((fds, open)) = open {
                // A failed open is retried by the next operation that needs the fd.
                fds.children.each(fds.children.up(), |id| open.at(id)).await;
            }
        });
        fd
    }

    /// Registers what an OPEN or OPENDIR has opened, if a quorum has.
    pub fn opened(
        self: &Arc<Self>,
        ctx: &Context,
        inode: Arc<S::Inode>,
        flags: u32,
        is_dir: bool,
        mut replies: Replies,
    ) -> Outcome<OpenReply> {
        let fds = replies.map(|_, reply| match reply {
            Some(Ok(Reply::OpenReply(reply))) => Some(reply.fd),
            _ => None,
        });
        let opened = fds.select(|_, fd| fd.is_some());
        if opened.is_empty() {
            let errnos = replies.iter().filter_map(|(_, reply)| match reply {
                Some(Err(failure)) => Some(failure.errno),
                _ => None,
            });
            return Err(final_errno(errnos).into());
        }
        let fd = self.register(ctx, inode, flags, is_dir, &fds);
        if let Err(failure) = self.children.check_quorum(opened) {
            self.release(fd);
            // If most copies no longer have it, another client is removing it.
            let is_gone = self.children.is_quorum(gone(&replies));
            return Err(if is_gone { Errno::ESTALE.into() } else { failure });
        }
        let xdata = replies.iter_mut().find_map(|(_, reply)| match reply.take() {
            Some(Ok(reply)) => Some(reply.xdata().cloned()),
            _ => None,
        });
        Ok(OpenReply { fd, xdata: xdata.flatten() })
    }

    /// `None` for the anonymous fd, EBADF for one that is not open.
    pub fn get(&self, fd: Fd) -> Outcome<Option<Arc<OpenFd<S>>>> {
        if fd.is_anonymous() {
            return Ok(None);
        }
        self.table.lock().get(&fd).cloned().map(Some).ok_or_else(|| Errno::EBADF.into())
    }

    /// The open file that a request names.
    pub fn of(&self, request: &Request) -> Outcome<Option<Arc<OpenFd<S>>>> {
        request.fd().map_or(Ok(None), |fd| self.get(fd))
    }

    /// Closes a file or directory, without waiting for the bricks, as GlusterFS does.
    pub fn release(&self, fd: Fd) {
        let closed = self.table.lock().remove(&fd);
        if let Some(closed) = closed {
            self.return_spare(&closed);
        }
    }

    /// Sends a RELEASE or RELEASEDIR in the background.
    pub fn close_on(&self, child: SubvolId, ctx: Context, request: Request) {
        send_release(&self.runtime, self.children.get(child), ctx, request);
    }

    /// Sends one request to several children, with each child's own fd in it.
    pub async fn send(
        &self,
        ctx: &Context,
        request: &Request,
        targets: ChildSet,
        fd: Option<&Arc<OpenFd<S>>>,
    ) -> Replies {
        self.children.each(targets, |id| self.send_one(ctx, request.clone(), id, fd)).await
    }

    pub async fn send_one(
        &self,
        ctx: &Context,
        mut request: Request,
        id: SubvolId,
        fd: Option<&Arc<OpenFd<S>>>,
    ) -> Outcome<Reply> {
        if let Some(open) = fd {
            let fd = open.at(id).await?;
            if let Some(place) = request.fd_mut() {
                *place = fd;
            }
        }
        self.children.read(ctx, id, request).await
    }
}
