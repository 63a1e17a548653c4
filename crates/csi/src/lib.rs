//! The driver for Kubernetes: `mortar csi` serves folders of Mortar's volumes by the Container Storage Interface (ADR 23).
//!
//! "Volume" has two meanings here. Where both meet, Kubernetes's volume is a *folder*, and Mortar's is the volume.
//!
//! ```text
//!   run               the three processes, from their options to their end
//!     controller      makes, expands, lists and deletes folders, through a mount of each whole volume
//!     node            stages folders, publishes them to pods, counts what they hold
//!     keeper          owns the processes of a node's stages, in a container that is not restarted with the node's
//!     identity        what the driver says about itself
//!       host          the mount table, and the processes that serve mounts
//!       turns         one call at a time for each folder and path
//!       rules         the decisions; no I/O
//!       error         why a call fails, and the code for it
//!         spec, grpc  the messages of the specification, and calls over a Unix socket
//! ```
//!
//! Services block, each call on a thread of its own. A call runs to its end even if its caller has given up.
#![forbid(unsafe_code)]

mod controller;
mod error;
pub mod grpc;
mod host;
mod identity;
mod keeper;
mod node;
mod rules;
pub mod run;
pub mod spec;
mod turns;

pub use host::mount_process::serve_mount;
