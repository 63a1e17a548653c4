//! Questions to a member about what one of its bricks holds on disk, and its answers.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use mortar_api::{Error, ErrorKind, Operation};
use mortar_logic::pool::contents::{EarlierUse, Testimony};
use mortar_logic::pool::{Brick, NewBrick, Volume};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::brick_placement::PREPARE_TIMEOUT;
use super::routing::route;
use super::takeover::accused_on;
use crate::bricks::testimony::AskTestimony;
use crate::bricks::{contents, volume_id_of};
use crate::members::ask::ask;
use crate::members::node::Node;
use crate::members::peers::channel::is_unknown_request;
use crate::members::peers::messages::internal_operation;
use crate::mortard::Mortard;

/// An emptied brick still has all directories of the volume, and each is read.
const WALK_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, Serialize, Deserialize)]
struct AskAnyFile {
    volume: Uuid,
    path: String,
}
internal_operation!(AskAnyFile, "internal/contents/any-file" -> Option<String>);

#[derive(Debug, Clone, Serialize, Deserialize)]
struct AskEarlierUse {
    path: String,
}
internal_operation!(AskEarlierUse, "internal/contents/earlier-use" -> EarlierUse);

/// Whether a directory is missing or has no entries. Members of pool version 7 know it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct AskIsVacant {
    pub(super) path: String,
}
internal_operation!(AskIsVacant, "internal/contents/is-vacant" -> bool);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |_, AskIsVacant { path }| {
        read(path.into(), None, |path| Ok(!path.try_exists()? || path.read_dir()?.next().is_none()))
    });
    let router = route(router, |_, AskTestimony { volume, path, suspects }| {
        read(path.into(), Some(volume), move |brick| contents::testimony(brick, &suspects))
    });
    let router = route(router, |_, AskAnyFile { volume, path }| read(path.into(), Some(volume), contents::any_file));
    route(router, |_, AskEarlierUse { path }| read(path.into(), None, contents::earlier_use))
}

/// With `volume`, fails unless the directory is a brick of it: the mount point of a missing disk looks empty and healed.
async fn read<T: Send + 'static>(
    brick: PathBuf,
    volume: Option<Uuid>,
    reader: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let reading = move || {
        if volume.is_some() && volume_id_of(&brick) != volume {
            return Err(Error::new(ErrorKind::NotFound, "its directory is missing or does not belong to the volume"));
        }
        reader(&brick).map_err(Error::internal)
    };
    tokio::task::spawn_blocking(reading).await.map_err(Error::internal)?
}

/// `None`: the member's program is too old for the question.
async fn asked<O: Operation>(
    node: &Node,
    owner: Uuid,
    question: &O,
    limit: Duration,
) -> Result<Option<O::Answer>, Error> {
    match ask(node, owner, question, limit).await {
        Err(error) if is_unknown_request(&error) => Ok(None),
        answer => answer.map(Some),
    }
}

fn connected(node: &Node, brick: &Brick) -> Result<Uuid, Error> {
    let owner = Some(brick.node).filter(|owner| node.peers.is_connected(*owner));
    owner.ok_or_else(|| Error::new(ErrorKind::Unreachable, "its host does not answer"))
}

/// Which of `suspects` the brick accuses, and whether it is being filled. An older member tells only the first.
pub(super) async fn testimony(
    node: &Node,
    volume: &Volume,
    brick: &Brick,
    suspects: Vec<String>,
) -> Result<Testimony, Error> {
    let question = AskTestimony { volume: volume.id, path: brick.path.clone(), suspects };
    if let Some(answer) = asked(node, connected(node, brick)?, &question, 2 * contents::INDEX_TIME_MAX).await? {
        return Ok(answer);
    }
    let accused = accused_on(node, brick.node, &brick.path).await?.into_iter().map(|id| (id, None)).collect();
    Ok(Testimony { accused, ..Testimony::default() })
}

/// What is left on a brick that a job has emptied.
pub(super) enum Remainder {
    Nothing,
    /// The path of one of its files.
    File(String),
    /// The member's program is too old to look.
    Unchecked,
}

pub(super) async fn remainder(node: &Node, volume: &Volume, brick: &Brick) -> Result<Remainder, Error> {
    let question = AskAnyFile { volume: volume.id, path: brick.path.clone() };
    let answer = asked(node, connected(node, brick)?, &question, WALK_TIMEOUT).await?;
    Ok(answer.map_or(Remainder::Unchecked, |file| file.map_or(Remainder::Nothing, Remainder::File)))
}

/// `None`: the member's program is too old to look.
pub(super) async fn earlier_use(node: &Node, brick: &NewBrick) -> Result<Option<EarlierUse>, Error> {
    let (owner, question) = (brick.node.unwrap_or_else(|| node.uuid()), AskEarlierUse { path: brick.path.clone() });
    asked(node, owner, &question, PREPARE_TIMEOUT).await.map_err(|error| {
        let message = format!("{}:{} cannot be read ({error}). Check its host and its disk.", brick.host, brick.path);
        Error { message, ..error }
    })
}
