//! What the mount needs from its host apart from FUSE requests: the mount point, other mounts, the groups of processes.

pub mod groups;
pub mod mount_table;
pub mod mountpoint;
pub(crate) mod submounts;
