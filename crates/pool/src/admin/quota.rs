//! `volume quota` and `mortar du`.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use mortar_api::quota::{
    ChangeQuota, FolderSize, GetSizes, LimitId, LimitList, ListLimits, ListedLimit, QuotaAction, Sizes, Unit,
};
use mortar_api::volume::Changed;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::quota::{Limit, QuotaChange, QuotaRefusal};
use mortar_logic::pool::{Command, Volume, VolumeState, served};
use mortar_logic::quota::folder_id;
use mortar_logic::values::size;
use mortar_types::Gfid;
use tokio::time::Instant;
use uuid::Uuid;

use super::departure::named;
use super::routing::route;
use super::volume::changed;
use crate::members::node::{Node, refusal_error};
use crate::mortard::Mortard;
use crate::quota::AskBrick;
use crate::quota::rounds::RunRound;
use crate::quota::survey::{self, NoFolder, Survey};

/// How long a command waits until the bricks follow it, and how often it looks.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The folders that `mortar du` lists, and how many each brick names for that.
const LARGEST: usize = 20;
const LARGEST_OF_BRICK: usize = 200;

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: ChangeQuota| async move { change(&mortard, request).await });
    let router = route(router, |mortard, request: ListLimits| async move { list(&mortard.node, &request).await });
    route(router, |mortard, request: GetSizes| async move { sizes(&mortard.node, &request).await })
}

pub(super) fn internal_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: AskBrick| async move { Ok(request.here(&mortard.node).await) });
    route(router, |mortard, request: RunRound| async move { Ok(mortard.rounds.run(&mortard.node, &request).await) })
}

/// The volume, if it is started. `counts`: it must have quota, too, and its bricks get what mounts have queued.
async fn started(node: &Node, name: &str, counts: bool) -> Result<Volume, Error> {
    let volume = Node::find_volume(&node.view().state, name)?.clone();
    if volume.state != VolumeState::Started {
        return Err(Error::new(ErrorKind::Conflict, "Volume is stopped, start volume before executing quota command."));
    }
    if counts && !volume.has_quota() {
        let refusal = refusal_error(&QuotaRefusal::Disabled.into());
        return Err(refusal.with_hint(format!("Bricks count sizes after: mortar volume quota {name} enable")));
    }
    if counts {
        survey::flush(node, &volume).await;
    }
    Ok(volume)
}

async fn change(mortard: &Mortard, request: ChangeQuota) -> Result<Changed, Error> {
    let node = &mortard.node;
    let counts = !matches!(request.action, QuotaAction::Enable { .. } | QuotaAction::Disable);
    let volume = started(node, &request.volume, counts).await?;
    let write = |change| node.write(Command::ChangeQuota { volume: volume.name.clone(), change });
    let (applied, warnings) = match request.action {
        QuotaAction::Enable { unit } => {
            let applied = write(QuotaChange::Enable { unit }).await?;
            let serving = volume.bricks.iter().filter(|brick| !brick.arbiter && !brick.reset);
            let count =
                serving.filter(|brick| brick.node == node.uuid() || node.peers.is_connected(brick.node)).count();
            let is_ready = |survey: &Survey| survey.answers() >= count && !survey.is_counting(0);
            let survey = survey_until(node, &volume, folder_id(Gfid::ROOT), is_ready).await;
            (applied, doubts(&volume, &survey, 1))
        }
        QuotaAction::Disable => (write(QuotaChange::Disable).await?, Vec::new()),
        QuotaAction::Set { name, value } => {
            let option = (format!("features.{name}"), value);
            let notes = served::judge(std::slice::from_ref(&option)).notes;
            (write(QuotaChange::Set { key: option.0, value: option.1 }).await?, notes)
        }
        QuotaAction::Remove { path, unit } => {
            let id = limit_at(node, &volume, &normal(&path)?, unit).await?;
            let applied = write(QuotaChange::Remove { id }).await?;
            survey_until(node, &volume, id.folder, |survey| survey.enforces(0, unit, None)).await;
            (applied, Vec::new())
        }
        QuotaAction::Limit { path, unit, hard, soft_percent } => {
            let path = normal(&path)?;
            let id = LimitId { folder: find(node, &volume, &path).await?, unit };
            let limit = Limit { id, path, hard, soft_percent };
            let gone = check_sets(node, &volume, &limit).await?;
            let applied = write(QuotaChange::Limit { limit: limit.clone(), gone }).await?;
            let survey = survey_until(node, &volume, id.folder, |survey| survey.enforces(0, unit, Some(hard))).await;
            if volume.subvolumes() > 1 {
                // The sets have their shares even if one fails right after this command.
                mortard.rounds.run(node, &RunRound { volume: volume.name.clone(), limits: vec![id] }).await;
            }
            (applied, doubts(&volume, &survey, 1).into_iter().chain(below_use(&limit, &survey)).collect())
        }
    };
    Ok(Changed { warnings, ..changed(applied) })
}

/// Refuses a limit that cannot be shared now. Returns the limits of removed folders that had its path.
async fn check_sets(node: &Node, volume: &Volume, limit: &Limit) -> Result<Vec<LimitId>, Error> {
    let former = volume.limits.iter().filter(|known| known.path == limit.path && known.id.folder != limit.id.folder);
    let former: Vec<LimitId> = former.map(|known| known.id).collect();
    let folders: Vec<Uuid> = former.iter().chain([&limit.id]).map(|id| id.folder).collect();
    let survey = Survey::of(node, volume, &folders).await;
    if let Some(brick) = survey.silent(volume) {
        let why = format!(
            "No brick of the replica set of {} answers, so the size of {} is unknown. Bring one back, and set the limit then.",
            named(brick),
            limit.path
        );
        return Err(Error::new(ErrorKind::Unreachable, why));
    }
    Ok((0..).zip(former).filter(|(at, _)| survey.path(*at).is_none()).map(|(_, id)| id).collect())
}

fn below_use(limit: &Limit, survey: &Survey) -> Option<String> {
    let used = survey.used(0).of(limit.id.unit);
    let amount = match limit.id.unit {
        Unit::Bytes => size(used),
        Unit::Objects => format!("{used} files and directories"),
    };
    let advice = "Nothing can be added until files are removed, or the limit is raised.";
    (used > limit.hard)
        .then(|| format!("{} holds {amount} already, which is more than the limit. {advice}", limit.path))
}

/// Surveys one folder until `is_ready`, or for [`FOLLOWED_WITHIN`].
async fn survey_until(node: &Node, volume: &Volume, folder: Uuid, is_ready: impl Fn(&Survey) -> bool) -> Survey {
    let until = Instant::now() + FOLLOWED_WITHIN;
    loop {
        let survey = Survey::of(node, volume, &[folder]).await;
        if is_ready(&survey) || Instant::now() >= until {
            return survey;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Why the figures of a survey of `count` folders may be too low.
fn doubts(volume: &Volume, survey: &Survey, count: usize) -> Vec<String> {
    let silent =
        |brick| format!("No brick of the replica set of {} answers, so its files are not counted.", named(brick));
    let counting =
        "The bricks are still counting. Until they have ended, sizes are too low and limits may be exceeded.";
    let counting = (0..count).any(|at| survey.is_counting(at)).then(|| counting.to_owned());
    survey.silent(volume).map(silent).into_iter().chain(counting).collect()
}

/// A path without repeated or trailing slashes.
fn normal(path: &str) -> Result<String, Error> {
    let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty() && *name != ".").collect();
    if !path.starts_with('/') || names.contains(&"..") {
        let why = format!("Please enter absolute path: {path} must begin at the volume's root, as /home/anna does.");
        return Err(Error::new(ErrorKind::Invalid, why));
    }
    Ok(format!("/{}", names.join("/")))
}

async fn find(node: &Node, volume: &Volume, path: &str) -> Result<Uuid, Error> {
    survey::find(node, volume, path).await.map_err(|no| match no {
        NoFolder::Missing(why) => Error::new(
            ErrorKind::NotFound,
            format!(
                "Failed to get trusted.gfid attribute on path {path}. Reason : {why}\nplease enter the path relative to the volume"
            ),
        )
        .with_hint("A limit needs a folder that exists. Make it through a mount first."),
        NoFolder::NoAnswer => Error::new(ErrorKind::Unreachable, format!("No brick of volume {} answers.", volume.name))
            .with_hint("See `mortar status`."),
    })
}

/// The limit of the folder that has this path, or else that had it.
async fn limit_at(node: &Node, volume: &Volume, path: &str, unit: Unit) -> Result<LimitId, Error> {
    let folder = find(node, volume, path).await;
    let of_unit = || volume.limits.iter().filter(|limit| limit.id.unit == unit);
    let limit = match &folder {
        Ok(folder) => of_unit().find(|limit| limit.id.folder == *folder),
        Err(_) => of_unit().find(|limit| limit.path == path),
    };
    match (limit, folder) {
        (Some(limit), _) => Ok(limit.id),
        (None, Ok(_)) => Err(Error::new(ErrorKind::NotFound, format!("Limit not set on {path}"))),
        (None, Err(error)) => Err(error),
    }
}

async fn list(node: &Node, request: &ListLimits) -> Result<LimitList, Error> {
    let volume = started(node, &request.volume, true).await?;
    let (mut limits, mut warnings): (Vec<&Limit>, _) = (Vec::new(), Vec::new());
    if request.paths.is_empty() {
        limits.extend(volume.limits.iter().filter(|limit| limit.id.unit == request.unit));
    }
    for path in &request.paths {
        match limit_at(node, &volume, &normal(path)?, request.unit).await {
            Ok(id) => limits.extend(volume.limits.iter().find(|limit| limit.id == id)),
            Err(error) if request.paths.len() == 1 => return Err(error),
            Err(error) => warnings.push(error.message),
        }
    }
    let survey = Survey::of(node, &volume, &limits.iter().map(|limit| limit.id.folder).collect::<Vec<_>>()).await;
    warnings.extend(doubts(&volume, &survey, limits.len()));
    let mut listed = Vec::new();
    for (at, limit) in limits.into_iter().enumerate() {
        let (bounds, soft_percent) = (volume.bounds(limit), volume.soft_percent(limit));
        match survey.path(at).or_else(|| survey.silent(&volume).map(|_| &limit.path[..])).map(str::to_owned) {
            Some(path) => {
                listed.push(ListedLimit {
                    path,
                    hard: bounds.hard,
                    soft_percent,
                    soft: bounds.soft,
                    used: survey.used(at),
                });
            }
            None => {
                warnings.push(format!("The folder {} was removed. Remove its limit, too, or set it again.", limit.path))
            }
        }
    }
    Ok(LimitList { limits: listed, warnings })
}

async fn sizes(node: &Node, request: &GetSizes) -> Result<Sizes, Error> {
    let (volume, path) = (started(node, &request.volume, true).await?, normal(&request.path)?);
    let mut folders = vec![find(node, &volume, &path).await?];
    folders.extend(survey::largest(node, &volume, folders[0], LARGEST_OF_BRICK).await);
    let survey = Survey::of(node, &volume, &folders).await;
    let inside = (1..folders.len()).filter_map(|at| Some((survey.path(at)?.to_owned(), survey.used(at))));
    let mut largest: Vec<FolderSize> = inside.map(|(path, used)| FolderSize { path, used }).collect();
    largest.sort_by(|one, other| other.used.bytes.cmp(&one.used.bytes).then_with(|| one.path.cmp(&other.path)));
    largest.truncate(LARGEST);
    Ok(Sizes { folder: FolderSize { path, used: survey.used(0) }, largest, warnings: doubts(&volume, &survey, 1) })
}
