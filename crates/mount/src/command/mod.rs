//! The command lines that mount and unmount a volume.

pub mod glusterfs_args;
pub mod helper;
pub mod unmount;
