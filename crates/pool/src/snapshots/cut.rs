//! Leads all bricks of a volume through the steps of a cut (ADR 33).

use std::time::Duration;

use futures::future::join_all;
use mortar_api::snapshot::{CutStep, SnapshotAnswer, SnapshotQuestion};
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::{Volume, fence};
use mortar_logic::snapshot::{CutMember, HELD_WITHIN, Holders, NoHolder, PAUSE_MAX, holders};
use tokio::time::Instant;

use super::{ANSWERED_WITHIN, ask_brick, holdings};
use crate::members::node::Node;

/// A cut is repeated if it has taken too long, or if more bricks might hold the snapshot.
const ATTEMPTS: u64 = 3;
const BETWEEN_ATTEMPTS: Duration = Duration::from_millis(300);
const FLUSHED_WITHIN: Duration = Duration::from_secs(30);
/// A brick syncs its whole file system.
const SYNCED_WITHIN: Duration = Duration::from_secs(100);

/// A snapshot that is on the disks of its holders.
pub(super) struct Taken {
    pub(super) number: u64,
    /// The places of the bricks with contents that do not hold it, with the reasons.
    pub(super) left_out: Vec<(usize, String)>,
}

struct Cut<'a> {
    node: &'a Node,
    volume: &'a Volume,
    number: u64,
    /// For each brick, why it takes no part.
    absent: Vec<Option<String>>,
}

/// The caller has the volume's lock.
///
/// # Errors
/// A replica set has no brick that can hold it.
pub(super) async fn take(node: &Node, volume: &Volume) -> Result<Taken, Error> {
    let mut held = holdings(node, volume).await;
    // By the clock, so that it is also higher than an unrecorded one on a brick that does not answer now.
    let newest = held.iter().flatten().filter_map(|brick| brick.held.last().copied()).max();
    let first = mortar_sys::clock::now_ms().max(newest.unwrap_or(0).max(volume.snapshots.last) + 1);
    let mut cut = Cut { node, volume, number: first, absent: Vec::new() };
    loop {
        let is_last = cut.number + 1 == first + ATTEMPTS;
        // A brick that was too slow gets a second chance, and then the others go on without it.
        if !is_last {
            if cut.number > first {
                held = holdings(node, volume).await;
            }
            cut.absent = held.iter().map(|brick| brick.as_ref().err().cloned()).collect();
        }
        match cut.hold().await {
            Ok(sets) if is_last || sets.iter().all(|set| !set.is_unsettled) => return cut.begin(&sets).await,
            outcome => {
                cut.step(|_| CutStep::Resume, ANSWERED_WITHIN).await;
                if is_last {
                    outcome?;
                }
            }
        }
        tokio::time::sleep(BETWEEN_ATTEMPTS).await;
        cut.number += 1;
    }
}

/// Has the bricks drop a snapshot that the pool will not record. One that misses this is told again by the leader.
pub(super) async fn abandon(node: &Node, volume: &Volume, number: u64) {
    let tell = |brick| ask_brick(node, (volume, brick), SnapshotQuestion::Abandon { number }, ANSWERED_WITHIN);
    join_all(volume.bricks.iter().map(tell).collect::<Vec<_>>()).await;
}

impl Cut<'_> {
    /// Sends each brick that takes part its step. `None` for the others.
    async fn step(
        &self,
        step: impl Fn(usize) -> CutStep,
        limit: Duration,
    ) -> Vec<Option<Result<SnapshotAnswer, String>>> {
        let ask = |at: usize| {
            let question = SnapshotQuestion::Cut { number: self.number, step: step(at) };
            let asking = ask_brick(self.node, (self.volume, &self.volume.bricks[at]), question, limit);
            async move { if self.absent[at].is_none() { Some(asking.await) } else { None } }
        };
        join_all((0..self.absent.len()).map(ask).collect::<Vec<_>>()).await
    }

    /// As [`Self::step`]. A brick that fails takes no part from then on.
    async fn step_of_all(&mut self, step: CutStep, limit: Duration) -> Vec<Option<SnapshotAnswer>> {
        let answers = self.step(|_| step, limit).await.into_iter().zip(&mut self.absent);
        answers.map(|(answer, absent)| answer?.map_err(|why| *absent = Some(why)).ok()).collect()
    }

    /// Brings the volume to a halt, and chooses the holders of each set.
    async fn hold(&mut self) -> Result<Vec<Holders>, Error> {
        // No application is paused for a cut that must fail.
        self.choose(&self.absent.iter().map(|absent| absent.is_none().then(Default::default)).collect::<Vec<_>>())?;
        self.step_of_all(CutStep::Flush, FLUSHED_WITHIN).await;
        let (paused_at, absent) = (Instant::now(), self.absent.clone());
        self.step_of_all(CutStep::Pause, HELD_WITHIN).await;
        // After a timeout the other bricks are about to give up too, through no fault of theirs.
        if self.absent == absent {
            let answers = self.step_of_all(CutStep::Hold, PAUSE_MAX * 3 / 4).await;
            let report = |answer| if let Some(SnapshotAnswer::Report(report)) = answer { Some(report) } else { None };
            if paused_at.elapsed() < HELD_WITHIN {
                return self.choose(&answers.into_iter().map(report).collect::<Vec<_>>());
            }
        }
        let why = "The bricks did not come to a halt in time. Look at their disks with `mortar status`, and try again.";
        Err(Error::new(ErrorKind::Unreachable, why))
    }

    fn choose(&self, reports: &[Option<mortar_api::snapshot::CutReport>]) -> Result<Vec<Holders>, Error> {
        let (view, volume) = (self.node.view(), self.volume);
        let member = |at: usize| CutMember {
            id: volume.bricks[at].brick_id.clone(),
            is_arbiter: volume.bricks[at].arbiter,
            is_fenced: fence::fenced(&view.state, volume).any(|id| id == volume.bricks[at].brick_id),
            report: reports[at].clone(),
        };
        let of_set = |first: usize| {
            let set: Vec<CutMember> = volume.set_of(first).map(member).collect();
            holders(&set, fence::is_used(volume)).map_err(|why| self.refusal(first, why))
        };
        (0..volume.bricks.len()).step_by(volume.layout.set_len()).map(of_set).collect()
    }

    /// For the set of brick `at`.
    fn refusal(&self, at: usize, why: NoHolder) -> Error {
        let named = |at: usize| format!("{}:{}", self.volume.bricks[at].host, self.volume.bricks[at].path);
        let absent =
            self.volume.set_of(at).filter_map(|at| Some(format!("{}: {}", named(at), self.absent[at].as_ref()?)));
        let absent = absent.collect::<Vec<_>>().join("; ");
        let what = match why {
            NoHolder::TooFew => "Too few bricks of a replica set take part".to_owned(),
            NoHolder::AllBehind => format!("No brick of the replica set of {} is known to have all changes", named(at)),
        };
        let message = match absent.is_empty() {
            true => format!("{what}. Try again when 'volume heal {} info' lists nothing.", self.volume.name),
            false => format!("{what} ({absent}). See `mortar status`, and try again when they are well."),
        };
        Error::new(ErrorKind::Unreachable, message)
    }

    async fn begin(mut self, sets: &[Holders]) -> Result<Taken, Error> {
        let set_len = self.volume.layout.set_len();
        let holds = |at: usize| sets[at / set_len].places.contains(&(at % set_len));
        let answers = self.step(|at| if holds(at) { CutStep::Begin } else { CutStep::Resume }, SYNCED_WITHIN).await;
        for (at, answer) in answers.into_iter().enumerate() {
            let passed_over = match sets[at / set_len].is_unsettled {
                true => "a change may have failed half-way, or be under way in a client that did not pause",
                false => "it may lack changes",
            };
            let why = answer.and_then(Result::err).or_else(|| (!holds(at)).then(|| passed_over.to_owned()));
            self.absent[at] = self.absent[at].take().or(why);
        }
        if let Some(lost) = self.absent.chunks(set_len).position(|set| set.iter().all(Option::is_some)) {
            abandon(self.node, self.volume, self.number).await;
            return Err(self.refusal(lost * set_len, NoHolder::TooFew));
        }
        let left_out = self.absent.into_iter().enumerate().filter(|(at, _)| !self.volume.bricks[*at].arbiter);
        Ok(Taken { number: self.number, left_out: left_out.filter_map(|(at, why)| Some((at, why?))).collect() })
    }
}
