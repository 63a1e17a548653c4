//! Keeps the bricks' accusations when a volume is created over the bricks of an earlier one
//! ([`mortar_logic::pool::old_marks`]).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use axum::Router;
use mortar_api::{Error, ErrorKind, Operation};
use mortar_logic::pool::{NewBrick, NewVolume, VolumeLayout, old_marks};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::brick_placement::PREPARE_TIMEOUT;
use super::routing::route;
use crate::bricks::old_marks::{Half, accused, rename};
use crate::members::ask::ask;
use crate::members::node::Node;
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

/// The marks to rename for a new volume: for each brick its member, its path and the new names.
pub(super) struct Takeover(Vec<(Uuid, String, BTreeMap<String, Vec<String>>)>);

impl Takeover {
    /// # Errors
    /// When a brick cannot be read or its marks cannot be placed: old contents could pass for good ones.
    pub(super) async fn find(node: &Node, new: &NewVolume) -> Result<Self, Error> {
        let mut renames = Vec::new();
        let VolumeLayout::Replicate { arbiter, .. } = new.layout else { return Ok(Self(renames)) };
        for (set, bricks) in new.bricks.chunks(new.layout.group().max(1) as usize).enumerate() {
            let ids: Vec<String> =
                (0..bricks.len()).map(|at| format!("{}-client-{}", new.name, set * bricks.len() + at)).collect();
            let mut accused = Vec::new();
            for brick in bricks {
                let request = OldMarks { path: brick.path.clone(), rename: None };
                let owner = brick.node.unwrap_or_else(|| node.uuid());
                accused.push(ask(node, owner, &request, PREPARE_TIMEOUT).await?);
            }
            if let Some(id) = old_marks::unplaced(&accused, (arbiter > 0).then(|| bricks.len() - 1)) {
                return Err(unplaced(bricks, id));
            }
            for (brick, renamed) in bricks.iter().zip(old_marks::rename(&accused, &ids)) {
                if !renamed.is_empty() {
                    let owner = brick.node.unwrap_or_else(|| node.uuid());
                    renames.push((owner, brick.path.clone(), renamed));
                }
            }
        }
        Ok(Self(renames))
    }

    /// # Errors
    /// When a brick cannot be written.
    pub(super) async fn rename(&self, node: &Node, half: Half) -> Result<(), Error> {
        for (owner, path, renamed) in &self.0 {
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
