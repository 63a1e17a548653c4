//! The commands of `volume grow`: from the disks to a plan ([`mortar_logic::growth`]) with the names of its bricks, and its
//! progress.

use std::path::Path;
use std::sync::Arc;

use axum::Router;
use mortar_api::growth::{FollowGrowth, Grow, GrowthPlan, GrowthReport, GrowthStep, PlannedDisk};
use mortar_api::status::Disk;
use mortar_api::volume::BrickRef;
use mortar_api::{Error, ErrorKind};
use mortar_logic::growth::{self, DiskSet, NoPlan, Plan, Site, bricks_on};
use mortar_logic::health::{self, Observation};
use mortar_logic::pool::growth::{Growth, GrowthChange, GrowthRefusal, check_begin};
use mortar_logic::pool::{Command, NewBrick, PoolConfig, Volume};
use uuid::Uuid;

use super::brick_placement::{BrickSetup, PREPARE_TIMEOUT};
use super::inspection::AskIsVacant;
use super::routing::route;
use super::volume_locks::{Scope, locked};
use super::{brick_placement, folders, rebalance};
use crate::members::ask::ask;
use crate::members::node::{Node, refusal_error};
use crate::mortard::Mortard;
use crate::observe;

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = locked(router, |it: &Grow| Scope::of(&it.volume, []), grow);
    route(router, |mortard, request: FollowGrowth| async move { follow(&mortard, request).await })
}

/// A disk that has bricks of the volume, or will have.
struct VolumeDisk {
    node: Uuid,
    host: String,
    disk: Disk,
    /// Where new bricks are made. `None` if the disk's brick is its mount point.
    folder: Option<String>,
    /// The command names the folder.
    is_named: bool,
}

impl VolumeDisk {
    fn at(&self) -> BrickRef {
        BrickRef { host: self.host.clone(), path: self.disk.mounted_at.clone() }
    }
}

fn conflict(message: String) -> Error {
    Error::new(ErrorKind::Conflict, message)
}

async fn grow(mortard: Arc<Mortard>, request: Grow) -> Result<GrowthPlan, Error> {
    let (node, view) = (&mortard.node, mortard.node.view());
    let volume = Node::find_volume(&view.state, &request.volume)?;
    check_begin(volume).map_err(|refusal| refusal_error(&refusal))?;
    rebalance::can_move_files(node)?;
    let (mut places, sets) = present(&observe::observation(node, &mortard.observer, &view.state).await, volume)?;
    for at in &request.folders {
        let folders::Folder { at, node, disk } = folders::check(node, at, request.force, false).await?;
        let known = places.iter().position(|place| place.node == node && place.disk.mounted_at == disk.mounted_at);
        let named = VolumeDisk { node, host: at.host, disk, folder: Some(at.path), is_named: true };
        match known.map(|index| &mut places[index]) {
            Some(place) if place.is_named => {
                return Err(conflict(format!(
                    "Two of the folders are on the disk {}. Name one on each disk.",
                    place.at()
                )));
            }
            // A spare or a growth that was stopped has brought it some bricks already.
            Some(place) => *place = named,
            None => places.push(named),
        }
    }
    let site = site_of(volume, &places, sets);
    let plan = site.plan().map_err(|why| refused(volume, &places, why))?;
    let steps = steps_of(&view.state, volume, &places, &site, &plan);
    let new: Vec<NewBrick> = steps.iter().flat_map(GrowthStep::new_bricks).cloned().collect();
    check_directories(node, volume, &new, &places, request.force).await?;
    let shown = shown(&places, &site, &plan, &steps);
    if !request.dry_run {
        for at in &request.folders {
            folders::check(node, at, request.force, true).await?;
        }
        let growth = Growth::new(Uuid::new_v4(), steps, volume.layout, request.force);
        node.write(Command::ChangeGrowth { volume: request.volume, change: GrowthChange::Begin { growth } }).await?;
    }
    Ok(shown)
}

/// The volume's disks, and its sets as indexes of them.
fn present(observed: &Observation<'_>, volume: &Volume) -> Result<(Vec<VolumeDisk>, Vec<DiskSet>), Error> {
    let (mut places, mut indexes) = (Vec::<VolumeDisk>::new(), Vec::new());
    for brick in &volume.bricks {
        let disk = observed.brick_report(volume, brick).and_then(|report| report.disk.as_ref()).filter(|it| !it.silent);
        let disk = disk.ok_or_else(|| {
            conflict(format!(
                "The disk of brick {} is not known. Repeat the command when the brick runs.",
                brick.named().at()
            ))
        })?;
        let known = places.iter().position(|it| it.node == brick.node && it.disk.mounted_at == disk.mounted_at);
        indexes.push(known.unwrap_or(places.len()));
        if known.is_none() {
            let folder = Path::new(&brick.path).parent().filter(|_| brick.path != disk.mounted_at);
            let folder = folder.map(|folder| folder.display().to_string());
            places.push(VolumeDisk {
                node: brick.node,
                host: brick.host.clone(),
                disk: disk.clone(),
                folder,
                is_named: false,
            });
        }
    }
    Ok((places, indexes.chunks(volume.layout.set_len()).map(<[usize]>::to_vec).collect()))
}

fn site_of(volume: &Volume, places: &[VolumeDisk], sets: Vec<DiskSet>) -> Site {
    let disk = |VolumeDisk { node, disk, folder, is_named, .. }: &VolumeDisk| growth::Disk {
        host: *node,
        bytes_total: disk.bytes_total,
        bytes_free: disk.bytes_free,
        has_folder: folder.is_some(),
        is_named: *is_named,
    };
    Site {
        disks: places.iter().map(disk).collect(),
        sets,
        has_arbiters: volume.bricks.iter().any(|brick| brick.arbiter),
        has_snapshots: !volume.snapshots.kept.is_empty(),
    }
}

fn refused(volume: &Volume, places: &[VolumeDisk], why: NoPlan) -> Error {
    let name = &volume.name;
    let is_last_step = |it: &Growth| it.steps.get(it.done) == Some(&GrowthStep::Rebalance);
    conflict(match why {
        NoPlan::NoGain if volume.growth.as_ref().is_some_and(is_last_step) => format!(
            "Volume {name} would not get larger. Its last growth was stopped when it had all its bricks. To spread the \
             files over them: mortar volume rebalance {name} start force"
        ),
        NoPlan::NoGain => match places.iter().find(|place| place.folder.is_none()) {
            Some(place) => format!(
                "Volume {name} would not get larger, because brick {} is a mount point, so no brick can be made beside it. \
                 Add a whole replica set.",
                place.at()
            ),
            None => format!(
                "Volume {name} would not get larger, because that disk is too small or fully used already, or because the other \
                 copies would have no room on other hosts. Name a disk of another host."
            ),
        },
        NoPlan::NoRoom { disk } => {
            let snapshots =
                if volume.snapshots.kept.is_empty() { "" } else { " Snapshots keep the files that leave it." };
            format!(
                "{} has too little room for the files that it would get.{snapshots} Make room first.",
                places[disk].at()
            )
        }
    })
}

/// New bricks are called `VOLUME-N`.
fn steps_of(
    state: &PoolConfig,
    volume: &Volume,
    places: &[VolumeDisk],
    site: &Site,
    plan: &Plan,
) -> Vec<GrowthStep<NewBrick>> {
    let mut number = volume.next_brick;
    let mut brick_on = |disk: &usize| loop {
        let VolumeDisk { node, host, folder, .. } = &places[*disk];
        let folder = folder.as_deref().expect("a plan puts bricks only on disks with a folder").trim_end_matches('/');
        let brick =
            NewBrick { host: host.clone(), node: Some(*node), path: format!("{folder}/{}-{number}", volume.name) };
        number += 1;
        if state.volumes.values().all(|volume| volume.place_of(&brick).is_none()) {
            break brick;
        }
    };
    let (kept, added) = plan.sets.split_at(site.sets.len());
    let moved = volume.bricks.iter().zip(site.sets.concat()).zip(kept.concat()).filter(|((_, from), to)| from != to);
    let mut steps: Vec<_> =
        moved.map(|((brick, _), to)| GrowthStep::Move { from: brick.named(), to: brick_on(&to) }).collect();
    if !added.is_empty() {
        steps.push(GrowthStep::Add { sets: added.iter().map(|set| set.iter().map(&mut brick_on).collect()).collect() });
    }
    steps.extend(plan.needs_rebalance.then_some(GrowthStep::Rebalance));
    steps
}

/// Finds now what would make a step fail later. The named folders may not exist yet, and are checked already.
async fn check_directories(
    node: &Node,
    volume: &Volume,
    new: &[NewBrick],
    places: &[VolumeDisk],
    force: bool,
) -> Result<(), Error> {
    let view = node.view();
    brick_placement::named(node, &view.state, &volume.name, &new.iter().map(NewBrick::at).collect::<Vec<_>>()).await?;
    for (brick, owner) in new.iter().filter_map(|brick| Some((brick, brick.node?))) {
        if !ask(node, owner, &AskIsVacant { path: brick.path.clone() }, PREPARE_TIMEOUT).await? {
            return Err(conflict(format!("{} is to become a brick, and is not empty. Move it away.", brick.at())));
        }
    }
    let is_beside_old = |brick: &&NewBrick| {
        let parent = Path::new(&brick.path).parent();
        places
            .iter()
            .filter(|place| !place.is_named)
            .any(|place| Some(place.node) == brick.node && place.folder.as_deref().map(Path::new) == parent)
    };
    let beside_old: Vec<NewBrick> = new.iter().filter(is_beside_old).cloned().collect();
    BrickSetup::of(&view.state, volume.id, force, &beside_old).check(node, &view.state).await
}

fn shown(places: &[VolumeDisk], site: &Site, plan: &Plan, steps: &[GrowthStep<NewBrick>]) -> GrowthPlan {
    let disk = |(index, place): (usize, &VolumeDisk)| PlannedDisk {
        at: place.at(),
        bytes_total: place.disk.bytes_total,
        bricks_before: bricks_on(&site.sets, index),
        bricks_after: bricks_on(&plan.sets, index),
        used_before: site.disks[index].used(),
        used_after: plan.used_after[index],
    };
    GrowthPlan {
        steps: steps.iter().map(|step| step.map(NewBrick::at)).collect(),
        bytes_before: plan.bytes_before,
        bytes_after: plan.bytes_after,
        bytes_to_write: plan.bytes_to_write,
        disks: places.iter().enumerate().map(disk).collect(),
    }
}

async fn follow(mortard: &Mortard, FollowGrowth { volume, control }: FollowGrowth) -> Result<GrowthReport, Error> {
    let node = &mortard.node;
    if let Some(what) = control.map(rebalance::order_of) {
        let command = Command::ChangeGrowth { volume: volume.clone(), change: GrowthChange::Steer { what } };
        mortar_logic::pool::check(&node.view().state, &command).map_err(|refusal| refusal_error(&refusal))?;
        node.write(command).await?;
    }
    let view = node.view();
    let volume = Node::find_volume(&view.state, &volume)?;
    let growth =
        volume.growth.as_ref().ok_or_else(|| refusal_error(&GrowthRefusal::Missing(volume.name.clone()).into()))?;
    let observed = observe::observation(node, &mortard.observer, &view.state).await;
    let task = volume
        .task
        .as_ref()
        .filter(|task| growth.jobs.contains(&task.id) || growth.has_job() && !growth.state.is_final());
    Ok(GrowthReport {
        state: growth.state,
        steps: growth.steps.iter().map(|step| step.map(NewBrick::at)).collect(),
        done: growth.done,
        left_out: growth.left_out.clone(),
        waits: health::growth::waits(&observed, volume).map(|wait| wait.to_string()),
        heal: health::growth::heal(&observed, volume),
        rebalance: match task {
            Some(task) => Some(rebalance::gathered(mortard, volume, task).await),
            None => None,
        },
    })
}
