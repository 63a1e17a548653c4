//! Opens and closes files on the brick, and opens them again on each new connection.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};

use futures::StreamExt as _;
use mortar_types::fop::{AckReply, Create, Fd, Open, Opendir, Release, Releasedir};
use mortar_types::{Context, Dict, Errno, FopKind, Outcome, Reply, Request};
use mortar_wire::fop::{send_first_contents, tell_first_contents};

use super::shared::Shared;
use crate::fds::{Generation, OpenFile, may_be_anonymous};
use crate::link::Link;

/// The most files that are reopened concurrently; below a brick's limit of outstanding calls.
const REOPENS_AT_A_TIME: usize = 32;

impl Shared {
    /// Opens the files of a request that could not be reopened when the connection began. Fails only if the request
    /// cannot do without them: a lock needs an open file, and through the anonymous fd the brick would write at the
    /// caller's offset instead of appending.
    pub(super) async fn open_for(self: &Arc<Self>, link: &Arc<Link>, request: &mut Request) -> Outcome<()> {
        let kind = request.kind();
        for (&mut fd, _) in request.fds_mut().into_iter().flatten().filter(|(fd, _)| !fd.is_anonymous()) {
            let (file, appends) = {
                let fds = self.fds.lock();
                let is_closed = |_: &OpenFile| fds.on_wire(fd, link.generation).is_none();
                let Some(file) = fds.file(fd).filter(is_closed) else { continue };
                let appends = kind == FopKind::Write && file.appends();
                if !appends && kind != FopKind::Lk && !fds.is_missing(fd) {
                    continue;
                }
                (file, appends)
            };
            // A read is dropped when another copy answers first. The task makes sure that the brick's fd is recorded.
            let opening = tokio::spawn(Arc::clone(self).open_late(Arc::clone(link), fd, file));
            if let Err(failure) = opening.await.unwrap_or(Err(Errno::EIO.into()))
                && (appends || kind == FopKind::Lk)
            {
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Opens a file on a connection that is in use.
    async fn open_late(self: Arc<Self>, link: Arc<Link>, fd: Fd, file: OpenFile) -> Outcome<()> {
        let wire = open_on_wire(&link, file).await?;
        let is_used = self.fds.lock().opened_late(fd, link.generation, wire);
        if !is_used {
            close_on_wire(&link, file, wire).await;
        }
        Ok(())
    }

    /// Replaces this layer's fds with the connection's, and sets each gfid to that of the fd's file, as the brick will.
    pub(super) fn translate(&self, request: &mut Request, generation: Generation) -> Outcome<()> {
        let kind = request.kind();
        for (fd, gfid) in request.fds_mut().into_iter().flatten().filter(|(fd, _)| !fd.is_anonymous()) {
            let fds = self.fds.lock();
            if let Some(file) = fds.file(*fd) {
                *gfid = file.gfid;
            }
            *fd = match fds.on_wire(*fd, generation) {
                Some(wire) => wire,
                None if may_be_anonymous(kind) => Fd::ANONYMOUS,
                None => return Err(Errno::EBADFD.into()),
            };
        }
        Ok(())
    }

    /// Opens a file and records its fd. If the caller goes away meanwhile, the reply is still awaited and the file is
    /// closed again. Otherwise the brick would keep it open until the connection ends.
    pub(super) async fn open(self: &Arc<Self>, link: Arc<Link>, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let (shared, ctx) = (Arc::clone(self), ctx.clone());
        let opening = async move {
            let sent_along = send_first_contents(&mut request, [link.abilities]);
            let mut reply = link.call(&ctx, &request).await?;
            if let Some(sent) = sent_along {
                tell_first_contents(&mut reply, &sent);
            }
            let (file, fd) = match (&request, &mut reply) {
                (Request::Open(Open { gfid, flags, .. }), Reply::OpenReply(reply)) => {
                    (OpenFile::file(*gfid, *flags), &mut reply.fd)
                }
                (Request::Opendir(Opendir { gfid, .. }), Reply::OpenReply(reply)) => {
                    (OpenFile::directory(*gfid), &mut reply.fd)
                }
                (Request::Create(Create { flags, .. }), Reply::CreateReply(reply)) => {
                    (OpenFile::file(reply.stat.gfid, *flags), &mut reply.fd)
                }
                _ => return Err(Errno::EPROTO.into()),
            };
            let wire = Some(*fd).filter(|fd| !fd.is_anonymous());
            *fd = shared.fds.lock().insert(file, link.generation, wire).map_err(|_| Errno::ENOTCONN)?;
            Ok(reply)
        };
        FinishOnDrop { opening: Some(Box::pin(opening)), shared: Arc::clone(self) }.await
    }

    /// Forgets a file and closes it on the brick. This cannot fail, because the brick closes all files when the
    /// connection ends.
    pub(super) async fn release(&self, fd: Fd) -> Reply {
        self.fds.lock().close(fd);
        // Load the link only after `close`. If a connection is being published, whichever runs last closes the file.
        if let Some(link) = self.link.load_full() {
            self.close_left(&link).await;
        }
        AckReply { xdata: None }.into()
    }

    /// Sends the RELEASE for each file that was closed here but is still open on the brick.
    pub(super) async fn close_left(&self, link: &Link) {
        let left = self.fds.lock().take_left(link.generation);
        for (file, wire) in left {
            close_on_wire(link, file, wire).await;
        }
    }

    /// Reopens all files on a new connection (`client-handshake.c: client_post_handshake`). A file
    /// that the brick does not have yet is left to [`Self::open_for`].
    pub(super) async fn reopen(&self, link: &Link) {
        debug_assert!(!self.is_current(link.generation), "files are opened again before the connection is used");
        let files = self.fds.lock().begin(link.generation);
        futures::stream::iter(files)
            .for_each_concurrent(REOPENS_AT_A_TIME, |(fd, file)| async move {
                let wire = open_on_wire(link, file).await.map_err(|failure| failure.errno);
                if let Err(errno) = wire {
                    tracing::warn!(brick = %self.name, gfid = %file.gfid, %errno, "a file was not opened again");
                }
                let kept = self.fds.lock().reopened(fd, link.generation, wire);
                if let (false, Ok(wire)) = (kept, wire) {
                    close_on_wire(link, file, wire).await;
                }
            })
            .await;
    }
}

/// Opens a file with the default context, and returns its fd on the connection.
async fn open_on_wire(link: &Link, file: OpenFile) -> Outcome<Fd> {
    let (gfid, xdata) = (file.gfid, Some(Dict::new()));
    let request: Request = match file.flags {
        Some(flags) => Open { gfid, flags, xdata }.into(),
        None => Opendir { gfid, xdata }.into(),
    };
    match link.call(&Context::default(), &request).await? {
        Reply::OpenReply(reply) => Ok(reply.fd),
        _ => Err(Errno::EPROTO.into()),
    }
}

/// Sends RELEASE with the default context, as GlusterFS does. A failure is only logged.
async fn close_on_wire(link: &Link, file: OpenFile, fd: Fd) {
    if let Some(own) = link.own_brick() {
        own.released(file.gfid);
    }
    let (gfid, xdata) = (file.gfid, Some(Dict::new()));
    let request: Request = match file.flags {
        Some(_) => Release { gfid, fd, xdata }.into(),
        None => Releasedir { gfid, fd, xdata }.into(),
    };
    if let Err(error) = link.call(&Context::default(), &request).await {
        tracing::debug!(%gfid, %error, "release failed");
    }
}

type Opening = Pin<Box<dyn Future<Output = Outcome<Reply>> + Send>>;

/// Waits for an open. If it is dropped early, a task finishes the open and closes the file.
struct FinishOnDrop {
    opening: Option<Opening>,
    shared: Arc<Shared>,
}

impl Future for FinishOnDrop {
    type Output = Outcome<Reply>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Self::Output> {
        let Some(opening) = self.opening.as_mut() else {
            return Poll::Ready(Err(Errno::EIO.into()));
        };
        let polled = opening.as_mut().poll(cx);
        if polled.is_ready() {
            self.opening = None;
        }
        polled
    }
}

impl Drop for FinishOnDrop {
    fn drop(&mut self) {
        let (Some(opening), Ok(runtime)) = (self.opening.take(), tokio::runtime::Handle::try_current()) else {
            return;
        };
        let shared = Arc::clone(&self.shared);
        runtime.spawn(async move {
            let fd = match opening.await {
                Ok(Reply::OpenReply(reply)) => reply.fd,
                Ok(Reply::CreateReply(reply)) => reply.fd,
                _ => return,
            };
            // Cannot fail.
            shared.release(fd).await;
        });
    }
}
