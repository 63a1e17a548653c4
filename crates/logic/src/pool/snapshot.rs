//! A volume's snapshots in the pool's configuration, and the commands that change them.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::refusal::Refusal;
use super::v1::{PoolConfig, Volume, VolumeLayout, VolumeState};
use crate::snapshot::SnapshotTerms;

/// The pool version that has snapshots.
pub const VERSION: u32 = 6;

/// The most snapshots of a volume, as in GlusterFS.
pub const SNAPSHOTS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 255;
const DESCRIPTION_BYTES_MAX: usize = 1024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// Unique in the pool.
    pub name: String,
    pub id: Uuid,
    /// Names its epoch on the bricks. Each snapshot of a volume has a higher one than the last.
    pub number: u64,
    /// Milliseconds since 1970.
    pub created_ms: u64,
    pub description: Option<String>,
    /// It lies on this many replica sets, the first of the volume.
    pub sets: usize,
    pub is_active: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshots {
    /// The highest number so far, also of a deleted one.
    pub last: u64,
    /// The oldest first.
    pub kept: Vec<Snapshot>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "change")]
pub enum SnapshotChange {
    /// Changes nothing. It shows that the pool has a majority and the version, before applications are paused.
    Prepare,
    /// The bricks have it.
    Add {
        snapshot: Snapshot,
    },
    Activate {
        id: Uuid,
        is_active: bool,
    },
    Delete {
        ids: Vec<Uuid>,
    },
}

/// In GlusterFS's words where it has some.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SnapshotRefusal {
    #[error("Snapshot {0} already exists")]
    Exists(String),
    #[error("Snapshot ({0}) does not exist")]
    Missing(String),
    #[error(
        "{0:?} cannot be the name of a snapshot. Use up to {NAME_BYTES_MAX} letters, digits, '-', '_' and '.', and begin \
         with a letter or a digit. 'all' and 'volume' are taken."
    )]
    BadName(String),
    #[error("A description has at most {DESCRIPTION_BYTES_MAX} bytes. Shorten it.")]
    LongDescription,
    #[error("volume {0} is not started")]
    NotStarted(String),
    #[error("rebalance process is running for the volume {0}. Take the snapshot when it has ended.")]
    Rebalancing(String),
    #[error("Bricks are being removed from volume {0}. Commit or stop that first.")]
    Shrinking(String),
    #[error("Snapshots do not work on a dispersed volume.")]
    Dispersed,
    #[error(
        "The number of existing snaps has reached the effective maximum limit of {SNAPSHOTS_MAX}, for the volume ({0}). \
         Please delete few snapshots before taking further snapshots."
    )]
    TooMany(String),
    #[error("Another snapshot of volume {0} was taken meanwhile. Repeat the command.")]
    Overtaken(String),
    #[error(
        "Cannot delete Volume {volume} ,as it has {count} snapshots. To delete the volume, first delete all the snapshots \
         under it."
    )]
    KeepVolume { volume: String, count: usize },
    #[error(
        "Snapshot {snapshot} needs these bricks. Copy what you need from it, then run: gluster snapshot delete {snapshot}"
    )]
    KeepBricks { snapshot: String },
}

impl Snapshots {
    /// Whether the volume has never had one.
    pub const fn is_unused(&self) -> bool {
        self.last == 0
    }

    pub fn terms(&self) -> SnapshotTerms {
        SnapshotTerms { last: self.last, kept: self.kept.iter().map(|it| (it.number, it.is_active)).collect() }
    }
}

impl PoolConfig {
    /// # Errors
    /// There is none of this name.
    pub fn snapshot(&self, name: &str) -> Result<(&Volume, &Snapshot), SnapshotRefusal> {
        let mut all = self.volumes.values().flat_map(|volume| volume.snapshots.kept.iter().map(move |it| (volume, it)));
        all.find(|(_, snapshot)| snapshot.name == name).ok_or_else(|| SnapshotRefusal::Missing(name.to_owned()))
    }
}

pub(super) fn apply<'a>(state: &'a mut PoolConfig, name: &str, change: SnapshotChange) -> Result<&'a Volume, Refusal> {
    let is_taken = matches!(&change, SnapshotChange::Add { snapshot } if state.snapshot(&snapshot.name).is_ok());
    let volume = state.volumes.get_mut(name).ok_or_else(|| Refusal::NoSuchVolume(name.to_owned()))?;
    match change {
        SnapshotChange::Prepare => return Ok(volume),
        SnapshotChange::Add { snapshot } if is_taken => return Err(SnapshotRefusal::Exists(snapshot.name).into()),
        SnapshotChange::Add { snapshot } => {
            check_new(volume, &snapshot)?;
            volume.snapshots.last = snapshot.number;
            volume.snapshots.kept.push(snapshot);
        }
        SnapshotChange::Activate { id, is_active } => {
            let found = volume.snapshots.kept.iter_mut().find(|snapshot| snapshot.id == id);
            found.ok_or_else(|| SnapshotRefusal::Missing(id.to_string()))?.is_active = is_active;
        }
        SnapshotChange::Delete { ids } => volume.snapshots.kept.retain(|snapshot| !ids.contains(&snapshot.id)),
    }
    volume.version += 1;
    Ok(volume)
}

fn check_new(
    volume: &Volume,
    Snapshot { name, number, description, sets, .. }: &Snapshot,
) -> Result<(), SnapshotRefusal> {
    let is_name = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
        // The words of `snapshot delete`.
        && !["all", "volume"].contains(&name.as_str());
    let of_volume = volume.name.clone();
    Err(match () {
        () if !is_name => SnapshotRefusal::BadName(name.clone()),
        () if description.as_ref().is_some_and(|it| it.len() > DESCRIPTION_BYTES_MAX) => {
            SnapshotRefusal::LongDescription
        }
        () if volume.state != VolumeState::Started => SnapshotRefusal::NotStarted(of_volume),
        () if matches!(volume.layout, VolumeLayout::Disperse { .. }) => SnapshotRefusal::Dispersed,
        () if volume.is_removing() => SnapshotRefusal::Shrinking(of_volume),
        () if volume.task_in_progress().is_some_and(|task| !task.dry_run) => SnapshotRefusal::Rebalancing(of_volume),
        () if volume.snapshots.kept.len() >= SNAPSHOTS_MAX => SnapshotRefusal::TooMany(of_volume),
        () if *number <= volume.snapshots.last || *sets != volume.subvolumes() => SnapshotRefusal::Overtaken(of_volume),
        () => return Ok(()),
    })
}

/// Refuses a change of the bricks by which a replica set that has a snapshot leaves, or begins to.
pub(super) fn check_sets_stay(state: &PoolConfig, after: Volume) -> Result<Volume, Refusal> {
    let Some(before) = state.volumes.get(&after.name) else { return Ok(after) };
    let stays = |at: usize| {
        let sets = before.sets().nth(at).zip(after.sets().nth(at));
        sets.is_some_and(|(old, new)| {
            new.iter().any(|brick| !brick.decommissioned && old.iter().any(|it| it.brick_id == brick.brick_id))
        })
    };
    match before.snapshots.kept.iter().find(|snapshot| !(0..snapshot.sets).all(stays)) {
        Some(snapshot) => Err(SnapshotRefusal::KeepBricks { snapshot: snapshot.name.clone() }.into()),
        None => Ok(after),
    }
}
