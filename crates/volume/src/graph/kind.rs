//! Maps a section's type to a layer. A type is passed through if it only caches, or if another layer does its work. A
//! type is refused if leaving it out would show wrong data.

use mortar_logic::values::is_on;
use mortar_wire::volfile::VolfileVolume;

/// The kind of layer that a section becomes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Client,
    Replicate,
    Distribute,
    Shard,
    Utime,
    /// Also does the work of `performance/open-behind`.
    QuickRead,
    ReadOnly,
    /// No layer: requests go to the first subvolume.
    PassThrough,
    NotServed(&'static str),
    Unknown,
}

impl Kind {
    /// Whether the layer makes one tree of several bricks, and takes locks for its changes.
    pub(super) const fn is_set(self) -> bool {
        match self {
            Self::Replicate => true,
            Self::Client | Self::Distribute | Self::Shard | Self::Utime | Self::QuickRead | Self::ReadOnly => false,
            Self::PassThrough | Self::NotServed(_) | Self::Unknown => false,
        }
    }

    pub(super) fn of(section: &VolfileVolume) -> Self {
        match section.kind.as_str() {
            "protocol/client" => Self::Client,
            "cluster/replicate" => Self::Replicate,
            "cluster/distribute" => Self::Distribute,
            "cluster/disperse" => Self::NotServed("erasure coding (disperse)"),
            "features/shard" => Self::Shard,
            "features/cdc" => Self::NotServed("compression (cdc)"),
            "features/cloudsync" => Self::NotServed("cloudsync"),
            "features/utime" => Self::Utime,
            "performance/quick-read" => Self::QuickRead,
            "features/read-only" if section.option("read-only").is_none_or(is_on) => Self::ReadOnly,
            "features/read-only"
            | "features/quiesce"
            | "features/snapview-client"
            | "debug/io-stats"
            | "debug/error-gen"
            | "debug/trace"
            | "debug/delay-gen"
            | "meta"
            | "meta-autoload"
            | "system/posix-acl"
            | "performance/write-behind"
            | "performance/read-ahead"
            | "performance/readdir-ahead"
            | "performance/io-cache"
            | "performance/open-behind"
            | "performance/nl-cache"
            | "performance/md-cache"
            | "performance/io-threads"
            | "performance/stat-prefetch" => Self::PassThrough,
            _ => Self::Unknown,
        }
    }
}
