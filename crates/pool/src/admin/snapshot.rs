//! The commands of `snapshot`.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::Router;
use mortar_api::snapshot::{
    ActivateSnapshot, CreateSnapshot, DeleteSnapshots, Holdings, ListSnapshots, ListedSnapshot, Selection,
    SnapshotBrick, SnapshotList,
};
use mortar_api::volume::BrickRef;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::snapshot::{Snapshot, SnapshotChange};
use mortar_logic::pool::{Command, PoolConfig, Volume, check};
use mortar_types::calendar::CivilTime;
use tokio::time::Instant;
use uuid::Uuid;

use super::departure::named;
use super::routing::route;
use super::volume_locks::{Scope, locked};
use crate::members::node::{Node, refusal_error};
use crate::mortard::Mortard;
use crate::snapshots::{AskOfSnapshots, cut, holdings};

/// How long a command waits until the bricks follow it, and how often it looks.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(20);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = locked(router, |it: &CreateSnapshot| Scope::of(&it.volume, []), create);
    let router = route(router, |mortard, request: ListSnapshots| async move { list(&mortard.node, &request).await });
    let router =
        route(router, |mortard, request: DeleteSnapshots| async move { delete(&mortard.node, &request).await });
    route(router, |mortard, request: ActivateSnapshot| async move { activate(&mortard.node, &request).await })
}

pub(super) fn internal_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    route(router, |mortard, request: AskOfSnapshots| async move { Ok(request.here(&mortard.node).await) })
}

fn command(volume: &Volume, change: SnapshotChange) -> Command {
    Command::ChangeSnapshots { volume: volume.name.clone(), change }
}

async fn create(mortard: Arc<Mortard>, request: CreateSnapshot) -> Result<SnapshotList, Error> {
    let (node, view) = (&mortard.node, mortard.node.view());
    let volume = Node::find_volume(&view.state, &request.volume)?;
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let CivilTime { year, month, day, hour, minute, second, .. } = CivilTime::from_seconds(now.as_secs());
    let stamp = format!("_GMT-{year}.{month:02}.{day:02}-{hour:02}.{minute:02}.{second:02}");
    let created_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    let mut snapshot = Snapshot {
        name: request.name + if request.no_timestamp { "" } else { &stamp },
        id: Uuid::new_v4(),
        // By the clock, so that it is also higher than that of a snapshot which bricks have and the pool has not recorded.
        number: created_ms.max(volume.snapshots.last + 1),
        created_ms,
        description: request.description,
        sets: volume.subvolumes(),
        is_active: false,
    };
    let adding = |snapshot: &Snapshot| command(volume, SnapshotChange::Add { snapshot: snapshot.clone() });
    check(&view.state, &adding(&snapshot)).map_err(|refusal| refusal_error(&refusal))?;
    node.write(command(volume, SnapshotChange::Prepare)).await?;
    let taken = cut::take(node, volume, snapshot.number).await?;
    snapshot.number = taken.number;
    if let Err(error) = node.write(adding(&snapshot)).await {
        // After other errors the command may still take effect.
        if matches!(error.kind, ErrorKind::Conflict | ErrorKind::Invalid | ErrorKind::NotFound) {
            cut::abandon(node, volume, snapshot.number).await;
        }
        return Err(error);
    }
    let warning =
        |(at, why): (usize, String)| format!("{} does not hold the snapshot: {why}.", named(&volume.bricks[at]));
    let listed = ListedSnapshot { of_volume: volume.snapshots.kept.len() + 1, ..listed(volume, &snapshot) };
    Ok(SnapshotList { snapshots: vec![listed], warnings: taken.left_out.into_iter().map(warning).collect() })
}

fn listed(volume: &Volume, snapshot: &Snapshot) -> ListedSnapshot {
    let Snapshot { name, id, created_ms, description, is_active, .. } = snapshot.clone();
    let (volume, of_volume) = (volume.name.clone(), volume.snapshots.kept.len());
    ListedSnapshot { name, id, volume, description, created_ms, is_active, of_volume, bricks: Vec::new() }
}

/// The volumes that have snapshots of the selection, with these.
fn selected<'a>(state: &'a PoolConfig, of: &Selection) -> Result<Vec<(&'a Volume, Vec<&'a Snapshot>)>, Error> {
    let all = |volume: &'a Volume| (volume, volume.snapshots.kept.iter().collect::<Vec<_>>());
    let mut found = match of {
        Selection::All => state.volumes.values().map(all).collect(),
        Selection::Volume(name) => vec![all(Node::find_volume(state, name)?)],
        Selection::Name(name) => {
            let (volume, snapshot) = state.snapshot(name).map_err(|refusal| refusal_error(&refusal.into()))?;
            vec![(volume, vec![snapshot])]
        }
    };
    found.retain(|(_, snapshots)| !snapshots.is_empty());
    Ok(found)
}

async fn list(node: &Node, request: &ListSnapshots) -> Result<SnapshotList, Error> {
    let (view, mut answer) = (node.view(), SnapshotList::default());
    for (volume, snapshots) in selected(&view.state, &request.of)? {
        let held = if request.with_bricks { holdings(node, volume).await } else { Vec::new() };
        for snapshot in snapshots {
            let bricks = bricks_of(volume, snapshot, &held);
            let mut sets = bricks.chunk_by(|one, other| one.replica_set == other.replica_set);
            if sets.any(|set| set.iter().all(|brick| brick.holds == Some(false))) {
                answer
                    .warnings
                    .push(format!("A replica set has lost its part of {}. Delete that snapshot.", snapshot.name));
            }
            answer.snapshots.push(ListedSnapshot { bricks, ..listed(volume, snapshot) });
        }
    }
    Ok(answer)
}

fn bricks_of(volume: &Volume, snapshot: &Snapshot, held: &[Result<Holdings, String>]) -> Vec<SnapshotBrick> {
    let set_len = volume.layout.set_len();
    let bricks = volume.bricks.iter().zip(held).enumerate().take(snapshot.sets * set_len);
    let bricks = bricks.filter(|(_, (brick, _))| !brick.arbiter).map(|(at, (brick, held))| SnapshotBrick {
        at: BrickRef { host: brick.host.clone(), path: brick.path.clone() },
        replica_set: at / set_len,
        holds: held.as_ref().ok().map(|it| it.held.contains(&snapshot.number)),
        pid: held.as_ref().ok().map(|it| it.pid),
    });
    bricks.collect()
}

async fn delete(node: &Node, request: &DeleteSnapshots) -> Result<SnapshotList, Error> {
    let (view, mut answer) = (node.view(), SnapshotList::default());
    for (volume, snapshots) in selected(&view.state, &request.of)? {
        let ids = snapshots.iter().map(|snapshot| snapshot.id).collect();
        node.write(command(volume, SnapshotChange::Delete { ids })).await?;
        until_followed(node, volume, |brick| snapshots.iter().all(|it| !brick.held.contains(&it.number))).await;
        answer.snapshots.extend(snapshots.iter().map(|snapshot| listed(volume, snapshot)));
    }
    Ok(answer)
}

async fn activate(node: &Node, request: &ActivateSnapshot) -> Result<SnapshotList, Error> {
    let (view, ActivateSnapshot { name, is_active, force }) = (node.view(), request.clone());
    let (volume, snapshot) = view.state.snapshot(&name).map_err(|refusal| refusal_error(&refusal.into()))?;
    if snapshot.is_active == is_active && !force {
        let state = if is_active { "activated" } else { "deactivated" };
        return Err(Error::new(ErrorKind::Conflict, format!("Snapshot {name} is already {state}.")));
    }
    node.write(command(volume, SnapshotChange::Activate { id: snapshot.id, is_active })).await?;
    let number = &snapshot.number;
    until_followed(node, volume, |brick| brick.active.contains(number) == (is_active && brick.held.contains(number)))
        .await;
    Ok(SnapshotList { snapshots: vec![ListedSnapshot { is_active, ..listed(volume, snapshot) }], warnings: Vec::new() })
}

/// Waits until all bricks that answer have read their new volfiles, or for [`FOLLOWED_WITHIN`].
async fn until_followed(node: &Node, volume: &Volume, has_followed: impl Fn(&Holdings) -> bool) {
    let until = Instant::now() + FOLLOWED_WITHIN;
    while !holdings(node, volume).await.iter().flatten().all(&has_followed) && Instant::now() < until {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
