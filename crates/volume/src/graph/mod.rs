//! From a volfile to a running stack of layers.
//!
//! Each section of the volfile becomes a layer over the layers of its subvolumes; the last section is the top. A type
//! that is not known is an error. A graph does not change; [`Graph::plan`] begins the one that takes its place, and
//! [`crate::switch`] changes over while applications go on.

mod build;
mod kind;
pub mod lead;
mod leave;
mod overrides;
mod wait;
mod wiring;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mortar_client::section::BadValue;
use mortar_client::{BrickClient, Identity, MountedDir, OptionsError};
use mortar_distribute::{self as distribute, Distribute};
use mortar_replicate::{self as replicate, Replicate};
use mortar_set::SetLayer;
use mortar_types::Fops;
use mortar_wire::volfile::{Volfile, VolfileVolume};

pub use build::Plan;
pub(crate) use build::is_same;
pub use overrides::{BadLayerOption, LayerOption};
pub use wait::WaitError;
pub use wiring::Wiring;

/// The kind of process that a graph belongs to. It decides when a replica set may go on without a brick.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GraphUser {
    Client,
    /// Makes changes for clients that change the same files ([`mortar_types::Abilities::leads`]).
    Lead,
    Mover,
}

/// Options of a graph that come from the process instead of the volfile.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GraphOptions {
    /// What bricks show as the client's kind: `fuse`, `glustershd`.
    pub process_name: String,
    /// The key with which the volfile was fetched, such as `/imap0`.
    pub volfile_key: String,
    /// The directory that becomes the root.
    pub subdir: Option<String>,
    /// Passes from graph to graph ([`mortar_client::Options::mounted_dir`]).
    pub mounted_dir: Arc<MountedDir>,
    /// Overrides the volfile's `ping-timeout`, and may be less than a second.
    pub ping_timeout: Option<Duration>,
    /// The port at which the bricks' hosts are asked for brick ports, if not 24007.
    pub glusterd_port: Option<u16>,
    /// Batches calls, for a process that makes hundreds at a time ([`mortar_rpc::client::ConnectOptions::gather`]).
    pub gather: bool,
    pub user: GraphUser,
    /// How long the caches above keep a reply ([`mortar_client::Options::believes`]).
    pub believes: Option<Duration>,
    /// Layer options that override the volfile's.
    pub layer_options: Vec<LayerOption>,
}

impl GraphOptions {
    pub fn new(process_name: impl Into<String>, volfile_key: impl Into<String>) -> Self {
        Self {
            process_name: process_name.into(),
            volfile_key: volfile_key.into(),
            subdir: None,
            mounted_dir: Arc::default(),
            ping_timeout: None,
            glusterd_port: None,
            gather: false,
            user: GraphUser::Client,
            believes: None,
            layer_options: Vec::new(),
        }
    }
}

/// Why a volfile cannot be run.
#[derive(Debug, thiserror::Error)]
pub enum GraphError {
    #[error("the volfile is empty")]
    Empty,
    #[error(transparent)]
    Client(#[from] OptionsError),
    #[error(transparent)]
    Replicate(#[from] replicate::OptionsError),
    #[error(transparent)]
    Distribute(#[from] distribute::OptionsError),
    #[error(transparent)]
    BadValue(#[from] BadValue),
    #[error("volume {name}: type {kind} is not known")]
    UnknownType { name: String, kind: String },
    #[error("volume {name}: {what} is not served yet")]
    NotServed { name: String, what: &'static str },
    #[error("volume {name}: type {kind} needs {expected}, the volfile gives it {found} subvolumes")]
    Subvolumes { name: String, kind: String, expected: &'static str, found: usize },
}

/// Bricks of a graph that hold one tree together.
#[derive(Clone)]
pub struct BrickSet {
    pub section: VolfileVolume,
    pub layer: Arc<dyn SetLayer>,
    /// The layers below, in the order of the section's subvolumes.
    pub children: Vec<Arc<dyn Fops>>,
    /// The same as connections over the network. Empty with a [`Wiring`].
    pub bricks: Vec<Arc<BrickClient>>,
    pub redundancy: Redundancy,
}

/// How the contents lie on the bricks of a set. Only heals need to know, and match on it without a default.
#[derive(Clone)]
pub enum Redundancy {
    /// `returned`: which bricks are back after a power cut.
    Replicas { layer: Arc<Replicate>, returned: Arc<replicate::Returned> },
}

/// A running stack. Dropping it (and every handle of its top) ends its connections.
pub struct Graph {
    /// What a mount sends its fops to. A volfile whose last section only collects subvolumes (heald's) has its first
    /// subvolume here; use [`Self::sets`].
    pub top: Arc<dyn Fops>,
    volfile: Volfile,
    window_bytes: usize,
    snapshot_directory: Option<bytes::Bytes>,
    options: GraphOptions,
    wiring: Option<Arc<dyn Wiring>>,
    bricks: Vec<Arc<BrickClient>>,
    sets: Vec<BrickSet>,
    /// The layers by section name, so that the next graph can reuse them.
    layers: HashMap<String, build::Layer>,
}

impl std::fmt::Debug for Graph {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Graph").field("top", &self.top.name()).field("bricks", &self.bricks).finish_non_exhaustive()
    }
}

impl Graph {
    /// Builds the layers; the bricks begin to connect. Must be called within a tokio runtime.
    pub fn build(volfile: &Volfile, options: GraphOptions) -> Result<Self, GraphError> {
        Plan::new(volfile, options, None, None)?.finish(None)
    }

    /// Like [`Self::build`], but this graph and those that take its place make no connections of their own.
    pub fn build_with(volfile: &Volfile, options: GraphOptions, wiring: Arc<dyn Wiring>) -> Result<Self, GraphError> {
        Plan::new(volfile, options, Some(wiring), None)?.finish(None)
    }

    /// Begins the graph that is to take this one's place: bricks that both have are shared from now on, with the new
    /// volfile's options, and new ones begin to connect.
    pub fn plan(&self, volfile: &Volfile) -> Result<Plan, GraphError> {
        Plan::new(volfile, self.options.clone(), self.wiring.clone(), Some(self))
    }

    /// All brick connections, in the volfile's order.
    pub fn bricks(&self) -> &[Arc<BrickClient>] {
        &self.bricks
    }

    pub fn sets(&self) -> &[BrickSet] {
        &self.sets
    }

    /// The distribute layer, if the graph has one. Rebalance needs it.
    pub fn distribute(&self) -> Option<&Arc<Distribute>> {
        self.layers.values().find_map(|layer| layer.distribute.as_ref())
    }

    /// How many bytes of a file may be answered before the bricks have them (`performance.write-behind-window-size`); 0: changes are waited
    /// for.
    pub const fn window_bytes(&self) -> usize {
        self.window_bytes
    }

    /// The name that stands for `.snaps`, if the volume shows its snapshots (`features.uss`).
    pub fn snapshot_directory(&self) -> Option<bytes::Bytes> {
        self.snapshot_directory.clone()
    }

    /// The number of the snapshot that the graph reads. For a secondary's mount it changes from graph to graph.
    pub fn snapshot(&self) -> Option<u64> {
        snapshot_of(&self.volfile)
    }

    pub const fn options(&self) -> &GraphOptions {
        &self.options
    }

    pub const fn volfile(&self) -> &Volfile {
        &self.volfile
    }
}

pub(crate) fn snapshot_of(volfile: &Volfile) -> Option<u64> {
    let brick = volfile.volumes.iter().find_map(|section| section.option("remote-subvolume"))?;
    mortar_logic::snapshot::split_view_name(brick).1
}

/// Checks whether a volfile could be run, without connecting to any brick.
pub fn check(volfile: &Volfile) -> Result<(), GraphError> {
    build::check_all(volfile, &GraphOptions::new("check", ""), &Identity::of_process("localhost"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(text: &str) -> Result<Graph, GraphError> {
        Graph::build(&Volfile::parse(text).unwrap(), GraphOptions::new("fuse", "/v"))
    }

    fn sentence(text: &str) -> String {
        build(text).unwrap_err().to_string()
    }

    const CLIENT: &str = "volume c\n type protocol/client\n option remote-host 127.0.0.1\n option remote-port 1\n \
                          option remote-subvolume /b\nend-volume\n";

    #[tokio::test]
    async fn the_ping_timeout_of_the_group_virt_is_no_wish_for_patience() {
        let seconds = |timeout: u32, above: &str| {
            let client = CLIENT.replace("end-volume", &format!(" option ping-timeout {timeout}\nend-volume"));
            build(&(client + above)).unwrap().bricks()[0].ping_timeout().as_secs()
        };
        let sharded = "volume s\n type features/shard\n subvolumes c\nend-volume\n";
        assert_eq!([seconds(20, sharded), seconds(21, sharded), seconds(20, "")], [1, 21, 20]);
    }

    #[tokio::test]
    async fn real_volfiles_of_replicated_volumes_become_graphs() {
        let fixtures = [
            include_str!("../../../wire/tests/fixtures/volfiles/replica2.client.vol"),
            include_str!("../../../wire/tests/fixtures/volfiles/replica3.client.vol"),
            include_str!("../../../wire/tests/fixtures/volfiles/arbiter.client.vol"),
        ];
        for (text, bricks) in fixtures.into_iter().zip([2, 3, 3]) {
            let graph = build(text).unwrap();
            assert_eq!((graph.bricks().len(), graph.sets().len()), (bricks, 1));
            assert_eq!(graph.sets()[0].bricks.len(), bricks);
            assert!(!graph.top.is_up());
        }
        let both =
            build(include_str!("../../../wire/tests/fixtures/volfiles/distributed-replicate.client.vol")).unwrap();
        assert_eq!((both.bricks().len(), both.sets().len()), (4, 2));
        assert_eq!(both.distribute().map(|layer| layer.subvolumes().len()), Some(2));
        let shd = build(include_str!("../../../wire/tests/fixtures/volfiles/distributed-replicate.shd.vol")).unwrap();
        assert_eq!((shd.bricks().len(), shd.sets().len()), (4, 2));
        let single = build(include_str!("../../../wire/tests/fixtures/volfiles/single-brick.client.vol")).unwrap();
        assert_eq!((single.bricks().len(), single.sets().len()), (1, 0));
    }

    #[tokio::test]
    async fn changes_are_answered_early_unless_write_behind_is_off() {
        let text = include_str!("../../../wire/tests/fixtures/volfiles/replica2.client.vol");
        let window_bytes = |text: &str| build(text).unwrap().window_bytes();
        const KIND: &str = "type performance/write-behind";
        assert_eq!(window_bytes(text), 1 << 20);
        assert_eq!(window_bytes(&text.replace(KIND, &format!("{KIND}\n option cache-size 512KB"))), 512 << 10);
        assert_eq!(window_bytes(&text.replace(KIND, "type performance/io-cache")), 0);
    }

    #[tokio::test]
    async fn what_cannot_be_served_gets_a_sentence() {
        let fixture = include_str!("../../../wire/tests/fixtures/volfiles/disperse.client.vol");
        assert!(sentence(fixture).ends_with("erasure coding (disperse) is not served yet"));
        let over = |kind: &str, below: &str| format!("{CLIENT}volume t\n type {kind}\n{below}end-volume\n");
        assert_eq!(sentence(&over("features/magic", " subvolumes c\n")), "volume t: type features/magic is not known");
        assert_eq!(
            sentence(&over("features/utime", "")),
            "volume t: type features/utime needs one, the volfile gives it 0 subvolumes"
        );
        assert!(sentence(&over("features/cdc", " subvolumes c\n")).contains("compression"));
        let tiny_pieces = over("features/shard", " option shard-block-size 1KB\n subvolumes c\n");
        assert!(sentence(&tiny_pieces).ends_with("expected a size from 4MB to 4TB"));
        assert!(sentence("volume c\n type protocol/client\nend-volume").contains("remote-host is missing"));
    }

    #[tokio::test]
    async fn a_graph_takes_over_what_is_the_same() {
        let replica3 = include_str!("../../../wire/tests/fixtures/volfiles/replica3.client.vol");
        let before = build(replica3).unwrap();
        let next = |text: &str| before.plan(&Volfile::parse(text).unwrap()).unwrap();
        let plan = next(&replica3.replace("cache-timeout 1", "cache-timeout 2"));
        assert_eq!(plan.replaced(&before).count(), 0);
        let same = plan.finish(Some(&before)).unwrap();
        assert!(Arc::ptr_eq(&same.sets()[0].layer, &before.sets()[0].layer));
        // The afr section differs: the layer is made anew over the same connections.
        let plan = next(
            &replica3
                .replace("option use-compound-fops off", "option use-compound-fops off\n    option eager-lock off"),
        );
        assert_eq!(plan.replaced(&before).count(), 1);
        let other = plan.finish(Some(&before)).unwrap();
        assert!(!Arc::ptr_eq(&other.sets()[0].layer, &before.sets()[0].layer));
        for (old, new) in before.bricks().iter().zip(other.bricks()) {
            assert!(Arc::ptr_eq(old, new));
        }
    }

    #[tokio::test]
    async fn another_brick_is_another_connection_and_a_renamed_one_is_not() {
        let before = build(CLIENT).unwrap();
        let next = |text: &str| before.plan(&Volfile::parse(text).unwrap()).unwrap().finish(Some(&before)).unwrap();
        let renamed = next(&CLIENT.replace("volume c", "volume d"));
        assert!(Arc::ptr_eq(&before.bricks()[0], &renamed.bricks()[0]));
        let replaced = next(&CLIENT.replace("remote-subvolume /b", "remote-subvolume /c"));
        assert!(!Arc::ptr_eq(&before.bricks()[0], &replaced.bricks()[0]));
    }

    #[tokio::test]
    async fn waiting_ends_with_the_reason() {
        let graph = build(CLIENT).unwrap();
        let error = graph.wait_up(Duration::from_millis(50)).await.unwrap_err();
        assert!(error.to_string().contains("cannot connect to 127.0.0.1:1"), "{error}");
    }
}
