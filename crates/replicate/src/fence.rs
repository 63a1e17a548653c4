//! Working without a brick, with a witness (`cluster.quorum-type witness`).
//!
//! A client that works without one brick of a pair first has the pool fence that brick: before the first operation without it,
//! and before it acknowledges an operation that the brick has missed. The pool fences only one of the two. So a client that
//! reaches only the fenced brick cannot go on with old data. A fence is believed for a short time without asking again;
//! lifting one takes longer than that.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use mortar_logic::replicate::quorum::Quorum;
use mortar_types::{ChildSet, Errno, Outcome, Request, SubvolId};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::children::Children;

/// How long a fence is believed without asking again. Lifting a fence waits longer than this between its two steps.
pub const BELIEVED_FOR: Duration = Duration::from_secs(2);

/// Decides which brick of a pair clients may work without.
#[async_trait]
pub trait Witness: Send + Sync {
    /// Fences a child: from now on no client may work with it alone. Fails with EROFS when it has changes that the other child
    /// misses.
    async fn fence(&self, child: SubvolId) -> Result<(), Errno>;
}

tokio::task_local! {
    /// Children that the change under way was made without.
    static MISSING: Cell<ChildSet>;
}

/// Runs a change, and returns with its result the children that must be fenced before its caller hears of success.
pub(crate) async fn watch<T>(change: impl Future<Output = Outcome<T>>) -> Outcome<(T, ChildSet)> {
    MISSING.scope(Cell::new(ChildSet::NONE), async { Ok((change.await?, MISSING.with(Cell::get))) }).await
}

pub(crate) struct Fences {
    children: Arc<Children>,
    witness: OnceLock<Arc<dyn Witness>>,
    /// For each child, until when it is believed to be fenced.
    until: Mutex<Vec<Option<Instant>>>,
    /// Children that are known to miss what was acknowledged before: they must be fenced before anything else is.
    owed: Mutex<ChildSet>,
    /// Held while the witness is asked.
    asking: tokio::sync::Mutex<()>,
}

impl Fences {
    pub(crate) fn new(children: Arc<Children>) -> Self {
        let (witness, until, owed, asking) = Default::default();
        Self { children, witness, until, owed, asking }
    }

    pub(crate) fn set_witness(&self, witness: Arc<dyn Witness>) {
        // The first witness stays: a layer belongs to one pool.
        let _ = self.witness.set(witness);
    }

    /// Notes that these children missed a change and must be fenced. Inside [`watch`], this concerns only the running
    /// change: if they cannot be fenced, that change fails, and later ones are made on all children.
    pub(crate) fn owe(&self, accused: ChildSet) {
        if self.witness.get().is_none() {
            return;
        }
        let noted = MISSING.try_with(|missing| missing.set(missing.get().or(accused)));
        if noted.is_err() {
            let mut owed = self.owed.lock();
            *owed = owed.or(accused);
        }
    }

    /// Before an operation: fences the children that cannot take part.
    pub(crate) async fn fence_missing(&self, request: &Request) -> Outcome<()> {
        if self.witness.get().is_none() || ends_something(request) {
            return Ok(());
        }
        let up = self.children.up();
        let everybody = self.children.everybody();
        if up == everybody || up.is_empty() {
            return Ok(());
        }
        self.fence(everybody.minus(up)).await
    }

    /// After a change that was made without `missing`: fences those children, before the caller hears of success.
    pub(crate) async fn fence_accused(&self, missing: ChildSet) -> Outcome<()> {
        let owed = *self.owed.lock();
        if owed.or(missing).is_empty() {
            return Ok(());
        }
        self.fence(owed.or(missing)).await?;
        let mut still = self.owed.lock();
        *still = still.minus(owed);
        Ok(())
    }

    async fn fence(&self, children: ChildSet) -> Outcome<()> {
        let Some(witness) = self.witness.get() else { return Ok(()) };
        for id in children.iter() {
            if self.is_fenced(id) {
                continue;
            }
            let _asking = self.asking.lock().await;
            if self.is_fenced(id) {
                continue;
            }
            let asked = Instant::now();
            if let Err(errno) = witness.fence(id).await {
                tracing::warn!(child = id.0, %errno, layer = %self.children.layer, "the pool does not allow work without this brick");
                return Err(Quorum::ERRNO.into());
            }
            let mut until = self.until.lock();
            until.resize(self.children.len(), None);
            until[id.0] = Some(asked + BELIEVED_FOR);
        }
        Ok(())
    }

    fn is_fenced(&self, id: SubvolId) -> bool {
        self.until.lock().get(id.0).copied().flatten().is_some_and(|until| Instant::now() < until)
    }
}

/// Whether the request gives something back. Such a request is never refused, or a lock or an open file would stay for ever.
pub(crate) const fn ends_something(request: &Request) -> bool {
    matches!(
        request,
        Request::Release(_)
            | Request::Releasedir(_)
            | Request::Flush(_)
            | Request::Lk(_)
            | Request::Inodelk(_)
            | Request::Finodelk(_)
            | Request::Entrylk(_)
            | Request::Fentrylk(_)
    )
}
