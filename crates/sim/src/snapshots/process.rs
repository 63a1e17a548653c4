//! What a brick's process has for cuts.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use async_trait::async_trait;
use mortar_api::snapshot::CutReport;
use mortar_brick::locks::Locks;
use mortar_brick::server::{CutBrick, CutClient, Cuts};
use mortar_brick::upcall::PromiseLayer;
use mortar_fakes::disk::{Disk, Node, Tree};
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

/// The names of a node's marks, each with its highest counter.
fn marks(node: &Node) -> impl Iterator<Item = (&String, u32)> {
    let marks = node.xattrs.iter().filter(|(key, _)| key.starts_with(keys::XATTR_AFR_PREFIX));
    marks.filter_map(|(key, value)| Some((key, value.as_chunks().0.iter().map(|it| u32::from_be_bytes(*it)).max()?)))
}

fn accused(tree: &Tree) -> BTreeSet<String> {
    let marks = tree.pending.iter().filter_map(|gfid| tree.nodes.get(gfid)).flat_map(|node| marks(node));
    let accusing = marks.filter(|(key, count)| *count > 0 && *key != keys::XATTR_AFR_DIRTY);
    accusing.map(|(key, _)| key[keys::XATTR_AFR_PREFIX.len()..].to_owned()).collect()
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
        let is_orphaned = |node: &Arc<Node>| {
            marks(node)
                .any(|(key, count)| key == keys::XATTR_AFR_DIRTY && count > u32::from(locked.contains(&node.gfid)))
        };
        Ok(CutReport {
            accused: &accused(&tree) | &*self.accused.lock(),
            is_being_filled: disk.is_filling(),
            is_unsettled: tree.dirty.iter().filter_map(|gfid| tree.nodes.get(gfid)).any(is_orphaned),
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
