//! Rebalance: started, steered, and its progress gathered from all nodes that have a part in it.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use mortar_api::rebalance::{
    AdoptRebalance, Control, GetRebalanceStatus, Mode, NodeStatus, Progress, RESET_BY_REPLACE, RESET_BY_RESET,
    RebalanceReport, RebalanceState, StartRebalance, Started, Steer,
};
use mortar_api::volume::{BrickRef, Task as ApiTask};
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::change::{ChangeRefusal, StartTask, Steer as Order};
use mortar_logic::pool::{Command, Exchange, NodePart, PoolConfig, Task, TaskMode, Volume, check};
use uuid::Uuid;

use super::messages::LocalRebalance;
use super::routing::route;
use crate::members::ask::ask;
use crate::members::node::{Node, refusal_error};
use crate::mortard::Mortard;
use crate::supervisor::rebalance_reports::{api_mode, api_state};

/// A member that has not answered by then is shown with its last known progress.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
/// The most that a job with nothing to move should take. Most of its time is its wait for the clients.
const SHORT_JOB: Duration = Duration::from_secs(4);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: StartRebalance| async move { start(&mortard.node, request).await });
    let router = route(router, |mortard, request: AdoptRebalance| async move { adopt(&mortard.node, request).await });
    let router = route(router, |mortard, request: Steer| async move { steer(&mortard, &request).await });
    route(router, |mortard, request: GetRebalanceStatus| async move { status(&mortard, &request.volume).await })
}

/// Refuses an operation that must move files if this daemon cannot start a rebalance process: the job would never end.
pub(super) fn can_move_files(node: &Node) -> Result<(), Error> {
    if node.options.moves_files {
        return Ok(());
    }
    let message = "This version of Mortar does not move files between bricks. Nothing was started.";
    Err(Error::new(ErrorKind::Invalid, message).with_hint(
        "New directories use new bricks already. Bricks of a replica set can be replaced (replace-brick) or removed (remove-brick … force).",
    ))
}

/// Gives a running job the time that a short one needs, before a command is refused because of it. Scripts for
/// GlusterFS count on such a job being over at once.
pub(super) async fn let_short_job_end(node: &Node, volume: &str) {
    let mut view = node.watch_view();
    let is_over = view.wait_for(|view| view.state.volumes.get(volume).is_none_or(|it| it.task_in_progress().is_none()));
    // If the job goes on, the command's own check says so.
    let _ = tokio::time::timeout(SHORT_JOB, is_over).await;
}

fn task_mode(mode: Mode) -> Result<TaskMode, Error> {
    match mode {
        Mode::FixLayout => Ok(TaskMode::FixLayout),
        Mode::Rebalance => Ok(TaskMode::Rebalance),
        Mode::Force => Ok(TaskMode::Force),
        Mode::Decommission => {
            Err(Error::new(ErrorKind::Invalid, "Bricks are emptied by 'volume remove-brick … start'."))
        }
    }
}

async fn adopt(node: &Node, request: AdoptRebalance) -> Result<(), Error> {
    let AdoptRebalance { volume, task, mode } = request;
    if Node::find_volume(&node.view().state, &volume)?.task.is_some() {
        return Ok(());
    }
    can_move_files(node)?;
    let start = StartTask { volume, task, mode: task_mode(mode)?, path: None, dry_run: false };
    node.record_from_glusterfs(Command::StartTask(start)).await
}

async fn start(node: &Node, request: StartRebalance) -> Result<Started, Error> {
    let (task, mode) = (Uuid::new_v4(), task_mode(request.mode)?);
    let (volume, path, dry_run) = (request.volume, request.path, request.dry_run);
    let command = Command::StartTask(StartTask { volume: volume.clone(), task, mode, path, dry_run });
    check(&node.view().state, &command).map_err(|refusal| refusal_error(&refusal))?;
    can_move_files(node)?;
    node.write(command).await?;
    Ok(Started { task, warnings: absent(node, &volume) })
}

/// A warning for each participant of the volume's job that is not connected.
pub(super) fn absent(node: &Node, volume: &str) -> Vec<String> {
    let view = node.view();
    let task = view.state.volumes.get(volume).and_then(|volume| volume.task.as_ref());
    let participants = task.into_iter().flat_map(|task| task.nodes.keys());
    let away = participants.filter(|member| !node.peers.is_connected(**member));
    away.map(|member| format!("{} is not connected; its part begins when it is back", name_of(&view.state, *member)))
        .collect()
}

fn name_of(state: &PoolConfig, member: Uuid) -> String {
    state.members.get(&member).map_or_else(|| member.to_string(), |member| member.hostname.clone())
}

pub(super) const fn order_of(control: Control) -> Order {
    match control {
        Control::Pause => Order::Pause,
        Control::Resume => Order::Resume,
        Control::Stop => Order::Stop,
    }
}

async fn steer(mortard: &Mortard, request: &Steer) -> Result<RebalanceReport, Error> {
    let node = &mortard.node;
    let command = Command::SteerTask { volume: request.volume.clone(), what: order_of(request.control) };
    check(&node.view().state, &command).map_err(|refusal| refusal_error(&refusal))?;
    node.write(command).await?;
    let view = node.view();
    let volume = Node::find_volume(&view.state, &request.volume)?;
    let task = volume.task.as_ref().ok_or_else(|| not_started(&request.volume))?;
    Ok(gathered(mortard, volume, task).await)
}

fn not_started(volume: &str) -> Error {
    refusal_error(&ChangeRefusal::NoRebalance(volume.to_owned()).into())
}

async fn status(mortard: &Mortard, name: &str) -> Result<RebalanceReport, Error> {
    let node = &mortard.node;
    let view = node.view();
    let volume = Node::find_volume(&view.state, name)?;
    let task = volume.task.as_ref().filter(|task| task.mode != TaskMode::Decommission);
    Ok(gathered(mortard, volume, task.ok_or_else(|| not_started(name))?).await)
}

/// Every participant's part: as its process says, or as was last known. Others first, this node last, as GlusterFS
/// lists them.
pub(super) async fn gathered(mortard: &Mortard, volume: &Volume, task: &Task) -> RebalanceReport {
    let node = &mortard.node;
    let view = node.view();
    let mut participants: Vec<Uuid> = Vec::new();
    for brick in &volume.bricks {
        if task.nodes.contains_key(&brick.node) && !participants.contains(&brick.node) {
            participants.push(brick.node);
        }
    }
    // Add the members that no longer have a brick of the volume.
    let rest: Vec<Uuid> = task.nodes.keys().copied().filter(|member| !participants.contains(member)).collect();
    participants.extend(rest);
    participants.sort_by_key(|member| *member == node.uuid());
    let nodes = participants.into_iter().map(|member| {
        let state = &view.state;
        async move {
            let part = task.nodes.get(&member).cloned().unwrap_or_default();
            let (connected, progress) = part_of(mortard, volume, task, member).await;
            let host = if member == node.uuid() { "localhost".to_owned() } else { name_of(state, member) };
            let mut progress = agreed(task, &part, progress);
            if !part.state.is_final() && state.shares_with_glusterfs(volume) {
                progress.message = Some("waits until all hosts with bricks of the volume are adopted".to_owned());
            }
            NodeStatus { host, node: member, connected, progress }
        }
    });
    RebalanceReport { task: task.id, mode: api_mode(task.mode), nodes: futures::future::join_all(nodes).await }
}

async fn part_of(mortard: &Mortard, volume: &Volume, task: &Task, member: Uuid) -> (bool, Option<Progress>) {
    let node = &mortard.node;
    if member == node.uuid() {
        return (true, mortard.rebalances.progress(node, &volume.name, task.id).await);
    }
    if !node.peers.is_connected(member) {
        return (false, None);
    }
    let asked = LocalRebalance { volume: volume.name.clone(), task: task.id };
    match ask(node, member, &asked, MEMBER_TIMEOUT).await {
        Ok(progress) => (true, progress),
        Err(_) => (false, None),
    }
}

/// Combines the pool's record of a part with the report of its process. The record decides whether the part has ended.
fn agreed(task: &Task, part: &NodePart, said: Option<Progress>) -> Progress {
    let mut progress = said.unwrap_or_else(|| Progress {
        state: api_state(part.state),
        dry_run: task.dry_run,
        files: part.files,
        bytes: part.bytes,
        lookups: part.lookups,
        failures: part.failures,
        skipped: part.skipped,
        elapsed_ms: part.elapsed_ms,
        ..Progress::new(api_mode(task.mode))
    });
    if part.state.is_final() {
        progress.state = api_state(part.state);
        progress.eta_s = None;
        (progress.files_per_s, progress.bytes_per_s) = (0.0, 0.0);
    } else if progress.state.is_final() || progress.state == RebalanceState::NotStarted {
        // The pool has not recorded the end yet: a command that relies on "completed" would be refused until it has. Or
        // the process is starting: `gluster` would show no row for it, which scripts take for the end.
        progress.state = RebalanceState::InProgress;
    }
    progress
}

/// The volume's job as `volume status` lists it.
pub(super) fn listed(volume: &Volume) -> Vec<ApiTask> {
    let Some(task) = &volume.task else { return Vec::new() };
    let removes = task.mode == TaskMode::Decommission;
    if removes && !volume.is_removing() {
        return Vec::new();
    }
    let (state, mode) = (api_state(task.state), api_mode(task.mode));
    let (status_number, status) = match task.reset_by.filter(|_| !removes) {
        None => (state.gluster_number(mode), state.gluster_words(mode)),
        Some(Exchange::ReplaceBrick) => RESET_BY_REPLACE,
        Some(Exchange::ResetBrick) => RESET_BY_RESET,
    };
    let leaving = volume.bricks.iter().filter(|brick| brick.decommissioned);
    vec![ApiTask {
        kind: if removes { "Remove brick" } else { "Rebalance" }.to_owned(),
        id: task.id,
        status: status.to_owned(),
        status_number,
        paused: task.paused,
        bricks: leaving.map(|brick| BrickRef { host: brick.host.clone(), path: brick.path.clone() }).collect(),
    }]
}

#[cfg(test)]
mod tests {
    use mortar_logic::pool::TaskState;

    use super::*;

    #[test]
    fn a_part_is_in_progress_from_the_start_of_the_job_until_the_pool_has_its_end() {
        let task = Task {
            id: Uuid::nil(),
            mode: TaskMode::Rebalance,
            path: None,
            dry_run: false,
            paused: false,
            state: TaskState::InProgress,
            nodes: [].into(),
            reset_by: None,
        };
        for state in [RebalanceState::NotStarted, RebalanceState::InProgress, RebalanceState::Completed] {
            let said = Progress { state, ..Progress::new(Mode::Rebalance) };
            assert_eq!(agreed(&task, &NodePart::default(), Some(said)).state, RebalanceState::InProgress, "{state:?}");
        }
    }
}
