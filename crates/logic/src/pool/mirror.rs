//! A volume's mirrors in the pool's configuration, and the commands that change them (ADR 38).
//!
//! Each of the two sites has its own record of a mirror. [`crate::mirror`] decides what follows from the other's.

use std::collections::BTreeSet;

use mortar_api::access::PublicKey;
use mortar_api::mirror::{
    MirrorActivity, MirrorCheckpoint, MirrorRole, MirrorSetting, MirrorSettings, RemoteVolume, SyncedSnapshot,
};
use mortar_api::snapshot::SnapshotOrigin;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::snapshot::Snapshot;
use super::v1::{Volume, VolumeLayout, VolumeState};

/// The pool version that has mirrors.
pub const VERSION: u32 = 10;
const INTERVALS_S: std::ops::RangeInclusive<u32> = 1..=86_400;
/// Below this a message would take longer than a ping may.
const BYTES_PER_S_MIN: u64 = 16 << 10;

/// Where a daemon listens.
pub type HostPort = (String, u16);

/// A volume and its pool, as a site describes itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorSite {
    pub volume: String,
    pub volume_id: Uuid,
    pub members: Vec<HostPort>,
    /// Whoever proves one of these, or a successor of one, speaks for the site.
    pub keys: BTreeSet<PublicKey>,
}

/// How the files of a secondary stand to its last whole snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LiveTree {
    Equal,
    HalfWritten,
    /// Applications have written it. That is kept as a snapshot before anything is received.
    Own,
}

/// A secondary's part in an exchange of the roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Handover {
    Wanted,
    /// It has yielded, and the other site may become the primary.
    Offered,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    pub other: MirrorSite,
    /// What people call the other site.
    pub host: String,
    /// Where the other site was when the mirror was made. Its members' names may be unknown here.
    pub first_address: HostPort,
    pub role: MirrorRole,
    /// Counts the promotions and the yields that were called off, so that it shows which of two primaries is the later one.
    pub term: u64,
    pub activity: MirrorActivity,
    pub settings: MirrorSettings,
    pub checkpoint: Option<MirrorCheckpoint>,
    pub synced: Option<SyncedSnapshot>,
    /// The snapshot that was `synced` before, which mounts may still be reading.
    pub earlier: Option<Uuid>,
    pub tree: LiveTree,
    /// The one transfer that may write to a secondary.
    pub transfer: Option<Uuid>,
    pub handover: Option<Handover>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirrors {
    /// At most one, unless the volume is the primary of all.
    pub all: Vec<Mirror>,
    /// The code of a site that may make this volume its secondary.
    pub accepted: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "change")]
pub enum MirrorChange {
    Accept {
        code: String,
    },
    Add {
        mirror: Box<Mirror>,
    },
    /// `other`: the id of the other site's volume.
    Steer {
        other: Uuid,
        step: MirrorStep,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorStep {
    Remove,
    SetActivity(MirrorActivity),
    Configure(MirrorSetting),
    /// The other site's members or keys have changed.
    Describe(MirrorSite),
    /// A secondary takes the transfer with this id, and ends any other.
    Claim {
        transfer: Uuid,
        term: u64,
        settings: MirrorSettings,
    },
    /// The transfer begins to write.
    Begin {
        transfer: Uuid,
    },
    /// The secondary has the whole snapshot, and shows it.
    Arrive {
        transfer: Uuid,
        synced: SyncedSnapshot,
    },
    /// The primary has learned that. `is_last`: it has yielded, and the snapshot has all its changes.
    Confirm {
        synced: SyncedSnapshot,
        at_ms: u64,
        is_last: bool,
    },
    Yield,
    /// `term`: the primary's. A wish for a handover holds for that term only.
    Demote {
        wants_handover: bool,
        term: u64,
    },
    BeginPromotion,
    EndPromotion,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MirrorRefusal {
    #[error("Volume {0} has no such mirror. See 'volume geo-replication status'.")]
    Missing(String),
    #[error("Volume {0} has several mirrors. Name one as HOST::VOLUME.")]
    Several(String),
    #[error("Session between {volume} and {other} is already created.")]
    Exists { volume: String, other: String },
    #[error("Volume {0} has another mirror, and only a primary can have several. Delete that one first.")]
    NotAlone(String),
    #[error("Volume {0} is not started. Please start the volume before configuring geo-replication.")]
    NotStarted(String),
    #[error("A dispersed volume has no snapshots, and so no mirror.")]
    Dispersed,
    #[error("Volume {0} has a restore that has not ended. Finish that first.")]
    Restoring(String),
    #[error("Volume {volume} is the secondary of {other}. Run this at the primary.")]
    NotPrimary { volume: String, other: String },
    #[error("Volume {0} is the primary already.")]
    IsPrimary(String),
    #[error("Volume {0} is not the secondary of this mirror now, or has taken another transfer.")]
    Overtaken(String),
    #[error(
        "Volume {volume} is the secondary of {other}, and cannot be changed here. See 'volume geo-replication {volume} promote'."
    )]
    Closed { volume: String, other: String },
    #[error("Volume {0} is a secondary that has no whole snapshot yet. Wait for the first copy.")]
    NothingArrived(String),
    #[error(
        "Volume {volume} is a secondary, and its newest whole state is kept as {name} already. Wait for the next one."
    )]
    KeptAlready { volume: String, name: String },
    #[error("Snapshot {0} is the last whole state of a secondary, which its mounts read. Delete the mirror first.")]
    Shown(String),
    #[error("The interval is between 1 s and a day.")]
    BadInterval,
    #[error("The bandwidth is at least 16KB a second.")]
    BadBandwidth,
    #[error("A code has four groups of four letters or digits. 'create' at the other site shows it.")]
    BadCode,
}

impl Mirror {
    pub fn new(other: MirrorSite, host: String, first_address: HostPort, role: MirrorRole) -> Self {
        let (settings, checkpoint, synced, earlier, transfer, handover) = Default::default();
        let (term, activity, tree) = (0, MirrorActivity::Created, LiveTree::Own);
        Self {
            other,
            host,
            first_address,
            role,
            term,
            activity,
            settings,
            checkpoint,
            synced,
            earlier,
            tree,
            transfer,
            handover,
        }
    }

    pub fn remote(&self) -> RemoteVolume {
        RemoteVolume { host: self.host.clone(), volume: self.other.volume.clone() }
    }

    pub fn is_named(&self, RemoteVolume { host, volume }: &RemoteVolume) -> bool {
        let mut hosts = self.other.members.iter().chain([&self.first_address]).map(|it| &it.0).chain([&self.host]);
        *volume == self.other.volume && hosts.any(|known| known.eq_ignore_ascii_case(host))
    }

    pub const fn origin(&self) -> SnapshotOrigin {
        SnapshotOrigin::Mirror(self.other.volume_id)
    }

    /// Its key in [`mortar_api::spares::LeaderReport::mirrors`].
    pub fn key(&self, volume: &Volume) -> String {
        format!("{}/{}", volume.id, self.other.volume_id)
    }

    /// Whether mounts may be reading this snapshot.
    pub fn shows(&self, snapshot: &Snapshot) -> bool {
        let is_recent = [self.synced.map(|it| it.id), self.earlier].contains(&Some(snapshot.id));
        is_recent || snapshot.origin == self.origin()
    }

    fn sync(&mut self, synced: SyncedSnapshot) {
        let before = self.synced.replace(synced).map(|it| it.id);
        self.earlier = before.filter(|id| *id != synced.id).or(self.earlier);
    }

    fn configure(&mut self, setting: MirrorSetting) -> Result<(), MirrorRefusal> {
        match setting {
            MirrorSetting::IntervalSeconds(Some(seconds)) if !INTERVALS_S.contains(&seconds) => {
                return Err(MirrorRefusal::BadInterval);
            }
            MirrorSetting::BytesPerSecond(Some(..BYTES_PER_S_MIN)) => return Err(MirrorRefusal::BadBandwidth),
            MirrorSetting::IntervalSeconds(seconds) => {
                self.settings.interval_s = seconds.unwrap_or_else(|| MirrorSettings::default().interval_s);
            }
            MirrorSetting::BytesPerSecond(bytes) => self.settings.bytes_per_s = bytes,
            MirrorSetting::CheckpointMs(at) => {
                self.checkpoint = at.map(|at_ms| MirrorCheckpoint { at_ms, reached_ms: None });
            }
        }
        Ok(())
    }

    /// `is_alone`: the volume has no other mirror.
    pub(crate) fn take(&mut self, step: MirrorStep, volume: &str, is_alone: bool) -> Result<(), MirrorRefusal> {
        use MirrorRole::{Primary, Promoting, Secondary, Yielding};
        let (volume, other) = (volume.to_owned(), self.remote().to_string());
        match (step, self.role) {
            (MirrorStep::Describe(site), _) if site.volume_id == self.other.volume_id => self.other = site,
            (MirrorStep::SetActivity(activity), Primary) => self.activity = activity,
            (MirrorStep::Configure(setting), Primary | Yielding) => self.configure(setting)?,
            (MirrorStep::Claim { transfer, term, settings }, Secondary) => {
                self.handover.take_if(|it| *it == Handover::Offered || term != self.term);
                (self.transfer, self.term, self.settings) = (Some(transfer), term, settings);
            }
            (MirrorStep::Begin { transfer }, Secondary) if self.transfer == Some(transfer) => {
                self.tree = LiveTree::HalfWritten;
            }
            (MirrorStep::Arrive { transfer, synced }, Secondary) if self.transfer == Some(transfer) => {
                self.sync(synced);
                self.tree = LiveTree::Equal;
            }
            (MirrorStep::Confirm { synced, at_ms, is_last }, role @ (Primary | Yielding)) => {
                self.sync(synced);
                let reached = self.checkpoint.as_mut().filter(|it| it.at_ms <= synced.taken_ms);
                reached.map(|it| it.reached_ms.get_or_insert(at_ms));
                if is_last && role == Yielding {
                    (self.role, self.handover) = (Secondary, Some(Handover::Offered));
                }
            }
            (MirrorStep::Yield | MirrorStep::Demote { .. }, _) if !is_alone => {
                return Err(MirrorRefusal::NotAlone(volume));
            }
            (MirrorStep::Yield, Primary) => self.role = Yielding,
            (MirrorStep::Demote { wants_handover, term }, Primary | Yielding | Secondary) => {
                (self.role, self.term, self.handover) = (Secondary, term, wants_handover.then_some(Handover::Wanted));
            }
            (MirrorStep::BeginPromotion, Secondary | Promoting) => (self.role, self.transfer) = (Promoting, None),
            (MirrorStep::EndPromotion, Promoting | Yielding) => {
                self.term += 1;
                (self.role, self.activity) = (Primary, MirrorActivity::Started);
                (self.tree, self.handover) = (LiveTree::Own, None);
            }
            (MirrorStep::BeginPromotion | MirrorStep::EndPromotion, Primary) => {
                return Err(MirrorRefusal::IsPrimary(volume));
            }
            (MirrorStep::SetActivity(_) | MirrorStep::Configure(_) | MirrorStep::Remove, _) => {
                return Err(MirrorRefusal::NotPrimary { volume, other });
            }
            _ => return Err(MirrorRefusal::Overtaken(volume)),
        }
        Ok(())
    }
}

impl MirrorStep {
    /// Whether it comes with every transfer, and so is no news.
    pub const fn is_routine(&self) -> bool {
        matches!(
            self,
            Self::Claim { .. } | Self::Begin { .. } | Self::Arrive { .. } | Self::Confirm { is_last: false, .. }
        )
    }
}

impl Mirrors {
    pub fn are_unused(&self) -> bool {
        *self == Self::default()
    }

    pub fn with(&self, other: Uuid) -> Option<&Mirror> {
        self.all.iter().find(|mirror| mirror.other.volume_id == other)
    }

    /// The mirror for which the volume takes no changes from mounts.
    pub fn closing(&self) -> Option<&Mirror> {
        self.all.iter().find(|mirror| mirror.role != MirrorRole::Primary)
    }
}

impl Volume {
    /// The snapshot that mounts read instead of the volume.
    pub fn shown_snapshot(&self) -> Option<&Snapshot> {
        self.snapshots.by_id(self.mirrors.closing()?.synced?.id)
    }

    /// # Errors
    /// The volume has no such mirror, or it has several and none is named.
    pub fn mirror(&self, other: Option<&RemoteVolume>) -> Result<&Mirror, MirrorRefusal> {
        let mut found = self.mirrors.all.iter().filter(|mirror| other.is_none_or(|other| mirror.is_named(other)));
        match (found.next(), found.next()) {
            (Some(mirror), None) => Ok(mirror),
            (Some(_), Some(_)) => Err(MirrorRefusal::Several(self.name.clone())),
            (None, _) => Err(MirrorRefusal::Missing(self.name.clone())),
        }
    }

    /// # Errors
    /// It takes no changes, because it is not the primary of its mirror.
    pub fn check_is_primary(&self) -> Result<(), MirrorRefusal> {
        let closed = |it: &Mirror| MirrorRefusal::Closed { volume: self.name.clone(), other: it.remote().to_string() };
        self.mirrors.closing().map_or(Ok(()), |mirror| Err(closed(mirror)))
    }
}

pub(super) fn apply(volume: &mut Volume, change: MirrorChange) -> Result<(), MirrorRefusal> {
    let (name, was) =
        (volume.name.clone(), (volume.mirrors.closing().is_some(), volume.shown_snapshot().map(|it| it.id)));
    match change {
        MirrorChange::Accept { code } if !is_code(&code) => return Err(MirrorRefusal::BadCode),
        MirrorChange::Accept { code } => volume.mirrors.accepted = Some(code),
        MirrorChange::Add { mirror } => {
            check_new(volume, &mirror)?;
            volume.mirrors.all.push(*mirror);
            volume.mirrors.accepted = None;
        }
        MirrorChange::Steer { other, step } => {
            let (all, is_restoring) = (&mut volume.mirrors.all, volume.snapshots.restoring.is_some());
            let at = all.iter().position(|it| it.other.volume_id == other);
            let (at, is_alone) = (at.ok_or_else(|| MirrorRefusal::Missing(name.clone()))?, all.len() == 1);
            match step {
                MirrorStep::Remove if all[at].role == MirrorRole::Primary => {
                    let origin = all.remove(at).origin();
                    volume.snapshots.kept.retain(|snapshot| snapshot.origin != origin);
                    volume.version += 1;
                }
                MirrorStep::Yield | MirrorStep::Demote { .. } if is_restoring => {
                    return Err(MirrorRefusal::Restoring(name));
                }
                MirrorStep::EndPromotion => {
                    all[at].take(step, &name, is_alone)?;
                    // Any other may be of a half-written tree, and must never be sent.
                    let (origin, synced) = (all[at].origin(), all[at].synced.map(|it| it.id));
                    volume.snapshots.kept.retain(|it| it.origin != origin || Some(it.id) == synced);
                }
                step => all[at].take(step, &name, is_alone)?,
            }
        }
    }
    if was != (volume.mirrors.closing().is_some(), volume.shown_snapshot().map(|it| it.id)) {
        volume.version += 1;
    }
    Ok(())
}

fn is_code(text: &str) -> bool {
    text.len() == 19
        && text.split('-').all(|group| group.len() == 4 && group.bytes().all(|it| it.is_ascii_alphanumeric()))
}

fn check_new(volume: &Volume, new: &Mirror) -> Result<(), MirrorRefusal> {
    let (name, all) = (volume.name.clone(), &volume.mirrors.all);
    Err(match () {
        () if volume.mirrors.with(new.other.volume_id).is_some() => {
            MirrorRefusal::Exists { volume: name, other: new.remote().to_string() }
        }
        () if !all.is_empty() && all.iter().chain([new]).any(|it| it.role != MirrorRole::Primary) => {
            MirrorRefusal::NotAlone(name)
        }
        () if volume.state != VolumeState::Started => MirrorRefusal::NotStarted(name),
        () if matches!(volume.layout, VolumeLayout::Disperse { .. }) => MirrorRefusal::Dispersed,
        () if volume.snapshots.restoring.is_some() => MirrorRefusal::Restoring(name),
        () => return Ok(()),
    })
}

#[cfg(test)]
mod tests {
    use super::super::snapshot::{Restoring, SnapshotChange};
    use super::super::{Command, Member, NewBrick, NewVolume, PoolConfig, Refusal, apply};
    use super::*;

    const OTHER: Uuid = Uuid::from_u128(9);

    struct MirroredPool(PoolConfig);

    impl MirroredPool {
        fn of(role: MirrorRole) -> Self {
            let (mut state, id, name) = (PoolConfig::default(), Uuid::from_u128(1), "v".to_owned());
            let member = Member { uuid: id, hostname: "h".to_owned(), other_names: Vec::new(), peer_port: 1, port: 1 };
            let bricks = vec![NewBrick { host: "h".to_owned(), node: Some(id), path: "/b".to_owned() }];
            let (layout, force, created_ms) = (VolumeLayout::Distribute, false, 1);
            let volume =
                NewVolume { name: name.clone(), id, layout, bricks, force, username: id, password: id, created_ms };
            let other = MirrorSite { volume: "w".to_owned(), volume_id: OTHER, members: Vec::new(), keys: [].into() };
            let mirror = Box::new(Mirror::new(other, "far".to_owned(), HostPort::default(), role));
            for command in [
                Command::Form { pool_id: id, member, born: VERSION },
                Command::CreateVolume(volume),
                Command::StartVolume { name: name.clone(), force },
                Command::ChangeMirrors { volume: name, change: MirrorChange::Add { mirror } },
            ] {
                apply(&mut state, command).unwrap();
            }
            Self(state)
        }

        fn steer(&mut self, step: MirrorStep) -> Result<(), Refusal> {
            let change = MirrorChange::Steer { other: OTHER, step };
            apply(&mut self.0, Command::ChangeMirrors { volume: "v".to_owned(), change }).map(drop)
        }

        fn change(&mut self, change: SnapshotChange) -> Result<(), Refusal> {
            apply(&mut self.0, Command::ChangeSnapshots { volume: "v".to_owned(), change }).map(drop)
        }

        fn receive(&mut self, number: u64) {
            let (transfer, snapshot) =
                (Uuid::from_u128(number.into()), snapshot(number, SnapshotOrigin::Mirror(OTHER)));
            self.steer(MirrorStep::Claim { transfer, term: 0, settings: MirrorSettings::default() }).unwrap();
            self.steer(MirrorStep::Begin { transfer }).unwrap();
            self.change(SnapshotChange::Add { snapshot }).unwrap();
            self.steer(MirrorStep::Arrive { transfer, synced: SyncedSnapshot { id: transfer, taken_ms: 0 } }).unwrap();
        }

        fn kept(&self) -> Vec<u64> {
            self.0.volumes["v"].snapshots.kept.iter().map(|snapshot| snapshot.number).collect()
        }
    }

    fn snapshot(number: u64, origin: SnapshotOrigin) -> Snapshot {
        let (name, id) = (format!("s{number}"), Uuid::from_u128(number.into()));
        Snapshot { name, id, number, created_ms: 0, description: None, sets: 1, is_active: false, origin }
    }

    #[test]
    fn a_mirror_that_is_deleted_leaves_no_snapshot_even_if_one_was_being_taken() {
        let mut pool = MirroredPool::of(MirrorRole::Primary);
        let add = |number| SnapshotChange::Add { snapshot: snapshot(number, SnapshotOrigin::Mirror(OTHER)) };
        pool.change(add(1)).unwrap();
        pool.steer(MirrorStep::Remove).unwrap();
        assert!(pool.change(add(2)).is_err() && pool.kept().is_empty());
    }

    #[test]
    fn a_secondary_is_not_restored_and_keeps_what_it_shows_and_what_its_admin_has_kept() {
        let mut pool = MirroredPool::of(MirrorRole::Secondary);
        pool.receive(1);
        let kept = Snapshot { name: "kept".to_owned(), ..snapshot(1, SnapshotOrigin::Admin) };
        pool.change(SnapshotChange::Keep { snapshot: kept }).unwrap();
        [2, 3].into_iter().for_each(|number| pool.receive(number));
        let restoring = Restoring { snapshot: "kept".to_owned(), path: None, is_closed: false };
        assert!(pool.change(SnapshotChange::BeginRestore { restoring }).is_err());
        assert!(pool.change(SnapshotChange::Add { snapshot: snapshot(4, SnapshotOrigin::Admin) }).is_err());
        assert!(pool.change(SnapshotChange::Delete { ids: vec![Uuid::from_u128(3)] }).is_err());
        pool.change(SnapshotChange::Expire { ids: [1, 2, 3].map(Uuid::from_u128).into() }).unwrap();
        assert_eq!(pool.kept(), [1, 3]);
    }

    #[test]
    fn a_promotion_ends_the_transfer_and_drops_the_snapshots_of_half_written_trees() {
        let (mut pool, transfer) = (MirroredPool::of(MirrorRole::Secondary), Uuid::from_u128(1));
        pool.receive(1);
        pool.change(SnapshotChange::Add { snapshot: snapshot(2, SnapshotOrigin::Mirror(OTHER)) }).unwrap();
        pool.steer(MirrorStep::BeginPromotion).unwrap();
        assert!(pool.steer(MirrorStep::Begin { transfer }).is_err());
        assert!(pool.0.volumes["v"].snapshot_terms().is_closed);
        pool.steer(MirrorStep::EndPromotion).unwrap();
        assert_eq!((pool.kept(), pool.0.volumes["v"].snapshot_terms().is_closed), (vec![1], false));
    }
}
