//! The pool's spares in its configuration. [`crate::health::replacement`] decides when one is used.

use mortar_api::spares::{Loss, Waits};
use mortar_api::volume::BrickRef;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::create::contains_or_contained;
use super::refusal::Refusal;
use super::v1::{NewBrick, PoolConfig, Volume};

/// The pool version that has spares, growths, and checksums by default.
pub const VERSION: u32 = 9;

/// A member's report may be this old, so a shorter wait could end for a brick that is back.
const WAIT_MIN_S: u32 = 10;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spares {
    pub folders: Vec<Spare>,
    pub waits: Waits,
    pub is_in_maintenance: bool,
}

impl Spares {
    pub(super) fn are_unused(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spare {
    pub host: String,
    pub node: Uuid,
    pub path: String,
    /// The mount point of its disk. While the disk is not mounted, the path may lead to another one.
    pub mounted_at: String,
    /// Its bricks may lie on the root file system.
    pub force: bool,
}

impl Spare {
    pub fn at(&self) -> BrickRef {
        BrickRef { host: self.host.clone(), path: self.path.clone() }
    }

    /// The next brick that the volume would get here. An attempt that is repeated uses the same directory.
    pub fn brick_for(&self, volume: &Volume) -> NewBrick {
        let path = format!("{}/{}.{}", self.path, volume.name, volume.roster_version);
        NewBrick { host: self.host.clone(), node: Some(self.node), path }
    }

    /// Whether the folder is a brick, or lies in one.
    pub fn is_in_a_brick(&self, state: &PoolConfig) -> bool {
        let mut own = state.volumes.values().flat_map(|volume| &volume.bricks).filter(|brick| brick.node == self.node);
        own.any(|brick| brick.path.len() <= self.path.len() && contains_or_contained(&brick.path, &self.path))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "change")]
pub enum SpareChange {
    Add { spare: Spare },
    Remove { folder: NewBrick },
    Wait { after: Loss, seconds: u32 },
    Maintenance { is_on: bool },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SpareRefusal {
    #[error("The disk has the spare {0} already. One spare takes as many bricks as its disk has room for.")]
    DiskHasOne(BrickRef),
    #[error("{0} is no spare. See 'mortar pool spare list'.")]
    Missing(BrickRef),
    #[error("The pool cannot wait less than {WAIT_MIN_S} s. Give a longer time.")]
    ShortWait,
}

pub(super) fn apply(state: &mut PoolConfig, change: SpareChange) -> Result<(), Refusal> {
    let spares = &mut state.spares;
    match change {
        SpareChange::Add { spare } => {
            if !state.members.contains_key(&spare.node) {
                return Err(Refusal::HostNotInCluster(spare.host));
            }
            let is_in_the_way =
                |it: &&Spare| it.node == spare.node && (it.mounted_at == spare.mounted_at || it.path == spare.path);
            if let Some(other) = spares.folders.iter().find(is_in_the_way) {
                return Err(SpareRefusal::DiskHasOne(other.at()).into());
            }
            spares.folders.push(spare);
        }
        SpareChange::Remove { folder } => {
            let is_meant =
                |it: &Spare| it.path == folder.path && (Some(it.node) == folder.node || it.host == folder.host);
            let at = spares.folders.iter().position(is_meant).ok_or_else(|| SpareRefusal::Missing(folder.at()))?;
            spares.folders.remove(at);
        }
        SpareChange::Wait { seconds: ..WAIT_MIN_S, .. } => return Err(SpareRefusal::ShortWait.into()),
        SpareChange::Wait { after: Loss::Disk, seconds } => spares.waits.disk_s = seconds,
        SpareChange::Wait { after: Loss::Host, seconds } => spares.waits.host_s = seconds,
        SpareChange::Maintenance { is_on } => spares.is_in_maintenance = is_on,
    }
    Ok(())
}
