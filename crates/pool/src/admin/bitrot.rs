//! `volume bitrot`. The bricks scrub and repair by themselves (ADR 35).

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::future::join_all;
use mortar_api::bitrot::{BitrotChange, BrickScrub, ChangeBitrot, Scrub, ScrubReport, ScrubStatus};
use mortar_api::process::{Reply, Request};
use mortar_api::volume::Changed;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::bitrot::BitrotRefusal;
use mortar_logic::pool::{Brick, Command, Volume, VolumeState};
use mortar_rpc::control::Client;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::routing::route;
use super::volume::changed;
use crate::members::ask::ask;
use crate::members::node::{Node, refusal_error};
use crate::members::peers::messages::internal_operation;
use crate::mortard::Mortard;

const ANSWERED_WITHIN: Duration = Duration::from_secs(3);
/// How long `enable` waits until the bricks keep sums, and how often it looks.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Has a brick's node ask the brick about its scrub. A failure is answered with its reason.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct AskOfScrub {
    volume: String,
    path: String,
    starts: bool,
}
internal_operation!(AskOfScrub, "internal/bitrot/ask" -> Result<ScrubReport, String>);

impl AskOfScrub {
    async fn here(self, node: &Node) -> Result<ScrubReport, String> {
        let socket = node.paths.brick_control(&self.volume, &self.path);
        let client = Client::connect(&socket).await.map_err(|_| "it does not run")?;
        match client.request(&Request::Scrub { starts: self.starts }).await.map_err(|error| error.to_string())? {
            Reply::Scrub(report) => Ok(*report),
            Reply::Error { message } => Err(message),
            _ => Err("its answer is not understood".to_owned()),
        }
    }
}

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: ChangeBitrot| async move { change(&mortard.node, request).await });
    route(router, |mortard, request: Scrub| async move { scrub(&mortard.node, &request).await })
}

pub(super) fn internal_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    route(router, |mortard, request: AskOfScrub| async move { Ok(request.here(&mortard.node).await) })
}

/// Gives a new volume checksums. Returns a note for the admin if that fails, as in a pool that is not upgraded.
pub(super) async fn enable_for_new(node: &Node, volume: &str) -> Option<String> {
    let error = node.write(Command::DefaultToChecksums { volume: volume.to_owned() }).await.err()?;
    Some(format!("The volume has no checksums until 'mortar volume bitrot {volume} enable'. {error}"))
}

/// Turns off the checksums that no admin has asked for, because GlusterFS would change the files and leave their sums.
pub(super) async fn disable_unasked(node: &Node) -> Result<(), Error> {
    for volume in node.view().state.volumes.values().filter(|volume| volume.has_unasked_checksums()) {
        node.write(Command::ChangeBitrot { volume: volume.name.clone(), change: BitrotChange::Disable }).await?;
    }
    Ok(())
}

async fn change(node: &Node, ChangeBitrot { volume, change }: ChangeBitrot) -> Result<Changed, Error> {
    let applied = node.write(Command::ChangeBitrot { volume: volume.clone(), change }).await?;
    let (view, until, mut warnings) = (node.view(), Instant::now() + FOLLOWED_WITHIN, Vec::new());
    let volume = Node::find_volume(&view.state, &volume)?;
    match change {
        BitrotChange::Enable if volume.state == VolumeState::Started => loop {
            warnings = ask_all(node, volume, false).await.1;
            if warnings.is_empty() || Instant::now() >= until {
                break;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        },
        BitrotChange::SigningTime(_) | BitrotChange::SignerThreads(_) => {
            warnings.push("This changes nothing: Mortar makes checksums while it writes.".to_owned());
        }
        _ => {}
    }
    Ok(Changed { warnings, ..changed(applied) })
}

async fn scrub(node: &Node, request: &Scrub) -> Result<ScrubStatus, Error> {
    let (view, name) = (node.view(), &request.volume);
    let volume = Node::find_volume(&view.state, name)?;
    let refuse = |message: String| Err(Error::new(ErrorKind::Conflict, message));
    let Some(settings) = volume.scrub_settings() else {
        let refusal = refusal_error(&BitrotRefusal::Disabled(name.clone()).into());
        return Err(refusal.with_hint(format!("Bricks keep checksums after: mortar volume bitrot {name} enable")));
    };
    if volume.state != VolumeState::Started {
        return refuse("Volume is stopped, start volume before executing bit rot command.".to_owned());
    }
    if request.starts && settings.is_paused {
        return refuse(format!("Scrub is paused for volume {name}. Run 'volume bitrot {name} scrub resume' first."));
    }
    let (bricks, warnings) = ask_all(node, volume, request.starts).await;
    let logs = node.paths.brick_log("").parent().map(|folder| folder.display().to_string()).unwrap_or_default();
    Ok(ScrubStatus { settings, bricks, logs, warnings })
}

/// Also returns a sentence for each brick that gives no report.
async fn ask_all(node: &Node, volume: &Volume, starts: bool) -> (Vec<BrickScrub>, Vec<String>) {
    let of = async |brick: &Brick| {
        let question = AskOfScrub { volume: volume.name.clone(), path: brick.path.clone(), starts };
        let is_local = brick.node == node.uuid();
        let mut report = match is_local || node.peers.is_connected(brick.node) {
            true => ask(node, brick.node, &question, ANSWERED_WITHIN).await.unwrap_or_else(|error| Err(error.message)),
            false => Err("its daemon does not answer".to_owned()),
        };
        for file in report.iter_mut().flat_map(|report| &mut report.damaged) {
            if let Some(snapshot) = volume.snapshots.kept.iter().find(|it| Some(it.number) == file.snapshot) {
                file.path.insert_str(0, &format!("/.snaps/{}", snapshot.name));
            }
        }
        let at = brick.named().at();
        let warning = report.as_ref().err().map(|why| format!("{at} takes no part for now: {why}."));
        (BrickScrub { at, node: brick.node, is_local, report: report.ok() }, warning)
    };
    let asking: Vec<_> = volume.bricks.iter().filter(|brick| !brick.arbiter).map(of).collect();
    let (bricks, warnings): (_, Vec<_>) = join_all(asking).await.into_iter().unzip();
    (bricks, warnings.into_iter().flatten().collect())
}
