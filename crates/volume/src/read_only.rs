//! Refuses changes (GlusterFS's `features/read-only`).

use std::sync::Arc;

use async_trait::async_trait;
use mortar_logic::protection::Protection;
use mortar_types::{Abilities, Context, Errno, Fops, Outcome, Reply, Request, UpcallSink};

pub struct ReadOnly {
    name: String,
    child: Arc<dyn Fops>,
}

impl ReadOnly {
    pub fn new(name: impl Into<String>, child: Arc<dyn Fops>) -> Arc<Self> {
        Arc::new(Self { name: name.into(), child })
    }
}

#[async_trait]
impl Fops for ReadOnly {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        // Internal clients (heal, rebalance) may still write (`read-only-common.c: is_readonly_or_worm_enabled`).
        if !ctx.is_internal() && Protection::ReadOnly.refuses(&request) {
            return Err(Errno::EROFS.into());
        }
        self.child.call(ctx, request).await
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.child.subscribe(sink);
    }

    fn is_up(&self) -> bool {
        self.child.is_up()
    }

    fn abilities(&self) -> Abilities {
        self.child.abilities()
    }

    fn name(&self) -> &str {
        &self.name
    }
}
