//! The pool's leader takes the steps of each growth, as [`mortar_logic::health::growth`] decides.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mortar_api::brick::Add;
use mortar_api::{Error, ErrorKind};
use mortar_logic::health::growth::{GrowthAction, next, worth_repeating};
use mortar_logic::pool::change::ReplaceBrick;
use mortar_logic::pool::growth::GrowthChange;
use mortar_logic::pool::{Command, NewBrick, Volume};
use tokio::task::{AbortHandle, JoinSet};
use uuid::Uuid;

use super::volume_locks::{self, Scope};
use super::{bricks, folders, inspection, rebalance};
use crate::members::node::Node;
use crate::mortard::Mortard;
use crate::{audit, observe};

const LOOK_EVERY: Duration = Duration::from_secs(1);
const TRY_AGAIN: Duration = Duration::from_secs(10);

/// Runs until dropped.
pub(crate) async fn keep_growing(mortard: Arc<Mortard>) {
    let (mut tasks, mut growing) = (JoinSet::new(), HashMap::<String, AbortHandle>::new());
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        while tasks.try_join_next().is_some() {}
        growing.retain(|_, task| !task.is_finished());
        for name in mortard.node.view().state.volumes.keys().filter(|name| is_led(&mortard.node, name)) {
            let steps = || audit::on_behalf_of("pool".to_owned(), take_steps(Arc::clone(&mortard), name.clone()));
            growing.entry(name.clone()).or_insert_with(|| tasks.spawn(steps()));
        }
    }
}

fn is_led(node: &Node, name: &str) -> bool {
    node.view().state.volumes.get(name).is_some_and(|volume| volume.growth_under_way().is_some()) && node.leads()
}

async fn take_steps(mortard: Arc<Mortard>, name: String) {
    while is_led(&mortard.node, &name) {
        match Box::pin(step(&mortard, &name)).await {
            Ok(()) => {
                mortard.observer.leader.lock().failed_steps.remove(&name);
                tokio::time::sleep(LOOK_EVERY).await;
            }
            Err(error) => {
                tracing::warn!(volume = name, %error, "a step of the growth has failed");
                mortard.observer.leader.lock().failed_steps.insert(name.clone(), error.message);
                tokio::time::sleep(TRY_AGAIN).await;
            }
        }
    }
    mortard.observer.leader.lock().failed_steps.remove(&name);
}

async fn step(mortard: &Arc<Mortard>, name: &str) -> Result<(), Error> {
    let (node, view) = (&mortard.node, mortard.node.view());
    let volume = Node::find_volume(&view.state, name)?;
    let observed = observe::observation(node, &mortard.observer, &view.state).await;
    let (Some(Ok(action)), Some(growth)) = (next(&observed, volume), &volume.growth) else { return Ok(()) };
    let advance = |is_left_out| GrowthChange::Advance { id: growth.id, step: growth.done, is_left_out };
    let start_job = || GrowthChange::StartJob { id: growth.id, task: Uuid::new_v4() };
    let change = match action {
        GrowthAction::Replace { from, to } => {
            let force = growth.force || folders::is_prepared(node, volume, to).await?;
            let replace = ReplaceBrick { volume: name.to_owned(), from: from.clone(), to: to.clone(), force };
            let (own, before, from) = (Arc::clone(mortard), volume.clone(), from.clone());
            let replacing = async move {
                check_whole(&own.node, &before, &from).await?;
                bricks::exchange_for(own, replace, false).await.map(drop)
            };
            return unless_changed(node, volume, &[to], replacing).await.map(drop);
        }
        GrowthAction::Add(new) => {
            let mut force = growth.force;
            for brick in &new {
                force |= folders::is_prepared(node, volume, brick).await?;
            }
            let bricks = new.iter().map(|brick| brick.at()).collect();
            let add = Add { volume: name.to_owned(), bricks, replica: None, arbiter: 0, force };
            return unless_changed(node, volume, &new, bricks::add(Arc::clone(mortard), add)).await.map(drop);
        }
        GrowthAction::Erase { old, new } => {
            let (own, before, gone, new) = (Arc::clone(node), volume.clone(), old.clone(), new.clone());
            let discarding = async move {
                check_whole(&own, &before, &new).await?;
                folders::discard(&own, &before, &gone).await
            };
            if unless_changed(node, volume, &[old], discarding).await?.is_none() {
                return Ok(());
            }
            folders::erase(node, volume, old).await?;
            advance(false)
        }
        GrowthAction::StartJob => start_job(),
        GrowthAction::EndJob => match &volume.task {
            Some(task) if worth_repeating(growth, &rebalance::gathered(mortard, volume, task).await) => start_job(),
            _ => advance(false),
        },
        GrowthAction::Advance => advance(false),
        GrowthAction::LeaveOut => advance(true),
    };
    node.write(Command::ChangeGrowth { volume: name.to_owned(), change }).await.map(drop)
}

/// Runs `work` under the locks of the volume and of `bricks`. `None` if the volume has changed since the step was chosen.
async fn unless_changed<T: Send + 'static>(
    node: &Arc<Node>,
    volume: &Volume,
    bricks: &[&NewBrick],
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<Option<T>, Error> {
    let scope = Scope::of(&volume.name, &bricks.iter().map(|brick| brick.at()).collect::<Vec<_>>());
    let (own, before) = (Arc::clone(node), volume.clone());
    let checked = async move {
        let is_same = own.view().state.volumes.get(&before.name) == Some(&before);
        if is_same { work.await.map(Some) } else { Ok(None) }
    };
    volume_locks::hold(Arc::clone(node), scope, Box::pin(checked)).await
}

/// Reads from the disks that no brick in the set of `brick` lacks anything. The members' reports are some seconds old.
async fn check_whole(node: &Node, volume: &Volume, brick: &NewBrick) -> Result<(), Error> {
    let place = volume.place_of(brick).ok_or_else(|| Error::internal("a step names a brick of its volume"))?;
    let set = &volume.bricks[volume.set_of(place)];
    for own in set {
        let others = set.iter().filter(|other| *other != own).map(|other| other.brick_id.clone()).collect();
        let said = inspection::testimony(node, volume, own, others).await?;
        if said.is_being_filled || said.is_partial || !said.accused.is_empty() {
            return Err(Error::new(
                ErrorKind::Conflict,
                format!("The replica set of {} is not healed yet.", brick.at()),
            ));
        }
    }
    Ok(())
}
