//! Used bricks that come into a volume, by `create` or `add-brick`, keep their replica sets, their sharding and their
//! accusations ([`mortar_logic::pool::old_marks`]).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use axum::Router;
use futures::future::{join_all, try_join_all};
use mortar_api::{Error, ErrorKind, Operation};
use mortar_logic::pool::contents::{EarlierUse, Misfit, misfit, must_be_filled, outdated};
use mortar_logic::pool::{Command, NewBrick, Volume, VolumeLayout, VolumeState, old_marks};
use mortar_logic::values::is_on;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::brick_placement::PREPARE_TIMEOUT;
use super::inspection::earlier_use;
use super::options::SHARD;
use super::routing::route;
use crate::bricks::old_marks::{Half, accused, rename};
use crate::members::ask::ask;
use crate::members::node::Node;
use crate::members::peers::channel::is_unknown_request;
use crate::mortard::Mortard;

/// Asks which bricks the marks on a brick of the asked node accuse. With `rename`, renames the marks instead.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct OldMarks {
    path: String,
    rename: Option<(Half, BTreeMap<String, Vec<String>>)>,
}

impl Operation for OldMarks {
    const PATH: &'static str = "internal/old-marks";
    type Answer = BTreeSet<String>;
}

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    route(router, |_, request: OldMarks| async move {
        let named = request.path.clone();
        let done = tokio::task::spawn_blocking(move || {
            let brick = Path::new(&request.path);
            match &request.rename {
                Some((half, renamed)) => rename(brick, renamed, *half).map(|()| BTreeSet::new()),
                None => accused(brick),
            }
        });
        let done = done.await.map_err(Error::internal)?;
        done.map_err(|error| {
            Error::internal(format!("The changelogs on brick {named} cannot be read or written: {error}"))
        })
    })
}

/// The ids of the bricks that the marks on a member's brick accuse.
pub(super) async fn accused_on(node: &Node, owner: Uuid, path: &str) -> Result<BTreeSet<String>, Error> {
    ask(node, owner, &OldMarks { path: path.to_owned(), rename: None }, PREPARE_TIMEOUT).await
}

/// Checks that the bricks of an earlier volume get places that fit what they hold. Returns the empty bricks that they
/// must fill.
pub(super) async fn check_places(
    node: &Node,
    volume: Uuid,
    bricks: &[NewBrick],
    layout: VolumeLayout,
) -> Result<Vec<NewBrick>, Error> {
    let answers = try_join_all(bricks.iter().map(|brick| earlier_use(node, brick))).await?;
    let uses: Vec<EarlierUse> = answers.iter().map(|answer| answer.clone().unwrap_or_default()).collect();
    let group = layout.set_len();
    let name = |at: usize| format!("{}:{}", bricks[at].host, bricks[at].path);
    if let Some(at) = outdated(&uses, group, volume) {
        let what = "has left its replica set, or was restored from a backup, and is outdated: removed files would come \
                    back. Put an empty directory in its place.";
        return Err(Error::new(ErrorKind::Conflict, format!("{} {what}", name(at))));
    }
    let what = match misfit(&uses, group, matches!(layout, VolumeLayout::Replicate { arbiter: 1.., .. })) {
        None => {
            let is_empty =
                |at: &usize| answers[*at].is_some() && must_be_filled(&uses[*at], &uses[at - at % group..][..group]);
            return Ok((0..uses.len()).filter(is_empty).map(|at| bricks[at].clone()).collect());
        }
        Some(Misfit::WereNoCopies(one, other)) => {
            format!("{} and {} hold the files of different replica sets, and would be one set", name(one), name(other))
        }
        Some(Misfit::WereCopies(one, other)) => {
            format!("{} and {} are copies of each other, and would not be in one replica set", name(one), name(other))
        }
        Some(Misfit::WouldBeArbiter(at)) => {
            let what =
                "holds files and would be an arbiter, which keeps no contents. Name it first in its replica set.";
            return Err(Error::new(ErrorKind::Conflict, format!("{} {what}", name(at))));
        }
        Some(Misfit::Differ(one, other)) => {
            let what = "hold different files, and would be copies. Merge them into one, and leave the other empty.";
            return Err(Error::new(ErrorKind::Conflict, format!("{} and {} {what}", name(one), name(other))));
        }
        Some(Misfit::WasArbiter(at)) => {
            format!("{} holds an arbiter's empty files, which would be taken for data", name(at))
        }
    };
    let advice = "Give the counts and the order of bricks that the earlier volume had, or remove the directory of a brick \
                  whose files you do not need.";
    Err(Error::new(ErrorKind::Conflict, format!("{what}. {advice}")))
}

/// Turns sharding on if one of `bricks` brings sharded files into the volume. Returns a note for the admin.
pub(super) async fn keep_sharding(node: &Node, volume: &str, bricks: &[NewBrick]) -> Result<Option<String>, Error> {
    if Node::find_volume(&node.view().state, volume)?.option(SHARD).is_some_and(is_on) {
        return Ok(None);
    }
    let uses = join_all(bricks.iter().map(|brick| earlier_use(node, brick))).await;
    if !uses.into_iter().flatten().flatten().any(|earlier| earlier.is_sharded) {
        return Ok(None);
    }
    let options = vec![(SHARD.to_owned(), "on".to_owned())];
    node.write(Command::SetOptions { volume: volume.to_owned(), options }).await?;
    Ok(Some(format!("The bricks hold sharded files, so {SHARD} is turned on.")))
}

/// Until its first start, nothing keeps a volume's sharding from being turned off.
pub(super) async fn keep_sharding_at_first_start(node: &Node, volume: &Volume) -> Result<Option<String>, Error> {
    if volume.state != VolumeState::Created {
        return Ok(None);
    }
    let there = volume.bricks.iter().filter(|brick| node.peers.is_connected(brick.node));
    let bricks: Vec<NewBrick> = there
        .map(|brick| NewBrick { host: brick.host.clone(), node: Some(brick.node), path: brick.path.clone() })
        .collect();
    keep_sharding(node, &volume.name, &bricks).await
}

/// The marks that new replica sets bring along: for each brick with any, its member, its path and the new names.
pub(super) struct Takeover(Vec<(Uuid, String, BTreeMap<String, Vec<String>>)>);

impl Takeover {
    /// `first_id`: the number that the first of `bricks` gets in `volume`.
    ///
    /// # Errors
    /// When a brick cannot be read or its marks cannot be placed: old contents could pass for good ones.
    pub(super) async fn find(
        node: &Node,
        volume: &str,
        layout: VolumeLayout,
        bricks: &[NewBrick],
        first_id: u32,
    ) -> Result<Self, Error> {
        let mut renames = Vec::new();
        let VolumeLayout::Replicate { arbiter, .. } = layout else { return Ok(Self(renames)) };
        let owner = |brick: &NewBrick| brick.node.unwrap_or_else(|| node.uuid());
        let mut ids = (first_id..).map(|number| format!("{volume}-client-{number}"));
        for bricks in bricks.chunks(layout.set_len()) {
            let ids: Vec<String> = ids.by_ref().take(bricks.len()).collect();
            let mut accused = Vec::new();
            for brick in bricks {
                accused.push(match accused_on(node, owner(brick), &brick.path).await {
                    Err(error) if is_unknown_request(&error) => BTreeSet::new(),
                    answer => answer?,
                });
            }
            if let Some(id) = old_marks::unplaced(&accused, (arbiter > 0).then(|| bricks.len() - 1)) {
                return Err(unplaced(bricks, id));
            }
            let renamed = bricks.iter().zip(&accused).zip(old_marks::rename(&accused, &ids));
            let marked = renamed.filter(|((_, accused), _)| !accused.is_empty());
            renames.extend(marked.map(|((brick, _), renamed)| (owner(brick), brick.path.clone(), renamed)));
        }
        Ok(Self(renames))
    }

    pub(super) const fn has_pending_heals(&self) -> bool {
        !self.0.is_empty()
    }

    /// # Errors
    /// When a brick cannot be written.
    pub(super) async fn rename(&self, node: &Node, half: Half) -> Result<(), Error> {
        for (owner, path, renamed) in self.0.iter().filter(|(.., renamed)| !renamed.is_empty()) {
            let request = OldMarks { path: path.clone(), rename: Some((half, renamed.clone())) };
            ask(node, *owner, &request, PREPARE_TIMEOUT).await?;
        }
        Ok(())
    }
}

fn unplaced(bricks: &[NewBrick], id: &str) -> Error {
    let names: Vec<String> = bricks.iter().map(|brick| format!("{}:{}", brick.host, brick.path)).collect();
    let message = format!(
        "The bricks {} have pending heals against {id} of an earlier volume, and nothing on them shows which brick that \
         was. Take that volume over with 'mortar adopt', which knows its bricks, or let it heal first.",
        names.join(", ")
    );
    Error::new(ErrorKind::Conflict, message)
}
