//! The state of this node and of the pool, sampled every few seconds. `mortar status`, the console and Prometheus thus
//! get quick replies, and the start time of each fault is known.
//!
//! | module | job |
//! |---|---|
//! | `sample` | one look at this node, with `disks`, `process` and `waiting` (what is pending where no heald runs) |
//! | `gather` | the whole pool, asked member by member |
//! | `finding_ages` | since when each fault is known |
//! | `history` | the last hours of this node's bricks |
//! | `intervals` | the intervals of `volume profile` |
//! | `metrics_page` | the page for Prometheus |

mod disks;
mod finding_ages;
mod gather;
mod history;
pub(crate) mod intervals;
mod metrics_page;
mod process;
mod sample;
mod waiting;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mortar_api::history::BrickHistory;
use mortar_api::spares::LeaderReport;
use mortar_api::status::{NodeReport, PoolStatus};
use mortar_sys::clock::now_ms;
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use uuid::Uuid;

use crate::members::node::Node;
use crate::members::peers::messages::internal_operation;
use crate::supervisor::Supervisor;
use crate::supervisor::rebalance_reports::Jobs;
use finding_ages::FindingAges;
use history::Rings;
use sample::{Sample, Sampler};

pub(crate) use disks::disk_below;
pub(crate) use gather::{gathered_history, look, observation};

/// The time between two samples of this node's processes and disks.
const SAMPLE_EVERY: Duration = Duration::from_secs(2);
/// The time between two checks of the whole pool. It grows with the number of members, because each member asks all
/// others.
const LOOK_EVERY: Duration = Duration::from_secs(4);
const MEMBERS_PER_LOOK: u32 = 16;

/// Asks a member for its report on itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LocalReport {}
internal_operation!(LocalReport, "internal/report" -> NodeReport);

/// Asks a member for the history of its bricks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LocalHistory {}
internal_operation!(LocalHistory, "internal/history" -> Vec<BrickHistory>);

/// The latest sample of this node, the latest status of the pool, and their history.
#[derive(Default)]
pub(crate) struct Observer {
    sample: RwLock<Arc<Sample>>,
    status: RwLock<Arc<PoolStatus>>,
    known: Mutex<FindingAges>,
    rings: Mutex<Rings>,
    /// The last report of each other member, used when the member answers late.
    reports: Mutex<HashMap<Uuid, Remembered>>,
    /// Members whose names resolve to public addresses.
    public: RwLock<Vec<Uuid>>,
    pub(crate) snapshots: crate::snapshots::SnapshotWork,
    pub(crate) leader: Mutex<LeaderReport>,
}

#[derive(Clone)]
struct Remembered {
    report: NodeReport,
    clock_ahead_ms: Option<i64>,
    at: Instant,
}

/// Looks at this node and at the pool until dropped.
pub(crate) async fn follow(node: &Node, observer: &Observer, supervisor: &Supervisor, rebalances: &Jobs) {
    tokio::join!(
        follow_node(node, observer, supervisor, rebalances),
        follow_pool(node, observer),
        follow_names(node, observer)
    );
}

async fn follow_node(node: &Node, observer: &Observer, supervisor: &Supervisor, rebalances: &Jobs) {
    let mut sampler = Sampler::default();
    loop {
        let sample = sampler.take(node, supervisor, rebalances).await;
        observer.rings.lock().note(&sample, now_ms());
        *observer.sample.write() = Arc::new(sample);
        tokio::time::sleep(SAMPLE_EVERY).await;
    }
}

async fn follow_pool(node: &Node, observer: &Observer) {
    // Wait for the first sample of this node's own processes.
    tokio::time::sleep(SAMPLE_EVERY).await;
    loop {
        let status = look(node, observer).await;
        let members = u32::try_from(status.nodes.len()).unwrap_or(u32::MAX);
        *observer.status.write() = Arc::new(status);
        tokio::time::sleep(LOOK_EVERY * (1 + members / MEMBERS_PER_LOOK)).await;
    }
}

/// Names are resolved seldom: a name server may take seconds.
async fn follow_names(node: &Node, observer: &Observer) {
    const EVERY: Duration = Duration::from_secs(60);
    loop {
        let mut public = Vec::new();
        for member in node.view().state.members.values() {
            if crate::members::resolve::addresses(&member.hostname)
                .await
                .into_iter()
                .any(mortar_logic::guard::is_public)
            {
                public.push(member.uuid);
            }
        }
        *observer.public.write() = public;
        tokio::time::sleep(EVERY).await;
    }
}

impl Observer {
    /// This node's report: the last sample, with the current clock, log state and unreachable members.
    pub(crate) fn report(&self, node: &Node) -> NodeReport {
        let report = self.sample.read().report.clone();
        let view = node.view();
        let others = view.state.members.keys().filter(|member| **member != node.uuid());
        NodeReport {
            clock_ms: now_ms(),
            program: env!("CARGO_PKG_VERSION").to_owned(),
            log_trouble: node.out_of_log(),
            unreached: others.filter_map(|member| Some((*member, node.peers.trouble(*member)?))).collect(),
            schedule_failures: self.snapshots.schedule_failures.lock().clone(),
            restores: self.snapshots.written_volumes(),
            leader: self.leader.lock().clone(),
            ..report
        }
    }

    /// What this node's bricks have done.
    pub(crate) fn history(&self) -> Vec<BrickHistory> {
        self.rings.lock().read()
    }

    /// Prometheus's page for this node.
    pub(crate) fn page(&self, node: &Node) -> String {
        let (sample, status) = (self.sample.read().clone(), self.status.read().clone());
        metrics_page::of(node, &sample, &status).text()
    }
}
