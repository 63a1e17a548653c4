//! A mount's control socket, which reports its metrics, its connections to bricks and its slow operations. The node's
//! daemon collects these if it runs; `mortar top`, `mortar trace` and `mortar metrics` ask the mounts directly.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use mortar_api::metrics::Value;
use mortar_api::process::{Reply, Request, StatusReply};
use mortar_api::status::{MOUNTS_DIR, Mount, Observed};
use mortar_observe::metrics::names;
use mortar_observe::trace;
use mortar_rpc::control::{ControlServer, Handler, serve};
use mortar_volume::switch::Switch;

use crate::bridge::Bridge;

pub(crate) struct Control {
    pub(crate) bridge: Arc<Bridge>,
    pub(crate) switch: Arc<Switch>,
    pub(crate) mount: Mount,
}

impl Control {
    /// Serves the socket until the result is dropped. `None` if it cannot be created, for example in a folder that
    /// cannot be written; the mount works without it.
    pub(crate) fn answer(self) -> Option<ControlServer> {
        let path = socket();
        let served = std::fs::create_dir_all(MOUNTS_DIR).and_then(|()| serve(&path, Arc::new(self)));
        served.inspect_err(|error| tracing::info!(%error, "nobody can look into this mount: no control socket")).ok()
    }

    fn observe(&self) -> Observed {
        let mut counted = self.bridge.counted();
        let graph = self.switch.graph();
        counted.values.extend(graph.bricks().iter().map(|brick| Value {
            label: brick.place(),
            ..names::MOUNT_BRICK.value(u64::from(brick.last_error().is_none()))
        }));
        Observed { counted, mount: Some(self.mount.clone()), ..Observed::default() }
    }
}

fn socket() -> PathBuf {
    Path::new(MOUNTS_DIR).join(format!("{}.ctl", std::process::id()))
}

#[async_trait]
impl Handler for Control {
    async fn request(&self, request: Request) -> Reply {
        match request {
            Request::Observe => Reply::Observed(Box::new(self.observe())),
            Request::Trace { slower_us } => Reply::Slow { operations: trace::listen(slower_us) },
            Request::Status { .. } => Reply::Status(StatusReply { pid: std::process::id(), ..StatusReply::default() }),
            _ => Reply::Error { message: "this is a mount, which ends with umount".to_owned() },
        }
    }
}
