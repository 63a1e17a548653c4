//! The snapshots below `.snaps`: their list, and connections to those that are in use. Nothing connects before the first use.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mortar_client::MountedDir;
use mortar_client::getspec::{GetspecError, VolfileServer};
use mortar_logic::snapshot::catalog::{self, Catalog};
use mortar_rpc::Endpoint;
use mortar_types::{Errno, Gfid, RecallGuard, Recalled, Upcall, UpcallSink};
use mortar_volume::graph::{Graph, GraphOptions};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;

use crate::connect::{self, ConnectionError};

/// After this time without use, a snapshot's connections end, and caches have forgotten a `.snaps`.
const IDLE: Duration = Duration::from_secs(60);

/// Where the snapshots of a mount come from.
pub struct SnapsSource {
    pub volume: String,
    /// The daemons to ask, as they are known now.
    pub servers: Box<dyn Fn() -> Vec<Endpoint> + Send + Sync>,
    /// Those of the mount. Its process name, port and directory count.
    pub options: GraphOptions,
}

type Connecting = Arc<OnceCell<Arc<Graph>>>;

pub(super) struct Shelf {
    source: SnapsSource,
    server: OnceCell<VolfileServer>,
    catalog: Mutex<Arc<Catalog>>,
    /// By the snapshot's number, with the time of the last use.
    graphs: Mutex<HashMap<u64, (Connecting, Instant)>>,
    /// Each `.snaps` whose names caches may have, with the time of its last use.
    shown: Mutex<HashMap<Gfid, Instant>>,
    pub(super) sink: Mutex<Option<Arc<dyn UpcallSink>>>,
}

impl Shelf {
    pub(super) fn new(source: SnapsSource) -> Arc<Self> {
        let (server, catalog, graphs, shown, sink) = Default::default();
        Arc::new(Self { source, server, catalog, graphs, shown, sink })
    }

    async fn server(self: &Arc<Self>) -> Result<&VolfileServer, Errno> {
        let connect = || async {
            let key = format!("{}/{}", catalog::SERVICE, self.source.volume);
            let server =
                connect::follow((self.source.servers)(), &key).await.map_err(|error| errno_of(&error.into()))?;
            self.learn(&server.volfile().borrow());
            tokio::spawn(keep(Arc::downgrade(self), server.volfile()));
            Ok(server)
        };
        self.server.get_or_try_init(connect).await
    }

    pub(super) async fn catalog(self: &Arc<Self>) -> Result<Arc<Catalog>, Errno> {
        self.server().await?;
        Ok(Arc::clone(&self.catalog.lock()))
    }

    /// As [`Self::catalog`], for the names in the `.snaps` of this gfid. They are recalled when they change.
    pub(super) async fn catalog_for(self: &Arc<Self>, snaps: Gfid) -> Result<Arc<Catalog>, Errno> {
        self.shown.lock().insert(snaps, Instant::now());
        self.catalog().await
    }

    fn learn(&self, text: &str) {
        let Ok(new) = text.parse().map(Arc::<Catalog>::new) else { return };
        let old = std::mem::replace(&mut *self.catalog.lock(), Arc::clone(&new));
        let stays = |number: &u64| old.bricks == new.bricks && new.snapshots.iter().any(|(it, _)| it == number);
        self.graphs.lock().retain(|number, _| stays(number));
        let [had, has] = [&old, &new].map(|catalog| catalog.snapshots.iter().collect::<BTreeSet<_>>());
        let shown: Vec<Gfid> = self.shown.lock().keys().copied().collect();
        let recall = |gfid: &Gfid, name: &str| Recalled {
            gfid: *gfid,
            flags: Recalled::TIMES,
            name: Some(name.to_owned().into()),
        };
        let names = had.symmetric_difference(&has);
        let what: Arc<[Recalled]> = names.flat_map(|(_, name)| shown.iter().map(|gfid| recall(gfid, name))).collect();
        let sink = self.sink.lock().clone().filter(|_| !what.is_empty());
        sink.inspect(|sink| sink.upcall(Upcall::Recall { id: 0, what, release: RecallGuard::default() }));
    }

    /// EIO: the snapshot is no longer shown. After ESTALE a program would take its files for removed.
    pub(super) async fn graph(self: &Arc<Self>, number: u64) -> Result<Arc<Graph>, Errno> {
        let catalog = self.catalog().await?;
        let (_, name) = catalog.snapshots.iter().find(|(known, _)| *known == number).ok_or(Errno::EIO)?;
        let connecting = {
            let mut graphs = self.graphs.lock();
            let (connecting, used) = graphs.entry(number).or_insert_with(|| (Arc::default(), Instant::now()));
            *used = Instant::now();
            Arc::clone(connecting)
        };
        let connect = || async {
            let (own, key) = (&self.source.options, format!("/snaps/{name}/{}", self.source.volume));
            let options = GraphOptions {
                subdir: own.subdir.clone(),
                mounted_dir: Arc::new(MountedDir::chosen(own.mounted_dir.gfid())),
                glusterd_port: own.glusterd_port,
                ..GraphOptions::new(&own.process_name, key)
            };
            connect::graph((self.source.servers)(), options).await.map(Arc::new).map_err(|error| errno_of(&error))
        };
        connecting.get_or_try_init(connect).await.cloned()
    }
}

/// Follows the catalog and drops what is idle, as long as the shelf is in use.
async fn keep(shelf: Weak<Shelf>, mut text: watch::Receiver<Arc<str>>) {
    while !matches!(tokio::time::timeout(IDLE, text.changed()).await, Ok(Err(_))) {
        let Some(shelf) = shelf.upgrade() else { return };
        let newest = Arc::clone(&text.borrow_and_update());
        shelf.learn(&newest);
        shelf.graphs.lock().retain(|_, (_, used)| used.elapsed() < IDLE);
        shelf.shown.lock().retain(|_, used| used.elapsed() < IDLE);
    }
}

fn errno_of(error: &ConnectionError) -> Errno {
    tracing::info!(%error, "a snapshot cannot be shown");
    match error {
        ConnectionError::Getspec(GetspecError::UnknownVolume { .. }) => Errno::ENOENT,
        _ => Errno::EIO,
    }
}
