//! `snapshot restore` and `snapshot clone`. The daemon that is asked copies, as a client of the volume (ADR 34).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use mortar_api::bitrot::{BitrotChange, ScrubSettings};
use mortar_api::snapshot::{
    CloneSnapshot, CopiedSnapshot, CopyProgress, CreateSnapshot, GetCopyProgress, RestoreSnapshot, SnapshotOrigin,
};
use mortar_api::volume::{BrickRef, Create};
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::snapshot::{Restoring, Snapshot, SnapshotChange};
use mortar_logic::pool::{Brick, Command, NewBrick, Volume, VolumeState, bitrot, fence};
use mortar_logic::snapshot::diff::VolumeDiff;
use mortar_snapshot::restore::{Restore, RestoreError, check_path};
use mortar_volume::graph::Graph;
use parking_lot::Mutex;

use super::brick_placement::{self, PREPARE_TIMEOUT};
use super::inspection::AskIsVacant;
use super::routing::route;
use super::snapshot::find;
use super::volume::{api_layout, settle};
use super::volume_locks::{Scope, hold};
use super::{doors, under_lock};
use crate::members::ask::ask;
use crate::members::node::{Node, refusal_error};
use crate::mortard::Mortard;
use crate::snapshots::{self, changes, listed, stamped};
use crate::{connect, observe};

const UNDO_PREFIX: &str = "undo-";
/// The options that a clone does not get: they are set by other commands, or would keep the copy from being written.
const NOT_CLONED: [&str; 6] = [
    "features.quota",
    "features.inode-quota",
    "features.read-only",
    "features.worm",
    "cluster.granular-entry-heal",
    fence::OPTION,
];

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: RestoreSnapshot| async move {
        let volume = find(&mortard.node.view().state, &request.name)?.0.name.clone();
        under_lock(&Arc::clone(&mortard.node), &volume, restore(mortard, request)).await
    });
    let router = route(router, |mortard, mut request: CloneSnapshot| async move {
        if request.bricks.is_empty() {
            request.bricks = bricks_beside(&mortard, &request).await?;
        }
        let scope = Scope::of(&request.clone, &request.bricks);
        hold(Arc::clone(&mortard.node), scope, Box::pin(clone(mortard, request))).await
    });
    route(
        router,
        |mortard, request: GetCopyProgress| async move { Ok(mortard.observer.snapshots.progress(&request.name)) },
    )
}

async fn restore(mortard: Arc<Mortard>, request: RestoreSnapshot) -> Result<CopiedSnapshot, Error> {
    let (node, view) = (&mortard.node, mortard.node.view());
    let (volume, snapshot) = find(&view.state, &request.name)?;
    let (name, path) = (&volume.name, request.path.as_deref().map(clean).transpose()?);
    volume.check_is_primary().map_err(|refusal| refusal_error(&refusal.into()))?;
    let is_closed = volume.state != VolumeState::Started || volume.snapshots.is_closed();
    if path.is_none() && !is_closed {
        let message =
            format!("Volume ({name}) has been started. Volume needs to be stopped before restoring a snapshot.");
        let hint = format!("To restore it under its mounts: mortar snapshot restore {} path /", snapshot.name);
        return Err(Error::new(ErrorKind::Conflict, message).with_hint(hint));
    }
    let running = mortard.observer.snapshots.begin_copy(&snapshot.name, name);
    let (restoring, earlier) =
        (Restoring { snapshot: request.name, path: path.clone(), is_closed }, &volume.snapshots.restoring);
    let path = path.unwrap_or_else(|| "/".to_owned());
    change(node, volume, SnapshotChange::BeginRestore { restoring }).await?;
    let (source, undo, diff) = match prepare(node, name, snapshot, &path).await {
        Ok(prepared) => prepared,
        Err(error) => {
            // Nothing is written yet.
            change(node, volume, SnapshotChange::EndRestore).await?;
            if let Some(restoring) = earlier.clone() {
                change(node, volume, SnapshotChange::BeginRestore { restoring }).await?;
            }
            return Err(error);
        }
    };
    copy(node, volume, (source, Some(diff)), path, &running.progress).await.map_err(|error| {
        let advice = format!("Mend that and run the command again, or restore {undo}, which has what was there.");
        Error::new(error.kind, format!("The restore has ended half-way: {}. {advice}", error.message))
    })?;
    let (snapshot, done) = (listed(&view.state, volume, snapshot), *running.progress.lock());
    Ok(CopiedSnapshot {
        snapshot,
        volume: name.clone(),
        volume_id: volume.id,
        undo: Some(undo),
        done,
        warnings: Vec::new(),
    })
}

/// A path from the volume's root, without empty parts.
fn clean(path: &str) -> Result<String, Error> {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    if !path.starts_with('/') || parts.iter().any(|part| [".", ".."].contains(part)) {
        let message =
            format!("{path:?} is no path of a volume. Begin at the volume's root, and leave out '.' and '..'.");
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    Ok(format!("/{}", parts.join("/")))
}

/// Connects to the snapshot, takes the one that undoes the restore, and compares the two.
async fn prepare(
    node: &Node,
    name: &str,
    snapshot: &Snapshot,
    path: &str,
) -> Result<(Graph, String, VolumeDiff), Error> {
    let view = node.view();
    let volume = Node::find_volume(&view.state, name)?;
    let source = connect::to_snapshot(node, volume, snapshot).await?;
    let checked = match check_path(&source, &connect::as_restorer(node, volume).await?, path).await {
        // The restore that it undoes has brought the path back.
        Err(RestoreError::Missing(_)) if snapshot.name.starts_with(UNDO_PREFIX) => Ok(()),
        checked => checked,
    };
    checked.map_err(|error| {
        let kind = match error {
            RestoreError::Missing(_) => ErrorKind::NotFound,
            RestoreError::InTheWay(_) => ErrorKind::Conflict,
            RestoreError::At { .. } => ErrorKind::Unreachable,
        };
        Error::new(kind, format!("Nothing is restored from {}: {error}", snapshot.name))
    })?;
    let mut undo = stamped(&format!("{UNDO_PREFIX}{name}"));
    while view.state.snapshot(&undo).is_ok() {
        tokio::time::sleep(Duration::from_millis(200)).await;
        undo = stamped(&format!("{UNDO_PREFIX}{name}"));
    }
    let (description, origin) = (Some(format!("before the restore of {}", snapshot.name)), SnapshotOrigin::Admin);
    let request =
        CreateSnapshot { volume: name.to_owned(), name: undo.clone(), no_timestamp: true, description, origin };
    snapshots::create(node, request).await.map_err(|error| {
        Error::new(
            error.kind,
            format!("Nothing is restored, because no snapshot can be taken first: {}", error.message),
        )
    })?;
    let view = node.view();
    let (volume, now) = find(&view.state, &undo)?;
    match changes::between(node, volume, Some(snapshot), now).await {
        Ok(diff) => Ok((source, undo, diff)),
        Err(error) => snapshots::delete(node, volume, &[now]).await.and(Err(error)),
    }
}

/// Writes the change, and waits for the bricks that it starts or stops.
async fn change(node: &Node, volume: &Volume, change: SnapshotChange) -> Result<(), Error> {
    node.write(Command::ChangeSnapshots { volume: volume.name.clone(), change }).await?;
    settle(node, volume).await;
    Ok(())
}

/// Copies, and ends the restore that the pool has recorded.
async fn copy(
    node: &Node,
    volume: &Volume,
    (snapshot, diff): (Graph, Option<VolumeDiff>),
    path: String,
    progress: &Arc<Mutex<CopyProgress>>,
) -> Result<(), Error> {
    let graph = connect::as_restorer(node, volume).await?;
    let restore =
        Restore { snapshot, volume: graph, from: path.clone(), to: path, diff, progress: Arc::clone(progress) };
    restore.run().await.map_err(|error| Error::new(ErrorKind::Conflict, error.to_string()))?;
    change(node, volume, SnapshotChange::EndRestore).await
}

/// For each brick `DIR/NAME` of the snapshot's volume, `DIR/CLONE-NAME`.
async fn bricks_beside(mortard: &Mortard, request: &CloneSnapshot) -> Result<Vec<BrickRef>, Error> {
    let (view, status) = (mortard.node.view(), observe::look(&mortard.node, &mortard.observer).await);
    let (volume, _) = find(&view.state, &request.name)?;
    let mut seen = status.volumes.iter().filter(|it| it.name == volume.name).flat_map(|it| &it.bricks);
    if let Some(whole) = seen.find(|brick| brick.disk.as_ref().is_some_and(|disk| disk.mounted_at == brick.at.path)) {
        let message =
            format!("Brick {} is a whole file system, so no brick fits beside it. Name the clone's bricks.", whole.at);
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    let beside = |brick: &Brick| {
        let path = Path::new(&brick.path);
        let name = format!("{}-{}", request.clone, path.file_name().unwrap_or_default().display());
        BrickRef { host: brick.host.clone(), path: path.with_file_name(name).display().to_string() }
    };
    Ok(volume.bricks.iter().map(beside).collect())
}

async fn clone(mortard: Arc<Mortard>, request: CloneSnapshot) -> Result<CopiedSnapshot, Error> {
    let (node, view, name) = (&mortard.node, mortard.node.view(), request.clone);
    let (origin, snapshot) = find(&view.state, &request.name)?;
    let (copies, named) = (origin.layout.set_len(), request.bricks.len());
    if !named.is_multiple_of(copies) {
        let message =
            format!("The clone has {copies} bricks in each replica set, and {named} are named. Name whole sets.");
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    let source = connect::to_snapshot(node, origin, snapshot).await?;
    let restoring = Restoring { snapshot: request.name, path: None, is_closed: true };
    let begin = SnapshotChange::BeginRestore { restoring };
    node.version_to_raise(&Command::ChangeSnapshots { volume: name.clone(), change: begin.clone() }).await?;
    // The copy would remove what a directory holds.
    for NewBrick { host, node: owner, path } in
        brick_placement::named(node, &view.state, &name, &request.bricks).await?
    {
        let question = AskIsVacant { path: path.clone() };
        if !ask(node, owner.unwrap_or_else(|| node.uuid()), &question, PREPARE_TIMEOUT).await? {
            let message = format!("{host}:{path} is not empty. Empty it, or name other bricks for the clone.");
            return Err(Error::new(ErrorKind::Conflict, message));
        }
    }
    let create = Create { name: name.clone(), layout: api_layout(origin.layout), bricks: request.bricks, force: true };
    let mut warnings = super::volume::create(Arc::clone(&mortard), create).await?.warnings;
    let running = mortard.observer.snapshots.begin_copy(&snapshot.name, &name);
    let filling = async {
        warnings.extend(take_settings(node, origin, &name).await?);
        change(node, Node::find_volume(&node.view().state, &name)?, begin).await?;
        let view = node.view();
        let volume = Node::find_volume(&view.state, &name)?;
        copy(node, volume, (source, None), "/".to_owned(), &running.progress).await.map(|()| volume.id)
    };
    let volume_id = filling.await.map_err(|error: Error| {
        let advice = format!("Stop and delete the volume {name}, empty its bricks, and clone again.");
        Error::new(error.kind, format!("The clone has ended half-way: {}. {advice}", error.message))
    })?;
    let (snapshot, done) = (listed(&view.state, origin, snapshot), *running.progress.lock());
    Ok(CopiedSnapshot { snapshot, volume: name.clone(), volume_id, undo: None, done, warnings })
}

/// Gives a clone the options of its origin, and a shut door if that has one. Returns notes for the admin.
async fn take_settings(node: &Node, origin: &Volume, name: &str) -> Result<Vec<String>, Error> {
    let (view, mut notes) = (node.view(), Vec::new());
    let clone = Node::find_volume(&view.state, name)?;
    let differs =
        |(key, value): &&(String, String)| clone.option(key) != Some(value) && !NOT_CLONED.contains(&&key[..]);
    if let Some(ScrubSettings { throttle, frequency, .. }) = origin.scrub_settings() {
        for change in [BitrotChange::Enable, BitrotChange::Throttle(throttle), BitrotChange::Frequency(frequency)] {
            node.write(Command::ChangeBitrot { volume: name.to_owned(), change }).await?;
        }
    }
    for option in origin.options.iter().filter(differs).filter(|(key, _)| !bitrot::OPTIONS.contains(&&key[..])) {
        match node.write(Command::SetOptions { volume: name.to_owned(), options: vec![option.clone()] }).await {
            Err(error) if error.kind == ErrorKind::Invalid => {
                notes.push(format!("The clone lacks {}: {error}", option.0));
            }
            set => drop(set?),
        }
    }
    if view.state.access.is_secured(origin) || view.state.access.is_secured(clone) {
        doors::set_door(node, name, None).await?;
        notes.push("Each host needs approval to mount the clone: its mount shows the command.".to_owned());
    }
    Ok(notes)
}
