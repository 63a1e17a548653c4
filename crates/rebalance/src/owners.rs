//! Which nodes have a subvolume's bricks, as the bricks report. This decides which node moves a file.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use mortar_logic::rebalance::share;
use mortar_types::fop::Getxattr;
use mortar_types::{Fops, Gfid, SubvolId, SubvolMap, keys};
use parking_lot::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

use super::{Mover, Subvolume};

/// A brick may be replaced by one of another node, or die without being noticed.
const AGE_MAX: Duration = Duration::from_secs(5);

pub(super) struct Owners {
    node: Uuid,
    known: Mutex<Option<BrickOwners>>,
}

#[derive(Clone)]
struct BrickOwners {
    at: Instant,
    /// Whether each brick was up when the nodes were asked for.
    up: Vec<bool>,
    nodes: Arc<SubvolMap<Vec<Option<Uuid>>>>,
}

/// Decides which files and directories this node is responsible for.
#[derive(Clone)]
pub(super) struct Share {
    node: Uuid,
    nodes: Arc<SubvolMap<Vec<Option<Uuid>>>>,
}

impl Share {
    pub(super) fn has(&self, gfid: Gfid, at: SubvolId) -> bool {
        share::is_ours(gfid, &self.nodes[at], self.node)
    }

    /// Whether any file of the subvolume can be ours to move.
    pub(super) fn has_any(&self, at: SubvolId) -> bool {
        self.nodes[at].contains(&Some(self.node))
    }

    pub(super) fn have_a_host_in_common(&self, one: SubvolId, other: SubvolId) -> bool {
        self.nodes[one].iter().any(|node| node.is_some() && self.nodes[other].contains(node))
    }

    /// Whether this node finishes the directory, when no file in it has to move.
    pub(super) fn keeps(&self, directory: Gfid) -> bool {
        let nodes = self.nodes.iter().flat_map(|(_, nodes)| nodes.iter().flatten().copied());
        share::keeper(directory, nodes) == Some(self.node)
    }
}

impl Owners {
    pub(super) const fn new(node: Uuid) -> Self {
        Self { node, known: Mutex::new(None) }
    }

    /// The current state, or one that is a few seconds old if no brick was lost since.
    pub(super) async fn share(&self, subvolumes: &SubvolMap<Subvolume>) -> Share {
        let up: Vec<bool> = subvolumes.iter().flat_map(|(_, at)| at.bricks()).map(|brick| brick.is_up()).collect();
        let known = self.known.lock().clone();
        if let Some(known) = known.filter(|known| known.up == up && known.at.elapsed() < AGE_MAX) {
            return Share { node: self.node, nodes: known.nodes };
        }
        let asked = subvolumes.iter().map(|(_, subvolume)| join_all(subvolume.bricks().map(node_of)));
        let nodes = Arc::new(SubvolMap::from(join_all(asked).await));
        *self.known.lock() = Some(BrickOwners { at: Instant::now(), up, nodes: Arc::clone(&nodes) });
        Share { node: self.node, nodes }
    }
}

/// The node that has this brick. `None` if the brick does not answer.
async fn node_of(brick: &Arc<dyn Fops>) -> Option<Uuid> {
    if !brick.is_up() {
        return None;
    }
    let name = Some(Bytes::from_static(keys::NODE_UUID.as_bytes()));
    let reply = brick.fop(&Mover::new().ctx, Getxattr { gfid: Gfid::ROOT, name, xdata: None }).await.ok()?;
    reply.dict?.get_str(keys::NODE_UUID)?.parse().ok()
}
