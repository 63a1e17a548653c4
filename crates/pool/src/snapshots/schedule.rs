//! Takes and deletes the snapshots of a volume's schedule.

use std::sync::Arc;
use std::time::Duration;

use mortar_api::Error;
use mortar_api::snapshot::{CreateSnapshot, SnapshotOrigin};
use mortar_logic::pool::Volume;
use mortar_logic::snapshot::schedule::{expired, is_due};
use mortar_sys::clock::now_ms;

use super::keeper::{LOOK_EVERY, current};
use super::{SnapshotWork, create, delete};
use crate::members::node::Node;
use crate::{admin, audit};

const TRY_AGAIN: Duration = Duration::from_secs(60);

pub(super) async fn keep(node: &Arc<Node>, work: &SnapshotWork, name: &str) {
    while let Some(volume) = current(node, name) {
        match audit::on_behalf_of("schedule".to_owned(), step(node, &volume)).await {
            Ok(()) => {
                work.schedule_failures.lock().remove(name);
                tokio::time::sleep(LOOK_EVERY).await;
            }
            Err(error) => {
                tracing::warn!(volume = name, %error, "the schedule of snapshots fails");
                work.schedule_failures.lock().insert(name.to_owned(), error.message);
                tokio::time::sleep(TRY_AGAIN).await;
            }
        }
    }
}

fn is_due_now(volume: &Volume) -> bool {
    // A secondary keeps snapshots that have the primary's time.
    let at_ms = if volume.mirrors.closing().is_some() {
        volume.shown_snapshot().map(|it| it.created_ms)
    } else {
        Some(now_ms())
    };
    at_ms.is_some_and(|at_ms| is_due(volume.snapshots.schedule, &volume.snapshots.scheduled().1, at_ms))
}

async fn step(node: &Arc<Node>, volume: &Volume) -> Result<(), Error> {
    let (view, (snapshots, taken)) = (node.view(), volume.snapshots.scheduled());
    let old = expired(volume.snapshots.schedule, &taken).into_iter().map(|at| snapshots[at]);
    delete(node, volume, &old.filter(|it| !view.state.is_being_restored(it)).collect::<Vec<_>>()).await?;
    if !is_due_now(volume) {
        return Ok(());
    }
    let (own, name) = (Arc::clone(node), volume.name.clone());
    let taking = async move {
        // An earlier leader may have taken it while this one waited for the lock.
        if !own.view().state.volumes.get(&name).is_some_and(is_due_now) {
            return Ok(());
        }
        let (origin, description) = (SnapshotOrigin::Schedule, Some("scheduled".to_owned()));
        let request =
            CreateSnapshot { name: format!("auto-{name}"), volume: name, no_timestamp: false, description, origin };
        create(&own, request).await.map(drop)
    };
    admin::under_lock(node, &volume.name, taking).await
}
