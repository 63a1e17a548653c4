//! What admins do to running bricks without changing the configuration: take locks from clients, begin new logs.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Router;
use bytes::Bytes;
use mortar_api::volume::{ClearLocks, RotateLogs};
use mortar_api::{Error, ErrorKind};
use mortar_client::BrickClient;
use mortar_logic::pool::VolumeState;
use mortar_types::fop::{Getxattr, Lookup};
use mortar_types::{Context, Errno, Fops, Gfid, Outcome, Pid};

use super::brick_placement::as_listed;
use super::messages::RotateLocalLogs;
use super::routing::route;
use super::volume::owners;
use crate::connect;
use crate::members::ask::ask;
use crate::members::node::Node;
use crate::mortard::Mortard;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const ROTATE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router =
        route(router, |mortard, request: ClearLocks| async move { clear_locks(&mortard.node, &request).await });
    route(router, |mortard, request: RotateLogs| async move { rotate_logs(&mortard.node, &request).await })
}

async fn clear_locks(node: &Node, request: &ClearLocks) -> Result<Vec<String>, Error> {
    let view = node.view();
    let volume = Node::find_volume(&view.state, &request.name)?;
    if volume.state != VolumeState::Started {
        return Err(Error::new(ErrorKind::Conflict, format!("Volume {} is not started", request.name)));
    }
    let graph = connect::as_client(node, volume)?;
    let cleared = futures::future::join_all(graph.bricks().iter().map(|brick| clear_at(brick, request))).await;
    let mut lines = Vec::new();
    let mut failed = Errno::ENOTCONN;
    for cleared in cleared {
        match cleared {
            Ok(line) => lines.push(line),
            // Not an error if another brick succeeds: the file need not be on every brick.
            Err(failure) => failed = failure.errno,
        }
    }
    if lines.is_empty() {
        let message = format!("{}: {}", request.path, failed.text());
        return Err(Error::new(ErrorKind::NotFound, message));
    }
    Ok(lines)
}

async fn clear_at(brick: &Arc<BrickClient>, request: &ClearLocks) -> Outcome<String> {
    if !connect::comes_up(brick, CONNECT_TIMEOUT).await {
        return Err(Errno::ENOTCONN.into());
    }
    let (ctx, fops) = (Context::internal(Pid::SELF_HEAL_DAEMON), Arc::clone(brick) as Arc<dyn Fops>);
    let mut gfid = Gfid::ROOT;
    for name in request.path.split('/').filter(|name| !name.is_empty()) {
        let name = Bytes::from(name.to_owned());
        let lookup = Lookup { gfid: Gfid::NULL, parent: gfid, flags: 0, name, xdata: None };
        gfid = fops.fop(&ctx, lookup).await?.stat.gfid;
    }
    let key = format!("glusterfs.clrlk.{}", request.what);
    let name = Some(Bytes::from(key.clone()));
    let reply = fops.fop(&ctx, Getxattr { gfid, name, xdata: None }).await?;
    let line = reply.dict.as_ref().and_then(|dict| dict.get_str(&key));
    line.map(str::to_owned).ok_or_else(|| Errno::EPROTO.into())
}

async fn rotate_logs(node: &Node, request: &RotateLogs) -> Result<(), Error> {
    let view = node.view();
    let volume = Node::find_volume(&view.state, &request.name)?;
    let only = match &request.brick {
        Some(brick) => Some(as_listed(node, &view.state, volume, brick).await),
        None => None,
    };
    let is_meant = |host: &str, path: &str| only.as_ref().is_none_or(|brick| brick.host == host && brick.path == path);
    if let Some(brick) = &only
        && !volume.bricks.iter().any(|known| is_meant(&known.host, &known.path))
    {
        return Err(Error::new(ErrorKind::NotFound, format!("No brick {brick} in volume {}", request.name)));
    }
    for owner in owners(volume) {
        let bricks = volume.bricks.iter().filter(|brick| brick.node == owner && is_meant(&brick.host, &brick.path));
        let paths: Vec<String> = bricks.map(|brick| brick.path.clone()).collect();
        if !paths.is_empty() {
            ask(node, owner, &RotateLocalLogs { paths }, ROTATE_TIMEOUT).await?;
        }
    }
    Ok(())
}

/// Renames the log files of local bricks. A process opens a new log by itself when its file has been renamed.
pub(super) fn rotate_local_logs(node: &Node, request: &RotateLocalLogs) -> Result<(), Error> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    for path in &request.paths {
        let log = node.paths.brick_log(path);
        let mut old = log.clone().into_os_string();
        old.push(format!(".{now}"));
        match std::fs::rename(&log, old) {
            Ok(()) => {}
            // The brick logs to the journal, or has not logged anything yet.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(Error::internal(format!("{}: {error}", log.display()))),
        }
    }
    Ok(())
}
