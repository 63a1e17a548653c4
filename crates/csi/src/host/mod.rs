//! The mounts of this machine.

pub(crate) mod launcher;
pub(crate) mod mount_process;
pub(crate) mod mount_table;
pub(crate) mod mounted;
