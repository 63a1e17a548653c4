//! Heal: commands go to the healds of all members; what is pending is asked of the bricks.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use mortar_api::heal::SubvolumeCrawls;
use mortar_api::heal::{
    AskCrawls, AskHealProgress, BrickCrawls, BrickPending, GetHealInfo, GetHealProgress, Heal, HealAction,
    NodeProgress, Rule, Settle, Settled, Statistics, Verified, Verify,
};
use mortar_api::process::Request;
use mortar_api::volume::BrickRef;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::{Command, Volume, VolumeLayout, VolumeState};
use mortar_logic::values::boolean;
use mortar_rpc::control::Client;

use super::brick_placement::as_listed;
use super::messages::{LocalCrawls, LocalHeal, LocalProgress};
use super::routing::route;
use crate::members::ask::ask;
use crate::members::node::Node;
use crate::mortard::Mortard;

const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);
const CONTROL_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: Heal| async move { heal(&mortard, request).await });
    let router = route(router, |mortard, request: GetHealInfo| async move { info(&mortard, &request).await });
    let router = route(router, |mortard, request: Settle| async move { settle(&mortard, request).await });
    let router = route(router, |mortard, request: Verify| async move { verify(&mortard, &request).await });
    let router = route(router, |mortard, request: Statistics| async move { statistics(&mortard.node, &request).await });
    route(router, |mortard, request: GetHealProgress| async move { progress(&mortard.node, &request).await })
}

fn healable(volume: &Volume) -> Result<&Volume, Error> {
    if volume.layout.heals() {
        return Ok(volume);
    }
    if matches!(volume.layout, VolumeLayout::Disperse { .. }) {
        let words = "is a disperse volume, and Mortar has no erasure coding yet: nothing of it is healed or changed here. \
                     GlusterFS's clients can use its bricks, and heal what they access.";
        return Err(Error::new(ErrorKind::Invalid, format!("Volume {} {words}", volume.name)));
    }
    Err(Error::new(ErrorKind::Invalid, format!("Volume {} is not of type replicate/disperse", volume.name)))
}

fn started(volume: &Volume) -> Result<(), Error> {
    if volume.state == VolumeState::Started {
        return Ok(());
    }
    Err(Error::new(ErrorKind::Conflict, format!("Volume {} is not started.", volume.name)))
}

async fn heal(mortard: &Mortard, request: Heal) -> Result<(), Error> {
    let node = &mortard.node;
    let view = node.view();
    let volume = healable(Node::find_volume(&view.state, &request.volume)?)?;
    let switch = match request.action {
        HealAction::Index | HealAction::Full => {
            started(volume)?;
            return run(node, volume, request.action == HealAction::Full).await;
        }
        HealAction::Enable => ("cluster.self-heal-daemon", "enable"),
        HealAction::Disable => ("cluster.self-heal-daemon", "disable"),
        HealAction::GranularEnable => ("cluster.granular-entry-heal", "enable"),
        HealAction::GranularDisable => ("cluster.granular-entry-heal", "disable"),
    };
    if request.action == HealAction::GranularEnable && volume.option(switch.0).and_then(boolean) != Some(true) {
        nothing_is_pending(mortard, volume).await?;
    }
    let (key, value) = (switch.0.to_owned(), switch.1.to_owned());
    node.write(Command::SetHealOption { volume: request.volume, key, value }).await.map(|_| ())
}

/// Checks that no heal is pending before granular entry heal is enabled. Healers then look only at the names in the
/// indexes, and names that were missed earlier are in no index.
async fn nothing_is_pending(mortard: &Mortard, volume: &Volume) -> Result<(), Error> {
    let node = &mortard.node;
    started(volume)?;
    let bricks = crate::heal::info::pending(node, &mortard.heal_connections, volume).await?;
    let why_not = if !bricks.iter().all(|brick| brick.connected) {
        "One or more bricks could be down. Please execute the command again after bringing all bricks online and finishing any \
         pending heals"
    } else if !bricks.iter().all(|brick| brick.entries.is_empty()) {
        "One or more entries need heal. Please execute the command again after there are no entries to be healed"
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::Conflict, why_not))
}

pub(super) async fn run(node: &Node, volume: &Volume, full: bool) -> Result<(), Error> {
    if !crate::supervisor::heals(volume) {
        return Err(Error::new(
            ErrorKind::Conflict,
            "Self-heal-daemon is disabled. Heal will not be triggered on volume ".to_owned() + &volume.name,
        ));
    }
    let view = node.view();
    let request = LocalHeal { volume: volume.name.clone(), full };
    let mut failed = Vec::new();
    let mut launched = false;
    for member in view.state.members.values() {
        if !node.peers.is_connected(member.uuid) {
            continue;
        }
        match ask(node, member.uuid, &request, MEMBER_TIMEOUT).await {
            Ok(()) => launched = true,
            Err(error) => failed.push(format!("{}: {}", member.hostname, error.message)),
        }
    }
    if launched && failed.is_empty() {
        return Ok(());
    }
    let words = if failed.is_empty() { "Self-heal daemon is not running.".to_owned() } else { failed.join("; ") };
    Err(Error::new(
        ErrorKind::Unreachable,
        format!("Self-heal daemon is not running. Check self-heal daemon log file. {words}"),
    ))
}

/// Tells this node's heald to start a heal.
pub(super) async fn local_heal(node: &Node, request: &LocalHeal) -> Result<(), Error> {
    let order = Request::Heal { volume: request.volume.clone(), full: request.full };
    let ordering = async {
        let client = Client::connect(&node.paths.heald_control()).await.map_err(|error| error.to_string())?;
        client.order(&order).await.map_err(|error| error.to_string())
    };
    tokio::time::timeout(CONTROL_TIMEOUT, ordering)
        .await
        .unwrap_or_else(|_| Err("heald does not answer in time".to_owned()))
        .map_err(|error| Error::new(ErrorKind::Unreachable, error))
}

pub(super) async fn local_progress(node: &Node, request: &LocalProgress) -> NodeProgress {
    let asking = async {
        let client = Client::connect(&node.paths.heald_control()).await.ok()?;
        client.ask(AskHealProgress { volume: request.volume.clone() }).await.ok()
    };
    let progress = tokio::time::timeout(CONTROL_TIMEOUT, asking).await.ok().flatten().unwrap_or_default();
    NodeProgress { host: node.options.own_name(), ..progress }
}

async fn progress(node: &Node, request: &GetHealProgress) -> Result<Vec<NodeProgress>, Error> {
    let view = node.view();
    let volume = healable(Node::find_volume(&view.state, &request.volume)?)?;
    let as_typed = |subvolume: &str| {
        let brick = volume.bricks.iter().find(|brick| brick.brick_id == subvolume)?;
        Some(BrickRef { host: brick.host.clone(), path: brick.path.clone() }.to_string())
    };
    let asked = LocalProgress { volume: request.volume.clone() };
    let connected = view.state.members.values().filter(|member| node.peers.is_connected(member.uuid));
    let answers = connected.map(|member| {
        let (asked, as_typed) = (&asked, &as_typed);
        async move {
            let mut answer = ask(node, member.uuid, asked, MEMBER_TIMEOUT).await.unwrap_or_default();
            for of_brick in &mut answer.bricks {
                of_brick.brick = as_typed(&of_brick.brick).unwrap_or_else(|| of_brick.brick.clone());
            }
            NodeProgress { host: member.hostname.clone(), ..answer }
        }
    });
    Ok(futures::future::join_all(answers).await)
}

async fn info(mortard: &Mortard, request: &GetHealInfo) -> Result<Vec<BrickPending>, Error> {
    let node = &mortard.node;
    let view = node.view();
    let volume = healable(Node::find_volume(&view.state, &request.volume)?)?;
    started(volume)?;
    crate::heal::info::pending(node, &mortard.heal_connections, volume).await
}

async fn settle(mortard: &Mortard, mut request: Settle) -> Result<Vec<Settled>, Error> {
    let node = &mortard.node;
    let view = node.view();
    let volume = healable(Node::find_volume(&view.state, &request.volume)?)?;
    started(volume)?;
    if let Rule::SourceBrick(source) = &mut request.rule {
        *source = as_listed(node, &view.state, volume, source).await;
    }
    crate::heal::info::settle(node, &mortard.heal_connections, volume, &request).await
}

async fn verify(mortard: &Mortard, request: &Verify) -> Result<Verified, Error> {
    let node = &mortard.node;
    let view = node.view();
    let volume = healable(Node::find_volume(&view.state, &request.volume)?)?;
    started(volume)?;
    crate::heal::info::verify(node, &mortard.heal_connections, volume).await
}

pub(super) async fn local_crawls(node: &Node, request: &LocalCrawls) -> Vec<SubvolumeCrawls> {
    let asking = async {
        let client = Client::connect(&node.paths.heald_control()).await.ok()?;
        client.ask(AskCrawls { volume: request.volume.clone() }).await.ok()
    };
    // A heald that is not there has swept nothing.
    tokio::time::timeout(CONTROL_TIMEOUT, asking).await.ok().flatten().unwrap_or_default()
}

async fn statistics(node: &Node, request: &Statistics) -> Result<Vec<BrickCrawls>, Error> {
    let view = node.view();
    let volume = healable(Node::find_volume(&view.state, &request.volume)?)?;
    started(volume)?;
    let asked = LocalCrawls { volume: request.volume.clone() };
    let connected = view.state.members.values().filter(|member| node.peers.is_connected(member.uuid));
    let answers = connected.map(|member| ask(node, member.uuid, &asked, MEMBER_TIMEOUT));
    let told: Vec<SubvolumeCrawls> =
        futures::future::join_all(answers).await.into_iter().flat_map(Result::unwrap_or_default).collect();
    let of_brick = |(brick, subvolume): (&mortar_logic::pool::Brick, String)| BrickCrawls {
        brick: BrickRef { host: brick.host.clone(), path: brick.path.clone() },
        crawls: told.iter().filter(|of| of.subvolume == subvolume).flat_map(|of| of.crawls.clone()).collect(),
    };
    let names = volume.bricks.iter().map(|brick| (brick, brick.brick_id.clone()));
    Ok(names.map(of_brick).collect())
}
