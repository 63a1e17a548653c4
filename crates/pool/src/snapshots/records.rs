//! Creates and deletes snapshots: on the bricks, and in the pool's log.

use std::time::Duration;

use mortar_api::snapshot::{CreateSnapshot, Holdings, ListedSnapshot, SnapshotList, SnapshotOrigin};
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::mirror::{LiveTree, MirrorRefusal};
use mortar_logic::pool::snapshot::{Snapshot, SnapshotChange, SnapshotRefusal};
use mortar_logic::pool::{Command, PoolConfig, Refusal, Volume, check};
use mortar_sys::clock::now_ms;
use mortar_types::calendar::CivilTime;
use tokio::time::Instant;
use uuid::Uuid;

use super::{cut, holdings};
use crate::members::node::{Node, refusal_error};

/// How long a command waits until the bricks follow it, and how often it looks.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(20);

fn command(volume: &Volume, change: SnapshotChange) -> Command {
    Command::ChangeSnapshots { volume: volume.name.clone(), change }
}

/// The name with the present time, as GlusterFS appends it.
pub(crate) fn stamped(name: &str) -> String {
    let CivilTime { year, month, day, hour, minute, second, .. } = CivilTime::from_seconds(now_ms() / 1000);
    format!("{name}_GMT-{year}.{month:02}.{day:02}-{hour:02}.{minute:02}.{second:02}")
}

/// A secondary keeps its last whole snapshot under the new name instead. The caller has the volume's lock.
pub(crate) async fn create(node: &Node, request: CreateSnapshot) -> Result<SnapshotList, Error> {
    let view = node.view();
    let volume = Node::find_volume(&view.state, &request.volume)?;
    let snapshot = Snapshot {
        name: if request.no_timestamp { request.name.clone() } else { stamped(&request.name) },
        id: Uuid::new_v4(),
        number: volume.snapshots.last + 1,
        created_ms: now_ms(),
        description: request.description.clone(),
        sets: volume.subvolumes(),
        is_active: match request.origin {
            SnapshotOrigin::Admin => view.state.snapshot_rules.activate_on_create,
            SnapshotOrigin::Schedule | SnapshotOrigin::Claim(_) => true,
            SnapshotOrigin::Session(_) | SnapshotOrigin::Mirror(_) => false,
        },
        origin: request.origin.clone(),
    };
    let is_received = volume.mirrors.closing().is_some_and(|mirror| mirror.tree != LiveTree::Own);
    let change = match volume.shown_snapshot() {
        _ if !is_received => SnapshotChange::Add { snapshot: snapshot.clone() },
        Some(shown) => SnapshotChange::Keep { snapshot: Snapshot { id: shown.id, ..snapshot.clone() } },
        None => return Err(refusal_error(&MirrorRefusal::NothingArrived(request.volume).into())),
    };
    let change = command(volume, change);
    match (check(&view.state, &change), view.state.snapshot_to_give_up(volume)) {
        // Only if one makes room: a limit that was lowered must not take all those beyond it at once.
        (Err(Refusal::Snapshot(SnapshotRefusal::TooMany { limit, .. })), Some(oldest))
            if volume.snapshots.counted() == limit as usize =>
        {
            delete(node, volume, &[oldest]).await?;
            let mut answer = Box::pin(create(node, request)).await?;
            answer.warnings.push(format!("Snapshot {} is deleted, because auto-delete is on.", oldest.name));
            return Ok(answer);
        }
        (checked, _) => checked.map_err(|refusal| refusal_error(&refusal))?,
    };
    if !is_received {
        return take(node, volume, snapshot).await;
    }
    node.write(change).await?;
    let view = node.view();
    let (volume, kept) = view.state.snapshot(&snapshot.name).map_err(|refusal| refusal_error(&refusal.into()))?;
    Ok(SnapshotList { snapshots: vec![listed(&view.state, volume, kept)], warnings: Vec::new() })
}

/// Cuts the volume, and records that as `snapshot` with the cut's number. The caller has the volume's lock.
pub(crate) async fn take(node: &Node, volume: &Volume, mut snapshot: Snapshot) -> Result<SnapshotList, Error> {
    let view = node.view();
    let adding = |snapshot: &Snapshot| command(volume, SnapshotChange::Add { snapshot: snapshot.clone() });
    check(&view.state, &adding(&snapshot)).map_err(|refusal| refusal_error(&refusal))?;
    node.version_to_raise(&adding(&snapshot)).await?;
    node.write(command(volume, SnapshotChange::Prepare)).await?;
    let taken = cut::take(node, volume).await?;
    snapshot.number = taken.number;
    if let Err(error) = node.write(adding(&snapshot)).await {
        // After other errors the command may still take effect.
        if matches!(error.kind, ErrorKind::Conflict | ErrorKind::Invalid | ErrorKind::NotFound) {
            cut::abandon(node, volume, snapshot.number).await;
        }
        return Err(error);
    }
    if snapshot.is_active || snapshot.origin.is_mirror() {
        until_followed(node, volume, |it| it.active.contains(&taken.number) == it.held.contains(&taken.number)).await;
    }
    let warning = |(at, why): (usize, String)| {
        format!("{}:{} does not hold the snapshot yet: {why}.", volume.bricks[at].host, volume.bricks[at].path)
    };
    let listed =
        ListedSnapshot { of_volume: volume.snapshots.kept.len() + 1, ..listed(&view.state, volume, &snapshot) };
    Ok(SnapshotList { snapshots: vec![listed], warnings: taken.left_out.into_iter().map(warning).collect() })
}

pub(crate) async fn delete(node: &Node, volume: &Volume, snapshots: &[&Snapshot]) -> Result<(), Error> {
    if !snapshots.is_empty() {
        node.write(command(volume, SnapshotChange::Delete { ids: snapshots.iter().map(|it| it.id).collect() })).await?;
        until_followed(node, volume, |brick| snapshots.iter().all(|it| !brick.held.contains(&it.number))).await;
    }
    Ok(())
}

pub(crate) fn listed(state: &PoolConfig, volume: &Volume, snapshot: &Snapshot) -> ListedSnapshot {
    let Snapshot { name, id, created_ms, description, is_active, origin, .. } = snapshot.clone();
    ListedSnapshot {
        name,
        id,
        volume: volume.name.clone(),
        description,
        created_ms,
        is_active,
        of_volume: volume.snapshots.kept.len(),
        hard_limit: state.snapshot_limits(volume).hard,
        origin,
        frees_bytes: None,
        bricks: Vec::new(),
    }
}

/// Waits until all bricks that answer have read their new volfiles, or for [`FOLLOWED_WITHIN`].
pub(crate) async fn until_followed(node: &Node, volume: &Volume, has_followed: impl Fn(&Holdings) -> bool) {
    let until = Instant::now() + FOLLOWED_WITHIN;
    while !holdings(node, volume).await.iter().flatten().all(&has_followed) && Instant::now() < until {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
