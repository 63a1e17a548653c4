//! Heartbeats show which members answer, and tell a node that the pool has changed while it was away.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mortar_api::status::Trouble;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::Peers;
use super::channel::{CallError, Line};
use crate::members::keys::MemberKeys;
use crate::members::raft::View;
use crate::members::resolve::pool_address;

pub(crate) const HEARTBEAT: &str = "internal/heartbeat";

/// The time between heartbeats. Two in a row may be late before the member counts as disconnected.
const INTERVAL: Duration = Duration::from_millis(500);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1000);
/// The pause between attempts to reach a member that is away.
const RETRY: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    pub from: Uuid,
    pub pool_id: Uuid,
    pub applied: u64,
}

/// The status of a heartbeat's sender, as the receiver sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Standing {
    Member,
    /// The sender was detached while it was away.
    Removed,
    /// The pool was recovered without the sender, which may join again under the new pool id.
    Outdated,
    /// The two belong to different pools.
    Stranger,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeartbeatAnswer {
    pub pool_id: Uuid,
    pub applied: u64,
    pub standing: Standing,
    /// The answering member cannot write the pool's log at present, so it does not count for a majority.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub out_of_log: bool,
    /// The members' keys, for a member that has applied less of the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<MemberKeys>,
}

/// Keeps a heartbeat to every other member of the configuration, until dropped. `on_standing` hears of answers that are
/// not "member".
pub(crate) async fn maintain(
    peers: Arc<Peers>,
    own_port: u16,
    mut view: watch::Receiver<Arc<View>>,
    on_standing: Arc<dyn Fn(Uuid, HeartbeatAnswer) + Send + Sync>,
) {
    let mut tasks: HashMap<Uuid, Task> = HashMap::new();
    loop {
        let members: HashMap<Uuid, String> = {
            let view = view.borrow_and_update();
            let others = view.state.members.values().filter(|member| member.uuid != peers.local());
            others.map(|member| (member.uuid, pool_address(member, own_port))).collect()
        };
        tasks.retain(|uuid, _| members.contains_key(uuid));
        for (uuid, address) in members {
            peers.set_address(uuid, address);
            tasks.entry(uuid).or_insert_with(|| {
                let beating = beat(Arc::clone(&peers), uuid, view.clone(), Arc::clone(&on_standing));
                Task(tokio::spawn(beating))
            });
        }
        if view.changed().await.is_err() {
            return;
        }
    }
}

/// A task that is aborted when this value is dropped.
struct Task(JoinHandle<()>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn beat(
    peers: Arc<Peers>,
    target: Uuid,
    view: watch::Receiver<Arc<View>>,
    on_standing: Arc<dyn Fn(Uuid, HeartbeatAnswer) + Send + Sync>,
) {
    let channel = peers.channel(target);
    loop {
        let connected = channel.connect().await;
        if let Err(error) = &connected {
            peers.troubled(target, error.trouble());
        }
        if let Ok(mut line) = connected {
            while ask(&peers, target, &mut line, &view, &on_standing).await.is_ok() {
                tokio::select! {
                    () = tokio::time::sleep(INTERVAL) => {}
                    // A killed process's sockets close immediately, so the loss is seen before the next heartbeat.
                    () = line.ended() => break,
                }
                if line.is_outdated(&peers, target) {
                    let Ok(new) = channel.connect().await else { break };
                    line = new;
                }
            }
        }
        peers.lost(target);
        tokio::time::sleep(RETRY).await;
    }
}

async fn ask(
    peers: &Peers,
    target: Uuid,
    line: &mut Line,
    view: &watch::Receiver<Arc<View>>,
    on_standing: &Arc<dyn Fn(Uuid, HeartbeatAnswer) + Send + Sync>,
) -> Result<(), CallError> {
    line.check_key(peers, target).inspect_err(|error| peers.troubled(target, error.trouble()))?;
    let applied = view.borrow().applied_index;
    let request = Heartbeat { from: peers.local(), pool_id: peers.pool_id(), applied };
    let answer: HeartbeatAnswer = tokio::time::timeout(ANSWER_TIMEOUT, line.post(request.pool_id, HEARTBEAT, &request))
        .await
        .map_err(|_| {
            peers.troubled(target, Trouble::Silent);
            CallError::Broken("no answer to a heartbeat".to_owned())
        })??;
    if answer.standing == Standing::Member && answer.pool_id == peers.pool_id() {
        peers.heard_from(target, &answer);
    } else {
        peers.lost(target);
        peers.troubled(target, Trouble::Stranger);
        on_standing(target, answer);
    }
    Ok(())
}
