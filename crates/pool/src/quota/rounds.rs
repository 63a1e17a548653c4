//! Rounds: all bricks of a volume give up their shares of some limits, and get new ones ([`mortar_logic::quota::round`]).
//!
//! A brick asks its own daemon, which passes the wish to the first member of the volume that it reaches. So rounds
//! normally take turns. If two overlap nevertheless, bricks follow the one with the higher ballot.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mortar_api::quota::{Collected, LimitId, QuotaAnswer, QuotaQuestion, Share};
use mortar_logic::pool::{Brick, Volume, VolumeState};
use mortar_logic::quota::round::{self, PULSE, SILENCE};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use uuid::Uuid;

use super::{BRICK_TIMEOUT, ask_brick};
use crate::members::ask::ask;
use crate::members::node::Node;
use crate::members::peers::messages::internal_operation;

/// How long a round waits for a brick that has missed the last one, so that a brick that hangs delays only one.
const LATE_BRICK_TIMEOUT: Duration = Duration::from_millis(250);
/// The pause after a brick has not answered, or was left out of its round.
const AGAIN_AFTER: Duration = Duration::from_millis(250);

/// Has a member run a round. The answer: the ids of the bricks that took part.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RunRound {
    pub(crate) volume: String,
    pub(crate) limits: Vec<LimitId>,
}
internal_operation!(RunRound, "internal/quota/round" -> Vec<String>);

/// The rounds that this node runs, by the volume's id.
#[derive(Debug, Default)]
pub(crate) struct Rounds(Mutex<HashMap<Uuid, Arc<OfVolume>>>);

#[derive(Debug, Default)]
struct OfVolume {
    /// Locked while a round runs.
    last: tokio::sync::Mutex<LastRound>,
    /// The ids of the bricks that did not answer in time, in the last round that this node knows of.
    late: Mutex<HashSet<String>>,
}

#[derive(Debug, Default)]
struct LastRound {
    ballot: u64,
    began: Option<Instant>,
    limits: HashSet<LimitId>,
    present: Vec<String>,
}

impl OfVolume {
    /// Returns whether a brick is missing that was not before.
    fn note(&self, volume: &Volume, present: &[String]) -> bool {
        let missing = volume.bricks.iter().map(|brick| &brick.brick_id).filter(|id| !present.contains(id));
        let (missing, mut late): (HashSet<String>, _) = (missing.cloned().collect(), self.late.lock());
        let is_news = !missing.is_subset(&late);
        *late = missing;
        is_news
    }

    fn is_late(&self, brick: &Brick) -> bool {
        self.late.lock().contains(&brick.brick_id)
    }
}

/// What a brick has said of each limit of a round; `None` if it has not answered.
type Returned = Option<Vec<Option<Collected>>>;

impl Rounds {
    /// Runs a round when the earlier ones have ended. Returns the ids of the bricks that took part.
    pub(crate) async fn run(&self, node: &Node, request: &RunRound) -> Vec<String> {
        let view = node.view();
        let Some(volume) = view.state.volumes.get(&request.volume) else { return Vec::new() };
        let (asked, rounds) = (Instant::now(), self.of(volume));
        let mut last = rounds.last.lock().await;
        // That round has known the need. Another one would take the room away before the waiting changes have used it.
        if last.began > Some(asked) && request.limits.iter().all(|id| last.limits.contains(id)) {
            return last.present.clone();
        }
        let (began, ballot) = (Instant::now(), (last.ballot + 1).max(mortar_sys::clock::now_ms().saturating_mul(1000)));
        let (returned, highest) = collect(node, volume, &rounds, ballot, &request.limits).await;
        last.ballot = highest.max(ballot);
        let present = volume.bricks.iter().zip(&returned).filter(|(_, returned)| returned.is_some());
        let present: Vec<String> = present.map(|(brick, _)| brick.brick_id.clone()).collect();
        if rounds.note(volume, &present) && volume.subvolumes() > 1 && volume.layout.set_len() > 1 {
            // The missing copy may still judge by the share that its replicas have returned.
            tokio::time::sleep_until(began + SILENCE).await;
        }
        let shares: Vec<_> = (0..request.limits.len()).map(|at| share(volume, &returned, at)).collect();
        let granting = volume.bricks.iter().zip(&returned).enumerate().map(|(index, (brick, returned))| {
            let set = index / volume.layout.set_len();
            let shares = request.limits.iter().zip(&shares).map(|(id, shares)| (*id, shares[set]));
            // A brick that answers late has given up its share. It asks again, unless its set has got one.
            let shares = shares.filter(|(_, share)| share.is_some() || returned.is_some()).collect();
            let limit = if returned.is_some() { BRICK_TIMEOUT } else { LATE_BRICK_TIMEOUT };
            tokio::time::timeout(limit, ask_brick(node, volume, brick, QuotaQuestion::Grant { ballot, shares }))
        });
        join_all(granting).await;
        (last.began, last.limits) = (Some(began), request.limits.iter().copied().collect());
        last.present.clone_from(&present);
        present
    }

    fn of(&self, volume: &Volume) -> Arc<OfVolume> {
        Arc::clone(self.0.lock().entry(volume.id).or_default())
    }

    /// Has the volume's first member that answers run a round for `brick`. Returns whether the brick took part.
    async fn request(&self, node: &Node, volume: &Volume, brick: &Brick, limits: Vec<LimitId>) -> bool {
        let (request, rounds) = (RunRound { volume: volume.name.clone(), limits }, self.of(volume));
        let answers = |it: &&Brick| it.node == node.uuid() || node.peers.is_connected(it.node) && !rounds.is_late(it);
        if let Some(first) = volume.bricks.iter().find(answers).filter(|first| first.node != node.uuid()) {
            let began = Instant::now();
            match ask(node, first.node, &request, BRICK_TIMEOUT + AGAIN_AFTER * 4).await {
                Ok(present) if present.contains(&brick.brick_id) => {
                    rounds.note(volume, &present);
                    return true;
                }
                Err(_) if began.elapsed() >= SILENCE => drop(rounds.late.lock().insert(first.brick_id.clone())),
                _ => {}
            }
        }
        self.run(node, &request).await.contains(&brick.brick_id)
    }

    /// Serves the wishes of this node's bricks, for as long as the daemon runs.
    pub(crate) async fn keep(self: Arc<Self>, node: Arc<Node>) {
        let (mut views, mut tasks) = (node.watch_view(), JoinSet::new());
        let mut served: HashMap<(String, String), AbortHandle> = HashMap::new();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            let volumes = view.state.volumes.values().filter(|it| it.has_quota() && it.state == VolumeState::Started);
            let bricks = volumes.flat_map(|volume| volume.bricks.iter().map(move |brick| (volume, brick)));
            let own = bricks.filter(|(_, brick)| brick.node == node.uuid());
            let own: HashSet<_> = own.map(|(volume, brick)| (volume.name.clone(), brick.path.clone())).collect();
            served.extract_if(|place, _| !own.contains(place)).for_each(|(_, task)| task.abort());
            for place in own {
                let serve = || tasks.spawn(Arc::clone(&self).serve(Arc::clone(&node), place.clone()));
                served.entry(place.clone()).or_insert_with(serve);
            }
            while tasks.try_join_next().is_some() {}
            if views.changed().await.is_err() {
                return;
            }
        }
    }

    async fn serve(self: Arc<Self>, node: Arc<Node>, (name, path): (String, String)) {
        let mut telling = JoinSet::new();
        loop {
            while telling.try_join_next().is_some() {}
            let view = node.view();
            let serving = async {
                let volume = view.state.volumes.get(&name)?;
                let brick = volume.bricks.iter().find(|brick| brick.node == node.uuid() && brick.path == path)?;
                let QuotaAnswer::Wanted { limits, changed } =
                    ask_brick(&node, volume, brick, QuotaQuestion::Wanted).await?
                else {
                    return None;
                };
                if !changed.is_empty() {
                    let (node, volume) = (Arc::clone(&node), volume.clone());
                    telling.spawn(async move { tell_use(&node, &volume, changed).await });
                }
                if limits.is_empty() {
                    return Some(true);
                }
                tokio::select! {
                    took_part = self.request(&node, volume, brick, limits) => Some(took_part),
                    never = pulse(&node, volume, brick) => match never {},
                }
            };
            if serving.await != Some(true) {
                tokio::time::sleep(AGAIN_AFTER).await;
            }
        }
    }
}

async fn pulse(node: &Node, volume: &Volume, brick: &Brick) -> Infallible {
    loop {
        ask_brick(node, volume, brick, QuotaQuestion::Pulse).await;
        tokio::time::sleep(PULSE).await;
    }
}

/// Has the sets learn each other's use, if all answer.
async fn tell_use(node: &Node, volume: &Volume, limits: Vec<LimitId>) {
    let count = |brick| ask_brick(node, volume, brick, QuotaQuestion::Count { limits: limits.clone() });
    let answers = join_all(volume.bricks.iter().map(count)).await;
    let counted: Vec<Returned> = answers.into_iter().map(|answer| Some(accounts_of(answer?, &limits)?.0)).collect();
    let shares: Vec<_> = (0..limits.len()).map(|at| share(volume, &counted, at)).collect();
    let telling = volume.bricks.iter().enumerate().map(|(index, brick)| {
        let set = index / volume.layout.set_len();
        let told = limits.iter().zip(&shares).filter_map(|(id, shares)| Some((*id, shares[set]?.use_of_others)));
        ask_brick(node, volume, brick, QuotaQuestion::Tell { use_of_others: told.collect() })
    });
    join_all(telling).await;
}

fn accounts_of(answer: QuotaAnswer, limits: &[LimitId]) -> Option<(Vec<Option<Collected>>, u64)> {
    let QuotaAnswer::Collected { accounts, highest } = answer else { return None };
    (accounts.len() == limits.len()).then_some((accounts, highest))
}

/// The first step of a round. Also returns the highest ballot that a brick has seen.
async fn collect(
    node: &Node,
    volume: &Volume,
    rounds: &OfVolume,
    ballot: u64,
    limits: &[LimitId],
) -> (Vec<Returned>, u64) {
    let asking = volume.bricks.iter().map(|brick| {
        let limit = if rounds.is_late(brick) { LATE_BRICK_TIMEOUT } else { BRICK_TIMEOUT };
        let question = QuotaQuestion::Collect { ballot, limits: limits.to_vec() };
        tokio::time::timeout(limit, ask_brick(node, volume, brick, question))
    });
    let answers = join_all(asking).await.into_iter().map(|answer| accounts_of(answer.ok()??, limits));
    let (returned, seen): (Vec<Returned>, Vec<Option<u64>>) = answers.map(Option::unzip).unzip();
    (returned, seen.into_iter().flatten().max().unwrap_or(0))
}

/// Each set's share of the round's limit number `at`.
fn share(volume: &Volume, returned: &[Returned], at: usize) -> Vec<Option<Share>> {
    let sets = volume.sets().zip(returned.chunks(volume.layout.set_len())).map(|(bricks, returned)| {
        let with_contents = bricks.iter().zip(returned).filter(|(brick, _)| !brick.arbiter);
        with_contents.filter_map(|(_, returned)| returned.as_ref()?[at]).collect()
    });
    round::share(&sets.collect::<Vec<_>>())
}
