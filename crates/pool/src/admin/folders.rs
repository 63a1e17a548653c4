//! Folders in which the pool makes bricks by itself, and the removal of a brick that it has moved.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use mortar_api::status::Disk;
use mortar_api::volume::BrickRef;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::{NewBrick, Refusal, Volume};
use mortar_sys::mount_table;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::brick_placement::{self, PREPARE_TIMEOUT};
use super::inspection;
use super::routing::route;
use crate::bricks::path::check_overlap;
use crate::bricks::{self, BrickDirectory, volume_id_of};
use crate::members::ask::ask;
use crate::members::node::{Node, refusal_error};
use crate::members::peers::channel::is_unknown_request;
use crate::members::peers::messages::internal_operation;
use crate::mortard::Mortard;
use crate::observe::disk_below;
use crate::supervisor::Key;

/// A brick may have many millions of files.
const ERASE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Checks that bricks can be made in the folder. A missing one is made, and stays if it `is_kept`.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct CheckFolder {
    at: BrickRef,
    force: bool,
    is_kept: bool,
}
internal_operation!(CheckFolder, "internal/folders/check" -> Disk);

/// Renames a directory that is no longer a brick of the volume, so that [`Erase`] can take its time. The asked node has
/// first applied the log up to `index`.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Discard {
    volume: String,
    path: String,
    index: u64,
}
internal_operation!(Discard, "internal/folders/discard" -> ());

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Erase {
    volume: Uuid,
    path: String,
}
internal_operation!(Erase, "internal/folders/erase" -> ());

pub(super) fn internal_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: CheckFolder| blocking(move || check_here(&mortard.node, &request)));
    let router = route(router, |mortard, request: Discard| async move {
        mortard.node.reach(request.index).await;
        blocking(move || discard_here(&mortard, &request)).await
    });
    route(router, |mortard, request: Erase| blocking(move || erase_here(&mortard.node, &request)))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(Error::internal)?
}

/// A folder on a member, and its disk.
pub(super) struct Folder {
    pub(super) at: BrickRef,
    pub(super) node: Uuid,
    pub(super) disk: Disk,
}

/// See [`CheckFolder`].
pub(super) async fn check(node: &Node, at: &BrickRef, force: bool, is_kept: bool) -> Result<Folder, Error> {
    let named = brick_placement::known(node, &node.view().state, at).await?;
    let owner = named.node.ok_or_else(|| refusal_error(&Refusal::HostNotInCluster(named.host.clone())))?;
    let (at, host) = (named.at(), &named.host);
    let disk = ask(node, owner, &CheckFolder { at: at.clone(), force, is_kept }, PREPARE_TIMEOUT).await;
    let disk = disk.map_err(|error| match error.kind {
        _ if is_unknown_request(&error) => {
            Error::new(ErrorKind::Conflict, format!("This needs a newer Mortar on {host}. See: mortar pool upgrade"))
        }
        ErrorKind::Unreachable => {
            Error::new(error.kind, format!("{host} does not answer. Repeat the command when it is back."))
        }
        _ => error,
    })?;
    Ok(Folder { at, node: owner, disk })
}

/// Whether an interrupted attempt has made the directory a brick of the volume, so that only `force` takes it.
pub(super) async fn is_prepared(node: &Node, volume: &Volume, brick: &NewBrick) -> Result<bool, Error> {
    Ok(inspection::earlier_use(node, brick).await?.is_some_and(|earlier| earlier.volume == Some(volume.id)))
}

/// To be called under the volume's lock.
pub(super) async fn discard(node: &Node, volume: &Volume, old: &NewBrick) -> Result<(), Error> {
    let request = Discard { volume: volume.name.clone(), path: old.path.clone(), index: node.view().applied_index };
    ask_owner(node, old, &request, PREPARE_TIMEOUT).await
}

/// Removes what [`discard`] has renamed.
pub(super) async fn erase(node: &Node, volume: &Volume, old: &NewBrick) -> Result<(), Error> {
    ask_owner(node, old, &Erase { volume: volume.id, path: old.path.clone() }, ERASE_TIMEOUT).await
}

/// Does nothing on a host that has left the pool, and gives up when the host is lost.
async fn ask_owner<O>(node: &Node, old: &NewBrick, request: &O, limit: Duration) -> Result<(), Error>
where
    O: mortar_api::Operation<Answer = ()>,
{
    let Some(owner) = old.node.filter(|owner| node.view().state.members.contains_key(owner)) else { return Ok(()) };
    let lost = async {
        while node.peers.is_connected(owner) {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    let answer = tokio::select! {
        answer = ask(node, owner, request, limit) => answer,
        () = lost => Err(Error::new(ErrorKind::Unreachable, "its host does not answer")),
    };
    answer.map_err(|error| Error { message: format!("{} cannot be removed: {error}.", old.at()), ..error })
}

fn check_no_brick_overlaps(node: &Node, host: &str, path: &Path) -> Result<(), Error> {
    let view = node.view();
    let own = view.state.volumes.values().flat_map(|volume| &volume.bricks).filter(|brick| brick.node == node.uuid());
    check_overlap(host, path, own.map(|brick| Path::new(&brick.path)))
        .map_err(|refusal| Error::new(ErrorKind::Invalid, refusal.to_string()))
}

fn check_here(node: &Node, CheckFolder { at, force, is_kept }: &CheckFolder) -> Result<Disk, Error> {
    let unusable = |error: io::Error| {
        Error::new(ErrorKind::Invalid, format!("{at} cannot hold bricks: {error}. Name a folder on a mounted disk."))
    };
    let trial = BrickDirectory { host: at.host.clone(), path: format!("{}/new-brick", at.path) };
    let as_typed = |error: Error| Error { message: error.message.replace(&trial.path, &at.path), ..error };
    check_no_brick_overlaps(node, &at.host, Path::new(&trial.path)).map_err(as_typed)?;
    let is_new = match std::fs::create_dir(&at.path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
        made => made.map(|()| true).map_err(unusable)?,
    };
    let checked = bricks::check(&trial, *force, &node.data_dir()).map_err(as_typed).and_then(|()| {
        std::fs::File::open(&at.path).and_then(|folder| folder.sync_all()).map_err(unusable)?;
        disk_below(Path::new(&at.path)).map_err(unusable)
    });
    if is_new && (checked.is_err() || !is_kept) {
        // An empty directory that stays is harmless.
        let _ = std::fs::remove_dir(&at.path);
    }
    checked
}

fn discarded(path: &str) -> PathBuf {
    format!("{path}.moved").into()
}

fn discard_here(mortard: &Mortard, Discard { volume, path, index }: &Discard) -> Result<(), Error> {
    let (node, view) = (&mortard.node, mortard.node.view());
    let key = Key::Brick { volume: volume.clone(), path: path.clone() };
    if view.applied_index < *index || mortard.supervisor.running(&key).is_some() {
        return Err(Error::new(ErrorKind::Conflict, "its host has not stopped it yet"));
    }
    let is_of_volume = volume_id_of(Path::new(path)) == Some(Node::find_volume(&view.state, volume)?.id);
    // An admin may have made it a brick again.
    if is_of_volume && check_no_brick_overlaps(node, "", Path::new(path)).is_ok() {
        check_nothing_is_mounted_in(Path::new(path))?;
        std::fs::rename(path, discarded(path)).map_err(Error::internal)?;
    }
    Ok(())
}

fn erase_here(node: &Node, Erase { volume, path }: &Erase) -> Result<(), Error> {
    let path = discarded(path);
    if volume_id_of(&path) != Some(*volume) || check_no_brick_overlaps(node, "", &path).is_err() {
        return Ok(());
    }
    check_nothing_is_mounted_in(&path)?;
    std::fs::remove_dir_all(&path).map_err(|error| Error::internal(format!("{}: {error}", path.display())))
}

/// The removal of the folder would go on in such a mount.
fn check_nothing_is_mounted_in(folder: &Path) -> Result<(), Error> {
    let (folder, mounts) =
        (folder.canonicalize().map_err(Error::internal)?, mount_table::read().map_err(Error::internal)?);
    match mounts.iter().find(|mount| mount.point.starts_with(&folder)) {
        Some(mount) => Err(Error::new(ErrorKind::Conflict, format!("first unmount {}", mount.point.display()))),
        None => Ok(()),
    }
}
