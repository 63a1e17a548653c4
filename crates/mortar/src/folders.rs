//! Brings the directories that clients mount to a new brick: the brick looks them up as a client of its own volume.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use mortar_brick::server::{FolderSource, WantedFolder};
use mortar_cli::grammar::Brick;
use mortar_client::getspec::{self, GetspecOptions, VolfileServer};
use mortar_rpc::Endpoint;
use mortar_types::{ClientId, Errno, Fops};
use mortar_volume::graph::{Graph, GraphOptions};
use mortar_wire::volfile::Volfile;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// How long a client's handshake waits. The lookup goes on, and the client comes again.
const AWAITED_FOR: Duration = Duration::from_millis(800);
const CONNECTS_WITHIN: Duration = Duration::from_secs(3);
const ENDS_WITHIN: Duration = Duration::from_secs(30);
/// The mount of a removed directory asks for it every few seconds, and each search connects to all bricks.
const MISSING_FOR: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct VolumeFolders {
    server: Endpoint,
    volume: String,
    /// The directories that the volume lacked, and when. Locked during a search, so that one runs at a time.
    missing: Arc<Mutex<HashMap<WantedFolder, Instant>>>,
}

/// `None` unless the command line gives server and volume.
pub(crate) fn source(words: &Brick) -> Option<Arc<dyn FolderSource>> {
    let (server, volume) = (getspec::endpoint(words.server.as_deref()?)?, words.volume.clone()?);
    Some(Arc::new(VolumeFolders { server, volume, missing: Arc::default() }))
}

impl VolumeFolders {
    /// Returns false if the volume has no such directory.
    async fn look_up(&self, folder: &WantedFolder) -> Result<bool> {
        // A volume of one replica set has no such volfile. There the heal makes the directory.
        let id = format!("rebalance/{}", self.volume);
        let server = VolfileServer::connect(GetspecOptions::new(vec![self.server.clone()], id.clone())).await?;
        let volfile = Volfile::parse(&server.volfile().borrow())?;
        let options =
            GraphOptions { glusterd_port: getspec::port_of(&self.server), ..GraphOptions::new("rebalance", id) };
        let graph = Graph::build(&volfile, options)?;
        graph.wait_up(CONNECTS_WITHIN).await?;
        let bricks: Vec<&dyn Fops> = graph.bricks().iter().map(|brick| &**brick as &dyn Fops).collect();
        let found = folder.find(&graph.top, ClientId::default(), &bricks).await;
        for set in graph.sets() {
            set.layer.quiesce().await;
        }
        Ok(found != Err(Errno::ENOENT))
    }
}

#[async_trait::async_trait]
impl FolderSource for VolumeFolders {
    async fn fetch(self: Arc<Self>, folder: &WantedFolder) {
        let folder = folder.clone();
        let search = async move {
            let mut missing = Arc::clone(&self.missing).lock_owned().await;
            missing.retain(|_, at| at.elapsed() < MISSING_FOR);
            if missing.contains_key(&folder) {
                return;
            }
            let search = tokio::spawn(async move {
                match timeout(ENDS_WITHIN, self.look_up(&folder)).await {
                    Ok(Ok(false)) => _ = missing.insert(folder, Instant::now()),
                    Ok(Err(error)) => {
                        tracing::debug!(path = folder.path, %error, "a mounted directory was not looked up");
                    }
                    Ok(Ok(true)) | Err(_) => {}
                }
            });
            drop(search.await);
        };
        let _ = timeout(AWAITED_FOR, search).await;
    }
}
