//! `.snaps` (`features.uss`): in every directory, a hidden one that shows it as each active snapshot has it.
//!
//! ```text
//! nodes   the gfids of what lies below `.snaps`
//! shelf   the list of snapshots, and the connections to those in use
//! tree    answers the requests for such gfids, in a mount and for GlusterFS's clients
//! ```
//!
//! This file has the layer at the top of a mount, which gives a request to the volume or to that tree.

mod nodes;
mod shelf;
mod tree;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_types::fop::Statfs;
use mortar_types::{Abilities, Context, Errno, FopKind, Fops, Gfid, Outcome, Reply, Request, UpcallSink};

pub use shelf::SnapsSource;
pub use tree::SnapsTree;

/// Adds `.snaps` to a volume.
pub struct Snaps {
    volume: Arc<dyn Fops>,
    tree: SnapsTree,
    /// The name that stands for `.snaps` now; `None` while the option is off. It begins with a dot.
    directory: Box<dyn Fn() -> Option<Bytes> + Send + Sync>,
}

impl Snaps {
    pub fn new(
        volume: Arc<dyn Fops>,
        source: SnapsSource,
        directory: impl Fn() -> Option<Bytes> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { volume, tree: SnapsTree::new(source), directory: Box::new(directory) })
    }

    fn is_taken(&self, name: &Bytes) -> bool {
        name.starts_with(b".") && (self.directory)().as_ref() == Some(name)
    }

    /// Lists a directory without a real entry of that name, which would lead every walk into the snapshots.
    async fn list(&self, ctx: &Context, mut request: Request, hidden: Bytes) -> Outcome<Reply> {
        loop {
            let mut reply = self.volume.call(ctx, request.clone()).await?;
            // An empty reply would be taken for the end.
            let goes_on_at = match &mut reply {
                Reply::ReaddirReply(it) => {
                    let last = it.entries.last().map(|last| last.offset);
                    it.entries.retain(|entry| entry.name != hidden);
                    last.filter(|_| it.entries.is_empty() && !it.eof)
                }
                Reply::ReaddirpReply(it) => {
                    let last = it.entries.last().map(|last| last.entry.offset);
                    it.entries.retain(|entry| entry.entry.name != hidden);
                    last.filter(|_| it.entries.is_empty() && !it.eof)
                }
                _ => None,
            };
            match (&mut request, goes_on_at) {
                (Request::Readdir(request), Some(offset)) => request.offset = offset,
                (Request::Readdirp(request), Some(offset)) => request.offset = offset,
                _ => return Ok(reply),
            }
        }
    }

    async fn divert(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        match request.kind() {
            // After EXDEV a program copies by itself.
            FopKind::CopyFileRange | FopKind::Link => Err(Errno::EXDEV.into()),
            FopKind::Statfs => self.volume.call(ctx, Statfs { gfid: Gfid::ROOT, xdata: None }.into()).await,
            _ => self.tree.call(ctx, request).await,
        }
    }
}

#[async_trait]
impl Fops for Snaps {
    async fn call(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let mut is_below = match &request {
            Request::Lookup(lookup) => self.is_taken(&lookup.name),
            request => <[_; 2]>::from(request.made_and_removed()).into_iter().flatten().any(|it| self.is_taken(it.1)),
        };
        request.for_each_gfid(|gfid| is_below |= nodes::is_virtual(*gfid));
        if is_below {
            return Box::pin(self.divert(ctx, request)).await;
        }
        match matches!(request, Request::Readdir(_) | Request::Readdirp(_)).then(&self.directory).flatten() {
            Some(hidden) => Box::pin(self.list(ctx, request, hidden)).await,
            None => self.volume.call(ctx, request).await,
        }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.tree.subscribe(Arc::clone(&sink));
        self.volume.subscribe(sink);
    }

    fn is_up(&self) -> bool {
        self.volume.is_up()
    }

    fn abilities(&self) -> Abilities {
        self.volume.abilities()
    }

    fn name(&self) -> &str {
        self.volume.name()
    }
}
