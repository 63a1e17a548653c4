//! The layer of an arbiter brick, which stores names and attributes but no contents.
//!
//! A change of contents is answered as done: it updates the times and truncates the file to zero bytes. Source:
//! GlusterFS `xlators/features/arbiter/src/arbiter.c`.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_types::fop::{ChangeReply, Fd, Ftruncate, Put, Truncate, Write, WriteReply};
use mortar_types::keys::CONTENT;
use mortar_types::{Context, Errno, Fops, Gfid, Outcome, Reply, Request, UpcallSink};

/// The layer over `inner`, which is the store.
pub(crate) struct Arbiter {
    inner: Arc<dyn Fops>,
}

impl Arbiter {
    pub(crate) fn new(inner: Arc<dyn Fops>) -> Arc<Self> {
        Arc::new(Self { inner })
    }

    async fn write(&self, ctx: &Context, request: Write) -> Outcome<Reply> {
        let (gfid, fd) = (request.gfid, request.fd);
        let written = u32::try_from(request.data.len()).map_err(|_| Errno::EINVAL)?;
        // An empty write at offset 0 of an empty file is reported as an append, as bricks with contents report one.
        let nothing = Write { offset: 0, data: Bytes::new(), ..request };
        let mut reply: WriteReply = self.inner.fop(ctx, nothing).await?;
        if reply.post.size > 0 {
            let emptied = self.empty(ctx, gfid, fd).await?;
            (reply.pre, reply.post) = (emptied.pre, emptied.post);
        }
        Ok(WriteReply { written, ..reply }.into())
    }

    async fn empty(&self, ctx: &Context, gfid: Gfid, fd: Fd) -> Outcome<ChangeReply> {
        self.inner.fop(ctx, Ftruncate { gfid, fd, offset: 0, xdata: None }).await
    }
}

#[async_trait]
impl Fops for Arbiter {
    async fn call(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        if let Some(xdata) = request.xdata_mut() {
            xdata.remove(CONTENT);
        }
        match request {
            Request::Write(request) => self.write(ctx, request).await,
            Request::Truncate(request) => self.inner.call(ctx, Truncate { offset: 0, ..request }.into()).await,
            Request::Ftruncate(request) => self.inner.call(ctx, Ftruncate { offset: 0, ..request }.into()).await,
            Request::Fallocate(request) => self.empty(ctx, request.gfid, request.fd).await.map(Reply::from),
            Request::Discard(request) => self.empty(ctx, request.gfid, request.fd).await.map(Reply::from),
            Request::Zerofill(request) => self.empty(ctx, request.gfid, request.fd).await.map(Reply::from),
            Request::Put(request) => {
                self.inner.call(ctx, Put { offset: 0, data: Bytes::new(), ..request }.into()).await
            }
            Request::Read(_) | Request::Seek(_) => Err(Errno::ENOSYS.into()),
            request => self.inner.call(ctx, request).await,
        }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.inner.subscribe(sink);
    }

    fn is_up(&self) -> bool {
        self.inner.is_up()
    }

    fn name(&self) -> &str {
        self.inner.name()
    }
}
