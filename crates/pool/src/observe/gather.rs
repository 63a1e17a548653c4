//! The whole pool, asked member by member at the same time.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use mortar_api::history::{BrickHistory, History};
use mortar_api::status::PoolStatus;
use mortar_logic::health::{self, Observation, SeenMember};
use mortar_logic::pool::{Member, PoolConfig};
use tokio::time::Instant;
use uuid::Uuid;

use super::{LocalHistory, LocalReport, Observer, Remembered, history, now_ms};
use crate::members::node::Node;
use crate::members::peers::CallError;

/// For a member that takes longer to answer, its last report is used.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);
const HISTORY_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a member's last report may be used.
const REMEMBERED_FOR: Duration = Duration::from_secs(8);
/// A slower reply is not used to estimate the member's clock.
const CLOCK_ANSWER_MAX_MS: u64 = 500;
/// After a start it takes a moment until the pool has a leader again.
const LEADER_GRACE: Duration = Duration::from_secs(5);

/// The pool's state and what is wrong with it, as this node sees it now.
pub(crate) async fn look(node: &Node, observer: &Observer) -> PoolStatus {
    let view = node.view();
    let mut status = health::look(&observation(node, observer, &view.state).await);
    observer.known.lock().date(&mut status.findings, status.taken_ms);
    status
}

/// Asks all members for their reports.
pub(crate) async fn observation<'a>(node: &Node, observer: &Observer, state: &'a PoolConfig) -> Observation<'a> {
    let members = state.members.values();
    let seen = join_all(members.map(|member| async move { (member.uuid, see(node, observer, member).await) })).await;
    Observation {
        state,
        local: node.uuid(),
        now_ms: now_ms(),
        has_quorum: node.freshness().quorum || node.started.elapsed() < LEADER_GRACE,
        nodes: seen.into_iter().collect(),
    }
}

async fn see(node: &Node, observer: &Observer, member: &Member) -> SeenMember {
    let unseen = SeenMember { is_public: observer.public.read().contains(&member.uuid), ..SeenMember::default() };
    let reporting =
        |report, clock_ahead_ms| SeenMember { report: Some(report), connected: true, clock_ahead_ms, ..unseen.clone() };
    if member.uuid == node.uuid() {
        return reporting(observer.report(node), None);
    }
    if !node.peers.is_connected(member.uuid) {
        let was_upgrading = |last: &Remembered| health::is_upgrading(&last.report, env!("CARGO_PKG_VERSION"));
        return SeenMember {
            has_left_in_upgrade: observer.reports.lock().get(&member.uuid).is_some_and(was_upgrading),
            ..unseen
        };
    }
    let (asked, channel) = (now_ms(), node.channel(member.uuid));
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, channel.call(&LocalReport {})).await;
    let mut reports = observer.reports.lock();
    match answer {
        Ok(Ok(report)) => {
            let answered = now_ms();
            // Assume that the member read its clock in the middle of the round trip.
            let ahead = report.clock_ms.cast_signed() - asked.midpoint(answered).cast_signed();
            let clock_ahead_ms = (answered.saturating_sub(asked) <= CLOCK_ANSWER_MAX_MS).then_some(ahead);
            reports.insert(member.uuid, Remembered { report: report.clone(), clock_ahead_ms, at: Instant::now() });
            reporting(report, clock_ahead_ms)
        }
        // The member's program is too old to know this request.
        Ok(Err(CallError::Refused(_) | CallError::Format(_))) => SeenMember { connected: true, ..unseen },
        Ok(Err(_)) | Err(_) => match reports.get(&member.uuid).filter(|known| known.at.elapsed() < REMEMBERED_FOR) {
            Some(Remembered { report, clock_ahead_ms, .. }) => reporting(report.clone(), *clock_ahead_ms),
            None => unseen,
        },
    }
}

/// The history of all volumes, combined from the members that answer.
pub(crate) async fn gathered_history(node: &Node, observer: &Observer) -> History {
    let view = node.view();
    let others =
        view.state.members.keys().filter(|member| **member != node.uuid() && node.peers.is_connected(**member));
    let asked = others.map(|member| async move {
        let channel = node.channel(*member);
        let answer = tokio::time::timeout(HISTORY_TIMEOUT, channel.call(&LocalHistory {})).await;
        (*member, answer.ok().and_then(Result::ok).unwrap_or_default())
    });
    let mut told: Vec<(Uuid, Vec<BrickHistory>)> = join_all(asked).await;
    told.push((node.uuid(), observer.history()));
    let set_of = |member: Uuid, brick: &BrickHistory| {
        let volume = view.state.volumes.get(&brick.volume)?;
        let at = volume.bricks.iter().position(|known| known.node == member && known.path == brick.path)?;
        Some(at / volume.layout.set_len())
    };
    let mut by_volume: BTreeMap<String, Vec<(usize, BrickHistory)>> = BTreeMap::new();
    for (member, bricks) in told {
        for brick in bricks {
            if let Some(set) = set_of(member, &brick) {
                by_volume.entry(brick.volume.clone()).or_default().push((set, brick));
            }
        }
    }
    history::together(by_volume, now_ms())
}
