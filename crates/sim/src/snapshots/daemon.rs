//! A model of the daemon that leads bricks through a cut, with messages that take their time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mortar_api::snapshot::{CutReport, CutStep, SnapshotAnswer};
use mortar_brick::server::Cuts;
use mortar_fakes::disk::Tree;
use mortar_fakes::rng::Rng;
use mortar_logic::snapshot::{CutMember, HELD_WITHIN, holders};
use tokio::time::{Instant, sleep, timeout};

use super::CutProcess;
use crate::brick::Brick;
use crate::plant::Plant;
use crate::replicas::Replicas;
use crate::scenario::Setup;
use crate::witness::Pool;

const FLUSHED_WITHIN: Duration = Duration::from_secs(30);

pub(crate) struct CutDaemon {
    pub(crate) setup: Setup,
    pub(crate) bricks: Vec<Arc<Brick>>,
    pub(crate) witness: Option<Arc<Pool>>,
    pub(crate) rng: Rng,
}

pub(crate) struct CutSnapshot {
    /// For each replica set its holders' ids and trees. None is empty.
    pub(crate) sets: Vec<Vec<(usize, Tree)>>,
    /// The clients that had paused for all holders.
    pub(crate) paused: BTreeSet<String>,
}

/// For each brick, the process that takes part in a cut.
type Taking = Vec<Option<Arc<CutProcess>>>;

impl CutDaemon {
    /// `None`: the snapshot has failed.
    pub(crate) async fn take(&mut self, number: u64) -> Option<CutSnapshot> {
        let scenario = self.setup.scenario;
        let sets: Vec<Replicas> = (0..scenario.sets()).map(|number| Replicas { number, scenario }).collect();
        if self.setup.plant != Some(Plant::StaggeredCut) {
            return self.cut(&sets, number).await;
        }
        let first = self.cut(&sets[..1], 2 * number).await?;
        sleep(Duration::from_millis(200)).await;
        let others = self.cut(&sets[1..], 2 * number + 1).await?;
        Some(CutSnapshot { sets: [first.sets, others.sets].concat(), paused: &first.paused & &others.paused })
    }

    async fn cut(&mut self, sets: &[Replicas], number: u64) -> Option<CutSnapshot> {
        let takes_part = |brick: &Brick| brick.answers() && sets.iter().any(|set| set.bricks().contains(&brick.id));
        let mut taking: Taking = self.bricks.iter().map(|it| it.cut_process().filter(|_| takes_part(it))).collect();
        let Some((holding, reports)) = self.hold(sets, &mut taking, number).await else {
            self.step(&mut taking, number, |_| CutStep::Resume, HELD_WITHIN).await;
            return None;
        };
        let step = |at| if holding.contains(&at) { CutStep::Begin } else { CutStep::Resume };
        self.step(&mut taking, number, step, FLUSHED_WITHIN).await;
        let taken = |at: usize| Some((at, taking[at].as_ref()?.taken.lock().take()?));
        let sets: Vec<Vec<_>> = sets.iter().map(|set| set.bricks().filter_map(taken).collect()).collect();
        let paused = holding.iter().filter_map(|at| Some(reports[*at].as_ref()?.paused.clone()));
        let paused = paused.reduce(|all, one| &all & &one)?;
        sets.iter().all(|set| !set.is_empty()).then_some(CutSnapshot { sets, paused })
    }

    /// Brings the volume to a halt. Returns the bricks that are to hold the snapshot, and the reports of all.
    async fn hold(
        &mut self,
        sets: &[Replicas],
        taking: &mut Taking,
        number: u64,
    ) -> Option<(Vec<usize>, Vec<Option<CutReport>>)> {
        self.step(taking, number, |_| CutStep::Flush, FLUSHED_WITHIN).await;
        let paused_at = Instant::now();
        self.step(taking, number, |_| CutStep::Pause, HELD_WITHIN).await;
        let answers = self.step(taking, number, |_| CutStep::Hold, HELD_WITHIN).await;
        let report = |answer| match answer {
            Some(SnapshotAnswer::Report(report)) if self.setup.plant == Some(Plant::TrustedCopies) => {
                Some(CutReport { paused: report.paused, ..CutReport::default() })
            }
            Some(SnapshotAnswer::Report(report)) => Some(report),
            _ => None,
        };
        let reports: Vec<_> = answers.into_iter().map(report).collect();
        let fenced = self.witness.as_ref().map(|pool| pool.fenced()).unwrap_or_default();
        let member = |at: usize| {
            let (id, is_arbiter) = (format!("v-client-{at}"), self.setup.scenario.arbiter() == Some(at));
            CutMember { is_fenced: fenced.contains(&id), id, is_arbiter, report: reports[at].clone() }
        };
        let mut holding = Vec::new();
        for set in sets {
            let chosen = holders(&set.bricks().map(member).collect::<Vec<_>>(), self.witness.is_some()).ok()?;
            holding.extend(chosen.places.iter().map(|place| set.bricks().start + place));
        }
        (paused_at.elapsed() < HELD_WITHIN).then_some((holding, reports))
    }

    /// Sends each brick that takes part its step. One that fails takes no part from then on.
    async fn step(
        &mut self,
        taking: &mut Taking,
        number: u64,
        step: impl Fn(usize) -> CutStep,
        limit: Duration,
    ) -> Vec<Option<SnapshotAnswer>> {
        let asking = self.bricks.iter().zip(taking).map(|(brick, taking)| {
            let (delay, step) = (Duration::from_millis(self.rng.between(1, 20)), step(brick.id));
            async move {
                let process = taking.take()?;
                let runs = async || {
                    brick.standstill.end().await;
                    brick.cut_process().filter(|running| Arc::ptr_eq(running, &process))
                };
                let answering = async {
                    sleep(delay).await;
                    let answer = Cuts::step(runs().await?, number, step).await.ok()?;
                    *taking = Some(runs().await?);
                    Some(answer)
                };
                timeout(limit, answering).await.ok()?
            }
        });
        join_all(asking).await
    }
}
