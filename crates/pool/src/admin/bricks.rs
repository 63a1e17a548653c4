//! Adds, removes, replaces and resets bricks while the volume is served.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use mortar_api::brick as api;
use mortar_api::rebalance::RebalanceReport;
use mortar_api::volume::{BrickRef, Changed, GetVolumeStatus, Process};
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::change::{AddBricks, ChangeRefusal, Removal, ReplaceBrick, Reset, StartRemoval};
use mortar_logic::pool::{Command, NewBrick, PoolConfig, TaskMode, Volume, VolumeState, check, spares};
use uuid::Uuid;

use super::brick_placement::{self, BrickSetup, Failed, change_error};
use super::departure::Departure;
use super::rebalance::{absent, can_move_files, gathered, let_short_job_end};
use super::routing::route;
use super::takeover::{self, Takeover};
use super::volume::{changed, settle};
use super::volume_locks::{Scope, locked};
use super::{heal, hooks, inspection, status};
use crate::bricks::UndoRecord;
use crate::bricks::mark_empty_bricks::{Accuser, Marking, accuse, fence_empty, mark_dirty};
use crate::bricks::old_marks::Half;
use crate::hooks::Operation;
use crate::members::node::{Node, refusal_error};
use crate::mortard::Mortard;

/// The time that heald gets to load the new set of bricks before each attempt to start the heal.
const HEAL_DELAY: Duration = Duration::from_secs(2);
const HEAL_ATTEMPTS: u32 = 15;

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = locked(router, |it: &api::Add| Scope::of(&it.volume, &it.bricks), add);
    let router = locked(router, |it: &api::RemoveStart| Scope::of(&it.volume, []), remove_start);
    let router = locked(router, |it: &api::RemoveStop| Scope::of(&it.volume, []), remove_stop);
    let router = locked(router, |it: &api::RemoveCommit| Scope::of(&it.volume, []), remove_commit);
    let router = locked(router, |it: &api::Replace| Scope::of(&it.volume, [&it.to]), replace);
    let router = locked(router, |it: &api::ResetStart| Scope::of(&it.volume, []), reset_start);
    let router = locked(router, |it: &api::ResetStop| Scope::of(&it.volume, []), reset_stop);
    let router = locked(router, |it: &api::ResetCommit| Scope::of(&it.volume, [&it.to]), reset_commit);
    route(router, |mortard, request: api::RemoveStatus| async move {
        let bricks = resolved(&mortard.node, &request.bricks).await?;
        remove_status(&mortard, &request.volume, &bricks).await
    })
}

/// Finds the members of bricks that are in a volume already.
async fn resolved(node: &Node, bricks: &[BrickRef]) -> Result<Vec<NewBrick>, Error> {
    let view = node.view();
    let mut known = Vec::new();
    for brick in bricks {
        known.push(brick_placement::known(node, &view.state, brick).await?);
    }
    Ok(known)
}

/// Checks that the state machine would accept the command, before any brick is touched.
fn checked(node: &Node, state: &PoolConfig, bricks: &[NewBrick], command: &Command) -> Result<(), Error> {
    check(state, command).map(drop).map_err(|refusal| change_error(node, state, bricks, &refusal))
}

pub(super) async fn add(mortard: Arc<Mortard>, request: api::Add) -> Result<Changed, Error> {
    let node = &mortard.node;
    let view = node.view();
    let Some(before) = view.state.volumes.get(&request.volume) else {
        return Err(refusal_error(&ChangeRefusal::NoVolumeToGrow(request.volume).into()));
    };
    let bricks = brick_placement::named(node, &view.state, &request.volume, &request.bricks).await?;
    let command = Command::AddBricks(AddBricks {
        volume: request.volume.clone(),
        bricks: bricks.clone(),
        replica: request.replica,
        arbiter: request.arbiter,
        force: request.force,
        first_id: before.next_brick,
    });
    checked(node, &view.state, &bricks, &command)?;
    let after = volume_after(&view.state, &command, &request.volume);
    // If existing replica sets grow, the bricks that hold the data must accuse the new ones.
    let witnesses = match &after {
        Some(after) if after.layout != before.layout && before.state == VolumeState::Started => {
            newcomers(before, after)
        }
        _ => Vec::new(),
    };
    if !witnesses.is_empty() {
        all_are_up(&mortard, before).await?;
    }
    let grows_sets = after.as_ref().is_some_and(|after| after.layout != before.layout);
    let work = BrickSetup::of(&view.state, before.id, request.force, &bricks).joining(grows_sets);
    work.check(node, &view.state).await?;
    // A brick that joins a set is erased, so only new sets bring anything along.
    let new_sets = if grows_sets { &[] } else { &bricks[..] };
    let empty = takeover::check_places(node, before.id, new_sets, before.layout).await?;
    let takeover = Takeover::find(node, &before.name, before.layout, new_sets, before.next_brick).await?;
    let made = work.make(node, &view.state).await?;
    let written = async {
        BrickSetup::of(&view.state, before.id, true, &empty).joining(true).make(node, &view.state).await?;
        if !witnesses.is_empty() {
            accuse(node, before, &witnesses, true, Marking::Anew).await?;
        }
        // The bricks start with the command, and an old mark may then name the wrong one.
        takeover.rename(node, Half::AddNew).await?;
        takeover.rename(node, Half::DropOld).await?;
        let sharding = takeover::keep_sharding(node, &request.volume, new_sets).await?;
        let mut applied = hooks::around(node, Operation::AddBrick, &request.volume, &[], node.write(command)).await?;
        applied.warnings.extend(sharding);
        Ok::<_, Error>(applied)
    };
    let applied = match written.await {
        Ok(applied) => applied,
        Err(error) => {
            work.undo_after(&error, node, made).await;
            return Err(error);
        }
    };
    let mut answer = changed(applied);
    if takeover.has_pending_heals() {
        answer.warnings.extend(super::options::fence_those_behind(node, &request.volume).await);
    }
    answer.warnings.extend(settled(node, &request.volume).await);
    if !witnesses.is_empty() {
        fill(node, before.clone(), witnesses, false).await;
    }
    Ok(answer)
}

/// The volume as the command would leave it.
fn volume_after(state: &PoolConfig, command: &Command, name: &str) -> Option<Volume> {
    let mut state = state.clone();
    mortar_logic::pool::apply(&mut state, command.clone()).ok()?;
    state.volumes.remove(name)
}

/// Each set's old bricks, and the new ones that join it.
fn newcomers(before: &Volume, after: &Volume) -> Vec<Accuser> {
    let (old, new) = (before.layout.set_len(), after.layout.set_len());
    let sets = after.bricks.chunks(new).enumerate();
    sets.flat_map(|(set, bricks)| {
        let empty: Vec<String> = bricks.iter().skip(old).map(|brick| brick.brick_id.clone()).collect();
        (set * old..(set + 1) * old).map(move |brick| Accuser { brick, empty: empty.clone() })
    })
    .collect()
}

async fn processes(mortard: &Mortard, volume: &str) -> Result<Vec<Process>, Error> {
    let request = GetVolumeStatus { name: Some(volume.to_owned()), brick: None, detail: false, clients: false };
    Ok(status::status(mortard, &request).await?.into_iter().flat_map(|status| status.processes).collect())
}

async fn all_are_up(mortard: &Mortard, volume: &Volume) -> Result<(), Error> {
    let running = processes(mortard, &volume.name).await?;
    let down = volume.bricks.iter().find(|brick| {
        !running.iter().any(|process| process.online && process.peer_id == brick.node && process.path == brick.path)
    });
    match down {
        None => Ok(()),
        Some(brick) => Err(Error::new(
            ErrorKind::Conflict,
            format!(
                "Brick {}:{} is down, changing replica count needs all the bricks to be up to avoid data loss",
                brick.host, brick.path
            ),
        )),
    }
}

/// Waits until the members' processes have followed a change. Problems are returned as warnings, because the change is
/// already made.
async fn settled(node: &Node, name: &str) -> Vec<String> {
    let view = node.view();
    match view.state.volumes.get(name) {
        Some(volume) if volume.state == VolumeState::Started => settle(node, volume).await.warnings,
        _ => Vec::new(),
    }
}

/// Starts the heal that fills the new bricks. Sets the marks again, now that every heald knows the bricks: a heald that
/// did not know them yet may have found nothing to do on the root and dropped it from its index. `full`: also
/// walk the tree.
async fn fill(node: &Arc<Node>, volume: Volume, witnesses: Vec<Accuser>, full: bool) {
    let empty: Vec<String> = witnesses.iter().flat_map(|witness| witness.empty.clone()).collect();
    if let Some(now) = node.view().state.volumes.get(&volume.name) {
        mark_dirty(node, now, &empty).await;
    }
    let node = Arc::clone(node);
    tokio::spawn(async move {
        for attempt in 1..=HEAL_ATTEMPTS {
            tokio::time::sleep(HEAL_DELAY).await;
            let marked = accuse(&node, &volume, &witnesses, false, Marking::Again).await;
            let view = node.view();
            let Some(now) = view.state.volumes.get(&volume.name) else { return };
            let healing = match marked {
                Ok(_) => heal::run(&node, now, full).await,
                Err(error) => Err(error),
            };
            match healing {
                Ok(()) => return,
                // Heal begins by itself when all bricks are up, only later.
                Err(error) => {
                    tracing::info!(volume = volume.name, attempt, %error, "the new bricks are not healed yet");
                }
            }
        }
    });
}

async fn remove_start(mortard: Arc<Mortard>, request: api::RemoveStart) -> Result<api::Removal, Error> {
    let node = &mortard.node;
    let_short_job_end(node, &request.volume).await;
    let view = node.view();
    let bricks = resolved(node, &request.bricks).await?;
    let task = Uuid::new_v4();
    let (volume, replica) = (request.volume.clone(), request.replica);
    let command = Command::StartRemoval(StartRemoval { volume, bricks: bricks.clone(), replica, task });
    checked(node, &view.state, &bricks, &command)?;
    can_move_files(node)?;
    can_be_emptied(&mortard, &view.state, &request.volume, &bricks).await?;
    node.write(command).await?;
    Ok(api::Removal { task: Some(task), warnings: absent(node, &request.volume) })
}

/// Checks that the bricks run: files cannot be moved off a stopped brick (`glusterd_remove_brick_validate_bricks`).
async fn can_be_emptied(mortard: &Mortard, state: &PoolConfig, volume: &str, bricks: &[NewBrick]) -> Result<(), Error> {
    let node = &mortard.node;
    let running = processes(mortard, volume).await?;
    for brick in bricks {
        let named = format!("{}:{}", brick.host, brick.path);
        let Some(owner) = brick.node.filter(|owner| node.peers.is_connected(*owner)) else {
            return Err(Error::new(ErrorKind::Unreachable, format!("Host node of the brick {named} is down")));
        };
        let runs =
            |process: &Process| process.online && Some(process.peer_id) == brick.node && process.path == brick.path;
        if !running.iter().any(runs) {
            let error = Error::new(
                ErrorKind::Conflict,
                format!("Found stopped brick {named}. Use force option to remove the offline brick"),
            )
            .with_hint("'force' drops the files that are on these bricks. 'volume start VOLUME force' starts a brick.");
            return Err(Failed { owner, host: brick.host.clone(), error }.named(node, state, "Pre Validation"));
        }
    }
    Ok(())
}

async fn remove_status(mortard: &Mortard, name: &str, bricks: &[NewBrick]) -> Result<RebalanceReport, Error> {
    let node = &mortard.node;
    let view = node.view();
    let volume = Node::find_volume(&view.state, name)?;
    let task = volume.task.as_ref().filter(|task| task.mode == TaskMode::Decommission);
    let task = task.ok_or_else(|| refusal_error(&ChangeRefusal::NoRemoval(name.to_owned()).into()))?;
    let is_unknown = |brick: &&NewBrick| {
        !volume.bricks.iter().any(|known| Some(known.node) == brick.node && known.path == brick.path)
    };
    if bricks.iter().any(|brick| is_unknown(&brick)) {
        return Err(Error::new(ErrorKind::NotFound, format!("Incorrect brick for volume {name}")));
    }
    Ok(gathered(mortard, volume, task).await)
}

async fn remove_stop(mortard: Arc<Mortard>, request: api::RemoveStop) -> Result<RebalanceReport, Error> {
    let node = &mortard.node;
    let view = node.view();
    let bricks = resolved(node, &request.bricks).await?;
    let command = Command::StopRemoval { volume: request.volume.clone(), bricks: bricks.clone() };
    checked(node, &view.state, &bricks, &command)?;
    node.write(command).await?;
    remove_status(&mortard, &request.volume, &bricks).await
}

async fn remove_commit(mortard: Arc<Mortard>, request: api::RemoveCommit) -> Result<api::Removal, Error> {
    let node = &mortard.node;
    let view = node.view();
    let bricks = resolved(node, &request.bricks).await?;
    let (volume, replica, force) = (request.volume.clone(), request.replica, request.force);
    let command = Command::RemoveBricks(Removal { volume, bricks: bricks.clone(), replica, force });
    checked(node, &view.state, &bricks, &command)?;
    let before = Node::find_volume(&view.state, &request.volume)?;
    let task = before.task.as_ref().filter(|task| task.mode == TaskMode::Decommission).map(|task| task.id);
    let departure = Departure { volume: before, bricks: &bricks, accept_loss: request.accept_loss };
    let mut warnings = if force { departure.hand_on(&mortard).await? } else { departure.check_emptied(node).await? };
    let shrunk = volume_after(&view.state, &command, &request.volume).filter(|it| it.layout != before.layout);
    // The leaving bricks may be the only ones whose marks say what a new brick lacks.
    let (is_started, has_run) = (before.state == VolumeState::Started, before.state != VolumeState::Created);
    let fillers = if shrunk.is_some() && has_run { departure.fillers(node).await } else { Vec::new() };
    if !fillers.is_empty() {
        if !is_started {
            let why = format!(
                "A brick that stays is still being filled, and the leaving ones may be alone in knowing what it lacks. \
                 Run 'volume start {} force', and repeat the command.",
                request.volume
            );
            return Err(Error::new(ErrorKind::Conflict, why));
        }
        accuse(node, before, &accusers_in(before, &fillers), false, Marking::Anew).await?;
    }
    hooks::around(node, Operation::RemoveBrick, &request.volume, &[], node.write(command)).await?;
    if shrunk.is_some() {
        // Pairs have their witness again.
        warnings.extend(super::options::fence_those_behind(node, &request.volume).await);
        BrickSetup::of(&view.state, before.id, force, &bricks).leave(node).await;
    }
    if is_started {
        warnings.extend(settle(node, before).await.warnings);
    }
    if let Some(after) = shrunk.filter(|_| !fillers.is_empty()) {
        let witnesses = accusers_in(&after, &fillers);
        fill(node, after, witnesses, true).await;
    }
    Ok(api::Removal { task, warnings })
}

/// The result of [`Departure::fillers`], with the places that the bricks have in `volume`.
fn accusers_in(volume: &Volume, fillers: &[(String, Vec<String>)]) -> Vec<Accuser> {
    let place = |id: &String| volume.bricks.iter().position(|brick| brick.brick_id == *id);
    fillers.iter().filter_map(|(id, empty)| Some(Accuser { brick: place(id)?, empty: empty.clone() })).collect()
}

/// The bricks of the same set, as witnesses that the brick at `index` is empty.
fn others_of_set(volume: &Volume, index: usize) -> Vec<Accuser> {
    let empty = vec![volume.bricks[index].brick_id.clone()];
    let others = volume.set_of(index).filter(|other| *other != index && !volume.bricks[*other].reset);
    others.map(|brick| Accuser { brick, empty: empty.clone() }).collect()
}

async fn replace(mortard: Arc<Mortard>, request: api::Replace) -> Result<Changed, Error> {
    let node = &mortard.node;
    let view = node.view();
    let from = brick_placement::known(node, &view.state, &request.from).await?;
    let to = brick_placement::named(node, &view.state, &request.volume, std::slice::from_ref(&request.to)).await?;
    let [to] = to.as_slice() else {
        return Err(Error::internal("one brick replaces one"));
    };
    let replace = ReplaceBrick { volume: request.volume, from, to: to.clone(), force: request.force };
    exchange_for(mortard, replace, request.accept_loss).await
}

/// Replaces a brick, and starts the heal that fills the new one.
pub(super) async fn exchange_for(
    mortard: Arc<Mortard>,
    replace: ReplaceBrick,
    accept_loss: bool,
) -> Result<Changed, Error> {
    let node = &mortard.node;
    let view = node.view();
    let (command, to) = (Command::ReplaceBrick(replace.clone()), std::slice::from_ref(&replace.to));
    checked(node, &view.state, to, &command)?;
    let before = Node::find_volume(&view.state, &replace.volume)?;
    let departure = Departure { volume: before, bricks: std::slice::from_ref(&replace.from), accept_loss };
    departure.hand_on(&mortard).await?;
    let work = BrickSetup::of(&view.state, before.id, replace.force, to).joining(before.layout.heals());
    let made = work.make(node, &view.state).await?;
    let leaving = BrickSetup::of(&view.state, before.id, replace.force, departure.bricks);
    let done = take_out(node, departure, &replace.from, Some(command)).await;
    let answer = joined(node, before, &work, made, done).await?;
    leaving.leave(node).await;
    Ok(answer)
}

/// Completes a brick's entry into a replica set: starts its heal if `done` is a success, and otherwise undoes its
/// directory.
async fn joined(
    node: &Arc<Node>,
    before: &Volume,
    work: &BrickSetup,
    made: Vec<(Uuid, Vec<UndoRecord>)>,
    done: Result<(Changed, Vec<Accuser>), Error>,
) -> Result<Changed, Error> {
    match done {
        Ok((mut answer, witnesses)) => {
            answer.warnings.extend(settled(node, &before.name).await);
            fill(node, before.clone(), witnesses, false).await;
            Ok(answer)
        }
        Err(error) => {
            work.undo_after(&error, node, made).await;
            Err(error)
        }
    }
}

/// Takes `brick` out of service, and lets `successor` put an empty one in its place. After a failure the brick serves
/// again.
async fn take_out(
    node: &Node,
    departure: Departure<'_>,
    brick: &NewBrick,
    successor: Option<Command>,
) -> Result<(Changed, Vec<Accuser>), Error> {
    let before = departure.volume;
    let reset = Reset { volume: before.name.clone(), brick: brick.clone() };
    let was_in_service = before.place_of(brick).is_some_and(|index| !before.bricks[index].reset);
    // The pool's version is not raised for this.
    let can_be_undone = successor.is_some() && was_in_service && node.view().state.version() >= spares::VERSION;
    let begin = if can_be_undone { Command::BeginReplacement } else { Command::StartReset };
    let answer = changed(node.write(begin(reset.clone())).await?);
    // The old brick's host may be gone for good.
    let unsettled = settle(node, before).await.warnings;
    let done = async {
        // Until it ended, the brick may have taken changes alone, or another command may have taken its partner out.
        let view = node.view();
        let mut volume = Node::find_volume(&view.state, &before.name)?.clone();
        if let Some((now, then)) = volume.place_of(brick).zip(before.place_of(brick)) {
            volume.bricks[now].reset = before.bricks[then].reset;
        }
        let notes = Departure { volume: &volume, ..departure }.check_copies(node).await?;
        let (mut answer, witnesses) = match successor {
            Some(command) => put_in(node, departure, brick, command).await?,
            None => (Changed { warnings: unsettled, ..answer }, Vec::new()),
        };
        answer.warnings.extend(notes);
        Ok((answer, witnesses))
    }
    .await;
    if done.is_err()
        && was_in_service
        && let Err(error) = node.write(Command::CommitReset { reset, to: brick.clone() }).await
    {
        tracing::warn!(%error, "the brick stays out of service");
    }
    done
}

/// Marks the other bricks of the set, and then lets `command` put an empty brick in the place of `old`, which is out of
/// service. In this order the empty brick never looks like a good copy, and no heal of the old one can clear the marks.
async fn put_in(
    node: &Node,
    departure: Departure<'_>,
    old: &NewBrick,
    command: Command,
) -> Result<(Changed, Vec<Accuser>), Error> {
    let before = departure.volume;
    let place = before.place_of(old);
    let witnesses = place.map(|index| others_of_set(before, index)).unwrap_or_default();
    accuse(node, before, &witnesses, false, Marking::Anew).await?;
    // Since the copies were checked, a client may have fenced the brick that stays.
    if let Some(index) = place {
        fence_empty(node, before, index, departure.accept_loss).await?;
    }
    Ok((changed(node.write(command).await?), witnesses))
}

async fn reset_start(mortard: Arc<Mortard>, request: api::ResetStart) -> Result<Changed, Error> {
    let node = &mortard.node;
    let view = node.view();
    let brick = brick_placement::known(node, &view.state, &request.brick).await?;
    let command = Command::StartReset(Reset { volume: request.volume.clone(), brick: brick.clone() });
    checked(node, &view.state, std::slice::from_ref(&brick), &command)?;
    let volume = Node::find_volume(&view.state, &request.volume)?;
    let departure = Departure { volume, bricks: std::slice::from_ref(&brick), accept_loss: request.accept_loss };
    departure.hand_on(&mortard).await?;
    Ok(take_out(node, departure, &brick, None).await?.0)
}

async fn reset_stop(mortard: Arc<Mortard>, request: api::ResetStop) -> Result<Changed, Error> {
    let node = &mortard.node;
    let view = node.view();
    let brick = brick_placement::known(node, &view.state, &request.brick).await?;
    let volume = Node::find_volume(&view.state, &request.volume)?;
    let mut to = brick.clone();
    if let Some(listed) = volume.place_of(&brick).map(|index| &volume.bricks[index]) {
        let refused = |why: &str| Error::new(ErrorKind::Conflict, format!("Brick {} {why}", request.brick));
        if !listed.reset {
            return Err(refused("is in service, so there is no reset to stop."));
        }
        inspection::testimony(node, volume, listed, Vec::new()).await.map_err(|error| {
            refused(&format!(
                "cannot return as it is: {error}. Bring its old disk back, or fill a new one by 'commit'."
            ))
        })?;
        to.host.clone_from(&listed.host);
    }
    let command = Command::CommitReset { reset: Reset { volume: request.volume.clone(), brick }, to };
    checked(node, &view.state, &[], &command)?;
    let mut answer = changed(node.write(command).await?);
    answer.warnings.extend(settled(node, &request.volume).await);
    Ok(answer)
}

async fn reset_commit(mortard: Arc<Mortard>, request: api::ResetCommit) -> Result<Changed, Error> {
    let node = &mortard.node;
    let view = node.view();
    let from = brick_placement::known(node, &view.state, &request.from).await?;
    let to = brick_placement::known(node, &view.state, &request.to).await?;
    let reset = Reset { volume: request.volume.clone(), brick: from };
    let command = Command::CommitReset { reset: reset.clone(), to: to.clone() };
    checked(node, &view.state, std::slice::from_ref(&to), &command)?;
    let before = Node::find_volume(&view.state, &request.volume)?;
    let departure =
        Departure { volume: before, bricks: std::slice::from_ref(&reset.brick), accept_loss: request.accept_loss };
    let notes = departure.check_copies(node).await?;
    let work = BrickSetup::of(&view.state, before.id, request.force, std::slice::from_ref(&to));
    let work = work.returning().joining(before.layout.heals());
    let made = work.make(node, &view.state).await?;
    let done = put_in(node, departure, &reset.brick, command).await;
    let mut answer = joined(node, before, &work, made, done).await?;
    answer.warnings.extend(notes);
    Ok(answer)
}
