//! Has each brick copy the snapshots that it lacks from another brick of its replica set (ADR 34).
//!
//! The two bricks need a later snapshot in common. If they have none, a hidden one is taken, which the pool does not record.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mortar_api::snapshot::{Holdings, PastHeal, SnapshotAnswer, SnapshotQuestion};
use mortar_logic::pool::Volume;
use mortar_logic::snapshot::heal::{PastStep, next_step};
use tokio::time::Instant;

use super::keeper::current;
use super::{ask_brick, cut, holdings};
use crate::admin;
use crate::members::node::Node;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A brick answers within 2 s, also while its heal goes on.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);
/// The first and the longest pause after a failure. A cut that does not help pauses the applications for nothing.
const PAUSE_FIRST: Duration = Duration::from_secs(5);
const PAUSE_LONGEST: Duration = Duration::from_secs(600);
/// By then no command can still record an epoch that another daemon has begun.
const ORPHANED_AFTER: Duration = Duration::from_secs(300);

/// When something that has failed is tried again.
#[derive(Clone, Copy)]
struct Backoff {
    until: Instant,
    pause: Duration,
}

impl Backoff {
    fn after(last: Option<Self>) -> Self {
        let pause = last.map_or(PAUSE_FIRST, |last| (last.pause * 2).min(PAUSE_LONGEST));
        Self { until: Instant::now() + pause, pause }
    }

    fn is_waiting(&self) -> bool {
        Instant::now() < self.until
    }
}

#[derive(Default)]
struct PastHealer {
    /// By the brick's id and the snapshot's number.
    failed: HashMap<(String, u64), Backoff>,
    next_cut: Option<Backoff>,
    /// The epochs that the pool has not recorded, and from when on they may be dropped.
    unrecorded: HashMap<u64, Instant>,
}

pub(super) async fn keep(node: &Arc<Node>, name: &str) {
    let mut healer = PastHealer::default();
    while let Some(volume) = current(node, name) {
        if !healer.round(node, &volume).await {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

impl PastHealer {
    /// Returns whether there may be more to do at once.
    async fn round(&mut self, node: &Arc<Node>, volume: &Volume) -> bool {
        let held = holdings(node, volume).await;
        let (mut heals, mut needs_cut) = (Vec::new(), false);
        for sink in (0..held.len()).filter(|at| !volume.bricks[*at].arbiter) {
            let set = volume.set_of(sink);
            match self.step_of(volume, &held[set.clone()], sink) {
                Some(PastStep::Copy { source, number, until }) => {
                    let source = volume.bricks[set.start + source].brick_id.clone();
                    heals.push((sink, PastHeal { number, until, source }));
                }
                Some(PastStep::Cut) => needs_cut |= held[set].iter().flatten().all(|brick| brick.is_calm),
                None => {}
            }
        }
        self.drop_unrecorded(node, volume, &held, &heals).await;
        if heals.is_empty() {
            return needs_cut && self.cut(node, volume).await;
        }
        let ask = |(sink, heal): &(usize, PastHeal)| {
            ask_brick(node, (volume, &volume.bricks[*sink]), SnapshotQuestion::Heal(heal.clone()), ANSWERED_WITHIN)
        };
        for (answer, (sink, heal)) in join_all(heals.iter().map(ask).collect::<Vec<_>>()).await.into_iter().zip(&heals)
        {
            let key = (volume.bricks[*sink].brick_id.clone(), heal.number);
            match answer {
                Ok(SnapshotAnswer::Healing) => {}
                Ok(_) => (self.next_cut, _) = (None, self.failed.remove(&key)),
                Err(why) => {
                    tracing::warn!(brick = key.0, number = heal.number, why, "a snapshot is not healed");
                    self.failed.insert(key.clone(), Backoff::after(self.failed.get(&key).copied()));
                }
            }
        }
        true
    }

    /// `held`: of the brick's set.
    fn step_of(&self, volume: &Volume, held: &[Result<Holdings, String>], sink: usize) -> Option<PastStep> {
        let (set_len, id) = (volume.layout.set_len(), &volume.bricks[sink].brick_id);
        let of_set = volume.snapshots.kept.iter().filter(|it| sink / set_len < it.sets).map(|it| it.number);
        let waits = |number: &u64| self.failed.get(&(id.clone(), *number)).is_some_and(Backoff::is_waiting);
        let held: Vec<_> = held.iter().map(|brick| Some(&brick.as_ref().ok()?.held)).collect();
        next_step(&of_set.filter(|number| !waits(number)).collect::<Vec<_>>(), &held, sink % set_len)
    }

    /// Takes a hidden snapshot, unless it is too early for that. Returns whether it did.
    async fn cut(&mut self, node: &Arc<Node>, volume: &Volume) -> bool {
        if self.next_cut.as_ref().is_some_and(Backoff::is_waiting) {
            return false;
        }
        let (own, name) = (Arc::clone(node), volume.name.clone());
        let taking = async move { cut::take(&own, Node::find_volume(&own.view().state, &name)?).await };
        let taken = admin::under_lock(node, &volume.name, taking).await;
        self.next_cut = Some(Backoff::after(self.next_cut));
        let taken = taken.inspect_err(|error| tracing::info!(%error, "the heal of snapshots waits"));
        taken.map(|taken| self.unrecorded.insert(taken.number, Instant::now())).is_ok()
    }

    /// Drops the hidden snapshots that no heal needs, and those of commands whose daemon has died.
    async fn drop_unrecorded(
        &mut self,
        node: &Node,
        volume: &Volume,
        held: &[Result<Holdings, String>],
        heals: &[(usize, PastHeal)],
    ) {
        let numbers = held.iter().flatten().flat_map(|brick| brick.held.range(volume.snapshots.last + 1..));
        let numbers: BTreeSet<u64> = numbers.copied().collect();
        self.unrecorded.retain(|number, _| numbers.contains(number));
        for number in numbers {
            let from = *self.unrecorded.entry(number).or_insert_with(|| Instant::now() + ORPHANED_AFTER);
            if from <= Instant::now() && heals.iter().all(|(_, heal)| heal.until != number) {
                cut::abandon(node, volume, number).await;
            }
        }
    }
}
