//! A volume's snapshots in the pool's configuration, and the commands that change them.

use mortar_api::snapshot::{ConfigureSnapshots, SNAPSHOTS_MAX, Schedule, SnapshotOrigin};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::mirror::{self, MirrorRefusal};
use super::refusal::Refusal;
use super::v1::{PoolConfig, Volume, VolumeLayout, VolumeState};
use crate::snapshot::SnapshotTerms;

/// The pool version that has snapshots.
pub const VERSION: u32 = 6;
/// The pool version that has their settings, schedules and restores.
pub const FULL_VERSION: u32 = 7;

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
    #[serde(default, skip_serializing_if = "SnapshotOrigin::is_admin")]
    pub origin: SnapshotOrigin,
}

/// A restore or clone that has begun to write to the volume, and has not ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restoring {
    pub snapshot: String,
    pub path: Option<String>,
    /// The volume was started for it alone, and admits no mount until it is stopped.
    pub is_closed: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshots {
    /// The highest number so far, also of a deleted one.
    pub last: u64,
    /// The oldest first.
    pub kept: Vec<Snapshot>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hard_limit: Option<u32>,
    #[serde(default, skip_serializing_if = "Schedule::is_off")]
    pub schedule: Schedule,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restoring: Option<Restoring>,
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
    /// Starts the volume, if the restore closes it.
    BeginRestore {
        restoring: Restoring,
    },
    EndRestore,
    /// A secondary's last whole snapshot, which has the same id, gets this name and origin and so stays.
    Keep {
        snapshot: Snapshot,
    },
    /// As `Delete`, by a mirror. It leaves a snapshot that somebody has kept meanwhile, or is copying.
    Expire {
        ids: Vec<Uuid>,
    },
}

impl SnapshotChange {
    /// See [`super::Command::needs`].
    pub(super) const fn needs(&self) -> u32 {
        match self {
            Self::Add { snapshot } if snapshot.origin.is_mirror() => mirror::VERSION,
            Self::Keep { .. } | Self::Expire { .. } => mirror::VERSION,
            Self::Add { snapshot } if !snapshot.origin.is_admin() => FULL_VERSION,
            Self::BeginRestore { .. } | Self::EndRestore => FULL_VERSION,
            Self::Prepare | Self::Add { .. } | Self::Activate { .. } | Self::Delete { .. } => VERSION,
        }
    }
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
        "The number of existing snaps has reached the effective maximum limit of {limit}, for the volume ({volume}). \
         Please delete few snapshots before taking further snapshots."
    )]
    TooMany { volume: String, limit: u32 },
    #[error("Invalid {what} {value}. Expected range 1 - {most}")]
    OutOfRange { what: String, value: u32, most: u32 },
    #[error("Only snap-max-hard-limit can be set for one volume. Leave the volume out.")]
    OfPoolOnly,
    #[error("A schedule is of one volume. Name it.")]
    OfVolumeOnly,
    #[error(
        "The schedule of volume {volume} would need {count} snapshots, one more than it keeps, and the limit is {limit}. \
         Lower its counts, or raise snap-max-hard-limit."
    )]
    LongSchedule { volume: String, count: u64, limit: u32 },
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
    /// Whether the volume has never had one, and has no settings for them.
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    pub fn is_closed(&self) -> bool {
        self.restoring.as_ref().is_some_and(|it| it.is_closed)
    }

    pub fn by_id(&self, id: Uuid) -> Option<&Snapshot> {
        self.kept.iter().find(|snapshot| snapshot.id == id)
    }

    /// How many count for the limits. A mirror must not stop at them.
    pub fn counted(&self) -> usize {
        self.kept.iter().filter(|snapshot| !snapshot.origin.is_mirror()).count()
    }

    /// The snapshots of the schedule, and their times.
    pub fn scheduled(&self) -> (Vec<&Snapshot>, Vec<u64>) {
        self.kept.iter().filter(|it| it.origin == SnapshotOrigin::Schedule).map(|it| (it, it.created_ms)).unzip()
    }
}

impl Volume {
    pub fn snapshot_terms(&self) -> SnapshotTerms {
        let is_served =
            |snapshot: &Snapshot| snapshot.is_active || self.mirrors.all.iter().any(|it| it.shows(snapshot));
        let kept = self.snapshots.kept.iter().map(|it| (it.number, is_served(it))).collect();
        let is_closed = self.snapshots.is_closed() || self.mirrors.closing().is_some();
        SnapshotTerms { last: self.snapshots.last, kept, is_closed }
    }
}

/// How many snapshots a volume may have, and from how many on `create` warns or deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotLimits {
    pub hard: u32,
    pub soft: u32,
}

impl PoolConfig {
    pub fn snapshot_limits(&self, volume: &Volume) -> SnapshotLimits {
        let hard = self.snapshot_rules.hard_limit.min(volume.snapshots.hard_limit.unwrap_or(SNAPSHOTS_MAX));
        SnapshotLimits { hard, soft: hard * self.snapshot_rules.soft_percent / 100 }
    }

    /// Whether an unfinished restore or clone reads this snapshot, so that nothing may delete it unasked.
    pub fn is_being_restored(&self, snapshot: &Snapshot) -> bool {
        self.volumes.values().filter_map(|it| it.snapshots.restoring.as_ref()).any(|it| it.snapshot == snapshot.name)
    }

    /// The snapshot that `auto-delete` takes next, if that is on: the oldest of an admin, but never the newest.
    pub fn snapshot_to_give_up<'a>(&self, volume: &'a Volume) -> Option<&'a Snapshot> {
        let (_, older) = volume.snapshots.kept.split_last().filter(|_| self.snapshot_rules.auto_delete)?;
        let shown = volume.shown_snapshot();
        older.iter().find(|it| it.origin.is_admin() && !self.is_being_restored(it) && shown != Some(it))
    }

    /// # Errors
    /// There is none of this name.
    pub fn snapshot(&self, name: &str) -> Result<(&Volume, &Snapshot), SnapshotRefusal> {
        let mut all = self.volumes.values().flat_map(|volume| volume.snapshots.kept.iter().map(move |it| (volume, it)));
        all.find(|(_, snapshot)| snapshot.name == name).ok_or_else(|| SnapshotRefusal::Missing(name.to_owned()))
    }
}

pub(super) fn apply<'a>(state: &'a mut PoolConfig, name: &str, change: SnapshotChange) -> Result<&'a Volume, Refusal> {
    if let SnapshotChange::Add { snapshot } | SnapshotChange::Keep { snapshot } = &change
        && state.snapshot(&snapshot.name).is_ok()
    {
        return Err(SnapshotRefusal::Exists(snapshot.name.clone()).into());
    }
    let copied: Vec<String> =
        state.volumes.values().filter_map(|it| Some(it.snapshots.restoring.clone()?.snapshot)).collect();
    let limit = state.volumes.get(name).map_or(0, |volume| state.snapshot_limits(volume).hard);
    let volume = state.volumes.get_mut(name).ok_or_else(|| Refusal::NoSuchVolume(name.to_owned()))?;
    match change {
        SnapshotChange::Prepare => return Ok(volume),
        SnapshotChange::Keep { snapshot } => {
            check_name(&snapshot, volume, limit)?;
            let name = volume.name.clone();
            let found = volume.snapshots.kept.iter_mut().find(|it| it.id == snapshot.id);
            let found = found.ok_or_else(|| MirrorRefusal::NothingArrived(name.clone()))?;
            if !found.origin.is_mirror() || copied.contains(&found.name) {
                return Err(MirrorRefusal::KeptAlready { volume: name, name: found.name.clone() }.into());
            }
            *found = Snapshot { number: found.number, created_ms: found.created_ms, sets: found.sets, ..snapshot };
        }
        SnapshotChange::Expire { ids } => {
            let shown = volume.shown_snapshot().map(|it| it.id);
            let is_needed = |it: &Snapshot| !it.origin.is_mirror() || copied.contains(&it.name) || shown == Some(it.id);
            volume.snapshots.kept.retain(|snapshot| !ids.contains(&snapshot.id) || is_needed(snapshot));
        }
        SnapshotChange::Add { snapshot } => {
            // Between two transfers only the mirror knows that the files are whole.
            if volume.mirrors.closing().is_some_and(|it| it.tree != mirror::LiveTree::Own)
                && !snapshot.origin.is_mirror()
            {
                volume.check_is_primary()?;
            }
            if matches!(snapshot.origin, SnapshotOrigin::Mirror(other) if volume.mirrors.with(other).is_none()) {
                return Err(MirrorRefusal::Missing(volume.name.clone()).into());
            }
            check_name(&snapshot, volume, limit)?;
            check_new(volume, &snapshot)?;
            volume.snapshots.last = snapshot.number;
            volume.snapshots.kept.push(snapshot);
        }
        SnapshotChange::Activate { id, is_active } => {
            let found = volume.snapshots.kept.iter_mut().find(|snapshot| snapshot.id == id);
            found.ok_or_else(|| SnapshotRefusal::Missing(id.to_string()))?.is_active = is_active;
        }
        SnapshotChange::Delete { ids } => {
            if let Some(shown) = volume.shown_snapshot().filter(|shown| ids.contains(&shown.id)) {
                return Err(MirrorRefusal::Shown(shown.name.clone()).into());
            }
            volume.snapshots.kept.retain(|snapshot| !ids.contains(&snapshot.id));
        }
        SnapshotChange::BeginRestore { restoring } => {
            volume.check_is_primary()?;
            if restoring.is_closed {
                volume.state = VolumeState::Started;
            }
            volume.snapshots.restoring = Some(restoring);
        }
        SnapshotChange::EndRestore => {
            if volume.snapshots.restoring.take().is_some_and(|it| it.is_closed) {
                volume.state = VolumeState::Stopped;
            }
        }
    }
    volume.version += 1;
    Ok(volume)
}

pub(super) fn configure(state: &mut PoolConfig, wanted: &ConfigureSnapshots) -> Result<(), Refusal> {
    let mut changed = state.clone();
    let within = |what: &str, value: Option<u32>, most: u32| match value {
        Some(value) if !(1..=most).contains(&value) => {
            Err(SnapshotRefusal::OutOfRange { what: what.into(), value, most })
        }
        value => Ok(value),
    };
    let rules = &mut changed.snapshot_rules;
    if let Some(name) = &wanted.volume {
        let own = &mut changed.volumes.get_mut(name).ok_or_else(|| Refusal::NoSuchVolume(name.clone()))?.snapshots;
        if wanted.soft_percent.is_some() || wanted.auto_delete.or(wanted.activate_on_create).is_some() {
            return Err(SnapshotRefusal::OfPoolOnly.into());
        }
        own.hard_limit = within("snap-max-hard-limit", wanted.hard_limit, rules.hard_limit)?.or(own.hard_limit);
        own.schedule = wanted.schedule.unwrap_or(own.schedule);
    } else if wanted.schedule.is_some() {
        return Err(SnapshotRefusal::OfVolumeOnly.into());
    } else {
        rules.hard_limit = within("snap-max-hard-limit", wanted.hard_limit, SNAPSHOTS_MAX)?.unwrap_or(rules.hard_limit);
        rules.soft_percent = within("snap-max-soft-limit", wanted.soft_percent, 100)?.unwrap_or(rules.soft_percent);
        rules.auto_delete = wanted.auto_delete.unwrap_or(rules.auto_delete);
        rules.activate_on_create = wanted.activate_on_create.unwrap_or(rules.activate_on_create);
    }
    for volume in changed.volumes.values() {
        let (Schedule { hourly, daily, weekly }, limit) =
            (volume.snapshots.schedule, changed.snapshot_limits(volume).hard);
        let count = 1 + u64::from(hourly) + u64::from(daily) + u64::from(weekly);
        if count > limit.into() {
            return Err(SnapshotRefusal::LongSchedule { volume: volume.name.clone(), count, limit }.into());
        }
    }
    *state = changed;
    Ok(())
}

fn check_name(
    Snapshot { name, description, origin, .. }: &Snapshot,
    volume: &Volume,
    limit: u32,
) -> Result<(), SnapshotRefusal> {
    let is_name = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
        // The words of `snapshot delete`.
        && !["all", "volume"].contains(&name.as_str());
    Err(match () {
        () if !is_name => SnapshotRefusal::BadName(name.clone()),
        () if description.as_ref().is_some_and(|it| it.len() > DESCRIPTION_BYTES_MAX) => {
            SnapshotRefusal::LongDescription
        }
        () if volume.snapshots.counted() >= limit as usize && !origin.is_mirror() => {
            SnapshotRefusal::TooMany { volume: volume.name.clone(), limit }
        }
        () => return Ok(()),
    })
}

fn check_new(volume: &Volume, Snapshot { id, name, number, sets, .. }: &Snapshot) -> Result<(), SnapshotRefusal> {
    let of_volume = volume.name.clone();
    Err(match () {
        () if volume.snapshots.by_id(*id).is_some() => SnapshotRefusal::Exists(name.clone()),
        () if volume.state != VolumeState::Started => SnapshotRefusal::NotStarted(of_volume),
        () if matches!(volume.layout, VolumeLayout::Disperse { .. }) => SnapshotRefusal::Dispersed,
        () if volume.is_removing() => SnapshotRefusal::Shrinking(of_volume),
        () if volume.task_in_progress().is_some_and(|task| !task.dry_run) => SnapshotRefusal::Rebalancing(of_volume),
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
