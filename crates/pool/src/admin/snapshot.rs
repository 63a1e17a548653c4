//! The commands of `snapshot`.

use std::sync::Arc;

use axum::Router;
use mortar_api::snapshot::{
    ActivateSnapshot, ChangeList, ConfigureSnapshots, CreateSnapshot, DeleteSnapshots, DiffSnapshots, Holdings,
    ListSnapshots, ListedSnapshot, PathChange, SNAPSHOTS_MAX, Selection, SnapshotBrick, SnapshotList, SnapshotSettings,
    VolumeSnapshotSettings,
};
use mortar_api::volume::BrickRef;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::snapshot::{Restoring, Snapshot, SnapshotChange, SnapshotLimits};
use mortar_logic::pool::{Command, PoolConfig, Volume};

use super::routing::route;
use super::under_lock;
use crate::members::node::{Node, refusal_error};
use crate::mortard::Mortard;
use crate::snapshots::{self, AskOfSnapshots, changes, holdings, listed, measured, until_followed};

/// The changes in one answer.
const PAGE_CHANGES: usize = 5000;

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: CreateSnapshot| async move { create(&mortard.node, request).await });
    let router = route(router, |mortard, request: ListSnapshots| async move { list(&mortard.node, &request).await });
    let router =
        route(router, |mortard, request: DeleteSnapshots| async move { delete(&mortard.node, &request).await });
    let router =
        route(router, |mortard, request: ConfigureSnapshots| async move { configure(&mortard.node, request).await });
    let router = route(router, |mortard, request: DiffSnapshots| async move { diff(&mortard, &request).await });
    route(router, |mortard, request: ActivateSnapshot| async move { activate(&mortard.node, &request).await })
}

pub(super) fn internal_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    route(router, |mortard, request: AskOfSnapshots| async move { Ok(request.here(&mortard.node).await) })
}

pub(super) fn find<'a>(state: &'a PoolConfig, name: &str) -> Result<(&'a Volume, &'a Snapshot), Error> {
    state.snapshot(name).map_err(|refusal| refusal_error(&refusal.into()))
}

pub(crate) async fn create(node: &Arc<Node>, request: CreateSnapshot) -> Result<SnapshotList, Error> {
    let (own, volume) = (Arc::clone(node), request.volume.clone());
    let creating = async move {
        let mut answer = snapshots::create(&own, request).await?;
        if let Some(new) = answer.snapshots.first().filter(|new| new.origin.is_admin()) {
            let warning = heed_soft_limit(&own, new).await;
            answer.warnings.extend(warning);
        }
        Ok(answer)
    };
    under_lock(node, &volume, creating).await
}

/// Deletes the oldest snapshot that an admin has taken, if the rules say so. Returns a note for the admin.
async fn heed_soft_limit(node: &Node, new: &ListedSnapshot) -> Option<String> {
    let view = node.view();
    let (state, volume) = (&view.state, view.state.volumes.get(&new.volume)?);
    Some(match state.snapshot_to_give_up(volume) {
        _ if volume.snapshots.counted() <= state.snapshot_limits(volume).soft as usize => return None,
        None => format!(
            "Soft-limit of volume ({}) is reached. Snapshot creation is not possible once hard-limit is reached.",
            volume.name
        ),
        Some(oldest) => match snapshots::delete(node, volume, &[oldest]).await {
            Ok(()) => format!("Snapshot {} is deleted, because auto-delete is on.", oldest.name),
            Err(error) => format!("Snapshot {} is not deleted, although auto-delete is on: {error}", oldest.name),
        },
    })
}

/// The volumes that have snapshots of the selection, with these.
fn selected<'a>(state: &'a PoolConfig, of: &Selection) -> Result<Vec<(&'a Volume, Vec<&'a Snapshot>)>, Error> {
    let all = |volume: &'a Volume| (volume, volume.snapshots.kept.iter().collect::<Vec<_>>());
    let mut found = match of {
        Selection::All => state.volumes.values().map(all).collect(),
        Selection::Volume(name) => vec![all(Node::find_volume(state, name)?)],
        Selection::Name(name) => {
            let (volume, snapshot) = find(state, name)?;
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
        let space = if request.with_space { measured(node, volume).await } else { Vec::new() };
        for snapshot in snapshots {
            let bricks = bricks_of(volume, snapshot, &held);
            let mut sets = bricks.chunk_by(|one, other| one.replica_set == other.replica_set);
            if sets.any(|set| set.iter().all(|brick| brick.holds == Some(false))) {
                answer
                    .warnings
                    .push(format!("A replica set has lost its part of {}. Delete that snapshot.", snapshot.name));
            }
            answer.snapshots.push(ListedSnapshot {
                bricks,
                frees_bytes: frees(volume, snapshot, &space),
                ..listed(&view.state, volume, snapshot)
            });
        }
    }
    Ok(answer)
}

/// The sum over the replica sets of the most that a holder would free.
fn frees(volume: &Volume, snapshot: &Snapshot, measured: &[Result<Holdings, String>]) -> Option<u64> {
    let of_set = |set: usize| {
        let told =
            measured.get(volume.set_of(set * volume.layout.set_len()))?.iter().flatten().flat_map(|it| &it.frees);
        told.filter(|(number, _)| *number == snapshot.number).map(|(_, bytes)| *bytes).max()
    };
    (0..snapshot.sets).map(of_set).sum()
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

/// Under the volume's lock, so that it waits for a restore.
async fn delete(node: &Arc<Node>, request: &DeleteSnapshots) -> Result<SnapshotList, Error> {
    let (view, mut answer) = (node.view(), SnapshotList::default());
    let selected = selected(&view.state, &request.of)?;
    selected.iter().try_for_each(|(volume, snapshots)| check_not_cloned(&view.state, volume, snapshots))?;
    for (volume, snapshots) in selected {
        let (own, of, all) = (Arc::clone(node), volume.clone(), snapshots.iter().copied().cloned().collect::<Vec<_>>());
        let deleting = async move { snapshots::delete(&own, &of, &all.iter().collect::<Vec<_>>()).await };
        under_lock(node, &volume.name, deleting).await?;
        answer.snapshots.extend(snapshots.iter().map(|snapshot| listed(&view.state, volume, snapshot)));
    }
    Ok(answer)
}

/// A clone has the lock of its own volume only.
fn check_not_cloned(state: &PoolConfig, origin: &Volume, snapshots: &[&Snapshot]) -> Result<(), Error> {
    for clone in state.volumes.values().filter(|it| it.id != origin.id) {
        let Some(Restoring { snapshot, .. }) = &clone.snapshots.restoring else { continue };
        if snapshots.iter().any(|it| it.name == *snapshot) {
            let message = format!(
                "Snapshot {snapshot} is being cloned into volume {}. Wait for that, or stop and delete that volume.",
                clone.name
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
    }
    Ok(())
}

async fn activate(node: &Arc<Node>, request: &ActivateSnapshot) -> Result<SnapshotList, Error> {
    let (view, ActivateSnapshot { name, is_active, force }) = (node.view(), request.clone());
    let (volume, snapshot) = find(&view.state, &name)?;
    if snapshot.is_active == is_active && !force {
        let state = if is_active { "activated" } else { "deactivated" };
        return Err(Error::new(ErrorKind::Conflict, format!("Snapshot {name} is already {state}.")));
    }
    let change = SnapshotChange::Activate { id: snapshot.id, is_active };
    let (own, command) = (Arc::clone(node), Command::ChangeSnapshots { volume: volume.name.clone(), change });
    under_lock(node, &volume.name, async move { own.write(command).await.map(drop) }).await?;
    let number = &snapshot.number;
    until_followed(node, volume, |brick| brick.active.contains(number) == (is_active && brick.held.contains(number)))
        .await;
    Ok(SnapshotList {
        snapshots: vec![ListedSnapshot { is_active, ..listed(&view.state, volume, snapshot) }],
        warnings: Vec::new(),
    })
}

async fn configure(node: &Node, request: ConfigureSnapshots) -> Result<SnapshotSettings, Error> {
    if !request.only_asks() {
        node.write(Command::ConfigureSnapshots(request.clone())).await?;
    }
    let view = node.view();
    let volumes = match &request.volume {
        Some(name) => vec![Node::find_volume(&view.state, name)?],
        None => view.state.volumes.values().collect(),
    };
    let of = |volume: &Volume| {
        let (own, SnapshotLimits { hard, soft }) = (&volume.snapshots, view.state.snapshot_limits(volume));
        VolumeSnapshotSettings {
            name: volume.name.clone(),
            hard_limit: own.hard_limit.unwrap_or(SNAPSHOTS_MAX),
            effective_hard_limit: hard,
            soft_limit: soft,
            schedule: own.schedule,
        }
    };
    Ok(SnapshotSettings { pool: view.state.snapshot_rules, volumes: volumes.into_iter().map(of).collect() })
}

async fn diff(mortard: &Mortard, request: &DiffSnapshots) -> Result<ChangeList, Error> {
    let (view, last) = (mortard.node.view(), &mortard.observer.snapshots.changes);
    let (volume, to) = find(&view.state, &request.to)?;
    let from = request.from.as_ref().map(|name| find(&view.state, name)).transpose()?;
    if let Some((of, from)) = from.filter(|(of, from)| of.id != volume.id || from.number > to.number) {
        let why = if of.id == volume.id { "Name the older one first" } else { "They are of different volumes" };
        return Err(Error::new(
            ErrorKind::Invalid,
            format!("{} cannot be compared with {}. {why}.", from.name, to.name),
        ));
    }
    let (from, key) = (from.map(|(_, from)| from), (from.map(|(_, from)| from.id), to.id));
    let known = last.lock().take_if(|(known, _)| *known == key);
    let all: Arc<[PathChange]> = match known {
        Some((_, all)) => all,
        None => {
            let diff = changes::between(&mortard.node, volume, from, to).await?;
            tokio::task::spawn_blocking(move || diff.changes().into()).await.map_err(Error::internal)?
        }
    };
    let rest = all.get(request.skip..).unwrap_or_default();
    let (changes, is_complete) = (rest.iter().take(PAGE_CHANGES).cloned().collect(), rest.len() <= PAGE_CHANGES);
    if !is_complete {
        *last.lock() = Some((key, all));
    }
    Ok(ChangeList { changes, is_complete })
}
