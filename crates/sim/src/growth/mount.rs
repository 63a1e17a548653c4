//! A mount that switches to another graph while applications go on, as `mortar_volume::switch` does: running operations
//! end first, open files are opened again, and a listing that has begun goes on in the old graph. When a layer finds
//! signs of a newer volfile, the mount fetches it immediately.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use mortar_distribute::Distribute;
use mortar_types::fop::{Open, Release};
use mortar_types::{Context, Errno, Failure, Fd, Fops, Gfid, Outcome, Reply, Request, UpcallSink};
use parking_lot::Mutex;
use tokio::sync::{RwLock, watch};

use super::config::{Config, Connections, World};

const CREATING_FLAGS: u32 = 0o100 | 0o200 | 0o1000;

pub(super) struct Mount {
    world: World,
    pub(super) connections: Connections,
    /// The current graph. Write-locked during a switch.
    graph: RwLock<Arc<Graph>>,
    files: Mutex<Files>,
    /// The source of the newest volfile.
    volume: watch::Receiver<Config>,
}

struct Graph {
    config: Config,
    layer: Arc<Distribute>,
}

#[derive(Default)]
struct Files {
    open: BTreeMap<i64, File>,
    next: i64,
}

#[derive(Clone)]
struct File {
    gfid: Gfid,
    /// The flags of the open; `None` for a directory.
    flags: Option<u32>,
    graph: Arc<Graph>,
    fd: Fd,
}

impl Mount {
    pub(super) fn new(world: &World, connections: Connections, volume: watch::Receiver<Config>) -> Arc<Self> {
        let config = volume.borrow().clone();
        let graph = RwLock::new(Arc::new(Graph { layer: world.layer(&config, &connections), config }));
        Arc::new(Self { world: world.clone(), connections, graph, files: Mutex::default(), volume })
    }

    /// Switches to a graph for `config`, unless that is the current one.
    pub(super) async fn take(&self, config: Config) {
        let mut graph = self.graph.write().await;
        if graph.config != config {
            let layer = self.world.layer(&config, &self.connections);
            layer.inherit(&graph.layer);
            *graph = Arc::new(Graph { layer, config });
        }
    }

    /// A value that stays the same while the graph and all its connections are unchanged. `None` while a brick is away
    /// or the graph is being switched.
    pub(super) fn steadiness(&self) -> Option<u64> {
        let graph = self.graph.try_read().ok()?;
        let links = graph.config.bricks.iter().map(|brick| self.connections.links[*brick].session());
        links.sum::<Option<u64>>().map(|sum| sum.wrapping_add(graph.config.version << 40))
    }

    async fn pass(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let graph = self.graph.read().await;
        self.perform(&graph, ctx, request).await
    }

    async fn perform(&self, graph: &Arc<Graph>, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        if let Request::Release(r) = &request {
            return self.close(ctx, r.fd, request).await;
        }
        if let Request::Releasedir(r) = &request {
            return self.close(ctx, r.fd, request).await;
        }
        let opening = match &request {
            Request::Open(r) => Some((r.gfid, Some(r.flags))),
            Request::Opendir(r) => Some((r.gfid, None)),
            Request::Create(r) => Some((Gfid::NULL, Some(r.flags))),
            _ => None,
        };
        let graph = match request.fd_mut().filter(|fd| !fd.is_anonymous()) {
            Some(fd) => {
                let file = self.binding(graph, ctx, *fd).await?;
                *fd = file.fd;
                file.graph
            }
            None => Arc::clone(graph),
        };
        let mut reply = graph.layer.call(ctx, request).await?;
        match (&mut reply, opening) {
            (Reply::OpenReply(reply), Some((gfid, flags))) => {
                reply.fd = self.register(File { gfid, flags, graph, fd: reply.fd });
            }
            (Reply::CreateReply(reply), Some((_, flags))) => {
                reply.fd = self.register(File { gfid: reply.stat.gfid, flags, graph, fd: reply.fd });
            }
            _ => {}
        }
        Ok(reply)
    }

    fn register(&self, file: File) -> Fd {
        let mut files = self.files.lock();
        files.next += 1;
        let fd = files.next;
        files.open.insert(fd, file);
        Fd(fd)
    }

    async fn close(&self, ctx: &Context, fd: Fd, mut request: Request) -> Outcome<Reply> {
        let file = self.files.lock().open.remove(&fd.0).ok_or(Errno::EBADF)?;
        if let Some(fd) = request.fd_mut() {
            *fd = file.fd;
        }
        file.graph.layer.call(ctx, request).await
    }

    /// The open file behind `fd`. A file that is open in an older graph is opened again in `graph`.
    async fn binding(&self, graph: &Arc<Graph>, ctx: &Context, fd: Fd) -> Outcome<File> {
        let file = self.files.lock().open.get(&fd.0).cloned().ok_or(Errno::EBADF)?;
        let Some(flags) = file.flags.filter(|_| !Arc::ptr_eq(&file.graph, graph)) else { return Ok(file) };
        let open = Open { gfid: file.gfid, flags: flags & !CREATING_FLAGS, xdata: None };
        let layer: &dyn Fops = &*graph.layer;
        let now = File { fd: layer.fop(ctx, open).await?.fd, graph: Arc::clone(graph), ..file };
        let old = self.files.lock().open.insert(fd.0, now.clone());
        if let Some(old) = old {
            let release = Release { gfid: old.gfid, fd: old.fd, xdata: None };
            // The result of the release does not matter.
            drop(old.graph.layer.call(ctx, release.into()).await);
        }
        Ok(now)
    }
}

#[async_trait]
impl Fops for Mount {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let asking = Context { takes_volfiles: true, ..ctx.clone() };
        let outcome = self.pass(&asking, request.clone()).await;
        if !outcome.as_ref().is_err_and(Failure::is_outdated) {
            return outcome;
        }
        let newest = self.volume.borrow().clone();
        self.take(newest).await;
        self.pass(ctx, request).await
    }

    fn subscribe(&self, _sink: Arc<dyn UpcallSink>) {}

    fn is_up(&self) -> bool {
        true
    }

    fn name(&self) -> &str {
        "v"
    }
}
