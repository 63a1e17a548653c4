//! Large files as pieces of one size, stored as GlusterFS's `features/shard` stores them (ADR 22).
//!
//! The first piece of a file, its *base*, has the file's names, owner, mode, times and xattrs. Two more xattrs hold
//! the size of a piece and the size of the whole file. Every other piece is an ordinary file `/.shard/GFID.N`, which
//! the layers below place, replicate, heal and move like any other. A piece that is missing or short reads as zeros.
//! Files without the two xattrs pass through unchanged.
//!
//! ```text
//! format, geometry   names and xattrs; which pieces a range has (no I/O)
//! state              what is remembered of files and of open files
//! steps              the directories, pieces, locks and sizes on the bricks; the removal of pieces; timers
//! fops               one file for each family of requests
//! recalls            a recall of a piece becomes a recall of its file
//! ```
#![forbid(unsafe_code)]

mod fops;
mod geometry;
mod layer;
mod options;
mod recalls;
mod state;
mod steps;

use std::sync::Arc;

use async_trait::async_trait;
use mortar_client::unbroken::Unbroken;
use mortar_types::{Abilities, Context, Effect, Exclusivity, Fops, Gfid, Outcome, Reply, Request, UpcallSink};

use layer::Layer;
pub use mortar_logic::shard as format;
pub use options::Options;

/// The shard layer.
pub struct Shard {
    layer: Arc<Layer>,
}

impl Shard {
    /// Must be called within a tokio runtime. `before` is the layer of the previous graph. This one takes over what that
    /// knows of files, above all which pieces an fsync still has to cover.
    pub fn new(options: Options, child: Arc<dyn Fops>, before: Option<&Self>) -> Arc<Self> {
        let layer = Layer::new(options, child, before.map(|before| &*before.layer));
        recalls::listen(&layer);
        Arc::new(Self { layer })
    }

    /// Stores at once the times and block counts that would follow their writes a moment later.
    pub async fn store_times(&self) {
        steps::timers::pay_all(&self.layer).await;
    }

    /// Removes the shards of removed files now. Returns false if some are left.
    pub async fn sweep(&self) -> bool {
        steps::sweep::completely(&self.layer).await
    }
}

#[async_trait]
impl Fops for Shard {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        if request.kind().is_change() {
            steps::permit::ask(&self.layer, ctx);
        }
        if must_finish(&request) {
            let (layer, ctx) = (Arc::clone(&self.layer), ctx.clone());
            return Unbroken::new(&self.layer.runtime, async move { fops::perform(&layer, &ctx, request).await }).await;
        }
        fops::perform(&self.layer, ctx, request).await
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        *self.layer.above.lock() = Some(sink);
    }

    fn is_up(&self) -> bool {
        self.layer.child.is_up()
    }

    fn sole(&self) -> Exclusivity {
        // Called in any case, because the call has the bricks asked.
        let sole = self.layer.child.sole();
        if self.layer.permit.is_granted() { sole } else { Exclusivity::Nowhere }
    }

    /// A claim of a base covers its pieces: other clients ask for the base before they use one.
    async fn claim(&self, inodes: Arc<[Gfid]>) -> Vec<bool> {
        self.layer.child.claim(inodes).await
    }

    fn abilities(&self) -> Abilities {
        self.layer.child.abilities()
    }

    fn name(&self) -> &str {
        &self.layer.options.name
    }
}

/// Whether a request has steps that must all be taken, even when its caller is gone.
const fn must_finish(request: &Request) -> bool {
    matches!(request.effect(), Effect::Contents | Effect::Removes | Effect::Renames)
        || matches!(request, Request::Release(_) | Request::Fsync(_) | Request::Flush(_))
}
