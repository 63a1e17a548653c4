//! The volume's configuration in the pool, and the layers that each process builds from it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use mortar_distribute::{Distribute, Options};
use mortar_fakes::disk::Disk;
use mortar_fakes::rng::Rng;
use mortar_types::Fops;
use parking_lot::Mutex;
use tokio::sync::Notify;
use uuid::Uuid;

use crate::brick::Brick;
use crate::link::{Link, LinkHandle, LinkOptions};
use crate::net::Net;
use crate::trace::Trace;

/// The number of hosts with bricks. Bricks are assigned to them round-robin.
pub(super) const NODES: usize = 2;
/// Bricks that a run may ever have.
pub(super) const BRICKS_MAX: usize = 6;

pub(super) const CLIENTS_MAX: usize = 3;

/// What a volfile says: the bricks, and which of them are being removed.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Config {
    pub(super) version: u64,
    pub(super) bricks: Vec<usize>,
    pub(super) leaving: BTreeSet<usize>,
}

/// What all processes of one simulation share.
#[derive(Clone)]
pub(super) struct World {
    pub(super) bricks: Arc<Vec<Arc<Brick>>>,
    pub(super) net: Net,
    pub(super) trace: Trace,
    /// The options of distribute, the same in all processes.
    pub(super) options: Options,
    /// The connections of each process that lives.
    pub(super) processes: Arc<Mutex<Vec<Connections>>>,
    /// Notified to kill the rebalance process of a node.
    pub(super) movers: Arc<[Notify; NODES]>,
    /// Notified to kill a client.
    pub(super) clients: Arc<[Notify; CLIENTS_MAX]>,
    /// Bricks that have left the volume for good.
    pub(super) removed: Arc<Mutex<BTreeSet<usize>>>,
    /// Faults are over.
    pub(super) is_calm: Arc<AtomicBool>,
}

/// One process's connections, to every brick that there may ever be.
#[derive(Clone)]
pub(super) struct Connections {
    pub(super) links: Vec<Arc<Link>>,
}

pub(super) const fn node_of(brick: usize) -> usize {
    brick % NODES
}

pub(super) const fn node_uuid(node: usize) -> Uuid {
    Uuid::from_u128(node as u128 + 1)
}

fn subvolume_name(brick: usize) -> String {
    format!("v-client-{brick}")
}

impl World {
    pub(super) fn make_bricks(rng: &mut Rng, keeps_earlier: bool) -> Vec<Arc<Brick>> {
        let brick = |id| {
            let disk = Disk::new(format!("brick{id}"), rng.fork(), keeps_earlier, false);
            disk.set_node(node_uuid(node_of(id)).to_string());
            Brick::new(id, disk, false)
        };
        (0..BRICKS_MAX).map(brick).collect()
    }

    /// Starts a brick that is not running, unless it has left the volume.
    pub(super) fn start(&self, brick: usize) {
        if !self.removed.lock().contains(&brick) {
            self.bricks[brick].start();
        }
    }

    pub(super) fn note(&self, fact: u64, about: usize, text: impl FnOnce() -> String) {
        self.trace.step(&[fact, about as u64], || format!("{:>7} {}", self.net.now_ms(), text()));
    }

    /// Connects a process to all bricks. `owner` identifies its lines in the trace.
    pub(super) fn connect(&self, owner: usize, rng: &mut Rng, options: LinkOptions) -> Connections {
        let link = |brick| Link::new(owner, brick, &self.net, rng.fork(), &self.trace, options);
        let connections = Connections { links: self.bricks.iter().map(link).collect() };
        self.processes.lock().push(connections.clone());
        connections
    }

    /// Ends all connections of a process that has died.
    pub(super) fn disconnect(&self, connections: &Connections) {
        let is_same = |other: &Connections| Arc::ptr_eq(&other.links[0], &connections.links[0]);
        self.processes.lock().retain(|other| !is_same(other));
        for link in &connections.links {
            link.end();
        }
    }

    /// The layer over the bricks of `config`.
    pub(super) fn layer(&self, config: &Config, connections: &Connections) -> Arc<Distribute> {
        let options = Options {
            decommissioned: config.leaving.iter().map(|brick| subvolume_name(*brick)).collect(),
            ..self.options.clone()
        };
        Distribute::new("v-dht", connections.handles(config), options)
    }
}

impl Connections {
    pub(super) fn handles(&self, config: &Config) -> Vec<Arc<dyn Fops>> {
        let handle = |brick: &usize| Arc::new(LinkHandle(Arc::clone(&self.links[*brick]))) as Arc<dyn Fops>;
        config.bricks.iter().map(handle).collect()
    }
}
