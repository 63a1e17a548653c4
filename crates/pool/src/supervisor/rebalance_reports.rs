//! This node's parts of rebalances. The progress that a process reports is saved, so that it outlives the process, and
//! is recorded in the pool when the part ends. A pause or resume is sent again until the process follows it, so that it
//! survives a restart of the process or of this daemon.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use mortar_api::process::Request;
use mortar_api::rebalance::{AskRebalanceProgress, Control, Mode, Progress, RebalanceState};
use mortar_logic::pool::change::TaskReport;
use mortar_logic::pool::{Command, NodePart, PoolConfig, Task, TaskMode, TaskState, Volume, VolumeState};
use mortar_rpc::control::Client;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::Supervisor;
use crate::members::node::Node;
use crate::paths::replace_file;

/// How soon the end of a part is noticed.
const LOOK_EVERY: Duration = Duration::from_millis(400);
const CONTROL_TIMEOUT: Duration = Duration::from_secs(2);

/// The last reported progress of this node's part, by volume.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    known: Mutex<HashMap<String, SavedProgress>>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct SavedProgress {
    /// The file's format. The first release wrote none.
    #[serde(default)]
    format: u32,
    task: Uuid,
    progress: Progress,
}

/// The format that is written. A file of a newer format is ignored.
const FORMAT: u32 = 1;

impl Jobs {
    /// How far this node's part is, as its process says, or said last.
    pub(crate) async fn progress(&self, node: &Node, volume: &str, task: Uuid) -> Option<Progress> {
        let current = node.view().state.volumes.get(volume).and_then(|volume| volume.task.clone())?;
        if current.id == task
            && is_at_work(&current, node.uuid())
            && let Some(progress) = asked(&node.paths.rebalance_control(volume)).await
        {
            self.keep(node, volume, SavedProgress { format: FORMAT, task, progress: progress.clone() });
            return Some(progress);
        }
        let kept = self.known.lock().get(volume).cloned();
        let kept = kept.or_else(|| {
            let text = std::fs::read(node.paths.rebalance_progress(volume)).ok()?;
            serde_json::from_slice(&text).ok().filter(|known: &SavedProgress| known.format <= FORMAT)
        })?;
        (kept.task == task).then_some(kept.progress)
    }

    /// Remembers the progress. Writes it to disk only when the task or state changes: a running process can be asked
    /// for its counters.
    fn keep(&self, node: &Node, volume: &str, now: SavedProgress) {
        let same = |before: &SavedProgress| before.task == now.task && before.progress.state == now.progress.state;
        let before = self.known.lock().insert(volume.to_owned(), now.clone());
        if before.as_ref().is_some_and(same) {
            return;
        }
        let file = node.paths.rebalance_progress(volume);
        let written = serde_json::to_vec(&now).map_err(std::io::Error::other).and_then(|text| {
            std::fs::create_dir_all(node.paths.volume_dir(volume))?;
            replace_file(&file, &text)
        });
        if let Err(error) = written {
            tracing::warn!(file = %file.display(), %error, "the progress could not be kept");
        }
    }
}

/// Whether the node's part is still to be done.
fn is_at_work(task: &Task, node: Uuid) -> bool {
    task.nodes.get(&node).is_some_and(|part| !part.state.is_final())
}

/// The job of a volume that this node has a part in and that is to be worked on.
pub(crate) fn own_part<'a>(state: &PoolConfig, volume: &'a Volume, node: Uuid) -> Option<&'a Task> {
    let task = volume.task_in_progress().filter(|task| is_at_work(task, node))?;
    (volume.state == VolumeState::Started && !state.shares_with_glusterfs(volume)).then_some(task)
}

pub(crate) const fn api_mode(mode: TaskMode) -> Mode {
    match mode {
        TaskMode::FixLayout => Mode::FixLayout,
        TaskMode::Rebalance => Mode::Rebalance,
        TaskMode::Force => Mode::Force,
        TaskMode::Decommission => Mode::Decommission,
    }
}

pub(crate) const fn api_state(state: TaskState) -> RebalanceState {
    match state {
        TaskState::InProgress => RebalanceState::InProgress,
        TaskState::Stopped => RebalanceState::Stopped,
        TaskState::Completed => RebalanceState::Completed,
        TaskState::Failed => RebalanceState::Failed,
    }
}

async fn asked(control: &Path) -> Option<Progress> {
    let asking = async {
        let client = Client::connect(control).await.ok()?;
        client.ask(AskRebalanceProgress).await.ok()
    };
    tokio::time::timeout(CONTROL_TIMEOUT, asking).await.ok().flatten()
}

async fn told(control: &Path, order: Control) {
    let telling = async {
        let client = Client::connect(control).await.ok()?;
        client.order(&Request::RebalanceControl { control: order }).await.ok()
    };
    if tokio::time::timeout(CONTROL_TIMEOUT, telling).await.ok().flatten().is_none() {
        tracing::info!(?order, "the rebalance does not take the order yet");
    }
}

/// Looks after this node's parts until dropped.
pub(crate) async fn follow(node: &Node, supervisor: &Supervisor, jobs: &Jobs) {
    let mut view = node.watch_view();
    loop {
        let now = view.borrow_and_update().clone();
        let parts =
            now.state.volumes.values().filter_map(|volume| Some((volume, own_part(&now.state, volume, node.uuid())?)));
        let tended = parts.map(|(volume, task)| tend(node, supervisor, jobs, &volume.name, task));
        futures::future::join_all(tended).await;
        jobs.known.lock().retain(|name, _| now.state.volumes.contains_key(name));
        tokio::select! {
            changed = view.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
    }
}

async fn tend(node: &Node, supervisor: &Supervisor, jobs: &Jobs, volume: &str, task: &Task) {
    let control = node.paths.rebalance_control(volume);
    // Until a process of the wanted kind runs, one of an earlier job may answer there.
    if !supervisor.rebalances(volume) {
        return;
    }
    let Some(progress) = asked(&control).await else { return };
    jobs.keep(node, volume, SavedProgress { format: FORMAT, task: task.id, progress: progress.clone() });
    match (progress.state, task.paused) {
        (RebalanceState::InProgress, true) => told(&control, Control::Pause).await,
        (RebalanceState::Paused, false) => told(&control, Control::Resume).await,
        _ => {}
    }
    let Some(part) = ended(&progress) else { return };
    let report = TaskReport { volume: volume.to_owned(), task: task.id, node: node.uuid(), part };
    // Without a quorum the write fails, and the next round repeats it.
    if let Err(error) = node.write(Command::ReportTask(report)).await {
        tracing::info!(volume, %error, "the end of this node's part is not recorded yet");
    }
}

/// The record of the part for the pool; `None` while the part has not ended.
fn ended(progress: &Progress) -> Option<NodePart> {
    let state = match progress.state {
        RebalanceState::NotStarted | RebalanceState::InProgress | RebalanceState::Paused => return None,
        // Only the pool stops a job. A process says so when it ends for a new volfile, an upgrade or a shutdown, and its
        // successor goes on.
        RebalanceState::Stopped => return None,
        RebalanceState::Completed => TaskState::Completed,
        RebalanceState::Failed => TaskState::Failed,
    };
    Some(NodePart {
        state,
        files: progress.files,
        bytes: progress.bytes,
        lookups: progress.lookups,
        failures: progress.failures,
        skipped: progress.skipped,
        elapsed_ms: progress.elapsed_ms,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_stops_does_not_end_its_part() {
        let recorded = |state| ended(&Progress { state, ..Progress::new(Mode::Decommission) }).map(|part| part.state);
        assert_eq!(recorded(RebalanceState::Stopped), None);
        assert_eq!(recorded(RebalanceState::Completed), Some(TaskState::Completed));
    }
}
