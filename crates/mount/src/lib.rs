//! The FUSE client: mounts a volume, or any [`mortar_types::Fops`], as a file system of the kernel's.
//!
//! The adapter only translates ([`bridge`]): node ids and handles to gfids and fds, requests to fops, failures to errno.
//! What a volume is, and where it lives, it does not know.
#![forbid(unsafe_code)]

pub mod attr;
pub mod bridge;
mod control;
mod counters;
pub mod directories;
pub mod gfids;
pub mod glusterfs_args;
pub mod groups;
pub mod handles;
pub mod helper;
pub mod invalidate;
pub mod kept_locks;
pub mod kernel;
mod late_names;
pub mod locks;
pub mod missing;
pub mod mountpoint;
pub mod nodes;
pub mod options;
pub mod run;
pub mod running;
mod runtime;
pub mod session;
mod shared_names;
mod size;
pub mod source;
mod submounts;
mod surplus;
pub mod unmount;

pub use options::Options;
pub use run::run;
