//! Volumes: life cycle, description, options.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use mortar_api::volume as api;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::{Applied, Command, NewVolume, Volume, VolumeLayout, VolumeState, check, fence, served};
use uuid::Uuid;

use super::brick_placement::{self, BrickSetup, Failed, PREPARE_TIMEOUT};
use super::messages::{Settle, StartCheck};
use super::rebalance::let_short_job_end;
use super::routing::route;
use super::takeover::{self, Takeover};
use super::volume_locks::{Scope, locked};
use super::{doors, hooks};
use crate::bricks::old_marks::Half;
use crate::clients::getspec;
use crate::hooks::Operation;
use crate::members::ask::ask;
use crate::members::node::{Node, refusal_error};
use crate::members::resolve;
use crate::mortard::Mortard;
use crate::supervisor::Missing;
use crate::volgen::Trust;

/// How long a start waits for members to bring their bricks up.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = locked(router, |it: &api::Create| Scope::of(&it.name, &it.bricks), create);
    let router = locked(router, |it: &api::Start| Scope::of(&it.name, []), start);
    let router = locked(router, |it: &api::Stop| Scope::of(&it.name, []), stop);
    let router = locked(router, |it: &api::Delete| Scope::of(&it.name, []), delete);
    let router = route(router, |mortard, request: api::Info| async move { info(&mortard.node, &request) });
    let router = route(router, |mortard, _: api::Names| async move { Ok(names(&mortard.node)) });
    route(router, |mortard, request: api::GetSpec| async move { get_spec(&mortard.node, &request) })
}

pub(super) fn changed(applied: Applied) -> api::Changed {
    let (name, id) = applied.volume.unwrap_or_else(|| ("all".to_owned(), Uuid::nil()));
    api::Changed { name, id, warnings: applied.warnings }
}

const fn layout_of(layout: api::Layout) -> VolumeLayout {
    match layout {
        api::Layout::Distribute => VolumeLayout::Distribute,
        api::Layout::Replicate { replica, arbiter } => VolumeLayout::Replicate { replica, arbiter },
        api::Layout::Disperse { data, redundancy } => VolumeLayout::Disperse { data, redundancy },
    }
}

pub(super) const fn api_layout(layout: VolumeLayout) -> api::Layout {
    match layout {
        VolumeLayout::Distribute => api::Layout::Distribute,
        VolumeLayout::Replicate { replica, arbiter } => api::Layout::Replicate { replica, arbiter },
        VolumeLayout::Disperse { data, redundancy } => api::Layout::Disperse { data, redundancy },
    }
}

pub(super) async fn create(mortard: Arc<Mortard>, request: api::Create) -> Result<api::Changed, Error> {
    let node = &mortard.node;
    if matches!(request.layout, api::Layout::Disperse { .. }) {
        let message = "Mortar has no erasure coding: it could neither mount nor heal a dispersed volume. Use 'replica 3', or \
                       'replica 3 arbiter 1', whose third bricks hold names only.";
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    let view = node.view();
    let bricks = brick_placement::named(node, &view.state, &request.name, &request.bricks).await?;
    let new = NewVolume {
        name: request.name,
        id: Uuid::new_v4(),
        layout: layout_of(request.layout),
        bricks,
        force: request.force,
        username: Uuid::new_v4(),
        password: Uuid::new_v4(),
        created_ms: mortar_sys::clock::now_ms(),
    };
    let command = Command::CreateVolume(new.clone());
    check(&view.state, &command).map_err(|refusal| refusal_error(&refusal))?;
    let work = BrickSetup::of(&view.state, new.id, new.force, &new.bricks);
    work.check(node, &view.state).await?;
    let empty = takeover::check_places(node, new.id, &new.bricks, new.layout).await?;
    let made = work.make(node, &view.state).await?;
    let written = async {
        BrickSetup::of(&view.state, new.id, true, &empty).joining(true).make(node, &view.state).await?;
        let takeover = Takeover::find(node, &new.name, new.layout, &new.bricks, 0).await?;
        takeover.rename(node, Half::AddNew).await?;
        Ok::<_, Error>((node.write(command).await?, takeover))
    };
    match hooks::around(node, Operation::Create, &new.name, &[], written).await {
        Ok((applied, takeover)) => {
            if let Err(error) = takeover.rename(node, Half::DropOld).await {
                // Leftover marks only cost a heal if GlusterFS serves the bricks again.
                tracing::warn!(%error, "marks of an earlier volume stay on a brick");
            }
            let mut created = changed(applied);
            let sharding = takeover::keep_sharding(node, &new.name, &new.bricks).await;
            // The first start tries again.
            created.warnings.extend(sharding.unwrap_or_else(|error| Some(error.message)));
            created.warnings.extend(super::bitrot::enable_for_new(node, &new.name).await);
            created.warnings.extend(doors::secure_new(node, &new.name).await);
            created.warnings.extend(never_to_split(node, &new).await);
            created.warnings.extend(super::options::fence_those_behind(node, &new.name).await);
            created.warnings.extend(speak_ipv6(node, &new).await);
            Ok(created)
        }
        Err(error) => {
            work.undo_after(&error, node, made).await;
            Err(error)
        }
    }
}

/// Makes the pool the witness of a new volume of two replicas, if the pool has enough members. Returns a note for the
/// admin; `None` for other layouts.
async fn never_to_split(node: &Node, new: &NewVolume) -> Option<String> {
    if new.layout != (VolumeLayout::Replicate { replica: 2, arbiter: 0 }) {
        return None;
    }
    if node.view().state.members.len() < fence::MEMBERS_MIN {
        let advice = "With two members nobody can tell which of two replicas is right when they lose each other, and each may be \
                      written to: a split-brain. A third member decides, and needs no brick; the host that mounts the volume can be \
                      it: 'mortar peer probe HOST', then 'mortar volume set VOLUME cluster.quorum-type witness'.";
        return Some(advice.replace("VOLUME", &new.name));
    }
    let options = vec![(fence::OPTION.to_owned(), fence::WITNESS.to_owned())];
    match node.write(Command::SetOptions { volume: new.name.clone(), options }).await {
        Ok(_) => Some(
            "The pool is the volume's witness (cluster.quorum-type witness): one replica at a time may be worked without, so no two \
             failures split them."
                .to_owned(),
        ),
        Err(error) => Some(format!("The volume has no quorum: {error}")),
    }
}

/// Sets the address family to IPv6 if a brick's host has only IPv6 addresses: GlusterFS's clients resolve only the
/// family that the volume names, IPv4 by default. Returns a warning if the option cannot be set.
async fn speak_ipv6(node: &Node, new: &NewVolume) -> Option<String> {
    let mut has_ipv6_only = false;
    for brick in &new.bricks {
        let addresses = resolve::addresses(&brick.host).await;
        has_ipv6_only |= !addresses.is_empty() && addresses.iter().all(IpAddr::is_ipv6);
    }
    if !has_ipv6_only {
        return None;
    }
    let options = vec![("transport.address-family".to_owned(), "inet6".to_owned())];
    let set = node.write(Command::SetOptions { volume: new.name.clone(), options }).await;
    set.err().map(|error| format!("GlusterFS's clients will not find the bricks' IPv6 addresses: {error}"))
}

/// Members that own bricks of the volume.
pub(super) fn owners(volume: &Volume) -> Vec<Uuid> {
    let mut owners: Vec<Uuid> = volume.bricks.iter().map(|brick| brick.node).collect();
    owners.sort_unstable();
    owners.dedup();
    owners
}

async fn start(mortard: Arc<Mortard>, request: api::Start) -> Result<api::Changed, Error> {
    let node = &mortard.node;
    let view = node.view();
    let command = Command::StartVolume { name: request.name.clone(), force: request.force };
    check(&view.state, &command).map_err(|refusal| refusal_error(&refusal))?;
    let volume = Node::find_volume(&view.state, &request.name)?;
    let check = StartCheck { volume: request.name.clone(), force: request.force };
    for owner in owners(volume) {
        let checked = ask(node, owner, &check, PREPARE_TIMEOUT).await;
        match checked {
            Ok(()) => {}
            // A member that is away starts its bricks when it is back.
            Err(error) if error.kind == ErrorKind::Unreachable => {
                tracing::info!(%owner, %error, "a member's bricks are not checked before the start");
            }
            // A missing brick must not keep the others down when the admin insists.
            Err(error) if request.force => tracing::warn!(%owner, %error, "starting the volume anyway"),
            Err(error) => {
                let host = volume.bricks.iter().find(|brick| brick.node == owner).map(|brick| brick.host.clone());
                let failed = Failed { owner, host: host.unwrap_or_default(), error };
                return Err(failed.named(node, &view.state, "Pre Validation"));
            }
        }
    }
    let starting = started(node, &request, volume, command);
    hooks::around(node, Operation::Start, &request.name, &[], starting).await
}

/// Starts the volume and waits for its bricks.
async fn started(node: &Node, request: &api::Start, volume: &Volume, command: Command) -> Result<api::Changed, Error> {
    let sharding = takeover::keep_sharding_at_first_start(node, volume).await?;
    let door = doors::open_at_first_start(node, volume).await?;
    let mut answer = changed(node.write(command).await?);
    answer.warnings.extend(sharding);
    let settled = settle_with(node, volume, request.force).await;
    if let Some((owner, failed)) = settled.failed
        && !request.force
    {
        // Stop the volume again. While it is started, the failing brick would be restarted for ever.
        node.write(Command::StopVolume { name: request.name.clone(), force: true }).await?;
        let host = volume.bricks.iter().find(|brick| brick.node == owner).map(|brick| brick.host.clone());
        let host = if owner == node.uuid() { "localhost".to_owned() } else { host.unwrap_or_default() };
        let message = format!("Commit failed on {host}. Please check log file for details. {failed}");
        tracing::error!(volume = %request.name, %owner, reason = failed, "not started");
        let hint = format!("Mend it, or start the other bricks with: mortar volume start {} force", request.name);
        return Err(Error::new(ErrorKind::Conflict, message).with_hint(hint));
    }
    answer.warnings.extend(settled.warnings);
    answer.warnings.extend(served::unserved(volume));
    answer.warnings.extend(door);
    Ok(answer)
}

/// What became of the processes after a change.
#[derive(Default)]
pub(super) struct Settled {
    pub(super) warnings: Vec<String>,
    /// The first brick that ended at its start, with its owner.
    failed: Option<(Uuid, String)>,
}

/// Waits until the members' processes have followed a change. If `volume` is from before the change, also waits for the
/// end of the bricks that the change has removed or taken out of service.
pub(super) async fn settle(node: &Node, volume: &Volume) -> Settled {
    settle_with(node, volume, false).await
}

/// Like [`settle`]. With `revive`, also restarts bricks that were stopped on purpose.
async fn settle_with(node: &Node, volume: &Volume, revive: bool) -> Settled {
    let view = node.view();
    let (index, now) = (view.applied_index, view.state.volumes.get(&volume.name));
    let asked = owners(volume).into_iter().filter(|owner| node.peers.is_connected(*owner)).map(|owner| async move {
        let paths = |volume: &Volume| -> BTreeSet<String> {
            volume
                .bricks
                .iter()
                .filter(|brick| brick.node == owner && !brick.reset)
                .map(|brick| brick.path.clone())
                .collect()
        };
        let removed = paths(volume).difference(&now.map(paths).unwrap_or_default()).cloned().collect();
        let request = Settle { index, volume: volume.name.clone(), revive, removed };
        (owner, ask(node, owner, &request, SETTLE_TIMEOUT).await)
    });
    let mut settled = Settled::default();
    for (owner, answered) in futures::future::join_all(asked).await {
        let missing = match answered {
            Ok(missing) => missing,
            Err(error) => {
                settled.warnings.push(error.message);
                continue;
            }
        };
        for Missing { name, why } in missing {
            let text = why.as_ref().map_or_else(
                || format!("{name} is not running yet; see its log"),
                |why| format!("{name} did not start: {why}"),
            );
            if why.is_some() && settled.failed.is_none() {
                settled.failed = Some((owner, text.clone()));
            }
            settled.warnings.push(text);
        }
    }
    settled
}

async fn stop(mortard: Arc<Mortard>, request: api::Stop) -> Result<api::Changed, Error> {
    let node = &mortard.node;
    if !request.force {
        let_short_job_end(node, &request.name).await;
    }
    let view = node.view();
    let command = Command::StopVolume { name: request.name.clone(), force: request.force };
    check(&view.state, &command).map_err(|refusal| refusal_error(&refusal))?;
    let stopping = async {
        let mut answer = changed(node.write(command).await?);
        if let Some(volume) = view.state.volumes.get(&request.name) {
            answer.warnings.extend(settle(node, volume).await.warnings);
        }
        Ok(answer)
    };
    hooks::around(node, Operation::Stop, &request.name, &[], stopping).await
}

async fn delete(mortard: Arc<Mortard>, request: api::Delete) -> Result<api::Changed, Error> {
    let node = &mortard.node;
    let name = request.name;
    let command = Command::DeleteVolume { name: name.clone() };
    check(&node.view().state, &command).map_err(|refusal| refusal_error(&refusal))?;
    hooks::around(node, Operation::Delete, &name, &[], node.write(command)).await.map(changed)
}

fn info(node: &Node, request: &api::Info) -> Result<api::Volumes, Error> {
    let view = node.view();
    let volumes = match &request.name {
        Some(name) => vec![described(Node::find_volume(&view.state, name)?)],
        None => view.state.volumes.values().map(described).collect(),
    };
    Ok(api::Volumes { volumes, freshness: node.freshness() })
}

fn described(volume: &Volume) -> api::Volume {
    api::Volume {
        name: volume.name.clone(),
        id: volume.id,
        state: match volume.state {
            VolumeState::Created => api::VolumePhase::Created,
            VolumeState::Started => api::VolumePhase::Started,
            VolumeState::Stopped => api::VolumePhase::Stopped,
        },
        layout: api_layout(volume.layout),
        bricks: volume
            .bricks
            .iter()
            .map(|brick| api::Brick {
                at: api::BrickRef { host: brick.host.clone(), path: brick.path.clone() },
                host_uuid: brick.node,
                arbiter: brick.arbiter,
                brick_id: brick.brick_id.clone(),
                decommissioned: brick.decommissioned,
                reset: brick.reset,
            })
            .collect(),
        options: volume.options.iter().rev().cloned().collect(),
        snapshot_count: u32::try_from(volume.snapshots.kept.len()).unwrap_or(u32::MAX),
        unserved: served::unserved(volume),
    }
}

fn names(node: &Node) -> Vec<String> {
    node.view().state.volumes.keys().cloned().collect()
}

fn get_spec(node: &Node, request: &api::GetSpec) -> Result<String, Error> {
    let view = node.view();
    getspec::volfile(&view.state, &request.volfile_id, Trust::Trusted, &node.paths.data).map_err(|errno| {
        Error::new(ErrorKind::NotFound, format!("Failed to get volfile for {}: {}", request.volfile_id, errno.text()))
    })
}
