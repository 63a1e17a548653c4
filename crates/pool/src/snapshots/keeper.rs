//! What the pool's leader does unasked for each started volume: it keeps the schedule, and has bricks heal their past.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mortar_logic::pool::{Volume, VolumeState};
use tokio::task::{AbortHandle, JoinSet};
use uuid::Uuid;

use super::{heal, schedule};
use crate::members::node::Node;
use crate::mortard::Mortard;

pub(super) const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Runs until dropped.
pub(crate) async fn keep(mortard: Arc<Mortard>) {
    let (mut tasks, mut kept) = (JoinSet::new(), HashMap::<Uuid, AbortHandle>::new());
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        while tasks.try_join_next().is_some() {}
        kept.retain(|_, task| !task.is_finished());
        let view = mortard.node.view();
        for volume in view.state.volumes.values().filter(|volume| is_kept(&mortard.node, volume)) {
            let (mortard, name) = (Arc::clone(&mortard), volume.name.clone());
            kept.entry(volume.id).or_insert_with(|| {
                tasks.spawn(async move {
                    let (node, work) = (&mortard.node, &mortard.observer.snapshots);
                    // Both end together, so that both are begun again. A cut that is under way runs to its end.
                    tokio::select! {
                        () = schedule::keep(node, work, &name) => {}
                        () = heal::keep(node, &name) => {}
                    }
                    work.schedule_failures.lock().remove(&name);
                })
            });
        }
    }
}

fn is_kept(node: &Node, volume: &Volume) -> bool {
    let is_serving = volume.state == VolumeState::Started && !volume.snapshots.is_closed();
    is_serving && !volume.snapshots.is_unused() && node.leads()
}

/// The volume as it is now; `None` once this node has nothing more to do for it.
pub(super) fn current(node: &Node, name: &str) -> Option<Volume> {
    node.view().state.volumes.get(name).filter(|volume| is_kept(node, volume)).cloned()
}
