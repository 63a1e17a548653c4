//! On the leader, keeps the consensus's voters and learners equal to the configuration's members. On every node, reacts
//! when another member reports that this node was detached or that the pool was recovered.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mortar_api::Error;
use mortar_logic::pool::{Command, Member};
use openraft::{BasicNode, ChangeMembers};
use uuid::Uuid;

use crate::members::node::Node;
use crate::members::peers::{HeartbeatAnswer, Standing};
use crate::members::resolve::pool_address;

/// More voters make changes slower and survive no more realistic failures.
const VOTERS_MAX: usize = 5;
const INTERVAL: Duration = Duration::from_millis(500);
/// A change of membership needs the members that it adds; one that is gone again must not hold up the loop.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Between attempts to write the pool's log again.
const REJOIN_EVERY: Duration = Duration::from_secs(2);

/// Runs until dropped.
pub(crate) async fn keep_membership(node: Arc<Node>) {
    let mut view = node.watch_view();
    let mut changes = node.peers.changes();
    let mut leader = None;
    loop {
        let metrics = node.metrics();
        if metrics.current_leader != leader {
            leader = metrics.current_leader;
            tracing::info!(leader = leader.map(tracing::field::display), term = metrics.current_term, "leader");
        }
        if let Some(reason) = node.out_of_log() {
            rejoin_log(&node, &reason).await;
            continue;
        }
        if leader == Some(node.uuid())
            && let Some(change) = next_change(&node)
        {
            apply(&node, change).await;
            continue;
        }
        tokio::select! {
            _ = view.changed() => {}
            _ = changes.changed() => {}
            () = tokio::time::sleep(INTERVAL) => {}
        }
        update_own_record(&node).await;
        node.record_own_key().await;
    }
}

/// Tries until the pool's log can be written again. Data is served all the while.
async fn rejoin_log(node: &Node, reason: &str) {
    // Exclude a task that moves this node to another pool: that task restarts the consensus too.
    let Ok(_permit) = node.membership.acquire().await else { return };
    if node.out_of_log().is_none() {
        return;
    }
    tracing::error!(reason, "the pool's log cannot be written: this node has no part in changes until it can");
    loop {
        tokio::time::sleep(REJOIN_EVERY).await;
        match node.rejoin_log().await {
            Ok(()) => break,
            Err(error) => tracing::debug!(%error, "the pool's log still cannot be written"),
        }
    }
    if let Err(error) = node.form_if_new().await {
        tracing::info!(%error, "the pool's log is open again and no leader is known yet");
    }
    tracing::info!("this node takes part in the pool's log again");
}

/// The first difference between the configuration's members and the consensus's; one change at a time.
fn next_change(node: &Node) -> Option<ChangeMembers<Uuid, BasicNode>> {
    let view = node.view();
    let metrics = node.metrics();
    let membership = metrics.membership_config.membership().clone();
    // A change is under way.
    if membership.get_joint_config().len() > 1 || view.state.members.is_empty() {
        return None;
    }
    let voters: BTreeSet<Uuid> = membership.voter_ids().collect();
    // A leader that has removed itself is about to step down. openraft panics if it adds itself as a learner.
    if !voters.contains(&node.uuid()) {
        return None;
    }
    let learners: BTreeSet<Uuid> = membership.learner_ids().collect();
    let members = &view.state.members;
    let reachable = |uuid: &Uuid| node.peers.is_connected(*uuid);
    let may_vote = |uuid: &Uuid| members.get(uuid).is_some_and(|member| !member.is_left_to_glusterfs());
    let gone: BTreeSet<Uuid> = voters.iter().filter(|voter| !may_vote(voter)).copied().collect();
    if !gone.is_empty() && gone.len() < voters.len() {
        return Some(ChangeMembers::RemoveVoters(gone));
    }
    // A member that is left to GlusterFS gets the log while its daemon answers: it has just been adopted, or is leaving.
    let may_learn = |uuid: &Uuid| may_vote(uuid) || (members.contains_key(uuid) && reachable(uuid));
    let gone: BTreeSet<Uuid> = learners.iter().filter(|learner| !may_learn(learner)).copied().collect();
    if !gone.is_empty() {
        return Some(ChangeMembers::RemoveNodes(gone));
    }
    let new = members.values().find(|member| membership.get_node(&member.uuid).is_none() && reachable(&member.uuid));
    if let Some(member) = new {
        let address = BasicNode::new(pool_address(member, node.options.peer_port));
        return Some(ChangeMembers::AddNodes([(member.uuid, address)].into()));
    }
    // A learner votes as soon as it has what is applied here; before, its vote would only hold up changes.
    let applied = view.applied_index;
    let caught_up = |uuid: &Uuid| reachable(uuid) && node.peers.applied_by(*uuid) + 1 >= applied;
    let promoted = learners.iter().find(|learner| voters.len() < VOTERS_MAX && may_vote(learner) && caught_up(learner));
    promoted.map(|learner| ChangeMembers::AddVoterIds([*learner].into()))
}

/// Removes a member from the consensus, so that it can return with an empty log. Must run on the leader.
pub(crate) async fn forget_voter(node: &Node, uuid: Uuid) -> Result<(), Error> {
    let membership = node.metrics().membership_config.membership().clone();
    let change = if membership.voter_ids().any(|voter| voter == uuid) {
        ChangeMembers::RemoveVoters([uuid].into())
    } else if membership.get_node(&uuid).is_some() {
        ChangeMembers::RemoveNodes([uuid].into())
    } else {
        return Ok(());
    };
    match tokio::time::timeout(CHANGE_TIMEOUT, node.raft().change_membership(change, false)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(Error::internal(error)),
        Err(_) => Err(node.no_quorum()),
    }
}

async fn apply(node: &Node, change: ChangeMembers<Uuid, BasicNode>) {
    tracing::info!(?change, "membership");
    let raft = node.raft();
    // Voters that are removed do not stay as learners.
    let changing = raft.change_membership(change, false);
    match tokio::time::timeout(CHANGE_TIMEOUT, changing).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => {
            tracing::info!(%error, "the membership is not changed yet");
            tokio::time::sleep(INTERVAL).await;
        }
        Err(_) => tracing::info!("the membership change takes long"),
    }
}

/// Updates this node's ports in the configuration if they have changed.
async fn update_own_record(node: &Node) {
    let view = node.view();
    let Some(known) = view.state.members.get(&node.uuid()) else { return };
    let own = node.own_member();
    if (known.port, known.peer_port) == (own.port, own.peer_port) || node.is_leaving() || !node.freshness().quorum {
        return;
    }
    let member = Member { port: own.port, peer_port: own.peer_port, ..known.clone() };
    if let Err(error) = node.write(Command::UpdateMember { member }).await {
        tracing::info!(%error, "the pool does not know the new ports yet");
    }
}

/// Handles a heartbeat reply that says that this node was detached, or that the pool was recovered without it.
pub(crate) fn hear_standing(node: &Arc<Node>, from: Uuid, answer: &HeartbeatAnswer) {
    let Ok(permit) = node.membership.try_acquire() else { return };
    match answer.standing {
        Standing::Member | Standing::Stranger => return,
        Standing::Removed | Standing::Outdated => {}
    }
    permit.forget();
    let node = Arc::clone(node);
    let answer = answer.clone();
    tokio::spawn(async move {
        let done = match answer.standing {
            Standing::Removed => {
                tracing::warn!(%from, "this node was detached from its pool");
                node.become_fresh().await
            }
            _ => {
                tracing::warn!(%from, pool = %answer.pool_id, "the pool was recovered; joining it again");
                let authority = node.identity().authority;
                node.join(answer.pool_id, authority, node.uuid()).await
            }
        };
        if let Err(error) = done {
            tracing::error!(%error, "leaving the old pool failed");
        }
        node.membership.add_permits(1);
    });
}
