//! A brick's way to other bricks and their snapshots: as a client, with volfiles from its own daemon.

use std::sync::Arc;

use mortar_brick::server::{OtherBricks, WantedFolder};
use mortar_brick::store::BrickDialer;
use mortar_cli::grammar::Brick;
use mortar_client::{MountedDir, getspec};
use mortar_rpc::Endpoint;
use mortar_snapshot::connect;
use mortar_snapshot::snaps::{SnapsSource, SnapsTree};
use mortar_types::{Errno, Fops};
use mortar_volume::graph::GraphOptions;

#[derive(Debug)]
struct VolumeBricks {
    server: Endpoint,
    volume: String,
}

/// `None` unless the command line gives server and volume.
pub(crate) fn source(words: &Brick) -> Option<Arc<dyn OtherBricks>> {
    Some(Arc::new(VolumeBricks { server: getspec::endpoint(words.server.as_deref()?)?, volume: words.volume.clone()? }))
}

impl VolumeBricks {
    fn options(&self, process_name: &str, key: String) -> GraphOptions {
        GraphOptions { glusterd_port: getspec::port_of(&self.server), ..GraphOptions::new(process_name, key) }
    }
}

#[async_trait::async_trait]
impl BrickDialer for VolumeBricks {
    async fn connect(&self, brick_id: &str, snapshot: Option<u64>) -> Result<Arc<dyn Fops>, Errno> {
        let key = match snapshot {
            Some(number) => format!("view/{}/{brick_id}/{number}", self.volume),
            None => format!("brick/{}/{brick_id}", self.volume),
        };
        let options = self.options("mortard", key);
        connect::graph(vec![self.server.clone()], options).await.map(|graph| graph.top).map_err(|error| {
            tracing::warn!(%error, brick_id, "cannot reach another brick");
            Errno::ENOTCONN
        })
    }
}

impl OtherBricks for VolumeBricks {
    fn snapd(&self, folder: WantedFolder) -> Arc<dyn Fops> {
        let (subdir, mounted_dir) = (folder.gfid.map(|_| folder.path), Arc::new(MountedDir::chosen(folder.gfid)));
        let (server, options) = (self.server.clone(), self.options("snapd", String::new()));
        Arc::new(SnapsTree::new(SnapsSource {
            volume: self.volume.clone(),
            servers: Box::new(move || vec![server.clone()]),
            options: GraphOptions { subdir, mounted_dir, ..options },
        }))
    }
}
