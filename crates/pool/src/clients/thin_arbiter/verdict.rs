//! The pool's answers to a client of the thin arbiter, and the recall of an answer that holds no longer.
//!
//! The client remembers which brick of the pair is outdated, and acknowledges further changes without that brick. It
//! forgets this when its connection ends, or when it is told that somebody waits for its lock in [`NOTIFY_DOMAIN`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mortar_api::ErrorKind;
use mortar_logic::pool::{Command, PoolConfig, fence};
use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_rpc::Procedure;
use mortar_rpc::server::Connection;
use mortar_types::fop::{Flock, LockType};
use mortar_types::{Dict, Errno, Gfid, LkOwner, Upcall, Value, keys};
use mortar_wire::callback::Callback;
use mortar_wire::programs::CALLBACK;
use mortar_wire::xdr::Writer;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::members::node::Node;

/// The gfid of every pair's file. The names of the changelogs tell the pairs apart.
pub(super) const FILE: Gfid = Gfid(*b"mortar's witness");
/// The domain of the lock that a client holds for as long as it remembers an answer.
pub(super) const NOTIFY_DOMAIN: &str = "afr.ta.dom-notify";

/// How long a question waits for a majority of the pool. A guest's SCSI driver gives a request 30 s.
const MAJORITY_WITHIN: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How often a fence is renewed for a client that has not confirmed a recall. The steps of a lifting are 3 s apart.
const RENEW_EVERY: Duration = Duration::from_secs(1);
/// How many renewals a client gets before its connection is ended. A stopped process must not keep a fence for ever.
const RENEWALS_MAX: u32 = 20;

/// The changelogs that a client reads before it reads from one brick alone: each fenced brick is accused.
pub(super) async fn changelogs(node: &Node, volume: &str) -> Result<Dict, Errno> {
    let deadline = Instant::now() + MAJORITY_WITHIN;
    while !node.freshness().quorum {
        if Instant::now() >= deadline {
            return Err(Errno::ENOTCONN);
        }
        sleep(LOOK_EVERY).await;
    }
    let view = node.view();
    let fenced = fence::fenced(&view.state, view.state.volumes.get(volume).ok_or(Errno::ENOENT)?);
    let accusation = || Value::ptr(Changelog::in_slot(Slot::Data, 1).to_bytes().to_vec());
    Ok(fenced.fold(Dict::new(), |dict, brick| dict.with(format!("{}{brick}", keys::XATTR_AFR_PREFIX), accusation())))
}

/// A client, with the answer that it remembers.
pub(super) struct Believer {
    node: Arc<Node>,
    connection: Arc<Connection>,
    /// Changes each time the client has forgotten its answer.
    forgotten: watch::Sender<()>,
    watcher: Mutex<Option<AbortHandle>>,
}

impl Believer {
    pub(super) fn new(node: Arc<Node>, connection: Arc<Connection>) -> Self {
        Self { node, connection, forgotten: watch::Sender::new(()), watcher: Mutex::default() }
    }

    /// Fences the brick, so that the client may acknowledge changes without it.
    ///
    /// Every refusal is EINVAL, which the client takes for "the other brick is fenced". After another errno, the
    /// client of GlusterFS 10.3 takes the next waiting change from a list without checking that there is one.
    pub(super) async fn work_without(&self, volume: &str, brick: &str, may_fence: bool) -> Result<(), Errno> {
        let is_fenced = may_fence && fence_patiently(&self.node, volume, brick).await;
        let outdated = if is_fenced { Some(brick.to_owned()) } else { partner(&self.node.view().state, volume, brick) };
        let belief = Belief {
            node: Arc::clone(&self.node),
            connection: Arc::clone(&self.connection),
            volume: volume.to_owned(),
            outdated: outdated.unwrap_or_default(),
        };
        let watcher = tokio::spawn(belief.recall_when_wrong(self.forgotten.subscribe()));
        self.replace_watcher(Some(watcher.abort_handle()));
        if is_fenced { Ok(()) } else { Err(Errno::EINVAL) }
    }

    pub(super) fn has_forgotten(&self) {
        self.forgotten.send_replace(());
    }

    pub(super) fn is_gone(&self) {
        self.replace_watcher(None);
    }

    fn replace_watcher(&self, new: Option<AbortHandle>) {
        let old = std::mem::replace(&mut *self.watcher.lock(), new);
        old.inspect(AbortHandle::abort);
    }
}

/// Whether the pool has fenced the brick. Waits for an election.
async fn fence_patiently(node: &Node, volume: &str, brick: &str) -> bool {
    let deadline = Instant::now() + MAJORITY_WITHIN;
    loop {
        match node.agree_and_reach(Command::Fence { volume: volume.to_owned(), brick: brick.to_owned() }).await {
            Ok(_) => return true,
            Err(error) if error.kind == ErrorKind::NoQuorum && Instant::now() < deadline => sleep(LOOK_EVERY).await,
            Err(error) => {
                tracing::info!(brick, %error, "refused as a thin arbiter");
                return false;
            }
        }
    }
}

fn partner(state: &PoolConfig, volume: &str, brick: &str) -> Option<String> {
    let bricks = &state.volumes.get(volume)?.bricks;
    let at = bricks.iter().position(|known| known.brick_id == brick)?;
    bricks.get(at ^ 1).map(|partner| partner.brick_id.clone())
}

/// That a client takes a brick for outdated.
struct Belief {
    node: Arc<Node>,
    connection: Arc<Connection>,
    volume: String,
    outdated: String,
}

impl Belief {
    /// The client is told only when it must be, because it handles a recall amid its changes badly.
    async fn recall_when_wrong(self, mut forgotten: watch::Receiver<()>) {
        // The first wait also lets the answer arrive before its recall.
        sleep(LOOK_EVERY).await;
        while self.node.freshness().quorum && self.fence_stage() == FenceStage::Fenced {
            sleep(LOOK_EVERY).await;
        }
        forgotten.mark_unchanged();
        self.recall();
        for _ in 0..RENEWALS_MAX {
            if timeout(RENEW_EVERY, forgotten.changed()).await.is_ok() {
                return;
            }
            if self.fence_stage() == FenceStage::Lifting {
                let renewal = Command::Fence { volume: self.volume.clone(), brick: self.outdated.clone() };
                // Without a majority nobody lifts the fence either.
                let _ = self.node.agree(renewal).await;
            }
        }
        tracing::warn!(peer = %self.connection.peer(), "disconnecting a client that does not answer the thin arbiter");
        self.connection.close();
    }

    fn fence_stage(&self) -> FenceStage {
        let view = self.node.view();
        let Some(volume) = view.state.volumes.get(&self.volume) else { return FenceStage::Free };
        if fence::fenced_for_good(&view.state, volume).any(|brick| brick == self.outdated) {
            FenceStage::Fenced
        } else if fence::fenced(&view.state, volume).any(|brick| brick == self.outdated) {
            FenceStage::Lifting
        } else {
            FenceStage::Free
        }
    }

    fn recall(&self) {
        let flock = Flock { kind: LockType::Write, whence: 0, start: 0, len: 0, pid: 0, owner: LkOwner::default() };
        let domain = Bytes::from_static(NOTIFY_DOMAIN.as_bytes());
        let callback = Callback::from(Upcall::InodelkContention { gfid: FILE, flock, domain });
        let mut body = Writer::new();
        callback.encode(&mut body);
        let procedure = Procedure::new(CALLBACK.number, CALLBACK.version, callback.procedure());
        self.connection.callback(procedure, body.into_inner());
    }
}

/// What the pool says of a brick.
#[derive(PartialEq, Eq)]
enum FenceStage {
    Fenced,
    Lifting,
    Free,
}
