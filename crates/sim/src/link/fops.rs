//! A connection as the layers above see it. It has its own fds, which stay valid across reconnects.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use mortar_client::sole;
use mortar_types::fop::{Open, Release};
use mortar_types::open_flags::O_APPEND;
use mortar_types::{
    Abilities, Context, Errno, Exclusivity, Fd, FopKind, Fops, Gfid, Outcome, Reply, Request, UpcallSink, keys,
};
use tokio::time::Instant;

use super::{Link, LinkHandle, OpenFile};
use crate::plant::Plant;

const CREATING_FLAGS: u32 = 0o100 | 0o200 | 0o1000;

impl Link {
    /// Replaces this layer's fds by the session's, as `client::fds` does.
    fn translate(&self, request: &mut Request) -> Result<(), Errno> {
        let anonymous = matches!(
            request.kind(),
            FopKind::Read | FopKind::Write | FopKind::Fsync | FopKind::Finodelk | FopKind::Fxattrop
        );
        for (fd, _) in request.fds_mut().into_iter().flatten().filter(|(fd, _)| !fd.is_anonymous()) {
            match self.state.lock().fds.get(&fd.0).and_then(|file| file.wire) {
                Some(wire) => *fd = wire,
                None if anonymous => *fd = Fd::ANONYMOUS,
                None => return Err(Errno::EBADFD),
            }
        }
        Ok(())
    }

    /// Reopens a file that the brick did not have when the session began, as `client::brick::files` does. Only a write
    /// that appends fails without it, because the anonymous fd would not append.
    async fn open_for(self: &Arc<Self>, fd: Fd, kind: FopKind) -> Outcome<()> {
        let file = self.state.lock().fds.get(&fd.0).copied();
        let Some(OpenFile { gfid, flags: Some(flags), wire: None }) = file else { return Ok(()) };
        let opened = tokio::spawn(Arc::clone(self).open_late(fd, gfid, flags)).await.unwrap_or(Err(Errno::EIO.into()));
        if kind == FopKind::Write && flags & O_APPEND != 0 { opened } else { Ok(()) }
    }

    async fn open_late(self: Arc<Self>, fd: Fd, gfid: Gfid, flags: u32) -> Outcome<()> {
        let session = self.state.lock().session;
        let reply = self.exchange(&Context::default(), Open { gfid, flags, xdata: None }.into()).await?;
        let Reply::OpenReply(reply) = reply else { return Err(Errno::EPROTO.into()) };
        let is_used = {
            let mut state = self.state.lock();
            let is_same = state.session == session;
            let file = state.fds.get_mut(&fd.0).filter(|file| is_same && file.wire.is_none());
            file.map(|file| file.wire = Some(reply.fd)).is_some()
        };
        if !is_used {
            drop(self.exchange(&Context::default(), Release { gfid, fd: reply.fd, xdata: None }.into()).await);
        }
        Ok(())
    }

    /// As [`Self::exchange`], but without a latency from the seed or a step in the trace. For messages that every run has,
    /// and that would give each pinned seed another run. Cuts and pauses hold them up like any other.
    async fn exchange_unseeded(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let session = self.state.lock().session.ok_or(Errno::ENOTCONN)?;
        while self.state.lock().session == Some(session) {
            if !self.is_silent() && !self.stands_still() {
                return self.brick.accept(session, ctx.clone(), request).ok_or(Errno::ENOTCONN)?.await;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        Err(Errno::ENOTCONN.into())
    }

    fn register(&self, file: OpenFile) -> Fd {
        let mut state = self.state.lock();
        let fd = state.next_fd;
        state.next_fd += 1;
        state.fds.insert(fd, file);
        Fd(fd)
    }
}

#[async_trait]
impl Fops for LinkHandle {
    async fn call(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let link = &self.0;
        let closing = match &request {
            Request::Release(r) => Some(r.fd),
            Request::Releasedir(r) => Some(r.fd),
            _ => None,
        };
        if !link.state.lock().up {
            let closed = closing.and_then(|fd| link.state.lock().fds.remove(&fd.0));
            if let Some(OpenFile { gfid, wire: Some(fd), .. }) = closed {
                // The file is already reopened on a connection that is not reported up yet: close it there.
                let (link, release) = (Arc::clone(link), Release { gfid, fd, xdata: None });
                tokio::spawn(async move { drop(link.exchange(&Context::default(), release.into()).await) });
            }
            return Err(Errno::ENOTCONN.into());
        }
        if matches!(&request, Request::Ipc(ipc) if matches!(ipc.op, keys::IPC_ACCOUNTED | keys::IPC_ACCOUNTS)) {
            return link.exchange_unseeded(ctx, request).await;
        }
        let opening = match &request {
            Request::Open(r) => Some(Some(r.flags & !CREATING_FLAGS)),
            Request::Create(r) => Some(Some(r.flags & !CREATING_FLAGS)),
            Request::Opendir(_) => Some(None),
            _ => None,
        };
        let opened = if let Request::Open(r) = &request { r.gfid } else { Gfid::NULL };
        let opened = if let Request::Opendir(r) = &request { r.gfid } else { opened };
        if let Some(fd) = request.fd().filter(|_| closing.is_none()) {
            link.open_for(fd, request.kind()).await?;
        }
        let translated = link.translate(&mut request);
        if let Some(fd) = closing {
            link.state.lock().fds.remove(&fd.0);
        }
        translated?;
        if let Some((answer, send)) = link.options.plant.and_then(|plant| plant.answer(&request)) {
            if send {
                let (link, ctx) = (Arc::clone(link), ctx.clone());
                tokio::spawn(async move { drop(link.exchange(&ctx, request).await) });
            }
            return Ok(answer);
        }
        let session = link.state.lock().session;
        let kind = request.kind();
        if let Some(plant) = link.options.plant {
            plant.alter(&mut request);
        }
        let outcome = link.exchange(ctx, request).await;
        let mut reply = outcome
            .or_else(|failure| link.options.plant.and_then(|plant| plant.hide(kind, failure.errno)).ok_or(failure))?;
        let same = link.state.lock().session == session;
        match (&mut reply, opening) {
            (Reply::OpenReply(reply), Some(flags)) => {
                let wire = same.then_some(reply.fd);
                reply.fd = link.register(OpenFile { gfid: opened, flags, wire });
            }
            (Reply::CreateReply(reply), Some(flags)) => {
                let wire = same.then_some(reply.fd).filter(|fd| !fd.is_anonymous());
                reply.fd = link.register(OpenFile { gfid: reply.stat.gfid, flags, wire });
            }
            _ => {}
        }
        Ok(reply)
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        *self.0.sink.lock() = Some(sink);
    }

    fn is_up(&self) -> bool {
        self.0.state.lock().up
    }

    fn abilities(&self) -> Abilities {
        let (options, root_gfid) = (&self.0.options, *self.0.root_gfid.lock());
        let (promises, disk_session) = (options.promises && self.is_up(), Some(*self.0.disk_session.lock()));
        Abilities {
            compounds: options.compounds,
            first_attributes: options.compounds,
            leads: options.leads,
            promises,
            was_filling: self.0.brick.was_filling.load(Ordering::Relaxed),
            disk_session,
            root_gfid,
        }
    }

    fn sole(&self) -> Exclusivity {
        if !self.abilities().promises {
            return Exclusivity::Nowhere;
        }
        let asked = Instant::now();
        let (sole, ask) = self.0.standing.look(asked);
        if let Some(recalls) = ask {
            let link = Arc::clone(&self.0);
            tokio::spawn(async move {
                let outcome = link.exchange(&Context::default(), sole::question()).await;
                link.standing.learn(sole::answer(&outcome), asked, recalls);
            });
        }
        sole
    }

    async fn claim(&self, inodes: Arc<[Gfid]>) -> Vec<bool> {
        sole::given(inodes.len(), &self.0.exchange(&Context::default(), sole::claim(&inodes)).await)
    }

    fn silent_ago(&self) -> Option<std::time::Duration> {
        let silent = self.0.state.lock().silent?;
        Some(std::time::Duration::from_millis(self.0.net.now_ms() - silent))
    }

    fn unproven_for(&self) -> std::time::Duration {
        let since = self.0.state.lock().unproven_since;
        std::time::Duration::from_millis(since.map_or(0, |since| self.0.net.now_ms() - since))
    }

    fn is_stopped(&self) -> bool {
        self.0.options.plant == Some(Plant::PresumedStopped) || !self.0.is_silent() && !self.0.brick.is_running()
    }

    fn connection(&self) -> u64 {
        self.0.state.lock().session.map_or(0, |client| client.0)
    }

    fn name(&self) -> &str {
        &self.0.name
    }
}
