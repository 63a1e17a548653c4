//! What the node's daemon may ask over the control socket.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use mortar_api::process::{Reply, Request, StatusReply};
use mortar_api::quota::QuotaQuestion;
use mortar_api::snapshot::SnapshotQuestion;
use mortar_rpc::control::Handler;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use uuid::Uuid;

use super::{Event, Running, file_system};
use crate::options::BrickOptions;
use crate::server::Brick;
use crate::store::Store;
use crate::upcall::PromiseLayer;

pub(super) struct Control {
    path: PathBuf,
    volume_id: Uuid,
    port: u16,
    brick: Arc<Brick>,
    store: Arc<Store>,
    upcall: Arc<PromiseLayer>,
    events: mpsc::Sender<Event>,
    /// The runtime that serves clients. Work that may wait for the disk runs there.
    serving: Handle,
}

impl Control {
    /// Must be called in the runtime that serves clients.
    pub(super) fn new(options: &BrickOptions, port: u16, running: &Running, events: mpsc::Sender<Event>) -> Self {
        Self {
            path: options.store.root.clone(),
            volume_id: Uuid::from_bytes(options.store.volume_id.0),
            port,
            brick: Arc::clone(&running.brick),
            store: Arc::clone(&running.store),
            upcall: Arc::clone(&running.stack.upcall),
            events,
            serving: Handle::current(),
        }
    }

    async fn status(&self, detail: bool, clients: bool) -> StatusReply {
        let path = self.path.clone();
        let detail = match detail {
            // The file system may block for a long time.
            true => tokio::task::spawn_blocking(move || file_system::detail(&path)).await.ok().flatten(),
            false => None,
        };
        StatusReply {
            pid: std::process::id(),
            port: Some(self.port),
            brick_path: Some(self.path.clone()),
            volume_id: Some(self.volume_id),
            detail,
            clients: if clients { self.brick.clients() } else { Vec::new() },
        }
    }

    async fn files(&self, limit: usize) -> Reply {
        let brick = Arc::clone(&self.brick);
        match self.serving.spawn(async move { brick.busiest(limit).await }).await {
            Ok(files) => Reply::Files { files },
            Err(_) => Reply::Error { message: "the brick is ending".to_owned() },
        }
    }

    async fn quota(&self, question: QuotaQuestion) -> Reply {
        if question == QuotaQuestion::Flush {
            let upcall = Arc::clone(&self.upcall);
            // This fails only when the brick ends.
            let _ = self.serving.spawn(async move { drop(upcall.change_rules().await) }).await;
        }
        match self.store.answer(question).await {
            Ok(answer) => Reply::Quota { answer },
            Err(message) => Reply::Error { message },
        }
    }

    async fn snapshot(&self, question: SnapshotQuestion) -> Reply {
        match self.serving.spawn(Arc::clone(&self.brick).answer(question)).await {
            Ok(Ok(answer)) => Reply::Snapshot { answer },
            Ok(Err(errno)) => Reply::Error { message: errno.text().to_owned() },
            Err(_) => Reply::Error { message: "the brick is ending".to_owned() },
        }
    }

    async fn send(&self, event: Event) -> Reply {
        match self.events.send(event).await {
            Ok(()) => Reply::Ok,
            Err(_) => Reply::Error { message: "the brick is ending already".to_owned() },
        }
    }
}

#[async_trait]
impl Handler for Control {
    async fn request(&self, request: Request) -> Reply {
        match request {
            Request::Status { detail, clients } => Reply::Status(self.status(detail, clients).await),
            Request::Terminate => self.send(Event::Terminate).await,
            Request::Reload => self.send(Event::Reload).await,
            Request::Observe => Reply::Observed(Box::new(self.brick.observe())),
            Request::ServedHosts => Reply::ServedHosts { hosts: self.brick.served_hosts() },
            Request::Files { limit } => self.files(limit).await,
            Request::Quota { question } => self.quota(question).await,
            Request::Snapshot { question } => self.snapshot(question).await,
            Request::Scrub { starts } => match self.store.scrub_report(starts) {
                Some(report) => Reply::Scrub(Box::new(report)),
                None => Reply::Error { message: "it keeps no checksums; see its log".to_owned() },
            },
            _ => Reply::Error { message: "this is a brick, not the heal daemon".to_owned() },
        }
    }
}
