//! What a cluster is made of.

use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// The hosts that use Mortar's mount.
pub(crate) const CLIENTS: [&str; 2] = ["client1", "client2"];
/// The host that uses GlusterFS's mount.
pub(crate) const GLUSTERFS_CLIENT: &str = "glusterfs";
/// The host that mounts the volume only to read the result of a round.
pub(crate) const FRESH_CLIENT: &str = "fresh";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Layout {
    /// Two replicas in a pool of two.
    Replica2,
    /// Two replicas in a pool of three.
    Witness,
    /// Three replicas.
    Replica3,
    /// Two replicas and an arbiter.
    Arbiter,
    /// Two pairs on four servers, with the pool as their witness.
    #[value(name = "2x2")]
    #[serde(rename = "2x2")]
    TwoByTwo,
    /// Three bricks without replicas.
    Distribute,
}

impl Layout {
    pub(crate) fn servers(self) -> usize {
        if self == Self::Witness { 3 } else { self.bricks() }
    }

    /// The bricks of a new volume, which lie on the first servers.
    pub(crate) fn bricks(self) -> usize {
        match self {
            Self::Replica2 | Self::Witness => 2,
            Self::Replica3 | Self::Arbiter | Self::Distribute => 3,
            Self::TwoByTwo => 4,
        }
    }

    /// The bricks of one replica set.
    pub(crate) fn copies(self) -> usize {
        match self {
            Self::Distribute => 1,
            Self::Replica2 | Self::Witness | Self::TwoByTwo => 2,
            Self::Replica3 | Self::Arbiter => 3,
        }
    }

    /// The words for `volume create`.
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Distribute => "",
            Self::Replica2 | Self::Witness | Self::TwoByTwo => "replica 2",
            Self::Replica3 => "replica 3",
            Self::Arbiter => "replica 3 arbiter 1",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FileSystem {
    Ext4,
    Xfs,
    Btrfs,
    Zfs,
}

impl FileSystem {
    /// Those that are drawn. The others need more of the machine.
    pub(crate) const USUAL: [Self; 2] = [Self::Ext4, Self::Xfs];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Setup {
    pub(crate) layout: Layout,
    pub(crate) fs: FileSystem,
    pub(crate) sharded: bool,
    /// Whether the volume has quota, with limits on its root that no work reaches.
    pub(crate) quota: bool,
    /// Whether the volume keeps the checksums that it is created with. An older program gives it none.
    pub(crate) checksums: bool,
    /// Whether Mortar's mounts have the option `acl`.
    pub(crate) acl: bool,
    /// Whether [`GLUSTERFS_CLIENT`] takes part.
    pub(crate) glusterfs: bool,
}

impl Setup {
    /// The hosts that keep the volume mounted.
    pub(crate) fn clients(self) -> Vec<&'static str> {
        CLIENTS.into_iter().chain(self.glusterfs.then_some(GLUSTERFS_CLIENT)).collect()
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sharded = if self.sharded { " sharded" } else { "" };
        let glusterfs = if self.glusterfs { " glusterfs" } else { "" };
        let acl = if self.acl { " acl" } else { "" };
        let quota = if self.quota { " quota" } else { "" };
        let sums = if self.checksums { " sums" } else { "" };
        out.pad(&format!("{} {}{sharded}{quota}{sums}{glusterfs}{acl}", word(&self.layout), word(&self.fs)))
    }
}

/// A value as the command line spells it.
pub(crate) fn word(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}
