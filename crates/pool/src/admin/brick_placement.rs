//! Finds the member that owns a named brick, and prepares the directories of new bricks on their members.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use mortar_api::volume::BrickRef;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::change::ChangeRefusal;
use mortar_logic::pool::{NewBrick, PoolConfig, Refusal, Volume};
use mortar_logic::terminal_text::visible;
use uuid::Uuid;

use super::messages::{Prepare, Step};
use crate::bricks::{self, BrickDirectory, UndoRecord};
use crate::members::ask::ask;
use crate::members::node::{Node, refusal_error};
use crate::members::resolve;

/// How long a member may take to check or make its bricks.
pub(super) const PREPARE_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks the paths of new bricks, and finds the member that each host name means.
///
/// # Errors
/// When a path cannot be a brick's.
pub(super) async fn named(
    node: &Node,
    state: &PoolConfig,
    volume: &str,
    bricks: &[BrickRef],
) -> Result<Vec<NewBrick>, Error> {
    let mut named = Vec::new();
    for brick in bricks {
        let brick = known(node, state, brick).await?;
        bricks::path::check_path(volume, &brick.host, Path::new(&brick.path))
            .map_err(|refusal| Error::new(ErrorKind::Invalid, refusal.to_string()))?;
        named.push(brick);
    }
    Ok(named)
}

/// Cleans the path of a brick that may exist already, and finds the member that its host name means.
///
/// # Errors
/// When the path cannot be a brick's.
pub(super) async fn known(node: &Node, state: &PoolConfig, brick: &BrickRef) -> Result<NewBrick, Error> {
    let owner = resolve::member(state, node.uuid(), node.options.listen, &brick.host).await;
    Ok(NewBrick { host: resolve::plain_host(&brick.host).to_owned(), node: owner, path: clean_path(&brick.path)? })
}

/// The brick `asked` under the host name that the volume lists; `asked` may use any name or address of that host.
/// Returns `asked` unchanged if the volume has no such brick.
pub(super) async fn as_listed(node: &Node, state: &PoolConfig, volume: &Volume, asked: &BrickRef) -> BrickRef {
    let at_path = || volume.bricks.iter().filter(|brick| brick.path == asked.path);
    let mut found = at_path().find(|brick| brick.host.eq_ignore_ascii_case(&asked.host));
    if found.is_none() && at_path().next().is_some() {
        let owner = resolve::member(state, node.uuid(), node.options.listen, &asked.host).await;
        found = at_path().find(|brick| Some(brick.node) == owner);
    }
    BrickRef { host: found.map_or(&asked.host, |brick| &brick.host).clone(), path: asked.path.clone() }
}

/// The API error for a refused change of bricks. In GlusterFS the member that owns a brick detects an overlap, so that
/// message names the member.
pub(super) fn change_error(node: &Node, state: &PoolConfig, bricks: &[NewBrick], refusal: &Refusal) -> Error {
    let error = refusal_error(refusal);
    if let Refusal::Change(
        ChangeRefusal::MigrationRuns | ChangeRefusal::MigrationFailed | ChangeRefusal::MigrationSkipped,
    ) = refusal
    {
        return error.with_hint(
            "'force' drops the files that are still on these bricks. See them with 'status' in place of 'commit'. \
             Wait, or run 'stop' and 'start' to move them again.",
        );
    }
    let Refusal::BrickOverlaps { host, path } = refusal else { return error };
    let owner = bricks.iter().find(|brick| brick.host == *host && brick.path == *path).and_then(|brick| brick.node);
    match owner.filter(|owner| *owner != node.uuid()).and_then(|owner| state.members.get(&owner)) {
        Some(member) => {
            Error { message: format!("Pre Validation failed on {}. {}", member.hostname, error.message), ..error }
        }
        None => error,
    }
}

/// Removes double and trailing slashes. Refuses paths that a volfile or a file name could not hold.
pub(super) fn clean_path(path: &str) -> Result<String, Error> {
    let invalid = |why: &str| Error::new(ErrorKind::Invalid, format!("brick path {} {why}", visible(path)));
    if !path.starts_with('/') {
        return Err(invalid("is not absolute"));
    }
    if path
        .chars()
        .any(|character| character.is_control() || character.is_whitespace() || matches!(character, '"' | '`' | '\\'))
    {
        return Err(invalid("contains white space, quotes or control characters"));
    }
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    if parts.iter().any(|part| matches!(*part, "." | "..")) {
        return Err(invalid("contains . or .."));
    }
    if parts.is_empty() {
        return Err(invalid("is the root directory"));
    }
    Ok(format!("/{}", parts.join("/")))
}

/// The bricks to prepare, grouped by the member that owns them.
pub(super) struct BrickSetup {
    volume_id: Uuid,
    force: bool,
    /// The bricks belong to the volume already and come back.
    returning: bool,
    joining: bool,
    places: BTreeMap<Uuid, Vec<BrickDirectory>>,
}

/// A member refused a request or did not answer.
pub(super) struct Failed {
    pub(super) owner: Uuid,
    pub(super) host: String,
    pub(super) error: Error,
}

impl Failed {
    /// The error, with the member's name if it is another node (`glusterd-mgmt.c: gd_mgmt_v3_collate_errors`).
    pub(super) fn named(self, node: &Node, state: &PoolConfig, phase: &str) -> Error {
        if self.owner == node.uuid() {
            return self.error;
        }
        let known = state.members.get(&self.owner).map_or(self.host, |member| member.hostname.clone());
        match self.error.kind {
            ErrorKind::Unreachable => Error::new(ErrorKind::Unreachable, format!("Host {known} not connected")),
            _ => Error { message: format!("{phase} failed on {known}. {}", self.error.message), ..self.error },
        }
    }
}

impl BrickSetup {
    pub(super) fn of(state: &PoolConfig, volume_id: Uuid, force: bool, bricks: &[NewBrick]) -> Self {
        let mut places: BTreeMap<Uuid, Vec<BrickDirectory>> = BTreeMap::new();
        for brick in bricks {
            if let Some(owner) = brick.node.filter(|owner| state.members.contains_key(owner)) {
                places
                    .entry(owner)
                    .or_default()
                    .push(BrickDirectory { host: brick.host.clone(), path: brick.path.clone() });
            }
        }
        Self { volume_id, force, returning: false, joining: false, places }
    }

    /// For a brick that has been in the volume before.
    #[must_use]
    pub(super) const fn returning(mut self) -> Self {
        self.returning = true;
        self
    }

    /// For bricks that come into replica sets whose other bricks have the data.
    #[must_use]
    pub(super) const fn joining(mut self, joining: bool) -> Self {
        self.joining = joining;
        self
    }

    /// Asks the owners whether the bricks can be made, and changes nothing.
    pub(super) async fn check(&self, node: &Node, state: &PoolConfig) -> Result<(), Error> {
        self.everywhere(node, &Step::Check).await.map_err(|failed| failed.named(node, state, "Pre Validation"))
    }

    /// Checks all bricks, then makes them. On a failure, undoes the bricks that were made.
    pub(super) async fn make(&self, node: &Node, state: &PoolConfig) -> Result<Vec<(Uuid, Vec<UndoRecord>)>, Error> {
        self.check(node, state).await?;
        let mut made: Vec<(Uuid, Vec<UndoRecord>)> = Vec::new();
        for (owner, places) in &self.places {
            match self.on(node, *owner, places, Step::Make).await {
                Ok(before) => made.push((*owner, before)),
                Err(failed) => {
                    self.undo(node, made).await;
                    return Err(failed.named(node, state, "Commit"));
                }
            }
        }
        Ok(made)
    }

    /// Marks bricks that have left their replica sets, as far as they can be reached.
    pub(super) async fn leave(&self, node: &Node) {
        for (owner, places) in self.places.iter().filter(|(owner, _)| node.peers.is_connected(**owner)) {
            if let Err(failed) = self.on(node, *owner, places, Step::Leave).await {
                tracing::warn!(%owner, error = %failed.error, "bricks that have left are not marked as outdated");
            }
        }
    }

    async fn everywhere(&self, node: &Node, step: &Step) -> Result<(), Failed> {
        // This node's own answer counts first, as with GlusterFS.
        let (own, others): (Vec<_>, Vec<_>) = self.places.iter().partition(|(owner, _)| **owner == node.uuid());
        for (owner, places) in own.into_iter().chain(others) {
            self.on(node, *owner, places, step.clone()).await?;
        }
        Ok(())
    }

    async fn on(
        &self,
        node: &Node,
        owner: Uuid,
        places: &[BrickDirectory],
        step: Step,
    ) -> Result<Vec<UndoRecord>, Failed> {
        let request = Prepare {
            volume_id: self.volume_id,
            bricks: places.to_vec(),
            force: self.force,
            step,
            returning: self.returning,
            joining: self.joining,
        };
        ask(node, owner, &request, PREPARE_TIMEOUT).await.map_err(|error| Failed {
            owner,
            host: places.first().map(|place| place.host.clone()).unwrap_or_default(),
            error,
        })
    }

    /// Undoes [`Self::make`] after a command has failed, unless the bricks may yet join the volume.
    pub(super) async fn undo_after(&self, error: &Error, node: &Node, made: Vec<(Uuid, Vec<UndoRecord>)>) {
        if !error.is_in_doubt {
            self.undo(node, made).await;
        }
    }

    async fn undo(&self, node: &Node, made: Vec<(Uuid, Vec<UndoRecord>)>) {
        for (owner, before) in made {
            let Some(places) = self.places.get(&owner) else { continue };
            if let Err(failed) = self.on(node, owner, places, Step::Undo { before }).await {
                tracing::warn!(%owner, error = %failed.error, "the new bricks could not be undone");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::clean_path;

    #[test]
    fn paths_are_cleaned_or_refused() {
        assert_eq!(clean_path("//srv//gfs/brick/").expect("is fit"), "/srv/gfs/brick");
        for bad in ["srv", "/", "/a b", "/a\nb", "/a/../b", "/a`x`", "/\""] {
            assert!(clean_path(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_refused_path_is_repeated_as_text() {
        let refusal = clean_path("/a\x1b[2J\nb").expect_err("is unfit");
        assert!(refusal.message.starts_with(r"brick path /a\u{1b}[2J\nb contains"), "{:?}", refusal.message);
    }
}
