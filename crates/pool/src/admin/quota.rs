//! `volume quota` and `mortar du`.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use mortar_api::quota::{
    ChangeQuota, GetSizes, LimitId, LimitList, ListLimits, ListedBounds, ListedLimit, QuotaAction, Sizes, Subject,
    Target, Unit,
};
use mortar_api::volume::Changed;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::quota::{Limit, QuotaChange, QuotaRefusal};
use mortar_logic::pool::{Command, Volume, VolumeState, served};
use mortar_logic::quota::folder;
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
use crate::quota::rounds::{Rounds, RunRound};
use crate::quota::survey::{self, NoFolder, Survey};

/// How long a command waits until the bricks follow it, and how often it looks.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(20);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router =
        route(
            router,
            |mortard, request: ChangeQuota| async move { change(&mortard.node, &mortard.rounds, request).await },
        );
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

pub(crate) async fn change(node: &Node, rounds: &Rounds, request: ChangeQuota) -> Result<Changed, Error> {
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
            let survey = survey_until(node, &volume, folder(Gfid::ROOT), is_ready).await;
            (applied, survey.doubts(&volume, 1))
        }
        QuotaAction::Disable => (write(QuotaChange::Disable).await?, Vec::new()),
        QuotaAction::Set { name, value } => {
            let option = (format!("features.{name}"), value);
            let notes = served::judge(std::slice::from_ref(&option)).notes;
            (write(QuotaChange::Set { key: option.0, value: option.1 }).await?, notes)
        }
        QuotaAction::Remove { target, unit } => {
            let id = limit_of(node, &volume, &target, unit).await?;
            let applied = write(QuotaChange::Remove { id }).await?;
            survey_until(node, &volume, id.subject, |survey| survey.enforces(0, unit, None)).await;
            (applied, Vec::new())
        }
        QuotaAction::Limit { target, unit, hard, soft_percent } => {
            let (path, id) = (name_of(&target)?, LimitId { subject: subject_of(node, &volume, &target).await?, unit });
            let limit = Limit { id, path, hard, soft_percent };
            let gone = check_sets(node, &volume, &limit).await?;
            let applied = write(QuotaChange::Limit { limit: limit.clone(), gone }).await?;
            let survey = survey_until(node, &volume, id.subject, |survey| survey.enforces(0, unit, Some(hard))).await;
            if volume.subvolumes() > 1 {
                // The sets have their shares even if one fails right after this command.
                rounds.run(node, &RunRound { volume: volume.name.clone(), limits: vec![id] }).await;
            }
            (applied, survey.doubts(&volume, 1).into_iter().chain(below_use(&limit, &survey)).collect())
        }
    };
    Ok(Changed { warnings, ..changed(applied) })
}

/// Refuses a limit that cannot be shared now. Returns the limits of removed folders that had its path.
async fn check_sets(node: &Node, volume: &Volume, limit: &Limit) -> Result<Vec<LimitId>, Error> {
    let former = volume.limits.iter().filter(|known| known.path == limit.path && known.id.subject != limit.id.subject);
    let former: Vec<LimitId> = former.map(|known| known.id).collect();
    let subjects: Vec<Subject> = former.iter().chain([&limit.id]).map(|id| id.subject).collect();
    let survey = Survey::of(node, volume, &subjects).await;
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

/// Surveys one subject until `is_ready`, or for [`FOLLOWED_WITHIN`].
async fn survey_until(node: &Node, volume: &Volume, subject: Subject, is_ready: impl Fn(&Survey) -> bool) -> Survey {
    let until = Instant::now() + FOLLOWED_WITHIN;
    loop {
        let survey = Survey::of(node, volume, &[subject]).await;
        if is_ready(&survey) || Instant::now() >= until {
            return survey;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// A path without repeated or trailing slashes.
fn normal(path: &str) -> Result<String, Error> {
    let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty() && *name != ".").collect();
    if names.contains(&"..") {
        return Err(Error::new(ErrorKind::Invalid, format!("Please enter absolute path: write {path} without `..`.")));
    }
    if !path.starts_with('/') {
        let why = format!("Please enter absolute path: {path} must begin at the volume's root, as /home/anna does.");
        return Err(Error::new(ErrorKind::Invalid, why));
    }
    Ok(format!("/{}", names.join("/")))
}

async fn find(node: &Node, volume: &Volume, path: &str) -> Result<Uuid, Error> {
    find_or(node, volume, path, |why| {
        let why = format!(
            "Failed to get trusted.gfid attribute on path {path}. Reason : {why}\nplease enter the path relative to the volume"
        );
        Error::new(ErrorKind::NotFound, why).with_hint("A limit needs a folder that exists. Make it through a mount first.")
    })
    .await
}

/// `missing` gets the text of an errno.
async fn find_or(
    node: &Node,
    volume: &Volume,
    path: &str,
    missing: impl FnOnce(String) -> Error,
) -> Result<Uuid, Error> {
    survey::find(node, volume, path).await.map_err(|no| match no {
        NoFolder::Missing(why) => missing(why),
        NoFolder::NoAnswer => {
            Error::new(ErrorKind::Unreachable, format!("No brick of volume {} answers.", volume.name))
                .with_hint("See `mortar status`.")
        }
    })
}

/// What a limit on the target is listed as.
fn name_of(target: &Target) -> Result<String, Error> {
    if let Target::Path(path) = target { normal(path) } else { Ok(target.to_string()) }
}

async fn subject_of(node: &Node, volume: &Volume, target: &Target) -> Result<Subject, Error> {
    Ok(match target {
        Target::Path(path) => Subject::Folder(find(node, volume, &normal(path)?).await?),
        Target::User(uid) => Subject::User(*uid),
        Target::Group(gid) => Subject::Group(*gid),
    })
}

/// The target's limit. If its path leads nowhere, the limit that was set by that path.
async fn limit_of(node: &Node, volume: &Volume, target: &Target, unit: Unit) -> Result<LimitId, Error> {
    let (name, subject) = (name_of(target)?, subject_of(node, volume, target).await);
    let mut of_unit = volume.limits.iter().filter(|limit| limit.id.unit == unit);
    let limit = match &subject {
        Ok(subject) => of_unit.find(|limit| limit.id.subject == *subject),
        Err(_) => of_unit.find(|limit| limit.path == name),
    };
    match (limit, subject) {
        (Some(limit), _) => Ok(limit.id),
        (None, Ok(_)) => Err(Error::new(ErrorKind::NotFound, format!("Limit not set on {name}"))),
        (None, Err(error)) => Err(error),
    }
}

async fn list(node: &Node, request: &ListLimits) -> Result<LimitList, Error> {
    let volume = started(node, &request.volume, true).await?;
    let (mut rows, mut warnings): (Vec<(Subject, String, Option<&Limit>)>, _) = (Vec::new(), Vec::new());
    let of_unit = || volume.limits.iter().filter(|limit| limit.id.unit == request.unit);
    if request.paths.is_empty() {
        let asked = of_unit().filter(|limit| matches!(limit.id.subject, Subject::Folder(_)) != request.of_owners);
        rows.extend(asked.map(|limit| (limit.id.subject, limit.path.clone(), Some(limit))));
    }
    for path in &request.paths {
        let path = normal(path)?;
        match find(node, &volume, &path).await.map(Subject::Folder) {
            Ok(subject) => rows.push((subject, path, of_unit().find(|limit| limit.id.subject == subject))),
            Err(error) if request.paths.len() == 1 => return Err(error),
            Err(error) => warnings.push(error.message),
        }
    }
    let survey = Survey::of(node, &volume, &rows.iter().map(|(subject, ..)| *subject).collect::<Vec<_>>()).await;
    warnings.extend(survey.doubts(&volume, rows.len()));
    let bounds = |limit: &Limit| ListedBounds {
        hard: limit.hard,
        soft_percent: volume.soft_percent(limit),
        soft: volume.bounds(limit).soft,
    };
    let mut limits = Vec::new();
    for (at, (_, former_path, limit)) in rows.into_iter().enumerate() {
        match survey.path(at).or_else(|| survey.silent(&volume).map(|_| &former_path[..])) {
            Some(path) => {
                limits.push(ListedLimit { path: path.to_owned(), bounds: limit.map(bounds), used: survey.used(at) });
            }
            None => {
                warnings.push(format!("The folder {former_path} was removed. Remove its limit, too, or set it again."));
            }
        }
    }
    Ok(LimitList { limits, warnings })
}

async fn sizes(node: &Node, request: &GetSizes) -> Result<Sizes, Error> {
    let (volume, path) = (started(node, &request.volume, true).await?, normal(&request.path)?);
    let missing = |why| {
        Error::new(ErrorKind::NotFound, format!("Volume {} has no folder {path}: {why}.", volume.name))
            .with_hint("Give a folder's path from the volume's root, without the mount point.")
    };
    let folder = find_or(node, &volume, &path, missing).await?;
    Ok(survey::sizes(node, &volume, folder, path).await)
}
