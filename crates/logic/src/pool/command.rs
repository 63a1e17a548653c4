//! The entries of the pool's log, and what is answered when one is applied.

use mortar_api::snapshot::ConfigureSnapshots;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::access::AccessChange;
use super::change::{AddBricks, Removal, ReplaceBrick, Reset, StartRemoval, StartTask, Steer, TaskReport};
use super::growth::GrowthChange;
use super::quota::QuotaChange;
use super::rotation::RotationChange;
use super::snapshot::SnapshotChange;
use super::spares::SpareChange;
use super::v1::{Member, NewBrick, NewVolume, PoolConfig, VolumeState};

/// An entry of the pool's log. Part of the stored format: variants and fields are only ever added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "command")]
pub enum Command {
    /// The first entry: a node forms a pool of itself.
    Form {
        pool_id: Uuid,
        member: Member,
        /// The newest pool version that the node's program knows.
        #[serde(default)]
        born: u32,
    },
    /// From now on the pool uses what this version has. Older programs cannot be members any more.
    RaiseVersion {
        to: u32,
    },
    AddMember {
        member: Member,
    },
    RemoveMember {
        uuid: Uuid,
    },
    /// A member turned out to have one more name.
    NameMember {
        uuid: Uuid,
        name: String,
    },
    /// A member has a host name now instead of only an address, or listens on other ports.
    UpdateMember {
        member: Member,
    },
    CreateVolume(NewVolume),
    StartVolume {
        name: String,
        force: bool,
    },
    StopVolume {
        name: String,
        force: bool,
    },
    DeleteVolume {
        name: String,
    },
    /// `volume` may be `all`.
    SetOptions {
        volume: String,
        options: Vec<(String, String)>,
    },
    /// `key` `None`: all that may be reset.
    ResetOptions {
        volume: String,
        key: Option<String>,
        force: bool,
    },
    /// Heal switches (`cluster.granular-entry-heal`, …) that `volume set` refuses on a volume that was started.
    SetHealOption {
        volume: String,
        key: String,
        value: String,
    },
    AddBricks(AddBricks),
    StartRemoval(StartRemoval),
    StopRemoval {
        volume: String,
        bricks: Vec<NewBrick>,
    },
    RemoveBricks(Removal),
    ReplaceBrick(ReplaceBrick),
    StartReset(Reset),
    CommitReset {
        reset: Reset,
        to: NewBrick,
    },
    StartTask(StartTask),
    SteerTask {
        volume: String,
        what: Steer,
    },
    ReportTask(TaskReport),
    /// A client works without this brick from now on (`cluster.quorum-type witness`).
    Fence {
        volume: String,
        brick: String,
    },
    /// The brick has been healed: the first step of lifting its fence, or the second.
    LiftFence {
        volume: String,
        brick: String,
        number: u64,
        done: bool,
    },
    /// Only `survivor` is left of the pool, which goes on under a new id. `state` is the survivor's. The new log begins
    /// with it, so that members that join later get all of it.
    Recover {
        survivor: Uuid,
        pool_id: Uuid,
        state: Box<PoolConfig>,
    },
    ChangeAccess(AccessChange),
    /// Needs pool version 4.
    RotateKeys(RotationChange),
    /// Needs pool version 5.
    ChangeQuota {
        volume: String,
        change: QuotaChange,
    },
    /// Needs pool version 6 or 7.
    ChangeSnapshots {
        volume: String,
        change: SnapshotChange,
    },
    /// Needs pool version 8.
    ChangeBitrot {
        volume: String,
        change: mortar_api::bitrot::BitrotChange,
    },
    /// Needs pool version 7.
    ConfigureSnapshots(ConfigureSnapshots),
    /// Needs pool version 9, as do the next three.
    DefaultToChecksums {
        volume: String,
    },
    ChangeSpares(SpareChange),
    /// As `StartReset`, before a `ReplaceBrick`. If that never comes, the pool's leader brings the brick back.
    BeginReplacement(Reset),
    ChangeGrowth {
        volume: String,
        change: GrowthChange,
    },
    /// Needs pool version 10.
    ChangeMirrors {
        volume: String,
        change: super::mirror::MirrorChange,
    },
}

impl Command {
    /// Whether GlusterFS's daemons would have to learn of the command, if they serve some hosts of the pool.
    pub fn concerns_glusterfs(&self, state: &PoolConfig) -> bool {
        match self {
            Self::StartVolume { name, .. } => {
                state.volumes.get(name).is_some_and(|volume| volume.state != VolumeState::Started)
            }
            Self::Form { .. }
            | Self::RaiseVersion { .. }
            | Self::AddMember { .. }
            | Self::NameMember { .. }
            | Self::UpdateMember { .. }
            | Self::SteerTask { .. }
            | Self::ReportTask(_)
            | Self::Fence { .. }
            | Self::LiftFence { .. }
            | Self::ChangeAccess(AccessChange::KeyMember { .. })
            | Self::Recover { .. } => false,
            _ => true,
        }
    }
}

/// What a command did.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// The volume that was made, changed or deleted.
    pub volume: Option<(String, Uuid)>,
    /// Whether the command changed the state.
    pub changed: bool,
    /// Something the admin should know although it worked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}
