//! What a brick's process has for cuts.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use async_trait::async_trait;
use mortar_api::snapshot::CutReport;
use mortar_brick::locks::Locks;
use mortar_brick::server::{CutBrick, CutClient, Cuts};
use mortar_brick::upcall::PromiseLayer;
use mortar_fakes::disk::{Disk, Node, Tree};
use mortar_logic::snapshot::is_orphaned;
use mortar_types::{ClientId, Context, Effect, Errno, Fops, Gfid, Outcome, Reply, Request, keys};
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio::time::Instant;

/// Holds changes back from a disk.
pub(crate) struct Barrier {
    disk: Arc<Disk>,
    gate: Arc<RwLock<()>>,
}

impl Barrier {
    pub(crate) fn new(disk: &Arc<Disk>) -> Arc<Self> {
        Arc::new(Self { disk: Arc::clone(disk), gate: Arc::default() })
    }
}

#[async_trait]
impl Fops for Barrier {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let _passing = if request.effect().is_change() { Some(self.gate.read().await) } else { None };
        self.disk.call(ctx, request).await
    }

    fn name(&self) -> &str {
        self.disk.name()
    }
}

pub(crate) struct CutProcess {
    cuts: Cuts,
    promises: Arc<PromiseLayer>,
    locks: Arc<Locks>,
    barrier: Arc<Barrier>,
    started: Instant,
    clients: Mutex<BTreeMap<ClientId, CutClient>>,
    /// At the beginning of the cut.
    accused: Mutex<BTreeSet<String>>,
    /// The newest snapshot, until the daemon fetches it.
    pub(super) taken: Mutex<Option<Tree>>,
}

impl CutProcess {
    pub(crate) fn new(promises: &Arc<PromiseLayer>, locks: &Arc<Locks>, barrier: Arc<Barrier>) -> Arc<Self> {
        let (promises, locks) = (Arc::clone(promises), Arc::clone(locks));
        let (cuts, clients, accused, taken) = Default::default();
        Arc::new(Self { cuts, promises, locks, barrier, started: Instant::now(), clients, accused, taken })
    }

    pub(crate) fn connect(&self, client: CutClient) {
        self.clients.lock().insert(client.id, client);
    }

    pub(crate) fn count(&self, client: ClientId, request: &Request) {
        let is_change = request.effect().is_change() && request.effect() != Effect::Marks;
        self.clients.lock().entry(client).and_modify(|client| client.changes += u64::from(is_change));
    }

    pub(crate) fn disconnect(&self, client: ClientId) {
        self.cuts.client_left(self.clients.lock().remove(&client).map_or(0, |client| client.changes));
    }
}

fn accused(tree: &Tree) -> BTreeSet<String> {
    let xattrs = tree.pending.iter().filter_map(|gfid| tree.nodes.get(gfid)).flat_map(|node| &node.xattrs);
    let raised = xattrs.filter(|(key, value)| *key != keys::XATTR_AFR_DIRTY && value.iter().any(|byte| *byte != 0));
    raised.filter_map(|(key, _)| key.strip_prefix(keys::XATTR_AFR_PREFIX)).map(str::to_owned).collect()
}

impl CutBrick for CutProcess {
    type Held = OwnedRwLockWriteGuard<()>;

    fn cuts(&self) -> &Cuts {
        &self.cuts
    }

    fn promises(&self) -> &PromiseLayer {
        &self.promises
    }

    fn locks(&self) -> &Locks {
        &self.locks
    }

    fn clients(&self) -> Vec<CutClient> {
        self.clients.lock().values().cloned().collect()
    }

    async fn find_accused(&self) -> Result<(), Errno> {
        *self.accused.lock() = accused(&self.barrier.disk.tree());
        Ok(())
    }

    async fn hold_changes(&self) -> Self::Held {
        Arc::clone(&self.barrier.gate).write_owned().await
    }

    fn report(&self, locked: &HashSet<Gfid>) -> Result<CutReport, Errno> {
        let (disk, tree) = (&self.barrier.disk, self.barrier.disk.tree());
        let has_orphaned_mark = |node: &Arc<Node>| {
            node.xattrs.get(keys::XATTR_AFR_DIRTY).is_some_and(|dirty| is_orphaned(dirty, locked.contains(&node.gfid)))
        };
        Ok(CutReport {
            accused: &accused(&tree) | &*self.accused.lock(),
            is_being_filled: disk.is_filling(),
            is_unsettled: tree.dirty.iter().filter_map(|gfid| tree.nodes.get(gfid)).any(has_orphaned_mark),
            age_ms: self.started.elapsed().as_millis() as u64,
            ..CutReport::default()
        })
    }

    fn take_snapshot(&self, _number: u64, held: Self::Held) -> impl Future<Output = Result<(), Errno>> + Send {
        *self.taken.lock() = Some(self.barrier.disk.tree());
        drop(held);
        std::future::ready(Ok(()))
    }
}
