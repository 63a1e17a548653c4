//! One node's part of a job: a process `mortar rebalance`, started again for as long as it dies before it is done.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_api::rebalance::{Mode, Progress};
use mortar_fakes::rng::Rng;
use mortar_logic::pace::throttle::Level;
use mortar_rebalance::crawl::{self, Job, JobControl};
use mortar_rebalance::{CheckpointStore, Subvolume, Volume};
use parking_lot::Mutex;
use uuid::Uuid;

use super::config::{Config, Connections, World, node_uuid};
use crate::link::LinkOptions;

/// The first mover's number in the trace, which sets movers apart from clients.
const OWNER: usize = 20;

/// A node's checkpoint, on a disk that loses nothing.
#[derive(Default, Debug)]
pub(crate) struct Shelf(Mutex<Option<Bytes>>);

#[async_trait]
impl CheckpointStore for Shelf {
    async fn read(&self) -> io::Result<Vec<u8>> {
        self.0.lock().as_ref().map(|text| text.to_vec()).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    async fn replace(&self, text: Vec<u8>) -> io::Result<()> {
        *self.0.lock() = Some(text.into());
        Ok(())
    }
}

/// What one node is to do.
#[derive(Clone)]
pub(super) struct Part {
    pub(super) node: usize,
    pub(super) mode: Mode,
    pub(super) task: Uuid,
    pub(super) level: Level,
    pub(super) config: Config,
    pub(super) shelf: Arc<Shelf>,
    pub(super) link_options: LinkOptions,
}

impl Part {
    /// Runs the part to its end, and restarts the process whenever it is killed.
    pub(super) async fn run(self, world: World, mut rng: Rng) -> Progress {
        loop {
            let connections = world.connect(OWNER + self.node, &mut rng, self.link_options);
            let desk = JobControl::new(self.mode, false);
            let running = crawl::run(self.job(), self.volume(&world, &connections), Arc::clone(&desk));
            let mut running = tokio::spawn(running);
            let killed = world.movers[self.node].notified();
            let done = tokio::select! {
                biased;
                ended = &mut running => ended.is_ok(),
                () = killed => false,
            };
            world.disconnect(&connections);
            if done {
                return desk.progress();
            }
            running.abort();
            world.note(50, self.node, || format!("rebalance of node {} is dead", self.node));
            tokio::time::sleep(Duration::from_millis(rng.between(5, 2_000))).await;
        }
    }

    fn job(&self) -> Job {
        Job {
            mode: self.mode,
            task: self.task,
            node: node_uuid(self.node),
            path: None,
            dry_run: false,
            checkpoint: Arc::clone(&self.shelf) as Arc<dyn CheckpointStore>,
            level: self.level,
        }
    }

    fn volume(&self, world: &World, connections: &Connections) -> Volume {
        let layer = world.layer(&self.config, connections);
        let subvolumes: Vec<Subvolume> = layer.subvolumes().into_iter().map(Subvolume::plain).collect();
        Volume { layer, subvolumes: subvolumes.into() }
    }
}
