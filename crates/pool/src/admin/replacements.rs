//! The pool's leader replaces lost bricks, as [`mortar_logic::health::replacement`] decides, and undoes a replacement whose
//! daemon has died half-way.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mortar_api::spares::{FailedReplacement, Loss};
use mortar_api::status::BrickReport;
use mortar_api::{Error, ErrorKind};
use mortar_logic::health::replacement::{LostBrick, Waited, lost_bricks};
use mortar_logic::pool::change::{ReplaceBrick, Reset, StartTask, Steer};
use mortar_logic::pool::spares::Spare;
use mortar_logic::pool::{Brick, Command, Volume, VolumeState};
use tokio::time::Instant;
use uuid::Uuid;

use super::brick_placement::BrickSetup;
use super::departure::Departure;
use super::volume_locks::{self, Scope};
use super::{bricks, folders};
use crate::bricks::testimony::may_be_behind;
use crate::members::node::Node;
use crate::mortard::Mortard;
use crate::{audit, observe};

const LOOK_EVERY: Duration = Duration::from_secs(2);
const TRY_AGAIN: Duration = Duration::from_secs(15);

/// Runs until dropped.
pub(crate) async fn keep_replacing(mortard: Arc<Mortard>) {
    let mut replacer = Replacer::default();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        if mortard.node.leads() {
            audit::on_behalf_of("pool".to_owned(), replacer.round(&mortard)).await;
        } else {
            replacer = Replacer::default();
            replacer.publish(&mortard);
        }
    }
}

#[derive(Default)]
struct Replacer {
    waited: Waited,
    last_look: Option<Instant>,
    failures: Vec<FailedReplacement>,
    /// By brick: when the last attempt has failed.
    failed_at: HashMap<String, Instant>,
}

impl Replacer {
    async fn round(&mut self, mortard: &Arc<Mortard>) {
        let (node, view) = (&mortard.node, mortard.node.view());
        let is_half_replaced = |it: &&Volume| it.bricks.iter().any(|brick| brick.is_being_replaced);
        for volume in view.state.volumes.values().filter(|it| it.state == VolumeState::Started).filter(is_half_replaced)
        {
            if let Err(error) = bring_back(node, volume.name.clone()).await {
                tracing::warn!(volume = volume.name, %error, "a brick stays out of service");
            }
        }
        if view.state.spares.folders.is_empty() {
            *self = Self::default();
            return self.publish(mortard);
        }
        let view = node.view();
        let observed = observe::observation(node, &mortard.observer, &view.state).await;
        let elapsed = self.last_look.replace(Instant::now()).map_or(Duration::ZERO, |last| last.elapsed());
        let due = self.waited.look(&observed, u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX));
        self.failures.retain(|failure| due.iter().any(|lost| lost.name() == failure.brick));
        self.failed_at.retain(|_, at| at.elapsed() < TRY_AGAIN);
        self.publish(mortard);
        // The reports show nothing of a replacement yet, so each needs a look of its own.
        let mut ready = due.iter().filter(|lost| !self.failed_at.contains_key(&lost.name()));
        let Some((lost, spare)) = ready.find_map(|lost| Some((lost, lost.spare(&observed).ok()?))) else { return };
        let brick = lost.name();
        match replace(mortard, lost, spare).await {
            Ok(true) => tracing::warn!(brick, spare = %spare.at(), "a lost brick is replaced"),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(brick, %error, "a lost brick is not replaced");
                self.failures.retain(|failure| failure.brick != brick || failure.spare != spare.at());
                self.failed_at.insert(brick.clone(), Instant::now());
                self.failures.push(FailedReplacement { brick, spare: spare.at(), why: error.message });
                self.publish(mortard);
            }
        }
    }

    fn publish(&self, mortard: &Mortard) {
        let mut report = mortard.observer.leader.lock();
        (report.waited_ms, report.failed_replacements) = (self.waited.milliseconds(), self.failures.clone());
    }
}

/// A replacement that still runs keeps the volume's lock until its brick is in service again.
async fn bring_back(node: &Arc<Node>, name: String) -> Result<(), Error> {
    let (own, volume) = (Arc::clone(node), name.clone());
    let undo = async move {
        let view = own.view();
        for brick in Node::find_volume(&view.state, &volume)?.bricks.iter().filter(|brick| brick.is_being_replaced) {
            let reset = Reset { volume: volume.clone(), brick: brick.named() };
            without_rebalance(&own, &volume, own.write(Command::CommitReset { reset, to: brick.named() })).await?;
        }
        Ok(())
    };
    volume_locks::under_lock(node, &name, undo).await
}

/// False if the pool has changed so that the brick stays.
async fn replace(mortard: &Arc<Mortard>, lost: &LostBrick<'_>, spare: &Spare) -> Result<bool, Error> {
    let (own, spare, from) = (Arc::clone(mortard), spare.clone(), lost.brick().named());
    let (name, to) = (lost.volume.name.clone(), spare.brick_for(lost.volume));
    let scope = Scope::of(&name, [&to.at()]);
    let replacing = async move {
        // The lock may have taken a minute.
        let (node, view) = (&own.node, own.node.view());
        let observed = observe::observation(node, &own.observer, &view.state).await;
        let is_meant = |it: &LostBrick| it.volume.name == name && it.brick().named() == from;
        let is_chosen = |it: &LostBrick| it.spare(&observed) == Ok(&spare) && spare.brick_for(it.volume) == to;
        let Some(lost) = lost_bricks(&observed).into_iter().find(is_meant).filter(is_chosen) else { return Ok(false) };
        let good = lost.good_copies(&observed).unwrap_or_default();
        check_copies(node, &lost, &good).await?;
        let force = spare.force || folders::is_prepared(node, lost.volume, &to).await?;
        // An attempt that is sure to fail must not restart a rebalance.
        let setup = BrickSetup::of(&view.state, lost.volume.id, force, std::slice::from_ref(&to));
        setup.joining(true).check(node, &view.state).await?;
        let replace = ReplaceBrick { volume: name.clone(), from, to, force };
        without_rebalance(node, &name, bricks::exchange_for(Arc::clone(&own), replace, false)).await.map(|_| true)
    };
    volume_locks::hold(Arc::clone(&mortard.node), scope, Box::pin(replacing)).await
}

/// Goes beyond `replace-brick`: if the other bricks accuse each other, only the lost one may have all of a file's changes.
async fn check_copies(node: &Node, lost: &LostBrick<'_>, good: &[(&Brick, &BrickReport)]) -> Result<(), Error> {
    let others: Vec<&Brick> = lost.others().map(|(_, other)| other).collect();
    let behind = may_be_behind(node, lost.volume, &others).await;
    if good.iter().all(|(copy, _)| behind.contains(&copy.brick_id)) {
        let why = "It may have the only good copy, because none of the other bricks is known to have every change.";
        return Err(Error::new(ErrorKind::Conflict, why));
    }
    // A change that misses one of the others has its quorum only with the lost brick.
    let is_written = good.iter().any(|(_, report)| report.rates.written_bytes_per_s > 0.0);
    if lost.loss == Loss::Host && is_written && good.iter().any(|(copy, _)| behind.contains(&copy.brick_id)) {
        let why = "Clients may still write to it, because another brick of its replica set misses changes.";
        return Err(Error::new(ErrorKind::Conflict, why));
    }
    let departure = Departure { volume: lost.volume, bricks: &[lost.brick().named()], accept_loss: false };
    departure.check_copies(node).await.map(drop)
}

/// Stops the volume's rebalance for `work`, and then starts it again. It would wait for a lost host for ever.
async fn without_rebalance<T>(
    node: &Node,
    name: &str,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let view = node.view();
    let volume = Node::find_volume(&view.state, name)?;
    let Some(task) = volume.task_in_progress().filter(|_| !volume.is_removing()) else { return work.await };
    let steer = |what| Command::SteerTask { volume: name.to_owned(), what };
    node.write(steer(Steer::Stop)).await?;
    let done = work.await;
    let (mode, path, dry_run) = (task.mode, task.path.clone(), task.dry_run);
    let start = Command::StartTask(StartTask { volume: name.to_owned(), task: Uuid::new_v4(), mode, path, dry_run });
    for command in [start].into_iter().chain(task.paused.then(|| steer(Steer::Pause))) {
        if let Err(error) = node.write(command).await {
            tracing::warn!(volume = name, %error, "the rebalance does not go on as before");
        }
    }
    done
}
