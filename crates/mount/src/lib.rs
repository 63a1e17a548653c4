//! The FUSE client: mounts a volume, or any [`mortar_types::Fops`], as a file system of the kernel's.
//!
//! The adapter only translates ([`bridge`]): node ids and handles to gfids and fds, requests to fops, failures to
//! errno. It does not know how a volume is built or where its bricks are.
//!
//! ```text
//!   command           the command lines of mount(8)'s and umount(8)'s helpers, and of `glusterfs`
//!     process         starts the mount, reads the kernel's requests, ends it
//!       options       the mount options
//!       invalidate    invalidates what other clients have changed in the kernel's caches
//!       bridge        a request of the kernel becomes fops; their outcome becomes its answer
//!         caches      cached names and attributes of directories
//!         locks       the file locks of this mount's processes
//!         nodes       the inodes that the kernel knows, with their names, sizes and open files
//!         host        the mount point, other mounts, the groups of processes
//!           kernel    the FUSE protocol and its device
//! ```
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
