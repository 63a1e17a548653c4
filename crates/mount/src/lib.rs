//! The FUSE client: mounts a volume, or any [`mortar_types::Fops`], as a file system of the kernel's.
//!
//! The adapter only translates ([`bridge`]): node ids and handles to gfids and fds, requests to fops, failures to errno.
//! What a volume is, and where it lives, it does not know.
#![forbid(unsafe_code)]

pub mod bridge;
pub mod caches;
pub mod command;
pub mod host;
pub mod invalidate;
pub mod kernel;
pub mod locks;
pub mod nodes;
pub mod options;
pub mod process;

pub use command::{glusterfs_args, helper, unmount};
pub use options::Options;
pub use process::run::run;
