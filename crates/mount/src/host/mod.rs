//! What the mount needs from its host apart from FUSE requests: the mount point, other mounts, processes' groups and signals.

pub mod groups;
pub mod mount_table;
pub mod mountpoint;
pub(crate) mod signals;
pub(crate) mod submounts;
